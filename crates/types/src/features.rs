//! Names of what an agent can do with a task beyond running a command with resources. An agent lists the ones it knows;
//! a spec that uses one is never launched by an agent without it.

/// Fields of [`Container`](crate::container::Container) and [`Burst`](crate::container::Burst).
pub const CONTAINMENT: &str = "containment";
/// Images, networks, files and stop signals of containers.
pub const IMAGES: &str = "images";
/// Files that are downloaded for a task.
pub const DOWNLOADS: &str = "downloads";
/// Volumes of containers.
pub const VOLUMES: &str = "volumes";
/// What containers with images write to the disk is limited. No spec implies it: a task that wants it names it in `needs`.
pub const DISK_LIMITS: &str = "disk_limits";
/// Health and readiness checks.
pub const CHECKS: &str = "checks";
/// Several health checks, and codes that are a success.
pub const MORE_CHECKS: &str = "more_checks";
/// A longest time to run.
pub const MAX_COMPLETION: &str = "max_completion";
/// Tasks that start and end together.
pub const TASK_GROUP: &str = "task_group";
/// Executors of frameworks.
pub const EXECUTOR: &str = "executor";
/// A program as PID 1.
pub const NO_INIT: &str = "no_init";
/// Secrets in environment variables.
pub const SECRET_ENV: &str = "secret_env";
/// Files, secrets and volumes without an image or relative to the sandbox, and secrets at any path.
pub const MOUNTS: &str = "mounts";
/// A result for each check, checks that never kill or only report, and probes of the task's own address.
pub const CHECK_RESULTS: &str = "check_results";
/// HTTPS probes.
pub const HTTPS_CHECKS: &str = "https_checks";
/// A size for `/dev/shm`.
pub const SHM_SIZE: &str = "shm_size";
/// TCP and UDP on one published port.
pub const DUAL_PORTS: &str = "dual_ports";
/// Registry credentials from a secret.
pub const PULL_SECRET: &str = "pull_secret";
/// One bridge network for a task group.
pub const GROUP_NETWORK: &str = "group_network";
/// Volumes that the members of a task group share.
pub const GROUP_VOLUMES: &str = "group_volumes";
/// A task on the host's network inherits a listening TCP socket for each port below 1024 that it holds. No spec implies it:
/// a task that wants it names it in `needs`.
pub const LOW_PORTS: &str = "low_ports";
/// A user with a group, as in `1000:2000`.
pub const USER_GROUP: &str = "user_group";
/// Running a command in a task as another user. No spec implies it.
pub const EXEC_USER: &str = "exec_user";
/// Persistent volumes.
pub const PERSISTENT_VOLUMES: &str = "persistent_volumes";
/// Revocable resources. An agent lists it only while it oversubscribes.
pub const REVOCABLE: &str = "revocable";
/// A custom executor that speaks Mesos's executor API, through the agent's relay. No spec implies it: an executor names it
/// in `needs`.
pub const MESOS_EXECUTOR: &str = "mesos_executor";
/// Named networks.
pub const NAMED_NETWORKS: &str = "named_networks";
/// It follows the steps of the overlay's [encryption](crate::network::encryption). No spec implies it.
pub const NETWORK_ENCRYPTION: &str = "network_encryption";
/// Shared devices, capabilities and privileged tasks.
pub const HOST_ACCESS: &str = "host_access";
/// Back-pressure on executors whose statuses the masters do not confirm.
pub const STATUS_BACKLOG: &str = "status_backlog";
/// A read-only root, mount options, extra hosts, added groups and sysctls; also uploads to volumes, and reading an image's configuration.
pub const RUN_OPTIONS: &str = "run_options";
/// Docker's defaults for a container, an open standard input, modes of secrets and sandbox volumes, another task's network, and forwarding sysctls.
pub const DOCKER_DEFAULTS: &str = "docker_defaults";
/// It keeps pushed images, and runs them. No spec implies it.
pub const PUSHED_IMAGES: &str = "pushed_images";
/// It runs backup jobs, if restic is installed. No spec implies it.
pub const BACKUPS: &str = "backups";
/// Its edge proxy may listen on any port that is not offered to tasks.
pub const EDGE_ANY_PORT: &str = "edge_any_port";
/// It enforces the [metadata policy](crate::metadata). No spec implies it.
pub const METADATA_FILTER: &str = "metadata_filter";

/// The feature of agents with this CPU architecture, as images or Rust name it.
pub fn of_architecture(name: &str) -> Option<&'static str> {
    match name {
        "amd64" | "x86_64" => Some("amd64"),
        "arm64" | "aarch64" => Some("arm64"),
        _ => None,
    }
}

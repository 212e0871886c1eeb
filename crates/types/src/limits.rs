//! Limits and defaults that other people rely on, each with its unit.

/// Longest client-chosen name, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Most tasks in one Accept. Decoding and checking them takes about 8 ms of one core.
pub const ACCEPT_TASKS_MAX: usize = 10_000;
/// Largest encoded task spec, in bytes.
pub const SPEC_BYTES_MAX: usize = 64 << 10;
/// Most secrets of one task.
pub const SECRETS_PER_TASK_MAX: usize = 32;
/// What all files that are delivered with a task may hold, in bytes. It does not count as part of the spec.
pub const TASK_FILES_BYTES_MAX: usize = 64 << 10;
/// Most unacknowledged statuses kept for a task: one for each state it can pass through and the returns from
/// UNREACHABLE; more than this is a flapping agent, and the oldest non-terminal ones are dropped. A task of a custom
/// executor keeps more.
pub const PENDING_STATUSES_MAX: usize = 8;
/// Most answers of a session that the cluster keeps until the client says it has seen them.
pub const OPEN_CALLS_MAX: usize = 1_024;
/// How long after a client was refused an offer's shape it may not see it again, by default (milliseconds).
pub const FILTER_DEFAULT_MS: u64 = 5_000;
/// Longest filter (365 days).
pub const FILTER_MAX_MS: u64 = 365 * 24 * 3_600_000;
/// Shortest time before the same shape is offered again to whoever declined it or let it expire.
pub const REOFFER_FLOOR_MIN_MS: u64 = 100;
/// The re-offer floor doubles up to this while the same shape is refused.
pub const REOFFER_FLOOR_MAX_MS: u64 = 5_000;
/// An offer that is not answered is taken back after this.
pub const OFFER_TIMEOUT_MS: u64 = 30_000;
/// Period of heartbeats to frameworks and of pings to agents.
pub const HEARTBEAT_MS: u64 = 15_000;
/// Unanswered pings after which an agent is unreachable.
pub const PINGS_MISSED_MAX: u32 = 5;
/// How long a new leader counts frameworks that were connected as connected (one agent ping budget).
pub const RECONNECT_GRACE_MS: u64 = HEARTBEAT_MS * PINGS_MISSED_MAX as u64;
/// An agent unreachable for longer is removed; 0 would mean never.
pub const AGENT_EXPIRY_MS: u64 = 14 * 24 * 3_600_000;
/// An idle leader commits the time this often.
pub const TICK_MS: u64 = 10_000;
/// First repetition of an unacknowledged update; doubles up to [`UPDATE_RETRY_MAX_MS`].
pub const UPDATE_RETRY_MIN_MS: u64 = 10_000;
/// Longest pause between repetitions of an unacknowledged update.
pub const UPDATE_RETRY_MAX_MS: u64 = 600_000;
/// Time between SIGTERM and SIGKILL unless the task or the kill says otherwise.
pub const KILL_GRACE_MS: u64 = 5_000;
/// Most windows that are planned for one agent.
pub const WINDOWS_MAX: usize = 16;
/// Removed agents that are remembered, so that whoever names one is told what became of it.
pub const GONE_AGENTS_MAX: usize = 1_000;
/// Longest kill grace anyone may ask for (one day).
pub const KILL_GRACE_MAX_MS: u64 = 24 * 3_600_000;
/// Finished tasks kept per framework and team.
pub const FINISHED_TASKS_PER_FRAMEWORK: usize = 1_000;
/// Finished tasks kept in all.
pub const FINISHED_TASKS_MAX: usize = 100_000;
/// Completed frameworks kept.
pub const COMPLETED_FRAMEWORKS_MAX: usize = 1_000;
/// Most tasks of one framework that are not finished and acknowledged.
pub const LIVE_TASKS_PER_FRAMEWORK: usize = 1_000_000;
/// Most bytes of distinct task specs that one framework may have in use for one team.
pub const SPEC_BYTES_PER_FRAMEWORK: usize = 64 << 20;
/// Longest key of a framework's state, in bytes.
pub const STATE_KEY_BYTES_MAX: usize = 512;
/// Largest value of a framework's state, in bytes.
pub const STATE_VALUE_BYTES_MAX: usize = 256 << 10;
/// Most keys that one PutState changes.
pub const STATE_WRITES_MAX: usize = 10_000;
/// Most bytes of keys and values in one PutState.
pub const STATE_PUT_BYTES_MAX: usize = 3 << 20;
/// Most keys of one framework's state.
pub const STATE_KEYS_MAX: usize = 200_000;
/// Most bytes of keys and values in one framework's state.
pub const STATE_BYTES_MAX: usize = 256 << 20;
/// How often a framework that subscribed by name renews its lease (milliseconds).
pub const KEEP_ALIVE_MS: u64 = 1_000;
/// Time after the last renewal, or after an election, from which a standby can take over (milliseconds).
pub const LEASE_MS: u64 = 3_000;
/// Smallest offer: this much cpu (milli) …
pub const MIN_ALLOCATABLE_CPUS_MILLI: u64 = 10;
/// … or this much memory (bytes).
pub const MIN_ALLOCATABLE_MEMORY_BYTES: u64 = 32 << 20;
/// Processes and threads a task may have.
pub const TASK_PIDS_MAX: u64 = 4_096;
/// How long the answer to an admin call is kept for its repetition (milliseconds of cluster time).
pub const ADMIN_ANSWER_MS: u64 = 600_000;
/// How long a framework's tasks live on after it disconnects unless its author says otherwise (7 days).
pub const FAILOVER_TIMEOUT_MS: u64 = 7 * 24 * 3_600_000;
/// Longest failover timeout a framework may ask for (100 years).
pub const FAILOVER_TIMEOUT_MAX_MS: u64 = 100 * 365 * 24 * 3_600_000;
/// Longest text in a status message, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1_024;
/// Most bytes of environment that one task of a launch may add to its spec's.
pub const TASK_ENV_BYTES_MAX: usize = 16 << 10;
/// Most processes and threads that a task may ask for: what the kernel can number.
pub const TASK_PIDS_LIMIT: u64 = 1 << 22;
/// Most rows of a page of a list.
pub const PAGE_ROWS_MAX: usize = 1_000;
/// Most bytes that an executor may add to a status.
pub const STATUS_DATA_BYTES_MAX: usize = 4 << 10;
/// Most bytes of a message between a framework and an executor.
pub const EXECUTOR_MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Most bytes of a task's data for its executor.
pub const TASK_DATA_BYTES_MAX: usize = 32 << 10;
/// Most bytes of a task's data for a Mesos executor. They do not count as part of the spec.
pub const MESOS_TASK_DATA_BYTES_MAX: usize = 256 << 10;
/// Most bytes that a Mesos executor may add to a status.
pub const MESOS_STATUS_DATA_BYTES_MAX: usize = 64 << 10;
/// Most statuses in one message of an executor.
pub const EXECUTOR_UPDATES_MAX: usize = 1_024;
/// How long an executor has to register after its start (milliseconds).
pub const EXECUTOR_REGISTRATION_MS: u64 = 60_000;
/// From a task's start to the first try of a check (milliseconds).
pub const CHECK_DELAY_MS: u64 = 15_000;
/// From the end of a try to the next (milliseconds).
pub const CHECK_INTERVAL_MS: u64 = 10_000;
/// A try that takes longer has failed (milliseconds).
pub const CHECK_TIMEOUT_MS: u64 = 20_000;
/// Failures this soon after the start do not count (milliseconds).
pub const CHECK_GRACE_MS: u64 = 10_000;
/// Most health checks of a task.
pub const CHECKS_MAX: usize = 16;
/// Most checks of a task that only report.
pub const REPORT_CHECKS_MAX: usize = 4;
/// Most files of a task without an image: each is a mount.
pub const MOUNTED_FILES_MAX: usize = 32;
/// Most codes of a check that are a success.
pub const CODES_MAX: usize = 64;
/// Most files that are downloaded for a task.
pub const DOWNLOADS_MAX: usize = 64;
/// Longest URL, in bytes.
pub const URL_BYTES_MAX: usize = 4 << 10;
/// Most volumes of a task.
pub const VOLUMES_MAX: usize = 64;
/// Consecutive failures that end the task.
pub const CHECK_FAILURES: u32 = 3;
/// Shortest interval and timeout of a check (milliseconds): tries cost a process each.
pub const CHECK_PERIOD_MIN_MS: u64 = 100;
/// Longest delay, interval, timeout and grace of a check, and longest time to run (365 days, milliseconds).
pub const DURATION_MAX_MS: u64 = 365 * 24 * 3_600_000;
/// Largest profile of system calls that a task may bring, in bytes.
pub const SECCOMP_BYTES_MAX: usize = 32 << 10;
/// Most tasks of a group.
pub const GROUP_TASKS_MAX: usize = 64;
/// Most bytes of the specs and environments of a group's tasks: they go to their agent in one message of at most 1 MiB.
pub const GROUP_BYTES_MAX: usize = 512 << 10;
/// Most bytes of arguments and environment of a program that is run in a task's container.
pub const ARGV_BYTES_MAX: usize = 64 << 10;
/// Shortest time between two measurements of what tasks use (milliseconds).
pub const USAGE_INTERVAL_MIN_MS: u64 = 500;
/// Most accounts.
pub const ACCOUNTS_MAX: usize = 10_000;
/// Most grants of one account.
pub const GRANTS_PER_ACCOUNT: usize = 100;
/// Most tokens of one account. Those of browsers give way to new ones.
pub const TOKENS_PER_ACCOUNT: usize = 100;
/// Most sessions of a pipeline's account. Each job signs in, and few sign out.
pub const SESSIONS_PER_PIPELINE: usize = 2_000;
/// Most join tokens that still let nodes in.
pub const JOIN_TOKENS_MAX: usize = 1_000;
/// Join tokens that are remembered after their end, so that whoever uses one is told why it fails.
pub const ENDED_JOIN_TOKENS_MAX: usize = 1_000;
/// Most nodes that are known by their keys. Those that were revoked, and agents that were removed, give way to new ones.
pub const NODES_MAX: usize = 100_000;
/// Largest secret, in bytes.
pub const SECRET_BYTES_MAX: usize = 64 << 10;
/// What sealing adds to a secret at most, in bytes.
pub const SEAL_BYTES_MAX: usize = 64;
/// Most secrets of one team.
pub const SECRETS_MAX: usize = 10_000;
/// Most bytes of a team's secrets together, as they are sealed.
pub const SECRETS_BYTES_MAX: usize = 64 << 20;
/// Longest name of a persistent volume without its role, or of an extra disk, in bytes.
pub const VOLUME_NAME_BYTES_MAX: usize = 200;
/// The default soft limit of open files with an image. Some servers allocate memory for, or close, each possible descriptor.
pub const IMAGE_OPEN_FILES: u64 = 65_536;
/// Smallest persistent volume, in bytes.
pub const VOLUME_BYTES_MIN: u64 = 1 << 20;
/// Most persistent volumes of one team on one agent, and most dynamic reservations.
pub const CLAIMS_MAX: usize = 256;
/// Most bytes of roles, names and labels in a team's reservations and volumes on one agent. They must fit into one offer.
pub const CLAIMS_BYTES_MAX: usize = 256 << 10;
/// Most volumes in an agent's report, including unclaimed ones.
pub const REPORTED_VOLUMES_MAX: usize = 512;
/// Most labels of a reservation or a volume.
pub const LABELS_MAX: usize = 16;
/// Most bytes of the labels of a reservation or a volume.
pub const LABELS_BYTES_MAX: usize = 1 << 10;
/// Most operations on reservations and volumes in one Accept.
pub const ACCEPT_CONVERSIONS_MAX: usize = 1_000;
/// How long after a disaster recovery no volume is created, so that agents that the backup does not know can register
/// and report theirs (milliseconds).
pub const RECOVERY_VOLUMES_MS: u64 = 30_000;
/// Most agents with unknown keys that restored masters remember. Others keep retrying, and are noted when there is room.
pub const UNKNOWN_AGENTS_MAX: usize = 256;

//! The request and response of `POST /api/v1/tasks`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_types::container::{Container, File};
use proffer_types::host_access::{HostAccess, parse_cap_add, parse_cap_drop, parse_device};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::run::{Request, parse};
use crate::{PublishedPort, Task};

/// The defaults of `proffer run`.
const CPUS: f64 = 0.1;
const MEMORY_BYTES: u64 = 64 << 20;
/// The master keeps a record of each task that is still to be launched.
const ARRAY_MAX: u32 = 100_000;

/// A task to run, or an array of them, as with `proffer run --detach`. Strings have the syntax of the corresponding flags.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewTask {
    /// The command and its arguments. With an image they follow its entrypoint, and may be omitted.
    pub command: Vec<String>,
    /// Name of the task and its framework. Default: that of the command or image.
    pub name: Option<String>,
    /// CPUs per task. Default: 0.1.
    pub cpus: Option<f64>,
    /// Memory per task. Default: 64 MiB.
    pub memory_bytes: Option<u64>,
    /// Disk per task.
    pub disk_bytes: Option<u64>,
    /// Whole GPUs per task.
    pub gpus: Option<u32>,
    /// Shared devices that the agent allows: `/dev/fuse` or `vendor.com/class=name`.
    pub devices: Vec<String>,
    /// Capabilities to add. Any that an image's root user lacks needs what `privileged` needs.
    pub cap_add: Vec<String>,
    /// Capabilities to drop, or `ALL`.
    pub cap_drop: Vec<String>,
    /// Makes the task root on its node. Needs the permission `task.privileged`, and an agent that allows its role.
    pub privileged: bool,
    /// The role whose resources are used. Default: that of its persistent volumes, or `*`.
    pub role: Option<String>,
    /// The Unix user; with an image also `UID:GID`. Default: the image's, or `nobody`.
    pub user: Option<String>,
    /// Environment variables.
    pub env: BTreeMap<String, String>,
    /// The container image, such as `redis:7.2`.
    pub image: Option<String>,
    /// Run the command without the image's entrypoint.
    pub no_entrypoint: bool,
    /// Run the command as PID 1, as Docker does.
    pub no_init: bool,
    /// The working directory. Default: the image's, or the sandbox.
    pub workdir: Option<String>,
    /// The host name in the container.
    pub hostname: Option<String>,
    /// Files to create in the container; 64 KiB in total.
    pub files: Vec<NewFile>,
    /// Secrets to mount in `/run/secrets`: `ROLE/NAME` or `ROLE/NAME=FILE`. A `FILE` with a `/` is a path.
    pub secrets: Vec<String>,
    /// Secrets to set as environment variables: `VARIABLE=ROLE/NAME`.
    pub secret_env: Vec<String>,
    /// Volumes: `/data=/srv/data`, `/srv/data:/data:ro`, `/opt/spark=image:spark:4`, `/cache=memory:64MiB`, or
    /// `/data=volume:ROLE/NAME` for a persistent volume.
    pub volumes: Vec<String>,
    /// Files to download into the sandbox: `URL#sha256=DIGEST` or `URL#unverified`, optionally followed by `,unpack`,
    /// `,executable` or `,path=PATH`.
    pub downloads: Vec<String>,
    /// `host`, `none`, `bridge`, or the name of a network. Default: `bridge` with `publish`, otherwise `host`.
    pub network: Option<String>,
    /// Bare names of the task in its named network.
    pub aliases: Vec<String>,
    /// Ports to publish: `80`, `53/udp` or `31080:80`.
    pub publish: Vec<String>,
    /// Number of ports per task, passed in `PORT0`, `PORT1` and so on. Cannot be combined with `publish`.
    pub ports: Option<u16>,
    /// The signal that stops the task, such as `INT`. Default: the image's, or `TERM`.
    pub stop_signal: Option<String>,
    /// Conditions that the agent must meet: `zone=a`, `rack!=r1`, `hostname:LIKE:web-.*` or `gpu:EXISTS`.
    pub constraints: Vec<String>,
    /// Give the task a terminal.
    pub tty: bool,
    /// Run this many tasks, at most 100000, with `PROFFER_ARRAY_INDEX` counting from 1.
    pub array: Option<u32>,
}

/// A file to create in a container.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewFile {
    /// An absolute path.
    pub path: String,
    /// The content as text. Exactly one of `content` and `content_base64` is required.
    pub content: Option<String>,
    /// The content in Base64.
    pub content_base64: Option<String>,
    /// Mode 0755 instead of 0644.
    #[serde(default)]
    pub executable: bool,
}

impl NewTask {
    /// Parses the fields.
    ///
    /// # Errors
    /// The first invalid field and what is wrong with it, as `FIELD: WHY`.
    pub fn request(&self) -> Result<Request, String> {
        self.check()?;
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let (volumes, persistent) =
            parse::Mounted::split(&each("volumes", &self.volumes, |text| parse::mounted(text))?);
        let container = Container {
            terminal: self.tty,
            image: text(&self.image),
            no_entrypoint: self.no_entrypoint,
            no_init: self.no_init,
            working_directory: text(&self.workdir),
            hostname: text(&self.hostname),
            stop_signal: one("stop_signal", self.stop_signal.as_deref(), parse::signal)?.unwrap_or(0),
            files: each("files", &self.files, NewFile::file)?,
            secrets: each("secrets", &self.secrets, |text| parse::secret_file(text))?,
            secret_env: each("secret_env", &self.secret_env, |text| parse::secret_variable(text))?,
            volumes,
            persistent,
            downloads: each("downloads", &self.downloads, |text| parse::download(text))?,
            ..Container::default()
        };
        // Rounded first, because a computed number such as 0.1 + 0.2 is not exact.
        let cpus = (self.cpus.unwrap_or(CPUS) * 1_000.0).round() / 1_000.0;
        let mut host_access = HostAccess::default();
        host_access.devices = each("devices", &self.devices, |text| parse_device(text))?;
        host_access.cap_add = each("cap_add", &self.cap_add, |text| parse_cap_add(text))?;
        host_access.cap_drop = each("cap_drop", &self.cap_drop, |text| parse_cap_drop(text))?;
        host_access.privileged = self.privileged;
        let request = Request {
            name: self.name.clone(),
            role: parse::role(self.role.as_deref().unwrap_or("*")).map_err(|why| format!("role: {why}"))?,
            command: self.command.clone(),
            env: self.env.clone(),
            user: text(&self.user),
            cpus_milli: parse::cpus(&cpus.to_string()).map_err(|why| format!("cpus: {why}"))?,
            memory_bytes: self.memory_bytes.unwrap_or(MEMORY_BYTES),
            disk_bytes: self.disk_bytes.unwrap_or(0),
            gpus: self.gpus.unwrap_or(0),
            host_access,
            ports: self.ports,
            network: one("network", self.network.as_deref(), parse::network)?,
            aliases: each("aliases", &self.aliases, |text| parse::alias(text))?,
            publish: each("publish", &self.publish, |text| parse::publish(text))?,
            constraints: each("constraints", &self.constraints, |text| parse::constraint(text))?,
            container,
        };
        request.in_role_of_volumes().map_err(|wrong| format!("volumes: {}", wrong.why))
    }

    /// The rules that the command line's parser enforces for `proffer run`.
    fn check(&self) -> Result<(), String> {
        let no_image = self.image.is_none();
        let rules = [
            (self.image.as_ref().is_some_and(|image| image.trim().is_empty()), "image: it is empty"),
            (self.command.first().map_or(no_image, String::is_empty), "command: it is empty"),
            (self.memory_bytes == Some(0), "memory_bytes: must be greater than 0"),
            (self.ports == Some(0), "ports: must be greater than 0"),
            (self.ports.is_some() && !self.publish.is_empty(), "ports: cannot be combined with `publish`"),
            (self.array.is_some_and(|size| !(1..=ARRAY_MAX).contains(&size)), "array: must be 1 to 100000"),
            (self.constraints.len() > 64, "constraints: at most 64 are allowed"),
            (no_image && self.no_entrypoint, "no_entrypoint: requires `image`"),
        ];
        rules.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, why)| Err(why.to_owned()))
    }
}

impl NewFile {
    fn file(&self) -> Result<File, String> {
        let content = match (&self.content, &self.content_base64) {
            (Some(text), None) => text.clone().into_bytes(),
            // The `base64` command wraps its output.
            (None, Some(coded)) => STANDARD
                .decode(coded.replace(['\r', '\n'], ""))
                .map_err(|error| format!("`content_base64` is not Base64: {error}"))?,
            _ => return Err("exactly one of `content` and `content_base64` is required".into()),
        };
        let mode = if self.executable { 0o755 } else { 0o644 };
        Ok(File { path: self.path.clone(), content, mode, owner: None })
    }
}

fn one<T>(
    field: &str,
    given: Option<&str>,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    given.map(parse).transpose().map_err(|why| format!("{field}: {why}"))
}

fn each<G, T>(field: &str, given: &[G], parse: impl Fn(&G) -> Result<T, String>) -> Result<Vec<T>, String> {
    given
        .iter()
        .enumerate()
        .map(|(at, item)| parse(item).map_err(|why| format!("{field}[{at}]: {why}")))
        .collect()
}

/// What was launched. The tasks have a framework of their own, which completes with the last of them.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub struct Launched {
    pub framework_id: String,
    /// The task, or the first task of an array.
    pub task_id: String,
    /// All tasks that have been launched so far.
    pub tasks: Vec<LaunchedTask>,
    /// Tasks of an array that are still waiting for resources. The master keeps launching them.
    pub pending: u32,
}

/// A task that was launched, and where it can be reached.
#[derive(Clone, Debug, Default, PartialEq, Serialize, ToSchema)]
pub struct LaunchedTask {
    pub framework_id: String,
    pub task_id: String,
    /// The node's host name; absent if the task has no ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// The node's ports that are allocated to it, as inclusive ranges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<[u64; 2]>,
    /// How those map to ports of its container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published_ports: Vec<PublishedPort>,
}

impl LaunchedTask {
    /// `record` is the task's record, if it was read.
    pub fn new(framework_id: &str, task_id: &str, record: Option<&Task>) -> Self {
        let named = Self { framework_id: framework_id.into(), task_id: task_id.into(), ..Self::default() };
        match record.filter(|task| !task.ports.is_empty()) {
            Some(task) => Self {
                hostname: Some(task.hostname.clone()),
                ports: task.ports.clone(),
                published_ports: task.published_ports.clone(),
                ..named
            },
            None => named,
        }
    }
}

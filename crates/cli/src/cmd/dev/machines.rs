//! The local provider. Each of its machines is a directory and an agent process on this machine.
//!
//! The masters run it as a process of its own, with the same contract as any provider. `proffer dev` writes its settings, and
//! starts and stops the machines with the cluster.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use proffer_client::access;
use proffer_client::node::NodeKeys;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::agent_flags::AgentFlags;
use super::layout::{end_daemons, io};
use super::tidy;
use crate::args::cluster::ProviderAction;
use crate::fail::{Code, Failure};
use crate::node::staged::chain;
use crate::render::{Out, tell};

const TEMPLATE: &str = "template.json";
const RECORD: &str = "machine.json";
/// Machines get task ports between those of the other agents and Linux's ephemeral ones.
const FIRST_PORT: u16 = 32_001;
const PORTS_EACH: u16 = 20;
const MACHINES_MAX: u16 = 32;
/// An agent with invalid flags or a port in use exits within this time.
const START_CHECK: Duration = Duration::from_millis(300);

/// What all machines have in common.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Template {
    pub(super) agent: PathBuf,
    /// Pairs of flag and value.
    pub(super) args: Vec<String>,
    pub(super) overrides: AgentFlags,
    /// Resources other than ports.
    pub(super) amounts: String,
    /// Each machine listens on this port at a loopback address of its own.
    pub(super) port: u16,
    /// The parent of the runtime directories, which need short paths.
    pub(super) runtime_dir: PathBuf,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
struct Machine {
    /// Selects its address and ports. From 1.
    slot: u16,
    pid: u32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    name: String,
    masters: Vec<String>,
    token: Option<String>,
}

/// The machines of a directory, locked.
pub(super) struct Machines {
    dir: PathBuf,
    template: Template,
    _lock: Flock<File>,
}

/// The executable that the masters call.
pub(super) fn program(dir: &Path) -> PathBuf {
    dir.join("provider")
}

/// Writes the provider and its settings.
pub(super) fn install(dir: &Path, template: &Template) -> Result<(), Failure> {
    let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
    let own = std::env::current_exe().map_err(|error| io("find", Path::new("proffer"), error))?;
    let script = format!("#!/bin/sh\nexec {} cluster local-provider {} \"$1\"\n", quoted(&own), quoted(dir));
    let path = program(dir);
    fs::create_dir_all(dir)
        .and_then(|()| fs::write(&path, script))
        .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
        .map_err(|error| io("write", &path, error))?;
    write(&dir.join(TEMPLATE), template)
}

/// `proffer cluster local-provider`
pub(crate) async fn provide(dir: &Path, action: ProviderAction, out: &Out) -> Result<(), Failure> {
    let request: Request = serde_json::from_reader(std::io::stdin().lock())
        .map_err(|error| Failure::new(Code::Usage, format!("the request is not valid JSON: {error}")))?;
    let name = request.name.as_str();
    let is_label = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let machines = Machines::open(dir)?;
    match action {
        ProviderAction::List => {
            let all: Vec<_> = machines.all().into_iter().map(|(name, _)| json!({ "name": name })).collect();
            return out.document(&json!({ "machines": all }));
        }
        _ if !is_label => return Err(Failure::new(Code::Usage, "name: must be letters, digits and dashes")),
        ProviderAction::Create => machines.create(&request).await?,
        ProviderAction::Delete => machines.delete(name)?,
    }
    out.document(&json!({}))
}

/// The work directories of all machines.
pub(super) fn work_dirs(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path().join("work"))
}

impl Machines {
    /// Waits for other calls of the provider.
    pub(super) fn open(dir: &Path) -> Result<Self, Failure> {
        let file = File::open(dir).map_err(|error| io("open", dir, error))?;
        let _lock =
            Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| io("lock", dir, errno.into()))?;
        let template = read(&dir.join(TEMPLATE)).ok_or_else(|| {
            Failure::new(
                Code::Failed,
                format!("no `proffer dev` is running with machines in {}", dir.display()),
            )
        })?;
        Ok(Self { dir: dir.to_owned(), template, _lock })
    }

    /// Starts the machines of an earlier run.
    pub(super) fn resume(&self) -> Result<(), Failure> {
        for (name, machine) in self.all() {
            end_daemons(&self.dir.join(&name), [machine.pid]);
            self.start(&name, machine.slot)?;
        }
        Ok(())
    }

    /// Stops all machines, and keeps their directories. No more can be created afterwards.
    pub(super) fn shut_down(self) {
        drop(fs::remove_file(self.dir.join(TEMPLATE)));
        for (name, machine) in self.all() {
            if let Err(failure) = self.stop(&name, machine) {
                tell!("{failure}");
            }
        }
    }

    fn all(&self) -> Vec<(String, Machine)> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| {
                Some((entry.file_name().into_string().ok()?, read(&entry.path().join(RECORD))?))
            })
            .collect()
    }

    async fn create(&self, request: &Request) -> Result<(), Failure> {
        let (all, name) = (self.all(), &request.name);
        if all.iter().any(|(existing, _)| existing == name) {
            return Ok(());
        }
        let slot = (1..=MACHINES_MAX).find(|slot| all.iter().all(|(_, machine)| machine.slot != *slot));
        let slot = slot.ok_or_else(|| {
            Failure::new(Code::Failed, format!("the local provider has at most {MACHINES_MAX} machines"))
        })?;
        let work_dir = self.dir.join(name).join("work");
        fs::create_dir_all(&work_dir).map_err(|error| io("make", &work_dir, error))?;
        if let Some(token) = &request.token {
            let failed = |error| Failure::new(Code::Failed, chain(&error));
            let mut keys = NodeKeys::create(&work_dir).map_err(failed)?;
            let joined = access::join(&request.masters, token, keys.key(), name, None).await;
            let joined =
                joined.map_err(|error| Failure::new(Code::Failed, format!("cannot join: {error}")))?;
            keys.save_cluster(joined.cluster, &joined.authorities).map_err(failed)?;
        }
        let mut agent = self.start(name, slot)?;
        tokio::time::sleep(START_CHECK).await;
        let Ok(Some(status)) = agent.try_wait() else { return Ok(()) };
        let log = fs::read_to_string(self.dir.join(name).join("log")).unwrap_or_default();
        Err(Failure::new(Code::Failed, format!("the agent exited ({status}): {}", log.trim())))
    }

    fn delete(&self, name: &str) -> Result<(), Failure> {
        let dir = self.dir.join(name);
        if let Some(machine) = read::<Machine>(&dir.join(RECORD)) {
            self.stop(name, machine)?;
            drop(fs::remove_dir_all(self.runtime_dir(machine.slot)));
        }
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io("delete", &dir, error)),
            _ => Ok(()),
        }
    }

    /// The agent outlives this process. `proffer dev` is a subreaper, and becomes its parent.
    fn start(&self, name: &str, slot: u16) -> Result<std::process::Child, Failure> {
        let mut command = self.agent(name, slot)?;
        let agent = command.spawn().map_err(|error| io("start", &self.template.agent, error))?;
        write(&self.dir.join(name).join(RECORD), &Machine { slot, pid: agent.id() })?;
        Ok(agent)
    }

    fn stop(&self, name: &str, machine: Machine) -> Result<(), Failure> {
        end_daemons(&self.dir.join(name), [machine.pid]);
        let cleaned = self.agent(name, machine.slot)?.arg("--clean-up").status();
        cleaned.map_err(|error| io("start", &self.template.agent, error))?;
        tidy::unmount_below(&self.dir.join(name));
        tidy::unmount_below(&self.runtime_dir(machine.slot));
        Ok(())
    }

    fn runtime_dir(&self, slot: u16) -> PathBuf {
        self.template.runtime_dir.join(format!("run-{slot}"))
    }

    fn agent(&self, name: &str, slot: u16) -> Result<Command, Failure> {
        let Template { agent, args, overrides, amounts, port, .. } = &self.template;
        let (dir, runtime_dir) = (self.dir.join(name), self.runtime_dir(slot));
        fs::create_dir_all(&runtime_dir).map_err(|error| io("make", &runtime_dir, error))?;
        let (address, first) = (format!("127.0.11.{slot}"), FIRST_PORT + (slot - 1) * PORTS_EACH);
        let own = [
            ("--listen", format!("{address}:{port}")),
            ("--advertise", address),
            ("--work-dir", dir.join("work").to_string_lossy().into()),
            ("--runtime-dir", runtime_dir.to_string_lossy().into()),
            ("--resources", format!("{amounts};ports:[{first}-{}]", first + PORTS_EACH - 1)),
        ];
        let own = own.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
        let args = overrides.over(&args.iter().cloned().chain(own).collect::<Vec<_>>());
        let path = dir.join("log");
        let log = || {
            OpenOptions::new().create(true).append(true).open(&path).map_err(|error| io("open", &path, error))
        };
        let mut command = Command::new(agent);
        command.args(args).args(["--hostname", name]).stdin(Stdio::null()).stdout(log()?).stderr(log()?);
        for variable in super::layout::foreign_settings() {
            command.env_remove(variable);
        }
        command.process_group(0);
        Ok(command)
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn write(path: &Path, value: &impl Serialize) -> Result<(), Failure> {
    let written =
        serde_json::to_vec(value).map_err(std::io::Error::other).and_then(|json| fs::write(path, json));
    written.map_err(|error| io("write", path, error))
}

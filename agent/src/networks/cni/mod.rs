//! Networks that the operator's CNI plugins connect. Each run of a chain has a thread, so one that hangs delays no other launch.

mod attachment;
mod config;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_containerizer::NamedAddress;
use proffer_types::record::LaunchOrder;
use proffer_types::{LaunchId, Reason, ports};
use tokio::sync::watch;

use attachment::Attachment;

/// The pause after a failed `DEL`, which doubles.
const RETRY: std::ops::Range<Duration> = Duration::from_secs(1)..Duration::from_secs(300);

/// The agent's CNI settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    /// `None` for no configurations.
    pub(crate) config_dir: Option<PathBuf>,
    pub(crate) plugin_dir: PathBuf,
}

impl Default for Settings {
    fn default() -> Self {
        Self { config_dir: None, plugin_dir: "/opt/cni/bin".into() }
    }
}

impl Settings {
    /// The names of the configurations.
    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        self.config_dir.iter().flat_map(|dir| config::load(dir).into_keys())
    }
}

/// The attachments of an agent.
pub(crate) struct Cni {
    settings: Settings,
    /// In their ids, because the agents of a machine may share a plugin's database.
    instance: String,
    records: PathBuf,
    namespaces: PathBuf,
    /// By their first launch.
    held: Mutex<BTreeMap<u64, Held>>,
}

struct Held {
    attachment: Arc<Attachment>,
    users: BTreeSet<LaunchId>,
    /// The outcome of `ADD`, once a launch has asked for it.
    added: Option<watch::Receiver<Option<Result<NamedAddress, String>>>>,
    adding: Option<std::thread::JoinHandle<()>>,
}

impl Cni {
    pub(crate) fn new(settings: Settings, instance: &str, work_dir: &Path, runtime_dir: &Path) -> Self {
        let runtime_dir = std::path::absolute(runtime_dir).unwrap_or_else(|_| runtime_dir.to_owned());
        let (records, namespaces) = (work_dir.join("cni"), runtime_dir.join("cni"));
        Self { settings, instance: instance.to_owned(), records, namespaces, held: Mutex::default() }
    }

    fn attachment(&self, key: u64) -> Attachment {
        let name = format!("{key:016x}");
        Attachment {
            id: format!("proffer-{}-{name}", self.instance),
            dir: self.records.join(&name),
            namespace: self.namespaces.join(name),
            plugin_dir: self.settings.plugin_dir.clone(),
            is_released: false.into(),
        }
    }

    fn hold(&self, key: u64) -> Held {
        Held { attachment: self.attachment(key).into(), users: BTreeSet::new(), added: None, adding: None }
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<u64, Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects a launch, or the members of its group that share a network, with the configuration `name`.
    pub(super) fn attach(
        &self,
        order: &LaunchOrder,
        name: &str,
    ) -> impl Future<Output = Result<NamedAddress, (Reason, String)>> + use<> {
        let publishes = !ports::published(&order.resources, &order.env, &order.spec).is_empty();
        let (added, name) = ((!publishes).then(|| self.add(order, name)), name.to_owned());
        async move {
            let why = "a task in a CNI network cannot publish ports: remove its host ports, and use its own address";
            let mut added = added.ok_or_else(|| (Reason::ContainerRefused, why.to_owned()))?;
            let outcome = added.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
            let outcome = outcome.unwrap_or_else(|| Err("cannot start a thread".into()));
            outcome
                .map_err(|why| (Reason::LaunchFailed, format!("connect to the CNI network `{name}`: {why}")))
        }
    }

    fn add(&self, order: &LaunchOrder, name: &str) -> watch::Receiver<Option<Result<NamedAddress, String>>> {
        let group = order.group.filter(|_| order.spec.container.group_network);
        let launches: Vec<u64> =
            group.map_or_else(|| vec![order.launch.0], |it| it.launches().map(|id| id.0).collect());
        // The first launch of a group may have a network of its own.
        let key = if group.is_some() { !launches[0] } else { order.launch.0 };
        let mut all = self.held();
        let held = all.entry(key).or_insert_with(|| self.hold(key));
        held.users.insert(order.launch);
        if let Some(added) = &held.added {
            return added.clone();
        }
        let (report, added) = watch::channel(None);
        let (attachment, name, dir) =
            (held.attachment.clone(), name.to_owned(), self.settings.config_dir.clone());
        let add = move || {
            let missing = || {
                io::Error::other(
                    "the agent's --cni-config-dir no longer has a valid configuration of this name",
                )
            };
            let config = || dir.and_then(|dir| config::load(&dir).remove(&name)).ok_or_else(missing);
            report.send_replace(Some(attachment.add(config, launches).map_err(|error| error.to_string())));
        };
        held.adding = std::thread::Builder::new().name("cni".into()).spawn(add).ok();
        held.added.insert(added).clone()
    }

    /// A launch has ended, or has failed to start. Its network is deleted unless another member of its group needs it.
    pub(crate) fn release(&self, launch: LaunchId) {
        let is_last = |_: &u64, held: &mut Held| held.users.remove(&launch) && held.users.is_empty();
        self.held().extract_if(.., is_last).for_each(|(_, held)| delete(held));
    }

    /// Adopts what earlier runs of the agent have connected for `living`, and deletes the rest.
    pub(crate) fn keep(&self, living: &BTreeSet<LaunchId>) {
        let mut all = self.held();
        for key in self.recorded().filter(|key| !all.contains_key(key)).collect::<Vec<_>>() {
            let mut held = self.hold(key);
            held.users = held
                .attachment
                .launches()
                .into_iter()
                .map(LaunchId)
                .filter(|it| living.contains(it))
                .collect();
            match held.users.is_empty() {
                true => delete(held),
                false => drop(all.insert(key, held)),
            }
        }
    }

    /// Deletes every attachment, for `--clean-up`.
    pub(crate) fn remove_all(&self) -> io::Result<()> {
        self.recorded().try_for_each(|key| self.attachment(key).delete())?;
        let _ = std::fs::remove_dir(&self.namespaces);
        Ok(())
    }

    fn recorded(&self) -> impl Iterator<Item = u64> {
        let entries = std::fs::read_dir(&self.records).into_iter().flatten().flatten();
        entries.filter_map(|entry| u64::from_str_radix(entry.file_name().to_str()?, 16).ok())
    }
}

/// Runs `DEL` until it succeeds. If the agent exits before, its next run finds the record.
fn delete(Held { attachment, adding, .. }: Held) {
    attachment.is_released.store(true, Ordering::Relaxed);
    let delete = move || {
        let _ = adding.map(std::thread::JoinHandle::join);
        let mut pause = RETRY.start;
        while let Err(error) = attachment.delete() {
            tracing::warn!(id = attachment.id, %error, "cannot disconnect a task from its CNI network; trying again");
            std::thread::sleep(pause);
            pause = RETRY.end.min(pause * 2);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("cni".into()).spawn(delete) {
        tracing::warn!(%error, "a task stays in its CNI network until the agent restarts");
    }
}

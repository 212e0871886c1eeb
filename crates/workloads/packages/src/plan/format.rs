//! The syntax of `plan.toml`, and the rules that do not depend on options.

use std::collections::{BTreeMap, BTreeSet};

use crate::Package;
use proffer_types::discovery::Vip;
use serde::Deserialize;

const TYPES_MAX: usize = 16;
const VIPS_MAX: usize = 2;
const PORTS_MAX: usize = 64;
const PROBE_SECONDS: u32 = 20;
const SERIAL: &str = ":serial";

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    #[serde(default)]
    phases: Vec<String>,
    pub idle_without: Option<String>,
    #[serde(default)]
    pub auto_rollback: bool,
    /// The values of new options in installations that did not have them.
    #[serde(default)]
    pub upgrade_defaults: BTreeMap<String, serde_json::Value>,
    /// Options whose default applies only to new installations.
    #[serde(default)]
    pub keep_options: Vec<String>,
    #[serde(default)]
    pub install_defaults: Vec<InstallDefaults>,
    /// By option: a template whose result no update may change.
    #[serde(default)]
    pub fixed: BTreeMap<String, String>,
    #[serde(default)]
    pub sizes: Vec<Size>,
    #[serde(default)]
    pub generate: BTreeMap<String, Generated>,
    pub pod: BTreeMap<String, PodType>,
    #[serde(default)]
    pub endpoints: BTreeMap<String, Endpoint>,
}

/// A numeric option that must have room for others. A schema cannot compare two values.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Size {
    pub option: String,
    pub holds: Vec<String>,
    #[serde(default)]
    pub plus: u32,
}

/// Options for new installations with at least so many machines and pods.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct InstallDefaults {
    pub machines: usize,
    pub pods: BTreeMap<String, u32>,
    pub options: serde_json::Map<String, serde_json::Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Generated {
    Id,
    Uuid,
    Password,
    /// A private key and its self-signed certificate.
    Certificate,
}

impl Generated {
    pub(crate) fn is_secret(self) -> bool {
        matches!(self, Self::Password | Self::Certificate)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct PodType {
    pub count: Option<Scalar>,
    pub min: u32,
    pub max: Option<u32>,
    pub cpus: Option<Scalar>,
    pub mem: Option<Scalar>,
    pub gpus: Option<Scalar>,
    pub image: String,
    pub user: String,
    pub workdir: String,
    pub argv: Vec<Argument>,
    pub env: BTreeMap<String, String>,
    pub follower_env: BTreeMap<String, String>,
    pub ports: Vec<String>,
    pub volume: Option<Volume>,
    pub auto_replace: bool,
    pub unique: Option<Scalar>,
    pub constraints: String,
    pub generate: BTreeMap<String, Generated>,
    pub once: Vec<Argument>,
    pub ready: Option<Check>,
    pub health: Option<Check>,
    /// In seconds.
    pub health_grace: Option<u32>,
    pub stop: Stop,
    pub open_files: Option<u64>,
    pub secrets: BTreeMap<String, String>,
    pub downloads: Vec<Download>,
    pub mounts: BTreeMap<String, String>,
    pub files: BTreeMap<String, File>,
    after_ready: Option<Command>,
    before_stop: Option<Command>,
    before_remove: Option<Command>,
    after_remove: Option<Command>,
    lead: Option<Command>,
    caught_up: Option<Command>,
    before_replace: Option<Command>,
    before_switchover: Option<Command>,
    before_update: Option<Command>,
    wait_for: Option<Command>,
    clean_up: Option<Command>,
    refresh: Option<Command>,
    backup: Option<Command>,
    backup_log: Option<Command>,
    /// The directory in the volume that the archive of `backup` is unpacked into.
    pub backup_dir: Option<String>,
    /// The pod type whose backups precede those of this one.
    pub backup_after: Option<String>,
    /// The command of `health`.
    #[serde(skip)]
    probe: Option<Command>,
    pub synchronous: bool,
    pub shared_log: Option<bool>,
    pub quorum: bool,
    pub failover: Option<Scalar>,
    pub ready_while_following: bool,
    pub keep_lead: bool,
    pub keep_ports: bool,
}

/// A value, or a template that gives one.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(untagged, expecting = "expected a number, a boolean or a template")]
pub(crate) enum Scalar {
    Number(f64),
    Boolean(bool),
    Template(String),
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string or { list = \"OPTION\" }")]
pub(crate) enum Argument {
    One(String),
    List { list: String },
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Volume {
    pub path: String,
    pub size: Scalar,
    #[serde(default)]
    pub disk: String,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Check {
    pub tcp: Option<String>,
    pub http: Option<String>,
    pub path: Option<String>,
    pub command: Vec<Argument>,
    pub every: Option<f64>,
    pub timeout: Option<f64>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Stop {
    pub signal: Option<Signal>,
    pub grace: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Signal {
    Hup = 1,
    Int = 2,
    Quit = 3,
    Usr1 = 10,
    Usr2 = 12,
    Term = 15,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Download {
    pub url: String,
    pub sha256: String,
    pub path: String,
    pub unpack: bool,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a path or { from, restart, raw }")]
pub(crate) enum File {
    Path(String),
    Table {
        from: String,
        #[serde(default)]
        restart: bool,
        #[serde(default)]
        raw: bool,
    },
}

impl File {
    pub(crate) fn source(&self) -> &str {
        let (Self::Path(from) | Self::Table { from, .. }) = self;
        from
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Command {
    pub command: Vec<Argument>,
    pub timeout: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HookKind {
    AfterReady,
    BeforeStop,
    BeforeRemove,
    AfterRemove,
    Lead,
    CaughtUp,
    BeforeReplace,
    /// Runs in a follower before it is chosen to lead.
    Health,
    BeforeSwitchover,
    /// Runs in a follower before the leader is stopped for it.
    Follows,
    /// Comes from the target release, and runs in the task that the update would stop.
    BeforeUpdate,
    /// Tells a leader which followers to wait for.
    WaitFor,
    CleanUp,
    Refresh,
    /// Writes a backup of the volume.
    Backup,
    /// Writes the new part of the log.
    BackupLog,
}

impl HookKind {
    pub(crate) const ALL: [Self; 16] = [
        Self::AfterReady,
        Self::BeforeStop,
        Self::BeforeRemove,
        Self::AfterRemove,
        Self::Lead,
        Self::CaughtUp,
        Self::BeforeReplace,
        Self::Health,
        Self::BeforeSwitchover,
        Self::Follows,
        Self::BeforeUpdate,
        Self::WaitFor,
        Self::CleanUp,
        Self::Refresh,
        Self::Backup,
        Self::BackupLog,
    ];

    pub(crate) fn name(self) -> &'static str {
        [
            "after_ready",
            "before_stop",
            "before_remove",
            "after_remove",
            "lead",
            "caught_up",
            "before_replace",
            "health",
            "before_switchover",
            "caught_up",
            "before_update",
            "wait_for",
            "clean_up",
            "refresh",
            "backup",
            "backup_log",
        ][self as usize]
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Endpoint {
    pub pod: String,
    pub port: String,
    pub scheme: Option<String>,
    /// `LABEL:PORT` of a VIP that follows the lead.
    pub leader_vip: Option<String>,
    /// `LABEL:PORT` of a VIP that leads to all ready pods.
    pub vip: Option<String>,
}

impl Plan {
    pub(crate) fn parse(package: &Package) -> Result<Self, String> {
        let text = package.file("plan.toml").ok_or("the package has no such file")?;
        let mut plan: Self = toml::from_str(text).map_err(|error| error.to_string().trim_end().to_owned())?;
        if !(1..=TYPES_MAX).contains(&plan.pod.len()) {
            return Err(format!("expected 1 to {TYPES_MAX} tables [pod.TYPE]"));
        }
        if plan.phases.is_empty() && plan.pod.len() == 1 {
            plan.phases = plan.pod.keys().cloned().collect();
        }
        let mut listed: Vec<&str> = plan.phases().map(|(kind, _)| kind).collect();
        listed.sort_unstable();
        if !plan.pod.keys().eq(listed) {
            let kinds = Vec::from_iter(plan.pod.keys().map(String::as_str)).join(", ");
            return Err(format!("`phases` must list each pod type once, as TYPE or TYPE{SERIAL}: {kinds}"));
        }
        for (kind, pod) in &mut plan.pod {
            pod.probe = pod
                .health
                .as_ref()
                .map(|it| Command { command: it.command.clone(), timeout: Some(PROBE_SECONDS) });
            check_word(kind).and_then(|()| pod.check(package)).map_err(|why| format!("pod.{kind}: {why}"))?;
        }
        for (kind, pod) in &plan.pod {
            let earlier = std::iter::successors(pod.backup_after.as_ref(), |it| {
                plan.pod.get(*it)?.backup_after.as_ref()
            });
            let mut earlier = earlier.take(TYPES_MAX);
            if earlier.any(|it| it == kind || plan.pod.get(it).is_none_or(|it| it.volume.is_none())) {
                return Err(format!(
                    "pod.{kind}: `backup_after` must name a pod type with a `volume`, without a cycle"
                ));
            }
        }
        if let Some(name) = plan.keep_options.iter().find(|it| package.schema()["properties"][it].is_null()) {
            return Err(format!("keep_options: config.json has no top-level option `{name}`"));
        }
        let vips = Vec::from_iter(plan.endpoints.values().flat_map(|it| it.leader_vip.iter().chain(&it.vip)));
        if vips.len() > VIPS_MAX {
            return Err(format!("endpoints: a plan can have at most {VIPS_MAX} VIPs"));
        }
        if let Some(kind) = plan.idle_without.as_ref().filter(|kind| !plan.pod.contains_key(*kind)) {
            return Err(format!("idle_without: there is no pod type `{kind}`"));
        }
        if let Some(kind) = package.about().stop_loses.keys().find(|kind| !plan.pod.contains_key(*kind)) {
            return Err(format!("there is no pod type `{kind}`, which package.json names in stopLoses"));
        }
        // Other errors in that file are left to the client, so that stored releases still open.
        let protected = package.installation().ok().and_then(|it| it.protect);
        if let Some(kind) = protected.filter(|kind| !plan.pod.contains_key(kind)) {
            return Err(format!("there is no pod type `{kind}`, which install.toml protects"));
        }
        for (name, Endpoint { pod, port, leader_vip, vip, .. }) in &plan.endpoints {
            if !plan.pod.get(pod).is_some_and(|pod| pod.ports.contains(port)) {
                return Err(format!("endpoints.{name}: there is no pod type `{pod}` with a port `{port}`"));
            }
            let is_valid = |text: &String| Vip::parse(text).is_ok_and(|it| check_word(&it.name).is_ok());
            let is_unique = |text: &str| {
                vips.iter().filter(|it| it.split(':').next() == text.split(':').next()).count() == 1
            };
            if !vip.iter().all(|text| is_valid(text) && is_unique(text)) {
                return Err(format!(
                    "endpoints.{name}: `vip` is WORD:PORT, with a word that no other VIP has"
                ));
            }
            if !leader_vip.iter().all(|text| is_valid(text) && plan.pod[pod].lead.is_some()) {
                return Err(format!(
                    "endpoints.{name}: `leader_vip` is WORD:PORT, and needs a pod type with `lead`"
                ));
            }
        }
        Ok(plan)
    }

    /// The pod types in order, and whether their first starts are serial.
    pub(crate) fn phases(&self) -> impl Iterator<Item = (&str, bool)> {
        self.phases.iter().map(|phase| phase.strip_suffix(SERIAL).map_or((&**phase, false), |it| (it, true)))
    }
}

impl PodType {
    pub(crate) fn hook(&self, kind: HookKind) -> Option<&Command> {
        match kind {
            HookKind::AfterReady => self.after_ready.as_ref(),
            HookKind::BeforeStop => self.before_stop.as_ref(),
            HookKind::BeforeRemove => self.before_remove.as_ref(),
            HookKind::AfterRemove => self.after_remove.as_ref(),
            HookKind::Lead => self.lead.as_ref(),
            HookKind::CaughtUp | HookKind::Follows => self.caught_up.as_ref(),
            HookKind::BeforeReplace => self.before_replace.as_ref(),
            HookKind::BeforeUpdate => self.before_update.as_ref(),
            HookKind::WaitFor => self.wait_for.as_ref(),
            HookKind::CleanUp => self.clean_up.as_ref(),
            HookKind::Refresh => self.refresh.as_ref(),
            HookKind::Backup => self.backup.as_ref(),
            HookKind::BackupLog => self.backup_log.as_ref(),
            HookKind::Health => self.probe.as_ref(),
            HookKind::BeforeSwitchover => self.before_switchover.as_ref(),
        }
    }

    pub(crate) fn most(&self) -> u32 {
        self.max.unwrap_or(u32::MAX).min(crate::plan::PODS_MAX)
    }

    fn check(&self, package: &Package) -> Result<(), String> {
        self.ports.iter().try_for_each(|port| check_word(port)).map_err(|why| format!("ports: {why}"))?;
        if self.ports.len() > PORTS_MAX || BTreeSet::from_iter(&self.ports).len() < self.ports.len() {
            return Err(format!("ports: expected at most {PORTS_MAX} different names"));
        }
        if self.volume.is_none()
            && (!self.once.is_empty()
                || self.auto_replace
                || self.caught_up.is_some()
                || self.clean_up.is_some())
        {
            return Err("`clean_up`, `once`, `auto_replace` and `caught_up` need a `volume`".into());
        }
        if self.backup.is_some() != self.backup_dir.is_some()
            || (self.backup.is_some() && self.volume.is_none())
        {
            return Err("`backup` and `backup_dir` need each other, and a `volume`".into());
        }
        if self.backup_dir.as_deref().is_some_and(|dir| proffer_types::volume::check_component(dir).is_err())
        {
            return Err("`backup_dir` must be the name of a directory at the top of the volume".into());
        }
        if self.backup_log.is_some() && (self.backup.is_none() || self.lead.is_none()) {
            return Err("`backup_log` needs `backup` and `lead`".into());
        }
        if self.quorum && self.caught_up.is_none() {
            return Err("`quorum` needs `caught_up`".into());
        }
        if self.synchronous && (self.lead.is_none() || self.caught_up.is_none()) {
            return Err("`synchronous` needs `lead` and `caught_up`".into());
        }
        if self.before_switchover.is_some() && (self.lead.is_none() || self.caught_up.is_none()) {
            return Err("`before_switchover` needs `lead` and `caught_up`".into());
        }
        if self.shared_log == Some(true) && !self.synchronous {
            return Err("`shared_log` needs `synchronous`".into());
        }
        if !self.follower_env.is_empty() && self.lead.is_none() {
            return Err("`follower_env` needs `lead`".into());
        }
        if (self.failover.is_some() || self.keep_lead) && !self.synchronous {
            return Err("`failover` and `keep_lead` need `synchronous`".into());
        }
        if self.ready_while_following && (self.wait_for.is_none() || self.ready.is_none()) {
            return Err("`ready_while_following` needs `ready` and `wait_for`".into());
        }
        if self.wait_for.is_some() != (self.failover.is_some() && self.shared_log != Some(true)) {
            return Err(
                "`failover` needs either `wait_for` or `shared_log`, and `wait_for` needs `failover`".into(),
            );
        }
        if self.wait_for.is_some()
            && (self.most() > 2 || self.health.as_ref().is_none_or(|it| it.command.is_empty()))
        {
            return Err("`wait_for` needs `max = 2`, and a command as `health`".into());
        }
        if self.before_replace.is_some() && (self.volume.is_none() || self.lead.is_some() || self.quorum) {
            return Err("`before_replace` needs a `volume`, and neither `lead` nor `quorum`".into());
        }
        if self.generate.values().any(|kind| kind.is_secret()) {
            return Err("generate: certificates and passwords belong in the top-level [generate]".into());
        }
        if let Some(file) = self.files.values().find(|file| package.file(file.source()).is_none()) {
            return Err(format!("files: the package has no file `{}`", file.source()));
        }
        for (key, check) in [("ready", &self.ready), ("health", &self.health)] {
            let Some(check) = check else { continue };
            let probes = [check.tcp.is_some(), check.http.is_some(), !check.command.is_empty()];
            if probes.iter().filter(|given| **given).count() != 1 || (check.path.is_some() && !probes[1]) {
                return Err(format!("{key}: expected one of `tcp`, `http` with `path`, and `command`"));
            }
            if let Some(port) = check.tcp.iter().chain(&check.http).find(|port| !self.ports.contains(port)) {
                return Err(format!("{key}: `{port}` is not one of the pod's `ports`"));
            }
        }
        Ok(())
    }
}

/// These names become parts of task ids, DNS names and variables.
fn check_word(name: &str) -> Result<(), String> {
    let is_word = name.len() <= 24
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
    if is_word { Ok(()) } else { Err(format!("{name:?} must be a letter and up to 23 more of a-z and 0-9")) }
}

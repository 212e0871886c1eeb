//! Metronome's JSON in canonical form, and what it means. `Deserialize` validates nothing.

use std::sync::OnceLock;

use proffer_cluster::{Fit, Requirement};
use proffer_marathon::{
    Artifact, Decimal, Docker, Env, Invalid, Mode, Network, ParsedLabels, PathId, Secrets, Spec, Warning,
    parse_app,
};
use proffer_types::Role;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Policy;

/// A job without its schedules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    #[serde(default)]
    pub labels: ParsedLabels,
    #[serde(default)]
    pub(crate) dependencies: Vec<Dependency>,
    pub(crate) run: RunSpec,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dependency {
    pub(crate) id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RunSpec {
    pub(crate) cpus: Decimal,
    pub(crate) mem: Decimal,
    disk: Decimal,
    pub(crate) gpus: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    cmd: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    args: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    pub(crate) env: Env,
    secrets: Secrets,
    #[serde(skip_serializing_if = "Option::is_none")]
    task_kill_grace_period_seconds: Option<Decimal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) docker: Option<Docker>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ucr: Option<Ucr>,
    artifacts: Vec<Artifact>,
    volumes: Vec<Volume>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    networks: Vec<Network>,
    placement: Placement,
    pub(crate) restart: Restart,
    pub(crate) max_launch_delay: u32,
}

impl Default for RunSpec {
    fn default() -> Self {
        Self {
            cpus: Decimal::ONE,
            mem: Decimal::whole(128),
            disk: Decimal::ZERO,
            gpus: 0,
            cmd: None,
            args: Vec::new(),
            user: None,
            env: Env::new(),
            secrets: Secrets::new(),
            task_kill_grace_period_seconds: None,
            docker: None,
            ucr: None,
            artifacts: Vec::new(),
            volumes: Vec::new(),
            networks: Vec::new(),
            placement: Placement::default(),
            restart: Restart::default(),
            max_launch_delay: 3_600,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ucr {
    pub(crate) image: Image,
    #[serde(default)]
    privileged: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Image {
    id: String,
    #[serde(default)]
    pub(crate) kind: ImageKind,
    #[serde(default)]
    force_pull: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ImageKind {
    #[default]
    Docker,
    Appc,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Volume {
    container_path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    host_path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<Mode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Placement {
    constraints: Vec<Constraint>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Constraint {
    attribute: String,
    operator: Operator,
    /// Never `None` in a parsed job.
    value: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Operator {
    #[serde(alias = "EQ")]
    Is,
    Like,
    Unlike,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Restart {
    pub(crate) policy: RestartPolicy,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) active_deadline_seconds: Option<u32>,
    /// Runs a task again that the cluster has stopped or lost, even without retries.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) requeue: bool,
    /// How long a task on an unreachable agent is waited for: a duration, or `never`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) give_up_after: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum RestartPolicy {
    #[default]
    Never,
    OnFailure,
}

/// When a job runs by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Schedule {
    pub id: String,
    pub cron: String,
    pub timezone: String,
    pub starting_deadline_seconds: u32,
    pub concurrency_policy: Concurrency,
    pub enabled: bool,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            id: String::new(),
            cron: String::new(),
            timezone: "UTC".into(),
            starting_deadline_seconds: 900,
            concurrency_policy: Concurrency::Allow,
            enabled: true,
        }
    }
}

/// Whether a schedule starts a run while another is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Concurrency {
    Allow,
    Forbid,
}

/// The tasks of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Layout {
    #[default]
    Single,
    Array(u32),
    Gang(u32),
}

impl Layout {
    pub fn size(self) -> u32 {
        match self {
            Self::Single => 1,
            Self::Array(size) | Self::Gang(size) => size,
        }
    }

    /// How many tasks must start at once.
    pub fn together(self) -> u32 {
        if self.is_gang() { self.size() } else { 1 }
    }

    pub(crate) fn is_gang(self) -> bool {
        matches!(self, Self::Gang(_))
    }
}

impl Job {
    /// The ids of the jobs that it depends on.
    pub fn parents(&self) -> impl Iterator<Item = &str> {
        self.dependencies.iter().map(|parent| parent.id.as_str())
    }

    /// Whether it has settings that release 0.5 would drop.
    pub fn is_unknown_to_0_5(&self) -> bool {
        self.run.restart.requeue || self.run.restart.give_up_after.is_some()
    }

    /// Sets `run.restart.requeue`.
    pub fn requeue(&mut self) {
        self.run.restart.requeue = true;
    }

    /// Removes the constraints without a value, which Metronome accepts and ignores.
    pub(crate) fn drop_empty_constraints(&mut self) -> Vec<Warning> {
        let constraints = &mut self.run.placement.constraints;
        let empty = constraints.iter().enumerate().filter(|(_, it)| it.value.is_none());
        let paths = empty.map(|(index, _)| format!("/run/placement/constraints({index})"));
        let warnings = paths.map(|path| Warning::new(path, "has no value, so it is ignored")).collect();
        constraints.retain(|it| it.value.is_some());
        warnings
    }

    /// The app whose instance is an attempt of this job, so that both have the same rules and the same tasks.
    pub(crate) fn app(&self, role: &Role) -> Result<(Spec, Vec<Warning>), Invalid> {
        let run = &self.run;
        let ucr = run.ucr.as_ref().map(|Ucr { image, privileged }| {
            json!({"image": image.id, "forcePullImage": image.force_pull, "privileged": privileged})
        });
        let (kind, docker) = run.docker.as_ref().map_or(("MESOS", ucr), |it| ("DOCKER", Some(json!(it))));
        let constraints =
            run.placement.constraints.iter().map(|it| json!([it.attribute, it.operator, it.value]));
        let app = json!({
            "id": format!("/{}", self.id.replace('.', "/")), "role": role.as_str(),
            "cpus": run.cpus, "mem": run.mem, "disk": run.disk, "gpus": run.gpus,
            "cmd": run.cmd, "args": run.args, "user": run.user, "env": run.env, "secrets": run.secrets,
            "taskKillGracePeriodSeconds": run.task_kill_grace_period_seconds.map(|seconds| seconds.mul_ceil(1)),
            "container": {"type": kind, "docker": docker, "volumes": run.volumes},
            "fetch": run.artifacts, "networks": run.networks, "portDefinitions": [],
            "constraints": Value::from_iter(constraints),
            "labels": self.labels.of_tasks(),
        });
        let (app, warnings) = parse_app(&app, &PathId::root()).map_err(|invalid| self.relocate(invalid))?;
        Ok((app.into(), warnings.into_iter().map(|warning| self.relocated(warning)).collect()))
    }

    /// Turns the paths in the job's app into those in the job.
    pub fn relocate(&self, invalid: Invalid) -> Invalid {
        Invalid { problems: invalid.problems.into_iter().map(|it| self.relocated(it)).collect(), ..invalid }
    }

    fn relocated(&self, problem: Warning) -> Warning {
        let moves = [
            ("/id", "/id"),
            ("/role", "/id"),
            ("/labels", "/labels"),
            ("/container/docker", if self.run.ucr.is_some() { "/run/ucr" } else { "/run/docker" }),
            ("/container/volumes", "/run/volumes"),
            ("/fetch", "/run/artifacts"),
            ("/constraints", "/run/placement/constraints"),
        ];
        let moved =
            moves.iter().find_map(|(from, to)| Some(format!("{to}{}", problem.path.strip_prefix(from)?)));
        match moved {
            Some(path) => Warning { path, ..problem },
            None => problem.under("/run"),
        }
    }
}

/// One version of a job, as its runs hold it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Definition {
    pub job: Job,
    #[serde(with = "proffer_cluster::stored::role")]
    pub role: Role,
    /// What an agent must support to run it.
    pub features: Vec<Requirement>,
    /// Whether the job was first stored while the cluster setting `defaults` was 0.6 or later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_0_6_defaults: bool,
    #[serde(skip)]
    meaning: OnceLock<Result<(Spec, Policy), Invalid>>,
    #[serde(skip)]
    kind: OnceLock<u64>,
    /// The masters offer a sub-role the reservations of the roles above it.
    #[serde(skip)]
    pools: OnceLock<Vec<String>>,
}

impl Definition {
    pub fn new(job: Job, role: Role) -> Self {
        Self {
            job,
            role,
            features: Vec::new(),
            has_0_6_defaults: true,
            meaning: OnceLock::new(),
            kind: OnceLock::new(),
            pools: OnceLock::new(),
        }
    }

    /// The job as an app, and its policy. An error means that the rules have changed since it was stored.
    pub fn meaning(&self) -> Result<&(Spec, Policy), &Invalid> {
        self.meaning.get_or_init(|| Ok((self.job.app(&self.role)?.0, self.job.policy()?))).as_ref()
    }

    pub fn policy(&self) -> Policy {
        self.meaning().map(|(_, policy)| *policy).unwrap_or_default()
    }

    /// Whether a task runs again, without using a retry, after its machine has rebooted or was lost.
    pub(crate) fn survives_machines(&self) -> bool {
        let policy = self.policy();
        self.job.run.restart.requeue
            || (self.has_0_6_defaults && (policy.retries > Some(0) || policy.is_revocable))
    }

    /// Whether it is a step of a Compose project's deployment.
    pub(crate) fn is_migration(&self) -> bool {
        self.job.labels.settings().project.is_some()
    }

    /// Whether it mounts a persistent volume or a host directory writable.
    pub(crate) fn writes_storage(&self) -> bool {
        self.meaning().is_ok_and(|(spec, _)| {
            spec.mounts().any(|(_, it)| !it.read_only) || spec.written_directories().next().is_some()
        })
    }

    /// How long an attempt can hold its resources, including the grace period of its kill.
    pub fn time_limit_ms(&self) -> Option<u64> {
        let grace_ms = self
            .job
            .run
            .task_kill_grace_period_seconds
            .map_or(proffer_types::limits::KILL_GRACE_MS, |it| it.mul_ceil(1) * 1_000);
        Some(self.policy().timeout_ms?.saturating_add(grace_ms))
    }

    /// Equal for definitions that can use each other's offers.
    pub(crate) fn kind(&self) -> u64 {
        *self.kind.get_or_init(|| {
            let Ok((spec, policy)) = self.meaning() else { return 0 };
            let gang = policy.layout.is_gang().then(|| (policy.layout.size(), spec.network().is_some()));
            let agents = (
                json!([self.job.run.placement, self.features]).to_string(),
                Vec::from_iter(spec.mounts().map(|(name, _)| name)),
            );
            proffer_cluster::tag((
                &self.role,
                proffer_cluster::scalars(spec.resources()),
                agents,
                gang,
                self.time_limit_ms(),
                policy.is_revocable,
            ))
        })
    }

    /// What one attempt needs of an agent.
    pub(crate) fn fit(&self) -> Option<Fit<'_>> {
        let spec = &self.meaning().ok()?.0;
        let mut fit = Fit::of(spec, &self.features);
        fit.mounts_of = Some(spec);
        fit.accepts.listed = self
            .pools
            .get_or_init(|| self.role.lineage().chain([Role::star()]).map(|it| it.to_string()).collect());
        Some(fit)
    }
}

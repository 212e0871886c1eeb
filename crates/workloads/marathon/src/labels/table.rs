//! The labels that are settings, and the rules for each.

/// The definitions in which a label has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Apps and pods.
    Services,
    /// Jobs.
    Jobs,
    /// Both: it describes the task.
    Tasks,
}

/// What a change does to a service's instances. A job's run always keeps the definition that it started with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Restarts,
    KeepsRunning,
}

/// Who may read the value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    Viewers,
    /// Callers who may change the definition.
    Editors,
}

/// How pages and `show` present it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    AsLabel,
    /// In [`Setup`](crate::status::Setup).
    AsField,
}

pub(super) struct Rule {
    /// With a colon at its end, the prefix of many keys.
    pub key: &'static str,
    pub scope: Scope,
    pub change: Change,
    pub readers: Readers,
    pub shown: Shown,
}

macro_rules! table {
    ($($(#[$doc:meta])* $name:ident = $key:literal: $scope:ident, $change:ident, $readers:ident, $shown:ident;)*) => {
        $($(#[$doc])* pub const $name: &str = $key;)*

        pub(super) const RULES: &[Rule] = &[$(Rule {
            key: $name,
            scope: Scope::$scope,
            change: Change::$change,
            readers: Readers::$readers,
            shown: Shown::$shown,
        }),*];
    };
}

table! {
    /// Followed by a path: the text of that file.
    FILE = "PROFFER_FILE:": Tasks, Restarts, Editors, AsField;
    /// In a Compose project: the directories that consist of such files, as a JSON list of paths.
    /// The CLI of 0.4 omits it for the same project, so a change only applies from the next launch.
    COPIED_DIRS = "PROFFER_COPIED_DIRS": Tasks, KeepsRunning, Viewers, AsField;
    /// The paths of the mounts whose host directories are created if they are missing, as a JSON list.
    CREATED_DIRS = "PROFFER_CREATED_DIRS": Tasks, Restarts, Viewers, AsLabel;
    /// Followed by a path: an existing persistent volume to mount there.
    VOLUME = "PROFFER_VOLUME:": Tasks, Restarts, Viewers, AsLabel;
    /// In a Compose project: a digest of the secrets and uploaded files, so that their change is deployed.
    CONTENT = "PROFFER_CONTENT": Tasks, Restarts, Editors, AsField;
    /// `no` or `on-failure[:N]`: when an instance that exits is replaced.
    RESTART = "PROFFER_RESTART": Services, KeepsRunning, Viewers, AsLabel;
    /// The consecutive failures of a health check that make an instance unhealthy.
    HEALTH_RETRIES = "PROFFER_HEALTH_RETRIES": Services, Restarts, Viewers, AsLabel;
    /// Bare names in the named network, separated by commas.
    ALIASES = "PROFFER_ALIASES": Tasks, Restarts, Viewers, AsField;
    /// The segments of its named network that it is in, separated by commas.
    SEGMENTS = "PROFFER_SEGMENTS": Tasks, Restarts, Viewers, AsLabel;
    /// `true` keeps its connections within its named network.
    INTERNAL = "PROFFER_INTERNAL": Tasks, Restarts, Viewers, AsLabel;
    /// Ports on its node's 127.0.0.1, as in `5432:5432,5140:514/udp`.
    LOOPBACK_PORTS = "PROFFER_LOOPBACK_PORTS": Services, Restarts, Viewers, AsLabel;
    /// `true` leaves out `HOST` and `PORT`, which many images take for the address to listen on.
    PLAIN_ENV = "PROFFER_PLAIN_ENV": Tasks, Restarts, Viewers, AsLabel;
    /// The set of `proffer apply` that may prune it.
    SET = "PROFFER_SET": Tasks, KeepsRunning, Viewers, AsLabel;
    /// The Compose project. It makes files read-only, and pins by default.
    PROJECT = "com.docker.compose.project": Tasks, Restarts, Viewers, AsField;

    /// Whether the host directories that a service writes to hold its data. It decides placement, as a constraint does.
    PINNED = "PROFFER_PINNED": Services, Restarts, Viewers, AsLabel;
    /// `true` for one instance on every matching agent. The masters read it from the task.
    PER_AGENT = "PROFFER_PER_AGENT": Services, Restarts, Viewers, AsLabel;
    /// Whether the aliases resolve to addresses that outlive the instances.
    STABLE_ADDRESS = "PROFFER_STABLE_ADDRESS": Services, Restarts, Viewers, AsLabel;
    /// How long an instance keeps running after its names were withdrawn.
    SHUTDOWN_DELAY = "PROFFER_SHUTDOWN_DELAY": Services, Restarts, Viewers, AsLabel;
    /// In a Compose project: the dependencies that only have to run, as ids separated by commas.
    AFTER_START = "PROFFER_AFTER_START": Services, KeepsRunning, Viewers, AsLabel;
    /// The autoscaler's bounds and targets.
    AUTOSCALE = "PROFFER_AUTOSCALE": Services, KeepsRunning, Viewers, AsLabel;
    /// Whether instances that share an agent move to one that has fewer.
    REBALANCE = "PROFFER_REBALANCE": Services, KeepsRunning, Viewers, AsLabel;
    /// How long a deployment may make no progress.
    PROGRESS_DEADLINE = "PROFFER_PROGRESS_DEADLINE": Services, KeepsRunning, Viewers, AsLabel;
    /// `true` rolls a failed deployment back.
    AUTO_REVERT = "PROFFER_AUTO_REVERT": Services, KeepsRunning, Viewers, AsLabel;
    /// The number of canaries.
    CANARY = "PROFFER_CANARY": Services, KeepsRunning, Viewers, AsLabel;
    /// How long a new instance must be healthy.
    MIN_HEALTHY = "PROFFER_MIN_HEALTHY": Services, KeepsRunning, Viewers, AsLabel;
    /// `true` for blue-green deployments.
    BLUE_GREEN = "PROFFER_BLUE_GREEN": Services, KeepsRunning, Viewers, AsLabel;

    /// The most retries of an index or a gang.
    RETRIES = "PROFFER_RETRIES": Jobs, KeepsRunning, Viewers, AsLabel;
    /// The time limit of an attempt.
    TIMEOUT = "PROFFER_TIMEOUT": Jobs, KeepsRunning, Viewers, AsLabel;
    /// `true` lets a scheduled run replace the active ones.
    REPLACE = "PROFFER_REPLACE": Jobs, KeepsRunning, Viewers, AsLabel;
    /// The size of an array.
    ARRAY = "PROFFER_ARRAY": Jobs, KeepsRunning, Viewers, AsLabel;
    /// How many indexes of an array run at once.
    PARALLELISM = "PROFFER_PARALLELISM": Jobs, KeepsRunning, Viewers, AsLabel;
    /// The size of a gang.
    GANG = "PROFFER_GANG": Jobs, KeepsRunning, Viewers, AsLabel;
    /// `all` or `leader`: which members decide a gang's result.
    GANG_SUCCESS = "PROFFER_GANG_SUCCESS": Jobs, KeepsRunning, Viewers, AsLabel;
    /// Orders the jobs of a role. Higher numbers come first.
    PRIORITY = "PROFFER_PRIORITY": Jobs, KeepsRunning, Viewers, AsLabel;
    /// Stops an array once this many indexes have failed.
    MAX_FAILURES = "PROFFER_MAX_FAILURES": Jobs, KeepsRunning, Viewers, AsLabel;
    /// `true`: a job runs on revocable resources.
    REVOCABLE = "PROFFER_REVOCABLE": Jobs, KeepsRunning, Viewers, AsLabel;
    /// The role that owns a job, such as `ml/alice`.
    ROLE = "PROFFER_ROLE": Jobs, KeepsRunning, Viewers, AsLabel;
}

/// Other keys with this prefix are probably misspelled.
pub(super) const PREFIX: &str = "PROFFER_";

/// `None` for an ordinary label, which viewers read, and whose change restarts instances as in Marathon.
pub(super) fn rule(key: &str) -> Option<&'static Rule> {
    RULES.iter().find(|rule| key == rule.key || (rule.key.ends_with(':') && key.starts_with(rule.key)))
}

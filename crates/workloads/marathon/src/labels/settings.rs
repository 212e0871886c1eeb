//! Parses the settings of services and tasks. `proffer-jobs` parses those that only jobs have.

use super::{problem, table as key};
use crate::invalid::quote;
use crate::validate::is_single_instance;
use crate::{
    Autoscale, Decimal, DeployPolicy, FixedPort, Labels, Problem, Sizing, VolumeMount, duration_ms, limits,
};

const SHUTDOWN_DELAY_MAX_MS: u64 = 300_000;
const DEFAULT_WINDOW_MS: u64 = 300_000;

/// What a definition's labels ask for, besides its [files](super::ParsedLabels::files).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The directories that consist of configuration files.
    pub copied_dirs: Vec<String>,
    /// The paths of the mounts whose host directories are created if they are missing.
    pub created_dirs: Vec<String>,
    /// Bare names in the named network. They are validated with the task.
    pub aliases: Option<Vec<String>>,
    /// The segments of its named network.
    pub segments: Vec<String>,
    /// Whether its connections stay within its named network.
    pub internal: bool,
    /// Ports on its node's 127.0.0.1, each with the container's port.
    pub loopback_ports: Vec<(FixedPort, u16)>,
    /// Whether tasks get neither `HOST` nor `PORT`.
    pub plain_env: bool,
    /// The Compose project.
    pub project: Option<String>,
    /// Whether the aliases resolve to addresses that outlive the instances.
    pub stable_address: bool,
    /// How long an instance keeps running after its names were withdrawn.
    pub shutdown_delay_ms: Option<u64>,
    /// The ids of the dependencies whose checks it does not wait for.
    pub after_start: Vec<String>,
    /// Existing persistent volumes.
    pub mounts: Vec<VolumeMount>,
    /// How often an instance is restarted after a failure. With `Some`, one that succeeds is not restarted.
    pub restarts: Option<u32>,
    /// The consecutive failures that make an instance unhealthy.
    pub health_retries: Option<u32>,
    pub(crate) pinned: Option<bool>,
    pub(crate) rebalance: Option<bool>,
    pub(crate) sizing: Sizing,
    pub(crate) deploy: DeployPolicy,
}

impl Settings {
    pub(super) fn parse(labels: &Labels) -> (Self, Vec<Problem>) {
        let mut reader = Reader { labels, problems: Vec::new() };
        let names = |list: &String| {
            list.split(',').map(|name| name.trim().to_ascii_lowercase()).filter(|it| !it.is_empty()).collect()
        };
        let dirs = labels.get(key::COPIED_DIRS).and_then(|list| serde_json::from_str(list).ok());
        let mounts = labels.keys().filter_map(|name| {
            let path = name.strip_prefix(key::VOLUME)?;
            reader.read(name, VolumeMount::FORM, |_| VolumeMount::parse(path, &labels[name]))
        });
        let settings = Self {
            mounts: mounts.collect(),
            restarts: reader.read(key::RESTART, "no, on-failure or on-failure:N", |text| match text {
                "no" => Some(0),
                "on-failure" | "on-failure:0" => Some(u32::MAX),
                _ => text.strip_prefix("on-failure:")?.parse().ok(),
            }),
            health_retries: reader.read(key::HEALTH_RETRIES, "a positive number", |text| {
                text.parse().ok().filter(|it| *it > 0)
            }),
            segments: labels
                .get(key::SEGMENTS)
                .iter()
                .flat_map(|list| list.split(','))
                .map(|name| name.trim().to_owned())
                .collect(),
            internal: reader.flag(key::INTERNAL) == Some(true),
            loopback_ports: reader
                .read(key::LOOPBACK_PORTS, "a list such as 5432:5432,5140:514/udp", |list| {
                    list.split(',').map(loopback_port).collect()
                })
                .unwrap_or_default(),
            created_dirs: reader
                .read(key::CREATED_DIRS, "a JSON list of paths", |list| serde_json::from_str(list).ok())
                .unwrap_or_default(),
            copied_dirs: dirs.unwrap_or_default(),
            aliases: labels.get(key::ALIASES).map(names),
            after_start: labels.get(key::AFTER_START).map(names).unwrap_or_default(),
            plain_env: labels.get(key::PLAIN_ENV).is_some_and(|text| text.eq_ignore_ascii_case("true")),
            project: labels.get(key::PROJECT).cloned(),
            stable_address: reader
                .flag(key::STABLE_ADDRESS)
                .unwrap_or_else(|| labels.contains_key(key::PROJECT)),
            shutdown_delay_ms: reader.read(key::SHUTDOWN_DELAY, "a duration from 0s to 5m", |text| {
                duration_ms(text).filter(|ms| *ms <= SHUTDOWN_DELAY_MAX_MS)
            }),
            deploy: reader.deploy_policy(),
            pinned: reader.flag(key::PINNED),
            rebalance: reader.flag(key::REBALANCE),
            sizing: reader.sizing(),
        };
        (settings, reader.problems)
    }
}

fn loopback_port(text: &str) -> Option<(FixedPort, u16)> {
    let (host, rest) = text.trim().split_once(':')?;
    let (container, protocol) = rest.split_once('/').unwrap_or((rest, "tcp"));
    let port = FixedPort { number: host.parse().ok()?, udp: protocol == "udp" };
    matches!(protocol, "tcp" | "udp").then_some((port, container.parse().ok()?))
}

struct Reader<'a> {
    labels: &'a Labels,
    problems: Vec<Problem>,
}

impl Reader<'_> {
    fn read<T>(&mut self, key: &str, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let text = self.labels.get(key)?;
        let value = parse(text.trim());
        if value.is_none() {
            self.problems.push(problem(key, format!("got {}, expected {expected}", quote(text))));
        }
        value
    }

    fn flag(&mut self, key: &str) -> Option<bool> {
        self.read(key, "true or false", |text| text.to_lowercase().parse().ok())
    }

    fn deploy_policy(&mut self) -> DeployPolicy {
        let deadline = |text: &str| duration_ms(text).filter(|ms| *ms > 0);
        let count = |text: &str| text.parse::<u16>().ok().map(u32::from);
        let policy = DeployPolicy {
            progress_deadline_ms: self.read(key::PROGRESS_DEADLINE, "a duration such as 10m", deadline),
            auto_revert: self.flag(key::AUTO_REVERT) == Some(true),
            canary: self.read(key::CANARY, "a number of instances", count).unwrap_or(0),
            // Zero selects the default.
            min_healthy_ms: self
                .read(key::MIN_HEALTHY, "a duration such as 10s", duration_ms)
                .map_or(0, |ms| ms.max(1)),
            blue_green: self.flag(key::BLUE_GREEN) == Some(true),
        };
        if policy.needs_promotion() && is_single_instance(self.labels) {
            self.problems.push(problem(
                if policy.blue_green { key::BLUE_GREEN } else { key::CANARY },
                "starts a second instance, which the label MARATHON_SINGLE_INSTANCE_APP forbids",
            ));
        }
        policy
    }

    fn sizing(&mut self) -> Sizing {
        let sizing = match (self.flag(key::PER_AGENT), self.labels.get(key::AUTOSCALE)) {
            (Some(true), Some(_)) => Err(format!("cannot be combined with {}; remove one", key::PER_AGENT)),
            (Some(true), None) => Ok(Sizing::PerAgent),
            (_, Some(text)) => Autoscale::parse(text).map(Sizing::Auto),
            (_, None) => Ok(Sizing::Fixed),
        };
        sizing.map_err(|message| self.problems.push(problem(key::AUTOSCALE, message))).unwrap_or_default()
    }
}

impl Autoscale {
    fn parse(text: &str) -> Result<Self, String> {
        let mut it = Self { min: 1, max: 0, targets: [None; 2], window_ms: DEFAULT_WINDOW_MS };
        let mut seen = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (key, value) = part.split_once('=').map_or((part, ""), |(key, it)| (key.trim(), it.trim()));
            let bad = |expected: &str| format!("got {}, expected {expected}", quote(part));
            let count = || {
                let count = value.parse().ok().filter(|count| (1..=limits::INSTANCES).contains(count));
                count.ok_or_else(|| bad(&format!("1 to {} instances", limits::INSTANCES)))
            };
            let share = || share(value).ok_or_else(|| bad("a share of the request, such as 0.6 or 60%"));
            match key {
                _ if seen.contains(&key) => return Err(bad("each setting only once")),
                "min" => it.min = count()?,
                "max" => it.max = count()?,
                "cpu" => it.targets[0] = Some(share()?),
                "mem" => it.targets[1] = Some(share()?),
                "window" => it.window_ms = duration_ms(value).ok_or_else(|| bad("a duration such as 5m"))?,
                _ => return Err(bad("min=, max=, cpu=, mem= or window=")),
            }
            seen.push(key);
        }
        if it.max == 0 || it.targets == [None; 2] {
            return Err("needs max, and cpu or mem, as in min=1,max=10,cpu=0.6".into());
        }
        if it.min > it.max {
            return Err(format!("min={} is above max={}; lower min or raise max", it.min, it.max));
        }
        Ok(it)
    }
}

/// `0.6` or `60%` in thousandths, from 1% to 100%.
fn share(text: &str) -> Option<u64> {
    let (number, scale) = text.strip_suffix('%').map_or((text, 1_000), |number| (number.trim(), 10));
    Some(number.parse::<Decimal>().ok()?.mul_floor(scale)).filter(|share| (10..=1_000).contains(share))
}

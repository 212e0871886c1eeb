//! Services whose number of instances is set by the cluster: one per agent, or as many as their use calls for.

use crate::invalid::quote;
use crate::spec::duration_ms;
use crate::validate::is_single_instance;
use crate::{Decimal, Labels, Operator, Problem, Spec, limits};

/// The label of a service with one instance on every matching agent.
pub const PER_AGENT_LABEL: &str = "PROFFER_PER_AGENT";
pub(crate) const AUTOSCALE_LABEL: &str = "PROFFER_AUTOSCALE";
const DEFAULT_WINDOW_MS: u64 = 300_000;

/// Who sets the number of instances. Zero instances suspend a service of any kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sizing {
    /// The user.
    Fixed,
    /// It is the number of matching agents.
    PerAgent,
    /// It follows the measured use.
    Auto(Autoscale),
}

/// The settings in `PROFFER_AUTOSCALE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Autoscale {
    /// The fewest instances.
    pub min: u32,
    /// The most instances.
    pub max: u32,
    /// The target use of CPU and of memory, in thousandths of the request.
    pub targets: [Option<u64>; 2],
    /// How long fewer instances must have been enough before the service shrinks.
    pub window_ms: u64,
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

impl Sizing {
    pub(crate) fn parse(labels: &Labels) -> Result<Self, Problem> {
        let per_agent = labels.get(PER_AGENT_LABEL).map_or(Ok(false), |text| {
            let bad = |_| problem(PER_AGENT_LABEL, format!("got {}, expected true or false", quote(text)));
            text.trim().to_lowercase().parse().map_err(bad)
        })?;
        let auto = match labels.get(AUTOSCALE_LABEL) {
            None => return Ok(if per_agent { Self::PerAgent } else { Self::Fixed }),
            Some(_) if per_agent => Err(format!("cannot be combined with {PER_AGENT_LABEL}; remove one")),
            Some(text) => Autoscale::parse(text),
        };
        auto.map(Self::Auto).map_err(|message| problem(AUTOSCALE_LABEL, message))
    }

    /// Why the service cannot be scaled to a number other than zero, and what to do instead.
    pub(crate) fn refusal(self) -> Option<String> {
        let remedy = match self {
            Self::Fixed => return None,
            Self::PerAgent => {
                format!("{PER_AGENT_LABEL} sets the number of instances; change the constraints")
            }
            Self::Auto(_) => {
                format!("{AUTOSCALE_LABEL} sets the number of instances; change its min and max")
            }
        };
        Some(format!("the label {remedy}, or scale to 0 to suspend the service"))
    }
}

fn problem(label: &str, message: String) -> Problem {
    Problem::new(format!("/labels/{label}"), message)
}

impl Spec {
    /// Who sets its number of instances.
    pub fn sizing(&self) -> Sizing {
        Sizing::parse(self.labels()).unwrap_or(Sizing::Fixed)
    }

    /// What in the rest of the definition contradicts its sizing.
    pub(crate) fn sizing_conflict(&self) -> Option<Problem> {
        let (policy, resources) = (self.policy(), self.resources());
        let spreads = self.constraints().iter().find(|it| match it.operator() {
            Operator::Unique => it.field() != "@hostname",
            Operator::MaxPer | Operator::GroupBy => true,
            Operator::Cluster => it.value().is_none(),
            _ => false,
        });
        let sizing = self.sizing();
        let with = match (sizing, spreads) {
            (Sizing::Fixed, _) => return None,
            _ if self.is_resident() => "persistent volumes".to_owned(),
            _ if is_single_instance(self.labels()) => "MARATHON_SINGLE_INSTANCE_APP".into(),
            (Sizing::PerAgent, _) if policy.blue_green => "PROFFER_BLUE_GREEN".into(),
            (Sizing::PerAgent, _) if policy.canary > 0 => "PROFFER_CANARY".into(),
            (Sizing::PerAgent, Some(it)) => format!("the constraint {it}, which counts instances"),
            (Sizing::Auto(it), _) if it.targets[0].is_some() && resources.milli_cpus == 0 => {
                "cpus of 0".into()
            }
            (Sizing::Auto(it), _) if it.targets[1].is_some() && resources.mem_bytes == 0 => "mem of 0".into(),
            _ => return None,
        };
        let label = if sizing == Sizing::PerAgent { PER_AGENT_LABEL } else { AUTOSCALE_LABEL };
        Some(problem(label, format!("cannot be combined with {with}; remove one of the two")))
    }

    /// Keeps the number that the cluster has chosen for `old`, so that writing a definition again does not reset it.
    pub(crate) fn inherit_size(&mut self, old: Option<&Spec>) {
        let chosen = old.filter(|old| old.sizing() != Sizing::Fixed).map(Spec::instances).filter(|n| *n > 0);
        match self.sizing() {
            _ if self.instances() == 0 => {}
            Sizing::Fixed => {}
            Sizing::PerAgent => self.set_instances(chosen.unwrap_or(1)),
            Sizing::Auto(it) => {
                let running = old.map(Spec::instances).filter(|n| *n > 0);
                self.set_instances(running.unwrap_or_else(|| self.instances()).clamp(it.min, it.max));
            }
        }
    }
}

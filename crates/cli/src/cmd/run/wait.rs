//! Why nothing was launched yet, in words.

use proffer_client::rows::AgentRow;
use proffer_records::Volume;
use proffer_records::run::plan;
use proffer_types::resources::{ScalarKind, milli};
use proffer_types::text::size;
use proffer_types::{AgentService, Resources, Role};

/// Why `want` and so many ports wait for an offer: what is missing, how much of it, and the nearest that there is.
pub(super) fn explain(want: &Resources, ports: u16, role: &Role, agents: &[AgentRow]) -> String {
    let and_ports = match ports {
        0 => String::new(),
        1 => " and a port".to_owned(),
        ports => format!(" and {ports} ports"),
    };
    let wait = format!("waiting for an offer of {want}{and_ports}");
    let reachable: Vec<&AgentRow> = agents.iter().filter(|agent| agent.connected).collect();
    if reachable.is_empty() {
        return match agents.len() {
            0 => format!("{wait}; no agent is registered: start `proffer-agent` on a node"),
            1 => format!("{wait}; the only agent is not connected (see `proffer agent list`)"),
            count => format!("{wait}; none of the {count} agents is connected (see `proffer agent list`)"),
        };
    }
    let reachable: Vec<&AgentRow> =
        reachable.into_iter().filter(|agent| agent.service == AgentService::Active.name()).collect();
    if reachable.is_empty() {
        return format!(
            "{wait}; no agent takes tasks: all are drained or deactivated (see `proffer agent list`)"
        );
    }
    let totals: Vec<Resources> = reachable.iter().map(|agent| agent.total.available_to(role)).collect();
    if let Some(missing) = missing(want, ports, &totals) {
        let mut owners =
            reachable.iter().flat_map(|agent| agent.total.reservations()).map(|(owner, _)| owner);
        let fits = |owner: &Role| {
            reachable.iter().any(|agent| plan::share(&agent.total.available_to(owner), want, ports).is_some())
        };
        if let Some(owner) = owners.find(fits) {
            return format!(
                "{wait}; it fits only in resources that are reserved: pass --role {owner} to use them"
            );
        }
        let missing = missing.text("", "the largest agent has");
        return format!("{wait}; no agent has {missing} (Ctrl-C to give up)");
    }
    let free = reachable.iter().map(|agent| agent.total.checked_sub(&agent.used).unwrap_or_default());
    let free: Vec<Resources> = free.map(|free| free.available_to(role)).collect();
    match missing(want, ports, &free) {
        Some(missing) => {
            let missing = missing.text(" free at once", "the most is");
            format!("{wait}; no agent has {missing} (see `proffer ps`)")
        }
        None => {
            format!(
                "{wait}; there is room, but it is offered to others first, or reserved (see `proffer offer list` and `proffer reservation list`)"
            )
        }
    }
}

/// What a limit, other roles' guarantees or a preemption have to do with the wait, if anything.
pub(super) async fn for_quota(
    cluster: &crate::cmd::Cluster,
    role: &Role,
    want: &Resources,
) -> Option<String> {
    let answer = cluster.admin.clone().with_deadline(super::PATIENCE).explain_quota(role, want).await.ok()?;
    let advice =
        if answer.advice.is_empty() { String::new() } else { format!(" To change that: {}", answer.advice) };
    Some(format!("waiting for an offer of {want}. {}{advice}", answer.causes.first()?.text))
}

/// What [`explain`] omits for a task that also accepts revocable resources.
pub(super) fn revocable(agents: &[AgentRow]) -> &'static str {
    match agents.iter().any(|agent| agent.features.contains(proffer_types::features::REVOCABLE)) {
        true => "; no revocable resources were offered either (see `proffer agent show`)",
        false => "; no agent offers revocable resources: that needs `proffer-agent --oversubscribe`",
    }
}

/// Why a task waits although its volume is free: it can run only on that volume's agent.
pub(super) fn on_agent_of(
    volume: &Volume,
    want: &Resources,
    ports: u16,
    role: &Role,
    agent: Option<&AgentRow>,
) -> String {
    let wait = format!("waiting for agent {}, which has volume {}", volume.place(), volume.name);
    let Some(agent) = agent else { return wait };
    if agent.service != AgentService::Active.name() {
        return format!("{wait}; it is {} (see `proffer agent reactivate`)", agent.service);
    }
    let free = agent.total.checked_sub(&agent.used).unwrap_or_default().available_to(role);
    match plan::share(&free, want, ports) {
        None => format!("{wait}; the task needs {want}, and it has {free} free (see `proffer ps`)"),
        Some(_) => format!(
            "{wait}; the rest of it is reserved, or offered to others (see `proffer reservation list` and `proffer offer list`)"
        ),
    }
}

/// What no agent has.
enum Missing {
    /// More of one kind than any has.
    Kind { want: String, most: String },
    /// A port that `--publish` names.
    Port(u64),
    /// Each kind is there, but not on one agent.
    Together,
}

impl Missing {
    fn text(&self, free: &str, nearest: &str) -> String {
        match self {
            Self::Kind { want, most } => format!("{want}{free}: {nearest} {most}"),
            Self::Port(port) if free.is_empty() => format!(
                "port {port} among its resources: publish a port that agents offer (by default 31000-32000), give \
                 only the container's port, or add it to an agent's --resources"
            ),
            Self::Port(port) => format!("port {port} free"),
            Self::Together => format!("all of that{free}, only parts of it"),
        }
    }
}

fn missing(want: &Resources, ports: u16, agents: &[Resources]) -> Option<Missing> {
    if agents.iter().any(|has| plan::share(has, want, ports).is_some()) {
        return None;
    }
    for kind in ScalarKind::ALL {
        let (wanted, most) =
            (want.scalar(kind), agents.iter().map(|has| has.scalar(kind)).max().unwrap_or_default());
        if wanted > most {
            let text = |amount| match kind {
                ScalarKind::Cpus if amount == 1_000 => "1 cpu".to_owned(),
                ScalarKind::Gpus if amount == 1_000 => "1 gpu".to_owned(),
                ScalarKind::Cpus | ScalarKind::Gpus => format!("{} {}", milli(amount), kind.name()),
                ScalarKind::Memory => format!("{} of memory", size(amount)),
                ScalarKind::Disk => format!("{} of disk", size(amount)),
            };
            let short = |amount| text(amount).split(' ').next().unwrap_or_default().to_owned();
            return Some(Missing::Kind { want: text(wanted), most: short(most) });
        }
    }
    let is_offered = |port| agents.iter().any(|has| has.ports().iter().any(|(a, b)| (a..=b).contains(&port)));
    if let Some(port) = want.ports().values().find(|port| !is_offered(*port)) {
        return Some(Missing::Port(port));
    }
    let count = |has: &Resources| has.ports().count();
    let most = agents.iter().map(count).max().unwrap_or_default();
    if u64::from(ports) > most {
        return Some(Missing::Kind { want: format!("{ports} ports"), most: most.to_string() });
    }
    Some(Missing::Together)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proffer_types::AgentId;

    use super::*;

    fn r(text: &str) -> Resources {
        Resources::parse(text).unwrap()
    }

    fn agent(total: &str, used: &str) -> AgentRow {
        AgentRow {
            id: AgentId(1),
            revocable: Default::default(),
            revocable_used: Default::default(),
            hostname: "node".into(),
            address: None,
            state: "REACHABLE".into(),
            connected: true,
            total: r(total),
            used: if used.is_empty() { Resources::new() } else { r(used) },
            offered: Resources::new(),
            attributes: BTreeMap::new(),
            isolation: String::new(),
            version: String::new(),
            registered_ms: 0,
            live_tasks: 0,
            features: BTreeSet::new(),
            service: "ACTIVE".into(),
            drain: None,
            windows: Vec::new(),
        }
    }

    #[test]
    fn what_is_missing_is_named_with_the_nearest_that_there_is() {
        let small = agent("cpus:2;mem:8GiB;ports:[31000-31001]", "cpus:1.5;mem:1GiB");
        let other = agent("cpus:4;mem:1GiB", "");
        let away = AgentRow { connected: false, ..agent("cpus:64;mem:64GiB", "") };
        let both = [small.clone(), other, away.clone()];
        let cases = [
            ("cpus:8;mem:1GiB", 0, &both[..], "no agent has 8 cpus: the largest agent has 4"),
            ("cpus:1;mem:10GiB", 0, &both, "no agent has 10GiB of memory: the largest agent has 8GiB"),
            ("cpus:4;mem:4GiB", 0, &both, "no agent has all of that, only parts of it"),
            ("cpus:1", 3, &both, "no agent has 3 ports: the largest agent has 2"),
            ("cpus:1", 0, &both[..1], "no agent has 1 cpu free at once: the most is 0.5"),
            ("cpus:0.1", 0, &both[..1], "offered to others first"),
            ("cpus:1", 0, std::slice::from_ref(&away), "the only agent is not connected"),
            ("cpus:1", 0, &[], "no agent is registered"),
        ];
        for (want, ports, agents, part) in cases {
            let text = explain(&r(want), ports, &Role::star(), agents);
            assert!(
                text.starts_with("waiting for an offer of cpus:") && text.contains(part),
                "{want}: {text}"
            );
        }
    }
}

//! The problems of masters, agents, volumes and settings.

use std::collections::BTreeMap;

use proffer_pages::format::things;
use proffer_records::problem::{Problem, Severity, kind};
use proffer_records::text::second;
use proffer_types::agent::Contact;
use proffer_types::states::Standing;
use proffer_types::volume::{VolumeState, is_full};
use proffer_types::{Action, Agent, AgentService, AgentState, Object};

use crate::{View, storage};

/// Agents that are listed for one kind of problem. The others share one entry.
const AGENTS_MAX: usize = 100;
/// Volumes that one problem names.
const NAMES_MAX: usize = 5;
/// From this share of its size on, a volume fills up.
const FILLING_PERCENT: u64 = 80;
const CHECK_PATHS: &str = "`proffer network check` names the paths that fail, and the port to open";

/// Those that the caller may see. A start that the masters do not know is `now_ms`.
pub fn find(view: &View, now_ms: u64) -> Vec<Problem> {
    let mut all = masters(view);
    if view.registry.sight().may(Action::ViewAgents, Object::Any) {
        all.extend(agents(view, now_ms));
    }
    all.extend(volumes(view));
    for setting in view.registry.settings() {
        let (name, Some(warning)) = (setting.name, setting.warning) else { continue };
        let problem = Problem::new(
            kind::SETTING_UNSAFE,
            &name,
            Severity::Warning,
            format!("The setting {name} needs attention"),
        );
        all.push(problem.because(&warning, "`proffer cluster settings` shows its value"));
    }
    all.iter_mut().filter(|it| it.since_ms == 0).for_each(|it| it.since_ms = now_ms);
    all
}

/// Whether its machine may be away on purpose.
fn is_planned(agent: &Agent) -> bool {
    agent.service.drain().is_some() || (agent.contact == Contact::Restarting && agent.is_reachable())
}

/// The agent on a master's machine.
fn agent_at<'a>(view: &'a View, address: &str) -> Option<&'a Agent> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let ip = host.parse::<std::net::IpAddr>().ok();
    let is_short_for = |short: &str, long: &str| long.split('.').next() == Some(short);
    view.registry.agents().find(|agent| {
        let name = agent.info.hostname.as_str();
        // The processes of a local cluster fail one by one.
        name == host
            || ip.is_some_and(|ip| !ip.is_loopback() && agent.info.address == Some(ip))
            || is_short_for(name, host)
            || is_short_for(host, name)
    })
}

fn masters(view: &View) -> Vec<Problem> {
    let voters = || view.masters.iter().filter(|it| it.standing == Standing::Voter);
    let (all, up) = (voters().count(), voters().filter(|it| it.leads.is_some()).count());
    let cause = format!(
        "The leader has no connection to it. {up} of {all} masters run, and the cluster needs {}",
        all / 2 + 1
    );
    let absent = view.masters.iter().filter(|it| it.leads.is_none() && it.standing != Standing::Leaving);
    let problem = |master: &crate::MasterView| {
        let (id, address, agent) = (master.id, &master.address, agent_at(view, &master.address));
        let severity = if agent.is_some_and(is_planned) { Severity::Notice } else { Severity::Warning };
        let remedy = format!(
            "Check `systemctl status proffer-master` on its machine. If it will not return, add another master, and run `proffer master remove {id}`"
        );
        Problem::new(
            kind::MASTER_UNREACHABLE,
            address,
            severity,
            format!("Master {id} at {address} is unreachable"),
        )
        .because(&cause, &remedy)
        .on(agent.map(|it| it.info.hostname.as_str()))
    };
    let low =
        view.masters.iter().filter(|it| it.is_disk_low).map(|crate::MasterView { id, address, .. }| {
            let summary = format!("Master {id} at {address} is low on disk space");
            Problem::new(kind::MASTER_DISK_SPACE, address, Severity::Warning, summary)
                .because(
                    "The file system of its data directory is almost full. The master stops when it is full",
                    "Free space on that disk, but delete nothing in the data directory",
                )
                .on(agent_at(view, address).map(|it| it.info.hostname.as_str()))
        });
    absent.map(problem).chain(low).collect()
}

fn agents(view: &View, now_ms: u64) -> Vec<Problem> {
    let (mut all, mut counts) = (Vec::new(), BTreeMap::<String, (usize, Severity)>::new());
    // Otherwise their failure is why a node cannot reach them.
    let silent = view.registry.agents().filter(|it| it.is_silent()).count();
    let are_most_others_up = silent * 2 + 1 < view.registry.agents().count();
    for problem in view.registry.agents().flat_map(|agent| of_agent(view, agent, are_most_others_up, now_ms))
    {
        let (count, worst) = counts.entry(problem.kind.clone()).or_insert((0, Severity::Notice));
        *count += 1;
        if *count <= AGENTS_MAX {
            all.push(problem);
        } else {
            *worst = problem.severity.max(*worst);
        }
    }
    for (kind, (count, severity)) in counts.into_iter().filter(|(_, (count, _))| *count > AGENTS_MAX) {
        let summary =
            format!("The problem {kind} affects {}", things((count - AGENTS_MAX) as u64, "more agent"));
        let cause = format!("Only the first {AGENTS_MAX} are listed");
        all.push(
            Problem::new(&kind, "*", severity, summary).because(&cause, "`proffer agent list` shows all"),
        );
    }
    all
}

fn of_agent(view: &View, agent: &Agent, are_most_others_up: bool, now_ms: u64) -> Vec<Problem> {
    let (host, conditions, mut found) = (agent.info.hostname.as_str(), &agent.info.conditions, Vec::new());
    // Several agents can have one host name, as when a machine has joined again.
    let id = || agent.id.text(view.registry.cluster().unwrap_or_default().tag());
    let problem = |kind, severity, state: &str| {
        Problem::new(kind, id(), severity, format!("{host} {state}")).on(Some(host))
    };
    let tasks = || things(view.registry.tasks_on_agent(agent.id).count() as u64, "task");
    if agent.is_silent() {
        let severity = if agent.service.drain().is_some() { Severity::Notice } else { Severity::Critical };
        let cause = format!("Its machine is down or cut off, or its agent has stopped. It had {}", tasks());
        let remedy = format!(
            "Check the machine, and `systemctl status proffer-agent` on it. If it will not return, run `proffer agent gone {}`",
            id()
        );
        let mut problem =
            problem(kind::AGENT_UNREACHABLE, severity, "is unreachable").because(&cause, &remedy);
        if let AgentState::Unreachable { since } = agent.state {
            problem.since_ms = now_ms.saturating_sub(view.time.0.saturating_sub(since.0));
        }
        // What it has reported last still holds.
        found.push(problem);
    } else if let AgentService::Draining(drain) = &agent.service {
        let cause = format!("{} must stop by {}", tasks(), second(drain.deadline.wall_ms));
        let remedy = format!("`proffer agent show {}` shows the progress", id());
        found.push(
            problem(kind::AGENT_DRAINING, Severity::Notice, "is being drained").because(&cause, &remedy),
        );
    }
    let explain = || format!("`proffer agent explain {}` shows what to do on the machine", id());
    if let Some(why) = &conditions.cannot_start_tasks {
        let remedy = if is_full(why) { "Free space on that disk".into() } else { explain() };
        let problem = problem(kind::AGENT_CANNOT_START_TASKS, Severity::Critical, "cannot start tasks");
        found.push(problem.because(why, &remedy));
    }
    if let Some(dir) = &conditions.low_disk {
        let cause = format!("The file system of {dir} is almost full. No task starts there when it is full");
        let remedy = format!(
            "Free space on that disk, or move volumes off it; `proffer volume list --agent {}` shows them",
            id()
        );
        found.push(
            problem(kind::AGENT_DISK_SPACE, Severity::Warning, "is low on disk space")
                .because(&cause, &remedy),
        );
    }
    if !conditions.device_problems.is_empty() {
        let problem =
            problem(kind::AGENT_DEVICES, Severity::Warning, "has a problem with GPUs or other devices");
        found.push(problem.because(&conditions.device_problems.join("; "), &explain()));
    }
    if let Some(chain) = conditions.firewall_drops.first() {
        let problem =
            problem(kind::AGENT_FIREWALL, Severity::Warning, "has a firewall that drops container traffic");
        found.push(
            problem
                .because(&format!("There, {}", chain.problem()), &format!("On {host}, {}", chain.remedy())),
        );
    }
    if let [first, others @ ..] = &view.registry.encryption_outages(agent)[..] {
        let mut cause = first.cause.clone();
        let peers = Vec::from_iter(others.iter().filter_map(|it| Some(it.peer?.info.hostname.as_str())));
        if !peers.is_empty() {
            cause += &format!(". Its paths to {} fail too", peers.join(", "));
        }
        cause += ". Named networks never fall back to cleartext";
        let problem =
            problem(kind::AGENT_ENCRYPTION, Severity::Critical, "cannot send encrypted traffic to all nodes");
        found.push(problem.because(&cause, &format!("To repair it, {}", first.remedy)));
    } else if conditions.isolated && !agent.is_silent() && are_most_others_up {
        let cause =
            "Most other nodes do not respond to its pings through the tunnel, although it reaches the leader";
        let problem = problem(kind::AGENT_ISOLATED, Severity::Critical, "is cut off from named networks");
        found.push(problem.because(cause, CHECK_PATHS));
    } else if let Some(peers) = unreached_peers(view, agent) {
        let cause = format!(
            "Its pings through the tunnel get no response from {peers}, although the leader reaches all these agents"
        );
        let problem =
            problem(kind::AGENT_PATH_BROKEN, Severity::Warning, "cannot reach all nodes of named networks");
        found.push(problem.because(&cause, CHECK_PATHS));
    }
    found
}

/// The hosts to which an agent's paths are broken, except those whose own problem explains that.
fn unreached_peers(view: &View, agent: &Agent) -> Option<String> {
    let peers = view.broken_paths.get(&agent.id)?.iter().filter_map(|id| view.registry.agent(*id));
    let peers = peers.filter(|it| !it.is_silent() && !it.info.conditions.isolated);
    let hosts = Vec::from_iter(peers.map(|it| it.info.hostname.as_str()));
    (!hosts.is_empty()).then(|| hosts.join(", "))
}

fn volumes(view: &View) -> Vec<Problem> {
    let (mut found, mut unclaimed) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    for record in view.registry.volumes() {
        let volume = storage::volume(view, record);
        let (name, host) = (&volume.name, &volume.hostname);
        let problem = |kind, severity, state: &str| {
            Problem::new(kind, name, severity, format!("Volume {name} {state}"))
                .of(&volume.role)
                .on(Some(host))
        };
        let replace = format!("run `proffer backup restore {name}` or `proffer volume restore {name} FILE`");
        let grow = format!(
            "Delete data in it, or run `proffer volume grow {name} --size SIZE`. For a package, raise its option for the disk instead"
        );
        let percent = volume.used_bytes.unwrap_or(0) / (volume.size_bytes / 100).max(1);
        found.push(match record.state {
            VolumeState::Missing => problem(kind::VOLUME_UNAVAILABLE, Severity::Critical, "is missing")
                .because(
                    &format!("The agent on {host} cannot find its data"),
                    &format!("Mount its disk, or {replace}"),
                ),
            VolumeState::Lost => problem(kind::VOLUME_UNAVAILABLE, Severity::Critical, "is lost").because(
                &format!("Its agent on {host} was removed"),
                &format!("Join that machine again and run `proffer volume adopt {name}`, or {replace}"),
            ),
            VolumeState::Unclaimed => {
                unclaimed.entry(volume.role.clone()).or_default().push(name.clone());
                continue;
            }
            VolumeState::Ready if is_full(&volume.message) => {
                let has_room = percent < FILLING_PERCENT;
                let remedy = if has_room {
                    format!("Free space on {host}, or run `proffer volume move {name}`")
                } else {
                    grow
                };
                problem(kind::VOLUME_SPACE, Severity::Critical, "has no room for writes")
                    .because(&format!("On {host}, {}", volume.message), &remedy)
            }
            VolumeState::Ready if percent >= FILLING_PERCENT => {
                problem(kind::VOLUME_SPACE, Severity::Warning, "fills up")
                    .because(&format!("{percent}% of its size is used"), &grow)
            }
            _ => continue,
        });
    }
    for (role, names) in unclaimed {
        let summary = format!("The role {role} has {}", things(names.len() as u64, "unclaimed volume"));
        let cause = format!(
            "Agents have data of which the masters have no record, such as {}",
            names[..names.len().min(NAMES_MAX)].join(", ")
        );
        let problem = Problem::new(kind::VOLUME_UNCLAIMED, &role, Severity::Warning, summary).of(&role);
        found.push(problem.because(&cause, &format!("`proffer volume adopt {}` makes one usable", names[0])));
    }
    found
}

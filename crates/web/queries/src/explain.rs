//! Why a framework gets no offers, why an agent's resources are not offered, and why a task is in its state: what the
//! allocator decided, counted and put into sentences.

mod claims;
mod quota;

use std::collections::{BTreeMap, BTreeSet};

use proffer_broker::{Standing, Verdict};
use proffer_pages::format::{clock, readable};
use proffer_records::{Cause, Explanation, meaning, text};
use proffer_types::maintenance::{AfterDrain, Drain};
use proffer_types::record::Task;
use proffer_types::resources::{ScalarKind, milli};
use proffer_types::text::size;
use proffer_types::{
    Agent, AgentService, AgentState, Framework, FrameworkId, FrameworkState, Resources, Role, TaskState,
};

use crate::rows;
use crate::{Verdicts, View};
pub use claims::WANTS_VOLUMES;
pub use quota::need;
pub(crate) use quota::preemption;

/// A framework that wants offers and has got none for so long waits (milliseconds).
const STARVES_MS: u64 = 30_000;

/// The label in which a framework may say what the smallest of its tasks needs, as in `cpus:4;mem:8GiB`.
pub const WANTS: &str = "wants";

/// Why nothing of an agent is offered to a framework, or that something is. In the order in which they matter if they
/// hold for equally many agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    DemandMet,
    Constraints,
    TooLarge,
    Reserved,
    Limit,
    Headroom,
    Earmarked,
    Gang,
    Kept,
    NoShapeFits,
    Held,
    Behind,
    Filter,
    BelowMinimum,
    MustAnswer,
    ServedLast,
    InUse,
    OutOfService,
    AgentAway,
    Own,
    Next,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::DemandMet => "demand_met",
            Self::Constraints => "constraints",
            Self::Limit => "limit",
            Self::Headroom => "headroom",
            Self::Earmarked => "earmarked",
            Self::Gang => "gang",
            Self::Kept => "kept_for_gang",
            Self::NoShapeFits => "demand_does_not_fit",
            Self::TooLarge => "too_large",
            Self::Reserved => "reserved",
            Self::Held => "held_by_others",
            Self::Behind => "behind_others",
            Self::Filter => "declined",
            Self::BelowMinimum => "below_smallest_offer",
            Self::MustAnswer => "must_answer",
            Self::ServedLast => "does_not_answer",
            Self::InUse => "in_use",
            Self::OutOfService => "out_of_service",
            Self::AgentAway => "agent_away",
            Self::Own => "holds_offer",
            Self::Next => "next",
        }
    }
}

/// Agents to which one kind applies.
#[derive(Default)]
struct Tally {
    agents: u64,
    /// What one of them has to say.
    text: String,
}

/// Why a framework gets the offers that it gets, or none.
pub fn framework(view: &View, framework: &Framework, verdicts: &Verdicts, wall_ms: u64) -> Explanation {
    if let Some(explanation) = not_offered_at_all(view, framework, verdicts, wall_ms) {
        return explanation;
    }
    let only = match claims::wanted_agent(view, framework) {
        Ok(only) => only,
        Err(explanation) => return explanation,
    };
    let wants = framework.info.labels.get(WANTS).and_then(|text| Resources::parse(text).ok());
    let shares = rows::shares(view);
    let share = |framework| shares.get(&framework).copied().unwrap_or(0);
    let own_share = share(framework.id);
    let comes_first = |holder: FrameworkId| share(holder) < own_share;
    let mut tallies: BTreeMap<Kind, Tally> = BTreeMap::new();
    let mut on_agents = verdicts.on_agents.as_slice();
    while let Some((id, ..)) = on_agents.first() {
        let (of_agent, rest) = on_agents.split_at(on_agents.partition_point(|(of, ..)| of == id));
        on_agents = rest;
        let Some(agent) = view.registry.agent(*id).filter(|_| only.is_none_or(|only| only == *id)) else {
            continue;
        };
        // Roles in which it wants nothing say nothing about the others.
        let wanted = of_agent
            .iter()
            .filter(|(_, _, verdict)| !matches!(verdict, Verdict::Suppressed { .. } | Verdict::NotInRole));
        let judged = wanted.map(|(_, role, verdict)| {
            reserved_for_others(view, agent, role, wants.as_ref())
                .unwrap_or_else(|| judge(view, framework.id, agent, verdict, wants.as_ref(), &comes_first))
        });
        // What its best role gets there.
        if let Some((kind, text)) = judged.max_by_key(|(kind, _)| *kind) {
            let tally = tallies.entry(kind).or_default();
            tally.agents += 1;
            if tally.text.is_empty() {
                tally.text = text;
            }
        }
    }
    let mut found: Vec<(Kind, Tally)> = tallies.into_iter().collect();
    found.sort_by_key(|(kind, tally)| {
        (!matches!(kind, Kind::Own | Kind::Next), std::cmp::Reverse(tally.agents), *kind)
    });
    let name = name_of(framework);
    let Some((first, _)) = found.first() else {
        return Explanation {
            summary: format!("{name} gets no offers: no agent is registered."),
            causes: vec![cause(
                "no_agents",
                None,
                "There are no agents",
                "An agent offers a node's resources to the cluster.",
            )],
            advice: Some("start `proffer-agent` on a node".into()),
        };
    };
    let gets = matches!(first, Kind::Own | Kind::Next);
    let summary = if gets { format!("{name} gets offers.") } else { format!("{name} gets no offers.") };
    let advice = advice(*first, wants.as_ref(), view);
    let causes = found.into_iter().map(|(kind, tally)| {
        let agents = tally.agents;
        cause(kind.name(), Some(agents), &title(kind, agents), &tally.text)
    });
    let withheld = if only.is_none() { claims::withheld(view, framework) } else { Vec::new() };
    let preemptions = view.registry.roles_of(framework).filter_map(|role| preemption(view, role));
    let (active, stuck): (Vec<Cause>, Vec<Cause>) = preemptions.partition(|cause| cause.kind == "preemption");
    let advice =
        if active.is_empty() { advice } else { Some("wait until the preempted tasks have stopped".into()) };
    Explanation {
        summary,
        causes: active.into_iter().chain(causes).chain(stuck).chain(withheld).collect(),
        advice,
    }
}

/// The same in few words, without a look at each agent.
pub fn standing(view: &View, framework: &Framework, standings: &[Standing]) -> Explanation {
    let verdicts = Verdicts { standings: standings.to_vec(), ..Verdicts::default() };
    if let Some(explanation) = not_offered_at_all(view, framework, &verdicts, text::now_ms()) {
        return explanation;
    }
    let holds = view.offers().filter(|live| live.offer.framework == framework.id).count();
    let summary = match holds {
        _ if starves(view, framework, standings) => "Waiting for an offer".to_owned(),
        0 => "Wants offers".to_owned(),
        1 => "Holds an offer".to_owned(),
        holds => format!("Holds {holds} offers"),
    };
    Explanation { summary, ..Explanation::default() }
}

/// Whether a framework wants offers and has not had one lately that it could use.
pub fn starves(view: &View, framework: &Framework, standings: &[Standing]) -> bool {
    let mut wanting = standings.iter().filter(|standing| standing.active).peekable();
    if wanting.peek().is_none() || framework.live_tasks > 0 {
        return false;
    }
    if claims::wanted_agent(view, framework).is_err() {
        return true;
    }
    if let Some(wants) = framework.info.labels.get(WANTS).and_then(|text| Resources::parse(text).ok()) {
        let roles = &framework.info.roles;
        let fits = |free: Resources| roles.iter().any(|role| free.available_to(role).draw(&wants).is_some());
        let has_room = view.registry.agents().any(|agent| agent.free().is_some_and(fits));
        // Quota can keep it from what is free.
        if !has_room || !quota::is_in_use(view) {
            return !has_room;
        }
    }
    let last = wanting.filter_map(|standing| standing.last_grant_ms).max();
    last.is_none_or(|last| view.time.0.saturating_sub(last) > STARVES_MS)
}

/// If it gets nothing whatever the agents have.
fn not_offered_at_all(
    view: &View,
    framework: &Framework,
    verdicts: &Verdicts,
    wall_ms: u64,
) -> Option<Explanation> {
    let name = name_of(framework);
    let (kind, why, advice) = match framework.state {
        FrameworkState::Completed { .. } => {
            ("completed", format!("{name} is completed."), "register a new framework")
        }
        FrameworkState::Disconnected { .. } if framework.info.ends_with_tasks => (
            "ends_with_tasks",
            format!("{name} gets no offers: it has launched everything, and ends with its tasks."),
            "",
        ),
        FrameworkState::Disconnected { .. } => (
            "not_connected",
            format!("{name} gets no offers: its scheduler is not connected."),
            "start its scheduler again with the same framework id",
        ),
        FrameworkState::Connected => {
            // In every role: `None` if there is one in which it wants offers.
            let since: Option<Vec<u64>> =
                verdicts.standings.iter().map(|standing| standing.suppressed_since_ms).collect();
            let since = since?.into_iter().max()?;
            let mut cause = cause(
                "suppressed",
                None,
                "It has suppressed offers",
                "Its scheduler has called Suppress and not Revive since, as it does when it has nothing to launch.",
            );
            cause.since = Some(text::time(wall_ms.saturating_sub(view.time.0.saturating_sub(since))));
            return Some(Explanation {
                summary: format!("{name} gets no offers: it has suppressed them."),
                causes: vec![cause],
                advice: Some("if it should launch something, its scheduler must call Revive".into()),
            });
        }
    };
    let title = match kind {
        "completed" => "It is completed",
        "ends_with_tasks" => "It launches nothing more",
        _ => "It is not connected",
    };
    Some(Explanation {
        causes: vec![cause(kind, None, title, &why)],
        summary: why,
        advice: Some(advice.to_owned()).filter(|advice| !advice.is_empty()),
    })
}

fn name_of(framework: &Framework) -> String {
    if framework.info.name.is_empty() { "the framework".into() } else { text::clean(&framework.info.name) }
}

fn cause(kind: &str, agents: Option<u64>, title: &str, text: &str) -> Cause {
    Cause { kind: kind.into(), agents, title: title.into(), text: text.into(), since: None }
}

/// The cause, if the agent would be large enough but too much of it is reserved for other roles than `role`, or for particular
/// tasks.
fn reserved_for_others(
    view: &View,
    agent: &Agent,
    role: &Role,
    wants: Option<&Resources>,
) -> Option<(Kind, String)> {
    let is_enough = |has: &Resources| match wants {
        Some(wants) => has.draw(wants).is_some(),
        None => has.cpus_milli() > 0 && has.memory_bytes() > 0,
    };
    let total = agent.total();
    if !is_enough(&agent.info.resources) || is_enough(&total.available_to(role)) {
        return None;
    }
    let others = total.filter(|given| !given.is_available_to(role) || !given.is_interchangeable());
    let host = text::clean(&agent.info.hostname);
    Some((Kind::Reserved, format!("{host} reserves {}.", claims::reserved(view, &others))))
}

/// What holds on one agent, with a sentence about it.
fn judge(
    view: &View,
    framework: FrameworkId,
    agent: &Agent,
    verdict: &Verdict,
    wants: Option<&Resources>,
    comes_first: &dyn Fn(FrameworkId) -> bool,
) -> (Kind, String) {
    let host = text::clean(&agent.info.hostname);
    if let Some(wants) = wants.filter(|wants| agent.info.resources.draw(wants).is_none()) {
        return (Kind::TooLarge, format!("It needs {} on one agent.", readable(wants)));
    }
    let offers = || view.all_offers().iter().filter(|live| live.offer.agent == agent.id);
    let is_own = offers().any(|live| live.offer.framework == framework);
    let away = matches!(verdict, Verdict::AgentPaused | Verdict::AgentLost);
    match verdict {
        _ if away && agent.is_reachable() && !agent.takes_tasks() => {
            (Kind::OutOfService, format!("{host} {}.", out_of_service(agent)))
        }
        _ if is_own => (Kind::Own, format!("It holds an offer of {host}; it gets more after it responds.")),
        Verdict::Next(free) if wants.is_some_and(|wants| free.draw(wants).is_none()) => {
            (Kind::InUse, format!("Only {} is free on {host}.", readable(free)))
        }
        Verdict::Next(free) => (Kind::Next, format!("It is next for {} on {host}.", readable(free))),
        Verdict::Filtered { refused, until_ms } => {
            let seconds = until_ms.saturating_sub(view.time.0).div_ceil(1_000);
            (
                Kind::Filter,
                format!("It declined {} on {host}. The filter expires in {seconds} s.", readable(refused)),
            )
        }
        Verdict::Behind { framework, .. } => {
            let first = other(view, *framework);
            (
                Kind::Behind,
                format!("{first} has a smaller share and is offered what is free on {host} first."),
            )
        }
        Verdict::AtLimit { role, kind } => (Kind::Limit, quota::at_limit(view, role, kind)),
        Verdict::Headroom { kind } => (Kind::Headroom, quota::headroom(kind)),
        Verdict::Earmarked { role } => {
            (Kind::Earmarked, format!("What is free on {host} was freed for {}.", quota::named(view, role)))
        }
        Verdict::Constraint(constraint) => {
            (Kind::Constraints, format!("{host} does not meet `{}`.", text::clean(&constraint.to_string())))
        }
        Verdict::AgentExcluded => (
            Kind::Constraints,
            format!("Its demand excludes {host}: it names another agent, or wants no more instances there."),
        ),
        Verdict::DemandMet => {
            (Kind::DemandMet, "It has launched, or was offered, everything that it asked for.".into())
        }
        Verdict::GangDoesNotFit { placed, wanted } => {
            (Kind::Gang, format!("It needs {wanted} instances at once, and {placed} fit now."))
        }
        Verdict::Held { framework, .. } => (
            Kind::Kept,
            format!("{} comes first, and room on {host} is held for it.", other(view, *framework)),
        ),
        Verdict::NothingFree | Verdict::BelowMinimum(_) | Verdict::NoShapeFits(_)
            if offers().next().is_some() =>
        {
            let live = offers().next().expect("just seen");
            let seconds = view.time.0.saturating_sub(live.made_at) / 1_000;
            let holder = other(view, live.offer.framework);
            if comes_first(live.offer.framework) {
                return (
                    Kind::Behind,
                    format!("{holder} has a smaller share and was offered what is free on {host} first."),
                );
            }
            (
                Kind::Held,
                format!(
                    "{holder} holds an offer of {} on {host} for {seconds} s.",
                    readable(&live.offer.resources)
                ),
            )
        }
        Verdict::NoShapeFits(free) => (
            Kind::NoShapeFits,
            format!("Only {} is free on {host}, and nothing that it asks for fits.", readable(free)),
        ),
        Verdict::BelowMinimum(free) => (
            Kind::BelowMinimum,
            format!("Only {} is free on {host}, which is less than the smallest offer.", readable(free)),
        ),
        Verdict::NothingFree => (Kind::InUse, format!("Tasks use everything that it may have on {host}.")),
        Verdict::MustAnswer => (
            Kind::MustAnswer,
            "It responds slowly, and must accept or decline its offers before it gets more.".into(),
        ),
        Verdict::ServedLast => (
            Kind::ServedLast,
            "It did not respond to its last offers, so other frameworks are served first.".into(),
        ),
        Verdict::AgentPaused | Verdict::AgentLost | Verdict::UnknownAgent => {
            (Kind::AgentAway, format!("{host} is not connected."))
        }
        Verdict::Disconnected | Verdict::NotInRole | Verdict::Suppressed { .. } => {
            (Kind::InUse, "It wants no offers in this role.".into())
        }
    }
}

/// A framework's name at the beginning of a sentence.
fn other(view: &View, framework: FrameworkId) -> String {
    let record = view.registry.framework(framework);
    if record.is_none() && !view.registry.sees_all() {
        return "Another framework".into();
    }
    let name = record.map(|framework| framework.info.name.as_str());
    let id = framework.text(view.registry.cluster().unwrap_or_default().tag());
    match name.filter(|name| !name.is_empty()) {
        Some(name) => format!("{} ({id})", text::clean(name)),
        None => id,
    }
}

fn title(kind: Kind, agents: u64) -> String {
    let (count, is, has) = if agents == 1 {
        ("1 agent".to_owned(), "is", "has")
    } else {
        (format!("{agents} agents"), "are", "have")
    };
    match kind {
        Kind::DemandMet => "Its demand is met".into(),
        Kind::Constraints => format!("{count} {is} excluded by its constraints"),
        Kind::Limit => format!("{count} would take it over a limit"),
        Kind::Headroom => format!("{count} {is} kept for guarantees"),
        Kind::Earmarked => format!("{count} {is} kept for a role that preempted"),
        Kind::Gang => format!("{count} cannot hold all its tasks at once"),
        Kind::Kept => format!("{count} {is} kept for another framework"),
        Kind::NoShapeFits => format!("{count} {has} too little free"),
        Kind::TooLarge => format!("{count} {is} too small"),
        Kind::Reserved => format!("{count} {is} reserved for other roles"),
        Kind::Held => format!("{count} {is} offered to others"),
        Kind::Behind => format!("{count} {is} offered to others first"),
        Kind::Filter => format!("It declined {count}"),
        Kind::BelowMinimum => format!("{count} {has} almost nothing free"),
        Kind::MustAnswer => format!("{count} must wait for its response"),
        Kind::ServedLast => format!("{count} serve others first"),
        Kind::InUse => format!("{count} {is} in use"),
        Kind::OutOfService => format!("{count} {is} out of service"),
        Kind::AgentAway => format!("{count} {is} not connected"),
        Kind::Own => format!("It holds offers of {count}"),
        Kind::Next => format!("It is next on {count}"),
    }
}

/// The smallest change that helps against the first cause.
fn advice(kind: Kind, wants: Option<&Resources>, view: &View) -> Option<String> {
    Some(match kind {
        Kind::TooLarge => {
            let wants = wants?;
            let most = |kind| view.registry.agents().map(|agent| agent.info.resources.scalar(kind)).max();
            let lacking =
                ScalarKind::ALL.into_iter().find(|kind| wants.scalar(*kind) > most(*kind).unwrap_or(0));
            match lacking.map(|kind| (kind, most(kind).unwrap_or(0))) {
                Some((kind @ (ScalarKind::Cpus | ScalarKind::Gpus), most)) => {
                    let unit = if kind == ScalarKind::Cpus { "CPUs" } else { "GPUs" };
                    format!("request {} {unit} or fewer: no agent has more", milli(most))
                }
                Some((kind, most)) => {
                    format!("request {} of {} or less: no agent has more", size(most), kind.name())
                }
                None => "request less of one resource: no single agent has all of it".into(),
            }
        }
        Kind::Reserved => {
            "use a role for which they are reserved, or add agents with unreserved resources".into()
        }
        Kind::Held => {
            "wait: an unanswered offer is rescinded, after a second if other frameworks need it".into()
        }
        Kind::Behind => "wait until others have what they want, or let some of its tasks end".into(),
        Kind::Filter => "wait, or let its scheduler call Revive, which clears all filters".into(),
        Kind::DemandMet => "if it should launch more, its scheduler must state a new demand".into(),
        Kind::Constraints => "relax its constraints, or add agents that meet them".into(),
        Kind::Limit => quota::limit_advice("ROLE"),
        Kind::Headroom => quota::HEADROOM_ADVICE.into(),
        Kind::Earmarked | Kind::Kept => "wait: what the other does not use is offered again".into(),
        Kind::BelowMinimum | Kind::InUse | Kind::Gang | Kind::NoShapeFits => {
            "wait until tasks end, or add agents".into()
        }
        Kind::MustAnswer | Kind::ServedLast => "let its scheduler accept or decline every offer soon".into(),
        Kind::OutOfService => "wait, or give agents tasks again with `proffer agent reactivate`".into(),
        Kind::AgentAway => "see `proffer agent list`, and the logs of the agents".into(),
        Kind::Own | Kind::Next => return None,
    })
}

/// Why an agent's resources are offered to nobody, or to whom. `verdicts`: of each framework in each of its roles on
/// this agent.
pub fn agent(view: &View, agent: &Agent, verdicts: &[(FrameworkId, Verdict)]) -> Explanation {
    let mut explanation = offers_of_agent(view, agent, verdicts);
    for (network, obstacle) in view.registry.networks().filter_map(|it| Some((it, it.obstacle(&agent.info)?)))
    {
        let title = format!("It takes no tasks of the network {}", network.name);
        explanation.causes.push(cause("network", None, &title, &format!("On this node, {obstacle}.")));
    }
    for (feature, why) in &agent.info.conditions.missing_features {
        let title = format!("It lacks the feature {feature}");
        explanation.summary.push_str(&format!(" {title}."));
        explanation.causes.push(cause("feature", None, &title, &format!("On this node, {why}.")));
    }
    for problem in &agent.info.conditions.device_problems {
        explanation.causes.push(cause(
            "device",
            None,
            "It has a problem with devices",
            &format!("{problem}."),
        ));
    }
    let mut remedies = Vec::new();
    for chain in &agent.info.conditions.firewall_drops {
        let text = format!("On this node, {}.", chain.problem());
        explanation.causes.push(cause("firewall", None, "A firewall drops container traffic", &text));
        remedies.push(format!("on the node, {}", chain.remedy()));
    }
    if !remedies.is_empty() {
        explanation.summary.push_str(" Its firewall drops container traffic.");
        explanation.advice =
            Some(explanation.advice.into_iter().chain(remedies).collect::<Vec<_>>().join("; "));
    }
    explanation
}

fn offers_of_agent(view: &View, agent: &Agent, verdicts: &[(FrameworkId, Verdict)]) -> Explanation {
    let host = text::clean(&agent.info.hostname);
    let away = |kind, title: &str, text: String, advice: &str| Explanation {
        causes: vec![cause(kind, None, title, &text)],
        summary: text,
        advice: Some(advice.to_owned()),
    };
    if let AgentState::Unreachable { since } = agent.state {
        let minutes = view.time.since_ms(since) / 60_000;
        let text = format!(
            "{host} is unreachable for {minutes} min. Its tasks may still run; nothing is started twice."
        );
        return away("unreachable", "It is unreachable", text, "check the node, its network and its agent");
    }
    if !agent.takes_tasks() {
        let id = agent.id.text(view.registry.cluster().unwrap_or_default().tag());
        let advice = format!("`proffer agent reactivate {id}` gives it tasks again");
        let text = format!("{host} {}.", out_of_service(agent));
        let tasks = view.registry.tasks_on_agent(agent.id).count();
        let mut explanation = away("out_of_service", "It is out of service", text, &advice);
        if tasks > 0 {
            let title =
                if tasks == 1 { "1 task is left".to_owned() } else { format!("{tasks} tasks are left") };
            explanation.causes.push(cause(
                "in_use",
                None,
                &title,
                &format!("They hold {}.", readable(&agent.used)),
            ));
        }
        return explanation;
    }
    if !view.connected.contains(&agent.id) {
        let text = format!("{host} is not connected at the moment.");
        return away("not_connected", "It is not connected", text, "see the agent's log on the node");
    }
    let mut causes = Vec::new();
    for live in view.all_offers().iter().filter(|live| live.offer.agent == agent.id) {
        let seconds = view.time.0.saturating_sub(live.made_at) / 1_000;
        let text = format!("{} for {seconds} s.", readable(&live.offer.resources));
        causes.push(cause(
            "offered",
            None,
            &match view.registry.sees_offer(live) {
                true => format!("Offered to {}", other(view, live.offer.framework)),
                false => "Offered to another framework".to_owned(),
            },
            &text,
        ));
    }
    let tasks = view.registry.tasks_on_agent(agent.id).count();
    let is_part = !view.registry.sees_all() && !agent.used.is_empty();
    if tasks > 0 || is_part {
        let title = match tasks {
            _ if is_part => "Tasks use a part".to_owned(),
            1 => "1 task uses a part".to_owned(),
            tasks => format!("{tasks} tasks use a part"),
        };
        causes.push(cause("in_use", None, &title, &format!("They hold {}.", readable(&agent.used))));
    }
    if !agent.info.conditions.tasks_hold_more.is_empty() {
        let text = format!(
            "It returned with less: {}. They keep running; these resources are not offered until enough tasks have exited.",
            text::clean(&agent.info.conditions.tasks_hold_more.join(", "))
        );
        causes.push(cause("tasks_hold_more", None, "Its tasks hold more than it has", &text));
    }
    for (role, part) in agent.info.resources.reservations() {
        let text = format!("Only frameworks in this role and its subroles are offered {}.", readable(&part));
        causes.push(cause("reserved", None, &format!("Reserved for {role}"), &text));
    }
    let withholds = agent.info.conditions.reservations_withheld;
    if withholds {
        let text = "They need cluster version 7: run `proffer admin finish-upgrade`.";
        causes.push(cause("reserved", None, "Its reserved resources are not offered", text));
    }
    causes.extend(claims::of_agent(view, agent));
    // A framework counts once, however many roles it has.
    let count = |wanted: &dyn Fn(&Verdict) -> bool| {
        let found = verdicts.iter().filter(|(_, verdict)| wanted(verdict)).map(|(framework, _)| framework);
        found.collect::<BTreeSet<_>>().len()
    };
    let declined = count(&|verdict| matches!(verdict, Verdict::Filtered { .. }));
    let silent = count(&|verdict| matches!(verdict, Verdict::Suppressed { .. } | Verdict::Disconnected));
    let frameworks =
        |count: usize| if count == 1 { "1 framework".to_owned() } else { format!("{count} frameworks") };
    if declined > 0 {
        let title = format!("Declined by {}", frameworks(declined));
        causes.push(cause("declined", None, &title, "It is offered again when the filter expires."));
    }
    if silent > 0 {
        let title = format!("Not wanted by {}", frameworks(silent));
        causes.push(cause("not_wanted", None, &title, "They have suppressed offers, or are not connected."));
    }
    let withheld = quota::of_agent(&count);
    let is_withheld = !withheld.is_empty();
    causes.extend(withheld);
    let is_offered = causes.iter().any(|cause| cause.kind == "offered");
    let summary = match agent.free().filter(|free| !free.is_empty()).as_ref() {
        _ if agent.info.resources.is_empty() && withholds => {
            format!("{host} offers nothing until the upgrade of the masters is finished.")
        }
        _ if agent.info.resources.is_empty() => {
            format!("{host} offers nothing at the moment: its agent's log says why.")
        }
        None => format!("Tasks use everything that {host} has."),
        Some(_) if is_offered => format!("What is free on {host} is offered."),
        Some(free) if is_withheld => {
            format!("{} is free on {host}, and no framework that wants offers can have it.", readable(free))
        }
        Some(free) if verdicts.iter().any(|(_, verdict)| matches!(verdict, Verdict::BelowMinimum(_))) => {
            format!("{} is free on {host}, which is less than the smallest offer.", readable(free))
        }
        Some(free) if free.unreserved_part().is_none() => {
            format!(
                "{} is free on {host}, and no framework in a role that it is reserved for wants it.",
                readable(free)
            )
        }
        Some(free) => format!("{} is free on {host}, and no framework wants it.", readable(free)),
    };
    Explanation { summary, causes, advice: None }
}

/// What an agent's operators have decided, as the end of a sentence.
fn out_of_service(agent: &Agent) -> String {
    let returns = |drain: &Drain| match drain.then {
        AfterDrain::Return(end) => {
            format!(", and takes tasks again at {}", clock(end.wall_ms, text::now_ms()))
        }
        AfterDrain::Stay | AfterDrain::Remove => String::new(),
    };
    match &agent.service {
        AgentService::Active => "takes tasks".into(),
        AgentService::Deactivated => "is deactivated: it gets no more tasks".into(),
        AgentService::Draining(drain) => {
            let deadline = clock(drain.deadline.wall_ms, text::now_ms());
            format!("is being drained: its tasks must have left by {deadline}{}", returns(drain))
        }
        AgentService::Drained(drain) => format!("is drained{}", returns(drain)),
    }
}

/// Why a task is in its state.
pub fn task(view: &View, task: &Task) -> Explanation {
    let status = &task.status;
    let name = text::clean(task.task_id.as_str());
    let host =
        view.registry.agent(task.agent).map(|agent| text::clean(&agent.info.hostname)).unwrap_or_default();
    let state = status.state.name();
    let connected = view.connected.contains(&task.agent);
    let mut causes = Vec::new();
    let mut advice = None;
    if let Some((what, todo)) = meaning(status.reason_word()) {
        let mut why = cause(status.reason_word(), None, what, &text::clean(&status.message));
        why.since = (status.wall_ms > 0).then(|| text::time(status.wall_ms));
        causes.push(why);
        advice = Some(todo.to_owned()).filter(|todo| !todo.is_empty() && todo != "nothing");
    }
    causes.extend(quota::notice(view, task));
    if matches!(status.state, TaskState::Killing | TaskState::Unreachable) {
        causes.extend(claims::held_by(view, task));
    }
    let summary = match status.state {
        TaskState::Staging | TaskState::Starting if !connected => {
            advice = Some("see the agent with `proffer agent list`".into());
            causes.push(cause(
                "agent_away",
                None,
                "Its agent is not connected",
                "It starts when the agent is back.",
            ));
            format!("{name} waits for its agent on {host}.")
        }
        TaskState::Staging | TaskState::Starting => format!("{name} is being started on {host}."),
        TaskState::Running if view.registry.agent(task.agent).is_some_and(|agent| agent.is_silent()) => {
            causes.push(cause("agent_away", None, "Its agent is not responding", "Its health is unknown."));
            format!("{name} was last seen running on {host}.")
        }
        TaskState::Running if status.healthy == Some(false) => {
            advice = Some("try the check by hand with `proffer exec`".into());
            causes.push(cause("unhealthy", None, "Its health check fails", &text::clean(&status.message)));
            format!("{name} runs on {host} and its health check fails.")
        }
        TaskState::Running if status.ready == Some(false) => {
            causes.push(cause("not_ready", None, "Its readiness check fails", &text::clean(&status.message)));
            format!("{name} runs on {host} and is not ready.")
        }
        TaskState::Running => format!("{name} runs on {host}."),
        _ => format!("{name} is {state}."),
    };
    Explanation { summary, causes, advice }
}

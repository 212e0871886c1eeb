//! Limits, headroom and preemption as causes.

use proffer_broker::Verdict;
use proffer_broker::preemption::{Obstacle, RoleState};
use proffer_pages::format::{readable, things};
use proffer_records::{Cause, Explanation};
use proffer_registry::{chargeable, total_guarantee};
use proffer_types::quota::show_amount;
use proffer_types::record::Task;
use proffer_types::{ClusterTime, Quantities, Resources, Role};

use super::cause;
use crate::View;
use crate::roles::Ledger;

pub(super) const HEADROOM_ADVICE: &str =
    "wait until tasks end, add agents, or lend idle guarantees with `proffer role set ROLE --lend true`";

/// Whether any role has a quota.
pub(super) fn is_in_use(view: &View) -> bool {
    view.registry.unfiltered().roles().any(|(_, own)| !own.quota.is_default())
}

/// How quota affects a task that is not launched yet. There are no causes if it does not.
pub fn need(view: &View, role: &Role, resources: &Resources) -> Explanation {
    let found =
        is_in_use(view).then(|| obstacle(view, &view.registry.ledger(&[]), role, resources)).flatten();
    let Some((cause, advice)) = found else {
        return Explanation { summary: "Quota does not keep it waiting.".into(), ..Explanation::default() };
    };
    Explanation { summary: cause.text.clone(), causes: vec![cause], advice }
}

fn obstacle(
    view: &View,
    ledger: &Ledger<'_>,
    role: &Role,
    resources: &Resources,
) -> Option<(Cause, Option<String>)> {
    let state = view.preemption.get(role);
    if matches!(state, Some(RoleState::Noticed { .. } | RoleState::Killing { .. })) {
        return Some((preemption(view, role)?, None));
    }
    let active = ledger.registry.agents().filter(|agent| agent.takes_tasks());
    let free: Vec<Resources> = active.filter_map(|agent| Some(agent.free()?.available_to(role))).collect();
    // What it can take from a reservation is already counted.
    let drawn =
        free.iter().filter_map(|free| free.draw_reserved_first(resources)).map(|it| chargeable(&it)).min();
    let need = drawn.clone().unwrap_or_else(|| chargeable(resources));
    // A tenant's limit counts the reservations of public agents too.
    let need = if role.tenant().is_some() && !role.is_edge() { resources.tenant_amounts() } else { need };
    if let Some((limited, kind)) = ledger.registry.exceeded_limit(role, &need, &ledger.usage) {
        let consumed = ledger.usage.get(&limited).map_or(0, |usage| usage.consumed.amount(&kind));
        let mut text = at_limit(view, &limited, &kind);
        if view.registry.sees_role(&limited) {
            let [consumed, need] = [consumed, need.amount(&kind)].map(|amount| show_amount(&kind, amount));
            text += &format!(" It consumes {consumed}, and the task needs {need}.");
        }
        return Some((
            cause("limit", None, "It would exceed a limit", &text),
            Some(limit_advice(limited.as_str())),
        ));
    }
    if drawn.is_none() {
        let is_stuck =
            matches!(state, Some(RoleState::Paused { .. } | RoleState::Blocked(Obstacle::NoVictims)));
        return preemption(view, role).filter(|_| is_stuck).map(|cause| (cause, None));
    }
    let kind = lacking_headroom(ledger, role, &need)?;
    Some((
        cause("headroom", None, "What is free is guaranteed to others", &headroom(&kind)),
        Some(HEADROOM_ADVICE.into()),
    ))
}

/// The kind of which less than `need` is free beyond the guarantees that other roles do not lend.
fn lacking_headroom(ledger: &Ledger<'_>, role: &Role, need: &Quantities) -> Option<String> {
    let mut missing = ledger.registry.quotas();
    for (role, quota) in &mut missing {
        quota.guarantee =
            quota.guarantee.without(&ledger.usage.get(role).cloned().unwrap_or_default().consumed);
    }
    let own = role
        .lineage()
        .find_map(|role| Some(missing.get(&role)?.guarantee.clone()).filter(|it| !it.is_empty()));
    let beyond = need.without(&own.unwrap_or_default());
    missing.retain(|other, quota| !quota.lend && !role.is_within(other));
    let kept = total_guarantee(&missing);
    let free = ledger.registry.agents().filter(|agent| agent.takes_tasks()).filter_map(|agent| agent.free());
    let free = free.fold(Quantities::default(), |sum, free| sum.saturating_add(&chargeable(&free)));
    let lacking = beyond.without(&free.without(&kept));
    lacking.amounts().find(|(kind, _)| kept.amount(kind) > 0).map(|(kind, _)| kind.to_owned())
}

/// Names a limit, with its amount if the caller may view it.
pub(super) fn at_limit(view: &View, role: &Role, kind: &str) -> String {
    let limit = view.registry.unfiltered().role(role).and_then(|own| own.quota.limit.get(kind));
    match limit.filter(|_| view.registry.sees_role(role)) {
        Some(limit) => format!("Role {role} has a limit of {kind}:{}.", show_amount(kind, limit)),
        None => format!("Role {role} has a limit on {kind}."),
    }
}

pub(super) fn limit_advice(role: &str) -> String {
    format!("wait until tasks of the role end, or raise the limit with `proffer role set {role} --limit`")
}

pub(super) fn headroom(kind: &str) -> String {
    format!("What is free of {kind} is kept for the guarantees of other roles.")
}

/// Selects verdicts.
type Test<'a> = &'a dyn Fn(&Verdict) -> bool;

/// Why frameworks that want offers do not get an agent. `count` counts the frameworks with a verdict on it.
pub(super) fn of_agent(count: &dyn Fn(Test<'_>) -> usize) -> Vec<Cause> {
    use Verdict as V;
    let all: [(&str, &str, Test<'_>); 6] = [
        ("limit", "Their roles are at a limit.", &|it| matches!(it, V::AtLimit { .. })),
        ("headroom", "It is kept for the guarantees of other roles.", &|it| matches!(it, V::Headroom { .. })),
        ("earmarked", "It was freed by preemption for another role.", &|it| {
            matches!(it, V::Earmarked { .. })
        }),
        ("constraints", "Their constraints exclude it.", &|it| {
            matches!(it, V::Constraint(_) | V::AgentExcluded)
        }),
        ("demand_does_not_fit", "Nothing that they ask for fits.", &|it| matches!(it, V::NoShapeFits(_))),
        ("gang", "A framework waits until all its tasks fit at once.", &|it| {
            matches!(it, V::GangDoesNotFit { .. } | V::Held { .. })
        }),
    ];
    let found = all.into_iter().map(|(kind, text, test)| (kind, text, count(test) as u64));
    let to_cause = |(kind, text, count)| {
        cause(kind, None, &format!("Not offered to {}", things(count, "framework")), text)
    };
    found.filter(|(.., count)| *count > 0).map(to_cause).collect()
}

/// A role in a sentence.
pub(super) fn named(view: &View, role: &Role) -> String {
    if view.registry.sees_role(role) { format!("role {role}") } else { "another role".into() }
}

fn seconds_until(view: &View, time: ClusterTime) -> u64 {
    time.since_ms(view.time).div_ceil(1_000)
}

/// The state of preemption on behalf of a role.
pub(crate) fn preemption(view: &View, role: &Role) -> Option<Cause> {
    let active = |text| ("preemption", "Tasks are being preempted for it", text);
    let blocked = |text| ("preemption_blocked", "Preemption cannot help", text);
    // No countdown: `proffer run` prints each new text.
    let (kind, title, text) = match *view.preemption.get(role)? {
        RoleState::Noticed { tasks, .. } => active(format!(
            "Preempting {} for role {role} after a notice period.",
            things(tasks as u64, "task")
        )),
        RoleState::Killing { tasks } => active(format!(
            "Waiting for {} to stop, preempted for role {role}.",
            things(tasks as u64, "task")
        )),
        RoleState::Holding { .. } => active(format!("Freed resources are kept for role {role}.")),
        RoleState::Paused { .. } => (
            "preemption_paused",
            "Preemption is paused",
            format!("Preemption for role {role} is paused, because it did not use what was freed for it."),
        ),
        RoleState::Blocked(Obstacle::Guarantee) => blocked(format!(
            "Role {role} wants more than its guarantee, so nothing more is preempted for it."
        )),
        RoleState::Blocked(Obstacle::Limit) => blocked(format!("Role {role} would exceed a limit.")),
        RoleState::Blocked(Obstacle::NoVictims) => blocked(format!(
            "Role {role} is below its guarantee, but no tasks that may be preempted free enough on one agent."
        )),
    };
    Some(cause(kind, None, title, &text))
}

/// The notice of a task that is about to be preempted.
pub(super) fn notice(view: &View, task: &Task) -> Option<Cause> {
    let notice = task.preemption.as_ref().filter(|notice| !notice.killed && !task.is_terminal())?;
    let (role, seconds) = (named(view, &notice.role), seconds_until(view, notice.kill_at));
    let text = format!(
        "Its {} are needed for the guarantee of {role}. It gets SIGTERM in {seconds} s.",
        readable(&task.resources)
    );
    Some(cause("preemption_notice", None, "It is about to be preempted", &text))
}

//! Predicts the effect of hypothetical changes, with the real allocator and preemption planner on a copy of the state.
//!
//! It is a pure function, so it runs on another thread than the leader's.

mod batch;
mod place;

use std::collections::{BTreeMap, BTreeSet};

use proffer_allocator::Wanting;
use proffer_registry::{Change, Registry, RoleUsage, amounts, chargeable, total_guarantee};
use proffer_types::command::{AdminId, Command, Entry, Rejection};
use proffer_types::event::Refused;
use proffer_types::quota::show_amount;
use proffer_types::record::Task;
use proffer_types::roles::RoleOrder;
use proffer_types::what_if::Scenario;
use proffer_types::{AgentId, AgentInfo, Caller, LaunchId, Quantities, RequestId, Role};

pub use batch::{Placement, Source};

use crate::Broker;
use crate::preemption::{self, Plan, Situation, Want};
use batch::Batch;

/// What would happen.
#[derive(Debug)]
pub struct Prediction {
    /// The state with the changed agents and role settings. No task is added to it or preempted in it.
    pub registry: Registry,
    /// What roles would hold after all launches and preemptions.
    pub usage: BTreeMap<Role, RoleUsage>,
    pub placements: Vec<Placement>,
    /// Tasks on the lost agents.
    pub lost: Vec<LaunchId>,
    /// Tasks, each with the role for which it would be preempted.
    pub preempted: Vec<(LaunchId, Role)>,
    pub warnings: Vec<String>,
}

impl Broker {
    /// The frameworks that want offers, with the demand that they have stated.
    pub fn wanting(&self) -> Vec<Wanting> {
        self.allocator.wanting_clients()
    }
}

/// Applies `scenario` to a copy of `now`, and places the waiting, lost and new tasks.
pub fn predict(now: &Registry, wanting: Vec<Wanting>, scenario: &Scenario) -> Result<Prediction, Refused> {
    let (mut registry, mut warnings) = (now.clone(), Vec::new());
    let added = change_agents(&mut registry, scenario)?;
    change_roles(&mut registry, scenario, &mut warnings)?;
    let lost = scenario.remove.iter().flat_map(|agent| now.tasks_on_agent(*agent));
    let lost: Vec<&Task> = lost.collect();
    warn_of_volumes(now, scenario, &mut warnings);
    let silent = wanting.iter().filter(|client| client.unmet.is_none()).map(|client| client.framework);
    if let count @ 1.. = silent.collect::<BTreeSet<_>>().len() {
        warnings.push(format!("Frameworks that want offers but state no demand are not simulated: {count}."));
    }
    let mut batches = Batch::waiting(now, wanting);
    batches.extend(Batch::replacing(now, &lost));
    batches.extend(scenario.workloads.iter().map(|workload| Batch::new(workload, scenario, &added)));

    let claimed = claims(scenario, &batches);
    let wants = batches.iter().map(|batch| (batch.role.clone(), Some(batch.demand.clone())));
    let wants = wants.chain(claimed.iter().map(|role| ((*role).clone(), None)));
    let want =
        |(role, demand)| Want { framework: Default::default(), role, demand, least: Quantities::default() };
    let plan = preemption::plan(&registry, &Vec::from_iter(wants.map(want)), &Situation::default());
    let placed = place::place(&registry, &batches, &plan);
    let unaided = (!plan.victims.is_empty()).then(|| place::place(&registry, &batches, &Plan::default()));
    if placed.is_partial {
        warnings.push(format!("The simulation stopped after {} launches.", place::LAUNCHES_MAX));
    }

    let mut usage = registry.role_usage();
    let mut preempted = Vec::new();
    for victim in &plan.victims {
        for task in victim.launches.iter().filter_map(|launch| registry.task(*launch)) {
            release(&mut usage, task);
            preempted.extend((!task.is_executor()).then(|| (task.launch_id, victim.role.clone())));
        }
    }
    let mut gain =
        |role: &Role, more: &RoleUsage| role.lineage().for_each(|it| usage.entry(it).or_default().add(more));
    batches.iter().zip(&placed.usage).for_each(|(batch, more)| gain(&batch.role, more));
    for ((role, _), amounts) in plan.places.iter().filter(|((role, _), _)| claimed.contains(&role)) {
        gain(role, &RoleUsage { used: amounts.clone(), consumed: amounts.clone(), tasks: 0 });
    }
    let assumption =
        |role| format!("Role {role} states no demand. This assumes that it claims its whole guarantee.");
    warnings.extend(claimed.iter().map(assumption));
    let placements = placed.report(&registry, &batches, &usage, unaided.as_ref());
    let lost = lost.iter().map(|task| task.launch_id).collect();
    Ok(Prediction { registry, usage, placements, lost, preempted, warnings })
}

fn apply(registry: &mut Registry, command: Command) -> Vec<Change> {
    let entry = Entry { term: 0, time: registry.time(), wall_ms: 0, caller: Caller::master(), command };
    registry.apply(registry.applied() + 1, 0, &entry)
}

/// Returns the added agents. A lost agent stays in the copy as an unreachable one, which counts for nothing.
fn change_agents(registry: &mut Registry, scenario: &Scenario) -> Result<Vec<AgentId>, Refused> {
    let unknown = || Refused::Rejected(Rejection::UnknownAgent);
    let mut added = Vec::new();
    if let Some((count, like)) = scenario.add {
        let like = registry.agent(like).ok_or_else(unknown)?.clone();
        for number in 1..=count {
            let info =
                AgentInfo { hostname: format!("{}-new-{number}", like.info.hostname), ..like.info.clone() };
            let instance = RequestId(u128::MAX - u128::from(number));
            for change in apply(registry, Command::RegisterAgent { instance, info, boot_id: like.boot_id }) {
                if let Change::AgentRegistered { agent, .. } = change {
                    added.push(agent);
                }
            }
        }
    }
    for agent in &scenario.remove {
        let attachment = registry.agent(*agent).ok_or_else(unknown)?.attachment;
        apply(registry, Command::MarkUnreachable { agent: *agent, attachment });
    }
    Ok(added)
}

/// Settings that contradict each other are refused. What `force` would override is only a warning.
fn change_roles(
    registry: &mut Registry,
    scenario: &Scenario,
    warnings: &mut Vec<String>,
) -> Result<(), Refused> {
    let order = |force| RoleOrder { changes: scenario.roles.clone(), force };
    registry.check_roles_order(&order(true))?;
    if let Err(conflict) = registry.check_roles_order(&order(false)) {
        let reason =
            conflict.reason.rsplit_once(": ").map_or(conflict.reason.as_str(), |(fact, _advice)| fact);
        warnings.push(format!("The {} would have to be forced: {reason}.", conflict.field));
    }
    apply(registry, Command::SetRoles { call: AdminId::default(), order: order(true) });
    let (guaranteed, capacity) = (total_guarantee(&registry.quotas()), registry.capacity());
    for (kind, short) in guaranteed.without(&capacity).amounts() {
        let short = show_amount(kind, short);
        warnings
            .push(format!("The reachable agents would lack {kind}:{short} to meet all guarantees at once."));
    }
    Ok(())
}

fn warn_of_volumes(now: &Registry, scenario: &Scenario, warnings: &mut Vec<String>) {
    const NAMED_MAX: usize = 10;
    let agents = scenario.remove.iter().filter_map(|agent| now.agent(*agent));
    let names: Vec<String> =
        agents.flat_map(|agent| &agent.claims.volumes).map(|it| it.info.name.to_string()).collect();
    if !names.is_empty() {
        let more = if names.len() > NAMED_MAX {
            format!(" and {} more", names.len() - NAMED_MAX)
        } else {
            String::new()
        };
        let named = names[..names.len().min(NAMED_MAX)].join(", ");
        warnings.push(format!(
            "These volumes would be lost, and their tasks could not be replaced: {named}{more}."
        ));
    }
}

/// The roles that the scenario gives a guarantee and that have nothing to launch.
fn claims<'a>(scenario: &'a Scenario, batches: &[Batch]) -> Vec<&'a Role> {
    let guaranteed =
        scenario.roles.iter().filter(|it| it.guarantee.as_ref().is_some_and(|it| !it.is_empty()));
    guaranteed
        .map(|it| &it.role)
        .filter(|role| !batches.iter().any(|batch| batch.role.is_within(role)))
        .collect()
}

fn release(usage: &mut BTreeMap<Role, RoleUsage>, task: &Task) {
    for role in task.role.lineage() {
        let sum = usage.entry(role).or_default();
        sum.used = sum.used.without(&amounts(&task.resources));
        sum.consumed = sum.consumed.without(&chargeable(&task.resources));
        sum.tasks = sum.tasks.saturating_sub(u64::from(!task.is_executor()));
    }
}

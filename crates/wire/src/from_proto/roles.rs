//! The settings of roles: operators' requests, log entries and snapshots.

use std::collections::BTreeSet;

use proffer_types::call::Call;
use proffer_types::quota::{KINDS_MAX, Limit};
use proffer_types::roles::{RoleChange, RoleOrder, RoleSettings, weight_milli};
use proffer_types::what_if::{ADDED_AGENTS_MAX, Scenario, TASKS_MAX, WORKLOADS_MAX, Workload};
use proffer_types::{AgentId, Quantities, Resources, Role};

use super::admin::admin_id;
use super::records::each;
use super::resources::{Attributions, resources};
use super::{display_name, role};
use crate::admin::v1 as pb;
use crate::common::v1 as common;
use crate::log::v1 as log;
use crate::malformed::{Malformed, Path, Problems, parse};

const ROOT: Path<'static> = Path::Root;

/// An operator changes the settings of roles.
pub fn set_roles(request: pb::SetRolesRequest) -> Result<Call, Malformed> {
    let pb::SetRolesRequest { call, roles, force } = request;
    parse(|problems| {
        if roles.is_empty() {
            return problems.invalid(ROOT.field("roles"), "must not be empty");
        }
        let (call, changes) = (admin_id(call, problems), changes(roles, problems));
        Some(Call::SetRoles { call: call?, order: RoleOrder { changes: changes?, force } })
    })
}

/// The `role` of a request.
pub fn named_role(given: &str) -> Result<Role, Malformed> {
    parse(|problems| role(given, ROOT.field("role"), problems))
}

/// The role and resources of a task that is not launched yet.
pub fn task_need(given: pb::TaskNeed) -> Result<(Role, Resources), Malformed> {
    parse(|problems| {
        let at = ROOT.field("need");
        let role = role(&given.role, at.field("role"), problems);
        Some((role?, resources(given.resources, &at, "resources", Attributions::Allowed, problems)?))
    })
}

/// Hypothetical changes.
pub fn what_if(request: pb::WhatIfRequest) -> Result<Scenario, Malformed> {
    let pb::WhatIfRequest { add_agents, like_agent_id, remove_agent_ids, roles, workloads } = request;
    parse(|problems| {
        if add_agents > ADDED_AGENTS_MAX {
            return problems.invalid(ROOT.field("add_agents"), format_args!("at most {ADDED_AGENTS_MAX}"));
        }
        if add_agents > 0 && like_agent_id == 0 {
            return problems.invalid(ROOT.field("like_agent_id"), "must be given with add_agents");
        }
        let tasks: u64 = workloads.iter().map(|workload| u64::from(workload.count)).sum();
        if workloads.len() > WORKLOADS_MAX || tasks > TASKS_MAX {
            let reason = format_args!("at most {WORKLOADS_MAX} workloads and {TASKS_MAX} tasks");
            return problems.invalid(ROOT.field("workloads"), reason);
        }
        Some(Scenario {
            add: (add_agents > 0).then_some((add_agents, AgentId(like_agent_id))),
            remove: remove_agent_ids.into_iter().map(AgentId).collect(),
            roles: changes(roles, problems)?,
            workloads: each(workloads, &ROOT, "workloads", problems, workload)?,
        })
    })
}

fn workload(given: pb::Workload, at: &Path<'_>, problems: &mut Problems) -> Option<Workload> {
    let resources = resources(given.resources, at, "resources", Attributions::Allowed, problems)?;
    if resources.unreserved_part().is_none_or(|part| part.only_scalars().is_empty())
        || resources != resources.flattened()
    {
        return problems.invalid(at.field("resources"), "must name amounts, without attributions");
    }
    if given.max_per.len() > KINDS_MAX {
        return problems.invalid(at.field("max_per"), format_args!("has more than {KINDS_MAX} entries"));
    }
    Some(Workload {
        name: display_name(given.name, at.field("name"), problems)?,
        role: role(&given.role, at.field("role"), problems)?,
        resources,
        ports: given.ports,
        count: given.count.into(),
        excluded: given.excluded_agent_ids.into_iter().map(AgentId).collect(),
        max_per: given.max_per,
    })
}

fn changes(given: Vec<pb::RoleChange>, problems: &mut Problems) -> Option<Vec<RoleChange>> {
    let mut seen = BTreeSet::new();
    each(given, &ROOT, "roles", problems, |given, at, problems| {
        let role = role(&given.role, at.field("role"), problems)?;
        if !seen.insert(role.clone()) {
            return problems.invalid(at.field("role"), "is listed twice");
        }
        let change = RoleChange {
            role,
            weight_milli: match given.weight.map(weight_milli).transpose() {
                Ok(weight) => weight,
                Err(reason) => return problems.invalid(at.field("weight"), reason),
            },
            guarantee: guarantee(given.guarantee, at, problems)?,
            limit: quota(given.limit, at.field("limit"), problems)?,
            lend: given.lend,
        };
        let whole = || RoleChange::to(change.role.clone(), change.applied_to(&RoleSettings::default()));
        Some(if given.reset { whole() } else { change })
    })
}

fn quota(given: Option<common::Quota>, at: Path<'_>, problems: &mut Problems) -> Option<Option<Limit>> {
    let quota = given.map(|quota| Limit::new(quota.amounts)).transpose();
    quota.map_or_else(|error| problems.invalid(at, error.reason), Some)
}

fn guarantee(
    given: Option<common::Quota>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Option<Quantities>> {
    Some(
        quota(given, at.field("guarantee"), problems)?
            .map(|amounts| Quantities::from_amounts(amounts.iter())),
    )
}

pub(super) fn logged(given: log::RoleSettings, at: &Path<'_>, problems: &mut Problems) -> Option<RoleChange> {
    Some(RoleChange {
        role: role(&given.role, at.field("role"), problems)?,
        weight_milli: given.weight_milli,
        guarantee: guarantee(given.guarantee, at, problems)?,
        limit: quota(given.limit, at.field("limit"), problems)?,
        lend: given.lend,
    })
}

pub(super) fn stored(
    given: log::RoleSettings,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<(Role, RoleSettings)> {
    let change = logged(given, at, problems)?;
    let settings = change.applied_to(&RoleSettings::default());
    Some((change.role, settings))
}

//! What a caller may do, and to what. Whoever may not even see something is answered as if it did not exist.

use std::sync::Arc;

use proffer_registry::Registry;
use proffer_types::call::Call;
use proffer_types::claim::Conversion;
use proffer_types::command::{Operation, Refusal, Rejection};
use proffer_types::event::Refused;
use proffer_types::framework::SERVICES_NAME;
use proffer_types::record::{Payload, Status, TaskSpec};
use proffer_types::{
    Action, AgentInfo, Attribution, FrameworkId, LaunchId, LaunchKind, Object, Role, Sight, TaskId,
    TaskLaunch, legacy, level,
};

/// Checks a call of a framework. Only its owner speaks for it, and only while it has rights in all of its roles.
pub(crate) fn check_framework_call(registry: &Registry, sight: &Sight, call: &Call) -> Result<(), Refused> {
    if let Some(framework) = call.speaks_for().and_then(|id| registry.framework(id)) {
        let takes_over = matches!(call, Call::Subscribe { .. }) && framework.is_given_to(sight.caller());
        // A session's number is no proof of who uses it.
        if let Some(rejection) = framework.refusal(sight.caller()).filter(|_| !takes_over) {
            return Err(Refused::Rejected(rejection));
        }
        sight.check_roles(Action::RunFramework, &framework.info.roles, true)?;
        if framework.by_name && framework.info.name == SERVICES_NAME {
            sight.check_every_role(SERVICES_NAME)?;
        }
    }
    if matches!(call, Call::SubscribeByName { info, .. } if info.name == SERVICES_NAME) {
        sight.check_every_role(SERVICES_NAME)?;
    }
    if let Call::Subscribe { info, .. }
    | Call::SubscribeByName { info, .. }
    | Call::UpdateFramework { info, .. } = call
    {
        sight.check_roles(Action::RunFramework, &info.roles, true)?;
    }
    Ok(())
}

/// Checks that an operator may end a task.
pub(crate) fn check_kill(
    registry: &Registry,
    sight: &Sight,
    framework: FrameworkId,
    name: &TaskId,
) -> Result<(), Refused> {
    let record = registry.framework(framework);
    let task = registry.task_by_name(framework, name).filter(|task| sight.sees_task(task, || record));
    match task {
        Some(task) => Ok(sight.check_task(Action::KillTask, task, record)?),
        None if record.is_some_and(|record| sight.sees_framework(record)) => {
            Err(Refused::NotFound { what: format!("task `{name}`") })
        }
        None => Err(Refused::Rejected(Rejection::UnknownFramework)),
    }
}

/// Checks that an operator may end a framework.
pub(crate) fn check_teardown(
    registry: &Registry,
    sight: &Sight,
    framework: FrameworkId,
) -> Result<(), Refused> {
    let record = registry.framework(framework).filter(|record| sight.sees_framework(record));
    let record = record.ok_or(Refused::Rejected(Rejection::UnknownFramework))?;
    // Its roles are only those in which it wants offers now, but it runs the services of all teams.
    if record.by_name && record.info.name == SERVICES_NAME {
        sight.check(Action::EndFramework, Object::Cluster)?;
    }
    Ok(sight.check_framework(Action::EndFramework, record)?)
}

/// Refuses the tasks that use what not all masters know yet. What they ask for must not even be in the log.
pub(crate) fn hold_back(level: u32, operations: &mut [Operation]) {
    if level >= level::KNOWN {
        return;
    }
    let refuse = |spec: &mut Arc<TaskSpec>,
                  tasks: &mut dyn Iterator<Item = &mut Result<TaskLaunch, Refusal>>| {
        if spec.level() > level {
            *spec = Arc::new(TaskSpec { resources: spec.resources.as_declared(), ..TaskSpec::default() });
            tasks.filter(|task| task.is_ok()).for_each(|task| *task = Err(Refusal::FeatureUnknown));
        }
    };
    for operation in operations {
        match operation {
            Operation::Launch(launch) => refuse(&mut launch.spec, &mut launch.tasks.iter_mut()),
            Operation::Convert(_) => {}
            Operation::LaunchGroup(members) => {
                members
                    .iter_mut()
                    .for_each(|member| refuse(&mut member.spec, &mut std::iter::once(&mut member.task)));
            }
        }
    }
}

/// Leaves out of an agent's description what not all masters know yet. Returns whether there was any.
pub(crate) fn hold_back_agent(level: u32, info: &mut AgentInfo) -> bool {
    if !legacy::agent::fits_fields(info, level) {
        // The leader must apply exactly what its followers read from the old encoding.
        legacy::agent::decode(info);
    }
    if info.level() <= level {
        return false;
    }
    info.address = None;
    info.resources = info.resources.filter(Attribution::is_static);
    if info.resources.has_reservations() {
        info.resources = info.resources.filter(|attribution| attribution.role().is_none());
        info.conditions.reservations_withheld = true;
    }
    true
}

/// Leaves out of an agent's status what not all masters know yet, and what an executor may not report.
pub(crate) fn admit_status(registry: &Registry, launch: LaunchId, status: &mut Status) {
    // An agent before 0.5 takes an executor's data for its own observation if it has that form.
    let has_executor =
        || registry.task(launch).is_some_and(|task| matches!(task.kind, LaunchKind::TaskOf(_)));
    if status.network_address().is_some() && has_executor() {
        status.payload = Payload::Data(legacy::data::encode(&status.payload).into());
    }
    if registry.level() < level::V0_4 {
        status.set_devices(&[]);
    }
    if registry.level() < level::VOLUMES {
        status.image = None;
    }
}

/// Checks that the caller may reserve the ports that an Accept reserves.
pub(crate) fn check_reservations(
    sight: &Sight,
    role: &Role,
    operations: &[Operation],
) -> Result<(), Refused> {
    for operation in operations {
        if let Operation::Convert(Conversion::Reserve { resources, .. }) = operation {
            sight.check_ports(Action::ChangeVolumes, role, resources)?;
        }
    }
    Ok(())
}

/// Refuses the tasks that may not be launched in a role, or as their Unix user. They keep their places, and the others
/// stand. `user` is the framework's.
pub(crate) fn refuse_launches(sight: &Sight, role: &Role, user: &str, operations: &mut [Operation]) {
    let refuse = |task: &mut Result<TaskLaunch, Refusal>| {
        if task.is_ok() {
            *task = Err(Refusal::Denied);
        }
    };
    for operation in operations {
        match operation {
            Operation::Launch(launch) if !sight.may_launch(role, &launch.spec, user) => {
                launch.tasks.iter_mut().for_each(refuse);
            }
            Operation::Launch(_) | Operation::Convert(_) => {}
            Operation::LaunchGroup(members) => {
                let refused = members.iter_mut().filter(|member| !sight.may_launch(role, &member.spec, user));
                refused.for_each(|member| refuse(&mut member.task));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::command::Member;

    use super::*;

    #[test]
    fn large_data_stays_out_of_the_log_until_all_masters_accept_it() {
        let proposed = |level| {
            let spec = Arc::new(TaskSpec { data: vec![7; 30 << 10], ..TaskSpec::default() });
            let task = Ok(TaskLaunch {
                task_id: TaskId::new("t").expect("a name"),
                name: String::new(),
                env: [].into(),
                array: None,
            });
            let mut operations = [Operation::LaunchGroup(vec![Member { spec, task }])];
            hold_back(level, &mut operations);
            let [Operation::LaunchGroup(members)] = operations else { panic!("it stays a group") };
            (members[0].spec.data.len(), members[0].task.clone().err())
        };
        assert_eq!(proposed(level::VOLUMES), (0, Some(Refusal::FeatureUnknown)));
        assert_eq!(proposed(level::LARGE_FILES), (30 << 10, None));
    }
}

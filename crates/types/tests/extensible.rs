//! The successors of the frozen types, from outside the crate, where `#[non_exhaustive]` applies.

use proffer_types::checks::CheckResult;
use proffer_types::extensible::{Permission, TaskDefinition, TaskStatus};
use proffer_types::network::Membership;
use proffer_types::preemption::Reclaim;
use proffer_types::{Action, Reason, Source, Status, TaskSpec, TaskState};

#[test]
fn a_status_has_its_checks_and_eviction_as_fields() {
    let checks = vec![CheckResult { code: Some(503), ..CheckResult::default() }];
    let mut old = Status::new(TaskState::Killed, Reason::None, Source::Agent);
    old.set_checks(&checks);
    old.set_evicted("memory is low");
    let new = TaskStatus::from(old.clone());
    assert_eq!((&new.checks, &new.reclaim), (&checks, &Some(Reclaim::Evicted)));
    assert_eq!(Status::from(new), old);
}

#[test]
fn every_action_is_the_permission_of_the_same_name() {
    for &action in Action::ALL {
        let permission = Permission::from(action);
        assert_eq!((permission.name(), Action::from(permission)), (action.name(), action));
    }
}

#[test]
fn a_definition_has_its_network_and_host_access_as_fields() {
    let mut definition = TaskDefinition::from(TaskSpec::default());
    definition.membership = Some(Membership::new("shop"));
    definition.host_access.cap_drop = vec!["ALL".into()];
    let mut again = TaskDefinition::from(TaskSpec::from(definition.clone()));
    assert_eq!((&again.membership, &again.host_access), (&definition.membership, &definition.host_access));

    // As a program written for 0.4 does it.
    again.labels.insert("proffer.network".into(), "other".into());
    assert_eq!(again.clone().into_record().membership, Some(Membership::new("other")));
    again.membership = None;
    assert_eq!(TaskSpec::from(again).membership(), None);
}

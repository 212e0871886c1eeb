//! Accounts: what each may do, and what each does not learn.

use std::sync::Arc;

use proffer_types::access::AccessOrder;
use proffer_types::call::{AcceptCallPart, Call, MasterChange};
use proffer_types::command::{AdminId, Launch, Member, Operation, Refusal, Rejection};
use proffer_types::event::{Refused, Reply};
use proffer_types::record::{Grant, Rights, TaskSpec};
use proffer_types::{Caller, CallerKind, ClusterTime, FrameworkId, RequestId, Role, Sight, TaskId, level};

use crate::harness::{Harness, TestFramework, spec, task};

/// An account with these grants, as it is after the last of them.
pub(crate) fn account(h: &mut Harness, name: &str, grants: &[&str]) -> Sight {
    if h.registry.level() < level::ACCESS {
        let call = admin(1 << 100);
        h.call(Call::ChangeMasters { call, change: MasterChange::FinishUpgrade { level: level::ACCESS } });
    }
    for grant in grants {
        let grant = Grant::parse(grant).expect("a grant");
        let number = u128::from(h.registry.applied()) + (1 << 101);
        let order = AccessOrder::Grant { account: name.into(), grant };
        let reply = h.call(Call::ChangeAccess { call: admin(number), order });
        assert!(h.answers[&reply].is_ok(), "{:?}", h.answers[&reply]);
    }
    let account = h.registry.access().account(name).expect("the account");
    let (principal, revision) = (account.name.clone(), account.revision);
    let rights = Rights::Granted(account.grants.clone());
    Sight::new(Caller { principal, kind: CallerKind::Account, revision }, rights)
}

fn admin(request: u128) -> AdminId {
    AdminId { request: RequestId(request), time: ClusterTime(0) }
}

/// A framework of an account.
fn framework(h: &mut Harness, sight: &Sight, roles: &[&str]) -> TestFramework {
    let mut framework = h.described(roles);
    let reply = h.call_as(sight, framework.subscribe(None, None));
    assert!(h.answers[&reply].is_ok(), "{:?}", h.answers[&reply]);
    h.subscribed(&mut framework);
    framework
}

fn run(names: &[&str], user: &str) -> Operation {
    let spec = TaskSpec { user: user.into(), ..spec("cpus:1;mem:1GiB") };
    Operation::Launch(Launch {
        spec: Arc::new(spec),
        tasks: names.iter().map(|name| Ok(task(name))).collect(),
    })
}

#[test]
fn modifiers_wait_for_the_upgrade_and_then_replace_the_grant() {
    let mut h = Harness::new();
    account(&mut h, "ci", &["framework:eng"]);
    let mut calls = (1..).map(admin);
    let mut order = |h: &mut Harness, order| {
        let reply = h.call(Call::ChangeAccess { call: calls.next().unwrap(), order });
        h.answers[&reply].clone()
    };
    let upgrade = |h: &mut Harness, level: u32| {
        let call = admin(u128::from(level) << 64);
        h.call(Call::ChangeMasters { call, change: MasterChange::FinishUpgrade { level } });
    };
    let held = |h: &Harness| h.registry.access().account("ci").unwrap().grants.to_vec();
    let grant = Grant::parse("framework-network.change:eng").unwrap();
    let give = AccessOrder::Grant { account: "ci".into(), grant: grant.clone() };
    upgrade(&mut h, level::V0_4);
    assert!(matches!(order(&mut h, give.clone()), Err(Refused::Rejected(Rejection::UpgradeUnfinished))));
    upgrade(&mut h, level::V0_5);
    assert!(order(&mut h, give).is_ok());
    assert_eq!(held(&h), [grant]);
    for (text, left) in [("framework+task.privileged:eng", 1), ("framework:eng", 0)] {
        let _ =
            order(&mut h, AccessOrder::Withdraw { account: "ci".into(), grant: Grant::parse(text).unwrap() });
        assert_eq!(held(&h).len(), left, "{text}");
    }
}

#[test]
fn a_framework_has_rights_in_each_role_that_it_names() {
    let mut h = Harness::new();
    let ci = account(&mut h, "ci", &["framework:eng"]);
    for (roles, allowed) in
        [(&["eng"][..], true), (&["eng/web"], true), (&["engineering"], false), (&["eng", "*"], false)]
    {
        let asked = h.described(roles);
        let reply = h.call_as(&ci, asked.subscribe(None, None));
        assert_eq!(!matches!(h.answers[&reply], Err(Refused::Denied(_))), allowed, "{roles:?}");
    }
    let mut own = framework(&mut h, &ci, &["eng"]);
    own.info.roles.push(Role::new("engineering").expect("a role"));
    let update = Call::UpdateFramework { call: own.call_id(), info: own.info.clone() };
    let reply = h.call_as(&ci, update);
    assert!(matches!(h.answers[&reply], Err(Refused::Denied(_))), "{:?}", h.answers[&reply]);
    // A new account with an old name inherits nothing.
    let poorer =
        Sight::new(ci.caller().clone(), Rights::Granted([Grant::parse("framework:fin").unwrap()].into()));
    let reply = h.call_as(&poorer, Call::Teardown { call: own.call_id() });
    assert!(matches!(h.answers[&reply], Err(Refused::Denied(_))), "{:?}", h.answers[&reply]);
}

#[test]
fn of_an_accept_only_what_is_not_allowed_is_refused() {
    let mut h = Harness::new();
    let ci = account(&mut h, "ci", &["framework:eng"]);
    let mut own = framework(&mut h, &ci, &["eng"]);
    h.agent("cpus:8;mem:8GiB");
    let offer = h.offers(&own).remove(0).id;
    let member = |name, user: &str| Member {
        spec: Arc::new(TaskSpec { user: user.into(), ..spec("cpus:1;mem:1GiB") }),
        task: Ok(task(name)),
    };
    let group = Operation::LaunchGroup(vec![member("g", ""), member("h", "root")]);
    let operations =
        vec![run(&["a"], ""), run(&["b"], "nobody"), run(&["c", "d"], "root"), run(&["e"], ""), group];
    let reply = h.call_as(&ci, own.operate(&[offer], operations, 0));
    let Ok(Reply::Accepted(answer)) = &h.answers[&reply] else { panic!("{:?}", h.answers[&reply]) };
    let denied = Some(Refusal::Denied);
    assert_eq!(answer.outcomes, [None, None, denied, denied, None, Some(Refusal::Group), denied]);
    h.pass(1_000);
    let offer = h.offers(&own).remove(0).id;
    let parts =
        vec![AcceptCallPart { offers: vec![offer], operations: vec![run(&["x"], ""), run(&["y"], "root")] }];
    let reply = h.call_as(&ci, Call::Accept { call: own.call_id(), atomic: true, parts, filter_ms: 0 });
    let expected = Refused::Atomic { task: 1, refusal: Refusal::Denied, more: 0 };
    assert_eq!(h.answers[&reply], Err(expected));
}

#[test]
fn what_an_operator_may_not_see_does_not_exist() {
    let mut h = Harness::new();
    let ci = account(&mut h, "ci", &["framework:eng"]);
    let mut own = framework(&mut h, &ci, &["eng"]);
    h.agent("cpus:8;mem:8GiB");
    let offer = h.offers(&own).remove(0).id;
    h.call_as(&ci, own.operate(&[offer], vec![run(&["a"], "")], 0));
    let mut number = 1;
    let mut ask = |h: &mut Harness, sight: &Sight, framework: FrameworkId, name: &str| {
        number += 2;
        let name = TaskId::new(name).expect("a name");
        let kill = Call::AdminKill { call: admin(number), framework, task: name, grace_ms: None };
        let teardown = Call::AdminTeardown { call: admin(number + 1), framework };
        [kill, teardown].map(|call| {
            let reply = h.call_as(sight, call);
            h.answers[&reply].clone().map(drop)
        })
    };
    let unknown = [(); 2].map(|()| Err(Refused::Rejected(Rejection::UnknownFramework)));
    let stranger = account(&mut h, "ops", &["operator:engineering"]);
    assert_eq!(ask(&mut h, &stranger, FrameworkId(999), "a"), unknown);
    for name in ["a", "b"] {
        assert_eq!(ask(&mut h, &stranger, own.id, name), unknown, "{name}");
    }
    // The longer name is another account's.
    let longer = account(&mut h, "ci-2", &["framework:eng"]);
    assert_eq!(ask(&mut h, &longer, own.id, "a"), unknown);
    let viewer = account(&mut h, "eye", &["viewer:eng"]);
    let denied = ask(&mut h, &viewer, own.id, "a");
    assert!(denied.iter().all(|answer| matches!(answer, Err(Refused::Denied(_)))), "{denied:?}");
    assert!(matches!(&ask(&mut h, &viewer, own.id, "b")[0], Err(Refused::NotFound { .. })));
    assert_eq!(ask(&mut h, &ci, own.id, "a"), [Ok(()), Ok(())]);
}

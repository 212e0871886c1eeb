//! Revocable resources: who is offered them, and that they count against nothing else.

use std::sync::Arc;

use proffer_types::call::{Call, MasterChange};
use proffer_types::command::{AdminId, Launch, Operation, Refusal, Rejection};
use proffer_types::event::{FrameworkEvent, Refused, Reply};
use proffer_types::record::TaskSpec;
use proffer_types::{FrameworkInfo, LaunchId, Offer, Resources, TaskState, level};

use crate::harness::{Harness, TestAgent, TestFramework, spec, task};

const GIB: u64 = 1 << 30;

/// An agent with 4 CPUs that one task fills, and a framework that has opted in.
fn full_agent() -> (Harness, TestAgent, TestFramework, TestFramework) {
    let mut h = Harness::new();
    h.call(Call::ChangeMasters {
        call: AdminId::default(),
        change: MasterChange::FinishUpgrade { level: level::KNOWN },
    });
    let agent = h.agent("cpus:4;mem:4GiB");
    let mut owner = h.framework(&["web"]);
    let offer = h.offers(&owner).remove(0);
    h.launch(&mut owner, &offer, "web", "cpus:4;mem:4GiB");
    let batch = h.framework_with(&["batch"], |info| info.revocable = true);
    (h, agent, owner, batch)
}

fn estimate(h: &mut Harness, agent: &TestAgent, units: u64) {
    h.tell(Call::AgentRevocable {
        connection: agent.connection,
        cpus_milli: units * 1_000,
        memory_bytes: units * GIB,
    });
    h.pass(1);
}

fn units(count: u64) -> Resources {
    Resources::revocable(count * 1_000, count * GIB)
}

fn launch(
    h: &mut Harness,
    batch: &mut TestFramework,
    offer: &Offer,
    resources: Resources,
) -> Result<LaunchId, Refusal> {
    let tasks = vec![Ok(task(&format!("t{}", batch.seq)))];
    let launch =
        Operation::Launch(Launch { spec: Arc::new(TaskSpec { resources, ..spec("cpus:1") }), tasks });
    let reply = h.call(batch.operate(&[offer.id], vec![launch], 0));
    let Ok(Reply::Accepted(answer)) = h.answers[&reply].clone() else { panic!("{:?}", h.answers[&reply]) };
    h.pass(500);
    answer.outcomes[0].map_or(Ok(answer.first_launch), Err)
}

fn offered(h: &mut Harness, framework: &TestFramework) -> Vec<Resources> {
    h.offers(framework).into_iter().map(|offer| offer.resources).collect()
}

#[test]
fn revocable_resources_go_only_to_those_who_opt_in_and_are_not_part_of_the_total() {
    let (mut h, agent, owner, mut batch) = full_agent();
    estimate(&mut h, &agent, 3);
    assert_eq!(h.offers(&owner), []);
    let offer = h.offers(&batch).remove(0);
    assert_eq!(offer.resources, units(3));
    assert!(launch(&mut h, &mut batch, &offer, spec("cpus:1;mem:1GiB").resources).is_err(), "a regular task");
    let offer = h.offers(&batch).remove(0);
    assert_eq!(launch(&mut h, &mut batch, &offer, units(4)), Err(Refusal::NotOffered));
    let offer = h.offers(&batch).remove(0);
    let running = launch(&mut h, &mut batch, &offer, units(2)).expect("it fits");
    assert_eq!(h.registry.agent(agent.id).expect("registered").used, agent.resources);
    assert_eq!(offered(&mut h, &batch), [units(1)]);
    h.status(&agent, running, 1, TaskState::Killed);
    h.pass(1);
    assert_eq!(offered(&mut h, &batch), [units(2)]);
}

#[test]
fn a_lower_estimate_rescinds_offers_and_may_be_below_what_tasks_hold() {
    let (mut h, agent, _, mut batch) = full_agent();
    estimate(&mut h, &agent, 3);
    let offer = h.offers(&batch).remove(0);
    launch(&mut h, &mut batch, &offer, units(2)).expect("it fits");
    let rest = h.offers(&batch).remove(0);
    estimate(&mut h, &agent, 1);
    assert_eq!(h.take_events(&batch), [FrameworkEvent::Rescind(vec![rest.id])]);
    // No agent can lend more than it has.
    estimate(&mut h, &agent, 1_000);
    assert_eq!(offered(&mut h, &batch), [units(2)]);
}

#[test]
fn a_new_leader_knows_the_launches_but_not_the_estimate() {
    let (mut h, mut agent, _, mut batch) = full_agent();
    estimate(&mut h, &agent, 3);
    let offer = h.offers(&batch).remove(0);
    launch(&mut h, &mut batch, &offer, units(2)).expect("it fits");
    h.new_leader();
    h.attach(&mut agent);
    batch.connection = h.connection();
    h.call(batch.subscribe(Some(batch.id), Some(batch.session)));
    h.pass(1);
    assert_eq!(h.offers(&batch), []);
    estimate(&mut h, &agent, 3);
    assert_eq!(offered(&mut h, &batch), [units(1)]);
}

#[test]
fn opting_out_passes_the_offer_on() {
    let (mut h, agent, mut owner, mut batch) = full_agent();
    estimate(&mut h, &agent, 3);
    for (framework, revocable) in [(&mut owner, true), (&mut batch, false)] {
        let info = FrameworkInfo { revocable, ..framework.info.clone() };
        h.call(Call::UpdateFramework { call: framework.call_id(), info });
    }
    h.pass(1);
    assert_eq!(offered(&mut h, &owner), [units(3)]);
}

#[test]
fn opting_in_stays_out_of_the_log_until_the_upgrade_is_finished() {
    let mut h = Harness::new();
    let mut batch = h.described(&["batch"]);
    batch.info.revocable = true;
    let reply = h.call(batch.subscribe(None, None));
    assert_eq!(h.answers[&reply], Err(Refused::Rejected(Rejection::UpgradeUnfinished)));
}

//! Agents with reserved resources, and with an advertised address.

use super::*;

const TOTAL: &str = "cpus:1;cpus(eng):3;ports(eng):[1-2]";

fn in_eng(agent: AgentId, operations: Vec<Operation>) -> Vec<AcceptPart> {
    vec![AcceptPart { role: Role::new("eng").unwrap(), operations, ..part(agent, TOTAL, Vec::new()) }]
}

fn held_by(lab: &Lab, framework: FrameworkId, name: &str) -> Resources {
    lab.registry.task_by_name(framework, &task_id(name)).expect(name).resources.clone()
}

#[test]
fn a_plain_spec_uses_reservations_once_unreserved_resources_run_out() {
    let mut lab = Lab::default();
    let (agent, framework) = (lab.agent(TOTAL), lab.framework());
    let launch = Operation::Launch(many(spec("cpus:1.5"), &["a", "b", "c"]));
    let changes = lab.accept(framework, in_eng(agent, vec![launch]));
    assert_eq!(answer(&changes).outcomes, [None, None, Some(Refusal::NotOffered)]);
    assert_eq!(held_by(&lab, framework, "a"), r("cpus:1;cpus(eng):0.5"));
    assert_eq!(held_by(&lab, framework, "b"), r("cpus(eng):1.5"));
    lab.report(answer(&changes).first_launch, 1, TaskState::Finished);
    assert_eq!(lab.agent_record(agent).free(), Some(r("cpus:1;cpus(eng):1.5;ports(eng):[1-2]")));
}

#[test]
fn a_spec_that_names_a_reservation_gets_only_that() {
    let mut lab = Lab::default();
    let (agent, framework) = (lab.agent(TOTAL), lab.framework());
    let wanted = [("cpus(eng):3.5", "a"), ("cpus(ops):1", "b"), ("cpus(eng):1;ports:[2]", "c")];
    let launches = wanted.map(|(resources, name)| Operation::Launch(one(spec(resources), name)));
    let changes = lab.accept(framework, in_eng(agent, launches.into()));
    assert_eq!(answer(&changes).outcomes, [Some(Refusal::NotOffered), Some(Refusal::NotOffered), None]);
    assert_eq!(held_by(&lab, framework, "c"), r("cpus(eng):1;ports(eng):[2]"));
}

#[test]
fn executors_and_groups_draw_from_reservations_too() {
    let mut lab = Lab::default();
    let (agent, framework) = (lab.agent(TOTAL), lab.framework());
    let too_large = group(vec![(spec("cpus:3"), "a"), (spec("cpus:3"), "b")]);
    let executed = Operation::Launch(one(run_by("cpus:3", "x", "cpus:1"), "c"));
    let changes = lab.accept(framework, in_eng(agent, vec![too_large, executed]));
    assert_eq!(answer(&changes).outcomes, [Some(Refusal::Group), Some(Refusal::NotOffered), None]);
    assert_eq!(lab.agent_record(agent).used, r("cpus:1;cpus(eng):3"));
}

#[test]
fn a_new_address_changes_the_offers() {
    let mut lab = Lab::default();
    let agent = lab.agent("cpus:1");
    let address = Some([10, 0, 0, 4].into());
    let changes = lab.attach_with(agent, |attach| attach.info.address = address);
    assert!(matches!(changes[..], [Change::AgentAttached { info_changed: true, .. }]), "{changes:?}");
    assert_eq!(lab.agent_record(agent).info.address, address);
}

//! The settings of roles: their checks, their effect on offers, and predictions.

use proffer_broker::what_if::{Prediction, predict};
use proffer_registry::Registry;
use proffer_types::call::{Call, MasterChange, ReplyId};
use proffer_types::command::{AdminId, Rejection};
use proffer_types::event::{FrameworkEvent, Refused};
use proffer_types::quota::{Limit, parse_guarantee};
use proffer_types::roles::{RoleChange, RoleOrder};
use proffer_types::what_if::{Scenario, Workload};
use proffer_types::{Resources, Role, level};

use crate::harness::{Harness, TestAgent};
use crate::rights::account;

const NODE: &str = "cpus:4;mem:4GiB";

fn role(name: &str) -> Role {
    Role::new(name).expect(name)
}

fn guarantee(name: &str, amounts: &str) -> RoleChange {
    RoleChange { role: role(name), guarantee: parse_guarantee(amounts).ok(), ..RoleChange::default() }
}

pub(crate) fn limit(name: &str, amounts: &str) -> RoleChange {
    RoleChange { role: role(name), limit: Limit::parse(amounts).ok(), ..RoleChange::default() }
}

fn order(changes: &[RoleChange], force: bool) -> Call {
    Call::SetRoles { call: AdminId::default(), order: RoleOrder { changes: changes.to_vec(), force } }
}

pub(crate) fn cluster(agents: usize) -> (Harness, Vec<TestAgent>) {
    let mut h = Harness::new();
    let change = MasterChange::FinishUpgrade { level: level::KNOWN };
    h.call(Call::ChangeMasters { call: AdminId::default(), change });
    let agents = (0..agents).map(|_| h.agent(NODE)).collect();
    (h, agents)
}

impl Harness {
    /// The refusal as text; empty if there is none.
    fn refusal_text(&self, reply: ReplyId) -> String {
        self.answers[&reply].as_ref().err().map(Refused::to_string).unwrap_or_default()
    }

    pub(crate) fn set_roles(&mut self, changes: &[RoleChange], force: bool) -> String {
        let reply = self.call(order(changes, force));
        self.refusal_text(reply)
    }

    pub(crate) fn offered_cpus(&self, name: &str) -> u64 {
        let offers = self.broker.offers().filter(|live| live.offer.role == role(name));
        offers.map(|live| live.offer.resources.cpus_milli()).sum::<u64>() / 1_000
    }

    /// Launches so many tasks of one CPU on each agent, in a framework that then wants nothing more.
    pub(crate) fn fill(&mut self, name: &str, each: usize) {
        let mut framework = self.framework(&[name]);
        let offers = self.offers(&framework);
        self.call(Call::Suppress { call: framework.call_id(), roles: Vec::new() });
        for offer in offers {
            let names: Vec<String> = (0..each).map(|n| format!("{}-{n}", offer.agent.0)).collect();
            let tasks: Vec<_> = names.iter().map(|name| (name.as_str(), "cpus:1;mem:1MiB")).collect();
            self.call(framework.accept(&[offer.id], &tasks, 0));
        }
    }

    fn what_if(&self, scenario: &Scenario) -> Prediction {
        predict(&self.registry, self.broker.wanting(), scenario).expect("a valid scenario")
    }
}

#[test]
fn unsatisfiable_settings_are_refused_as_a_whole() {
    let (mut h, _agents) = cluster(2);
    h.fill("batch/night", 1);
    assert_eq!(
        h.set_roles(&[guarantee("eng", "cpus:4"), limit("eng", "cpus:6"), limit("ops", "cpus:1")], false),
        ""
    );
    let before = h.registry.state_hash();
    let zero = RoleChange { role: role("a"), weight_milli: Some(0), ..RoleChange::default() };
    for (change, force, expected) in [
        (guarantee("web", "cpus:5"), false, "guarantee: all guarantees would add up to cpus:9"),
        (limit("batch", "cpus:1"), false, "limit: cpus:1 is below the cpus:2 that batch consumes"),
        (limit("eng", "cpus:3"), true, "limit: cpus:3 is below the guarantee of cpus:4"),
        (guarantee("eng/a/b", "cpus:5"), true, "guarantee: the sub-roles of eng are guaranteed cpus:5"),
        (guarantee("ops/a", "cpus:2"), true, "more than its limit of cpus:1"),
        (zero, true, "weight: "),
    ] {
        let valid = RoleChange { role: role("valid"), lend: Some(false), ..RoleChange::default() };
        let refusal = h.set_roles(&[valid, change], force);
        assert!(refusal.starts_with("roles[1].") && refusal.contains(expected), "{refusal}");
        assert_eq!(h.registry.state_hash(), before);
    }
    assert_eq!(h.set_roles(&[guarantee("web", "cpus:6"), limit("batch", "cpus:1")], true), "");
    // What was forced does not block changes that make it no worse.
    assert_eq!(h.set_roles(&[guarantee("web", "cpus:5"), limit("batch", "cpus:1.5")], false), "");
}

#[test]
fn orders_that_conflict_only_with_each_other_are_checked_again_when_applied() {
    let (mut h, _agents) = cluster(1);
    h.hold = true;
    let replies = ["a", "b"].map(|name| h.call(order(&[guarantee(name, "cpus:3")], false)));
    h.hold = false;
    h.settle();
    assert_eq!(h.answers[&replies[1]], Err(Refused::Rejected(Rejection::RolesConflict)));
    assert_eq!(Vec::from_iter(h.registry.quotas().into_keys()), [role("a")]);
}

#[test]
fn only_an_operator_of_all_roles_changes_settings() {
    let (mut h, _agents) = cluster(1);
    for (grant, is_allowed) in [("admin:eng", false), ("framework:/", false), ("operator:/", true)] {
        let sight = account(&mut h, &grant[..5], &[grant]);
        let reply = h.call_as(&sight, order(&[guarantee("eng", "cpus:1")], false));
        assert_eq!(h.answers[&reply].is_ok(), is_allowed, "{grant}");
    }
}

#[test]
fn an_accept_cannot_pass_a_limit_that_is_being_committed() {
    let (mut h, _agents) = cluster(1);
    let mut framework = h.framework(&["eng/ci"]);
    let offer = h.offers(&framework).remove(0);
    h.hold = true;
    h.call(order(&[limit("eng", "cpus:1")], false));
    let accept = framework.accept(&[offer.id], &[("large", "cpus:4;mem:1GiB")], 0);
    let early = h.call(accept.clone());
    h.hold = false;
    h.settle();
    assert!(matches!(h.answers[&early], Err(Refused::Busy { .. })), "{:?}", h.answers[&early]);
    assert!(h.take_events(&framework).contains(&FrameworkEvent::Rescind(vec![offer.id])));
    let retry = h.call(accept);
    assert!(matches!(h.answers[&retry], Err(Refused::InvalidOffer { .. })));
    assert_eq!((h.registry.tasks_len(), h.offered_cpus("eng/ci")), (0, 1));
}

#[test]
fn only_offers_that_contradict_new_settings_are_rescinded() {
    let (mut h, _agents) = cluster(3);
    let framework = h.framework(&["batch"]);
    let offers = h.offers(&framework);
    let left = |h: &Harness| h.broker.offers().filter(|live| offers.contains(&live.offer)).count();
    h.set_roles(&[guarantee("web", "cpus:6")], false);
    assert_eq!(left(&h), 3, "an idle guarantee is lent");
    h.set_roles(&[limit("batch", "cpus:9")], false);
    assert_eq!((left(&h), h.offered_cpus("batch")), (2, 9));
    h.set_roles(&[RoleChange { role: role("web"), lend: Some(false), ..RoleChange::default() }], false);
    assert_eq!((left(&h), h.offered_cpus("batch")), (1, 6));
}

#[test]
fn settings_survive_a_snapshot_and_reach_a_new_leader() {
    let (mut h, mut agents) = cluster(8);
    let heavy = RoleChange { role: role("heavy"), weight_milli: Some(3_000), ..RoleChange::default() };
    h.set_roles(&[heavy, limit("small", "cpus:0;mem:0B")], false);
    let restored = Registry::from_image(h.registry.image()).expect("a snapshot");
    assert_eq!(restored.state_hash(), h.registry.state_hash());
    h.registry = restored;
    h.new_leader();
    let mut frameworks = ["heavy", "light", "small"].map(|name| h.framework(&[name]));
    for agent in &mut agents {
        h.attach(agent);
        for framework in &mut frameworks {
            for offer in h.offers(framework) {
                h.launch(framework, &offer, &offer.id.n.to_string(), &offer.resources.to_string());
            }
        }
    }
    let usage = h.registry.role_usage();
    let cpus = |name| usage.get(&role(name)).map_or(0, |usage| usage.used.amount("cpus") / 1_000);
    assert_eq!(["heavy", "light", "small"].map(cpus), [24, 8, 0]);
}

fn workload(name: &str, resources: &str, count: u64) -> Workload {
    let resources = Resources::parse(resources).expect(resources);
    Workload { name: name.into(), role: role(name), resources, count, ..Workload::default() }
}

fn outcomes(predicted: &Prediction) -> Vec<(u64, u64, &'static str)> {
    predicted.placements.iter().map(|one| (one.fit, one.by_preemption, one.cause)).collect()
}

#[test]
fn a_prediction_replaces_lost_tasks_where_there_is_room() {
    let (mut h, agents) = cluster(2);
    h.fill("batch", 3);
    let lose = Scenario { remove: [agents[0].id].into(), ..Scenario::default() };
    let predicted = h.what_if(&lose);
    assert_eq!((predicted.lost.len(), outcomes(&predicted)), (3, vec![(1, 0, "no_room")]));
    assert_eq!(predicted.usage[&role("batch")].tasks, 4);
    assert_eq!(outcomes(&h.what_if(&Scenario { add: Some((1, agents[0].id)), ..lose })), [(3, 0, "")]);
}

#[test]
fn a_prediction_preempts_for_a_guarantee_and_no_further() {
    let (mut h, _agents) = cluster(2);
    h.fill("batch", 4);
    let new = Scenario { workloads: vec![workload("web", "cpus:1", 3)], ..Scenario::default() };
    assert_eq!(outcomes(&h.what_if(&new)), [(0, 0, "no_room")]);
    let roles = vec![guarantee("web", "cpus:2")];
    let predicted = h.what_if(&Scenario { roles: roles.clone(), ..new });
    assert_eq!((predicted.preempted.len(), outcomes(&predicted)), (2, vec![(2, 2, "no_room")]));
    assert_eq!(["batch", "web"].map(|name| predicted.usage[&role(name)].tasks), [6, 2]);
    assert_eq!(h.what_if(&Scenario { roles, ..Scenario::default() }).preempted.len(), 2);
}

#[test]
fn a_prediction_names_why_tasks_do_not_fit() {
    let (mut h, agents) = cluster(2);
    let kept = RoleChange { lend: Some(false), ..guarantee("db", "cpus:3") };
    h.set_roles(&[kept, limit("ci", "cpus:2")], false);
    let elsewhere =
        Workload { excluded: agents.iter().map(|agent| agent.id).collect(), ..workload("a", "cpus:1", 1) };
    // The agents of these tests have the same host name.
    let spread = Workload { max_per: [("@hostname".into(), 2)].into(), ..workload("a", "cpus:1", 4) };
    for (workload, fit, cause) in [
        (workload("ci", "cpus:1", 3), 2, "limit"),
        (workload("a", "cpus:1", 8), 5, "headroom"),
        (workload("a", "cpus:5", 1), 0, "too_large"),
        (elsewhere, 0, "constraints"),
        (spread, 2, "constraints"),
    ] {
        let predicted = h.what_if(&Scenario { workloads: vec![workload], ..Scenario::default() });
        assert_eq!(outcomes(&predicted), [(fit, 0, cause)]);
    }
}

#[test]
fn a_limit_counts_what_its_role_holds_on_public_agents() {
    let (mut h, _) = cluster(1);
    assert_eq!(h.set_roles(&[limit("red", "cpus:3")], false), "");
    let mut private = h.framework(&["red"]);
    let offer = h.offers(&private).remove(0);
    h.call(Call::Suppress { call: private.call_id(), roles: Vec::new() });
    h.launch(&mut private, &offer, "t", "cpus:1;mem:1GiB");
    h.agent("cpus(slave_public):4;mem(slave_public):4GiB");
    h.agent("cpus(slave_public):4;mem(slave_public):4GiB");
    h.framework(&["slave_public/red"]);
    h.pass(500);
    assert_eq!(h.offered_cpus("slave_public/red"), 2);
    assert_eq!(h.set_roles(&[limit("red", "cpus:1")], false), "");
    assert_eq!(h.offered_cpus("slave_public/red"), 0);
}

#[test]
fn only_a_grant_above_a_role_reserves_beyond_its_limit() {
    let (mut h, agents) = cluster(2);
    assert_eq!(h.set_roles(&[limit("eng/web", "cpus:1")], false), "");
    let (team, parent) =
        (account(&mut h, "web", &["operator:eng/web"]), account(&mut h, "eng", &["operator:eng"]));
    let mut request = 1 << 110;
    let mut reserve = |h: &mut Harness, sight, agent: &TestAgent| {
        request += 1;
        let call = AdminId { request: proffer_types::RequestId(request), ..AdminId::default() };
        let resources = Resources::parse("cpus:1").expect("resources");
        let order = proffer_types::claim::ClaimOrder::Reserve {
            agent: agent.id,
            role: role("eng/web/x"),
            resources,
            labels: [].into(),
        };
        let reply = h.call_as(sight, Call::Claim { call, order });
        h.refusal_text(reply)
    };
    assert_eq!(reserve(&mut h, &team, &agents[0]), "");
    assert!(reserve(&mut h, &team, &agents[1]).contains("role eng/web has a limit of cpus:1"));
    assert_eq!(reserve(&mut h, &parent, &agents[1]), "");
}

#[test]
fn reservations_leave_what_other_teams_are_guaranteed() {
    use proffer_types::claim::{ClaimOrder, Conversion};

    let (mut h, agents) = cluster(1);
    assert_eq!(h.set_roles(&[guarantee("blue", "cpus:3")], false), "");
    let team = account(&mut h, "red", &["operator:red"]);
    let cpus = |text| Resources::parse(text).expect(text);
    let order = ClaimOrder::Reserve {
        agent: agents[0].id,
        role: role("red"),
        resources: cpus("cpus:2"),
        labels: [].into(),
    };
    let reply = h.call_as(&team, Call::Claim { call: AdminId::default(), order });
    assert!(h.refusal_text(reply).contains("guaranteed to other roles"));

    let mut framework = h.framework(&["red"]);
    let offer = h.offers(&framework).remove(0);
    let reserve = Conversion::Reserve { resources: cpus("cpus:1"), labels: [].into() };
    let twice = vec![proffer_types::command::Operation::Convert(reserve); 2];
    h.call(framework.operate(&[offer.id], twice, 0));
    assert_eq!(h.registry.role_usage()[&role("red")].consumed, parse_guarantee("cpus:1").expect("amounts"));
}

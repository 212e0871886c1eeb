//! Dynamic reservations and persistent volumes: offers, agents' records and reports, operators and their rights.

use std::sync::Arc;

use proffer_broker::Lost;
use proffer_types::call::{Call, MasterChange, ReplyId};
use proffer_types::claim::{ClaimOrder, Conversion};
use proffer_types::command::{AdminId, Launch, Operation, Refusal, Rejection};
use proffer_types::event::{AgentOrder, FrameworkEvent, Refused, Reply, StreamEnd};
use proffer_types::record::TaskSpec;
use proffer_types::volume::{
    Labels, Mount, NewVolume, VolumeCondition, VolumeGoal, VolumeInfo, VolumeReport, VolumeState,
};
use proffer_types::{
    AgentId, Attribution, ClusterTime, Offer, RequestId, Resources, Role, TaskState, VolumeName, features,
    level, limits,
};

use crate::harness::{Harness, TestAgent, TestFramework, spec, task};
use crate::rights::account;

const NODE: &str = "cpus:4;mem:4GiB;disk:10GiB";

fn r(text: &str) -> Resources {
    Resources::parse(text).expect(text)
}

fn pg() -> VolumeName {
    "db/pg".parse().unwrap()
}

fn new_pg() -> NewVolume {
    NewVolume { name: pg(), bytes: 1 << 30, shared: false, labels: Labels::new() }
}

fn create() -> ClaimOrder {
    ClaimOrder::Create { volume: new_pg(), agent: None, disk: None, restore: false }
}

fn reserve(agent: AgentId, amounts: &str) -> ClaimOrder {
    ClaimOrder::Reserve { agent, role: pg().role().clone(), resources: r(amounts), labels: Labels::new() }
}

fn mount(resources: Resources, name: &str) -> Operation {
    let mut spec = TaskSpec { resources, ..spec("") };
    spec.container.persistent = vec![Mount { volume: pg(), path: "data".into(), writable: true }];
    Operation::Launch(Launch { spec: Arc::new(spec), tasks: vec![Ok(task(name))] })
}

fn upgraded() -> Harness {
    let mut h = Harness::new();
    h.call(Call::ChangeMasters {
        call: AdminId::default(),
        change: MasterChange::FinishUpgrade { level: level::KNOWN },
    });
    h
}

impl Harness {
    /// Attaches the agent again, with support for volumes.
    fn with_volumes(&mut self, agent: &mut TestAgent) -> Vec<AgentOrder> {
        self.tell(Call::AgentGone { connection: agent.connection });
        agent.connection = self.connection();
        let mut hello = agent.hello(Some(agent.id));
        hello.info.features.insert(features::PERSISTENT_VOLUMES.into());
        self.tell(Call::AgentHello { connection: agent.connection, hello });
        self.orders(agent.connection)
    }

    fn volume_agent(&mut self) -> TestAgent {
        let mut agent = self.agent(NODE);
        self.with_volumes(&mut agent);
        agent
    }

    fn claim(&mut self, order: ClaimOrder) -> ReplyId {
        self.call(Call::Claim { call: AdminId::default(), order })
    }

    fn outcomes(
        &mut self,
        framework: &mut TestFramework,
        offer: &Offer,
        all: Vec<Operation>,
    ) -> Vec<Option<Refusal>> {
        let reply = self.call(framework.operate(&[offer.id], all, 5_000));
        let Ok(Reply::Accepted(answer)) = &self.answers[&reply] else { panic!("{:?}", self.answers[&reply]) };
        answer.outcomes.clone()
    }

    fn report(&mut self, agent: &TestAgent, info: &VolumeInfo, condition: VolumeCondition, used: u64) {
        let (info, used_bytes) = (info.clone(), Some(used));
        let report = VolumeReport { info, condition, used_bytes, enforced: true, problem: String::new() };
        self.tell(Call::AgentVolumes { connection: agent.connection, volumes: vec![report] });
    }

    fn state(&self) -> Option<VolumeState> {
        self.registry.volume(&pg()).map(|volume| volume.state)
    }
}

#[test]
fn one_accept_reserves_creates_and_launches_and_the_agent_hears_it_in_order() {
    let mut h = upgraded();
    let (agent, mut db) = (h.volume_agent(), h.framework(&["db"]));
    let offer = h.offers(&db).remove(0);
    let labels: Labels = [("for".to_owned(), "pg".to_owned())].into();
    let kept = r("cpus:1;mem:1GiB").reserve(&offer.role, &labels).unwrap();
    let operations = vec![
        Operation::Convert(Conversion::Reserve { resources: r("cpus:1;mem:1GiB"), labels }),
        Operation::Convert(Conversion::Create { volume: new_pg(), from: Attribution::unreserved() }),
        mount(kept.clone(), "a"),
    ];
    assert_eq!(h.outcomes(&mut db, &offer, operations), [None; 3]);
    let orders = h.orders(agent.connection);
    let [AgentOrder::Volumes(records), AgentOrder::Launch(order)] = &orders[..] else { panic!("{orders:?}") };
    assert_eq!((&records[0].info.name, records[0].goal), (&pg(), VolumeGoal::Create));
    assert_eq!([&order.resources, &order.spec.resources], [&r("cpus:1;mem:1GiB"); 2]);
    h.pass(1_000);
    assert_eq!(h.offers(&db), [], "the rest was declined");

    let other = h.framework(&["db/sub"]);
    assert_eq!(h.offers(&other).remove(0).resources, r("cpus:3;mem:3GiB;disk:9GiB"));
    h.status(&agent, order.launch, 1, TaskState::Finished);
    let volume = h.registry.volume(&pg()).unwrap().resources();
    assert_eq!(h.offers(&db).remove(0).resources, kept.checked_add(&volume).unwrap());
    assert_eq!(h.offers(&other), []);
}

#[test]
fn what_was_converted_and_not_used_is_offered_again_at_once() {
    let mut h = upgraded();
    let (agent, mut db) = (h.agent(NODE), h.framework(&["db"]));
    let offer = h.offers(&db).remove(0);
    let operation = Operation::Convert(Conversion::Reserve { resources: r("cpus:1"), labels: Labels::new() });
    assert_eq!(h.outcomes(&mut db, &offer, vec![operation]), [None]);
    assert!(h.offers(&db).remove(0).resources.has_reservations());
    assert_eq!(h.orders(agent.connection), [], "an agent without the feature hears nothing of volumes");
}

#[test]
fn an_operator_s_order_rescinds_only_the_offers_that_it_needs() {
    let mut h = upgraded();
    let agent = h.volume_agent();
    h.claim(reserve(agent.id, "cpus:1"));
    let (web, db) = (h.framework(&["web"]), h.framework(&["db"]));
    let offer = h.offers(&web).remove(0);
    assert_eq!(h.offers(&db).len(), 1);
    let reply = h.claim(reserve(agent.id, "cpus:2"));
    assert!(h.answers[&reply].is_ok());
    assert_eq!(h.take_events(&web)[0], FrameworkEvent::Rescind(vec![offer.id]));
    assert!(!h.take_events(&db).iter().any(|event| matches!(event, FrameworkEvent::Rescind(_))));
}

#[test]
fn an_accept_that_an_operator_overtakes_gets_only_what_is_left() {
    let mut h = upgraded();
    let (agent, mut web) = (h.volume_agent(), h.framework(&["web"]));
    let offer = h.offers(&web).remove(0);
    h.hold = true;
    h.claim(reserve(agent.id, "cpus:3"));
    let reply = h.call(web.accept(&[offer.id], &[("a", "cpus:2"), ("b", "cpus:1")], 0));
    h.apply_one();
    h.broker.check(&h.registry).unwrap();
    h.hold = false;
    h.settle();
    let Ok(Reply::Accepted(answer)) = &h.answers[&reply] else { panic!("refused") };
    assert_eq!(answer.outcomes, [Some(Refusal::AgentUnavailable), None]);
}

#[test]
fn reports_reach_the_log_only_if_a_state_changes() {
    let mut h = upgraded();
    let mut agent = h.volume_agent();
    h.claim(create());
    let info = h.registry.volume(&pg()).unwrap().info.clone();
    h.report(&agent, &info, VolumeCondition::Ready, 1);
    let applied = h.registry.applied();
    h.report(&agent, &info, VolumeCondition::Ready, 2);
    let used = h.broker.volume_report(h.registry.volume(&pg()).unwrap()).unwrap().used_bytes;
    assert_eq!((h.state(), h.registry.applied(), used), (Some(VolumeState::Ready), applied, Some(2)));

    // The second report equals the state, but not the state after the first.
    h.hold = true;
    h.report(&agent, &info, VolumeCondition::Missing, 0);
    h.report(&agent, &info, VolumeCondition::Ready, 3);
    h.hold = false;
    h.settle();
    assert_eq!((h.state(), h.registry.applied()), (Some(VolumeState::Ready), applied + 2));

    h.hold = true;
    h.report(&agent, &info, VolumeCondition::Missing, 0);
    h.lose_one(Lost::Unknown);
    h.hold = false;
    assert_eq!(h.streams[&agent.connection].end, Some(StreamEnd::Resync));
    h.new_leader();
    let orders = h.with_volumes(&mut agent);
    assert!(
        matches!(&orders[..], [AgentOrder::Welcome { .. }, AgentOrder::Volumes(all)] if all[0].goal == VolumeGoal::Keep)
    );
    let db = h.framework(&["db"]);
    assert!(h.offers(&db).remove(0).resources.volume(&pg()).is_some());
}

#[test]
fn an_incomplete_restore_is_not_ready_after_its_adoption() {
    let mut h = upgraded();
    let agent = h.volume_agent();
    let info = VolumeInfo {
        name: pg(),
        uid: 7,
        bytes: 1 << 30,
        disk: String::new(),
        shared: false,
        labels: Labels::new(),
    };
    h.report(&agent, &info, VolumeCondition::Incomplete, 0);
    assert_eq!(h.state(), Some(VolumeState::Unclaimed));
    h.claim(ClaimOrder::Adopt { name: pg(), agent: None });
    assert_eq!(h.state(), Some(VolumeState::Missing));
}

#[test]
fn a_refusal_says_why_and_a_retry_gets_the_first_outcome() {
    let mut h = upgraded();
    let mut gone = h.agent("disk:99GiB");
    h.with_volumes(&mut gone);
    h.tell(Call::AgentGone { connection: gone.connection });
    let agent = h.volume_agent();
    let call = AdminId { request: RequestId(9), time: ClusterTime(0) };
    let replies = [(); 2].map(|()| h.call(Call::Claim { call, order: create() }));
    assert!(h.answers[&replies[0]].is_ok() && h.answers[&replies[0]] == h.answers[&replies[1]]);
    assert_eq!(h.registry.volume(&pg()).unwrap().agent, agent.id, "the larger agent is not connected");

    let mut db = h.framework(&["db"]);
    let offer = h.offers(&db).remove(0);
    assert_eq!(h.outcomes(&mut db, &offer, vec![mount(r("cpus:1"), "postgres")]), [None]);
    let reply = h.claim(ClaimOrder::Destroy { name: pg(), agent: None });
    let message = "cannot destroy volume db/pg: task `postgres` is using it: stop that task first".to_owned();
    assert_eq!(h.answers[&reply], Err(Refused::Claim { refusal: Refusal::InUse, message }));
    let reply = h.claim(reserve(AgentId(999), "cpus:1"));
    assert_eq!(h.answers[&reply], Err(Refused::Rejected(Rejection::UnknownAgent)));
}

#[test]
fn only_accounts_with_a_grant_on_the_role_change_its_volumes() {
    let mut h = upgraded();
    let agent = h.volume_agent();
    let destroy = ClaimOrder::Destroy { name: pg(), agent: None };
    for (n, (grant, may)) in
        [("operator:db/sub", false), ("admin:dbx", false), ("viewer:/", false), ("operator:db", true)]
            .into_iter()
            .enumerate()
    {
        let sight = account(&mut h, &format!("a{n}"), &[grant]);
        assert_eq!(sight.sees_volumes(pg().role()), may || grant == "viewer:/", "{grant}");
        for order in [reserve(agent.id, "cpus:1"), create(), destroy.clone()] {
            let reply = h.call_as(&sight, Call::Claim { call: AdminId::default(), order });
            let answer = &h.answers[&reply];
            assert!(
                if may { answer.is_ok() } else { matches!(answer, Err(Refused::Denied(_))) },
                "{grant}: {answer:?}"
            );
        }
    }
}

#[test]
fn nothing_of_this_reaches_the_log_before_the_upgrade_is_finished() {
    let mut h = Harness::new();
    let mut agent = h.agent(NODE);
    agent.resources.add(&Resources::extra_disk("ssd", 1 << 30)).unwrap();
    h.with_volumes(&mut agent);
    let mut db = h.framework(&["db"]);
    let offer = h.offers(&db).remove(0);
    assert_eq!(offer.resources, r(NODE));
    let applied = h.registry.applied();
    let info = VolumeInfo {
        name: pg(),
        uid: 7,
        bytes: 1 << 30,
        disk: String::new(),
        shared: false,
        labels: Labels::new(),
    };
    h.report(&agent, &info, VolumeCondition::Ready, 0);
    let operation = Operation::Convert(Conversion::Reserve { resources: r("cpus:1"), labels: Labels::new() });
    for reply in [h.claim(create()), h.call(db.operate(&[offer.id], vec![operation], 0))] {
        assert_eq!(h.answers[&reply], Err(Refused::Rejected(Rejection::UpgradeUnfinished)));
    }
    assert_eq!(h.registry.applied(), applied);
    assert_eq!(h.outcomes(&mut db, &offer, vec![mount(r("cpus:1"), "a")]), [Some(Refusal::FeatureUnknown)]);
}

#[test]
fn an_agent_with_a_volume_never_expires() {
    let mut h = upgraded();
    let (keeper, empty) = (h.volume_agent(), h.agent(NODE));
    h.claim(create());
    h.pass(100_000);
    h.now += limits::AGENT_EXPIRY_MS;
    h.pass(20_000);
    assert_eq!([keeper.id, empty.id].map(|agent| h.registry.agent(agent).is_some()), [true, false]);
}

#[test]
fn an_agent_that_has_not_reported_since_a_restore_never_expires() {
    let mut h = upgraded();
    let agent = h.volume_agent();
    let master = proffer_types::Master::founder(proffer_types::MasterId(1), "a:1".into());
    h.registry = h.registry.clone().recovered(1, master);
    h.new_leader();
    h.pass(100_000);
    h.now += limits::AGENT_EXPIRY_MS;
    h.pass(20_000);
    assert!(h.registry.agent(agent.id).is_some_and(|agent| !agent.is_reachable()));
}

/// The harness checks after each step that offers, uses and the allocator's free resources add up to the totals.
#[test]
fn the_allocator_follows_random_claims_with_proposals_in_flight() {
    for seed in 1..=6u64 {
        let mut state = seed;
        let mut below = |n: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % n
        };
        let mut h = upgraded();
        let agent = h.volume_agent();
        let mut frameworks = ["db", "db", "db/sub", "web"].map(|role| h.framework(&[role]));
        let mut converted = 0;
        for step in 0..300 {
            h.hold = below(2) == 0;
            let framework = &mut frameworks[below(4) as usize];
            let role: Role = framework.info.roles[0].clone();
            let name = VolumeName::new(role.clone(), "pg").unwrap_or_else(|_| pg());
            let volume = NewVolume { name: name.clone(), shared: below(2) == 0, ..new_pg() };
            let (resources, labels) = (r("cpus:1;disk:1GiB"), Labels::new());
            let own = h
                .broker
                .offers()
                .find(|live| live.offer.framework == framework.id)
                .map(|live| live.offer.clone());
            match (below(10), own) {
                (0, _) => _ = h.claim(ClaimOrder::Reserve { agent: agent.id, role, resources, labels }),
                (1, _) => {
                    _ = h.claim(ClaimOrder::Unreserve { agent: agent.id, role, resources: r(""), labels })
                }
                (2, _) => _ = h.claim(ClaimOrder::Create { volume, agent: None, disk: None, restore: false }),
                (3, _) => {
                    let live: Vec<_> =
                        h.registry.tasks_on_agent(agent.id).map(|task| task.launch_id).collect();
                    live.into_iter().for_each(|launch| h.status(&agent, launch, 1, TaskState::Finished));
                    let destroying =
                        h.registry.volumes().find(|volume| volume.state == VolumeState::Destroying).cloned();
                    destroying.inspect(|volume| h.report(&agent, &volume.info, VolumeCondition::Deleted, 0));
                }
                (_, Some(offer)) => {
                    let operation = |_| match below(6) {
                        0 => Operation::Convert(Conversion::Reserve {
                            resources: resources.clone(),
                            labels: labels.clone(),
                        }),
                        1 => {
                            let resources =
                                offer.resources.filter(|given| given.is_dynamic() && !given.is_volume());
                            Operation::Convert(Conversion::Unreserve { resources })
                        }
                        2 => Operation::Convert(Conversion::Create {
                            volume: volume.clone(),
                            from: Attribution::unreserved(),
                        }),
                        3 => Operation::Convert(Conversion::Destroy { name: name.clone() }),
                        _ => mount(r("cpus:0.5"), &format!("t{step}")),
                    };
                    let (operations, before) =
                        ((0..3).map(operation).collect(), h.registry.agent(agent.id).cloned());
                    h.call(framework.operate(&[offer.id], operations, 0));
                    converted +=
                        usize::from(before.unwrap().claims != h.registry.agent(agent.id).unwrap().claims);
                }
                (_, None) => h.pass(200),
            }
            h.apply_one();
            h.broker.check(&h.registry).unwrap_or_else(|why| panic!("seed {seed}, step {step}: {why}"));
        }
        assert!(converted > 5, "seed {seed}: {converted}");
    }
}

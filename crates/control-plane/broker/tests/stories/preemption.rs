//! Preemption from the notice to the handover.

use proffer_broker::Lost;
use proffer_broker::preemption::{NOTICE_MS, RoleState};
use proffer_types::call::{Call, MasterChange};
use proffer_types::command::{AdminId, Held};
use proffer_types::demand::{Demand, Shape};
use proffer_types::event::{AgentOrder, FrameworkEvent};
use proffer_types::preemption::Reclaim;
use proffer_types::quota::parse_guarantee;
use proffer_types::roles::{RoleChange, RoleOrder};
use proffer_types::{ClusterTime, LaunchId, RequestId, Resources, Role, TaskState, level};

use crate::harness::{Harness, TestAgent, TestFramework};

const ONE: &str = "cpus:1;mem:1GiB";

fn web() -> Role {
    Role::new("web").expect("a role")
}

/// One agent that `batch` has filled with four running tasks. `web` has a guarantee of two of them.
struct Filled {
    h: Harness,
    agent: TestAgent,
    batch: TestFramework,
    tasks: Vec<LaunchId>,
    web: TestFramework,
}

impl Filled {
    fn new() -> Self {
        let mut h = Harness::new();
        let call = AdminId { request: RequestId(u128::MAX), time: ClusterTime(0) };
        h.call(Call::ChangeMasters { call, change: MasterChange::FinishUpgrade { level: level::KNOWN } });
        let agent = h.agent("cpus:4;mem:4GiB");
        let mut batch = h.framework(&["batch"]);
        let offer = h.offers(&batch)[0].id;
        h.call(batch.accept(&[offer], &["a", "b", "c", "d"].map(|name| (name, ONE)), 0));
        let tasks: Vec<LaunchId> = h.registry.tasks().map(|task| task.launch_id).collect();
        tasks.iter().for_each(|task| h.status(&agent, *task, 1, TaskState::Running));
        h.pass(4_000);
        let web = h.framework(&["web"]);
        let mut filled = Self { h, agent, batch, tasks, web };
        filled.guarantee("cpus:2");
        filled
    }

    fn guarantee(&mut self, amounts: &str) {
        let guarantee = Some(parse_guarantee(amounts).expect(amounts));
        let changes = vec![RoleChange { role: web(), guarantee, ..RoleChange::default() }];
        let call =
            AdminId { request: RequestId(self.h.registry.applied().into()), time: ClusterTime(self.h.now) };
        let reply = self.h.call(Call::SetRoles { call, order: RoleOrder { changes, force: false } });
        assert!(self.h.answers[&reply].is_ok(), "{:?}", self.h.answers[&reply]);
    }

    fn demand(&mut self, count: u32) {
        let shapes = vec![Shape::new(Resources::parse(ONE).expect(ONE), count)];
        let demand = Some(Demand { shapes, gang: false });
        self.h.call(Call::SetDemand { queue: Vec::new(), call: self.web.call_id(), role: web(), demand });
    }

    /// Lets time pass while the agent answers pings.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 500 {
            self.h.pass(500);
            self.h.tell(Call::AgentAlive { connection: self.agent.connection, ping: 0 });
        }
    }

    fn noticed(&self) -> Vec<&str> {
        let noticed =
            self.h.registry.tasks().filter(|task| task.preemption.as_ref().is_some_and(|it| !it.killed));
        noticed.map(|task| task.task_id.as_str()).collect()
    }

    fn kills(&mut self) -> Vec<LaunchId> {
        let orders = self.h.orders(self.agent.connection).into_iter();
        orders
            .filter_map(|order| if let AgentOrder::Kill { launch, .. } = order { Some(launch) } else { None })
            .collect()
    }

    /// What the newest status of a task says.
    fn reclaim(&self, task: usize) -> Option<Reclaim> {
        self.h.registry.task(self.tasks[task]).expect("unacknowledged").status.reclaim()
    }

    fn state(&self) -> Option<RoleState> {
        self.h.broker.preemption_states().get(&web()).copied()
    }
}

#[test]
fn notice_then_kill_then_the_role_gets_what_was_freed() {
    let mut f = Filled::new();
    f.h.take_events(&f.batch);
    f.demand(5);
    f.pass(500);
    let updates = f.h.updates(&f.batch).into_iter().filter_map(|update| update.status?.reclaim());
    assert_eq!(updates.collect::<Vec<_>>(), vec![Reclaim::Notice { role: web(), kill_in_ms: NOTICE_MS }; 2]);
    assert_eq!(f.noticed(), ["c", "d"]);
    f.h.status(&f.agent, f.tasks[3], 2, TaskState::Running);
    assert!(matches!(f.reclaim(3), Some(Reclaim::Notice { .. })), "later statuses repeat the notice");
    f.pass(NOTICE_MS - 1_000);
    assert_eq!(f.kills(), []);
    f.pass(1_000);
    assert_eq!(f.kills(), [f.tasks[3], f.tasks[2]]);
    for task in [2, 3] {
        f.h.status(&f.agent, f.tasks[task], 3, TaskState::Killed);
        assert_eq!(f.reclaim(task), Some(Reclaim::Preempted { role: web() }));
        f.pass(500);
        let offer = f.h.offers(&f.web).remove(0);
        f.h.launch(&mut f.web, &offer, &format!("web{task}"), ONE);
    }
    f.pass(2 * NOTICE_MS);
    assert_eq!((f.h.offers(&f.batch), f.kills()), (vec![], vec![]));
    assert!(matches!(f.state(), Some(RoleState::Blocked(_))), "{:?}", f.state());
}

#[test]
fn a_slow_framework_keeps_what_was_freed_for_the_whole_handover() {
    for demand in [None, Some(2), Some(5)] {
        let mut f = Filled::new();
        demand.into_iter().for_each(|count| f.demand(count));
        f.pass(NOTICE_MS + 1_500);
        f.kills().iter().for_each(|task| f.h.status(&f.agent, *task, 2, TaskState::Killed));
        for (ms, is_returned) in [(9_000, false), (2_000, true)] {
            f.pass(ms);
            let has_cpus = f.h.offers(&f.batch).iter().any(|offer| offer.resources.cpus_milli() > 0);
            assert_eq!(has_cpus, is_returned, "{demand:?}");
        }
    }
}

#[test]
fn what_is_freed_first_is_kept_until_the_whole_shape_fits() {
    let mut f = Filled::new();
    let demand = Demand {
        shapes: vec![Shape::new(Resources::parse("cpus:2;mem:2GiB").expect("two"), 1)],
        gang: false,
    };
    f.h.call(Call::SetDemand { queue: Vec::new(), call: f.web.call_id(), role: web(), demand: Some(demand) });
    f.pass(1_000);
    f.h.status(&f.agent, f.tasks[3], 2, TaskState::Finished);
    f.pass(1_000);
    assert_eq!((f.h.offers(&f.batch), f.reclaim(3)), (vec![], None));
    assert_eq!(f.kills(), []);
    f.pass(NOTICE_MS);
    assert_eq!(f.kills(), [f.tasks[2]]);
}

#[test]
fn a_notice_is_withdrawn_when_the_need_or_the_guarantee_is_gone() {
    let mut f = Filled::new();
    f.demand(2);
    f.pass(500);
    f.demand(1);
    f.pass(500);
    assert_eq!((f.noticed(), f.reclaim(2)), (vec!["d"], None));
    f.guarantee("");
    f.h.hold = true;
    f.h.pass(500);
    f.h.lose_one(Lost::Failed);
    f.h.hold = false;
    f.pass(2 * NOTICE_MS);
    assert_eq!((f.kills(), f.reclaim(3), f.state()), (vec![], None, None));
}

#[test]
fn a_notice_keeps_its_deadline_across_a_failover() {
    let mut f = Filled::new();
    f.demand(1);
    f.pass(500);
    let notice = f.h.registry.task(f.tasks[3]).and_then(|task| task.preemption.clone()).expect("a notice");
    f.h.new_leader();
    f.h.pass(1_000);
    (f.agent.connection, f.agent.last_seq) = (f.h.connection(), 4);
    let held =
        f.h.registry
            .tasks()
            .map(|it| Held { launch: it.launch_id, status: it.agent_status().cloned().expect("ran") });
    let held = held.collect();
    f.h.attach_listing(&mut f.agent, held);
    f.web.connection = f.h.connection();
    f.h.call(f.web.subscribe(Some(f.web.id), Some(f.web.session)));
    f.demand(1);
    f.pass(notice.kill_at.0 - f.h.now - 500);
    assert_eq!(f.kills(), []);
    f.pass(1_000);
    assert_eq!(f.kills(), [f.tasks[3]]);
}

#[test]
fn offers_are_rescinded_instead_of_killing() {
    let mut f = Filled::new();
    f.demand(0);
    f.h.status(&f.agent, f.tasks[0], 2, TaskState::Finished);
    let offer = f.h.offers(&f.batch).remove(0);
    f.demand(1);
    f.pass(500);
    assert!(f.h.take_events(&f.batch).contains(&FrameworkEvent::Rescind(vec![offer.id])));
    assert_eq!((f.h.offers(&f.web).len(), f.noticed()), (1, vec![]));
}

#[test]
fn a_role_that_leaves_the_resources_unused_does_not_kill_again() {
    let mut f = Filled::new();
    f.pass(NOTICE_MS + 1_500);
    let killed = f.kills();
    assert_eq!(killed.len(), 2, "a framework without demand wants the guarantee");
    killed.iter().for_each(|task| f.h.status(&f.agent, *task, 2, TaskState::Killed));
    f.h.call(Call::Suppress { call: f.web.call_id(), roles: Vec::new() });
    let offers = f.h.offers(&f.web);
    f.h.call(f.web.decline(&offers, 3_600_000));
    f.pass(1_000);
    let offers: Vec<_> = f.h.broker.offers().map(|live| live.offer.id).collect();
    f.h.call(f.batch.accept(&offers, &[("e", ONE), ("f", ONE)], 0));
    assert_eq!(f.h.registry.tasks().filter(|task| !task.is_terminal()).count(), 4);
    f.pass(10_000);
    f.h.call(Call::Revive { call: f.web.call_id(), roles: Vec::new() });
    f.pass(55_000);
    assert!(matches!(f.state(), Some(RoleState::Paused { .. })), "{:?}", f.state());
    assert_eq!((f.kills(), f.noticed()), (vec![], vec![]));
    f.pass(6_000);
    assert_eq!(f.noticed(), ["e", "f"]);
}

#[test]
fn a_framework_that_declines_wants_nothing_until_it_revives() {
    let mut f = Filled::new();
    f.h.status(&f.agent, f.tasks[0], 2, TaskState::Finished);
    let offers = f.h.offers(&f.web);
    f.h.call(f.web.decline(&offers, 3_600_000));
    let offer = f.h.offers(&f.batch).remove(0);
    f.h.launch(&mut f.batch, &offer, "e", ONE);
    f.pass(5_000);
    assert_eq!(f.noticed(), [""; 0]);
    f.h.call(Call::Revive { call: f.web.call_id(), roles: Vec::new() });
    f.pass(1_000);
    assert_eq!(f.noticed(), ["d", "e"]);
}

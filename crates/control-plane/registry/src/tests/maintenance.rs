//! Agents that take no tasks.

use proffer_types::AgentService;
use proffer_types::framework::SERVICES_NAME;
use proffer_types::maintenance::{AfterDrain, GUARD_PREFIX, NO_DEADLINE, ServiceOrder};
use proffer_types::store::{Expect, StateWrite};

use super::claims::{GIB, NODE, create, mounting, new_volume, run};
use super::*;

const MINUTE: u64 = 60_000;

impl Lab {
    fn order(&mut self, agent: AgentId, order: ServiceOrder) -> Vec<Change> {
        let call = AdminId { request: self.fresh(), time: ClusterTime(self.time) };
        self.run(Command::OrderService { call, agent, order })
    }

    fn drain(&mut self, agent: AgentId, deadline_ms: u64) -> Vec<Change> {
        self.order(agent, ServiceOrder::Drain { deadline_ms, grace_max_ms: None, remove: false })
    }

    fn service(&self, agent: AgentId) -> &'static str {
        self.agent_record(agent).service.name()
    }

    /// Lets time pass until something is due for the agent, and does that.
    fn wait(&mut self, agent: AgentId) -> Vec<Change> {
        self.time = self.registry.service_due(agent).expect("something is due").0;
        self.run(Command::AgentDue { agent })
    }

    fn plan(&mut self, agent: AgentId, in_ms: u64, length_ms: u64) -> Vec<Change> {
        let begins_wall_ms = self.time + 1_700_000_000_000 + in_ms;
        let order =
            ServiceOrder::Plan { begins_wall_ms, length_ms, notice_ms: MINUTE, grace_max_ms: Some(2_000) };
        self.order(agent, order)
    }
}

fn killed(changes: &[Change]) -> Vec<LaunchId> {
    let launches = changes.iter().filter_map(|change| match change {
        Change::KillOrdered { launch, .. } => Some(*launch),
        _ => None,
    });
    launches.collect()
}

#[test]
fn a_drain_kills_nothing_before_it_must() {
    let mut lab = Lab { time: 1_000, ..Lab::default() };
    let agent = lab.agent("cpus:8");
    let framework = lab.framework();
    let patient = {
        let spec = TaskSpec { kill_grace_ms: 20_000, ..spec("cpus:1") };
        let changes = lab.accept(framework, vec![part(agent, "cpus:8", vec![one(spec, "patient")])]);
        answer(&changes).first_launch
    };
    let [moved, stays] = ["moved", "stays"].map(|name| lab.running(framework, agent, name, "cpus:1"));
    assert!(killed(&lab.drain(agent, MINUTE)).is_empty());
    assert_eq!(lab.service(agent), "DRAINING");
    let changes = lab.accept(framework, vec![part(agent, "cpus:1", vec![one(spec("cpus:1"), "new")])]);
    assert_eq!(answer(&changes).outcomes, [Some(Refusal::AgentUnavailable)]);

    lab.time += 10_000;
    assert_eq!(rejected(&lab.run(Command::AgentDue { agent })), Rejection::Stale);
    lab.report(moved, 2, TaskState::Finished);
    // Each task in time for its own grace, and a second for the rest.
    assert_eq!(killed(&lab.wait(agent)), [patient]);
    assert_eq!(lab.time, 1_000 + MINUTE - 20_000 - 1_000);
    assert_eq!(killed(&lab.wait(agent)), [stays]);
    assert_eq!(lab.time, 1_000 + MINUTE - 5_000 - 1_000);
    let kill = lab.task(stays).kill.expect("it is killed");
    assert_eq!((kill.grace_ms, kill.reason), (5_000, Reason::AgentDraining));
    assert_eq!(lab.registry.service_due(agent), None);

    lab.report(stays, 2, TaskState::Killed);
    assert_eq!(lab.service(agent), "DRAINING");
    lab.report(patient, 1, TaskState::Killed);
    assert_eq!(lab.service(agent), "DRAINED");
}

#[test]
fn orders_that_fit_nothing_change_nothing() {
    let mut lab = Lab::default();
    let (agent, framework) = (lab.agent("cpus:8"), lab.framework());
    lab.running(framework, agent, "a", "cpus:1");
    let reactivate = ServiceOrder::Reactivate { windows: true };
    assert_eq!(rejected(&lab.drain(AgentId(77), 0)), Rejection::UnknownAgent);
    assert_eq!(rejected(&lab.order(agent, reactivate)), Rejection::AgentActive);
    lab.order(agent, ServiceOrder::Deactivate);
    assert_eq!(rejected(&lab.order(agent, ServiceOrder::Deactivate)), Rejection::AgentDeactivated);
    lab.drain(agent, MINUTE);
    assert_eq!(rejected(&lab.drain(agent, 0)), Rejection::AgentDraining);
    let remove = |with_tasks| ServiceOrder::Remove { with_tasks };
    assert_eq!(rejected(&lab.order(agent, remove(false))), Rejection::AgentHasTasks);
    let empty = lab.agent("cpus:8");
    lab.drain(empty, MINUTE);
    assert_eq!(rejected(&lab.drain(empty, 0)), Rejection::AgentDrained);
    assert_eq!(rejected(&lab.order(empty, ServiceOrder::Deactivate)), Rejection::AgentDrained);
    assert_eq!(rejected(&lab.plan(empty, 0, MINUTE)), Rejection::WindowPast);
    lab.plan(empty, MINUTE, MINUTE);
    assert_eq!(rejected(&lab.plan(empty, 90_000, MINUTE)), Rejection::WindowOverlaps);

    lab.order(agent, remove(true));
    assert_eq!(rejected(&lab.drain(agent, 0)), Rejection::AgentGone);
    let ended = lab.registry.tasks().next().expect("its end is not acknowledged");
    assert_eq!((ended.status.state, ended.status.reason), (TaskState::GoneByOperator, Reason::AgentGone));
}

#[test]
fn an_agent_goes_and_returns_with_its_window() {
    let mut lab = Lab::default();
    let (agent, framework) = (lab.agent("cpus:8"), lab.framework());
    let launch = lab.running(framework, agent, "a", "cpus:1");
    lab.plan(agent, 10 * MINUTE, MINUTE);
    let planned = lab.agent_record(agent).unavailability(ClusterTime(lab.time)).expect("it is planned");
    assert_eq!((planned.begins_in_ms, planned.length_ms), (10 * MINUTE, Some(MINUTE)));
    assert_eq!(lab.service(agent), "ACTIVE");
    assert!(killed(&lab.wait(agent)).is_empty());
    assert_eq!((lab.service(agent), lab.time), ("DRAINING", 9 * MINUTE));
    assert_eq!(killed(&lab.wait(agent)), [launch]);
    assert_eq!(lab.task(launch).kill.expect("it is killed").grace_ms, 2_000);
    lab.lose(agent);
    lab.attach(agent);
    lab.report(launch, 2, TaskState::Killed);
    assert_eq!(lab.service(agent), "DRAINED");
    lab.wait(agent);
    assert_eq!((lab.service(agent), lab.time), ("ACTIVE", 11 * MINUTE));
    assert_eq!(lab.registry.service_due(agent), None);
}

#[test]
fn what_a_person_took_out_of_service_only_a_person_returns() {
    let mut lab = Lab::default();
    let agent = lab.agent("cpus:8");
    lab.plan(agent, 2 * MINUTE, MINUTE);
    lab.order(agent, ServiceOrder::Deactivate);
    lab.wait(agent);
    let drain = *lab.agent_record(agent).service.drain().expect("its window has come");
    assert_eq!((drain.then, lab.registry.service_due(agent)), (AfterDrain::Stay, None));
    lab.order(agent, ServiceOrder::Reactivate { windows: false });
    assert_eq!(lab.agent_record(agent).service, AgentService::Active);
}

#[test]
fn one_window_goes_on_into_the_next() {
    let mut lab = Lab::default();
    let agent = lab.agent("cpus:8");
    lab.plan(agent, 2 * MINUTE, MINUTE);
    lab.plan(agent, 3 * MINUTE + 10_000, MINUTE);
    lab.wait(agent);
    // The second is announced before the first is over.
    lab.wait(agent);
    assert_eq!((lab.service(agent), lab.time), ("DRAINED", 2 * MINUTE + 10_000));
    lab.wait(agent);
    assert_eq!((lab.service(agent), lab.time), ("ACTIVE", 4 * MINUTE + 10_000));
}

#[test]
fn only_an_explicit_deadline_kills_a_guarded_task() {
    let mut lab = Lab::default();
    let (origin, info) = (lab.fresh(), FrameworkInfo { name: SERVICES_NAME.into(), ..framework_info() });
    lab.run(Command::ClaimName { origin, info, expired: None });
    let (services, other, agent) =
        (lab.registry.name_owner(SERVICES_NAME).unwrap(), lab.framework(), lab.volume_agent(r(NODE)));
    for (framework, volume) in [(services, "db/a"), (other, "db/b")] {
        let (call, writes) =
            (lab.call(framework), vec![StateWrite::put(format!("{GUARD_PREFIX}db"), vec![1], Expect::Any)]);
        lab.run(Command::PutState { call, writes });
        let operations = vec![create(new_volume(volume, GIB)), run(mounting(&[volume]), "pod")];
        assert_eq!(lab.operate(framework, (agent, "db"), operations), [None, None]);
    }
    let killed =
        |lab: &Lab| Vec::from_iter(lab.registry.tasks_on_agent(agent).map(|task| task.kill.is_some()));
    lab.drain(agent, NO_DEADLINE);
    lab.wait(agent);
    assert_eq!((killed(&lab), lab.registry.service_due(agent)), (vec![false, true], None));
    lab.drain(agent, 0);
    assert_eq!(killed(&lab), [true, true]);
}

//! The order of joining and leaving, with the real planner and a router that is played.

use proffer_cluster::{Agent, Cluster};
use proffer_deployments::{Report as Status, Request, State};
use proffer_marathon::{Options, PathId, parse_app};
use proffer_types::{AgentId, LaunchId, Reason, Source};
use serde_json::json;

use super::*;

const AGENT: AgentId = AgentId(7);

struct Bench {
    edge: Edge,
    desired: Desired,
    actual: Actual,
    instance: InstanceId,
    now: u64,
    /// Those of the last turn.
    calls: Vec<Call>,
}

fn router(state: TaskState) -> TaskView {
    TaskView {
        launch: LaunchId(1),
        task: TaskId::new("proffer-edge.7.1").unwrap(),
        agent: AGENT,
        role: None,
        resources: None,
        status: proffer_types::Status::new(state, Reason::None, Source::Agent),
    }
}

impl Bench {
    /// A daemon that has just become active, with a running router and a service whose instance is in `state`.
    fn new(state: State) -> Self {
        let (empty, now) = (Desired::new(Options::default()), 1_000_000);
        let labels = json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "a.com"});
        let mut edit = empty.edit(now);
        edit.put(parse_app(&json!({"id": "/web", "cmd": "x", "labels": labels}), &PathId::root()).unwrap().0);
        let desired = empty.submit(edit.finish().unwrap(), &Request { now, ..Request::default() }).unwrap().0;
        let service = desired.tree().services().values().next().unwrap();
        let uuid = u128::from(service.last_config_change_at.0) << 80;
        let instance = InstanceId { service: service.id().clone(), uuid };
        let mut actual = Actual::new(1);
        let total = [(Role::public(), Default::default())].into();
        actual.set_agent(Agent {
            id: AGENT,
            host: "n1".into(),
            address: "10.0.0.1".into(),
            total,
            ..Agent::default()
        });
        let config = EdgeConfig {
            http_port: 80,
            https_port: 443,
            bind: crate::config::EdgeBind::All,
            master_ports: Vec::new(),
            certificate: None,
            trusted_proxies: None,
        };
        let edge = Edge::new(config, SessionId(5), Claims::new(), &[router(TaskState::Running)], now);
        let mut bench = Self { edge, desired, actual, instance, now, calls: Vec::new() };
        bench.set_state(state);
        bench
    }

    fn set_state(&mut self, state: State) {
        let task =
            proffer_deployments::TaskId { instance: self.instance.clone(), container: None, attempt: 1 };
        self.actual.update(Status { ports: Some(vec![31_000]), ..Status::new(task, AGENT, state, self.now) });
    }

    /// Lets time pass and plans. Returns the instance's route, and whether a table was sent.
    fn turn(&mut self, after_ms: u64) -> (Route, bool) {
        self.now += after_ms;
        self.edge.before_plan(&self.desired, &mut self.actual, self.now);
        let mut plan = proffer_deployments::plan(&self.desired, &self.actual, self.now);
        self.actual.apply(&plan, self.now);
        self.edge.after_plan(&self.desired, &self.actual, &mut plan, &mut Vec::new(), self.now);
        self.calls = std::mem::take(&mut self.edge.calls);
        let sent = self.calls.iter().any(|call| matches!(call, Call::Send { .. }));
        let instance = self.actual.instance(&self.instance).unwrap();
        assert!(plan.kill.is_empty() || instance.route == Route::Out, "killed while {:?}", instance.route);
        (instance.route, sent)
    }

    /// The router confirms the newest table, and may still be waiting for the instance.
    fn confirm(&mut self, is_busy: bool) {
        let ids: BTreeSet<String> = is_busy.then(|| server_id(&self.instance)).into_iter().collect();
        let (generation, joining) = (self.edge.table.generation, ids.clone());
        let report = Report { generation, serving: true, joining, draining: ids, ..Report::default() };
        self.edge.on_message(AGENT, &report.message());
    }

    fn add_confirming_router(&mut self) {
        let other = AgentId(8);
        self.edge.on_task(&TaskView { agent: other, ..router(TaskState::Running) }, self.now);
        self.edge.on_message(
            other,
            &Report { generation: self.edge.table.generation, serving: true, ..Report::default() }.message(),
        );
    }

    fn withdrawn() -> Self {
        let mut bench = Self::new(State::Running);
        bench.turn(DRAIN_MS);
        bench.confirm(false);
        bench.desired = bench.desired.kill(std::slice::from_ref(&bench.instance));
        assert_eq!(bench.turn(1), (Route::Leaving, true));
        assert!(bench.edge.table.routes[0].servers.is_empty());
        bench
    }
}

#[test]
fn the_first_table_of_a_new_daemon_is_complete() {
    let mut bench = Bench::new(State::Running);
    assert_eq!(bench.turn(DRAIN_MS), (Route::In, true));
    assert_eq!(bench.edge.table.generation, (5, 1));
    assert_eq!(
        bench.edge.table.routes[0].servers.values().map(ToString::to_string).collect::<Vec<_>>(),
        ["10.0.0.1:31000"]
    );
    assert_eq!([bench.turn(RESEND_MS - 1).1, bench.turn(1).1], [false, true]);
}

#[test]
fn a_proxy_is_starting_until_it_serves_or_has_a_problem() {
    let is_starting = |bench: &Bench| bench.edge.status(&bench.actual, bench.now).has_starting_proxy();
    let mut bench = Bench::new(State::Running);
    bench.turn(DRAIN_MS);
    assert!(is_starting(&bench));
    bench.confirm(false);
    assert!(!is_starting(&bench));
    let failed = Report { problem: Some("no HAProxy".into()), ..Report::default() };
    bench.edge.on_message(AGENT, &failed.message());
    assert!(!is_starting(&bench));
}

#[test]
fn a_new_daemon_waits_for_an_instance_that_has_just_started() {
    let mut bench = Bench::new(State::Running);
    assert_eq!(bench.turn(300), (Route::Joining, true));
    bench.confirm(true);
    assert_eq!(bench.turn(1).0, Route::Joining);
    bench.confirm(false);
    assert_eq!(bench.turn(1).0, Route::In);
}

#[test]
fn an_instance_is_good_only_when_the_router_has_reached_it() {
    let mut bench = Bench::new(State::Staging);
    bench.turn(0);
    bench.confirm(false);
    assert_eq!(bench.turn(60_000), (Route::Joining, false));
    bench.set_state(State::Running);
    assert_eq!([bench.turn(1), bench.turn(1)], [(Route::Joining, true), (Route::Joining, false)]);
    bench.confirm(true);
    assert_eq!(bench.turn(1).0, Route::Joining);
    bench.confirm(false);
    assert_eq!(bench.turn(1).0, Route::In);
}

#[test]
fn an_instance_is_killed_only_after_its_requests_or_the_time_limits() {
    let mut bench = Bench::withdrawn();
    bench.confirm(true);
    assert_eq!(bench.turn(1).0, Route::Leaving);
    bench.confirm(false);
    assert_eq!(bench.turn(1).0, Route::Out);

    let mut bench = Bench::withdrawn();
    bench.confirm(true);
    assert_eq!([1, DRAIN_MS - 1, 1].map(|ms| bench.turn(ms).0), [Route::Leaving, Route::Leaving, Route::Out]);

    let mut bench = Bench::withdrawn();
    bench.now += 60_000;
    bench.edge.on_synced(&[], &[], bench.now);
    bench.add_confirming_router();
    assert_eq!([CONFIRM_MS - 1, 1].map(|ms| bench.turn(ms).0), [Route::Leaving, Route::Out]);
}

#[test]
fn problems_of_a_router_are_shown_for_the_service() {
    let mut bench = Bench::new(State::Running);
    bench.turn(0);
    let closed_ports = [(443, "in use".to_owned()), (19_999, "of another service".to_owned())].into();
    let channel = Some(crate::router::Channel::new(80));
    bench
        .edge
        .on_message(AGENT, &Report { serving: true, closed_ports, channel, ..Report::default() }.message());
    let (status, id) = (bench.edge.status(&bench.actual, bench.now), &bench.instance.service);
    assert_eq!(status.problems(id), ["edge proxy on n1: cannot listen on port 443: in use"]);
    let endpoints = status.endpoints(id);
    assert_eq!(
        endpoints.iter().map(|at| (at.protocol.as_str(), at.healthy)).collect::<Vec<_>>(),
        [("http", true), ("https", false), ("http", true)]
    );

    bench.actual.observe(Cluster::default());
    assert!(bench.edge.status(&bench.actual, bench.now).problems(id)[0].contains("proffer join --public"));
}

#[test]
fn an_executor_without_a_router_is_shut_down() {
    let mut bench = Bench::new(State::Running);
    bench.edge.on_task(&router(TaskState::Killed), bench.now);
    // At the end of its task, and again while its ports are not offered.
    for (after_ms, expected) in [(0, true), (1, false), (CONFIRM_MS, true), (1, false), (BACKOFF_MS, true)] {
        bench.turn(after_ms);
        assert_eq!(bench.calls.iter().any(|call| matches!(call, Call::ShutDown { agent: AGENT })), expected);
    }
}

#[test]
fn an_instance_that_was_ready_once_is_still_ready_for_the_next_daemon() {
    use proffer_types::checks::{CheckKind, CheckResult};
    let bench = Bench::new(State::Running);
    for first_success_ms in [None, Some(1)] {
        let mut view = router(TaskState::Running);
        let task = &bench.actual.instance(&bench.instance).unwrap().tasks[0];
        (view.task, view.status.ready) = (TaskId::new(&task.id.to_string()).unwrap(), Some(false));
        view.status.set_checks(&[CheckResult {
            kind: CheckKind::Readiness,
            first_success_ms,
            ..CheckResult::default()
        }]);
        let mut tasks = crate::tasks::Tasks::new(1, proffer_types::CellTag::default());
        tasks.restore(&bench.desired, &[view], &[], bench.now);
        assert_eq!(
            tasks.actual.instance(&bench.instance).unwrap().tasks[0].was_ready,
            first_success_ms.is_some()
        );
    }
}

#[test]
fn a_silent_router_is_waited_for_only_while_no_other_confirms() {
    let mut bench = Bench::withdrawn();
    bench.edge.on_task(&router(TaskState::Unreachable), bench.now);
    assert_eq!(bench.turn(600_000).0, Route::Leaving);
    assert_eq!(bench.actual.awaited_proxies.get(&bench.instance.service), Some(&AGENT));
    bench.add_confirming_router();
    assert_eq!(bench.turn(1).0, Route::Out);
}

#[test]
fn a_silent_instance_is_routed_only_if_it_is_the_last() {
    let mut bench = Bench::new(State::Running);
    let agent = bench.actual.agent(AGENT).unwrap().clone();
    bench.actual.set_agent(Agent { id: AgentId(8), address: "10.0.0.2".into(), ..agent.clone() });
    bench.actual.set_agent(Agent { contact: proffer_types::agent::Contact::Suspect, ..agent });
    let servers = |bench: &mut Bench| {
        bench.turn(1);
        Vec::from_iter(bench.edge.table.routes[0].servers.values().map(ToString::to_string))
    };
    assert_eq!(servers(&mut bench), ["10.0.0.1:31000"]);
    let instance = InstanceId { uuid: bench.instance.uuid + 1, ..bench.instance.clone() };
    let task = proffer_deployments::TaskId { instance, container: None, attempt: 1 };
    bench.actual.update(Status {
        ports: Some(vec![31_001]),
        ..Status::new(task, AgentId(8), State::Running, bench.now)
    });
    assert_eq!(servers(&mut bench), ["10.0.0.2:31001"]);
}

#[test]
fn open_requests_get_the_timeout_of_their_route() {
    for (timeout_ms, limit_ms) in [(60_000, 60_000), (3_600_000, DRAIN_MAX_MS)] {
        let mut bench = Bench::withdrawn();
        Arc::make_mut(&mut bench.edge.routes).routes[0].behaviour.timeout_ms = Some(timeout_ms);
        bench.confirm(true);
        assert_eq!(
            [1, limit_ms - 1, 1].map(|ms| bench.turn(ms).0),
            [Route::Leaving, Route::Leaving, Route::Out]
        );
    }
}

#[test]
fn a_router_leaves_a_draining_agent_once_another_one_serves() {
    let mut bench = Bench::new(State::Running);
    bench.add_confirming_router();
    bench.actual.set_agent(Agent { id: AgentId(8), draining: true, ..Agent::default() });
    for expected in [false, true] {
        bench.turn(1);
        assert_eq!(bench.calls.iter().any(|call| matches!(call, Call::Kill(..))), expected);
        bench.confirm(false);
    }
}

#[test]
fn the_only_router_leaves_a_draining_agent_last() {
    let mut bench = Bench::new(State::Running);
    bench.actual.forget(&bench.instance);
    for (drain_stage, expected) in [(DrainStage::Others, false), (DrainStage::Packages, true)] {
        bench.actual.set_agent(Agent {
            draining: true,
            drain_stage,
            ..bench.actual.agent(AGENT).unwrap().clone()
        });
        assert_eq!(bench.edge.vacated(&bench.actual) == [AGENT], expected);
    }
}

#[test]
fn a_route_may_be_withdrawn_on_purpose_but_not_by_a_typo() {
    let mut bench = Bench::new(State::Running);
    bench.turn(DRAIN_MS);
    for (group, label, is_refused) in [
        ("external", "HAPROXY_0_VHOST", false),
        ("internal", "HAPROXY_0_VHOST", false),
        ("external2", "HAPROXY_0_VHOST", false),
        ("extrenal", "HAPROXY_0_VHOST", true),
        ("external", "HAPROXY_O_VHOST", true),
    ] {
        let app = json!({"id": "/web", "cmd": "x", "labels": {"HAPROXY_GROUP": group, label: "b.com"}});
        let mut edit = bench.desired.edit(bench.now);
        edit.put(parse_app(&app, &PathId::root()).unwrap().0);
        let status = bench.edge.status(&bench.actual, bench.now);
        assert_eq!(
            status.preview(&edit.finish().unwrap(), &bench.desired, &bench.actual).1.is_some(),
            is_refused
        );
    }
}

#[test]
fn other_teams_get_no_port_that_a_silent_router_still_knows() {
    let offered = |bench: &Bench, role: &str| {
        let mut offer = Offer {
            id: proffer_types::OfferId::default(),
            agent: AGENT,
            role: Role::new(role).unwrap(),
            resources: proffer_types::Resources::parse("ports:[31000-31001]").unwrap(),
            hostname: "n1".into(),
            attributes: [].into(),
            unavailability: None,
        };
        bench.edge.withhold_ports(&mut offer);
        Vec::from_iter(offer.resources.ports().values())
    };
    let mut bench = Bench::withdrawn();
    let own = bench.desired.tree().services().values().next().unwrap().spec.role().to_owned();
    bench.add_confirming_router();
    assert_eq!(bench.turn(CONFIRM_MS).0, Route::Out);
    assert_eq!([offered(&bench, "other"), offered(&bench, &own)], [vec![31_001], vec![31_000, 31_001]]);
    bench.confirm(false);
    bench.turn(1);
    assert_eq!(offered(&bench, "other"), [31_000, 31_001]);
}

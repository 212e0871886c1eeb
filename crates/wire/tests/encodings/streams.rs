//! The messages that masters exchange with agents and send to frameworks.

use std::sync::Arc;
use std::time::Duration;

use proffer_types::command::{Answer, Held, Refusal};
use proffer_types::event::{
    AgentOrder, AgentRefusal, AgentReport, DataAction, Group, Hello, LaunchKind, StreamEnd, Update,
};
use proffer_types::record::{LaunchOrder, Status, TaskSpec};
use proffer_types::{
    AgentId, AgentInfo, AttributeValue, BootId, ClusterId, Epoch, ExecutorId, FrameworkId, LaunchId, Offer,
    Reason, RequestId, Resources, Role, SessionId, Source, TaskId, TaskState, Unavailability,
};
use proffer_wire::messages::{self, Event, Subscribed};
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::{from_proto, to_proto};

use crate::calls::{offer, spec};

fn a_status(state: TaskState) -> Status {
    Status { exit_code: Some(0), message: "m".into(), ..Status::new(state, Reason::None, Source::Task) }
}

pub(crate) fn order(spec: Arc<TaskSpec>) -> LaunchOrder {
    LaunchOrder {
        assignment: None,
        agent_seq: 1,
        launch: LaunchId(5),
        framework: FrameworkId(6),
        task_id: TaskId::new("t").unwrap(),
        role: Role::star(),
        resources: spec.resources.clone(),
        spec,
        framework_user: String::new(),
        env: [("X".to_owned(), "1".to_owned())].into(),
        array: Some((3, 4)),
        group: None,
        kind: LaunchKind::Task,
    }
}

#[test]
fn agents_and_masters_understand_each_other() {
    let info = AgentInfo {
        hostname: "h".into(),
        resources: Resources::parse("cpus:4;cpus(eng):2;mem:8GiB;ports:[31000-32000]").unwrap(),
        address: Some([10, 0, 0, 4].into()),
        attributes: [
            ("rack".to_owned(), AttributeValue::Text("r1".into())),
            ("n".to_owned(), AttributeValue::Milli(-5)),
        ]
        .into(),
        features: ["x".to_owned()].into(),
        isolation: "linux".into(),
        version: "0.1.0".into(),
        ..AgentInfo::default()
    };
    let hello = Hello {
        agent: Some(AgentId(2)),
        instance: RequestId(1 << 100),
        info,
        boot_id: BootId(77),
        last_seq: 4,
        digest: u64::MAX,
        epoch_seen: Epoch { generation: 1, term: 9 },
        cluster: Some(ClusterId([7; 16])),
    };
    let reports = vec![
        AgentReport::Hello(Box::new(hello)),
        AgentReport::Listing(vec![
            Held { launch: LaunchId(1), status: a_status(TaskState::Running) },
            Held { launch: LaunchId(3), status: a_status(TaskState::Finished) },
        ]),
        AgentReport::ListingPart(vec![Held { launch: LaunchId(1), status: a_status(TaskState::Running) }]),
        AgentReport::Status { launch: LaunchId(3), status: a_status(TaskState::Failed) },
        AgentReport::Pong { n: 5 },
        AgentReport::Revocable { cpus_milli: 1_500, memory_bytes: 1 << 30 },
        AgentReport::Cleaned(vec![LaunchId(3), LaunchId(1)]),
        AgentReport::Message { launch: LaunchId(3), data: vec![1, 2] },
    ];
    let epoch = Epoch { generation: 1, term: 9 };
    let message =
        from_proto::agent_message(to_proto::agent_message(Some(AgentId(2)), Some(epoch), &reports)).unwrap();
    assert_eq!((message.agent, message.epoch, message.reports), (Some(AgentId(2)), Some(epoch), reports));

    let launch = order(Arc::new(TaskSpec { user: "u".into(), ..spec() }));
    let welcome = AgentOrder::Welcome {
        agent: AgentId(2),
        cluster: ClusterId([7; 16]),
        ping_ms: 15_000,
        reattach_spread_ms: 10_000,
        last_seq: 9,
    };
    let open = AgentOrder::OpenData {
        ticket: [3; 16],
        principal: "p".into(),
        action: DataAction::WriteFiles,
        launch: LaunchId(5),
        expires_ms: 1_000,
    };
    let member = |launch_id, first| LaunchOrder {
        launch: LaunchId(launch_id),
        group: Some(Group { first: LaunchId(first), size: 2 }),
        ..launch.clone()
    };
    let orders = vec![
        welcome,
        AgentOrder::SendListing,
        AgentOrder::Launch(Box::new(launch.clone())),
        AgentOrder::LaunchGroup(vec![member(6, 6), member(7, 6)]),
        AgentOrder::LaunchGroup(vec![member(8, 8)]),
        AgentOrder::Launch(Box::new(LaunchOrder {
            kind: LaunchKind::Executor(ExecutorId::new("ex").unwrap()),
            ..launch.clone()
        })),
        AgentOrder::Launch(Box::new(LaunchOrder { kind: LaunchKind::TaskOf(LaunchId(4)), ..launch.clone() })),
        AgentOrder::Message { launch: LaunchId(4), data: vec![3] },
        AgentOrder::Kill { agent_seq: 2, launch: LaunchId(5), grace_ms: 0, reason: Reason::KilledByOperator },
        AgentOrder::Confirm { launch: LaunchId(5), task_seq: 3 },
        AgentOrder::Forget { launch: LaunchId(5) },
        AgentOrder::Ping { n: 4 },
        open,
        AgentOrder::Refused(AgentRefusal::WrongCluster),
        AgentOrder::Refused(AgentRefusal::Duplicate { host: "node-a".into() }),
    ];
    let items = orders.iter().flat_map(to_proto::agent_order).collect();
    assert_eq!(from_proto::master_message(to_proto::master_message(epoch, items)), Ok((epoch, orders)));

    // The framework's user stands in for a spec without one.
    let order = LaunchOrder { spec: Arc::new(spec()), framework_user: "fw".into(), ..launch };
    let items = to_proto::agent_order(&AgentOrder::Launch(Box::new(order)));
    let (_, orders) = from_proto::master_message(to_proto::master_message(epoch, items)).unwrap();
    assert!(matches!(&orders[0], AgentOrder::Launch(order) if order.spec.user == "fw"));
}

#[test]
fn frameworks_hear_what_is_told() {
    let info = AgentInfo { hostname: "h".into(), ..AgentInfo::default() };
    let given = Offer {
        allotment: None,
        id: offer(1),
        framework: FrameworkId(7),
        role: Role::star(),
        agent: AgentId(2),
        resources: spec().resources,
        unavailability: Some(Unavailability { begins_in_ms: 5_000, begins_wall_ms: 9, length_ms: None }),
    };
    let first = Subscribed {
        framework: FrameworkId(7),
        session: SessionId(8),
        heartbeat_ms: 15_000,
        cluster: ClusterId([7; 16]),
        epoch: Epoch { generation: 0, term: 3 },
        last_seq: 2,
    };
    let update = Update {
        launch: Some(LaunchId(5)),
        task_id: TaskId::new("t").unwrap(),
        agent: AgentId(2),
        status: Some(a_status(TaskState::Finished)),
        acknowledge: true,
    };
    let executor = ExecutorId::new("ex").unwrap();
    let unknown = Update { launch: None, status: None, acknowledge: false, ..update.clone() };
    let events = vec![
        to_proto::subscribed(&first),
        to_proto::snapshot(vec![]),
        to_proto::snapshot_end(4, Vec::new()),
        pb::Event {
            event: Some(pb::event::Event::Offers(pb::Offers {
                offers: vec![to_proto::offer(&given, &info)],
            })),
        },
        to_proto::rescind(&[offer(1)]),
        to_proto::update(&update),
        to_proto::update(&unknown),
        to_proto::failure(AgentId(2), true),
        to_proto::error(StreamEnd::Resync),
        to_proto::heartbeat(9),
        pb::Event { event: None },
        to_proto::executor_ended(AgentId(2), &executor, &a_status(TaskState::Failed)),
        to_proto::message(AgentId(2), &executor, vec![1, 2]),
        to_proto::agent_unavailability(AgentId(2), given.unavailability),
        to_proto::agent_unavailability(AgentId(2), None),
    ];
    let told = from_proto::events(pb::Events { events }).unwrap();
    assert_eq!(told[0], Event::Subscribed(first));
    assert_eq!(told[2], Event::SnapshotEnd { index: 4 });
    assert!(
        matches!(&told[3], Event::Offers(o) if o[0].resources == given.resources && o[0].hostname == "h")
    );
    assert_eq!(told[4], Event::Rescind(vec![offer(1)]));
    assert_eq!(told[5], Event::Update(update));
    assert_eq!(told[6], Event::Update(unknown));
    assert_eq!(told[7], Event::Failure { agent: AgentId(2), removed: true });
    assert!(matches!(&told[8], Event::Error { end: Some(StreamEnd::Resync), .. }));
    assert_eq!((&told[9], &told[10]), (&Event::Heartbeat { index: 9 }, &Event::Other));
    let status = Box::new(a_status(TaskState::Failed));
    assert_eq!(told[11], Event::ExecutorEnded { agent: AgentId(2), executor: executor.clone(), status });
    assert_eq!(told[12], Event::Message { agent: AgentId(2), executor, data: vec![1, 2].into() });
    let planned = Some(messages::Unavailability { begins_in: Duration::from_secs(5), length: None });
    assert!(matches!(&told[3], Event::Offers(offers) if offers[0].unavailability == planned));
    assert_eq!(told[13], Event::AgentUnavailability { agent: AgentId(2), unavailability: planned });
    assert_eq!(told[14], Event::AgentUnavailability { agent: AgentId(2), unavailability: None });
}

#[test]
fn outcomes_line_up_with_the_tasks() {
    let answer = Answer {
        index: 3,
        content: 0,
        first_launch: LaunchId(100),
        // The third is that of a conversion, which uses no launch id.
        outcomes: vec![None, Some(Refusal::TaskIdInUse), None, None, None],
        rejected: None,
    };
    let accepted = from_proto::accept_response(to_proto::accept_response(&answer, &[vec![2, 0], vec![2]]));
    let ids: Vec<_> =
        accepted.parts.iter().flatten().flatten().map(|task| task.as_ref().ok().copied()).collect();
    assert_eq!(ids, [Some(LaunchId(100)), None, Some(LaunchId(101)), Some(LaunchId(102))]);
    assert_eq!(accepted.parts[0][0][1].as_ref().unwrap_err().code, "TASK_ID_IN_USE");
    assert_eq!(accepted.parts.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1]);
}

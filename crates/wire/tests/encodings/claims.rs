//! Reservations and volumes in calls, events, agents' messages, the log and snapshots.

use std::sync::Arc;

use proffer_types::call::{AcceptCallPart, Call};
use proffer_types::claim::{ClaimOrder, Claims, Conversion, Move, MoveStep, Reservation};
use proffer_types::command::{
    AcceptPart, AdminId, Answer, CallId, Command, Entry, Launch, Operation, Refusal,
};
use proffer_types::event::{AgentOrder, AgentReport};
use proffer_types::level::KNOWN;
use proffer_types::record::TaskSpec;
use proffer_types::snapshot::{Meta, Segment};
use proffer_types::volume::{
    Labels, Mount, NewVolume, PersistentVolume, VolumeCondition, VolumeInfo, VolumeReport, VolumeState,
};
use proffer_types::{
    Agent, AgentId, AgentInfo, AgentService, AgentState, Attribution, Caller, ClusterTime, Epoch,
    FrameworkId, LaunchId, Offer, OfferId, Resources, SessionId, TaskId, TaskLaunch, VolumeName,
};
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::{from_proto, to_proto};

fn name() -> VolumeName {
    "eng/db/pg".parse().unwrap()
}

fn labels() -> Labels {
    [("for".to_owned(), "pg".to_owned())].into()
}

fn r(text: &str) -> Resources {
    Resources::parse(text).unwrap()
}

/// A static reservation, refined for a sub-role, then labelled.
fn reserved() -> Resources {
    let refined = r("cpus(eng):1;mem(eng):1GiB").reserve(name().role(), &Labels::new()).unwrap();
    refined.reserve(name().role(), &labels()).unwrap()
}

fn new_volume() -> NewVolume {
    NewVolume { name: name(), bytes: 1 << 30, shared: true, labels: labels() }
}

fn volume() -> PersistentVolume {
    PersistentVolume {
        info: VolumeInfo {
            name: name(),
            uid: 9,
            bytes: 1 << 30,
            disk: "ssd".into(),
            shared: true,
            labels: labels(),
        },
        agent: AgentId(3),
        state: VolumeState::Ready,
        reservation: Attribution::of_disk("ssd").reserve(name().role(), &Labels::new()).unwrap(),
        owns_reservation: true,
        creator: Some(FrameworkId(4)),
        created_wall_ms: 5,
    }
}

fn operations(path: &str) -> Vec<Operation> {
    let mut spec = TaskSpec { argv: vec!["true".into()], resources: reserved(), ..TaskSpec::default() };
    spec.container.persistent = vec![Mount { volume: name(), path: path.into(), writable: true }];
    spec.needs = spec.implied_needs().map(str::to_owned).collect();
    let task =
        TaskLaunch { task_id: TaskId::new("t").unwrap(), name: String::new(), env: [].into(), array: None };
    vec![
        Operation::Convert(Conversion::Reserve { resources: r("cpus:1;ports:[1-2]"), labels: labels() }),
        Operation::Convert(Conversion::Create { volume: new_volume(), from: Attribution::of_disk("ssd") }),
        Operation::Launch(Launch { spec: Arc::new(spec), tasks: vec![Ok(task)] }),
        Operation::Convert(Conversion::Grow { name: name(), bytes: u64::MAX }),
        Operation::Convert(Conversion::Destroy { name: name() }),
        Operation::Convert(Conversion::Unreserve { resources: reserved() }),
    ]
}

fn request(operations: Vec<Operation>) -> (Vec<AcceptCallPart>, pb::AcceptRequest) {
    let call = CallId { framework: FrameworkId(1), session: SessionId(2), ..CallId::default() };
    let parts = vec![AcceptCallPart { offers: vec![OfferId::default()], operations }];
    let request = to_proto::accept(&call, false, &parts, None);
    (parts, request)
}

#[test]
fn an_accept_keeps_its_operations_and_their_outcomes_in_order() {
    let (sent, request) = request(operations("data"));
    let Ok(Call::Accept { parts, .. }) = from_proto::accept(request) else { panic!("refused") };
    assert_eq!(parts, sent);
    let outcomes = vec![None, None, None, Some(Refusal::InUse), None, None];
    let answer = Answer { index: 1, content: 0, first_launch: LaunchId(7), outcomes, rejected: None };
    let accepted = from_proto::accept_response(to_proto::accept_response(&answer, &to_proto::shape(&parts)));
    let said = |results: &Vec<Result<LaunchId, proffer_wire::messages::TaskRefused>>| {
        results
            .first()
            .map(|result| result.clone().map_or_else(|why| why.code, |launch| launch.0.to_string()))
    };
    let said: Vec<_> = accepted.parts[0].iter().map(|results| said(results).unwrap_or_default()).collect();
    assert_eq!(said, ["", "", "7", "IN_USE", "", ""]);
}

#[test]
fn bad_names_paths_and_too_many_operations_are_refused() {
    let refusal = |request| from_proto::accept(request).unwrap_err().to_string();
    for path in ["../data", "a/../../b", "", "/", "/proc/x"] {
        assert!(refusal(request(operations(path)).1).contains("persistent[0].path"), "{path}");
    }
    let destroy = Operation::Convert(Conversion::Destroy { name: name() });
    for text in ["db/..", "db/../pg", "pg", "*/pg"] {
        use proffer_wire::common::v1::{Conversion, conversion};
        let (_, mut request) = request(vec![destroy.clone()]);
        let conversion = Some(conversion::Conversion::Destroy(conversion::Destroy { name: text.into() }));
        request.parts[0].operations[0].operation =
            Some(pb::operation::Operation::Convert(Conversion { conversion }));
        assert!(refusal(request).contains("convert.destroy.name"), "{text}");
    }
    assert!(refusal(request(vec![destroy; 1_001]).1).contains("more than 1000 operations"));
}

#[test]
fn older_frameworks_see_only_what_they_can_use() {
    let mut resources = r("cpus:1;cpus(eng):2");
    for more in [reserved(), volume().resources(), Resources::extra_disk("ssd", 1)] {
        resources.add(&more).unwrap();
    }
    let (id, framework, agent, role) =
        (OfferId::default(), FrameworkId(1), AgentId(3), name().role().clone());
    let offer = Offer { id, framework, role, agent, resources, unavailability: None, allotment: None };
    let sent = to_proto::offer(&offer, &AgentInfo::default());
    assert_eq!(sent.resources, to_proto::resources(&r("cpus:1;cpus(eng):2")));
    assert_eq!(sent.claimed.len(), 4);
}

#[test]
fn records_and_reports_come_back_as_they_were() {
    let order = AgentOrder::Volumes(vec![volume().record().unwrap()]);
    let message = to_proto::master_message(Epoch::default(), to_proto::agent_order(&order));
    assert_eq!(from_proto::master_message(message).unwrap().1, [order]);
    let (info, condition) = (volume().info, VolumeCondition::Failed);
    let report =
        VolumeReport { info, condition, used_bytes: Some(0), enforced: true, problem: "full".into() };
    let read = |count| {
        let reports = [AgentReport::Volumes(vec![report.clone(); count])];
        from_proto::agent_message(to_proto::agent_message(None, None, &reports))
            .map(|read| read.reports == reports)
    };
    assert!(read(0).unwrap() && read(512).unwrap() && read(513).is_err());
}

#[test]
fn commands_and_segments_come_back_as_they_were() {
    let (agent, role, resources) = (AgentId(3), name().role().clone(), r("cpus(eng):1"));
    let orders = [
        ClaimOrder::Reserve { agent, role: role.clone(), resources, labels: labels() },
        ClaimOrder::Unreserve { agent, role: role.clone(), resources: r(""), labels: labels() },
        ClaimOrder::Create {
            volume: new_volume(),
            agent: Some(agent),
            disk: Some(String::new()),
            restore: true,
        },
        ClaimOrder::Grow { name: name(), bytes: 5 },
        ClaimOrder::Destroy { name: name(), agent: None },
        ClaimOrder::Adopt { name: name(), agent: Some(agent) },
        ClaimOrder::Move {
            name: name(),
            step: MoveStep::Start { to: agent, disk: Some("ssd".into()), force: true },
        },
        ClaimOrder::Move { name: name(), step: MoveStep::Renew(3) },
        ClaimOrder::Move { name: name(), step: MoveStep::Commit(3) },
        ClaimOrder::Move { name: name(), step: MoveStep::Cancel(Some(3)) },
    ];
    let offered = reserved().checked_add(&volume().resources()).unwrap();
    let parts = vec![AcceptPart { agent, role, offered: offered.clone(), operations: operations("data") }];
    let others = [
        Command::Accept { call: CallId::default(), atomic: true, parts },
        Command::ReportVolumes {
            agent,
            attachment: 2,
            volumes: vec![(volume().info, VolumeCondition::Ready)],
        },
    ];
    for command in
        orders.map(|order| Command::Claim { call: AdminId::default(), order }).into_iter().chain(others)
    {
        let entry = Entry { term: 1, time: ClusterTime(2), wall_ms: 3, caller: Caller::master(), command };
        assert_eq!(from_proto::entry(&to_proto::entry(&entry, KNOWN)), Ok(entry));
    }
    let entry = reserved().entries()[0].clone();
    let reservation = Reservation { quantities: entry.quantities, creator: Some(FrameworkId(4)) };
    let claims = Claims {
        reservations: [(entry.attribution, reservation)].into(),
        volumes: vec![volume()],
        unreported: true,
        incoming: vec![Move {
            copy: volume(),
            source_uid: 5,
            expires: ClusterTime(6),
            cpus_milli: 7,
            mem_bytes: 8,
        }],
        first_uids: [(9, 10)].into(),
    };
    let record = Agent {
        id: agent,
        info: AgentInfo::default(),
        instance: Default::default(),
        boot_id: Default::default(),
        state: AgentState::Reachable,
        last_seq: 0,
        used: offered,
        attachment: 0,
        registered_at: ClusterTime(0),
        registered_wall_ms: 0,
        contact: proffer_types::agent::Contact::Missing,
        service: AgentService::Active,
        windows: Vec::new(),
        claims: claims.into(),
    };
    let meta = Meta { recovered_at: Some(ClusterTime(0)), ..Meta::default() };
    for segment in [Segment::Meta(meta), Segment::Agents(vec![record]), Segment::LostVolumes(vec![volume()])]
    {
        assert_eq!(from_proto::segment(&to_proto::segment(&segment, KNOWN)), Ok(segment));
    }
}

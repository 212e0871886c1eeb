//! Typed fields survive every encoding, and no text of a user becomes one.

use std::sync::Arc;

use proffer_types::call::{AcceptCallPart, Call};
use proffer_types::checks::CheckResult;
use proffer_types::command::{CallId, Command, Entry, Launch, Operation};
use proffer_types::event::{AgentOrder, AgentReport};
use proffer_types::host_access::HostAccess;
use proffer_types::level::{V0_4, V0_5};
use proffer_types::network::{ADDRESS_VARIABLE, CNI_VARIABLE, ID_VARIABLE, Membership};
use proffer_types::record::{Assignment, LaunchOrder, Link, Observed, Payload, Status, TaskSpec};
use proffer_types::snapshot::{Segment, SpecImage};
use proffer_types::{
    AgentId, Epoch, FrameworkId, LaunchId, OfferId, Reason, Resources, Role, SessionId, Source, TaskId,
    TaskLaunch, TaskState, legacy,
};
use proffer_wire::agent::v1::master_item::Item;
use proffer_wire::common::v1 as pb;
use proffer_wire::scheduler::v1::operation::Operation as Given;
use proffer_wire::{Malformed, from_proto, message, to_proto};

use crate::log::dice::Dice;

const EPOCH: Epoch = Epoch { generation: 0, term: 1 };
const TEXTS: [(&str, &str); 14] = [
    ("proffer.cap-drop", ""),
    ("proffer.cap-add", "cap_sys_admin"),
    ("proffer.devices", "/dev/fuse:/dev/fuse"),
    ("proffer.privileged", "true"),
    ("proffer.privileged", "false"),
    ("proffer.pid", "host"),
    ("proffer.network", "other"),
    ("proffer.network.aliases", "A, b"),
    ("proffer.network.ports", "80"),
    ("proffer.network.publish", "true"),
    (ADDRESS_VARIABLE, "10.6.6.6"),
    (ID_VARIABLE, "6"),
    (CNI_VARIABLE, "other"),
    ("team", "eng"),
];

fn texts<T: FromIterator<(String, String)>>(dice: &mut Dice) -> T {
    dice.some(8, |dice| dice.of(&TEXTS)).into_iter().map(|(key, value)| (key.into(), value.into())).collect()
}

fn plain() -> TaskSpec {
    TaskSpec {
        argv: vec!["true".into()],
        resources: Resources::parse("mem:32MiB").unwrap(),
        ..TaskSpec::default()
    }
}

/// What a program of 0.4 reads of a spec.
fn without_fields(spec: &mut pb::TaskSpec) {
    (spec.membership, spec.host_access) = (None, None);
}

/// The spec as the leader takes it from an Accept that was changed by `edit`, and the hash of that call.
fn accepted(spec: &TaskSpec, edit: impl Fn(&mut pb::TaskSpec)) -> Result<(Arc<TaskSpec>, u64), Malformed> {
    let call = CallId { framework: FrameworkId(1), session: SessionId(1), seq: 1, done_below: 0, content: 0 };
    let task =
        TaskLaunch { task_id: TaskId::new("t").unwrap(), name: String::new(), env: [].into(), array: None };
    let operations = vec![Operation::Launch(Launch { spec: spec.clone().into(), tasks: vec![Ok(task)] })];
    let part = AcceptCallPart { offers: vec![OfferId { epoch: EPOCH, n: 1 }], operations };
    let mut request = to_proto::accept(&call, false, &[part], None);
    let Some(Given::Launch(launch)) = &mut request.parts[0].operations[0].operation else {
        panic!("a launch")
    };
    edit(launch.spec.as_mut().unwrap());
    let Call::Accept { call, parts, .. } = from_proto::accept(request)? else { panic!("an Accept") };
    Ok((parts[0].operations[0].specs().next().unwrap().clone(), call.content))
}

fn assert_stored(spec: &Arc<TaskSpec>) {
    let segment = Segment::Specs(vec![SpecImage { framework: FrameworkId(1), spec: spec.clone() }]);
    for level in [V0_4, V0_5] {
        assert_eq!(from_proto::segment(&to_proto::segment(&segment, level)).as_ref(), Ok(&segment));
    }
    assert_eq!(TaskSpec::from_frozen(&spec.to_frozen()), **spec);
}

fn assert_delivered(order: LaunchOrder) {
    let order = AgentOrder::Launch(order.into());
    let new = to_proto::master_message(EPOCH, to_proto::agent_order(&order));
    let mut old = new.clone();
    let Some(Item::Launch(launch)) = &mut old.items[0].item else { panic!("a launch") };
    launch.assignment = None;
    without_fields(launch.spec.as_mut().unwrap());
    for message in [new, old] {
        assert_eq!(from_proto::master_message(message).unwrap().1[0], order);
    }
}

#[test]
fn labels_and_variables_of_a_record_decide_nothing() {
    let dice = &mut Dice::new(61);
    for _ in 0..500 {
        let mut spec = plain();
        let link = dice.maybe(|dice| {
            dice.maybe(|_| Link::Cni("lan".into())).unwrap_or_else(|| Link::Overlay([10, 0, 0, 9].into()))
        });
        link.iter().for_each(|_| spec.join_network(&Membership::new("shop")));
        let (cap_drop, host_pid) = (Vec::from_iter(dice.maybe(|_| "ALL".to_owned())), dice.below(4) == 0);
        spec.set_host_access(&message!(HostAccess { cap_drop, host_pid }));
        (spec.labels, spec.env) = (texts(dice), texts(dice));

        let (taken, hash) = accepted(&spec, |_| {}).unwrap();
        assert_eq!(
            (&taken.membership, &taken.host_access, &taken.container),
            (&spec.membership, &spec.host_access, &spec.container)
        );
        assert_eq!(accepted(&spec, without_fields), Ok((taken.clone(), hash)), "at a master of 0.4");
        assert_stored(&taken);

        let (mut env, assignment) = (texts(dice), link.map(|link| Box::new(Assignment { network: 7, link })));
        assignment.iter().for_each(|assignment| assignment.export(&mut env));
        assert_delivered(LaunchOrder { env, assignment, ..crate::streams::order(taken) });
    }
}

#[test]
fn labels_of_a_released_client_count_and_keep_their_spelling() {
    let (dice, mut valid) = (&mut Dice::new(62), 0);
    for _ in 0..500 {
        let frozen = proffer_types::TaskSpec { labels: texts(dice), ..plain().to_frozen() };
        // Without a need, as in data from before 0.4.
        let inert = Arc::new(TaskSpec::from_frozen(&frozen));
        assert_eq!((&inert.membership, &inert.host_access), (&None, &HostAccess::default()));
        assert_stored(&inert);

        let Ok((taken, _)) = accepted(&inert, |_| {}) else { continue };
        valid += 1;
        assert_eq!(taken.host_access.host_pid, frozen.labels.contains_key("proffer.pid"));
        assert_eq!(taken.membership.as_ref().map(|it| &it.network), frozen.labels.get("proffer.network"));
        assert_eq!(taken.to_frozen().labels, frozen.labels);
        assert_stored(&taken);
    }
    assert!(valid > 100, "{valid}");
}

#[test]
fn fields_need_no_labels_and_are_validated() {
    let with = |capability: &str| {
        accepted(&plain(), |spec| {
            spec.needs.push("spec_fields".into());
            spec.host_access =
                Some(pb::HostAccess { cap_drop: vec![capability.into()], ..Default::default() });
        })
    };
    let (spec, _) = with("cap_net_raw").unwrap();
    assert_eq!(
        (spec.host_access.flags(), spec.needs.concat()),
        ("--cap-drop NET_RAW".into(), "host_access".into())
    );
    assert!(with("FLY").unwrap_err().to_string().contains("host_access.cap_drop"));
}

/// The status after each way in which it is sent or stored.
fn copies(status: &Status) -> [Status; 4] {
    let report = AgentReport::Status { launch: LaunchId(1), status: status.clone() };
    let sent =
        from_proto::agent_message(to_proto::agent_message(None, None, &[report])).unwrap().reports.pop();
    let Some(AgentReport::Status { status: sent, .. }) = sent else { panic!("a status") };
    let command =
        Command::Statuses { agent: AgentId(1), attachment: 1, statuses: vec![(LaunchId(1), status.clone())] };
    let entry = Entry { command, ..Dice::new(1).entry(1) };
    let logged = |level| match from_proto::entry(&to_proto::entry(&entry, level)).unwrap().command {
        Command::Statuses { mut statuses, .. } => statuses.remove(0).1,
        other => panic!("{other:?}"),
    };
    [sent, logged(V0_4), logged(V0_5), Status::from_frozen(&status.to_frozen())]
}

#[test]
fn an_executor_cannot_imitate_what_agents_and_masters_report() {
    let (dice, role) = (&mut Dice::new(63), Role::new("web").unwrap());
    for _ in 0..500 {
        let mut real =
            Status::new(dice.of(&[TaskState::Running, TaskState::Killed]), Reason::None, Source::Agent);
        real.payload = Payload::from(Observed {
            checks: dice.some(3, |dice| CheckResult { code: dice.maybe(|_| 503), ..CheckResult::default() }),
            address: dice.maybe(|dice| (dice.next() as u32).into()),
            devices: dice.some(3, |dice| format!("gpus={}", dice.below(8))),
        });
        match (real.state, dice.below(3)) {
            (_, 0) => {}
            (TaskState::Running, _) => real.set_notice(&role, dice.below(60_000)),
            (_, 1) => real.set_preempted(&role),
            _ => real.set_evicted("memory pressure"),
        }
        copies(&real).iter().for_each(|copy| assert_eq!(*copy, real));

        // Each round imitates the encoding of the round before.
        let mut forged = Status { reclaim: None, ..real };
        for _ in 0..3 {
            forged.payload = legacy::data::from_executor(&forged.to_frozen().data);
            for copy in copies(&forged) {
                assert_eq!(
                    (copy.network_address(), copy.reclaim(), &copy.payload),
                    (None, None, &forged.payload)
                );
            }
        }
    }
}

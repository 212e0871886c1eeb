use proffer_raft::{Entry as LogEntry, RoleChange};
use proffer_types::access::{AccessOrder, KeyId, NodeKind};
use proffer_types::command::{Command, Entry, Rejection};
use proffer_types::record::Rights;
use proffer_types::{AgentInfo, BootId, ClusterTime, FrameworkInfo, RequestId, Role as FrameworkRole, level};

use super::*;

/// A driver that leads a formed cluster. Its proposals are dropped.
pub(crate) fn leader() -> (Handle, Driver) {
    let settings =
        MasterSettings { id: 1, advertise: "a:1".into(), masters: Vec::new(), broker: Settings::default() };
    let (handle, mut driver) = Driver::new(settings);
    let form = Entry {
        term: 1,
        time: ClusterTime(0),
        wall_ms: 0,
        caller: Caller::master(),
        command: Command::Form { cluster: ClusterId([7; 16]), masters: vec![(MasterId(1), "a:1".into())] },
    };
    let data = proffer_wire::log::encode_entry(&form, proffer_types::level::KNOWN);
    let now = driver.now();
    driver.on_raft(RaftEvent::Committed(vec![LogEntry { index: 1, term: 1, data, change: false }]), now);
    let role = RoleChange { term: 2, role: Role::Leader, leader: Some(1), gate_open: true };
    driver.on_raft(RaftEvent::Role(role), now);
    driver.perform();
    (handle, driver)
}

/// Anybody, on a cluster that asks nobody.
fn open() -> Sight {
    Sight::new(Caller::anonymous(), Rights::Open)
}

fn subscribe(connection: ConnectionId) -> Call {
    let info = FrameworkInfo { roles: vec![FrameworkRole::star()], ..FrameworkInfo::default() };
    let origin = RequestId(5);
    let (framework, session, suppressed) = (None, None, Vec::new());
    Call::Subscribe { connection, framework, session, origin, info, suppressed, last_seq: 0 }
}

/// The notice that a stream has ended can overtake a call that was made on it.
#[tokio::test]
async fn a_call_of_a_stream_that_is_gone_does_nothing() {
    let (handle, mut driver) = leader();
    for stays in [true, false] {
        let (connection, stream) = handle.open_framework();
        handle.tell(open(), subscribe(connection)).await.expect("room");
        let _stream = stays.then_some(stream);
        let ask = driver.inbox.asks.try_recv().expect("the call");
        for _ in 0..driver.inbox.notices.len() {
            let notice = driver.inbox.notices.try_recv().expect("a notice");
            driver.on_notice(notice);
        }
        driver.on_ask(ask);
        let proposed = driver.replica.take_outputs().iter().any(|o| matches!(o, Output::Propose { .. }));
        assert_eq!(proposed, stays);
    }
}

#[tokio::test]
async fn a_call_finds_its_stream() {
    let (handle, mut driver) = leader();
    let (connection, _stream) = handle.open_framework();
    handle.tell(open(), subscribe(connection)).await.expect("room");
    let ask = driver.inbox.asks.try_recv().expect("the call");
    driver.take(ask);
    assert!(driver.frameworks.contains_key(&connection));
}

/// An agent's session belongs to one epoch and must not continue in the next.
#[test]
fn no_stream_outlives_its_leadership() {
    let (handle, mut driver) = leader();
    let ((_, agent), (_, framework)) = (handle.open_agent(), handle.open_framework());
    while let Ok(notice) = driver.inbox.notices.try_recv() {
        driver.on_notice(notice);
    }
    let now = driver.now();
    let role = RoleChange { term: 3, role: Role::Follower, leader: None, gate_open: false };
    driver.on_raft(RaftEvent::Role(role), now);
    driver.perform();
    assert_eq!([agent.ended(), framework.ended()], [Some(StreamEnd::NotLeader); 2]);
}

#[test]
fn a_read_does_not_wait_for_ever() {
    let (_handle, mut driver) = leader();
    let mut read = |min_index| {
        let (reply, answer) = oneshot::channel();
        driver.on_ask(Ask::View { sight: open(), linearizable: false, min_index, reply });
        (driver.early.len(), answer)
    };
    let (waiting, mut answer) = read(1);
    assert_eq!((waiting, answer.try_recv().expect("an answer").is_ok()), (0, true));
    let (waiting, mut patient) = read(9);
    assert_eq!(waiting, 1);
    let (_, gone) = read(9);
    drop(gone);
    driver.end_reads(Instant::now());
    assert_eq!(driver.early.len(), 1);
    driver.end_reads(Instant::now() + READ_PATIENCE);
    assert!(matches!(patient.try_recv().expect("an answer"), Err(Refused::Invalid { .. })));
}

/// Its first answer may have been lost on the way.
#[test]
fn a_repeated_change_of_masters_has_the_answer_of_the_first() {
    let (_handle, mut driver) = leader();
    let call = AdminId { request: RequestId(9), time: ClusterTime(0) };
    let command = Command::RemoveMaster { call, master: MasterId(1) };
    let refused = Entry { term: 2, time: ClusterTime(0), wall_ms: 0, caller: Caller::anonymous(), command };
    let data = proffer_wire::log::encode_entry(&refused, proffer_types::level::KNOWN);
    let now = driver.now();
    driver.on_raft(RaftEvent::Committed(vec![LogEntry { index: 2, term: 2, data, change: false }]), now);
    let (reply, mut answer) = oneshot::channel();
    driver.on_ask(Ask::Masters { sight: open(), call, wish: Wish::Remove(MasterId(1)), reply });
    let answer = answer.try_recv().expect("an answer");
    assert!(matches!(answer, Err(Refused::Rejected(Rejection::LastMaster))), "{answer:?}");
}

/// Agents 1 and 10 have keys, and agent 2 has none: a ticket is good for one of them.
#[test]
fn a_ticket_is_redeemed_by_its_own_agent() {
    let (_handle, mut driver) = leader();
    let key = |n: u8| KeyId([n; 32]);
    let mut index = 1;
    let mut apply = |driver: &mut Driver, caller: Caller, command: Command| {
        index += 1;
        let entry = Entry { term: 2, time: ClusterTime(0), wall_ms: 0, caller, command };
        let data = proffer_wire::log::encode_entry(&entry, proffer_types::level::KNOWN);
        let now = driver.now();
        driver.on_raft(RaftEvent::Committed(vec![LogEntry { index, term: 2, data, change: false }]), now);
    };
    let call = |request| AdminId { request: RequestId(request), time: ClusterTime(0) };
    apply(&mut driver, Caller::master(), Command::Upgrade { call: call(1), level: level::ACCESS });
    let callers = [Caller::agent(key(1)), Caller::agent(key(10)), Caller::anonymous()];
    let mut agents = Vec::new();
    for (n, caller) in callers.iter().enumerate() {
        if let Some(key) = caller.key() {
            let order = AccessOrder::Admit {
                key,
                kind: NodeKind::Agent,
                name: "a".into(),
                token: None,
                master: None,
            };
            let command = Command::ChangeAccess { call: call(10 + n as u128), order };
            apply(&mut driver, Caller::master(), command);
        }
        let info = AgentInfo { hostname: format!("n{n}"), ..AgentInfo::default() };
        let command =
            Command::RegisterAgent { instance: RequestId(20 + n as u128), info, boot_id: BootId(1) };
        apply(&mut driver, caller.clone(), command);
        agents.push(driver.replica.registry().agents().last().expect("an agent").id);
    }
    for (n, agent) in agents.iter().enumerate() {
        let ticket = [n as u8; 16];
        let (chunks, _read) = tokio::sync::mpsc::channel(1);
        let (_say, requests) = tokio::sync::mpsc::channel(1);
        let data = PendingData { first: Default::default(), requests, chunks };
        driver.tickets.insert(ticket, Ticket { agent: *agent, data, expires: Instant::now() });
        for other in callers.iter().filter(|other| **other != callers[n]) {
            assert!(driver.redeem(other, ticket).is_none(), "{other} has the ticket of {agent:?}");
        }
        assert!(driver.redeem(&callers[n], ticket).is_some(), "another's attempt leaves it as it is");
        assert!(driver.redeem(&callers[n], ticket).is_none(), "it is used");
    }
}

/// Each peer is refused in both directions, in any order.
#[test]
fn a_master_stops_when_all_peers_belong_to_another_cluster() {
    let (_handle, mut driver) = leader();
    driver.settings.masters = vec![(1, "a:1".into()), (2, "b:1".into()), (3, "c:1".into())];
    for (peer, other_cluster) in [(2, true), (3, false), (2, false)] {
        driver.peer_refused(peer, "refused", other_cluster);
    }
    assert_eq!(driver.fault, None);
    driver.peer_refused(3, "refused", true);
    assert!(driver.fault.is_some());
}

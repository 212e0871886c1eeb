//! Who may speak for whom, and what becomes of calls whose caller changes meanwhile.

use proffer_types::access::{AccessOrder, KeyId, NodeKind};
use proffer_types::call::Call;
use proffer_types::command::{AdminId, Rejection};
use proffer_types::event::{AgentOrder, AgentRefusal, FrameworkEvent, Refused, Reply, StreamEnd};
use proffer_types::record::Grant;
use proffer_types::{Caller, CallerKind, RequestId, level};

use crate::harness::{Harness, TestFramework};

impl Harness {
    /// As root on a master.
    fn order(&mut self, order: AccessOrder) {
        let root = Caller { principal: "master/1".into(), kind: CallerKind::Root, revision: 0 };
        let caller = std::mem::replace(&mut self.caller, root);
        if self.registry.level() < level::KNOWN {
            let change = proffer_types::call::MasterChange::FinishUpgrade { level: level::KNOWN };
            self.call(Call::ChangeMasters { call: AdminId::default(), change });
        }
        let call = AdminId { request: RequestId(self.registry.applied().into()), ..AdminId::default() };
        let reply = self.call(Call::ChangeAccess { call, order });
        assert!(
            self.hold || matches!(self.answers[&reply], Ok(Reply::Accepted(_))),
            "{:?}",
            self.answers[&reply]
        );
        self.caller = caller;
    }

    fn account(&mut self, name: &str, grant: &str) -> Caller {
        let grant = Grant::parse(grant).expect(grant);
        self.order(AccessOrder::Grant { account: name.into(), grant });
        self.revised(name)
    }

    fn revised(&self, name: &str) -> Caller {
        let revision = self.registry.access().account(name).map_or(0, |account| account.revision);
        Caller { principal: name.into(), kind: CallerKind::Account, revision }
    }
}

/// One of each call of a framework.
fn calls(framework: &mut TestFramework, h: &mut Harness) -> Vec<Call> {
    let agent = h.registry.agents().next().expect("an agent").id;
    let (id, session) = (framework.id, framework.session);
    let executor = proffer_types::ExecutorId::new("x").expect("a name");
    let mut call = || framework.call_id();
    vec![
        Call::Accept { call: call(), atomic: false, parts: vec![], filter_ms: 0 },
        Call::Decline { framework: id, session, offers: vec![], filter_ms: 0 },
        Call::Suppress { call: call(), roles: vec![] },
        Call::Revive { call: call(), roles: vec![] },
        Call::Kill { call: call(), task: proffer_types::TaskId::new("t").expect("a name"), grace_ms: None },
        Call::Acknowledge { call: call(), acks: vec![] },
        Call::Reconcile { framework: id, session, tasks: vec![] },
        Call::ShutdownExecutor { call: call(), agent, executor: executor.clone() },
        Call::SendMessage { framework: id, session, agent, executor, data: vec![] },
        Call::UpdateFramework { call: call(), info: framework.info.clone() },
        framework.subscribe(Some(id), Some(session)),
        framework.subscribe(Some(id), None),
        Call::Teardown { call: framework.call_id() },
    ]
}

#[test]
fn a_session_is_no_proof_of_who_uses_it() {
    let mut h = Harness::new();
    h.agent("cpus:4;mem:4GiB");
    let [ci, thief] = ["ci", "thief"].map(|name| h.account(name, "admin:/"));
    h.caller = ci;
    let mut a = h.framework(&["a"]);
    for stranger in [thief, Caller::anonymous()] {
        h.caller = stranger.clone();
        for call in calls(&mut a, &mut h) {
            let reply = h.call(call.clone());
            let unknown = Err(Refused::Rejected(Rejection::UnknownFramework));
            assert_eq!(h.answers[&reply], unknown, "{stranger}: {call:?}");
        }
    }
    assert!(h.streams[&a.connection].end.is_none(), "its owner noticed nothing");
}

#[test]
fn the_answer_to_a_call_is_for_its_caller() {
    let mut h = Harness::new();
    h.agent("cpus:4;mem:4GiB");
    h.caller = h.account("ci", "admin:/");
    let mut a = h.framework(&["a"]);
    let call = a.accept(&[h.offers(&a)[0].id], &[("t", "cpus:1")], 0);
    h.call(call.clone());
    let again = h.call(call.clone());
    assert!(matches!(h.answers[&again], Ok(Reply::Accepted(_))));
    h.caller = Caller::anonymous();
    let stolen = h.call(call);
    assert_eq!(h.answers[&stolen], Err(Refused::Rejected(Rejection::UnknownFramework)));
}

#[test]
fn an_accept_whose_account_changes_meanwhile_can_be_repeated() {
    let mut h = Harness::new();
    h.agent("cpus:4;mem:4GiB");
    h.caller = h.account("ci", "framework:/");
    let mut a = h.framework(&["a"]);
    let offer = h.offers(&a).remove(0);
    h.hold = true;
    h.order(AccessOrder::Grant { account: "ci".into(), grant: Grant::parse("viewer:/").expect("a grant") });
    let call = a.accept(&[offer.id], &[("t", "cpus:1")], 0);
    let first = h.call(call.clone());
    h.hold = false;
    h.settle();
    assert_eq!(h.answers[&first], Err(Refused::Rejected(Rejection::AccessChanged)));
    h.caller = h.revised("ci");
    let again = h.call(call);
    assert!(matches!(&h.answers[&again], Ok(Reply::Accepted(answer)) if answer.outcomes == [None]));
}

#[test]
fn offers_that_would_be_gone_are_not_opened_again() {
    let mut h = Harness::new();
    let agent = h.agent("cpus:4;mem:4GiB");
    h.caller = h.account("ci", "framework:/");
    let mut a = h.framework(&["a"]);
    let offer = h.offers(&a).remove(0);
    h.hold = true;
    h.order(AccessOrder::Grant { account: "ci".into(), grant: Grant::parse("viewer:/").expect("a grant") });
    h.call(a.accept(&[offer.id], &[("t", "cpus:1")], 0));
    h.tell(Call::AgentGone { connection: agent.connection });
    h.hold = false;
    h.settle();
    assert_eq!(h.take_events(&a), [FrameworkEvent::Rescind(vec![offer.id])]);
    assert_eq!(h.broker.offers().count(), 0);
}

#[test]
fn a_framework_is_taken_over_even_with_its_old_session() {
    let mut h = Harness::new();
    let mut a = h.framework(&["a"]);
    let ci = h.account("ci", "framework:/");
    h.order(AccessOrder::GiveFramework { framework: a.id, account: "ci".into() });
    a.connection = h.connection();
    h.call(a.subscribe(Some(a.id), Some(a.session)));
    let old = a.connection;
    assert!(h.streams[&old].end.is_none(), "the old program goes on");
    h.caller = ci;
    a.connection = h.connection();
    let session = a.session;
    h.call(a.subscribe(Some(a.id), Some(session)));
    h.subscribed(&mut a);
    assert!(a.session > session);
    assert_eq!(h.streams[&old].end, Some(StreamEnd::SessionFenced));
}

#[test]
fn an_agent_with_a_key_cannot_be_replaced_without_it() {
    let mut h = Harness::new();
    for key in [1, 2] {
        let (key, name) = (KeyId([key; 32]), "node".to_owned());
        h.order(AccessOrder::Admit { key, kind: NodeKind::Agent, name, token: None, master: None });
    }
    h.caller = Caller::agent(KeyId([1; 32]));
    let mut agent = h.agent("cpus:4");
    let connection = agent.connection;
    h.caller = Caller::agent(KeyId([2; 32]));
    let refused = AgentOrder::Refused(AgentRefusal::WrongInstance);
    assert_eq!(h.attach(&mut agent), [refused]);
    assert_eq!(h.broker.agent_connection(agent.id), Some(connection), "the agent itself notices nothing");
    assert_eq!(h.orders(connection), []);
    h.caller = Caller::agent(KeyId([1; 32]));
    h.tell(Call::AgentGone { connection });
    assert!(matches!(h.attach(&mut agent)[..], [AgentOrder::Welcome { .. }]));
    // The leader sends it nothing more, whoever else notices.
    h.order(AccessOrder::RevokeNode { key: KeyId([1; 32]) });
    assert!(h.streams[&agent.connection].end.is_some());
    assert_eq!(h.broker.connected_agents().count(), 0);
}

//! Who may come in.

use proffer_types::access::{
    AccessOrder, Account, AccountToken, Authority, JoinToken, KeyId, NodeKind, NodeRole, Protection, Secret,
    TokenId,
};
use proffer_types::limits::{
    ENDED_JOIN_TOKENS_MAX, GRANTS_PER_ACCOUNT, JOIN_TOKENS_MAX, SEAL_BYTES_MAX, SECRET_BYTES_MAX,
    SECRETS_BYTES_MAX, TOKENS_PER_ACCOUNT,
};
use proffer_types::maintenance::Moment;
use proffer_types::record::Grant;
use proffer_types::{Action, CallerKind, Master};

use super::*;
use crate::AccessChange;

const WALL: u64 = 1_700_000_000_000;

impl Lab {
    pub(super) fn access(&mut self, order: AccessOrder) -> Vec<Change> {
        let call = AdminId { request: self.fresh(), time: ClusterTime(self.time) };
        let before = self.registry.clone();
        let changes = self.run(Command::ChangeAccess { call, order });
        if answer(&changes).rejected.is_some() {
            assert!(contents(&before) == contents(&self.registry), "{changes:?} changed something");
        }
        changes
    }

    /// An order that must succeed.
    pub(super) fn orders(&mut self, order: AccessOrder) {
        let changes = self.access(order);
        assert_eq!(answer(&changes).rejected, None, "{changes:?}");
    }

    fn join_token(&mut self, id: u64, node: NodeKind, uses: u32) -> TokenId {
        self.orders(AccessOrder::AddJoinToken(join_token(id, node, uses, self.time + 1_000)));
        TokenId(id)
    }

    pub(super) fn admit(&mut self, key: u8, kind: NodeKind, token: Option<TokenId>) -> Vec<Change> {
        self.access(AccessOrder::Admit {
            key: KeyId([key; 32]),
            kind,
            name: "node".into(),
            token,
            master: None,
        })
    }

    pub(super) fn account(&mut self, name: &str, grant: &str) -> Caller {
        self.orders(AccessOrder::Grant { account: name.into(), grant: Grant::parse(grant).expect(grant) });
        self.caller(name)
    }

    /// The account as it is now.
    pub(super) fn caller(&self, name: &str) -> Caller {
        let revision = self.registry.access().account(name).map_or(0, |account| account.revision);
        Caller { principal: name.into(), kind: CallerKind::Account, revision }
    }

    fn uses(&self, token: TokenId) -> u32 {
        self.registry.access().join_token(token).expect("it is remembered").uses
    }

    fn role(&self, key: u8) -> NodeRole {
        self.registry.access().node(KeyId([key; 32])).expect("it has joined").role
    }
}

fn join_token(id: u64, node: NodeKind, uses: u32, until: u64) -> JoinToken {
    let until = Moment { at: ClusterTime(until), wall_ms: WALL + until };
    JoinToken { id: TokenId(id), secret: [1; 32], node, uses, until, revoked: false }
}

fn account_token(id: u64, until: Option<u64>, browser: bool) -> AccountToken {
    let until = until.map(|until| Moment { at: ClusterTime(until), wall_ms: WALL + until });
    AccountToken { id: TokenId(id), secret: [2; 32], until, from: Vec::new(), browser, session: None }
}

fn authority(number: u32) -> Authority {
    Authority { number, certificate: vec![1], cross: Vec::new(), key: vec![2], sealed_with: 1 }
}

fn secret(name: &str, bytes: usize) -> Secret {
    let role = Role::new("eng").expect("a role");
    Secret { role, name: name.into(), version: 0, sealed: vec![7; bytes], sealed_with: 1, wall_ms: 0 }
}

fn agent_caller(key: u8) -> Caller {
    Caller::agent(KeyId([key; 32]))
}

#[test]
fn a_join_token_lets_in_as_many_nodes_as_it_says() {
    let mut lab = Lab { time: 10, ..Lab::default() };
    let token = lab.join_token(1, NodeKind::Agent, 2);
    for key in [1, 1, 2, 1, 2] {
        // The answer to the first call may have been lost.
        assert_eq!(answer(&lab.admit(key, NodeKind::Agent, Some(token))).rejected, None);
    }
    assert_eq!(lab.uses(token), 0);
    assert_eq!(rejected(&lab.admit(3, NodeKind::Agent, Some(token))), Rejection::JoinTokenUsedUp);
    assert_eq!(answer(&lab.admit(1, NodeKind::Agent, Some(token))).rejected, None, "it is in");
    assert_eq!(lab.registry.access().nodes().count(), 2);
    assert_eq!(rejected(&lab.admit(1, NodeKind::Master, Some(token))), Rejection::NodeOfOtherKind);
}

#[test]
fn a_join_token_that_has_ended_says_why() {
    let mut lab = Lab { time: 10, ..Lab::default() };
    assert_eq!(rejected(&lab.admit(1, NodeKind::Agent, Some(TokenId(9)))), Rejection::UnknownJoinToken);
    let token = lab.join_token(1, NodeKind::Agent, 2);
    assert_eq!(rejected(&lab.admit(1, NodeKind::Master, Some(token))), Rejection::JoinTokenForOther);
    assert_eq!(lab.uses(token), 2, "a refusal costs nothing");
    let revoked = lab.join_token(2, NodeKind::Agent, 2);
    lab.orders(AccessOrder::RevokeToken { token: revoked });
    assert_eq!(rejected(&lab.admit(1, NodeKind::Agent, Some(revoked))), Rejection::JoinTokenRevoked);
    lab.time = 1_009;
    lab.orders(AccessOrder::Admit {
        key: KeyId([1; 32]),
        kind: NodeKind::Agent,
        name: "a".into(),
        token: Some(token),
        master: None,
    });
    lab.time = 1_010;
    assert_eq!(rejected(&lab.admit(2, NodeKind::Agent, Some(token))), Rejection::JoinTokenExpired);
    assert_eq!(answer(&lab.admit(1, NodeKind::Agent, Some(token))).rejected, None, "it is in");
}

/// While no master runs, cluster time stands still.
#[test]
fn a_join_token_ends_by_the_clock_that_is_ahead() {
    let mut lab = Lab { time: 10, ..Lab::default() };
    let token = |id, at, wall_ms| {
        let until = Moment { at: ClusterTime(at), wall_ms };
        AccessOrder::AddJoinToken(JoinToken { until, ..join_token(id, NodeKind::Agent, 9, 0) })
    };
    lab.orders(token(1, 11, u64::MAX));
    lab.orders(token(2, u64::MAX, WALL + 11));
    let expired = |lab: &mut Lab, id| {
        let changes = lab.admit(id, NodeKind::Agent, Some(TokenId(id.into())));
        answer(&changes).rejected == Some(Rejection::JoinTokenExpired)
    };
    lab.time = 11;
    assert!(expired(&mut lab, 1) && expired(&mut lab, 2));
}

#[test]
fn a_master_gets_an_id_that_none_ever_had() {
    let mut lab = Lab::default();
    let founders = [1, 4].map(|id| (MasterId(id), "m".to_owned())).to_vec();
    lab.run(Command::Form { cluster: ClusterId([1; 16]), masters: founders });
    lab.run(Command::Upgrade { call: AdminId::default(), level: proffer_types::level::KNOWN });
    let joins = |lab: &mut Lab, key| {
        lab.orders(AccessOrder::Admit {
            key: KeyId([key; 32]),
            kind: NodeKind::Master,
            name: "m".into(),
            token: None,
            master: None,
        });
        lab.role(key)
    };
    assert_eq!(joins(&mut lab, 1), NodeRole::Master(MasterId(5)));
    assert_eq!(joins(&mut lab, 2), NodeRole::Master(MasterId(6)));
    assert_eq!(joins(&mut lab, 1), NodeRole::Master(MasterId(5)), "the same key, the same id");
    // One that was added by hand, and has left again.
    let (call, address) = (AdminId::default(), "m".to_owned());
    lab.run(Command::AddMaster { call, master: MasterId(9), address, nonce: [1; 16], replaces: None });
    lab.run(Command::RemoveMaster { call, master: MasterId(9) });
    lab.run(Command::ForgetMaster { master: MasterId(9) });
    assert_eq!(joins(&mut lab, 3), NodeRole::Master(MasterId(10)));
}

#[test]
fn a_master_that_was_there_before_keeps_its_id() {
    let mut lab = Lab::default();
    let founders = [1, 2].map(|id| (MasterId(id), "m".to_owned())).to_vec();
    lab.run(Command::Form { cluster: ClusterId([1; 16]), masters: founders });
    lab.run(Command::Upgrade { call: AdminId::default(), level: proffer_types::level::KNOWN });
    let (key, kind, name) = (KeyId([1; 32]), NodeKind::Master, "m".to_owned());
    lab.orders(AccessOrder::Admit { key, kind, name, token: None, master: Some(MasterId(2)) });
    assert_eq!(lab.role(1), NodeRole::Master(MasterId(2)));
    let again = Registry::from_image(lab.registry.image()).expect("a good state");
    assert_eq!(again.state_hash(), lab.registry.state_hash());
    // When it has left, its key is revoked.
    let call = AdminId::default();
    lab.run(Command::RemoveMaster { call, master: MasterId(2) });
    let changes = lab.run(Command::ForgetMaster { master: MasterId(2) });
    assert_eq!(changes[0], Change::Access(AccessChange::NodeRevoked { key }));
}

#[test]
fn a_recovered_cluster_gives_no_id_twice_and_ends_what_lets_in() {
    let mut lab = Lab { time: 10, ..Lab::default() };
    let founders = [1, 2, 3].map(|id| (MasterId(id), "m".to_owned())).to_vec();
    lab.run(Command::Form { cluster: ClusterId([1; 16]), masters: founders });
    let token = lab.join_token(1, NodeKind::Master, 3);
    lab.account("ci", "viewer:/");
    for (id, browser) in [(2, false), (3, true)] {
        lab.orders(AccessOrder::AddToken { account: "ci".into(), token: account_token(id, None, browser) });
    }
    lab.registry = lab.registry.clone().recovered(1, Master::founder(MasterId(1), "m".into()));
    lab.registry.check().expect("a good state");
    assert_eq!(rejected(&lab.admit(1, NodeKind::Master, Some(token))), Rejection::JoinTokenRevoked);
    assert!(lab.registry.access().account_of_token(TokenId(2)).is_some());
    assert!(lab.registry.access().account_of_token(TokenId(3)).is_none(), "a browser signs in again");
    lab.admit(1, NodeKind::Master, None);
    assert_eq!(lab.role(1), NodeRole::Master(MasterId(4)));
    lab.registry.end_tokens();
    lab.registry.check().expect("a good state");
    assert!(lab.registry.access().account_of_token(TokenId(2)).is_none());
}

#[test]
fn a_revoked_node_takes_its_token_with_it() {
    let mut lab = Lab { time: 10, ..Lab::default() };
    let token = lab.join_token(1, NodeKind::Agent, 5);
    lab.admit(1, NodeKind::Agent, Some(token));
    lab.admit(2, NodeKind::Agent, Some(token));
    let key = KeyId([1; 32]);
    let changes = lab.access(AccessOrder::RevokeNode { key });
    let expected = [AccessChange::NodeRevoked { key }, AccessChange::TokenRevoked { token, account: None }];
    assert_eq!(changes[..2], expected.map(Change::Access));
    assert_eq!(rejected(&lab.admit(1, NodeKind::Agent, Some(token))), Rejection::NodeRevoked);
    assert_eq!(rejected(&lab.admit(3, NodeKind::Agent, Some(token))), Rejection::JoinTokenRevoked);
    assert_eq!(answer(&lab.admit(2, NodeKind::Agent, Some(token))).rejected, None);
    // Again nothing happens, and it is no failure.
    assert!(matches!(lab.access(AccessOrder::RevokeNode { key })[..], [Change::Answered { .. }]));
    let unknown = AccessOrder::RevokeNode { key: KeyId([9; 32]) };
    assert_eq!(rejected(&lab.access(unknown)), Rejection::UnknownNode);
}

#[test]
fn an_account_begins_with_its_first_grant_and_ends_with_all_it_had() {
    let mut lab = Lab::default();
    let token = account_token(1, None, false);
    let add = AccessOrder::AddToken { account: "ci".into(), token: token.clone() };
    assert_eq!(rejected(&lab.access(add.clone())), Rejection::UnknownAccount);
    let first = lab.account("ci", "framework:eng");
    lab.orders(add.clone());
    assert!(lab.caller("ci").revision > first.revision, "each change raises it");
    assert_eq!(rejected(&lab.access(add.clone())), Rejection::TokenExists);
    let last = lab.caller("ci").revision;
    lab.account("ci", "framework:eng");
    assert_eq!(lab.caller("ci").revision, last, "it had that grant");
    let (account, known) = lab.registry.access().account_of_token(TokenId(1)).expect("it is there");
    assert_eq!((&*account.name, known), ("ci", &token));

    lab.orders(AccessOrder::RemoveAccount { account: "ci".into() });
    assert!(lab.registry.access().account_of_token(TokenId(1)).is_none());
    assert_eq!(
        rejected(&lab.access(AccessOrder::RemoveAccount { account: "ci".into() })),
        Rejection::UnknownAccount
    );
    lab.account("ci", "viewer:/");
    let Account { revision, grants, tokens, .. } = lab.registry.access().account("ci").expect("a new one");
    assert!(*revision > last);
    assert_eq!((grants.len(), tokens.len()), (1, 0));
}

#[test]
fn a_grant_is_withdrawn_for_all_users_or_for_those_named() {
    let mut lab = Lab::default();
    let grant = |users: &[&str]| Grant {
        users: users.iter().map(|user| (*user).to_owned()).collect(),
        ..Grant::parse("framework:eng").expect("a grant")
    };
    let account = || Arc::from("ci");
    for users in [&["a"][..], &["b"], &[]] {
        lab.orders(AccessOrder::Grant { account: account(), grant: grant(users) });
    }
    lab.account("ci", "framework:eng/web");
    let left = |lab: &Lab| lab.registry.access().account("ci").expect("it is there").grants.len();
    let unknown = AccessOrder::Withdraw { account: account(), grant: grant(&["c"]) };
    assert_eq!(rejected(&lab.access(unknown)), Rejection::UnknownGrant);
    lab.orders(AccessOrder::Withdraw { account: account(), grant: grant(&["a"]) });
    assert_eq!(left(&lab), 3);
    lab.orders(AccessOrder::Withdraw { account: account(), grant: grant(&[]) });
    assert_eq!(left(&lab), 1);
}

#[test]
fn browsers_give_way_to_new_tokens_and_others_do_not() {
    let mut lab = Lab { time: 10, ..Lab::default() };
    lab.account("ci", "viewer:/");
    let add = |lab: &mut Lab, token| lab.access(AccessOrder::AddToken { account: "ci".into(), token });
    add(&mut lab, account_token(1, Some(500), true));
    add(&mut lab, account_token(2, Some(400), true));
    add(&mut lab, account_token(3, Some(11), false));
    lab.time = 20;
    for id in 4..3 + TOKENS_PER_ACCOUNT as u64 {
        assert_eq!(answer(&add(&mut lab, account_token(id, None, false))).rejected, None, "{id}");
    }
    let there = |lab: &Lab| [1, 2, 3].map(|id| lab.registry.access().account_of_token(TokenId(id)).is_some());
    assert_eq!(there(&lab), [true, false, false], "the third had ended");
    add(&mut lab, account_token(900, None, false));
    assert_eq!(there(&lab), [false; 3]);
    assert_eq!(rejected(&add(&mut lab, account_token(901, None, false))), Rejection::TooManyTokens);
}

#[test]
fn what_is_full_says_so() {
    let mut lab = Lab { time: 10, ..Lab::default() };
    for role in 0..GRANTS_PER_ACCOUNT {
        lab.account("ci", &format!("viewer:r{role}"));
    }
    let grant = Grant::parse("viewer:more").expect("a grant");
    let order = AccessOrder::Grant { account: "ci".into(), grant };
    assert_eq!(rejected(&lab.access(order)), Rejection::TooManyGrants);

    let too_large = secret("x", SECRET_BYTES_MAX + SEAL_BYTES_MAX + 1);
    assert_eq!(rejected(&lab.access(AccessOrder::PutSecret(too_large))), Rejection::SecretTooLarge);
    let most = SECRETS_BYTES_MAX / SECRET_BYTES_MAX;
    for n in 0..most {
        lab.orders(AccessOrder::PutSecret(secret(&n.to_string(), SECRET_BYTES_MAX)));
    }
    assert_eq!(rejected(&lab.access(AccessOrder::PutSecret(secret("x", 1)))), Rejection::TooManySecrets);
    lab.orders(AccessOrder::PutSecret(secret("0", SECRET_BYTES_MAX)));
}

#[test]
fn of_join_tokens_that_have_ended_the_last_are_remembered() {
    let mut lab = Lab::default();
    for id in 1..=JOIN_TOKENS_MAX as u64 {
        lab.join_token(id, NodeKind::Agent, 1);
    }
    let more = join_token(5_000, NodeKind::Agent, 1, 1_000);
    assert_eq!(rejected(&lab.access(AccessOrder::AddJoinToken(more))), Rejection::TooManyJoinTokens);
    lab.time = 2_000;
    for id in 10_000..10_000 + ENDED_JOIN_TOKENS_MAX as u64 {
        let token = join_token(id, NodeKind::Agent, 1, 2_001 + id);
        lab.orders(AccessOrder::AddJoinToken(token));
    }
    lab.time = 100_000;
    lab.join_token(99_999, NodeKind::Agent, 1);
    let access = lab.registry.access();
    assert_eq!(access.join_tokens().count(), ENDED_JOIN_TOKENS_MAX + 1);
    assert!(access.join_token(TokenId(10_000)).is_some() && access.join_token(TokenId(1)).is_none());
}

#[test]
fn an_entry_of_an_account_that_has_changed_is_void_and_its_call_can_be_repeated() {
    let mut lab = Lab::default();
    let before = lab.account("ci", "framework:*");
    let info = framework_info();
    let open = Command::OpenSession { framework: None, origin: RequestId(7), info };
    lab.run_as(before.clone(), open);
    let framework = lab.registry.frameworks().next().expect("one").id;
    assert_eq!(lab.fw(framework).owner, before.party());
    lab.account("ci", "viewer:eng");
    let call = lab.call(framework);
    let teardown = Command::Teardown { call };
    let void = [Change::Rejected { rejection: Rejection::AccessChanged }];
    assert_eq!(lab.run_as(before.clone(), teardown.clone()), void);
    assert!(!lab.fw(framework).is_completed());
    let now = lab.caller("ci");
    assert_eq!(answer(&lab.run_as(now.clone(), teardown)).rejected, None);
    assert!(lab.fw(framework).is_completed());
    lab.orders(AccessOrder::RemoveAccount { account: "ci".into() });
    assert_eq!(lab.run_as(now, Command::Tick), void);
}

#[test]
fn nobody_speaks_for_a_framework_but_its_owner() {
    let mut lab = Lab::default();
    let [ci, other] = ["ci", "other"].map(|name| lab.account(name, "admin:/"));
    let agent = lab.agent("cpus:4");
    let open = Command::OpenSession { framework: None, origin: RequestId(7), info: framework_info() };
    lab.run_as(ci.clone(), open);
    let framework = lab.registry.frameworks().next().expect("one").id;
    let session = lab.session(framework);
    let commands = |lab: &mut Lab| {
        let mut call = || lab.call(framework);
        vec![
            Command::Accept {
                call: call(),
                atomic: false,
                parts: vec![part(agent, "cpus:1", vec![one(spec("cpus:1"), "x")])],
            },
            Command::Kill { call: call(), task: task_id("x"), grace_ms: None },
            Command::Acknowledge { call: call(), acks: vec![] },
            Command::ShutdownExecutor {
                call: call(),
                agent,
                executor: ExecutorId::new("x").expect("a name"),
            },
            Command::UpdateFramework { call: call(), info: framework_info() },
            Command::Reconnect { framework, session },
            Command::OpenSession { framework: Some(framework), origin: RequestId(9), info: framework_info() },
            Command::Teardown { call: call() },
        ]
    };
    for command in commands(&mut lab) {
        for stranger in [&other, &Caller::anonymous(), &agent_caller(1)] {
            let changes = lab.run_as(stranger.clone(), command.clone());
            let known = matches!(stranger.kind, CallerKind::Agent);
            let expected = if known { Rejection::UnknownNode } else { Rejection::UnknownFramework };
            assert_eq!(rejected(&changes), expected, "{stranger}: {command:?}");
        }
    }
    for command in commands(&mut lab) {
        let changes = lab.run_as(ci.clone(), command.clone());
        let refused = changes.iter().any(|change| match change {
            Change::Rejected { .. } => true,
            Change::Answered { answer, .. } => answer.rejected == Some(Rejection::UnknownFramework),
            _ => false,
        });
        // The new session has fenced the one of the last call.
        let fenced = matches!(command, Command::Teardown { .. });
        assert!(
            !refused && (!fenced || rejected(&changes) == Rejection::SessionFenced),
            "{command:?}: {changes:?}"
        );
    }
}

#[test]
fn a_framework_without_an_account_changes_hands_when_the_new_owner_subscribes() {
    let mut lab = Lab::default();
    let [ci, other] = ["ci", "other"].map(|name| lab.account(name, "framework:*"));
    let framework = lab.framework();
    let origin = lab.fw(framework).origin;
    let open = |origin| Command::OpenSession {
        framework: Some(framework),
        origin: RequestId(origin),
        info: framework_info(),
    };
    assert_eq!(rejected(&lab.run_as(ci.clone(), open(1))), Rejection::FrameworkNotGiven);
    let unknown = AccessOrder::GiveFramework { framework, account: "nobody".into() };
    assert_eq!(rejected(&lab.access(unknown)), Rejection::UnknownAccount);
    lab.orders(AccessOrder::GiveFramework { framework, account: "ci".into() });

    // Until then the old program goes on, and may even come back.
    assert_eq!(answer(&lab.kill(framework, "x", None)).rejected, Some(Rejection::UnknownTask));
    lab.run(open(2));
    assert_eq!(lab.fw(framework).owner, Caller::anonymous());
    assert_eq!(rejected(&lab.run_as(other, open(3))), Rejection::FrameworkNotGiven);

    let old = lab.session(framework);
    let changes = lab.run_as(ci.clone(), open(4));
    let taken = AccessChange::FrameworkTaken { framework, account: "ci".into() };
    assert_eq!(changes[0], Change::Access(taken));
    assert!(lab.session(framework) > old);
    assert_eq!(lab.fw(framework).owner, ci.party());
    assert_eq!(rejected(&lab.run(open(5))), Rejection::UnknownFramework);
    let teardown = Command::Teardown { call: CallId { session: old, ..lab.call(framework) } };
    assert_eq!(rejected(&lab.run(teardown)), Rejection::UnknownFramework);
    assert!(lab.registry.framework_by_origin(&Caller::anonymous(), origin).is_none());
}

#[test]
fn what_was_given_to_an_account_ends_with_it() {
    let mut lab = Lab::default();
    lab.account("ci", "framework:*");
    let framework = lab.framework();
    lab.orders(AccessOrder::GiveFramework { framework, account: "ci".into() });
    lab.orders(AccessOrder::RemoveAccount { account: "ci".into() });
    let ci = lab.account("ci", "framework:*");
    let open =
        Command::OpenSession { framework: Some(framework), origin: RequestId(1), info: framework_info() };
    assert_eq!(rejected(&lab.run_as(ci, open)), Rejection::FrameworkNotGiven);
}

#[test]
fn an_agent_is_bound_to_its_key() {
    let mut lab = Lab::default();
    for key in [1, 2] {
        lab.admit(key, NodeKind::Agent, None);
    }
    let instance = lab.fresh();
    let register = Command::RegisterAgent { instance, info: agent_info("cpus:1"), boot_id: BootId(1) };
    let changes = lab.run_as(agent_caller(1), register.clone());
    let [Change::AgentRegistered { agent, repeated: false }, Change::Access(bound)] = &changes[..] else {
        panic!("{changes:?}")
    };
    let agent = *agent;
    assert_eq!(*bound, AccessChange::AgentBound { agent, key: KeyId([1; 32]) });
    assert_eq!(lab.role(1), NodeRole::Agent(Some(agent)));
    let attach = Command::AttachAgent(lab.opening(agent));
    let statuses = Command::Statuses { agent, attachment: 0, statuses: vec![] };
    for stranger in [agent_caller(2), Caller::anonymous()] {
        for command in [&register, &attach] {
            let changes = lab.run_as(stranger.clone(), command.clone());
            assert_eq!(rejected(&changes), Rejection::WrongInstance, "{stranger}: {command:?}");
        }
        assert_eq!(rejected(&lab.run_as(stranger, statuses.clone())), Rejection::Stale);
    }
    let changes = lab.run_as(agent_caller(1), attach.clone());
    assert!(matches!(changes[..], [Change::AgentAttached { .. }]), "{changes:?}");
    let digest = lab.opening(agent).digest;
    let resumes = |lab: &mut Lab, caller, attachment| {
        let resume = proffer_types::command::Resume { agent, caller, attachment, last_seq: 0, digest };
        !lab.run_as(Caller::master(), Command::ResumeAgents(vec![resume])).is_empty()
    };
    let callers = [agent_caller(2), Caller::anonymous(), agent_caller(1), agent_caller(1)];
    assert_eq!(callers.map(|it| resumes(&mut lab, it, 1)), [false, false, true, false]);
    lab.orders(AccessOrder::RevokeNode { key: KeyId([1; 32]) });
    assert_eq!(rejected(&lab.run_as(agent_caller(1), attach)), Rejection::NodeRevoked);
    assert!(!resumes(&mut lab, agent_caller(1), 2));
}

#[test]
fn an_agent_without_a_key_is_bound_by_its_first_attachment_with_one() {
    let mut lab = Lab::default();
    lab.admit(1, NodeKind::Agent, None);
    let agent = lab.agent("cpus:1");
    let refused = Command::AttachAgent(Attach { digest: 9, ..lab.opening(agent) });
    assert_eq!(rejected(&lab.run_as(agent_caller(1), refused)), Rejection::ListingNeeded);
    lab.attach(agent);
    let attach = Command::AttachAgent(lab.opening(agent));
    lab.run_as(agent_caller(1), attach);
    assert_eq!(lab.registry.access().key_of_agent(agent), Some(KeyId([1; 32])));
    assert_eq!(rejected(&lab.attach(agent)), Rejection::WrongInstance);
    // With the record goes what bound it.
    lab.lose(agent);
    let changes = lab.run(Command::RemoveAgent { agent });
    assert!(changes.contains(&Change::Access(AccessChange::AgentUnbound { agent })), "{changes:?}");
}

#[test]
fn authorities_follow_one_another_and_one_stays() {
    let mut lab = Lab::default();
    let protect = AccessOrder::Protect(Protection::Required);
    assert_eq!(rejected(&lab.access(protect.clone())), Rejection::NoAuthority);
    assert_eq!(rejected(&lab.access(AccessOrder::AddAuthority(authority(2)))), Rejection::AuthorityExists);
    lab.orders(AccessOrder::AddAuthority(authority(1)));
    assert_eq!(rejected(&lab.access(AccessOrder::AddAuthority(authority(1)))), Rejection::AuthorityExists);
    lab.orders(AccessOrder::AddAuthority(authority(2)));
    lab.orders(protect);
    assert_eq!(lab.registry.access().protection(), Protection::Required);
    assert_eq!(rejected(&lab.access(AccessOrder::RetireAuthorities { below: 3 })), Rejection::NoAuthority);
    lab.orders(AccessOrder::RetireAuthorities { below: 2 });
    assert_eq!(lab.registry.access().authorities(), [authority(2)]);
}

#[test]
fn a_version_of_a_secret_names_one_value_for_ever() {
    let mut lab = Lab::default();
    let role = Role::new("eng").expect("a role");
    let version = |lab: &Lab| lab.registry.access().secret(&role, "db").map(|secret| secret.version);
    for n in 1..=3 {
        lab.orders(AccessOrder::PutSecret(secret("db", 9)));
        assert_eq!(version(&lab), Some(n));
    }
    // With another cluster key it is still the same value.
    let sealed_anew = Secret { version: 3, sealed_with: 2, ..secret("db", 8) };
    lab.orders(AccessOrder::Reseal(sealed_anew));
    assert_eq!(version(&lab), Some(3));
    let delete = AccessOrder::DeleteSecret { role: role.clone(), name: "db".into() };
    lab.orders(delete.clone());
    assert_eq!((version(&lab), rejected(&lab.access(delete))), (None, Rejection::UnknownSecret));
    lab.orders(AccessOrder::PutSecret(secret("db", 9)));
    assert_eq!(version(&lab), Some(4), "a launch may still name the third");
}

#[test]
fn what_is_audited_changes_nothing_and_is_told() {
    let mut lab = Lab::default();
    let hash = |lab: &Lab| contents(&lab.registry);
    let before = hash(&lab);
    let (action, object) = (Action::EnterTask, "eng/web".to_owned());
    let changes = lab.access(AccessOrder::Audited { action, object: object.clone() });
    assert_eq!(changes[0], Change::Access(AccessChange::Audited { action, object }));
    assert!(before == hash(&lab));
}

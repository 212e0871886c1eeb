//! Accounts, tokens and keys, which operators change during the faults.

use proffer_registry::{Difference, Registry};
use proffer_types::access::{AccessOrder, AccountToken, JoinToken, KeyId, NodeKind, TokenId};
use proffer_types::call::Call;
use proffer_types::command::Entry;
use proffer_types::maintenance::Moment;
use proffer_types::record::Grant;
use proffer_types::snapshot::Segment;
use proffer_types::{Caller, CallerKind, ClusterTime, FrameworkId};

use super::world::World;

/// The account of the operators.
const OPERATORS: &str = "operators";

/// No other node has it, and it is never revoked.
fn agent_key(agent: usize) -> KeyId {
    KeyId([100 + agent as u8; 32])
}

impl World {
    /// Operators change who may come in, and nodes join, several at once. Some of the changes are to the operators' own
    /// account, which makes void what else they have just ordered.
    pub(crate) fn change_access(&mut self) {
        for _ in 0..1 + self.rng.below(4) {
            self.order_access();
        }
    }

    fn order_access(&mut self) {
        let (dice, id) = (self.rng.below(17), self.rng.below(40));
        let key = KeyId([self.rng.below(40) as u8; 32]);
        let until = self.now + self.rng.below(30_000);
        let uses = 1 + self.rng.below(3) as u32;
        let agent = agent_key(id as usize % self.agents.len());
        let Some(registry) = self.leader() else { return };
        let access = registry.access();
        // Most of these race with others.
        let tokens: Vec<TokenId> = access.join_tokens().map(|token| token.id).collect();
        let frameworks: Vec<_> =
            registry.frameworks().filter(|framework| !framework.is_completed()).collect();
        let pick = |len: usize| (len > 0).then(|| id as usize % len);
        let framework = pick(frameworks.len()).map(|at| frameworks[at].id);
        let until = Moment { at: ClusterTime(until), wall_ms: u64::MAX };
        let own = id % 3 == 0;
        let name =
            |framework: FrameworkId| if own { OPERATORS.into() } else { format!("owner-{}", framework.0) };
        let account = framework.map(|framework| name(framework).into());
        let grant = Grant::parse(if id % 2 == 0 { "viewer:/" } else { "framework:/" }).expect("a grant");
        let id = TokenId(self.checker.counts.entries);
        let order = match (dice, framework, account) {
            (0..=1, ..) => {
                let (secret, revoked, node) = ([0; 32], false, NodeKind::Agent);
                AccessOrder::AddJoinToken(JoinToken { id, secret, node, uses, until, revoked })
            }
            (2..=7, ..) => {
                let token = pick(tokens.len()).map(|at| tokens[at]);
                AccessOrder::Admit { key, kind: NodeKind::Agent, name: "node".into(), token, master: None }
            }
            (8, ..) => AccessOrder::RevokeNode { key },
            // It enrols while it runs, and comes with its key from its next connection on.
            (16, ..) => {
                let (kind, name) = (NodeKind::Agent, "agent".into());
                AccessOrder::Admit { key: agent, kind, name, token: None, master: None }
            }
            (9..=11, _, Some(account)) => AccessOrder::Grant { account, grant },
            (12, _, Some(account)) => AccessOrder::Withdraw { account, grant },
            (13, _, Some(account)) => {
                let token = AccountToken {
                    id,
                    secret: [0; 32],
                    until: Some(until),
                    from: vec![],
                    browser: true,
                    session: None,
                };
                AccessOrder::AddToken { account, token }
            }
            (_, Some(framework), Some(account)) if !own => AccessOrder::GiveFramework { framework, account },
            _ => return,
        };
        self.call_masters(|call| Call::ChangeAccess { call, order: order.clone() });
    }

    /// Who makes a call, as the master sees it that gets it. A framework that was given to an account belongs to it from
    /// its next process on.
    pub(crate) fn caller_at(&self, master: usize, call: &Call) -> Caller {
        let registry = self.masters[master].live.as_ref().map(|live| live.replica.registry());
        let Some(registry) = registry else { return Caller::anonymous() };
        let account = |name: &str| {
            let account = registry.access().account(name)?;
            let (principal, revision) = (account.name.clone(), account.revision);
            Some(Caller { principal, kind: CallerKind::Account, revision })
        };
        if matches!(call, Call::ChangeAccess { .. }) {
            return account(OPERATORS).unwrap_or_default();
        }
        let id = match call {
            Call::SubscribeByName { info, .. } => registry.name_owner(&info.name),
            _ => call.speaks_for(),
        };
        let Some(framework) = id.and_then(|id| registry.framework(id)) else {
            return Caller::anonymous();
        };
        let begins = matches!(call, Call::Subscribe { session: None, .. } | Call::SubscribeByName { .. });
        let principal = match &framework.given_to {
            Some(account) if begins => account,
            _ if framework.owner.kind == CallerKind::Account => &framework.owner.principal,
            _ => return framework.owner.clone(),
        };
        account(principal).expect("no account ends here")
    }

    /// An agent that has joined, as masters see it.
    pub(crate) fn agent_caller(agent: usize) -> Caller {
        Caller::agent(agent_key(agent))
    }

    /// Whether a master takes the connection of an agent, which uses its key as soon as any master has told it that it joined.
    pub(crate) fn lets_in(&mut self, master: usize, agent: usize) -> bool {
        let key = agent_key(agent);
        let knows = |registry: &Registry| registry.access().node(key).is_some();
        if !self.agents[agent].has_joined && self.leader().is_some_and(knows) {
            self.agents[agent].has_joined = true;
            self.checker.counts.enrolled += 1;
        }
        let live = self.masters[master].live.as_ref();
        !self.agents[agent].has_joined || live.is_some_and(|live| knows(live.replica.registry()))
    }

    /// No join token admits more nodes than it may, and no agent gets another key.
    fn check_nodes(&mut self, before: &Registry, after: &Registry) {
        let checker = &mut self.checker;
        for token in after.access().join_tokens() {
            let promised = *checker.join_tokens.entry(token.id).or_insert(token.uses);
            let joined = after.access().nodes().filter(|node| node.token == Some(token.id)).count();
            assert_eq!(joined as u32 + token.uses, promised, "{token:?} has let in {joined} nodes");
        }
        for agent in after.agents().map(|agent| agent.id) {
            let key = before.access().key_of_agent(agent);
            assert!(key.is_none() || key == after.access().key_of_agent(agent), "{agent:?} has another key");
        }
        checker.counts.joined += (after.access().nodes().count() - before.access().nodes().count()) as u64;
    }

    /// Nothing is applied for an account that has changed since the call.
    pub(crate) fn check_access(&mut self, entry: &Entry, change: &Difference<'_>) {
        let Difference { before, after, old, new, .. } = change;
        if change.has_nodes() {
            self.check_nodes(before, after);
        }
        let checker = &mut self.checker;
        let owned = |registry: &Registry| {
            registry.frameworks().filter(|framework| framework.owner.kind == CallerKind::Account).count()
        };
        checker.counts.taken += owned(new).saturating_sub(owned(old)) as u64;
        let caller = &entry.caller;
        let account = before.access().account(&caller.principal);
        if caller.kind == CallerKind::Account
            && account.map(|account| account.revision) != Some(caller.revision)
        {
            checker.counts.void += 1;
            // Time goes on, and with it old answers to operators leave.
            let lasting = |segment: &Segment| !matches!(segment, Segment::Meta(_) | Segment::AdminAnswers(_));
            let same = old.image().filter(lasting).eq(new.image().filter(lasting));
            assert!(same, "entry {} was applied for {caller:?}, which is {account:?}", after.applied());
        }
    }
}

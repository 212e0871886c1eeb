//! One scaling operation: performs what [`decide`] plans, until nothing is left to do or something fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_identity::token::{Kind, Pin, Token};
use proffer_registry::Registry;
use proffer_types::access::{AccessOrder, JoinToken, NodeKind, TokenId};
use proffer_types::call::Call;
use proffer_types::command::AdminId;
use proffer_types::maintenance::{Moment, ServiceOrder};
use proffer_types::{Action, AgentId, Epoch, RequestId, Sight};
use proffer_view::text::now_ms;
use proffer_wire::scaling::v1 as pb;
use proffer_wire::status;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::{info, warn};

use super::decide::{Fleet, Plan, decide};
use super::{Config, Order, Scaler};
use crate::driver::Handle;
use crate::serve::settle;

/// How often agents that join or drain are checked.
const POLL: Duration = Duration::from_millis(200);
/// Calls of the provider that run at once.
const PARALLEL_MAX: usize = 8;
/// How many polls the agent of a deleted machine gets to disconnect. After that it is removed when it is unreachable.
const DISCONNECT_POLLS: u32 = 25;

/// What the tasks of an operation share.
#[derive(Clone)]
pub(super) struct Operation {
    pub(super) handle: Handle,
    pub(super) config: Config,
    pub(super) order: Order,
    pub(super) prefix: String,
}

impl Operation {
    /// Returns early, with `Ok`, if a new order replaces this one.
    pub(super) async fn run(&self, scaler: &Scaler) -> Result<(), String> {
        // Listed once and then tracked here, because a cloud's list may lag behind its changes.
        let mut machines = self.config.provider.list(&self.prefix).await?;
        let mut tokens: BTreeMap<String, TokenId> = BTreeMap::new();
        let mut waiting_since: BTreeMap<String, Instant> = BTreeMap::new();
        while scaler.is_current(&self.order) {
            let fleet = Fleet::of(&self.registry().await?);
            machines.retain(|name| fleet.number(name).is_some());
            let mut plan = decide(&fleet, &machines, self.order.target);
            plan.create.truncate(PARALLEL_MAX);
            plan.delete.truncate(PARALLEL_MAX);
            scaler.report(&self.order, progress(&machines, &plan));
            // A machine that existed already has not used its token.
            for (_, token) in
                tokens.extract_if(.., |name, _| !plan.joining.contains(name)).collect::<Vec<_>>()
            {
                self.revoke(token).await;
            }
            waiting_since.retain(|name, _| plan.joining.contains(name));
            let mut late = plan.joining.clone();
            late.retain(|name| {
                waiting_since.entry(name.clone()).or_insert_with(Instant::now).elapsed()
                    >= self.config.join_timeout
            });
            if !late.is_empty() {
                for name in &late {
                    self.discard(name, tokens.remove(name)).await?;
                    machines.remove(name);
                }
                scaler.report(&self.order, progress(&machines, &Plan { create: Vec::new(), ..plan }));
                let (names, timeout) = (late.join(", "), self.config.join_timeout);
                return Err(format!(
                    "deleted {names}: no agent with that host name joined within {timeout:?}"
                ));
            }
            for agent in &plan.drain {
                let deadline_ms = self.order.drain_deadline_ms;
                let drain = ServiceOrder::Drain { deadline_ms, grace_max_ms: None, remove: true };
                self.order_service(*agent, drain)
                    .await
                    .map_err(|why| format!("cannot drain an agent: {why}"))?;
            }
            if plan.create.is_empty() && plan.delete.is_empty() {
                if plan.joining.is_empty() && plan.draining.is_empty() {
                    return verdict(&fleet, &machines, plan.excess);
                }
                sleep(POLL).await;
                continue;
            }
            let mut calls = JoinSet::new();
            for name in plan.create.clone() {
                let this = self.clone();
                calls.spawn(async move { this.create(&name).await.map(|token| (name, true, token)) });
            }
            for name in plan.delete.clone() {
                let agents: Vec<AgentId> = fleet.agents_of(&name).iter().map(|node| node.id).collect();
                let this = self.clone();
                calls.spawn(async move { this.delete(&name, &agents).await.map(|()| (name, false, None)) });
            }
            let mut failure = None;
            for result in calls.join_all().await {
                match result {
                    Ok((name, true, token)) => {
                        tokens.extend(token.map(|token| (name.clone(), token)));
                        machines.insert(name);
                    }
                    Ok((name, false, _)) => drop(machines.remove(&name)),
                    Err(why) => failure = failure.or(Some(why)),
                }
            }
            if let Some(why) = failure {
                scaler.report(&self.order, progress(&machines, &decide(&fleet, &machines, None)));
                return Err(why);
            }
        }
        Ok(())
    }

    /// Returns the ID of the machine's join token; an insecure cluster has none.
    async fn create(&self, name: &str) -> Result<Option<TokenId>, String> {
        let registry = self.registry().await?;
        self.audit(format!("create machine {name}")).await?;
        let token =
            self.join_token(&registry).await.map_err(|why| format!("cannot create a join token: {why}"))?;
        let masters = self.handle.leader().borrow().masters.clone();
        let text = token.as_ref().map(Token::text);
        let token = token.map(|token| token.id());
        info!(machine = name, "creating a machine");
        let Err(why) = self.config.provider.create(&self.prefix, name, &masters, text.as_deref()).await
        else {
            return Ok(token);
        };
        if let Err(error) = self.discard(name, token).await {
            warn!(machine = name, error, "cannot clean up after a failed creation");
        }
        Err(why)
    }

    /// Revokes the token of a machine that has not joined, and deletes whatever exists of the machine.
    async fn discard(&self, name: &str, token: Option<TokenId>) -> Result<(), String> {
        if let Some(token) = token {
            self.revoke(token).await;
        }
        // If its agent has registered after all, it may have tasks.
        if Fleet::of(&self.registry().await?).agents_of(name).is_empty() {
            self.delete(name, &[]).await?;
        }
        Ok(())
    }

    async fn delete(&self, name: &str, agents: &[AgentId]) -> Result<(), String> {
        // Also proves that this master still leads.
        self.audit(format!("delete machine {name}")).await?;
        let registry = self.registry().await?;
        info!(machine = name, "deleting a machine");
        self.config.provider.delete(&self.prefix, name).await?;
        for agent in agents {
            // The key may survive on a disk that is used again.
            if let Some(key) = registry.access().key_of_agent(*agent) {
                let revoked = self.change_access(&self.order.sight, AccessOrder::RevokeNode { key }).await;
                revoked.map_err(|why| format!("deleted {name}, but cannot revoke its key: {why}"))?;
            }
            for _ in 0..DISCONNECT_POLLS {
                if self.registry().await?.agent(*agent).is_none()
                    || self.order_service(*agent, ServiceOrder::Remove { with_tasks: false }).await.is_ok()
                {
                    break;
                }
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    async fn join_token(&self, registry: &Registry) -> Result<Option<Token>, String> {
        let authority = registry.access().authorities().last();
        let Some(pin) = authority.and_then(|authority| Pin::of(&authority.certificate.as_slice().into()))
        else {
            return Ok(None);
        };
        let token = Token::new(Kind::Join, pin);
        let lifetime = self.config.provider.timeout + self.config.join_timeout;
        let until = Moment { at: registry.time(), wall_ms: now_ms() }.plus_ms(lifetime.as_millis() as u64);
        let (id, secret) = (token.id(), token.secret_hash());
        let record = JoinToken { id, secret, node: NodeKind::Agent, uses: 1, until, revoked: false };
        self.change_access(&self.order.sight, AccessOrder::AddJoinToken(record)).await?;
        Ok(Some(token))
    }

    /// Revokes a token that is still unused. The master does so itself, as the caller's account may be gone.
    async fn revoke(&self, token: TokenId) {
        let revoke = async {
            if self.registry().await?.access().join_token(token).is_some_and(|known| known.uses > 0) {
                self.change_access(&Sight::master(), AccessOrder::RevokeToken { token }).await?;
            }
            Ok::<_, String>(())
        };
        if let Err(error) = revoke.await {
            warn!(%token, error, "cannot revoke a join token; it stays valid until it expires");
        }
    }

    async fn audit(&self, object: String) -> Result<(), String> {
        self.change_access(&self.order.sight, AccessOrder::Audited { action: Action::ChangeAgents, object })
            .await
    }

    async fn change_access(&self, sight: &Sight, order: AccessOrder) -> Result<(), String> {
        let call = |call| Call::ChangeAccess { call, order };
        commit(&self.handle, sight, self.order.epoch, call).await.map_err(|status| status.message().into())
    }

    async fn order_service(&self, agent: AgentId, order: ServiceOrder) -> Result<(), String> {
        let call = |call| Call::OrderService { call, agent, order };
        let committed = commit(&self.handle, &self.order.sight, self.order.epoch, call).await;
        committed.map_err(|status| status.message().into())
    }

    async fn registry(&self) -> Result<Registry, String> {
        registry_in(&self.handle, self.order.epoch).await.map_err(|status| status.message().into())
    }
}

/// Fails unless this master has led without interruption since `epoch` began: another leader may have scaled meanwhile.
async fn registry_in(handle: &Handle, epoch: Epoch) -> Result<Registry, Status> {
    let state = handle.state().await.map_err(|refused| status::refused(&refused))?;
    if state.epoch != epoch {
        return Err(Status::unavailable("the leader has changed"));
    }
    Ok(state.registry)
}

/// Makes an operator's call, and fails if the log rejects it.
pub(super) async fn commit(
    handle: &Handle,
    sight: &Sight,
    epoch: Epoch,
    call: impl FnOnce(AdminId) -> Call,
) -> Result<(), Status> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| Status::internal(error.to_string()))?;
    let time = registry_in(handle, epoch).await?.time();
    let call = call(AdminId { request: RequestId(u128::from_be_bytes(random).max(1)), time });
    settle(handle.call(sight.clone(), call).await.map_err(|refused| status::refused(&refused))?).map(drop)
}

fn progress(machines: &BTreeSet<String>, plan: &Plan) -> Vec<pb::Machine> {
    let stages = [
        (&plan.create, "CREATING"),
        (&plan.joining, "JOINING"),
        (&plan.draining, "DRAINING"),
        (&plan.delete, "DELETING"),
    ];
    let machine = |name: &String| {
        let state = stages.iter().find(|(names, _)| names.contains(name)).map_or("READY", |(_, state)| state);
        pb::Machine { name: name.clone(), state: state.into() }
    };
    machines.iter().chain(&plan.create).map(machine).collect()
}

/// The result of an operation that has nothing left to do.
fn verdict(fleet: &Fleet, machines: &BTreeSet<String>, excess: usize) -> Result<(), String> {
    if excess == 0 {
        return Ok(());
    }
    let size = fleet.size();
    let own = machines.iter().flat_map(|name| fleet.agents_of(name)).filter(|node| !node.is_leaving);
    let (stateful, foreign) = (own.clone().filter(|node| node.has_volumes).count(), size - own.count());
    Err(format!(
        "the cluster cannot shrink below {size}: {foreign} not created by the provider, {stateful} with persistent volumes"
    ))
}

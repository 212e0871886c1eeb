//! One scaling operation: performs what [`decide`] plans, until nothing is left to do or something fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_identity::token::{Kind, Pin, Token};
use proffer_records::text::now_ms;
use proffer_registry::Registry;
use proffer_types::access::{AccessOrder, JoinToken, MachineRecord, NodeKind, TokenId};
use proffer_types::call::Call;
use proffer_types::command::AdminId;
use proffer_types::maintenance::{Moment, ServiceOrder};
use proffer_types::states::MachineState;
use proffer_types::{Action, AgentId, ClusterTime, Epoch, RequestId, Sight, level};
use proffer_wire::scaling::v1 as pb;
use proffer_wire::status;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::{info, warn};

use super::decide::{Goal, Plan, decide};
use super::fleet::{Fleet, Obstacle, Stage};
use super::{Config, Order, Scaler};
use crate::driver::Handle;
use crate::serve::settle;

/// How often agents that join or drain are checked.
const POLL: Duration = Duration::from_millis(200);
/// Calls of the provider that run at once.
const PARALLEL_MAX: usize = 8;
/// How many polls the agent of a deleted machine gets to disconnect. After that it is removed when it is unreachable.
const DISCONNECT_POLLS: u32 = 25;
/// How long an operation waits for an agent to reconnect and report its volumes. After a failover, that takes up to 10 s.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a fence outlasts the provider's timeout: a cloud may still act on a call that was killed.
const FENCE_MARGIN: Duration = Duration::from_secs(60);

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
        let mut goal = self.order.goal.clone();
        let mut reports_since = Instant::now();
        while scaler.is_current(&self.order) {
            let fleet = self.fleet().await?;
            goal.waits = reports_since.elapsed() < REPORT_TIMEOUT;
            machines.retain(|name| fleet.number(name).is_some());
            let mut plan = decide(&fleet, &machines, &goal);
            if goal.waits && !plan.awaits_report {
                reports_since = Instant::now();
            }
            if !plan.reactivate.is_empty() {
                for agent in plan.reactivate {
                    let reactivated =
                        self.order_service(agent, ServiceOrder::Reactivate { windows: false }).await;
                    reactivated.map_err(|why| format!("cannot reactivate an agent: {why}"))?;
                    goal.reactivated(agent);
                }
                continue;
            }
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
                let mut deleted = Vec::new();
                for name in late {
                    if self.discard(&name, tokens.remove(&name)).await? {
                        machines.remove(&name);
                        deleted.push(name);
                    }
                }
                if deleted.is_empty() {
                    continue;
                }
                scaler.report(&self.order, progress(&machines, &Plan { create: Vec::new(), ..plan }));
                let (names, timeout) = (deleted.join(", "), self.config.join_timeout);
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
                goal.drained.insert(*agent);
            }
            if plan.create.is_empty() && plan.delete.is_empty() {
                if plan.is_final() {
                    return verdict(&fleet, &machines, &plan, &goal);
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
                let this = self.clone();
                calls.spawn(async move { this.delete(&name).await.map(|deleted| (name, !deleted, None)) });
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
                scaler.report(&self.order, progress(&machines, &decide(&fleet, &machines, &Goal::default())));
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
        self.put(MachineRecord { is_new: true, token, ..record(&registry, name) }).await?;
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

    /// Revokes the token of a machine that has not joined, and deletes whatever exists of the machine. Returns false if it has
    /// joined after all.
    async fn discard(&self, name: &str, token: Option<TokenId>) -> Result<bool, String> {
        if let Some(token) = token {
            self.revoke(token).await;
        }
        self.delete(name).await
    }

    /// Returns false if the machine must be kept after all.
    async fn delete(&self, name: &str) -> Result<bool, String> {
        // The fence comes before the last check, so that no volume is created between that and the deletion.
        let registry = self.registry().await?;
        let before = record(&registry, name);
        let fenced_until =
            registry.time().plus_ms((self.config.provider.timeout + FENCE_MARGIN).as_millis() as u64);
        self.put(MachineRecord { fenced_until: fenced_until.max(before.fenced_until), ..before.clone() })
            .await?;
        let fleet = self.fleet().await?;
        // A previous leader's call may still be running, so its fence stays.
        let fenced_until = before.fenced_until;
        if !fleet.may_delete(name) {
            self.put(MachineRecord { fenced_until, ..record(&self.registry().await?, name) }).await?;
            return Ok(false);
        }
        // Also proves that this master still leads.
        self.audit(format!("delete machine {name}")).await?;
        let registry = self.registry().await?;
        if let Some(token) = before.token {
            self.revoke(token).await;
        }
        info!(machine = name, "deleting a machine");
        self.config.provider.delete(&self.prefix, name).await?;
        for agent in fleet.agents_of(name).iter().map(|node| &node.id) {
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
        self.put(MachineRecord { is_new: false, token: None, fenced_until, ..before }).await?;
        Ok(true)
    }

    /// Does nothing before the upgrade to cluster version 8 is finished.
    async fn put(&self, record: MachineRecord) -> Result<(), String> {
        if self.registry().await?.level() < level::V0_4 {
            return Ok(());
        }
        self.change_access(&Sight::master(), AccessOrder::PutMachine(record)).await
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

    async fn fleet(&self) -> Result<Fleet, String> {
        let view = self.handle.view(Sight::master(), false, 0).await.ok();
        let view = view.as_ref().filter(|view| view.epoch == self.order.epoch);
        view.and_then(|view| Some(Fleet::of(view.registry.whole()?, view)))
            .ok_or_else(|| "the leader has changed".into())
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

/// The record of a machine, or an empty one.
pub(super) fn record(registry: &Registry, name: &str) -> MachineRecord {
    let empty =
        || MachineRecord { name: name.into(), is_new: false, token: None, fenced_until: ClusterTime(0) };
    registry.access().machine(name).cloned().unwrap_or_else(empty)
}

fn progress(machines: &BTreeSet<String>, plan: &Plan) -> Vec<pb::Machine> {
    let stages = [
        (&plan.create, MachineState::Creating),
        (&plan.joining, MachineState::Joining),
        (&plan.draining, MachineState::Draining),
        (&plan.delete, MachineState::Deleting),
    ];
    let machine = |name: &String| {
        let otherwise = plan.kept.get(name).map_or(MachineState::Ready, |obstacle| obstacle.state());
        let state =
            stages.iter().find(|(names, _)| names.contains(name)).map_or(otherwise, |(_, state)| *state);
        pb::Machine { name: name.clone(), state: state.into() }
    };
    machines.iter().chain(&plan.create).map(machine).collect()
}

/// The result of an operation that has nothing left to do.
fn verdict(fleet: &Fleet, machines: &BTreeSet<String>, plan: &Plan, goal: &Goal) -> Result<(), String> {
    // Autoscaling only wishes to shrink, and tries again later.
    let Some(target) = goal.target.filter(|_| goal.idle.is_none()) else { return Ok(()) };
    let size = fleet.size();
    let what = if plan.excess > 0 {
        let own = machines.iter().flat_map(|name| fleet.agents_of(name));
        let own = own.filter(|node| node.stage == Stage::Staying);
        let stateful = own.clone().filter(|node| node.obstacle == Some(Obstacle::HasVolumes)).count();
        let foreign = size - own.count();
        format!(
            "the cluster cannot shrink below {size}: {foreign} not created by the provider, {stateful} with persistent \
             volumes"
        )
    } else if plan.kept.len() > target {
        format!("{} of the provider's machines cannot be deleted", plan.kept.len())
    } else {
        return Ok(());
    };
    let state = pb::Scaling { machines: progress(machines, plan), ..pb::Scaling::default() };
    Err([vec![what], proffer_records::Scaling::from(state).kept()].concat().join(". Scaling "))
}

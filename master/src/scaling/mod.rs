//! Grows and shrinks the cluster through a provider, on the leader. The target is not replicated: the provider knows which
//! machines exist, and the registry knows which are new, leaving or being deleted.

mod auto;
mod config;
mod decide;
mod fleet;
#[cfg(test)]
mod histories;
mod operation;
mod provider;

use std::sync::Arc;
use std::time::Duration;

use proffer_types::access::AccessOrder;
use proffer_types::call::Call;
use proffer_types::command::Rejection;
use proffer_types::limits::DURATION_MAX_MS;
use proffer_types::states::ScalingState;
use proffer_types::{Action, Epoch, ErrorReason, Sight, level};
use proffer_wire::malformed::{InvalidField, Malformed};
use proffer_wire::scaling::v1 as pb;
use proffer_wire::status;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::driver::Handle;
use config::AGENTS_MAX;
pub use config::{Config, Flags};
use decide::Goal;
use fleet::Fleet;
use operation::Operation;

/// How long tasks have to leave a machine unless the request specifies it (milliseconds).
const DRAIN_DEADLINE_MS: u64 = 600_000;
/// How often the leader checks for work that nobody has requested.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// After a failure, it starts no such work for this long.
const FAILURE_PAUSE: Duration = Duration::from_secs(60);

/// A request for an operation.
#[derive(Clone)]
struct Order {
    number: u64,
    epoch: Epoch,
    goal: Goal,
    drain_deadline_ms: u64,
    /// The operation runs with this caller's permissions, and is audited in their name.
    sight: Sight,
}

/// The newest order and its progress.
#[derive(Clone)]
struct Latest {
    order: Order,
    machines: Vec<pb::Machine>,
    result: Option<Result<(), String>>,
}

/// Runs one operation at a time. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Scaler {
    handle: Handle,
    config: Option<Config>,
    latest: Arc<watch::Sender<Option<Latest>>>,
}

impl Scaler {
    pub(crate) fn start(handle: Handle, config: Option<Config>) -> Self {
        let scaler = Self { handle, config: config.clone(), latest: Arc::new(watch::Sender::new(None)) };
        if let Some(config) = config {
            tokio::spawn(scaler.clone().run(config));
        }
        scaler
    }

    /// Validates and audits a request, and starts its operation. The caller must have been authorized.
    pub(crate) async fn scale(&self, sight: Sight, request: pb::ScaleClusterRequest) -> Result<(), Status> {
        let state = self.handle.state().await.map_err(|refused| status::refused(&refused))?;
        let invalid = |path: &str, reason: String| {
            let fields = vec![InvalidField { path: path.into(), reason }];
            status::malformed(&Malformed::Invalid { fields, more: 0 })
        };
        let target = request.agents.filter(|agents| *agents <= AGENTS_MAX);
        let target = target.ok_or_else(|| invalid("agents", format!("must be 0 to {AGENTS_MAX}")))? as usize;
        let drain_deadline_ms = request.drain_deadline_ms.unwrap_or(DRAIN_DEADLINE_MS);
        if drain_deadline_ms > DURATION_MAX_MS {
            return Err(invalid("drain_deadline_ms", format!("must be at most {DURATION_MAX_MS}")));
        }
        let Some(config) = &self.config else {
            let text = "the leader has no provider: set `provider` in the configuration of every master";
            return Err(status::status(Code::FailedPrecondition, ErrorReason::NoProvider, text.into(), &[]));
        };
        if let Some(limits) = config.autoscale.filter(|limits| !(limits.min..=limits.max).contains(&target)) {
            let reason = format!("must be {} to {}, the limits of autoscaling", limits.min, limits.max);
            return Err(invalid("agents", reason));
        }
        if state.registry.level() < level::V0_3 {
            return Err(status::rejected(Rejection::UpgradeUnfinished));
        }
        let order =
            AccessOrder::Audited { action: Action::ChangeAgents, object: format!("scale to {target}") };
        operation::commit(&self.handle, &sight, state.epoch, |call| Call::ChangeAccess { call, order })
            .await?;
        let goal = Goal { target: Some(target), ..Goal::default() };
        self.submit(Order { number: 0, epoch: state.epoch, goal, drain_deadline_ms, sight });
        Ok(())
    }

    /// The state of the current or last operation of this leadership.
    pub(crate) async fn state(&self) -> Result<pb::Scaling, Status> {
        let state = self.handle.state().await.map_err(|refused| status::refused(&refused))?;
        let latest = self.latest.borrow().clone().filter(|latest| latest.order.epoch == state.epoch);
        let limits = self.config.as_ref().and_then(|config| config.autoscale);
        let (word, error) = match latest.as_ref().map(|latest| &latest.result) {
            None if self.config.is_none() => (ScalingState::NoProvider, ""),
            None => (ScalingState::Idle, ""),
            Some(None) => (ScalingState::Scaling, ""),
            Some(Some(Ok(()))) => (ScalingState::Done, ""),
            Some(Some(Err(why))) => (ScalingState::Failed, why.as_str()),
        };
        Ok(pb::Scaling {
            state: word.into(),
            error: error.into(),
            target: latest.as_ref().and_then(|latest| latest.order.goal.target).map(|target| target as u64),
            agents: state.registry.agents_len() as u64,
            machines: latest.map(|latest| latest.machines).unwrap_or_default(),
            autoscale_min: limits.map_or(0, |limits| limits.min as u64),
            autoscale_max: limits.map(|limits| limits.max as u64),
        })
    }

    fn submit(&self, order: Order) {
        self.latest.send_modify(|latest| {
            // A repeated request joins the running operation, which keeps track of its tokens.
            let same = |running: &Order| {
                (running.epoch, &running.goal, running.drain_deadline_ms)
                    == (order.epoch, &order.goal, order.drain_deadline_ms)
            };
            if !latest.as_ref().is_some_and(|latest| latest.result.is_none() && same(&latest.order)) {
                let number = latest.as_ref().map_or(0, |latest| latest.order.number + 1);
                *latest =
                    Some(Latest { order: Order { number, ..order }, machines: Vec::new(), result: None });
            }
        });
    }

    fn is_current(&self, order: &Order) -> bool {
        self.latest.borrow().as_ref().is_some_and(|latest| latest.order.number == order.number)
    }

    fn update(&self, order: &Order, change: impl FnOnce(&mut Latest)) {
        // Only new orders need to wake the loop.
        self.latest.send_if_modified(|latest| {
            if let Some(latest) = latest.as_mut().filter(|latest| latest.order.number == order.number) {
                change(latest);
            }
            false
        });
    }

    fn report(&self, order: &Order, machines: Vec<pb::Machine>) {
        self.update(order, |latest| latest.machines = machines);
    }

    fn open_order(&self) -> Option<Order> {
        self.latest
            .borrow()
            .as_ref()
            .filter(|latest| latest.result.is_none())
            .map(|latest| latest.order.clone())
    }

    async fn run(self, config: Config) {
        let mut orders = self.latest.subscribe();
        let mut history = auto::History::default();
        let mut paused_until = Instant::now();
        loop {
            let Some(order) = self.open_order() else {
                if timeout(CHECK_PERIOD, orders.changed()).await.is_err() && paused_until <= Instant::now() {
                    self.check(&config, &mut history).await;
                }
                continue;
            };
            let cluster = self.handle.state().await.ok().and_then(|state| state.registry.cluster());
            let (handle, prefix) = (self.handle.clone(), fleet::prefix(cluster.unwrap_or_default()));
            let result = match cluster {
                Some(_) => {
                    Operation { handle, config: config.clone(), order: order.clone(), prefix }
                        .run(&self)
                        .await
                }
                None => Err("the leader has changed".into()),
            };
            if let Err(error) = &result {
                warn!(target = order.goal.target, error, "scaling failed");
            }
            // Also if an agent is leaving whose machine the provider does not list, or it would be asked all the time.
            if result.is_err() || order.goal.target.is_none() {
                paused_until = Instant::now() + FAILURE_PAUSE;
            }
            self.update(&order, |latest| latest.result = Some(result));
        }
    }

    /// Starts an operation if autoscaling wants one, or if a removal is unfinished.
    async fn check(&self, config: &Config, history: &mut auto::History) {
        let view = self.handle.view(Sight::master(), false, 0).await.ok();
        let whole = view.as_ref().and_then(|view| Some((view, view.registry.whole()?)));
        let Some((view, registry)) = whole.filter(|(_, registry)| registry.level() >= level::V0_3) else {
            *history = auto::History::default();
            return;
        };
        let fleet = Fleet::of(registry, view);
        let goal = config.autoscale.and_then(|limits| {
            history.goal(limits, &auto::Load::of(registry, &fleet, &view.demands), view.time.0)
        });
        if let Some(goal) = goal.or_else(|| fleet.has_leftover().then(Goal::default))
            && self.open_order().is_none()
        {
            info!(target = goal.target, agents = fleet.size(), "scaling without a request");
            let (epoch, sight) = (view.epoch, Sight::master());
            self.submit(Order { number: 0, epoch, goal, drain_deadline_ms: DRAIN_DEADLINE_MS, sight });
        }
    }
}

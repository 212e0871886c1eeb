//! Named networks on the node: installs the overlay from the endpoint table, and makes launches wait for their network.

pub(crate) mod cni;
mod paths;
mod plan;
pub(crate) mod stable;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use proffer_containerizer::overlay::{Findings, Plan, Reach, probe};
use proffer_containerizer::{NamedAddress, Options, chain};
use proffer_types::agent::{Underlay, one_line};
use proffer_types::network::UNDERLAY_MTU;
use proffer_types::record::{Assignment, LaunchOrder, Link};
use proffer_types::{AgentId, Reason};
use proffer_wire::agent::v1 as pb;
use tokio::sync::{mpsc, watch};

use crate::discovery::Discovery;
use crate::make::News;
use cni::Cni;

/// How often routes and neighbours are repaired, whose changes the kernel is not asked to report, and a failure is retried.
const REPAIR_PERIOD: Duration = Duration::from_secs(5);

/// What the node was last made to fit.
#[derive(Default)]
struct Installed {
    plan: Plan,
    failure: Option<String>,
}

impl Installed {
    fn is_ready(&self, network: u64, address: Ipv4Addr, resolves_itself: bool) -> bool {
        self.plan.hosts(network, address) && (!resolves_itself || self.plan.stable.tasks.contains(&address))
    }
}

/// Whether a launch must be in the table before it starts, or its own name would resolve to the stable address.
fn resolves_itself(order: &LaunchOrder) -> bool {
    order.spec.traffic.stable_address
        && order.spec.membership.as_ref().is_some_and(|it| !it.aliases.is_empty())
}

/// The agent's handle on named networks. The default has none. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Networks {
    agent: watch::Sender<Option<AgentId>>,
    installed: watch::Sender<Installed>,
    pub(crate) cni: Option<Arc<Cni>>,
}

impl Networks {
    /// Follows the table of `discovery` while the agent runs.
    pub(crate) fn start(
        options: Options,
        discovery: Discovery,
        cni: Cni,
        news: mpsc::UnboundedSender<News>,
    ) -> Self {
        let networks = Self { cni: Some(Arc::new(cni)), ..Self::default() };
        tokio::spawn(paths::watch(networks.installed.subscribe(), discovery.clone()));
        tokio::spawn(networks.clone().follow(Arc::new(options), discovery, news));
        networks
    }

    /// Notes the id under which the table lists this agent.
    pub(crate) fn identify(&self, agent: Option<AgentId>) {
        self.agent.send_if_modified(|known| std::mem::replace(known, agent) != agent);
    }

    async fn follow(self, options: Arc<Options>, discovery: Discovery, news: mpsc::UnboundedSender<News>) {
        let Some(mut records) = discovery.overlay() else { return };
        let (mut agent, mut reported, mut is_clear) = (self.agent.subscribe(), Underlay::default(), false);
        let mut repair_at = tokio::time::Instant::now();
        loop {
            let (id, address) =
                (*agent.borrow_and_update(), discovery.names().and_then(|names| names.address));
            let plan = plan::of(&records.borrow_and_update(), id, address, &discovery.lost());
            let is_empty = plan.networks.is_empty();
            // A node that has never had a network stays untouched.
            let is_idle = is_empty && (is_clear || !options.networks().directory.exists());
            // Most changes of tasks concern other nodes' networks.
            let is_due = repair_at <= tokio::time::Instant::now() || self.installed.borrow().plan != plan;
            if id.is_some() && !is_idle && is_due {
                repair_at = tokio::time::Instant::now() + REPAIR_PERIOD;
                let options = options.clone();
                let applying = tokio::task::spawn_blocking(move || {
                    let applied =
                        options.maker.open(&options.networks()).and_then(|maker| maker.apply(&plan));
                    (plan, applied.map_err(|error| chain(&error)))
                });
                let Ok((plan, applied)) = applying.await else { return };
                is_clear = is_empty && !applied.as_ref().is_ok_and(|found| found.is_installed);
                let underlay = if is_empty { Underlay::default() } else { underlay(&applied) };
                if underlay != reported {
                    if let Err(error) = &applied {
                        tracing::warn!(error, "cannot set up named networks; trying again");
                    }
                    reported.clone_from(&underlay);
                    let _ = news.send(News::Networks(underlay));
                }
                self.installed.send_replace(Installed { plan, failure: applied.err() });
            }
            tokio::select! {
                changed = records.changed() => if changed.is_err() { return },
                _ = agent.changed() => {}
                () = tokio::time::sleep_until(repair_at), if id.is_some() && !is_idle => {}
            }
        }
    }

    /// A launch's address on the overlay, if its block and the policy are installed already.
    pub(crate) fn at_hand(&self, order: &LaunchOrder) -> Option<NamedAddress> {
        let (network, address) = (order.assignment.as_ref()?.network, assigned(order));
        let installed = self.installed.borrow();
        let address = address.filter(|address| {
            installed.failure.is_none() && installed.is_ready(network, *address, resolves_itself(order))
        })?;
        Some(NamedAddress { address, namespace: None })
    }

    /// Waits until a launch's network is ready for it.
    pub(crate) fn attach(
        &self,
        order: &LaunchOrder,
    ) -> impl Future<Output = Result<NamedAddress, (Reason, String)>> + use<> {
        let assignment = order.assignment.as_deref().cloned();
        // Before the future runs, so that the launch's end always finds the attachment.
        let by_plugins = match (&assignment, &self.cni) {
            (Some(Assignment { link: Link::Cni(config), .. }), Some(cni)) => Some(cni.attach(order, config)),
            _ => None,
        };
        let (mut installed, resolves_itself) = (self.installed.subscribe(), resolves_itself(order));
        async move {
            if let Some(attaching) = by_plugins {
                return attaching.await;
            }
            let unassigned =
                || (Reason::ContainerRefused, "the masters have assigned the task no network".to_owned());
            let Some(Assignment { network, link: Link::Overlay(address) }) = assignment else {
                return Err(unassigned());
            };
            let installed =
                installed.wait_for(|installed| installed.is_ready(network, address, resolves_itself)).await;
            match &installed.map_err(|_| unassigned())?.failure {
                None => Ok(NamedAddress { address, namespace: None }),
                Some(failure) => Err((Reason::LaunchFailed, format!("set up the task's network: {failure}"))),
            }
        }
    }

    /// Sends test packets to other agents.
    pub(crate) async fn probe(&self, agents: Vec<u64>) -> Result<pb::ProbeResults, String> {
        const TABLE_TIMEOUT: Duration = Duration::from_secs(5);
        let mut installed = self.installed.subscribe();
        let own = self.agent.borrow().map(|agent| agent.0);
        let agents: Vec<u64> = agents.into_iter().filter(|agent| Some(*agent) != own).collect();
        let knows_all = |it: &Installed| {
            it.plan.own.is_some() && agents.iter().all(|agent| it.plan.peers.contains_key(agent))
        };
        let (peers, mtu) = match tokio::time::timeout(TABLE_TIMEOUT, installed.wait_for(knows_all)).await {
            Ok(Ok(it)) => {
                (agents.iter().map(|agent| it.plan.peers[agent].clone()).collect::<Vec<_>>(), it.plan.mtu())
            }
            _ => return Err("the agent has not received the current table of networks: try again".into()),
        };
        let reached =
            tokio::task::spawn_blocking(move || probe(&peers, mtu).map_err(|error| chain(&error))).await;
        let reached = reached.map_err(|error| error.to_string())??;
        let with = |wanted| {
            agents.iter().zip(&reached).filter(|(_, reach)| **reach == wanted).map(|(id, _)| *id).collect()
        };
        Ok(pb::ProbeResults {
            mtu,
            packets_too_large: with(Reach::OnlySmall),
            tunnel_blocked: with(Reach::OnlyOutside),
            unreachable: with(Reach::None),
        })
    }
}

/// The address that the masters have assigned to a launch.
pub(crate) fn assigned(order: &LaunchOrder) -> Option<Ipv4Addr> {
    order.assignment.as_ref()?.address()
}

/// What the masters need to know. A usual node reports nothing, because each change makes the agent reconnect.
fn underlay(applied: &Result<Findings, String>) -> Underlay {
    /// As many as older masters can store. Where one is left out, launches fail on the agent instead of at Accept.
    const OVERLAPS_MAX: usize = 13;
    match applied {
        Ok(findings) => Underlay {
            mtu: findings.mtu.filter(|mtu| *mtu != UNDERLAY_MTU),
            overlaps: findings.overlaps.iter().take(OVERLAPS_MAX).copied().collect(),
            failure: None,
        },
        Err(failure) => Underlay { failure: Some(one_line(failure)), ..Underlay::default() },
    }
}

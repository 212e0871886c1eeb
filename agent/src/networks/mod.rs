//! Named networks on the node: installs the overlay from the endpoint table, and makes launches wait for their network.

pub(crate) mod cni;
mod encryption;
pub(crate) mod keys;
mod paths;
mod plan;
pub(crate) mod stable;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use proffer_containerizer::overlay::{Findings, Plan, Reach, probe};
use proffer_containerizer::{NamedAddress, Options, Protocol, chain};
use proffer_types::agent::{Underlay, one_line};
use proffer_types::network::UNDERLAY_MTU;
use proffer_types::network::encryption::Report;
use proffer_types::record::{Assignment, LaunchOrder, Link, TaskSpec};
use proffer_types::{AgentId, Reason};
use proffer_wire::agent::v1 as pb;
use tokio::sync::{mpsc, watch};

use crate::discovery::Discovery;
use crate::make::News;
use cni::Cni;
use encryption::Standing;
use keys::Keys;

/// How often routes and neighbours are repaired, whose changes the kernel is not asked to report, and a failure is retried.
const REPAIR_PERIOD: Duration = Duration::from_secs(5);

/// How often the agent tries to take a loopback port that is in use.
const PORT_RETRY: Duration = Duration::from_millis(500);

/// What the node was last made to fit.
#[derive(Default)]
struct Installed {
    plan: Plan,
    failure: Option<String>,
    /// The loopback ports that other programs have.
    busy_ports: BTreeSet<(Protocol, u16)>,
}

impl Installed {
    fn is_ready(&self, network: u64, address: Ipv4Addr, spec: &TaskSpec) -> bool {
        // Before it is in the table, its own name would resolve to the stable address.
        let resolves_itself =
            spec.traffic.stable_address && spec.membership.as_ref().is_some_and(|it| !it.aliases.is_empty());
        self.plan.hosts(network, address)
            && (!resolves_itself || self.plan.stable.tasks.contains(&address))
            && (spec.options.network.is_none() || self.plan.isolation.known.contains(&address))
    }

    /// Why a launch that is ready cannot start.
    fn obstacle(&self, network: u64, spec: &TaskSpec) -> Option<(Reason, String)> {
        let is_foreign =
            |key: &_| self.plan.loopback.ports.get(key).is_some_and(|to| !self.plan.hosts(network, *to.ip()));
        let mut wanted =
            spec.options.network.iter().flat_map(|it| &it.loopback_ports).map(plan::loopback_key);
        let taken = wanted.find(|key| self.busy_ports.contains(key) || is_foreign(key));
        let taken = taken
            .map(|(protocol, port)| format!("port {port}/{protocol} is in use on the node; publish another"));
        let failed = self
            .failure
            .as_ref()
            .map(|why| (Reason::LaunchFailed, format!("set up the task's network: {why}")));
        // Frameworks repeat a failed launch at once, and report only a refused one.
        failed.or_else(|| Some((Reason::ContainerRefused, taken?)))
    }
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
        keys: Keys,
        news: mpsc::UnboundedSender<News>,
    ) -> Self {
        let networks = Self { cni: Some(Arc::new(cni)), ..Self::default() };
        tokio::spawn(paths::watch(networks.installed.subscribe(), discovery.clone(), news.clone()));
        tokio::spawn(networks.clone().follow(Arc::new(options), discovery, keys, news));
        networks
    }

    /// Notes the id under which the table lists this agent.
    pub(crate) fn identify(&self, agent: Option<AgentId>) {
        self.agent.send_if_modified(|known| std::mem::replace(known, agent) != agent);
    }

    async fn follow(
        self,
        options: Arc<Options>,
        discovery: Discovery,
        mut keys: Keys,
        news: mpsc::UnboundedSender<News>,
    ) {
        let Some(mut records) = discovery.overlay() else { return };
        let standing = watch::Sender::new(Standing::default());
        let first = Report { keys: keys.public(), ..Report::default() };
        tokio::spawn(encryption::report(standing.subscribe(), first, news.clone()));
        let publish =
            |new: Standing| _ = standing.send_if_modified(|old| std::mem::replace(old, new) != *old);
        let (mut agent, mut reported, mut is_clear) = (self.agent.subscribe(), Underlay::default(), false);
        let (mut repair_at, mut awaits_port) = (tokio::time::Instant::now(), false);
        let task_uids = options.task_uids();
        loop {
            let (id, address) =
                (*agent.borrow_and_update(), discovery.names().and_then(|names| names.address));
            let (mut plan, asked) = {
                let records = records.borrow_and_update();
                let mut plan = plan::of(&records, id, address, &discovery.lost());
                keys.update(&encryption::state(&records));
                plan.encryption = encryption::plan(&records, &keys, plan.port);
                let asked = Standing::new(&records, &keys, &plan);
                (plan, asked)
            };
            plan.loopback.task_uids.clone_from(&task_uids);
            let is_empty = plan.networks.is_empty();
            // A node that has never had a network stays untouched.
            let is_idle = is_empty && (is_clear || !options.networks().directory.exists());
            // Most changes of tasks concern other nodes' networks.
            let is_due = repair_at <= tokio::time::Instant::now()
                || self.installed.borrow().plan != plan
                || !standing.borrow().asks_as(&asked)
                || awaits_port;
            if is_idle {
                publish(asked);
            } else if id.is_some() && is_due {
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
                publish(asked.after(&plan, &applied));
                let mut busy_ports = applied.as_ref().map(|it| it.busy_ports.clone()).unwrap_or_default();
                awaits_port = !busy_ports.is_empty();
                if awaits_port {
                    repair_at = tokio::time::Instant::now() + PORT_RETRY;
                }
                busy_ports.retain(|key| !plan::is_on_sibling(&records.borrow(), id, *key));
                self.installed.send_replace(Installed { plan, failure: applied.err(), busy_ports });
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
            installed.is_ready(network, *address, &order.spec)
                && installed.obstacle(network, &order.spec).is_none()
        })?;
        Some(NamedAddress { address, namespace: None, dns: None })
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
        let (mut installed, spec) = (self.installed.subscribe(), order.spec.clone());
        async move {
            if let Some(attaching) = by_plugins {
                if spec.options.network.as_ref().is_some_and(|it| it.need_overlay()) {
                    return Err((
                        Reason::ContainerRefused,
                        "a CNI network has no segments, `internal` or loopback ports".into(),
                    ));
                }
                return attaching.await;
            }
            let unassigned =
                || (Reason::ContainerRefused, "the masters have assigned the task no network".to_owned());
            let Some(Assignment { network, link: Link::Overlay(address) }) = assignment else {
                return Err(unassigned());
            };
            let installed = installed.wait_for(|installed| installed.is_ready(network, address, &spec)).await;
            match installed.map_err(|_| unassigned())?.obstacle(network, &spec) {
                None => Ok(NamedAddress { address, namespace: None, dns: None }),
                Some(obstacle) => Err(obstacle),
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

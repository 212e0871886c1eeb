//! Answers reads with immutable views of the leader's state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use proffer_broker::LiveOffer;
use proffer_types::event::Refused;
use proffer_types::states::Standing;
use proffer_types::{AgentId, FrameworkId, Master, Sight, level};

use super::{Driver, WaitingView};
use crate::driver::{MasterView, State, Verdicts, View, masters};
use crate::seen::Seen;

/// The broker's state as readers see it. Copied once and kept until the state changes.
pub(super) struct Glance {
    demands: Arc<proffer_broker::Demands>,
    offers: Arc<Vec<LiveOffer>>,
    connected: Arc<BTreeSet<AgentId>>,
    broken_paths: Arc<BTreeMap<AgentId, Vec<AgentId>>>,
    volume_reports: proffer_queries::VolumeReports,
    revocable: Arc<BTreeMap<AgentId, proffer_types::Resources>>,
}

impl Driver {
    /// Drops reads whose caller is gone, and fails those that have waited too long.
    pub(super) fn end_reads(&mut self, now: Instant) {
        let applied = self.replica.registry().applied();
        for read in std::mem::take(&mut self.early) {
            if read.reply.is_closed() {
                continue;
            }
            if read.until > now {
                self.early.push(read);
                continue;
            }
            let _ = read.reply.send(Err(Refused::Invalid {
                field: "read.min_index".into(),
                reason: format!("{} is not reached: the leader is at {applied}", read.min_index),
            }));
        }
    }

    /// Answers the reads whose index is applied.
    pub(super) fn answer_early(&mut self) {
        let applied = self.replica.registry().applied();
        let (ready, waiting) =
            std::mem::take(&mut self.early).into_iter().partition(|w| w.min_index <= applied);
        self.early = waiting;
        let ready: Vec<WaitingView> = ready;
        if ready.is_empty() {
            return;
        }
        let view = self.view();
        for read in ready {
            let registry = Seen::new(self.replica.registry().clone(), read.sight);
            let view = view.clone().map(|view| View { registry, ..view });
            let _ = read.reply.send(view.ok_or_else(|| self.not_leader()));
        }
    }

    pub(super) fn verdicts(&self, framework: FrameworkId, after: AgentId, most: usize) -> Option<Verdicts> {
        let broker = self.replica.broker()?;
        let standings = broker.standings(framework);
        let mut agents = self.replica.registry().agents().map(|agent| agent.id).filter(|id| *id > after);
        let part: Vec<AgentId> = agents.by_ref().take(most).collect();
        let on = |agent: &AgentId| {
            let agent = *agent;
            let roles = standings.iter().map(|standing| &standing.role);
            roles.map(move |role| (agent, role.clone(), broker.verdict(framework, role, agent)))
        };
        let on_agents = part.iter().flat_map(on).collect();
        let more = part.last().copied().filter(|_| agents.next().is_some());
        Some(Verdicts { standings, on_agents, more })
    }

    pub(super) fn state(&self) -> Option<State> {
        self.replica.broker()?;
        Some(State { registry: self.replica.registry().clone(), epoch: self.epoch })
    }

    pub(super) fn view(&mut self) -> Option<View> {
        let broker = self.replica.broker()?;
        let glance = self.glance.get_or_insert_with(|| Glance {
            offers: Arc::new(broker.offers().cloned().collect()),
            demands: Arc::new(broker.demands()),
            connected: Arc::new(broker.connected_agents().collect()),
            broken_paths: Arc::new(broker.broken_paths().collect()),
            revocable: Arc::new(broker.revocable_estimates().clone()),
            volume_reports: Arc::new(
                broker.volume_reports().map(|(agent, all)| (agent, all.clone())).collect(),
            ),
        });
        let (volume_reports, revocable) = (glance.volume_reports.clone(), glance.revocable.clone());
        let (demands, broken_paths) = (glance.demands.clone(), glance.broken_paths.clone());
        let (offers, connected) = (glance.offers.clone(), glance.connected.clone());
        Some(View {
            registry: Seen::new(self.replica.registry().clone(), Sight::master()),
            unfiltered_offers: offers,
            connected,
            broken_paths,
            volume_reports,
            preemption: Arc::new(broker.preemption_states()),
            revocable,
            demands,
            masters: Arc::new(self.masters()),
            leader_id: self.settings.id,
            leader: self.settings.advertise.clone(),
            epoch: self.epoch,
            time: self.replica.time(self.now()),
        })
    }

    fn masters(&self) -> Vec<MasterView> {
        let status = self.raft.as_ref().map(proffer_raft::Handle::status);
        let view = |master: &Master| {
            let id = master.id.0;
            let own = id == self.settings.id;
            let peer = status.as_ref().and_then(|s| s.peers.iter().find(|peer| peer.id == id));
            MasterView {
                id,
                address: self.address_of(id).unwrap_or_else(|| master.address.clone()),
                leads: if own { Some(true) } else { peer.filter(|p| p.connected).map(|_| false) },
                standing: status
                    .as_ref()
                    .map_or(Standing::Voter, |status| masters::standing(master, &status.conf)),
                is_disk_low: if own {
                    self.signals.disk_low.load(Ordering::Relaxed)
                } else {
                    self.handover.is_disk_low(id)
                },
                level: if own { level::KNOWN } else { peer.map_or(0, |peer| peer.level.into()) },
                index: match (own, peer) {
                    (true, _) => status.as_ref().map_or(0, |s| s.last_index),
                    (false, peer) => peer.and_then(|p| p.matched).unwrap_or(0),
                },
            }
        };
        self.replica.registry().masters().iter().map(view).collect()
    }
}

//! The node's part in the overlay's encryption: which meshes it has, and what it reports of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use proffer_containerizer::overlay::{self, Findings, Mesh, Peer, Plan, Reach, check_wireguard, probe_mesh};
use proffer_types::AgentId;
use proffer_types::agent::one_line;
use proffer_types::discovery::Record;
use proffer_types::network::TunnelRecord;
use proffer_types::network::encryption::{CLEARTEXT, Encryption, PEERS_MAX, Phase, PublicKeys, Report, port};
use tokio::sync::{mpsc, watch};

use super::keys::Keys;
use crate::make::News;

/// A failed set-up is reported once it has lasted this long, because the agent retries it.
const SETUP_GRACE: Duration = Duration::from_secs(12);
/// The same for a path. Two nodes learn each other's keys at the same moment, so their handshakes often collide. WireGuard
/// retries a handshake after 5 s, and replaces a session that gets no reply after 15 s. Both can happen in a row.
const PATH_GRACE: Duration = Duration::from_secs(30);
/// The pause between probes, and the one while a path is in doubt.
const PAUSE: Duration = Duration::from_secs(10);
const SHORT_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn state(records: &BTreeMap<u64, Record>) -> Encryption {
    let found = records
        .values()
        .rev()
        .find_map(|it| if let Record::Encryption(state) = it { Some(state) } else { None });
    found.copied().unwrap_or_default()
}

fn tunnels(records: &BTreeMap<u64, Record>) -> impl Iterator<Item = &TunnelRecord> {
    records.values().filter_map(|it| if let Record::Tunnel(tunnel) = it { Some(tunnel) } else { None })
}

/// The meshes of a node with these keys, given the overlay's port for cleartext.
pub(super) fn plan(records: &BTreeMap<u64, Record>, keys: &Keys, tunnel_port: u16) -> overlay::Encryption {
    let state = state(records);
    let meshes = keys.pairs.iter().map(|(generation, key)| Mesh {
        port: port(tunnel_port, *generation),
        key: key.clone(),
        peers: tunnels(records).filter_map(|it| Some((it.agent.0, *it.keys.get(generation)?))).collect(),
    });
    overlay::Encryption {
        meshes: meshes.collect(),
        sending: Some(state.sending()).filter(|it| *it != CLEARTEXT).map(|it| port(tunnel_port, it)),
        refuses_cleartext: !state.accepts(CLEARTEXT),
        exceptions: tunnels(records).filter(|it| it.needs_mesh).map(|it| it.agent.0).collect(),
    }
}

/// What the table asks of the node, and what became of it.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Standing {
    state: Encryption,
    keys: PublicKeys,
    /// The agents that are worth probing.
    ready: BTreeSet<u64>,
    /// It is on a network with other machines.
    needs_wireguard: bool,
    /// It sends to some peers through the old mesh, so it has completed only the previous step.
    has_exceptions: bool,
    outcome: Outcome,
}

#[derive(Clone, Default, PartialEq)]
struct Outcome {
    has_failed: bool,
    failure: Option<String>,
    /// Its address in the tunnel, if it takes part.
    inner: Option<Ipv4Addr>,
    tunnel_port: u16,
    mtu: u32,
    /// The peers on other machines.
    remote: BTreeMap<u64, Peer>,
}

impl Standing {
    /// Before anything is installed, which is all for a node without networks.
    pub(super) fn new(records: &BTreeMap<u64, Record>, keys: &Keys, plan: &Plan) -> Self {
        let mut new = Self { state: state(records), keys: keys.public(), ..Self::default() };
        let generation = new.probed();
        let ready = tunnels(records).filter(|it| it.keys.contains_key(&generation) && !it.is_silent);
        new.ready = ready.map(|it| it.agent.0).collect();
        new.needs_wireguard = plan.address.is_some_and(|it| !it.is_loopback());
        new.has_exceptions = plan.encryption.exceptions.iter().any(|id| plan.peers.contains_key(id));
        new
    }

    /// Whether the table asks the same in both.
    pub(super) fn asks_as(&self, other: &Self) -> bool {
        (self.state, &self.ready) == (other.state, &other.ready)
    }

    pub(super) fn after(self, plan: &Plan, applied: &Result<Findings, String>) -> Self {
        if self.keys.is_empty() {
            return Self { outcome: Outcome { has_failed: applied.is_err(), ..Outcome::default() }, ..self };
        }
        let remote = applied.iter().flat_map(|it| &it.remote);
        let outcome = Outcome {
            has_failed: applied.is_err(),
            failure: applied.as_ref().map_or_else(|why| Some(why.clone()), |it| it.mesh_failure.clone()),
            inner: plan.own.as_ref().map(|own| own.inner),
            tunnel_port: plan.port,
            mtu: plan.mtu(),
            remote: remote.filter_map(|id| Some((*id, plan.peers.get(id)?.clone()))).collect(),
        };
        Self { outcome, ..self }
    }

    fn probed(&self) -> u64 {
        self.state.on_trial().unwrap_or_else(|| self.state.sending())
    }

    /// Blocks for up to three seconds. Returns the peers that fail.
    fn examine(&self) -> Result<BTreeMap<u64, Reach>, String> {
        let Outcome { failure, inner, tunnel_port, mtu, remote, .. } = &self.outcome;
        if self.probed() == CLEARTEXT {
            return Ok(BTreeMap::new());
        }
        if let Some(failure) = failure {
            return Err(failure.clone());
        }
        let (ids, peers): (Vec<u64>, Vec<Peer>) =
            remote.iter().filter(|(id, _)| self.ready.contains(id)).map(|(id, it)| (*id, it.clone())).unzip();
        let reached = match inner {
            Some(own) if !peers.is_empty() => {
                probe_mesh(port(*tunnel_port, self.probed()), *own, &peers, *mtu)
            }
            None if self.needs_wireguard => check_wireguard().map(|()| Vec::new()),
            _ => Ok(Vec::new()),
        };
        let reached = reached.map_err(|error| proffer_containerizer::chain(&error))?;
        Ok(ids.into_iter().zip(reached).filter(|(_, reach)| *reach != Reach::All).collect())
    }
}

/// Confirms steps, and probes the paths to the other nodes. Each change of the report makes the agent reconnect, so a fault
/// is named only once it has lasted.
pub(super) async fn report(
    mut standing: watch::Receiver<Standing>,
    mut report: Report,
    news: mpsc::UnboundedSender<News>,
) {
    let (mut sent, mut failing) = (report.clone(), BTreeMap::<u64, Instant>::new());
    let mut send = |report: &Report| {
        if sent != *report {
            sent.clone_from(report);
            let _ = news.send(News::Encryption(report.clone()));
        }
    };
    // The initial value says nothing about the keys that the node has from before.
    let (mut pause, mut generation, mut failed_since) = (None, CLEARTEXT, None);
    loop {
        tokio::select! {
            changed = standing.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
        let now = standing.borrow_and_update().clone();
        let (state, probed) = (now.state, now.probed());
        if state.phase == Phase::Settled && probed == CLEARTEXT {
            (report, pause, generation) = Default::default();
            send(&report);
            continue;
        }
        if std::mem::replace(&mut generation, probed) != probed {
            (failing, failed_since) = Default::default();
            report = Report { step: report.step, ..Report::default() };
        }
        report.keys.clone_from(&now.keys);
        if state.phase != Phase::Settled && state.on_trial().is_none() && !now.outcome.has_failed {
            report.step = state.step.saturating_sub(now.has_exceptions.into());
        }
        // The peers need the keys before they can respond.
        send(&report);

        let knows_all = now.outcome.remote.keys().all(|id| now.ready.contains(id));
        let Ok(examined) = tokio::task::spawn_blocking(move || now.examine()).await else { return };
        failed_since = examined.is_err().then(|| failed_since.unwrap_or_else(Instant::now));
        let lasts = failed_since.is_some_and(|since| since.elapsed() >= SETUP_GRACE);
        report.failure = examined.as_ref().err().filter(|_| lasts).map(|why| one_line(why));
        let failed = examined.unwrap_or_default();
        failing =
            failed.keys().map(|id| (*id, failing.get(id).copied().unwrap_or_else(Instant::now))).collect();
        let named = |only_small: bool| {
            let lasting = failed.iter().filter(|(id, _)| failing[*id].elapsed() >= PATH_GRACE);
            let chosen = lasting.filter(|(_, reach)| (**reach == Reach::OnlySmall) == only_small);
            Vec::from_iter(chosen.map(|(id, _)| AgentId(*id)).take(PEERS_MAX))
        };
        (report.blocked, report.only_small) = (named(false), named(true));
        // Otherwise the report after a restart equals that of the first Hello.
        report.probed = if report.blocked.is_empty() && report.only_small.is_empty() { 0 } else { probed };
        if state.on_trial().is_some() {
            let has_passed = knows_all && failed.is_empty() && failed_since.is_none();
            report.step = if has_passed { state.step } else { 0 };
        }
        send(&report);
        let is_in_doubt =
            failing.values().chain(&failed_since).any(|since| since.elapsed() < PATH_GRACE + SHORT_PAUSE);
        pause = Some(if is_in_doubt { SHORT_PAUSE } else { PAUSE });
    }
}

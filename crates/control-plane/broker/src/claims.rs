//! Reservations and persistent volumes: operators' orders, agents' records and reports, and the allocator's totals.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::call::{ConnectionId, ReplyId};
use proffer_types::claim::{ClaimOrder, MoveStep};
use proffer_types::command::{AdminId, Command, Refusal, Rejection};
use proffer_types::event::{AgentOrder, Refused};
use proffer_types::volume::{PersistentVolume, VolumeReport, check_labels};
use proffer_types::{
    Action, AgentId, Caller, ClusterTime, Object, Resources, Sight, VolumeName, features, level,
};

use crate::{Broker, Effect, LiveOffer, Then, Waiting, grant};

/// An agent's newest report of its volumes.
#[derive(Clone, Debug)]
pub(crate) struct Reported {
    connection: ConnectionId,
    caller: Caller,
    /// Sorted by name and uid.
    volumes: Arc<[VolumeReport]>,
    /// An earlier report of this session is not applied yet. This one is compared with the state after that.
    is_waiting: bool,
}

impl Broker {
    /// What its agent last said about a volume.
    pub fn volume_report(&self, volume: &PersistentVolume) -> Option<&VolumeReport> {
        let volumes = &self.reported.get(&volume.agent)?.volumes;
        volumes
            .binary_search_by(|report| report.info.key().cmp(&volume.info.key()))
            .ok()
            .map(|at| &volumes[at])
    }

    /// What the agents last said about their volumes.
    pub fn volume_reports(&self) -> impl Iterator<Item = (AgentId, &Arc<[VolumeReport]>)> {
        self.reported.iter().map(|(agent, reported)| (*agent, &reported.volumes))
    }

    pub(crate) fn order_claim(
        &mut self,
        registry: &Registry,
        sight: &Sight,
        reply: Option<ReplyId>,
        call: AdminId,
        mut order: ClaimOrder,
    ) -> Result<(), Refused> {
        sight.check(Action::ChangeVolumes, Object::Role { role: order.role(), own: false, user: None })?;
        if let ClaimOrder::Reserve { role, resources, .. } = &order {
            sight.check_ports(Action::ChangeVolumes, role, resources)?;
        }
        let (mut growth, last) = (Vec::new(), self.tags);
        if registry.admin_answer(call.request).is_none() && registry.level() >= level::V0_3 {
            match &mut order {
                ClaimOrder::Create { volume, agent: agent @ None, disk, .. } => {
                    let is_connected = |agent| self.agent_connection(agent).is_some();
                    *agent = registry.agent_for_volume(volume, disk.as_deref(), is_connected);
                }
                ClaimOrder::Reserve { agent, .. }
                | ClaimOrder::Unreserve { agent, .. }
                | ClaimOrder::Create { agent: Some(agent), .. }
                    if registry.agent(*agent).is_none() =>
                {
                    return Err(Refused::Rejected(Rejection::UnknownAgent));
                }
                _ => {}
            }
            if let Err(refusal) = registry.check_order(&order, ClusterTime(self.now)) {
                let why =
                    explain(registry, sight, &order, refusal).unwrap_or_else(|| refusal.text().to_owned());
                return Err(Refused::Claim { refusal, message: format!("cannot {order}: {why}") });
            }
            growth = self.check_limits(registry, sight, &order)?;
        }
        self.propose_admin(registry, sight.caller().clone(), reply, call, Command::Claim { call, order });
        self.note_proposed(last, growth);
        Ok(())
    }

    pub(crate) fn agent_volumes(
        &mut self,
        registry: &Registry,
        caller: Caller,
        connection: ConnectionId,
        mut volumes: Vec<VolumeReport>,
    ) {
        let Some((agent, _)) = self.agent_of(connection) else { return };
        volumes.sort_by(|a, b| a.info.key().cmp(&b.info.key()));
        let is_waiting =
            self.reported.get(&agent).is_some_and(|last| last.connection == connection && last.is_waiting);
        self.reported.insert(agent, Reported { connection, caller, volumes: volumes.into(), is_waiting });
        self.propose_report(registry, agent);
    }

    /// A report was applied. A newer one may be waiting.
    pub(crate) fn report_applied(&mut self, registry: &Registry, connection: ConnectionId) {
        let Some((agent, _)) = self.agent_of(connection) else { return };
        if let Some(reported) = self.reported.get_mut(&agent) {
            reported.is_waiting = false;
        }
        self.propose_report(registry, agent);
    }

    /// Proposes an agent's newest report if it changes a record.
    pub(crate) fn propose_report(&mut self, registry: &Registry, agent: AgentId) {
        let Some(reported) = self.reported.get(&agent).filter(|reported| !reported.is_waiting) else {
            return;
        };
        let (connection, caller) = (reported.connection, reported.caller.clone());
        let Some((_, attachment)) = self.agent_of(connection) else { return };
        let volumes: Vec<_> =
            reported.volumes.iter().map(|report| (report.info.clone(), report.condition)).collect();
        if registry.level() >= level::V0_3 && registry.is_news_of_volumes(agent, &volumes) {
            self.reported.entry(agent).and_modify(|reported| reported.is_waiting = true);
            let waiting = Waiting { replies: Vec::new(), then: Then::Report { connection } };
            self.propose(caller, Command::ReportVolumes { agent, attachment, volumes }, waiting);
        }
    }

    /// Sends an agent the records of its volumes.
    pub(crate) fn send_volumes(&mut self, registry: &Registry, agent: AgentId) {
        let record = registry
            .agent(agent)
            .filter(|record| record.info.features.contains(features::PERSISTENT_VOLUMES));
        if let (Some(record), Some(connection)) = (record, self.agent_connection(agent)) {
            let records = record.claims.with_copies().filter_map(PersistentVolume::record).collect();
            self.effects.push(Effect::ToAgent { connection, order: AgentOrder::Volumes(records) });
        }
    }

    /// Tells the allocator an agent's new total, and rescinds the offers that no longer fit.
    pub(crate) fn claims_changed(&mut self, registry: &Registry, agent: AgentId) {
        let Some(record) = registry.agent(agent) else { return };
        let mut free = record.free().unwrap_or_default();
        // An Accept that is already proposed cannot be called back. `apply` refuses what it can no longer have.
        for waiting in self.waiting.values_mut() {
            let Then::Accept { offers, .. } = &mut waiting.then else { continue };
            for live in offers.iter_mut().flatten().filter(|live| live.offer.agent == agent) {
                live.is_outdated |= free.sub(&live.offer.resources).is_err();
            }
        }
        let ids = self.offers_of_agent(agent);
        let outdated =
            ids.into_iter().filter(|id| free.sub(&self.offers[id].offer.resources).is_err()).collect();
        self.rescind_all(outdated);
        self.tell(Event::AgentChanged { agent, total: record.total().into_owned() });
        self.send_volumes(registry, agent);
        if !record.claims.incoming.is_empty() {
            self.arm_service(registry, agent);
        }
        // The same report can mean something else now, such as for an adopted volume whose data is incomplete.
        self.propose_report(registry, agent);
    }

    /// Returns the offers of an Accept that has changed their agent's claims. What is still free as it was offered counts as
    /// declined. The rest was converted or launched, and what is left of that can be offered again at once.
    pub(crate) fn return_converted(&mut self, registry: &Registry, offers: Vec<LiveOffer>, filter_ms: u64) {
        let mut sums = BTreeMap::new();
        for LiveOffer { offer, .. } in offers {
            if offer.allotment.is_some() {
                self.tell(Event::Returned(crate::offers::granted(&offer)));
                continue;
            }
            let sum: &mut Resources = sums.entry((offer.agent, offer.framework, offer.role)).or_default();
            sum.add(&offer.resources).expect("offers of one agent are parts of its total");
        }
        for ((agent, framework, role), offered) in sums {
            let free = registry.agent(agent).and_then(|record| record.free()).unwrap_or_default();
            let unused = offered.intersection(&free);
            let rest = offered.checked_sub(&unused).expect("it is a part of the offers");
            // What preemption has freed is also used if it is reserved for a task that starts later.
            self.preemptor.note_launch(&role, &proffer_registry::chargeable(&rest), self.now);
            self.tell(Event::Rescinded(grant(framework, &role, agent, &rest)));
            self.tell(Event::Declined { grant: grant(framework, &role, agent, &unused), filter_ms });
        }
    }
}

/// The reason of a refusal with the names that an operator needs, where there are any.
fn explain(registry: &Registry, sight: &Sight, order: &ClaimOrder, refusal: Refusal) -> Option<String> {
    use ClaimOrder as O;
    let volume = match order {
        O::Create { volume, .. } => registry.volume(&volume.name),
        O::Grow { name, .. } | O::Destroy { name, .. } | O::Adopt { name, .. } => registry.volume(name),
        O::Move { name, step } => return explain_move(registry, name, step, refusal),
        O::Reserve { .. } | O::Unreserve { .. } => None,
    };
    if let Some(name) = volume.map(|it| &it.info.name).filter(|name| registry.volume_move(name).is_some()) {
        return Some(format!("it is being moved: wait, or run `proffer volume move {name} --cancel`"));
    }
    Some(match (refusal, order) {
        (Refusal::InUse, O::Unreserve { .. }) => {
            "tasks or volumes are using it: stop the tasks and destroy the volumes, or name only idle amounts".into()
        }
        (Refusal::InUse, _) => {
            let task = registry.volume_users(volume?).next()?;
            let is_seen = sight.sees_task(task, || registry.framework(task.framework));
            is_seen.then(|| format!("task `{}` is using it: stop that task first", task.task_id))?
        }
        (Refusal::VolumeExists, O::Adopt { .. }) => format!("a volume with this name is already {}", volume?.state),
        (Refusal::VolumeExists, _) => {
            format!("a volume with this name is {}: choose another name, or destroy that one", volume?.state)
        }
        (Refusal::VolumeUnavailable, _) => format!("it is {}", volume?.state),
        (Refusal::UnknownVolume, O::Adopt { .. }) => {
            "no agent reports an unclaimed volume with this name: `proffer volume list` shows them".into()
        }
        (Refusal::Recovering, _) if let Some(all @ [first, ..]) = registry.access().unknown_agents() => format!(
            "the masters were restored, and {} agents that they do not know may hold volumes, such as {} at {}: run \
             `proffer join` on each with a token from `proffer auth join-token --agent`, or stop waiting for them with \
             `proffer admin finish-restore`",
            all.len(),
            first.hostname,
            first.address,
        ),
        (Refusal::Recovering, _) => {
            let agent = registry.unreported_agents().next()?;
            let id = agent.id.text(registry.cluster()?.tag());
            format!(
                "the masters were restored, and {} agents have not reported their volumes yet, such as {id} on {}: start \
                 them, or remove them with `proffer agent gone`",
                registry.unreported_agents().count(),
                agent.info.hostname,
            )
        }
        (Refusal::NoRoom, O::Create { agent: None, .. }) => {
            "no active agent that supports persistent volumes has this much free disk space: `proffer agent list` shows them"
                .into()
        }
        (Refusal::NoRoom, O::Reserve { .. }) => {
            "the agent does not have this much that is free and not reserved yet: see `proffer agent show` and `proffer reservation list`".into()
        }
        (Refusal::NoRoom, _) => {
            "the agent does not have this much free space on that disk: see `proffer agent show` and `proffer volume list`".into()
        }
        (Refusal::FeatureUnknown, _) => {
            "the agent does not support persistent volumes: it needs version 0.3 and the containerizer `linux`".into()
        }
        (Refusal::AgentUnavailable, O::Create { agent: Some(agent), .. })
            if registry.is_being_deleted(registry.agent(*agent)?, registry.time()) =>
        {
            "scaling is deleting the agent's machine: choose another agent".into()
        }
        (Refusal::AgentUnavailable, _) => "the agent is unreachable".into(),
        (Refusal::InvalidOperation, O::Reserve { labels, .. }) => check_labels(labels)
            .err()
            .unwrap_or("a reservation needs amounts and a role other than `*`, and refines only that of a parent role")
            .into(),
        (Refusal::InvalidOperation, O::Create { volume, .. }) => {
            check_labels(&volume.labels).err().unwrap_or("the size must be at least 1MiB and less than 8EiB").into()
        }
        (Refusal::InvalidOperation, O::Grow { .. }) => {
            let size = proffer_types::resources::bytes(volume?.info.bytes);
            format!("it has {size}, and the new size must be between that and 8EiB")
        }
        (Refusal::InvalidOperation, _) => "several volumes have this name: choose one with --agent".into(),
        _ => return None,
    })
}

fn explain_move(registry: &Registry, name: &VolumeName, step: &MoveStep, refusal: Refusal) -> Option<String> {
    let (volume, is_moving) = (registry.volume(name)?, registry.volume_move(name).is_some());
    Some(match (refusal, step) {
        (Refusal::UnknownVolume, _) => {
            "there is no such move: it has ended, was cancelled or has expired".into()
        }
        (Refusal::VolumeExists, _) if is_moving => {
            format!("it is being moved elsewhere: wait, or run `proffer volume move {name} --cancel`")
        }
        (Refusal::VolumeExists, MoveStep::Start { to, .. }) => {
            let state = registry.agent(*to)?.claims.named(name).next()?.state;
            format!("that agent has a {state} volume with this name: see `proffer volume list`")
        }
        (Refusal::VolumeUnavailable, MoveStep::Commit(_)) if volume.is_usable() => {
            "the copy is incomplete".into()
        }
        (Refusal::VolumeUnavailable, _) => format!("it is {}", volume.state),
        (Refusal::AgentUnavailable, _) => {
            "both agents must be connected, and the new one must take tasks: see `proffer agent list`".into()
        }
        (Refusal::NoRoom, _) => {
            let size = proffer_types::resources::bytes(volume.info.bytes);
            format!("the new agent has no such disk with {size} free: see `proffer agent show`")
        }
        (Refusal::NotOffered, _) => {
            "the new agent lacks the CPUs or memory for its tasks: choose another one, or add --force".into()
        }
        _ => return None,
    })
}

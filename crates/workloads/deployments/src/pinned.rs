//! Services that keep data in host directories. The masters have no record of those, so the agents are stored here.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_marathon::status::Cause;
use proffer_marathon::{Constraint, Operator, Service, Spec};
use serde::{Deserialize, Serialize};

use crate::assess::{Assessment, Member, Mode};
use crate::changes::some_of;
use crate::rolling::{Bounds, Counts, step};
use crate::{Actual, Agent, AgentId, Obstacle, Want, victims};

/// How a user moves a pinned service.
pub(crate) const MOVE: &str = "copying the directory to another agent, and adding the service again with --force and the \
                               constraint [\"hostname\", \"IS\", \"HOST\"] (in a Compose file, under x-proffer.constraints)";

pub(crate) fn host_constraints(spec: &Spec) -> impl Iterator<Item = &Constraint> {
    spec.constraints().iter().filter(|it| it.field() == "@hostname")
}

/// Whether it asks for several hosts, and so cannot follow one directory.
pub(crate) fn spreads(spec: &Spec) -> bool {
    spec.instances() > 1 && host_constraints(spec).any(|it| it.operator() == Operator::Unique)
}

/// The agent on which one instance has its data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Pin {
    #[serde(with = "proffer_cluster::stored::AgentNumber")]
    pub agent: AgentId,
    pub host: String,
    address: String,
}

impl Pin {
    pub(crate) fn on(agent: &Agent) -> Self {
        Self { agent: agent.id, host: agent.host.clone(), address: agent.address.clone() }
    }

    /// A node that was removed and has joined again has a new id, and the same directories.
    pub(crate) fn refreshed(&self, actual: &Actual) -> Self {
        let rejoined = || actual.agents().find(|agent| agent.host == self.host);
        match actual.agent(self.agent) {
            Some(_) => self.clone(),
            None => rejoined().map_or_else(|| self.clone(), Self::on),
        }
    }

    /// Only a constraint on the host name releases a pin. Attributes can change without the owner's consent.
    pub(crate) fn suits(&self, spec: &Spec) -> bool {
        let agent = Agent { host: self.host.clone(), address: self.address.clone(), ..Agent::default() };
        host_constraints(spec).all(|it| agent.passes(it))
    }

    /// Why no instance can start there.
    pub(crate) fn obstacle(&self, actual: &Actual, path: &str) -> Option<Obstacle> {
        let id = self.agent.0;
        let (cause, state, remedy) = match actual.agent(self.agent) {
            None => (Cause::Volume, "was removed", "joining that node again; or".to_owned()),
            Some(agent) if agent.is_silent() => (
                Cause::AgentUnreachable,
                "is unreachable",
                format!("the agent's return; or `proffer agent gone {id:x}`, then"),
            ),
            Some(agent) if agent.takes_tasks() => return None,
            Some(_) => (Cause::Volume, "takes no tasks", format!("`proffer agent reactivate {id:x}`; or")),
        };
        let message = format!("Waiting for its data in {path} on {}, whose agent {state}.", self.host);
        Some(Obstacle { cause, message, help: Some(format!("{remedy} {MOVE}")) })
    }
}

impl crate::Desired {
    /// The hosts on which a service has its directories.
    pub fn pinned_hosts(&self, id: &proffer_marathon::PathId) -> impl Iterator<Item = &str> {
        self.pins(id).iter().map(|pin| pin.host.as_str())
    }
}

/// Removes one pin on `agent`.
fn take(pins: &mut Vec<Pin>, agent: AgentId) -> Option<Pin> {
    pins.iter().position(|pin| pin.agent == agent).map(|at| pins.remove(at))
}

impl<'a> Assessment<'a> {
    /// Whether the target is pinned, or the stable version that runs in its place.
    pub(crate) fn is_pinned(&self) -> bool {
        self.pinned_spec().is_some()
    }

    fn pinned_spec(&self) -> Option<&'a Spec> {
        let stable = self.desired.stable(self.id).filter(|_| self.mode != Mode::Active);
        self.target.into_iter().chain(stable).map(|it| &it.spec).find(|spec| spec.is_pinned())
    }

    /// For every service, because one that is removed or has lost its mount may get it back.
    pub(crate) fn load_pins(&mut self) {
        let Some(facts) = self.desired.facts.get(self.id).filter(|it| !it.pins.is_empty()) else { return };
        self.pins = facts.pins.iter().map(|pin| pin.refreshed(self.actual)).collect();
        if !self.is_pinned() {
            let writes_anywhere = self.target.is_some_and(|it| it.spec.written_host_path().is_some());
            self.pins.retain(|pin| !writes_anywhere && self.actual.agent(pin.agent).is_some());
        }
    }

    /// Pins the instances that have started. A launch is not enough: the agent may lack the directory, or forbid it.
    fn adopt(&mut self, service: &Service) {
        let writes = |it: &&Member| {
            let own = self.desired.configuration(self.id, it.instance.id.config());
            it.instance.has_started() && own.is_some_and(|own| own.spec.written_host_path().is_some())
        };
        let mut writers = Vec::from_iter(self.members.iter().filter(writes));
        writers.sort_by_key(|it| (it.ending, it.is_unreachable(), it.instance.born_ms()));
        let (mut idle, mut unpinned) = (self.pins.clone(), Vec::new());
        unpinned
            .extend(writers.iter().map(|it| it.instance.agent).filter(|it| take(&mut idle, *it).is_none()));
        let newest = self.target.filter(|_| writers.iter().any(|it| it.current)).map_or(service, |it| it);
        let config = newest.last_config_change_at;
        let ended = self.actual.last_ran.get(&(self.id.clone(), config)).filter(|_| newest.spec.is_pinned());
        // The old pin stays until the move has succeeded, so that a mistyped host name or a bad copy can be
        // rolled back.
        if writers.iter().any(|it| it.instance.id.config() == config && it.is_good()) {
            idle.iter()
                .filter(|pin| !pin.suits(&newest.spec))
                .for_each(|pin| drop(take(&mut self.pins, pin.agent)));
        }
        let is_new =
            |agent: &&AgentId| !unpinned.contains(agent) && self.pins.iter().all(|it| it.agent != **agent);
        unpinned.extend(ended.filter(is_new));
        let room = (self.size().max(1) as usize).saturating_sub(self.pins.len());
        self.pins.extend(unpinned.into_iter().filter_map(|id| self.actual.agent(id)).map(Pin::on).take(room));
    }

    /// The pins of a resident service follow its volumes. They are for the next writer of its directories.
    pub(crate) fn adopt_resident(&mut self, service: &Service) {
        if service.spec.pinned_directories().next().is_some() {
            if self.good_new >= self.size().max(1) {
                self.pins.retain(|pin| self.members.iter().any(|it| it.instance.agent == pin.agent));
            }
            self.adopt(service);
        }
    }

    /// Keeps `size` instances of `service`. One starts only at a pin that has no other, not even an unreachable one.
    pub(crate) fn converge_pinned(&mut self, service: &'a Arc<Service>, size: u32) {
        self.adopt(service);
        let (spec, actual, is_active) = (&service.spec, self.actual, self.mode == Mode::Active);
        let path = self.pinned_spec().and_then(Spec::written_host_path).unwrap_or_default();
        let mut vacant =
            Vec::from_iter(self.pins.iter().filter(|pin| pin.suits(spec)).take(size as usize).cloned());
        let without_pin = size - vacant.len() as u32;
        let mut members = Vec::from_iter(&self.members);
        members.sort_by_key(|it| (it.ending, !it.current, !it.is_good()));
        let (mut old, mut counts, mut elsewhere, mut room) = (Vec::new(), Counts::default(), 0, size);
        for member in members {
            let pin = take(&mut vacant, member.instance.agent);
            elsewhere += u32::from(pin.is_none());
            room = room.saturating_sub((pin.is_some() || !member.is_unreachable()).into());
            let obstacle = pin.as_ref().and_then(|pin| pin.obstacle(actual, path));
            if member.ending {
                counts.ending += u32::from(pin.is_some() || !member.is_unreachable());
            } else if member.current && pin.is_none() && elsewhere > without_pin {
                self.victims.extend(is_active.then_some(member.instance.id.uuid));
            } else {
                counts.add(member, member.current);
                // It keeps running while its successor could not start.
                old.extend((!member.current && obstacle.is_none()).then_some(member));
            }
            self.residents.obstacles.extend(obstacle.filter(|_| !member.current || member.is_unreachable()));
        }
        if is_active {
            let bounds = Bounds::resident(size, spec.upgrade_strategy());
            let (_, stop) = step(size, bounds, counts);
            let spare = (counts.new_good + counts.old_good).saturating_sub(bounds.floor);
            let stop = stop.min(spare + old.iter().filter(|it| !it.is_good()).count() as u32);
            self.victims
                .extend(victims::choose(spec, actual, old, stop, spare).iter().map(|it| it.instance.id.uuid));
        }
        self.residents.obstacles.extend(vacant.iter().filter_map(|pin| pin.obstacle(actual, path)));
        vacant.retain(|pin| actual.cluster.takes_tasks(pin.agent));
        let agents = BTreeSet::from_iter(vacant.iter().map(|pin| pin.agent));
        let count = room.min(agents.len() as u32);
        if count > 0 {
            self.request(Want { only: Some(agents), ..Want::new(service, count) });
        } else if without_pin > elsewhere {
            self.want(service, without_pin - elsewhere);
        }
    }

    /// Tells users where the service stays.
    pub(crate) fn pin_note(&self) -> Option<String> {
        let spec = self.pinned_spec().filter(|_| self.matching.is_none())?;
        let used = self.pins.iter().filter(|pin| pin.suits(spec)).take(self.size().max(1) as usize);
        let hosts = Vec::from_iter(BTreeSet::from_iter(used.map(|pin| &pin.host)));
        let path = spec.written_host_path().filter(|_| !hosts.is_empty())?;
        Some(format!("It stays on {}, where it writes to {path}.", some_of(&hosts)))
    }
}

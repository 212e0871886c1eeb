//! The allocator as one would write it without caring for speed: plain maps, every agent looked at every time, every
//! share computed from what is held, compared as exact rationals.

mod demand;
mod quota;
mod round;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use proffer_types::quota::Quota;
use proffer_types::resources::{Attribution, Entry, ScalarKind};
use proffer_types::{AgentId, AttributeValue, FrameworkId, Quantities, Resources, Role};

use crate::filters::refusal_ends_ms;
use crate::limit::part_of;
use crate::{Event, Grant, Policy, Service};

type Client = (FrameworkId, Role);

#[derive(Clone, Copy, PartialEq)]
enum Reach {
    Ready,
    Paused,
    Lost,
}

#[derive(Clone)]
struct Agent {
    total: Resources,
    reach: Reach,
    offered: BTreeMap<Client, Resources>,
    used: BTreeMap<Client, Resources>,
    /// Until when nothing is offered, unless so many milli-cpus and bytes are free before.
    saving: Option<(u64, u64, u64)>,
    facts: (String, BTreeMap<String, AttributeValue>),
    /// With their expiry.
    earmarks: BTreeMap<Role, (Quantities, u64)>,
}

#[derive(Clone, Default)]
struct Framework {
    connected: bool,
    service: Service,
    /// Whether suppressed.
    roles: BTreeMap<Role, bool>,
}

#[derive(Clone)]
struct Filter {
    client: Client,
    agent: AgentId,
    refused: Resources,
    until_ms: u64,
}

/// Shape, level, end; the one refused last at the end.
type Floors = Vec<([u64; 4], u64, u64)>;

#[derive(Clone, Default)]
pub(super) struct Reference {
    policy: Policy,
    now_ms: u64,
    agents: BTreeMap<AgentId, Agent>,
    frameworks: BTreeMap<FrameworkId, Framework>,
    weights: BTreeMap<String, u32>,
    filters: Vec<Filter>,
    floors: BTreeMap<Client, Floors>,
    /// Grants counted per path of the tree: role components, `.`, the framework.
    counts: BTreeMap<Vec<String>, u64>,
    /// Grants in all, and how many there were at each client's last, or when it came.
    grants: u64,
    turns: BTreeMap<Client, u64>,
    /// Who has answered nothing since the last grant.
    pending: BTreeSet<Client>,
    /// How often somebody got a part, and how often somebody who is served last got something.
    pub(super) parts: u64,
    pub(super) savings: u64,
    pub(super) last: u64,
    /// How often a filter was the reason that nothing was offered.
    pub(super) held_back: u64,
    quotas: BTreeMap<Role, Quota>,
    stated: BTreeMap<Client, demand::Stated>,
    /// Gangs that did not fit since the last event.
    stuck: BTreeSet<Client>,

    /// How often a quota or an earmark cut an offer, and how often a role went first because of one.
    pub(super) cuts: u64,
    pub(super) overtakes: u64,
    /// Grants for stated demand, and gangs on several agents.
    pub(super) fitted: u64,
    pub(super) gangs: u64,
}

fn path(client: &Client) -> Vec<String> {
    let mut path: Vec<String> = client.1.components().map(str::to_owned).collect();
    path.push(".".into());
    path.push(format!("{:020}", client.0.0));
    path
}

impl Agent {
    fn free(&self) -> Option<Resources> {
        let mut free = self.total.clone();
        for held in self.offered.values().chain(self.used.values()) {
            free.sub(held).ok()?;
        }
        Some(free)
    }
}

/// Reservations are also for sub-roles, unless they have labels or are volumes.
fn for_role(resources: &Resources, role: &Role) -> Resources {
    resources.filter(|given| match given.role() {
        None => true,
        Some(owner) if given.is_volume() || given.labels().is_some() => role == owner,
        Some(owner) => role.is_within(owner),
    })
}

fn has_claims(resources: &Resources) -> bool {
    resources.entries().iter().any(|entry| entry.attribution.is_volume() || entry.attribution.is_dynamic())
}

/// Of how many agents a client holds offers.
fn offers_of(agents: &BTreeMap<AgentId, Agent>, client: &Client) -> usize {
    agents.values().filter(|agent| agent.offered.contains_key(client)).count()
}

fn take(column: &mut BTreeMap<Client, Resources>, client: &Client, resources: &Resources) -> bool {
    let Some(held) = column.get_mut(client) else { return false };
    if held.sub(resources).is_err() {
        return false;
    }
    if held.is_empty() {
        column.remove(client);
    }
    true
}

impl Reference {
    pub(super) fn new(policy: Policy) -> Self {
        Self { policy, ..Self::default() }
    }

    pub(super) fn free(&self, agent: AgentId) -> Option<Resources> {
        self.agents.get(&agent).map(|a| a.free().unwrap_or_default())
    }

    /// Whether the event was taken.
    pub(super) fn apply(&mut self, now_ms: u64, event: &Event) -> bool {
        self.pass_time(now_ms);
        let taken = self.take_event(event);
        if taken {
            self.stuck.clear();
        }
        self.forget();
        taken
    }

    fn pass_time(&mut self, now_ms: u64) {
        if now_ms > self.now_ms {
            self.now_ms = now_ms;
            self.stuck.clear();
        }
    }

    fn take_event(&mut self, event: &Event) -> bool {
        match event {
            Event::QueueStated { .. } | Event::Vacated(_) => {
                unreachable!("`holds.rs` has the histories with these")
            }
            Event::AgentAdded { agent, total } => {
                let new = Agent {
                    total: total.clone(),
                    reach: Reach::Ready,
                    offered: BTreeMap::new(),
                    used: BTreeMap::new(),
                    saving: None,
                    facts: Default::default(),
                    earmarks: BTreeMap::new(),
                };
                !self.agents.contains_key(agent) && self.agents.insert(*agent, new).is_none()
            }
            Event::AgentChanged { agent, total } => self.set_total(*agent, total),
            Event::AgentPaused { agent } => self.set_reach(agent, Reach::Paused),
            Event::AgentLost { agent } => self.set_reach(agent, Reach::Lost),
            Event::AgentResumed { agent } => self.set_reach(agent, Reach::Ready),
            Event::AgentRemoved { agent } => {
                self.filters.retain(|f| f.agent != *agent);
                self.stated.values_mut().for_each(|stated| stated.trim(*agent, None));
                self.agents.remove(agent).is_some()
            }
            Event::FrameworkAdded { framework, roles, suppressed } => {
                !self.frameworks.contains_key(framework) && self.set_roles(framework, roles, suppressed)
            }
            Event::FrameworkChanged { framework, roles, suppressed } => {
                self.frameworks.contains_key(framework) && self.set_roles(framework, roles, suppressed)
            }
            Event::FrameworkActivated { framework } => {
                self.frameworks.get_mut(framework).map(|f| f.connected = true).is_some()
            }
            Event::FrameworkDeactivated { framework } => {
                self.forgive(|client| client.0 == *framework);
                self.stated.retain(|client, _| client.0 != *framework);
                self.frameworks.get_mut(framework).map(|f| f.connected = false).is_some()
            }
            Event::FrameworkRemoved { framework } => {
                self.forgive(|client| client.0 == *framework);
                self.frameworks.remove(framework).is_some()
            }
            Event::ServiceChanged { framework, service } => {
                self.frameworks.get_mut(framework).map(|f| f.service = *service).is_some()
            }
            Event::Suppressed { framework, roles } => self.suppress(framework, roles, true),
            Event::Revived { framework, roles } => {
                let taken = self.suppress(framework, roles, false);
                if taken {
                    self.forgive(|c| c.0 == *framework && (roles.is_empty() || roles.contains(&c.1)));
                }
                taken
            }
            Event::Launched(grant) => self.launch(grant),
            Event::Used(grant) => self.use_free(grant),
            Event::Returned(grant) => {
                let taken = self.release(grant, true);
                for (_, volume) in grant.resources.volumes().filter(|_| taken) {
                    self.lift(grant.agent, &volume.attribution);
                }
                taken
            }
            Event::Rescinded(grant) => self.release(grant, false),
            Event::Expired(grant) => self.release(grant, false) && self.refuse(grant, 0),
            Event::Declined { grant, filter_ms } => {
                self.release(grant, false) && self.refuse(grant, *filter_ms) && {
                    self.pending.remove(&(grant.framework, grant.role.clone()));
                    true
                }
            }
            Event::WeightSet { role, weight_milli } => {
                *weight_milli > 0 && {
                    self.weights.insert(role.as_str().into(), *weight_milli);
                    true
                }
            }
            Event::QuotasSet(quotas) => {
                self.quotas = quotas.clone();
                true
            }
            Event::AgentDescribed { agent, hostname, attributes } => self
                .agents
                .get_mut(agent)
                .map(|a| a.facts = (hostname.clone(), (**attributes).clone()))
                .is_some(),
            Event::DemandStated { framework, role, demand } => {
                self.state((*framework, role.clone()), demand.as_ref())
            }
            Event::Earmarked { agent, role, amount, until_ms } => {
                self.earmark(*agent, role, amount, *until_ms)
            }
        }
    }

    fn earmark(&mut self, id: AgentId, role: &Role, amount: &Quantities, until_ms: u64) -> bool {
        let Some(agent) = self.agents.get_mut(&id) else { return false };
        let old = agent.earmarks.remove(role).filter(|(_, until_ms)| self.now_ms < *until_ms);
        if !amount.is_empty() && self.now_ms < until_ms {
            agent.earmarks.insert(role.clone(), (amount.clone(), until_ms));
            agent.saving = None;
            if !old.is_some_and(|(old, _)| old.contains(amount)) {
                self.filters.retain(|f| f.agent != id || !f.client.1.is_within(role));
            }
        }
        true
    }

    fn set_total(&mut self, id: AgentId, total: &Resources) -> bool {
        let Some(agent) = self.agents.get_mut(&id) else { return false };
        let old = std::mem::replace(&mut agent.total, total.clone());
        for Entry { attribution, quantities, .. } in total.entries() {
            if attribution.role().is_some()
                && !old.contains(&Resources::of(attribution.clone(), quantities.clone()))
            {
                self.lift(id, attribution);
            }
        }
        true
    }

    fn lift(&mut self, agent: AgentId, attribution: &Attribution) {
        for filter in self.filters.iter_mut().filter(|filter| filter.agent == agent) {
            filter.refused = filter.refused.filter(|given| given != attribution);
        }
    }

    fn is_enough(&self, offer: &Resources) -> bool {
        offer.cpus_milli() >= self.policy.min_cpus_milli
            || offer.memory_bytes() >= self.policy.min_memory_bytes
            || has_claims(offer)
    }

    fn set_reach(&mut self, agent: &AgentId, reach: Reach) -> bool {
        self.agents.get_mut(agent).map(|a| a.reach = reach).is_some()
    }

    fn set_roles(&mut self, id: &FrameworkId, roles: &[Role], suppressed: &[Role]) -> bool {
        if suppressed.iter().any(|role| !roles.contains(role)) {
            return false;
        }
        self.forgive(|client| client.0 == *id && !roles.contains(&client.1));
        let framework = self.frameworks.entry(*id).or_default();
        framework.roles = roles.iter().map(|role| (role.clone(), suppressed.contains(role))).collect();
        true
    }

    fn suppress(&mut self, id: &FrameworkId, roles: &[Role], suppressed: bool) -> bool {
        let Some(framework) = self.frameworks.get_mut(id) else { return false };
        if roles.iter().any(|role| !framework.roles.contains_key(role)) {
            return false;
        }
        let meant = framework.roles.iter_mut().filter(|(role, _)| roles.is_empty() || roles.contains(role));
        meant.for_each(|(_, is)| *is = suppressed);
        true
    }

    fn forgive(&mut self, whom: impl Fn(&Client) -> bool) {
        self.filters.retain(|f| !whom(&f.client));
        self.floors.retain(|client, _| !whom(client));
    }

    fn launch(&mut self, grant: &Grant) -> bool {
        let client = (grant.framework, grant.role.clone());
        let Some(agent) = self.agents.get_mut(&grant.agent) else { return false };
        if grant.resources.is_empty() {
            return true;
        }
        if !take(&mut agent.offered, &client, &grant.resources) {
            return false;
        }
        agent.used.entry(client.clone()).or_default().add(&grant.resources).unwrap();
        for (_, (amount, _)) in agent.earmarks.iter_mut().filter(|(role, _)| client.1.is_within(role)) {
            *amount = amount.without(&grant.resources.part(&Attribution::unreserved()));
        }
        agent.earmarks.retain(|_, (amount, _)| !amount.is_empty());
        if let Some(stated) = self.stated.get_mut(&client) {
            stated.launch(grant.agent, &grant.resources);
            stated.trim(grant.agent, agent.offered.get(&client));
        }
        self.floors.remove(&client);
        self.pending.remove(&client);
        true
    }

    fn use_free(&mut self, grant: &Grant) -> bool {
        let client = (grant.framework, grant.role.clone());
        let Some(agent) = self.agents.get_mut(&grant.agent) else { return false };
        if grant.resources.is_empty() {
            return true;
        }
        let used = agent.used.get(&client).cloned().unwrap_or_default();
        let Ok(sum) = used.checked_add(&grant.resources) else { return false };
        agent.used.insert(client.clone(), sum);
        if agent.reach != Reach::Lost {
            self.count(&client);
        } else {
            // The nodes come to be, with nothing counted.
            self.count_by(&client, 0);
        }
        true
    }

    fn release(&mut self, grant: &Grant, used: bool) -> bool {
        let client = (grant.framework, grant.role.clone());
        let Some(agent) = self.agents.get_mut(&grant.agent) else { return false };
        let column = if used { &mut agent.used } else { &mut agent.offered };
        let taken = grant.resources.is_empty() || take(column, &client, &grant.resources);
        if let Some(stated) =
            self.stated.get_mut(&client).filter(|_| taken && !used && !grant.resources.is_empty())
        {
            stated.trim(grant.agent, agent.offered.get(&client));
        }
        taken
    }

    fn refuse(&mut self, grant: &Grant, filter_ms: u64) -> bool {
        let client = (grant.framework, grant.role.clone());
        let remembered = self
            .frameworks
            .get(&grant.framework)
            .is_some_and(|f| f.connected && f.roles.contains_key(&grant.role));
        if !remembered || grant.resources.is_empty() {
            return true;
        }
        let shape = ScalarKind::ALL.map(|kind| grant.resources.scalar(kind));
        let (least, most) = (self.policy.floor_min_ms, self.policy.floor_max_ms);
        let floors = self.floors.entry(client.clone()).or_default();
        let old = floors.iter().position(|(s, ..)| *s == shape).map(|at| floors.remove(at));
        let (level, ends) = match old {
            Some((_, level, ends)) if self.now_ms < ends => (level, ends),
            Some((_, level, ends)) if self.now_ms < ends + self.policy.floor_memory_ms => {
                let level = (level * 2).min(most);
                (level, self.now_ms + level)
            }
            _ => (least, self.now_ms + least),
        };
        floors.push((shape, level, ends));
        if floors.len() > 8 {
            floors.remove(0);
        }
        let until_ms = refusal_ends_ms(self.now_ms, level.max(filter_ms));
        self.filters.push(Filter { client, agent: grant.agent, refused: grant.resources.clone(), until_ms });
        true
    }

    fn count(&mut self, client: &Client) {
        self.count_by(client, 1);
    }

    fn count_by(&mut self, client: &Client, by: u64) {
        let path = path(client);
        (1..=path.len()).for_each(|n| *self.counts.entry(path[..n].to_vec()).or_default() += by);
    }

    /// Everyone who is in a role or holds something.
    fn clients(&self) -> Vec<Client> {
        let mut clients: Vec<Client> = Vec::new();
        for (id, framework) in &self.frameworks {
            clients.extend(framework.roles.keys().map(|role| (*id, role.clone())));
        }
        for agent in self.agents.values() {
            clients.extend(agent.offered.keys().chain(agent.used.keys()).cloned());
        }
        clients.sort();
        clients.dedup();
        clients
    }

    /// A part of the tree that nobody is in any more is forgotten with its count; so is a client with its turn.
    fn forget(&mut self) {
        let mut live = BTreeSet::new();
        let clients = self.clients();
        self.turns.retain(|client, _| clients.contains(client));
        for client in &clients {
            self.turns.entry(client.clone()).or_insert(self.grants);
        }
        let agents = &self.agents;
        self.pending.retain(|client| offers_of(agents, client) > 0);
        for path in clients.iter().map(path) {
            live.extend((1..=path.len()).map(|n| path[..n].to_vec()));
        }
        self.counts.retain(|at, _| live.contains(at));

        let frameworks = &self.frameworks;
        self.stated
            .retain(|client, _| frameworks.get(&client.0).is_some_and(|f| f.roles.contains_key(&client.1)));
    }

    fn is_gang(&self, client: &Client) -> bool {
        self.wants(client) && self.stated.get(client).is_some_and(|stated| stated.demand.gang)
    }

    fn wants(&self, client: &Client) -> bool {
        let framework = self.frameworks.get(&client.0).filter(|f| f.connected);
        framework.and_then(|f| f.roles.get(&client.1)).is_some_and(|suppressed| !suppressed)
            && self.stated.get(client).is_none_or(|stated| stated.all_unmet() > 0)
    }

    fn service(&self, client: &Client) -> Service {
        self.frameworks.get(&client.0).map_or(Service::Full, |f| f.service)
    }

    /// Whether somebody wants offers who is not known to leave them unanswered.
    fn somebody_answers(&self) -> bool {
        self.order()
            .iter()
            .any(|client| matches!(self.service(client), Service::Full | Service::New | Service::Part))
    }

    /// What of `offer` the client gets; `None` if it must answer first.
    fn limit(&self, client: &Client, id: AgentId, offer: &Resources) -> Option<Resources> {
        let (wanting, agents) = (self.order().len() as u64, self.agents.len() as u64);
        let parts = match self.service(client) {
            service if !self.somebody_answers() => {
                let (Service::Last { parts } | Service::Trial { parts }) = service else { unreachable!() };
                (self.order_of_last().len() as u64).min(parts.into())
            }
            Service::New | Service::Part => wanting,
            Service::Trial { parts } => wanting.max(parts.into()),
            Service::Full | Service::Last { .. } => 1,
        };
        let most = (agents / parts).max(1);
        if parts > 1 && self.somebody_answers() && offers_of(&self.agents, client) as u64 >= most {
            return None;
        }
        if self.service(client) == Service::New {
            return Some(offer.clone());
        }
        let pieces = parts.div_ceil(agents);
        let total = &self.agents[&id].total;
        Some(if pieces == 1 { offer.clone() } else { part_of(&self.policy, total, offer, pieces) })
    }

    /// All that want offers when nobody answers: who waited longest goes first.
    fn order_of_last(&self) -> Vec<Client> {
        let mut clients: Vec<Client> =
            self.clients().into_iter().filter(|client| self.wants(client)).collect();
        clients.sort_by_key(|client| (self.turns[client], client.clone()));
        clients
    }

    /// Whether somebody with nothing to answer would take all that is offered of an agent and what is free there.
    pub(super) fn is_wanted(&self, id: AgentId, except: Option<FrameworkId>) -> bool {
        if !self.somebody_answers() {
            return false;
        }
        let agent = &self.agents[&id];
        let mut all = agent.free().unwrap_or_default();
        agent.offered.values().for_each(|offered| all.add(offered).unwrap());
        self.order().into_iter().any(|client| {
            let offer = self.usable(&client.1, id, &all, &self.room(&client.1, Some(&[id])));
            let refused = |f: &Filter| {
                f.client == client && f.agent == id && self.now_ms < f.until_ms && f.refused.contains(&all)
            };
            Some(client.0) != except
                && !self.pending.contains(&client)
                && !self.filters.iter().any(refused)
                && match self.stated.contains_key(&client) {
                    true => !self.pack(&client, id, &offer, true).1.is_empty(),
                    false => self.is_enough(&offer),
                }
        })
    }

    /// The clients that want offers and are not served last, in the order of service.
    fn order(&self) -> Vec<Client> {
        let wants =
            |client: &Client| self.wants(client) && !matches!(self.service(client), Service::Last { .. });
        let clients = self.clients();
        let shares = self.shares(&clients);
        let mut active: Vec<(Client, Vec<String>)> =
            clients.into_iter().filter(wants).map(|client| (client.clone(), path(&client))).collect();
        // Where their paths part, the nodes there decide.
        active.sort_by(|(_, a), (_, b)| {
            let fork = a.iter().zip(b).position(|(a, b)| a != b);
            fork.map_or(Ordering::Equal, |n| self.compare(&shares, &a[..=n], &b[..=n]))
        });
        active.into_iter().map(|(client, _)| client).collect()
    }

    fn compare(&self, shares: &BTreeMap<Vec<String>, (u128, u128)>, a: &[String], b: &[String]) -> Ordering {
        let count = |path: &[String]| self.counts.get(path).copied().unwrap_or(0);
        let ((a_part, a_whole), (b_part, b_whole)) = (shares[a], shares[b]);
        (a_part * b_whole)
            .cmp(&(b_part * a_whole))
            .then_with(|| count(a).cmp(&count(b)))
            .then_with(|| a.last().cmp(&b.last()))
    }

    /// The weighted dominant share of every node of the tree.
    fn shares(&self, clients: &[Client]) -> BTreeMap<Vec<String>, (u128, u128)> {
        let mut total = [0; 5];
        let mut held: BTreeMap<Vec<String>, [u128; 5]> = BTreeMap::new();
        for agent in self.agents.values().filter(|a| a.reach != Reach::Lost) {
            add(&mut total, &agent.total);
        }
        for client in clients {
            let mut mine = [0; 5];
            for agent in self.agents.values() {
                agent.offered.get(client).into_iter().for_each(|held| add(&mut mine, held));
                let used = agent.used.get(client).filter(|_| agent.reach != Reach::Lost);
                used.into_iter().for_each(|held| add(&mut mine, held));
            }
            let path = path(client);
            for n in 1..=path.len() {
                let node = held.entry(path[..n].to_vec()).or_default();
                node.iter_mut().zip(mine).for_each(|(sum, more)| *sum += more);
            }
        }
        let share = |(path, held): (Vec<String>, [u128; 5])| {
            let weight = u128::from(self.weights.get(&path.join("/")).copied().unwrap_or(1000));
            let mut most = (0, 1);
            for (part, whole) in held.into_iter().zip(total) {
                if whole > 0 && part * most.1 > most.0 * whole {
                    most = (part, whole);
                }
            }
            (path, (most.0 * 1000, most.1 * weight))
        };
        held.into_iter().map(share).collect()
    }
}

/// Milli-cpus, memory and disk in MiB (so that products of three stay exact), milli-gpus, and the custom kind `fpga`.
fn add(sums: &mut [u128; 5], resources: &Resources) {
    for entry in resources.entries() {
        let [cpus, mem, disk, gpus] = entry.quantities.scalar_array();
        let fpga = entry.quantities.custom().and_then(|c| c.scalars.get("fpga")).copied().unwrap_or(0);
        let amounts = [cpus, mem >> 20, disk >> 20, gpus, fpga];
        sums.iter_mut().zip(amounts).for_each(|(sum, more)| *sum += u128::from(more));
    }
}

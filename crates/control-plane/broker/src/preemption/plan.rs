//! The pure function that decides who is preempted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use proffer_registry::{Registry, is_leaving};
use proffer_types::demand::{Demand, Shape};
use proffer_types::{AgentId, FrameworkId, LaunchId, Offer, OfferId, Quantities, Role};

use super::choose::{Choice, Cost, Piece};
use super::scene::{Scene, Step, overlaps, unreserved};

/// A plan stops after examining this many agents and units in addition to reading the cluster once. It runs on the
/// leader's main thread. What is left out is planned once the first part is done.
const WORK_MAX: u64 = 1_000_000;

/// What one framework wants in one role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Want {
    pub framework: FrameworkId,
    pub role: Role,
    /// What it has neither launched nor been offered. `None` stands for the rest of the role's guarantee.
    pub demand: Option<Demand>,
    /// Without a demand: less than this on one agent is of no use.
    pub least: Quantities,
}

/// What only the leader knows. The default describes a cluster without offers in which all agents are connected.
#[derive(Clone, Debug)]
pub struct Situation {
    /// Outstanding offers, including those of Accepts that are not applied yet.
    pub offers: Vec<Offer>,
    /// Reachable agents that have no session.
    pub disconnected: BTreeSet<AgentId>,
    /// The places of the previous plan that are earmarked.
    pub earmarks: BTreeMap<(Role, AgentId), Quantities>,
    /// Launches that are being killed with at most this grace period count as gone.
    pub grace_max_ms: u64,
}

impl Default for Situation {
    fn default() -> Self {
        let (offers, disconnected, earmarks) = Default::default();
        Self { offers, disconnected, earmarks, grace_max_ms: super::GRACE_MAX_MS }
    }
}

/// Who must yield, and where the wanting roles go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// In the order in which they were chosen.
    pub victims: Vec<Victim>,
    /// Offers that are in the way, each with the role that needs them.
    pub rescinds: Vec<(OfferId, Role)>,
    /// The unreserved amounts that each role gets on each agent.
    pub places: BTreeMap<(Role, AgentId), Quantities>,
    /// Roles with a guarantee that do not get all they want.
    pub unmet: BTreeMap<Role, Obstacle>,
    /// How many agents and units were examined.
    pub work: u64,
}

/// A task, a task group, or an executor with its tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Victim {
    /// Oldest first.
    pub launches: Vec<LaunchId>,
    /// The role for which it is preempted.
    pub role: Role,
    pub agent: AgentId,
    /// Its unreserved amounts.
    pub frees: Quantities,
}

/// Why preemption cannot get a role what it wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It would exceed its guarantee.
    Guarantee,
    /// It would exceed its limit, or that of a role above it.
    Limit,
    /// On no agent that it accepts can enough be freed.
    NoVictims,
}

/// Plans how roles below their guarantee get what they want. The same arguments give the same plan. Tasks that already
/// have a notice are preferred, so a plan stays the same while it is carried out.
pub fn plan(registry: &Registry, wants: &[Want], situation: &Situation) -> Plan {
    let scene = Scene::new(registry, wants, situation);
    let work_max = scene.work + WORK_MAX;
    let mut planner = Planner { scene, situation, work_max };
    let earmarked: BTreeSet<&Role> = situation.earmarks.keys().map(|(role, _)| role).collect();
    let mut by_role: BTreeMap<(bool, &Role), Vec<&Want>> = BTreeMap::new();
    for want in wants {
        by_role.entry((!earmarked.contains(&want.role), &want.role)).or_default().push(want);
    }
    let mut unmet = BTreeMap::new();
    for ((_, role), mut wants) in by_role {
        planner.scene.unlock(role);
        if planner.scene.accounts.of(role).all(|account| account.quota.guarantee.is_empty()) {
            continue;
        }
        // Stated demand comes first, because a framework without one takes all that is left.
        wants.sort_by_key(|want| want.demand.is_none());
        for want in wants {
            let result = match &want.demand {
                Some(demand) => planner.place_demand(role, demand),
                None => planner.place_guarantee(role, &want.least),
            };
            if let Err(obstacle) = result {
                unmet.entry(role.clone()).or_insert(obstacle);
            }
        }
    }
    planner.spare_surplus();
    Plan { unmet, ..planner.finish() }
}

struct Planner<'a> {
    scene: Scene<'a>,
    situation: &'a Situation,
    work_max: u64,
}

/// Agents on which a piece can be placed, cheapest first. A cost may be outdated.
type Queue = BinaryHeap<Reverse<(Cost, usize)>>;

impl Planner<'_> {
    fn place_demand(&mut self, role: &Role, demand: &Demand) -> Result<(), Obstacle> {
        let mut result = self.place_shapes(role, demand);
        // Placement is greedy, so taking a gang's own victims in another order can fail. Without a second try, its
        // notices would be withdrawn and given again for ever.
        if demand.gang && result.is_err() && self.situation.earmarks.keys().any(|(of, _)| of == role) {
            self.scene.follows_notices = false;
            result = self.place_shapes(role, demand);
            self.scene.follows_notices = true;
        }
        result
    }

    fn place_shapes(&mut self, role: &Role, demand: &Demand) -> Result<(), Obstacle> {
        let (start, mut result) = (self.scene.steps.len(), Ok(()));
        let is_revocable =
            |shape: &Shape| shape.resources.entries().iter().any(|it| it.attribution.is_revocable());
        for shape in demand.shapes.iter().filter(|shape| shape.count > 0 && !is_revocable(shape)) {
            let placed = self.place_shape(role, shape);
            result = result.and(placed);
            if demand.gang && result.is_err() {
                self.scene.undo(start);
                break;
            }
        }
        result
    }

    fn place_shape(&mut self, role: &Role, shape: &Shape) -> Result<(), Obstacle> {
        let piece = Piece::Instance(shape);
        let mut queue = self.queue(role, piece);
        for _ in 0..shape.count {
            let Some((node, choice)) = self.cheapest(role, piece, &mut queue) else {
                let (scene, need) = (&self.scene, unreserved(&shape.resources));
                let is_covered =
                    scene.accounts.of(role).any(|account| scene.covers(account, &need) == Some(true));
                return Err(if is_covered { Obstacle::NoVictims } else { Obstacle::Guarantee });
            };
            self.commit(role, node, choice)?;
            if !shape.one_per_agent {
                self.enqueue(role, piece, node, &mut queue);
            }
        }
        Ok(())
    }

    /// Places what is missing of each guarantee above and of the role, on as few agents as possible.
    fn place_guarantee(&mut self, role: &Role, least: &Quantities) -> Result<(), Obstacle> {
        let mut obstacle = Obstacle::Guarantee;
        for depth in 0..self.scene.accounts.of(role).count() {
            let mut queue = None;
            while let Some(rest) = self.rest(role, depth, least) {
                let piece = Piece::Part { rest: &rest, least };
                let queue = queue.get_or_insert_with(|| self.queue(role, piece));
                let Some((node, choice)) = self.cheapest(role, piece, queue) else {
                    obstacle = Obstacle::NoVictims;
                    break;
                };
                let cost = choice.cost;
                if let Err(limit) = self.commit(role, node, choice) {
                    obstacle = limit;
                    break;
                }
                queue.push(Reverse((cost, node)));
            }
        }
        Err(obstacle)
    }

    /// What is missing of the guarantee of the role's account at `depth`, within the limits from there down.
    fn rest(&self, role: &Role, depth: usize, least: &Quantities) -> Option<Quantities> {
        let scene = &self.scene;
        let accounts = || scene.accounts.of(role).skip(depth);
        let missing = scene.missing(accounts().next()?)?;
        let mut rest = Vec::new();
        for (kind, missing) in missing.amounts() {
            let rooms = accounts().filter_map(|account| {
                Some(account.quota.limit.get(kind)?.saturating_sub(scene.consumed(account).amount(kind)))
            });
            let amount = rooms.fold(missing, u64::min);
            if amount < least.amount(kind).max(1) {
                return None;
            }
            rest.push((kind, amount));
        }
        Some(Quantities::from_amounts(rest))
    }

    fn queue(&mut self, role: &Role, piece: Piece<'_>) -> Queue {
        let mut queue = Queue::new();
        for node in 0..self.scene.nodes.len() {
            if self.scene.work > self.work_max {
                break;
            }
            self.scene.work += 1;
            let agent = self.scene.nodes[node].agent;
            let allows = |shape: &Shape| {
                shape.allows(agent.id, &agent.info.hostname, &agent.info.published_attributes())
            };
            if !matches!(piece, Piece::Instance(shape) if !allows(shape)) {
                self.enqueue(role, piece, node, &mut queue);
            }
        }
        queue
    }

    fn enqueue(&mut self, role: &Role, piece: Piece<'_>, node: usize, queue: &mut Queue) {
        queue.extend(self.choose(role, piece, node).map(|choice| Reverse((choice.cost, node))));
    }

    fn choose(&mut self, role: &Role, piece: Piece<'_>, node: usize) -> Option<Choice> {
        let key = (role.clone(), self.scene.nodes[node].agent.id);
        self.scene.choose(role, piece, node, self.situation.earmarks.contains_key(&key))
    }

    fn cheapest(&mut self, role: &Role, piece: Piece<'_>, queue: &mut Queue) -> Option<(usize, Choice)> {
        // The second half of the budget is for using the queue, so that building it cannot use up everything.
        while self.scene.work <= self.work_max + WORK_MAX {
            let Reverse((cost, node)) = queue.pop()?;
            match self.choose(role, piece, node) {
                Some(choice) if choice.cost > cost => queue.push(Reverse((choice.cost, node))),
                Some(choice) => return Some((node, choice)),
                None => {}
            }
        }
        None
    }

    fn commit(&mut self, role: &Role, node: usize, choice: Choice) -> Result<(), Obstacle> {
        let start = self.scene.steps.len();
        for candidate in choice.victims {
            self.scene.take(candidate, role);
            self.scene.steps.push(Step::Took { candidate, for_limit: false });
        }
        if !self.make_room_under_limits(role, &choice.unreserved) {
            self.scene.undo(start);
            return Err(Obstacle::Limit);
        }
        self.scene.place(role, node, choice.unreserved, choice.reserved);
        Ok(())
    }

    /// Where sibling roles have used up a parent's limit, takes their youngest tasks on any agent.
    fn make_room_under_limits(&mut self, role: &Role, need: &Quantities) -> bool {
        let scene = &mut self.scene;
        loop {
            let exceeded = scene.accounts.of(role).find_map(|account| {
                let after = scene.consumed(account).saturating_add(&need.only_scalars());
                let mut limits = account.quota.limit.iter().filter(|(kind, _)| need.amount(kind) > 0);
                let (kind, most) = limits.find(|(kind, most)| after.amount(kind) > *most)?;
                Some((account.role.clone(), Quantities::from_amounts([(kind, after.amount(kind) - most)])))
            });
            let Some((limited, excess)) = exceeded else { return true };
            scene.work += scene.candidates.len() as u64;
            let helps = |at: &usize| {
                let candidate = &scene.candidates[*at];
                candidate.unit.members.iter().all(|task| task.role.is_within(&limited))
                    && overlaps(&excess, &candidate.frees)
                    && scene.may_take(*at, role, need, &excess)
            };
            let order =
                |at: &usize| (scene.reluctance(*at, role), Reverse(scene.candidates[*at].first_launch()));
            let Some(candidate) = (0..scene.candidates.len()).filter(helps).min_by_key(order) else {
                return false;
            };
            scene.take(candidate, role);
            scene.steps.push(Step::Took { candidate, for_limit: true });
        }
    }

    /// Spares victims that later, larger ones have made unnecessary.
    fn spare_surplus(&mut self) {
        let scene = &mut self.scene;
        for position in (0..scene.steps.len()).rev() {
            let Step::Took { candidate: at, for_limit: false } = scene.steps[position] else { continue };
            let candidate = &scene.candidates[at];
            let Some(role) = &candidate.taken_for else { continue };
            let is_under_limit = scene.accounts.of(role).any(|account| {
                let is_shared = candidate.unit.members.iter().any(|task| task.role.is_within(&account.role));
                let after = scene.consumed(account).saturating_add(&candidate.frees);
                is_shared && account.quota.limit.exceeded_by(&after).is_some()
            });
            if !is_under_limit && scene.nodes[candidate.node].free.contains(&candidate.frees) {
                scene.spare(at);
            }
        }
    }

    fn finish(self) -> Plan {
        let Self { scene, situation, .. } = self;
        let mut plan = Plan { work: scene.work, ..Plan::default() };
        let mut placed: BTreeMap<usize, (Quantities, &Role)> = BTreeMap::new();
        for step in &scene.steps {
            match step {
                Step::Took { candidate, .. } => {
                    let candidate = &scene.candidates[*candidate];
                    let Some(role) = candidate.taken_for.clone() else { continue };
                    let staying = candidate
                        .unit
                        .members
                        .iter()
                        .filter(|task| !is_leaving(task, situation.grace_max_ms));
                    plan.victims.push(Victim {
                        launches: staying.map(|task| task.launch_id).collect(),
                        role,
                        agent: scene.nodes[candidate.node].agent.id,
                        frees: candidate.frees.only_scalars(),
                    });
                }
                Step::Placed { role, node, unreserved, .. } => {
                    let amounts = unreserved.only_scalars();
                    let place = plan.places.entry((role.clone(), scene.nodes[*node].agent.id)).or_default();
                    *place = place.saturating_add(&amounts);
                    let (sum, _) = placed.entry(*node).or_insert_with(|| (Quantities::default(), role));
                    *sum = sum.saturating_add(&amounts);
                }
            }
        }
        // The allocator counts a role's offers towards its earmark.
        for (key, amounts) in &scene.granted {
            plan.places.entry(key.clone()).and_modify(|place| *place = place.saturating_add(amounts));
        }
        for (node, (amounts, role)) in placed {
            let node = &scene.nodes[node];
            let mut short = amounts.without(&node.idle);
            for offer in node.offers.iter().map(|at| &situation.offers[*at]) {
                let offered = unreserved(&offer.resources);
                if overlaps(&short, &offered) {
                    plan.rescinds.push((offer.id, role.clone()));
                    short = short.without(&offered);
                }
            }
        }
        plan
    }
}

//! Other roles' tasks within their guarantees. When one ends, its role may take the room back even if it is held.
//!
//! So a hold can only be met if those on its agents have room beside it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proffer_types::{AgentId, Quantities};

use super::{Hold, Occupant, Occupants};
use crate::wants::size;
use crate::{Allocator, Reach};

/// Room that is kept for the successor of a guaranteed task, so that it stays out of a hold's room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Detour {
    pub(super) at: u32,
    /// The guarantee's.
    pub(super) account: u32,
    pub(super) amounts: Quantities,
}

/// Tasks, by their agent and their position among its occupants.
pub(super) type Positions = BTreeSet<(AgentId, usize)>;

struct Guaranteed<'a> {
    at: u32,
    position: usize,
    account: u32,
    task: Occupant<'a>,
}

impl Allocator {
    /// The detours that a hold needs. If the guaranteed tasks do not all fit beside it, they are the error.
    pub(super) fn detours(
        &self,
        hold: &Hold,
        occupants: Occupants<'_>,
        work: &mut u64,
    ) -> Result<Vec<Detour>, Positions> {
        let own = self.client(hold.client).account;
        let account = |task: &Occupant<'_>| self.ledger.other_guarantee(task.role, own);
        let mut held = hold.places.keys().flat_map(|at| occupants(self.agent(*at).id));
        if self.ledger.is_empty() || !held.any(|task| account(&task).is_some()) {
            return Ok(Vec::new());
        }
        // What each agent will have beside the hold, once all tasks that end have ended.
        let (mut rooms, mut tasks) = (BTreeMap::new(), Vec::new());
        for (at, agent) in self.agent_numbers.values().map(|at| (*at, self.agent(*at))) {
            let offered = agent.holdings.iter().map(|(_, held)| &held.offered);
            let running = if agent.reach == Reach::Ready { occupants(agent.id) } else { continue };
            let room = (running.iter().map(|it| it.resources).chain(offered).chain([&agent.free]))
                .fold(Quantities::default(), |sum, more| sum.saturating_add(&unreserved(more)));
            let need = hold.places.get(&at).map(|it| unreserved(&it.need)).unwrap_or_default();
            rooms.insert(at, room.without(&need));
            *work += 1 + running.len() as u64;
            tasks.extend(running.into_iter().enumerate().filter_map(|(position, task)| {
                Some(Guaranteed { at, position, account: account(&task)?, task })
            }));
        }
        // A guarantee is used up by the tasks that are out of the way first.
        tasks.sort_by_key(|it| {
            (
                !rooms[&it.at].contains(&unreserved(it.task.resources)),
                hold.places.contains_key(&it.at),
                Reverse(it.task.launched_ms),
            )
        });
        self.retain_guaranteed(&mut tasks);
        tasks.sort_by_key(|it| (hold.places.contains_key(&it.at), Reverse(it.task.resources.cpus_milli())));

        let old =
            self.holds.position(hold.client, hold.tag).map_or(&[][..], |at| &self.holds.all[at].detours);
        let mut detours = Vec::new();
        for it in &tasks {
            let amounts = unreserved(it.task.resources);
            let others = || {
                *work += rooms.len() as u64;
                let fitting = rooms
                    .iter()
                    .filter(|(at, room)| room.contains(&amounts) && self.suits_successor(it, **at));
                fitting.map(|(at, _)| *at).min_by_key(|at| {
                    (old.iter().all(|it| it.at != *at), !unreserved(&self.agent(*at).free).contains(&amounts))
                })
            };
            let Some(at) = rooms[&it.at].contains(&amounts).then_some(it.at).or_else(others) else {
                return Err(tasks.iter().map(|it| (self.agent(it.at).id, it.position)).collect());
            };
            rooms.insert(at, rooms[&at].without(&amounts));
            // Most tasks have no successor, so room is kept only once one has taken held room.
            if at != it.at && it.task.launched_ms >= hold.since_ms {
                detours.push(Detour { at, account: it.account, amounts });
            }
        }
        Ok(detours)
    }

    pub(super) fn is_for(&self, detour: &Detour, client: u32) -> bool {
        // Accounts are renumbered when quotas change, shortly before the next plan.
        self.members.get(detour.account as usize).is_some_and(|it| it.contains(client))
    }

    /// Keeps the first tasks that fit into what services and reservations leave of each guarantee.
    fn retain_guaranteed(&self, tasks: &mut Vec<Guaranteed<'_>>) {
        let mut left = BTreeMap::new();
        let amounts = |it: &Guaranteed<'_>| self.ledger.amounts(&unreserved(it.task.resources));
        for it in tasks.iter() {
            let left = left.entry(it.account).or_insert_with(|| self.ledger.unused_guarantee(it.account));
            left.iter_mut().for_each(|(kind, left)| *left += i128::from(amounts(it)[*kind]));
        }
        tasks.retain(|it| {
            let (left, need) = (left.entry(it.account).or_default(), amounts(it));
            let mut concerned = left.iter().filter(|(kind, _)| need[*kind] > 0).peekable();
            let is_guaranteed = it.task.ends_ms != self.now_ms
                && concerned.peek().is_some()
                && concerned.all(|(kind, left)| i128::from(need[*kind]) <= *left);
            if is_guaranteed {
                left.iter_mut().for_each(|(kind, left)| *left -= i128::from(need[*kind]));
            }
            is_guaranteed
        });
    }

    /// Whether the role's waiting tasks of the same size, if it has any, accept an agent.
    fn suits_successor(&self, of: &Guaranteed<'_>, at: u32) -> bool {
        let one = size(of.task.resources);
        let demands =
            self.members[of.account as usize].iter().flat_map(|client| self.client(client).demands());
        let mut alike = demands.filter(|it| size(&it.items[0].shape.resources) == one).peekable();
        alike.peek().is_none() || alike.any(|wants| self.accepts(wants, 0, at))
    }
}

fn unreserved(resources: &proffer_types::Resources) -> Quantities {
    resources.unreserved_part().map(Quantities::only_scalars).unwrap_or_default()
}

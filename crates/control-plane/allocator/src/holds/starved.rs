//! Holds out of turn, for a team that one kind of its own work keeps above its fair share.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::demand::Purpose;

use super::{OVERTAKEN_MAX, Occupants};
use crate::Allocator;
use crate::amounts::Amounts;

/// How long such work waits for its turn.
const STARVED_MS: u64 = 60_000;

impl Allocator {
    pub(crate) fn hold_for_starved(&mut self, occupants: Occupants<'_>) {
        if self.now_ms >= self.holds.starved_ms + STARVED_MS / 4 {
            self.holds.starved_ms = self.now_ms;
            self.hold_for_services(occupants);
            self.hold_for_jobs(occupants);
        }
    }

    /// A gang cannot yield part of its room, so a service is ranked as if its team ran no batch work.
    fn hold_for_services(&mut self, occupants: Occupants<'_>) {
        let services = |client: u32| {
            let own = self
                .client(client)
                .demands()
                .filter(|it| it.tag > 0 && self.rank(client, it.purpose) == Purpose::Service);
            Vec::from_iter(own.take(OVERTAKEN_MAX).map(|it| (client, it.tag)))
        };
        let (mut waiting, mut starved) = (BTreeMap::new(), Vec::new());
        for (client, demands) in
            self.stating.iter().map(|it| (it, services(it))).filter(|(_, it)| !it.is_empty())
        {
            let since_ms = self.holds.waiting_services.get(&client).copied().unwrap_or(self.now_ms);
            waiting.insert(client, since_ms);
            starved.extend((since_ms + STARVED_MS <= self.now_ms).then_some((client, demands)));
        }
        self.holds.waiting_services = waiting;
        if starved.is_empty() {
            return;
        }
        let mut batch: BTreeMap<&str, Amounts> = BTreeMap::new();
        for task in self
            .agents
            .iter()
            .flatten()
            .flat_map(|it| occupants(it.id))
            .filter(|it| it.resources.entries().iter().all(|it| !it.attribution.is_revocable()))
        {
            batch.entry(task.role.team()).or_default().add(task.resources);
        }
        for (client, demands) in starved {
            if batch
                .get(self.client(client).role.team())
                .is_some_and(|it| self.sorter.would_precede(client, it))
            {
                self.hold_first(demands, occupants);
            }
        }
    }

    /// A team whose services exceed its fair share is never next. It still gets to run one job at a time.
    fn hold_for_jobs(&mut self, occupants: Occupants<'_>) {
        let mut starved = Vec::from_iter(self.queuing.iter().filter(|it| {
            self.active.contains(*it) && self.client(*it).queue.served_ms + STARVED_MS <= self.now_ms
        }));
        if starved.is_empty() {
            return;
        }
        starved.sort_by_key(|it| self.client(*it).queue.served_ms);
        let agents = self.agents.iter().flatten().filter(|it| it.reach != crate::Reach::Lost);
        let busy = BTreeSet::from_iter(agents.flat_map(|it| occupants(it.id)).map(|it| it.role.team()));
        for client in starved {
            let team = self.client(client).role.team();
            if !busy.contains(team)
                && !self
                    .holds
                    .all
                    .iter()
                    .any(|it| it.purpose == Purpose::Batch && self.client(it.client).role.team() == team)
            {
                self.hold_first(
                    self.client(client)
                        .queue
                        .waiting()
                        .take(OVERTAKEN_MAX)
                        .map(|it| (client, it.tag))
                        .collect(),
                    occupants,
                );
            }
        }
    }
}

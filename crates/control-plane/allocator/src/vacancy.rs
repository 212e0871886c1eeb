//! Keeps the room of a service's instance from its end until its framework has had time to ask for a successor.

use proffer_types::{FrameworkId, Quantities, Resources, Role};

use crate::holds::{less, plus, scalars};
use crate::{Allocator, Grant};

const KEPT_MS: u64 = 5_000;

#[derive(Clone, Debug)]
pub(crate) struct Vacancy {
    pub(crate) owner: (FrameworkId, Role),
    resources: Resources,
    until_ms: u64,
}

impl Allocator {
    pub(crate) fn vacate(&mut self, at: u32, grant: &Grant) {
        let (owner, until_ms) = ((grant.framework, grant.role.clone()), self.now_ms + KEPT_MS);
        if self.are_vacancies_over_limit(&owner) {
            return;
        }
        let resources = scalars(&grant.resources);
        self.count_vacant(&owner, &resources, Quantities::saturating_add);
        self.agent_mut(at).vacancies.push(Vacancy { owner, resources, until_ms });
        self.wheel.entry(until_ms).or_default().insert(at);
    }

    /// Short-lived instances that move from agent to agent would otherwise keep many times their role's limit idle.
    fn are_vacancies_over_limit(&self, owner: &(FrameworkId, Role)) -> bool {
        if self.ledger.is_empty() || self.vacant.is_empty() {
            return false;
        }
        let account = self.clients.iter().flatten().find(|it| it.is(owner)).and_then(|it| it.account);
        for (scope, left) in self.ledger.scopes(account) {
            let within = self
                .vacant
                .iter()
                .filter(|((_, role), _)| scope.is_some() && self.ledger.is_in_scope(scope, role, account));
            let kept = within.fold(Quantities::default(), |sum, (_, more)| sum.saturating_add(more));
            if self.ledger.amounts(&kept).into_iter().zip(left).any(|(kept, left)| kept > left) {
                return true;
            }
        }
        false
    }

    /// The newest are used first, so that one without a successor expires even while others come and go.
    pub(crate) fn fill_vacancies(&mut self, at: u32, launched: &Grant) {
        if self.agent(at).vacancies.is_empty() {
            return;
        }
        let (owner, all) = ((launched.framework, launched.role.clone()), scalars(&launched.resources));
        let mut rest = all.clone();
        for vacancy in self.agent_mut(at).vacancies.iter_mut().rev().filter(|it| it.owner == owner) {
            (vacancy.resources, rest) = (less(&vacancy.resources, &rest), less(&rest, &vacancy.resources));
            if rest.is_empty() {
                break;
            }
        }
        self.count_vacant(&owner, &less(&all, &rest), Quantities::without);
        self.end_vacancies(at, 0);
    }

    /// Drops those that are filled, or that end by `time_ms`.
    pub(crate) fn end_vacancies(&mut self, at: u32, time_ms: u64) {
        let Some(agent) = self.agents[at as usize].as_mut().filter(|it| !it.vacancies.is_empty()) else {
            return;
        };
        for ended in Vec::from_iter(
            agent.vacancies.extract_if(.., |it| it.until_ms <= time_ms || it.resources.is_empty()),
        ) {
            self.count_vacant(&ended.owner, &ended.resources, Quantities::without);
        }
        self.holds.is_stale = true;
        self.release_room([at]);
    }

    fn count_vacant(
        &mut self,
        owner: &(FrameworkId, Role),
        resources: &Resources,
        how: fn(&Quantities, &Quantities) -> Quantities,
    ) {
        let Some(amounts) = resources.unreserved_part() else { return };
        let sum = how(&self.vacant.remove(owner).unwrap_or_default(), amounts);
        self.vacant.extend((!sum.is_empty()).then(|| (owner.clone(), sum)));
    }

    /// The sum of an agent's vacancies, except those of one client.
    pub(crate) fn vacancies(&self, at: u32, except: Option<u32>) -> Resources {
        let others = self
            .agent(at)
            .vacancies
            .iter()
            .filter(|it| !except.is_some_and(|client| self.client(client).is(&it.owner)));
        others.fold(Resources::new(), |sum, it| plus(sum, &it.resources))
    }
}

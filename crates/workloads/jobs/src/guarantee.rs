//! What the guarantees of roles mean for jobs. The masters enforce them.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::{AgentId, Scalars, add, quantities};
use proffer_types::{Role, TaskState};

use crate::{Definition, Jobs, Report, Tasks};

/// A role's guarantee, as the masters report it.
#[derive(Clone, Debug)]
pub struct Guarantee {
    pub role: Role,
    pub amounts: Scalars,
    /// By the role and its sub-roles, on reachable agents.
    pub consumed: Scalars,
}

impl Guarantee {
    /// The same as if the role ran no jobs.
    #[must_use]
    pub fn without_jobs(&self, jobs: &Jobs, tasks: &Tasks) -> Self {
        let own = running(jobs, tasks).filter(|(role, ..)| role.is_within(&self.role));
        let consumed = own.fold(self.consumed, |rest, (.., amounts)| crate::displace::less(rest, amounts));
        Self { consumed, ..self.clone() }
    }

    /// How many tasks of this size fit into what is left of it.
    pub(crate) fn room(&self, each: Scalars) -> u64 {
        let kinds = (0..each.len()).filter(|kind| self.amounts[*kind] > 0);
        let left = |kind: usize| self.amounts[kind].saturating_sub(self.consumed[kind]);
        kinds.filter_map(|kind| left(kind).checked_div(each[kind])).min().unwrap_or(0)
    }
}

/// The tasks that count towards quota.
fn running<'a>(jobs: &'a Jobs, tasks: &'a Tasks) -> impl Iterator<Item = (&'a Role, AgentId, Scalars)> {
    let runs = jobs.all().flat_map(|entry| entry.active.iter().map(|run| (entry.role(), run)));
    runs.filter(|(_, run)| !run.policy().is_revocable).flat_map(|(role, run)| {
        let own = tasks.of(&run.job, &run.id).map(|(_, task)| task);
        let counted = own.filter(|task| !task.has_ended() && task.status.state != TaskState::Unreachable);
        counted.map(move |task| (role, task.agent, run.amounts()))
    })
}

impl Report<'_> {
    /// The other roles whose guaranteed jobs leave a job no room, even once all other jobs have ended.
    /// `guarantees` has each role before its sub-roles.
    pub fn guarantees_in_the_way(&self, definition: &Definition, guarantees: &[Guarantee]) -> BTreeSet<Role> {
        let others = guarantees.iter().filter(|it| !definition.role.is_within(&it.role));
        let mut others = Vec::from_iter(others.map(|it| it.without_jobs(self.jobs, self.tasks)));
        let Some(fit) = definition.fit().filter(|_| !others.is_empty()) else { return BTreeSet::new() };
        let eligible =
            self.cluster.agents().filter(|it| it.takes_tasks() && fit.lacks(it, &it.total).is_empty());
        // What each agent has beside the guaranteed jobs, and without any job.
        let mut rooms = BTreeMap::from_iter(eligible.map(|it| (it.id, [it.free.clone(), it.free.clone()])));
        let (mut tasks, mut roles) = (Vec::from_iter(running(self.jobs, self.tasks)), BTreeSet::new());
        tasks.sort_by_key(|(_, agent, _)| (rooms.contains_key(agent), *agent));
        for (role, agent, amounts) in tasks {
            let guarantee =
                others.iter_mut().find(|it| role.is_within(&it.role)).filter(|it| it.room(amounts) > 0);
            for room in rooms.get_mut(&agent).into_iter().flatten().skip(guarantee.is_some().into()) {
                add(room, Role::star(), &quantities(amounts));
            }
            if let Some(guarantee) = guarantee {
                guarantee.consumed.iter_mut().zip(amounts).for_each(|(sum, more)| *sum += more);
                roles.extend(rooms.contains_key(&agent).then(|| guarantee.role.clone()));
            }
        }
        let together = u64::from(definition.policy().layout.together());
        let fits = [0, 1].map(|which| rooms.values().map(|it| fit.room(&it[which])).sum::<u64>() >= together);
        if fits == [false, true] { roles } else { BTreeSet::new() }
    }
}

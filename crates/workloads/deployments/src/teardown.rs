//! Suspension of all services after a teardown of the framework.

use std::collections::BTreeMap;

use proffer_marathon::{PathId, team_of};

use crate::{DEPLOYMENTS_MAX, Desired};

impl Desired {
    /// Ends all deployments, and scales every service to 0. Unlike an edit, this cannot be refused. Idempotent.
    #[must_use]
    pub fn suspend_all(&self) -> Desired {
        let mut next = self.clone();
        for deployment in self.deployments() {
            next.end(&deployment.id, Some("the framework was torn down".into()));
        }
        self.facts.keys().for_each(|id| next.change_facts(id, |facts| facts.release(None)));
        for (id, service) in self.tree.services().iter().filter(|(_, it)| it.spec.instances() > 0) {
            next.change_facts(id, |facts| facts.suspended = Some(service.spec.instances()));
            next.set_size(service, 0);
        }
        next
    }

    /// How many instances a service had before a teardown, if it has been suspended ever since.
    pub fn size_before_teardown(&self, id: &PathId) -> Option<u32> {
        self.facts.get(id)?.suspended
    }

    /// The suspended services, divided into deployments so that one that fails to start locks few others. Each has its own, except
    /// that dependencies join a group's services or a team's groups, as does the team's limit on deployments.
    pub fn resume_batches(&self) -> Vec<Vec<PathId>> {
        let mut teams: BTreeMap<_, BTreeMap<_, Vec<PathId>>> = BTreeMap::new();
        for (id, service) in
            self.tree.services().iter().filter(|(id, _)| self.size_before_teardown(id).is_some())
        {
            let groups = teams.entry(team_of(service.spec.role())).or_default();
            groups.entry(id.parent()).or_default().push(id.clone());
        }
        let crosses = |id: &PathId| self.tree.dependencies_of(id).iter().any(|it| it.parent() != id.parent());
        let (mut batches, mut merged) = (Vec::new(), Vec::new());
        for groups in teams.into_values() {
            if groups.len() > DEPLOYMENTS_MAX / 2 || groups.values().flatten().any(crosses) {
                merged.push(groups.into_values().flatten().collect());
            } else {
                let mut room = DEPLOYMENTS_MAX / 2 - groups.len();
                for group in groups.into_values() {
                    let is_independent = group.iter().all(|id| self.tree.dependencies_of(id).is_empty());
                    match room.checked_sub(group.len() - 1).filter(|_| is_independent) {
                        Some(left) => {
                            room = left;
                            batches.extend(group.into_iter().map(|id| vec![id]));
                        }
                        None => batches.push(group),
                    }
                }
            }
        }
        // A deployment waits only for dependencies whose own deployment has begun.
        batches.extend(merged);
        batches
    }
}

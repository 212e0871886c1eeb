//! Gives resident instances more CPUs or memory. An instance cannot leave its agent, so it is stopped only if the
//! difference is free there. Its volumes are not involved.

use std::collections::BTreeSet;

use proffer_cluster::{Scalars, Usable, quantities, scalars};
use proffer_marathon::Spec;
use proffer_marathon::status::Cause;
use proffer_types::demand::Shape;

use crate::assess::{Assessment, Member};
use crate::resident::home;
use crate::{AgentId, Obstacle, Owner};

impl Assessment<'_> {
    /// How much more than now an instance needs as `spec`. Its disk cannot change.
    fn increase(&self, spec: &Spec, instance: &crate::Instance) -> Scalars {
        let old = self.desired.configuration(self.id, instance.id.config());
        let (old, new) = (scalars(old.map_or(spec, |it| &it.spec).resources()), scalars(spec.resources()));
        [0, 1, 2, 3].map(|kind| new[kind].saturating_sub(old[kind]))
    }

    /// What must be held for `chosen` and for the instances that are stopping, or batch work would take it.
    pub(crate) fn growth(&self, spec: &Spec, chosen: &[&Member]) -> Vec<Shape> {
        let members = self.members.iter().filter(|it| it.ending).chain(chosen.iter().copied());
        let all = members
            .map(|it| (it.instance.agent, self.increase(spec, it.instance)))
            .filter(|(_, more)| *more != [0; 4]);
        all.map(|(agent, more)| Shape { agent: Some(agent), ..Shape::new(quantities(more).into(), 1) })
            .collect()
    }

    /// Those of `chosen` that may be stopped now to start again as `spec`, and why others cannot.
    pub(crate) fn with_room(&self, spec: &Spec, chosen: &[&Member]) -> (Vec<u128>, Vec<Obstacle>) {
        let (mut victims, mut obstacles, mut restarting) = (Vec::new(), Vec::new(), None);
        for Member { instance, .. } in chosen {
            let [cpus, memory, _, gpus] = self.increase(spec, instance);
            let more = [cpus, memory, gpus];
            if more == [0; 3] {
                victims.push(instance.id.uuid);
                continue;
            }
            // One at a time on each agent, so that two do not count on the same free resources.
            if !restarting.get_or_insert_with(|| self.restarting(spec)).insert(instance.agent) {
                continue;
            }
            let agent = self.actual.agent(instance.agent);
            let free = agent.map(|agent| Usable(spec.into(), &agent.free).scalars()).unwrap_or_default();
            let lacks = match [0, 1].map(|kind| more[kind].saturating_sub(free[kind])) {
                _ if more[2] > free[3] => format!("{} GPUs", (more[2] - free[3]).div_ceil(1_000)),
                [0, 0] => {
                    victims.push(instance.id.uuid);
                    continue;
                }
                [0, mem] => format!("{} MiB of memory", mem.div_ceil(1 << 20)),
                [cpus, 0] => format!("{} CPUs", cpus as f64 / 1_000.0),
                [cpus, mem] => {
                    format!("{} CPUs and {} MiB of memory", cpus as f64 / 1_000.0, mem.div_ceil(1 << 20))
                }
            };
            let (number, host) =
                (instance.id.number().unwrap_or(0), self.actual.cluster.host(instance.agent));
            obstacles.push(Obstacle {
                cause: Cause::Volume,
                message: format!(
                    "Instance {number} keeps its old size: {host}, which has its volumes, lacks {lacks}."
                ),
                help: Some(format!(
                    "stopping other tasks on {host}, or `proffer service rollback {}`",
                    self.id
                )),
            });
        }
        (victims, obstacles)
    }

    /// The agents on which an instance is stopping, absent or not ready yet.
    fn restarting(&self, spec: &Spec) -> BTreeSet<AgentId> {
        let changing = self.members.iter().filter(|it| it.ending || (it.current && !it.is_good()));
        let present: BTreeSet<u16> = self.members.iter().filter_map(|it| it.instance.id.number()).collect();
        let absent = self.residents.attached.difference(&present);
        let homes = absent.filter_map(|number| home(self.actual, spec, &Owner::new(spec, *number)));
        changing.map(|it| it.instance.agent).chain(homes).collect()
    }
}

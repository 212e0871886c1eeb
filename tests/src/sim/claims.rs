//! Frameworks and operators reserve resources, and create, grow, use and destroy volumes. Some of it is wrong on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_client::core::{CallError, Launch, Member, Offer, Operation, Plan, Reply, Request, Step};
use proffer_registry::{Difference, Registry};
use proffer_types::call::Call;
use proffer_types::claim::{ClaimOrder, Conversion};
use proffer_types::maintenance::ServiceOrder;
use proffer_types::record::TaskSpec;
use proffer_types::resources::{Attribution, ScalarKind};
use proffer_types::volume::{Labels, Mount, NewVolume, VolumeName, VolumeState};
use proffer_types::{Resources, Role, features};

use super::frameworks::own_role;
use super::volumes::EXTRA_DISK;
use super::world::World;

/// There are few names, so that they collide, and are used again after a DESTROY.
const NAMES: [&str; 4] = ["a", "b", "c", "shared"];
const STEP_BYTES: u64 = 64 << 20;
/// The label that tells one CREATE from all others.
const SERIAL: &str = "serial";

/// Whether its creator asked for a shared volume. The check of exclusive use does not rely on any record.
pub(super) fn is_shared(volume: &VolumeName) -> bool {
    volume.name() == "shared"
}

/// What became of each CREATE, by its serial number.
#[derive(Default)]
pub(crate) struct Creates {
    asked: u64,
    /// With the volume's uid.
    applied: BTreeMap<String, u64>,
    refused: BTreeSet<String>,
}

impl Creates {
    /// A CREATE takes effect at most once, and never after it was refused.
    fn on_applied(&mut self, registry: &Registry) {
        for volume in registry.volumes() {
            let serial = &volume.info.labels[SERIAL];
            assert!(!self.refused.contains(serial), "{volume:?} was refused, and exists");
            let uid = *self.applied.entry(serial.clone()).or_insert(volume.info.uid);
            assert_eq!(uid, volume.info.uid, "{volume:?} was created twice");
        }
    }

    /// The response must agree with the log.
    pub(crate) fn on_answered(&mut self, plans: &[Plan], result: &Result<Reply, CallError>) {
        let conversions = plans.iter().flat_map(|plan| &plan.steps).filter(|step| step.operation().is_none());
        for (at, step) in conversions.enumerate() {
            let Step::Convert(Conversion::Create { volume, .. }) = step else { continue };
            let is_created = match result {
                Ok(Reply::Accepted(accepted)) => accepted.conversions[at].is_ok(),
                Err(CallError::Refused(_)) => false,
                _ => return,
            };
            let serial = &volume.labels[SERIAL];
            assert_eq!(
                self.applied.contains_key(serial),
                is_created,
                "{volume:?}: the log, and the response"
            );
            self.refused.extend((!is_created).then(|| serial.clone()));
        }
    }
}

fn small() -> Resources {
    Resources::parse("cpus:0.25;mem:128MiB").expect("resources")
}

impl World {
    /// Whether this run has dynamic reservations and volumes. Such runs take about twice as long, so one in four does.
    pub(crate) fn is_stateful(&self) -> bool {
        self.seed % 4 == 1
    }

    /// An entry was applied for the first time.
    pub(crate) fn check_claims(&mut self, change: &Difference<'_>) {
        let after = change.after;
        if change.new.agents_len() + change.old.agents_len() > 0 {
            self.checker.creates.on_applied(after);
        }
        let counts = &mut self.checker.counts;
        for (old, new) in
            change.old.agents().filter_map(|old| Some((&old.claims, &after.agent(old.id)?.claims)))
        {
            counts.reservations_changed += u64::from(old.reservations != new.reservations);
            let unclaimed = old.volumes.iter().filter(|volume| volume.state == VolumeState::Unclaimed);
            counts.volumes_adopted += unclaimed
                .filter(|volume| {
                    new.volume(&volume.info.name).is_some_and(|now| now.info.uid == volume.info.uid)
                })
                .count() as u64;
        }
    }

    fn some_name(&mut self, role: &Role) -> VolumeName {
        VolumeName::new(role.clone(), self.rng.one_of(&NAMES)).expect("the role is not `*`")
    }

    fn new_volume(&mut self, role: &Role) -> NewVolume {
        let name = self.some_name(role);
        self.checker.creates.asked += 1;
        let labels = [(SERIAL.to_owned(), self.checker.creates.asked.to_string())].into();
        NewVolume { shared: is_shared(&name), name, bytes: STEP_BYTES * (1 + self.rng.below(4)), labels }
    }

    fn some_labels(&mut self) -> Labels {
        self.rng
            .one_of(&[None, Some("x"), Some("y")])
            .map(|value| ("for".into(), value.into()))
            .into_iter()
            .collect()
    }

    fn pick<T>(&mut self, all: impl Iterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = all.collect();
        (!all.is_empty()).then(|| all.swap_remove(self.rng.below(all.len() as u64) as usize))
    }

    /// What framework `n` does with an offer, if that involves reservations or volumes. It may launch `room` tasks.
    /// Returns the call, and the number of its tasks.
    pub(crate) fn some_plan(&mut self, n: usize, offer: &Offer, room: usize) -> Option<(Request, usize)> {
        let has_volumes = offer.resources.volumes().next().is_some();
        if !self.is_stateful() || !self.rng.percent(if has_volumes { 60 } else { 40 }) {
            return None;
        }
        let offered = self.pick(offer.resources.volumes());
        let size = offered.as_ref().map_or(0, |(_, entry)| entry.quantities.scalar(ScalarKind::Disk));
        // Now and then a volume that may be in use, elsewhere, or another role's.
        let guess = self.some_name(&own_role(n / 2));
        let mut name = offered.map(|(name, _)| name).filter(|_| self.rng.percent(90)).unwrap_or(guess);
        let reservations = offer.resources.entries().iter().map(|entry| &entry.attribution);
        let reservation = self.pick(reservations.filter(|given| given.is_dynamic() && !given.is_volume()));
        let reserved = offer.resources.filter(|given| Some(given) == reservation);
        // The protocol refuses a task without CPUs or memory, and these calls do not pass through it.
        let runs_a_task = reserved.cpus_milli() > 0 && reserved.memory_bytes() > 0;
        let mut resources = if runs_a_task { reserved.clone() } else { small() };

        let mut plan = Plan::new(vec![offer.id]);
        let dice = if self.calm { 100 } else { self.rng.below(100) };
        if dice < 10 || !has_volumes && !self.calm {
            let labels = self.some_labels();
            if let Some(drawn) =
                offer.resources.draw(&small()).filter(|_| reserved.is_empty() && dice % 2 == 0)
            {
                resources = drawn.reserve(&offer.role, &labels).unwrap_or(resources);
                plan = plan.then(Conversion::Reserve { resources: drawn, labels });
            }
            let volume = self.new_volume(&offer.role);
            let disk = self.rng.one_of(&["", EXTRA_DISK]);
            let from = offer.resources.disk_for(&offer.role, Some(disk), volume.bytes);
            name = volume.name.clone();
            plan =
                plan.then(Conversion::Create { volume, from: from.unwrap_or_else(Attribution::unreserved) });
        } else if dice < 20 {
            plan = plan.then(Conversion::Grow { name: name.clone(), bytes: size + STEP_BYTES });
        } else if dice < 32 {
            plan = plan.then(Conversion::Destroy { name: name.clone() });
        } else if dice < 50 && !reserved.is_empty() {
            plan = plan.then(Conversion::Unreserve { resources: reserved });
        }
        let count = self.rng.one_of(&[0, 1, 1, 1, 2]).min(room);
        if count > 0 {
            plan = plan.then(self.launch_on(n, name.clone(), resources, count));
        }
        // It must be refused if the launch before it succeeded.
        if (32..36).contains(&dice) {
            plan = plan.then(Conversion::Destroy { name });
        }
        let (atomic, filter_ms) = (self.rng.percent(15), Some(self.rng.one_of(&[0, 200, 1_000])));
        (!plan.steps.is_empty())
            .then(|| (Request::AcceptPlans { plans: vec![plan], atomic, filter_ms }, count))
    }

    fn launch_on(&mut self, n: usize, volume: VolumeName, resources: Resources, count: usize) -> Operation {
        let mut spec = TaskSpec {
            argv: vec!["true".into()],
            resources,
            kill_grace_ms: self.rng.below(2_000),
            needs: vec![features::PERSISTENT_VOLUMES.into()],
            ..TaskSpec::default()
        };
        spec.container.persistent.push(Mount { volume, path: "data".into(), writable: true });
        let (spec, together) = (Arc::new(spec), self.rng.percent(15));
        let tasks = (0..count).map(|_| self.frameworks[n].next_task(n));
        match together {
            true => Operation::LaunchGroup(
                tasks.map(|task| Member { spec: spec.to_frozen().into(), task }).collect(),
            ),
            false => Operation::Launch(Launch { spec: spec.to_frozen().into(), tasks: tasks.collect() }),
        }
    }

    /// An operator changes a reservation or a volume, with or without a look at it.
    pub(crate) fn change_claims(&mut self) {
        if !self.is_stateful() {
            return;
        }
        let n = self.rng.below(self.agents.len() as u64) as usize;
        let Some(agent) = self.agents[n].agent_id() else { return };
        let role = own_role(self.rng.below(2) as usize);
        let volumes: Vec<_> = self.leader().into_iter().flat_map(Registry::volumes).cloned().collect();
        let unclaimed = volumes.iter().find(|volume| volume.state == VolumeState::Unclaimed);
        let (name, bytes) = match self.pick(volumes.iter()) {
            Some(volume) => (volume.info.name.clone(), volume.info.bytes),
            None => (self.some_name(&role), 0),
        };
        let order = match (self.rng.below(12), unclaimed) {
            (0..6, Some(volume)) => {
                ClaimOrder::Adopt { name: volume.info.name.clone(), agent: Some(volume.agent) }
            }
            (0, _) => ClaimOrder::Reserve { agent, role, resources: small(), labels: self.some_labels() },
            (1..4, _) => {
                ClaimOrder::Unreserve { agent, role, resources: Resources::new(), labels: self.some_labels() }
            }
            (4..7, _) => ClaimOrder::Create {
                volume: self.new_volume(&role),
                agent: self.rng.percent(50).then_some(agent),
                disk: None,
                restore: self.rng.percent(10),
            },
            (7, _) => ClaimOrder::Grow { name, bytes: bytes + STEP_BYTES },
            (8, _) => return self.delete_by_hand(n),
            // It registers again, with volumes that the masters no longer claim.
            (9, None) if self.agents[n].disks.has_volumes() => {
                return self.order(agent, ServiceOrder::Remove { with_tasks: true });
            }
            _ => ClaimOrder::Destroy { name, agent: self.rng.percent(30).then_some(agent) },
        };
        self.call_masters(|call| Call::Claim { call, order: order.clone() });
    }
}

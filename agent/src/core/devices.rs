//! Devices as a need of a launch. The masters only count them; this module decides which launch has which.
//!
//! A launch is granted its exclusive devices in the step that hands it to the containerizer, and has them until its container
//! is empty. If it is handed over again it keeps them, because its cgroup may already allow them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use proffer_containerizer::{HostNode, RootLink};
use proffer_types::event::LaunchKind;
use proffer_types::record::{LaunchOrder, Status};
use proffer_types::resources::{Custom, Quantities, ScalarKind, milli};
use proffer_types::{AttributeValue, LaunchId, Reason, Resources, Role, Source, TaskState};

use super::{Core, Effect, Phase, Record};

/// One device, in the thousandths in which resources are counted.
const ONE: u64 = 1_000;

/// What a container gets with a device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edits {
    pub nodes: Vec<HostNode>,
    pub mounts: Vec<DeviceMount>,
    pub links: Vec<RootLink>,
    pub env: Vec<(String, String)>,
    /// Where the loader must find the driver's libraries.
    pub library_dirs: Vec<String>,
    /// The targets of the mounts in those directories that are 64-bit libraries.
    pub libraries: Vec<PathBuf>,
    pub groups: Vec<u32>,
}

/// A file or directory of a driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceMount {
    pub source: PathBuf,
    pub target: PathBuf,
    pub writable: bool,
}

/// A device that has one user at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    pub name: String,
    /// Its identity: the paths of its nodes. Names may change when a spec is regenerated.
    pub key: String,
    /// It is healthy, and all its files exist.
    pub is_usable: bool,
    /// Its PCI switch and its NUMA node, if they are known.
    pub groups: [Option<String>; 2],
    pub edits: Vec<Arc<Edits>>,
}

/// The devices that are offered as one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    /// In the order of their names.
    pub devices: Vec<Device>,
    /// The agent's configured resources name it, and so limit the count.
    pub is_declared: bool,
}

/// The node's devices at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// By the name of their resource. Other resources are plain counts.
    pub pools: BTreeMap<String, Pool>,
    /// The role for which pools that are not declared are reserved.
    pub reserved_for: Option<Role>,
    /// Each shared device, or why it cannot be used.
    pub shared: BTreeMap<String, Result<Vec<Arc<Edits>>, String>>,
    /// The GPUs' model and memory. The agent's configured attributes take precedence.
    pub attributes: BTreeMap<String, AttributeValue>,
    /// Why devices are not offered.
    pub problems: Vec<String>,
}

/// An exclusive device of a launch. The checkpoint has it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DeviceGrant {
    pub resource: String,
    pub name: String,
    /// See [`Device::key`].
    pub key: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Devices {
    pub(super) inventory: Inventory,
    /// Of held launches, also of those that have ended.
    pub(super) granted: BTreeMap<LaunchId, Vec<DeviceGrant>>,
    waiting: BTreeSet<LaunchId>,
}

type Grants = Vec<(LaunchId, Vec<DeviceGrant>)>;

/// Why a launch cannot have its devices now.
struct Lack {
    launch: LaunchId,
    /// Waiting would not help.
    is_final: bool,
    message: String,
}

impl Inventory {
    fn usable(&self, grant: &DeviceGrant) -> Option<&Device> {
        let devices = &self.pools.get(&grant.resource)?.devices;
        devices.iter().find(|device| device.key == grant.key && device.is_usable)
    }
}

impl Core {
    /// The node's devices have changed. Also to be called before the first [`Core::take_effects`].
    pub fn on_devices(&mut self, inventory: Inventory) {
        self.devices.inventory = inventory;
        self.retry_devices();
        self.renew_offer();
    }

    /// The exclusive devices of a launch.
    pub fn devices_of(&self, launch: LaunchId) -> &[DeviceGrant] {
        self.devices.granted.get(&launch).map_or(&[], Vec::as_slice)
    }

    /// What a launch's container gets with its exclusive and shared devices, each once.
    pub fn edits(&self, order: &LaunchOrder) -> Vec<&Edits> {
        let inventory = &self.devices.inventory;
        let own = self.devices_of(order.launch).iter().filter_map(|grant| inventory.usable(grant));
        let mut all: Vec<&Arc<Edits>> = own.flat_map(|device| &device.edits).collect();
        for name in order.spec.host_access.devices.clone() {
            all.extend(
                inventory.shared.get(&name).and_then(|found| found.as_ref().ok()).into_iter().flatten(),
            );
        }
        let mut once: Vec<&Edits> = Vec::new();
        for edits in all.into_iter().map(|edits| &**edits) {
            if !once.contains(&edits) {
                once.push(edits);
            }
        }
        once
    }

    /// The node's resources with its usable devices, whatever tasks hold.
    pub fn resources(&self) -> Resources {
        self.with_devices(&[])
    }

    /// The same with the unusable devices that tasks still have. Otherwise the masters would count those tasks against the
    /// usable ones.
    pub(super) fn resources_to_offer(&self) -> Resources {
        let unusable = self.in_use().filter(|grant| self.devices.inventory.usable(grant).is_none());
        self.with_devices(&unusable.collect::<Vec<_>>())
    }

    fn with_devices(&self, more: &[&DeviceGrant]) -> Resources {
        let (inventory, mut own) = (&self.devices.inventory, self.info.resources.clone());
        for (name, pool) in &inventory.pools {
            let usable = pool.devices.iter().filter(|device| device.is_usable).count();
            let mut left =
                (usable + more.iter().filter(|grant| grant.resource == *name).count()) as u64 * ONE;
            if !pool.is_declared && left > 0 {
                let mut found = Resources::unreserved(quantity(name, left));
                if let Some(role) = &inventory.reserved_for {
                    found = found.reserved_for(role);
                }
                own.add(&found).expect("the configured resources do not have this kind");
            }
            // Reservations come last among the entries, and are the last to lose a device.
            for entry in self.info.resources.entries().iter().rev() {
                let declared = part(&entry.quantities, name);
                if declared > left {
                    let lost = Resources::of(entry.attribution.clone(), quantity(name, declared - left));
                    own.sub(&lost).expect("it is a part of this entry");
                }
                left = left.saturating_sub(declared);
            }
        }
        own
    }

    fn in_use(&self) -> impl Iterator<Item = &DeviceGrant> {
        let has_ended =
            |launch: &LaunchId| self.held.get(launch).is_none_or(|task| task.phase == Phase::Ended);
        self.devices
            .granted
            .iter()
            .filter(move |(launch, _)| !has_ended(launch))
            .flat_map(|(_, grants)| grants)
    }

    /// Has the launches that wait for devices considered again, oldest first.
    pub(super) fn retry_devices(&mut self) {
        self.staged.extend(std::mem::take(&mut self.devices.waiting));
    }

    /// Fails the first of these launches that asks for devices or privileges that this agent does not give it. Returns whether
    /// there was one.
    pub(super) fn refuse_access(&mut self, members: &[LaunchId]) -> bool {
        let mut orders = members.iter().filter_map(|launch| self.held.get(launch)?.order.as_ref());
        let Some((launch, message)) = orders.find_map(|order| Some((order.launch, self.refusal(order)?)))
        else {
            return false;
        };
        let status = Status::new(TaskState::Failed, Reason::ContainerRefused, Source::Agent);
        self.conclude(launch, Status { message, ..status });
        true
    }

    fn refusal(&self, order: &LaunchOrder) -> Option<String> {
        let (access, inventory) = (&order.spec.host_access, &self.devices.inventory);
        if let Some(lacking) =
            access.consents(&order.role).iter().find(|it| !it.is_given(&self.info.consents))
        {
            return Some(format!(
                "this agent does not {}; there, run `{}`",
                lacking.lack(),
                lacking.command()
            ));
        }
        for name in &access.devices {
            match inventory.shared.get(name) {
                Some(Ok(_)) => {}
                Some(Err(why)) => return Some(why.clone()),
                None => return Some(format!("this agent has no device {name}")),
            }
        }
        inventory.pools.keys().find_map(|name| match amount(&order.resources, name) {
            0 => None,
            wanted if !wanted.is_multiple_of(ONE) => Some(format!(
                "{name}: {} is not a whole number, and this agent assigns whole devices",
                milli(wanted)
            )),
            _ if matches!(order.kind, LaunchKind::TaskOf(_)) => Some(format!(
                "{name}: an executor's devices are fixed when it starts; move them to the executor's resources"
            )),
            _ => None,
        })
    }

    /// Grants these launches all their exclusive devices, or none. Returns whether they have them. One that has to wait
    /// reports why.
    pub(super) fn grant_devices(&mut self, members: &[LaunchId]) -> bool {
        let Lack { launch, is_final, message } = match self.choose_for(members) {
            Ok(chosen) => {
                if !chosen.is_empty() {
                    self.devices.granted.extend(chosen.clone());
                    self.effects.push(Effect::Checkpoint(Record::Devices(chosen)));
                }
                return true;
            }
            Err(lack) => lack,
        };
        if is_final {
            // The masters had not heard of the loss yet. Another agent may well run the task.
            let status = Status::new(TaskState::Dropped, Reason::LaunchFailed, Source::Agent);
            self.conclude(launch, Status { message, ..status });
            return false;
        }
        self.devices.waiting.insert(launch);
        // Once for each cause, because every status is an entry in the masters' log.
        let newest = self.held.get(&launch).and_then(|task| task.updates.newest());
        if newest.is_none_or(|newest| newest.message != message) {
            let status = Status::new(TaskState::Staging, Reason::None, Source::Agent);
            self.say(launch, Status { message, ..status });
        }
        false
    }

    /// The new grants of these launches.
    fn choose_for(&self, members: &[LaunchId]) -> Result<Grants, Lack> {
        let inventory = &self.devices.inventory;
        let mut taken: BTreeSet<&str> = self.in_use().map(|grant| grant.key.as_str()).collect();
        let (mut chosen, mut asked) = (Grants::new(), BTreeMap::<&str, usize>::new());
        for &launch in members {
            let Some(order) = self.held.get(&launch).and_then(|task| task.order.as_ref()) else { continue };
            let (before, mut grants) = (self.devices_of(launch), Vec::new());
            if let Some(lost) = before.iter().find(|grant| inventory.usable(grant).is_none()) {
                let message = format!("its device {}={} is no longer usable", lost.resource, lost.name);
                return Err(Lack { launch, is_final: true, message });
            }
            for (resource, pool) in inventory.pools.iter().filter(|_| before.is_empty()) {
                let count = (amount(&order.resources, resource) / ONE) as usize;
                if count == 0 {
                    continue;
                }
                let mut free: Vec<&Device> = pool.devices.iter().filter(|device| device.is_usable).collect();
                let wanted = asked.entry(resource.as_str()).or_default();
                *wanted += count;
                if *wanted > free.len() {
                    let message =
                        format!("{resource}: it needs {wanted}, but this agent has {} usable", free.len());
                    return Err(Lack { launch, is_final: true, message });
                }
                // Until recovery has removed the containers that the checkpoint lacks, any device may have a user.
                free.retain(|device| self.recovered && !taken.contains(device.key.as_str()));
                let Some(devices) = choose(&free, count) else {
                    let message = format!("waiting for {resource} that other containers may still use");
                    return Err(Lack { launch, is_final: false, message });
                };
                for Device { name, key, .. } in devices {
                    taken.insert(key);
                    grants.push(DeviceGrant {
                        resource: resource.clone(),
                        name: name.clone(),
                        key: key.clone(),
                    });
                }
            }
            chosen.extend((!grants.is_empty()).then_some((launch, grants)));
        }
        Ok(chosen)
    }
}

/// `count` devices of the smallest group that has enough: on one PCI switch, or else on one NUMA node, or else any. That leaves
/// larger groups for larger tasks.
fn choose<'a>(free: &[&'a Device], count: usize) -> Option<Vec<&'a Device>> {
    let within = |level: usize| {
        let group = |first: &Device| -> Vec<&'a Device> {
            let is_near =
                |other: &Device| other.groups[level].is_some() && other.groups[level] == first.groups[level];
            free.iter().copied().filter(|other| is_near(other)).collect()
        };
        // Of equal ones, this takes the first: that with the lowest name.
        free.iter().map(|first| group(first)).filter(|group| group.len() >= count).min_by_key(Vec::len)
    };
    let group = within(0).or_else(|| within(1)).unwrap_or_else(|| free.to_vec());
    group.get(..count).map(<[_]>::to_vec)
}

/// How much there is of a resource that devices can be offered as, in thousandths; 0 for other kinds.
pub(crate) fn amount(resources: &Resources, name: &str) -> u64 {
    resources.entries().iter().map(|entry| part(&entry.quantities, name)).fold(0, u64::saturating_add)
}

fn part(quantities: &Quantities, name: &str) -> u64 {
    if name == ScalarKind::Gpus.name() {
        return quantities.scalar(ScalarKind::Gpus);
    }
    quantities.custom().and_then(|custom| custom.scalars.get(name)).copied().unwrap_or(0)
}

fn quantity(name: &str, amount: u64) -> Quantities {
    if name == ScalarKind::Gpus.name() {
        return Quantities::scalars(0, 0, 0, amount);
    }
    Quantities::default()
        .with_custom(Custom { scalars: [(name.to_owned(), amount)].into(), ..Custom::default() })
}

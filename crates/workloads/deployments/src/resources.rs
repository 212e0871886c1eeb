//! Amounts of resources, by the role that they are reserved for.

use std::collections::BTreeMap;

use proffer_marathon::{Resources, Spec};

/// Resources with one reservation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    /// Thousandths of a CPU.
    pub milli_cpus: u64,
    /// Memory.
    pub mem_bytes: u64,
    /// Disk space.
    pub disk_bytes: u64,
    /// Inclusive ranges, sorted and disjoint.
    pub ports: Vec<(u16, u16)>,
}

/// Resources by the role that they are reserved for; `*` is unreserved.
pub type Pools = BTreeMap<String, Amounts>;

/// CPUs, memory and disk, in this order.
pub(crate) type Scalars = [u64; 3];

pub(crate) fn scalars(resources: Resources) -> Scalars {
    [resources.milli_cpus, resources.mem_bytes, resources.disk_bytes]
}

impl Amounts {
    fn scalar(&mut self, kind: usize) -> &mut u64 {
        match kind {
            0 => &mut self.milli_cpus,
            1 => &mut self.mem_bytes,
            _ => &mut self.disk_bytes,
        }
    }

    /// Adds `other`, whose ports it does not have.
    pub fn add(&mut self, other: &Self) {
        self.milli_cpus = self.milli_cpus.saturating_add(other.milli_cpus);
        self.mem_bytes = self.mem_bytes.saturating_add(other.mem_bytes);
        self.disk_bytes = self.disk_bytes.saturating_add(other.disk_bytes);
        other.ports.iter().for_each(|range| self.add_ports(*range));
    }

    fn remove_port(&mut self, port: u16) -> bool {
        let Some(at) = self.ports.iter().position(|&(low, high)| (low..=high).contains(&port)) else {
            return false;
        };
        let (low, high) = self.ports[at];
        let rest = [(low < port).then(|| (low, port - 1)), (port < high).then(|| (port + 1, high))];
        self.ports.splice(at..=at, rest.into_iter().flatten());
        true
    }

    fn add_ports(&mut self, ports: (u16, u16)) {
        self.ports.insert(self.ports.partition_point(|range| range.0 < ports.0), ports);
        self.ports.dedup_by(|next, kept| {
            let adjacent = kept.1.checked_add(1) == Some(next.0);
            if adjacent {
                kept.1 = next.1;
            }
            adjacent
        });
    }
}

/// The part of some pools that a service accepts.
#[derive(Clone, Copy)]
pub(crate) struct Usable<'a>(pub &'a Spec, pub &'a Pools);

impl<'a> Usable<'a> {
    pub(crate) fn parts(self) -> impl Iterator<Item = &'a Amounts> {
        self.1.iter().filter(move |(role, _)| self.0.accepts(role)).map(|(_, amounts)| amounts)
    }

    pub(crate) fn scalars(self) -> Scalars {
        self.parts().fold([0; 3], |[cpus, mem, disk]: Scalars, part| {
            [
                cpus.saturating_add(part.milli_cpus),
                mem.saturating_add(part.mem_bytes),
                disk.saturating_add(part.disk_bytes),
            ]
        })
    }

    pub(crate) fn has_port(self, port: u16) -> bool {
        self.ports_from(port).any(|(low, _)| low == port)
    }

    fn ports_from(self, first: u16) -> impl Iterator<Item = (u16, u16)> {
        let ranges = self.parts().flat_map(|part| &part.ports);
        ranges.filter(move |range| range.1 >= first).map(move |&(low, high)| (low.max(first), high))
    }

    fn count_from(self, first: u16) -> u64 {
        self.ports_from(first).map(|(low, high)| u64::from(high - low) + 1).sum()
    }

    /// How many ports are available to a service that asks for any, besides its `fixed` ones.
    pub(crate) fn dynamic_ports(self, fixed: &[u16]) -> u64 {
        let taken = fixed.iter().filter(|&&port| port >= UNPRIVILEGED && self.has_port(port)).count();
        self.count_from(UNPRIVILEGED).saturating_sub(taken as u64)
    }

    /// Picks a port for a service that asks for any. The choice varies, so that clients of a stopped task rarely
    /// reach another one. Service ports come last, because the edge proxy needs them on public agents.
    pub(crate) fn pick_port(self, entropy: u64) -> Option<u16> {
        [proffer_marathon::limits::SERVICE_PORTS.end() + 1, UNPRIVILEGED].into_iter().find_map(|first| {
            let index = entropy.checked_rem(self.count_from(first))?;
            self.ports_from(first).flat_map(|(low, high)| low..=high).nth(index as usize)
        })
    }
}

/// The first port that any user can bind.
const UNPRIVILEGED: u16 = 1024;

/// Moves amounts from `free` to `taken`. Reservations go first, because other roles can use the rest.
pub(crate) fn take(spec: &Spec, free: &mut Pools, mut wanted: Scalars, taken: &mut Pools) {
    // `*` sorts before every role.
    for (role, part) in free.iter_mut().rev().filter(|(role, _)| spec.accepts(role)) {
        for (kind, wanted) in wanted.iter_mut().enumerate() {
            let amount = (*wanted).min(*part.scalar(kind));
            if amount > 0 {
                *wanted -= amount;
                *part.scalar(kind) -= amount;
                *taken.entry(role.clone()).or_default().scalar(kind) += amount;
            }
        }
    }
}

/// Moves a port from `free` to `taken`.
pub(crate) fn take_port(spec: &Spec, free: &mut Pools, port: u16, taken: &mut Pools) {
    for (role, part) in free.iter_mut().filter(|(role, _)| spec.accepts(role)) {
        if part.remove_port(port) {
            return taken.entry(role.clone()).or_default().add_ports((port, port));
        }
    }
}

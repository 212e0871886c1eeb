//! The arithmetic of a rolling upgrade.

use proffer_marathon::UpgradeStrategy;

use crate::assess::Member;
use crate::instance::Fitness;

/// The limits between which instances are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// No good instance is stopped if fewer than this would remain.
    pub floor: u32,
    /// No instance is started if more than this would exist.
    pub ceiling: u32,
}

impl Bounds {
    /// An instance with volumes must stop before its successor starts, so the floor gives way and not the ceiling.
    pub(crate) fn resident(instances: u32, strategy: UpgradeStrategy) -> Self {
        Self {
            floor: Self::new(instances, strategy).floor.min(instances.saturating_sub(1)),
            ceiling: instances,
        }
    }

    pub(crate) fn new(instances: u32, strategy: UpgradeStrategy) -> Self {
        let n = u64::from(instances);
        let floor = strategy.minimum_health_capacity.mul_ceil(n).min(n) as u32;
        let ceiling = instances.saturating_add(strategy.maximum_over_capacity.mul_floor(n).min(n) as u32);
        // With equal bounds nothing could move.
        Self { floor, ceiling: if floor == ceiling { ceiling.saturating_add(1) } else { ceiling } }
    }
}

/// Instances by kind. *New* and *old* leave out those that are ending.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub new: u32,
    pub new_good: u32,
    pub old: u32,
    pub old_good: u32,
    /// Old ones that do not run or fail a check.
    pub old_sick: u32,
    pub ending: u32,
}

impl Counts {
    /// Counts an instance that is not ending.
    pub(crate) fn add(&mut self, member: &Member, is_new: bool) {
        if is_new {
            self.new += 1;
            self.new_good += u32::from(member.is_good());
        } else {
            self.old += 1;
            self.old_good += u32::from(member.is_good());
            self.old_sick += u32::from(member.fitness < Fitness::Recent);
        }
    }
}

/// How many new instances to start and how many old ones to stop, on the way to `wanted` new ones.
pub(crate) fn step(wanted: u32, bounds: Bounds, counts: Counts) -> (u32, u32) {
    let live = counts.new + counts.old + counts.ending;
    let start = wanted.saturating_sub(counts.new).min(bounds.ceiling.saturating_sub(live));
    let above_floor = (counts.new_good + counts.old_good).saturating_sub(bounds.floor);
    let replaced = counts.old.saturating_sub(wanted.saturating_sub(counts.new_good));
    let stop = above_floor.max(replaced).min(counts.old);
    // At the floor and the ceiling at once, only a sick instance can make room.
    let stuck = start == 0 && stop == 0 && counts.new < wanted && counts.ending == 0;
    (start, if stuck { counts.old_sick.min(1) } else { stop })
}

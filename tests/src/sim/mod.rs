//! Simulates a whole cluster on one thread, from one seed. Masters, agents and frameworks run the code of the binaries.
//! Disks, network, clocks, supervisors and the kernel are simulated, with faults.
//!
//! Safety is checked after every step. At the end the faults stop, and the cluster must recover within a bounded time.
//! The same seed gives the same run, byte for byte.

mod access;
mod agenda;
mod agents;
mod check;
mod claims;
mod containers;
mod crashes;
mod devices;
mod executors;
mod frameworks;
mod host;
mod links;
mod makers;
mod masters;
mod networks;
mod operators;
mod protocol;
mod replicas;
mod revocable;
mod sharing;
mod specs;
mod statuses;
mod store;
mod volumes;
mod world;

pub use check::Counts;

use world::World;

/// The shortest simulated time with faults (milliseconds).
const STORM_MS: u64 = 40_000;
/// Faults go on until this many events have happened, …
const EVENTS_MIN: u64 = 10_000;
/// … but no longer than this.
const STORM_MAX_MS: u64 = 1_200_000;

/// Runs one seed and returns statistics.
///
/// # Panics
/// If an invariant is broken; the message says which.
pub fn run(seed: u64) -> Counts {
    let node_crashes = crashes::at_every_effect(seed);
    let mut world = World::new(seed);
    let mut end = STORM_MS;
    world.run_until(end);
    while !world.saw_enough(EVENTS_MIN) && end < STORM_MAX_MS {
        end += 5_000;
        world.run_until(end);
    }
    world.heal();
    Counts { node_crashes, ..world.counts() }
}

/// Runs only the part of a seed that crashes a node's core at every effect. It is much cheaper, so it can cover more seeds.
///
/// # Panics
/// Like [`run`].
pub fn run_node(seed: u64) -> Counts {
    Counts { node_crashes: crashes::at_every_effect(seed), ..Counts::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failing seed can be replayed only if the same seed gives the same run.
    #[test]
    fn the_same_seed_gives_the_same_run() {
        let (one, again, other) = (run(3), run(3), run(4));
        assert_eq!(one, again);
        assert_ne!(one.trace, other.trace);
    }
}

//! The settings of an allocator.

use proffer_types::resources::{Attribution, ScalarKind};
use proffer_types::{Resources, limits};

/// What an operator may set, and what a test may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Nothing is offered with less cpu than this (milli) …
    pub min_cpus_milli: u64,
    /// … and less memory than this (bytes): one of the two must be reached, except for volumes and dynamic
    /// reservations.
    pub min_memory_bytes: u64,
    /// The shortest time before an agent's refused shape is offered again to who refused it (milliseconds) …
    pub floor_min_ms: u64,
    /// … which doubles up to this while the same shape is refused.
    pub floor_max_ms: u64,
    /// A shape that was not refused for this long after its floor ended starts at the shortest floor again. Longer
    /// than an offer may stay out, or offers that always expire would never double it.
    pub floor_memory_ms: u64,
    /// How long what is free on an agent is kept together for a slow framework whose turn it is, if it is less than its
    /// part (milliseconds): it would spend its time on a scrap.
    pub saving_ms: u64,

    /// Most filter layers (distinct refused amount and expiry) per agent. Each costs a bit per framework and role;
    /// beyond the limit two are merged so that less is withheld, never more.
    pub layers_max: usize,
}

impl Policy {
    /// Whether this much is worth an offer.
    pub(crate) fn is_enough(&self, resources: &Resources) -> bool {
        self.is_enough_of(resources, |_| true)
    }

    /// The same for the part of `resources` that `keep` selects, without copying it.
    pub(crate) fn is_enough_of(&self, resources: &Resources, keep: impl Fn(&Attribution) -> bool) -> bool {
        let (mut cpus, mut memory) = (0u64, 0u64);
        for entry in resources.entries().iter().filter(|entry| keep(&entry.attribution)) {
            if is_claimed(&entry.attribution) {
                return true;
            }
            cpus = cpus.saturating_add(entry.quantities.scalar(ScalarKind::Cpus));
            memory = memory.saturating_add(entry.quantities.scalar(ScalarKind::Memory));
        }
        cpus >= self.min_cpus_milli || memory >= self.min_memory_bytes
    }
}

/// Whether it is a volume or a dynamic reservation. These are worth an offer however small they are: a framework needs
/// one to release them, even on a full agent.
pub(crate) fn is_claimed(attribution: &Attribution) -> bool {
    attribution.is_volume() || attribution.is_dynamic()
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            min_cpus_milli: limits::MIN_ALLOCATABLE_CPUS_MILLI,
            min_memory_bytes: limits::MIN_ALLOCATABLE_MEMORY_BYTES,
            floor_min_ms: limits::REOFFER_FLOOR_MIN_MS,
            floor_max_ms: limits::REOFFER_FLOOR_MAX_MS,
            floor_memory_ms: 2 * limits::OFFER_TIMEOUT_MS,
            saving_ms: 2_000,

            layers_max: 10,
        }
    }
}

//! The arithmetic of oversubscription: how much is allocated but idle, and which revocable tasks to evict.

use std::collections::VecDeque;

use proffer_types::{LaunchId, Resources};

/// CPU use causes evictions only if it lasts for this many samples. Until then the CPU weights protect the owners.
const SUSTAINED_SAMPLES: usize = 3;
/// Below this percentage of available memory, the node is under pressure.
const AVAILABLE_MIN_PERCENT: u64 = 5;
/// The window is kept as the peaks of about this many intervals.
const BUCKETS: u64 = 16;

/// An agent's settings for oversubscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Oversubscription {
    /// The percentage of each allocation that is kept free above its peak use.
    pub margin_percent: u64,
    /// The period over which the peak is taken.
    pub window_ms: u64,
}

impl Default for Oversubscription {
    fn default() -> Self {
        Self { margin_percent: 20, window_ms: 60_000 }
    }
}

/// CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) cpus_milli: u64,
    pub(super) memory_bytes: u64,
}

impl Amount {
    pub(super) fn of(resources: &Resources) -> Self {
        Self { cpus_milli: resources.cpus_milli(), memory_bytes: resources.memory_bytes() }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }

    pub(super) fn minus(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }

    fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            cpus_milli: combine(self.cpus_milli, other.cpus_milli),
            memory_bytes: combine(self.memory_bytes, other.memory_bytes),
        }
    }
}

/// One measurement of a container.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub launch: LaunchId,
    /// When it was taken, on a monotonic clock.
    pub at_ms: u64,
    /// CPU time since the container's start.
    pub cpu_usec: u64,
    /// Including its page cache.
    pub memory_bytes: u64,
}

/// What a container has used recently.
#[derive(Clone, Debug)]
pub(super) struct History {
    since_ms: u64,
    pub(super) last: Sample,
    /// The newest CPU rates, in thousandths.
    rates: VecDeque<u64>,
    /// The start and the peak of each interval, oldest first.
    peaks: VecDeque<(u64, Amount)>,
}

impl History {
    pub(super) fn new(first: Sample) -> Self {
        Self { since_ms: first.at_ms, last: first, rates: VecDeque::new(), peaks: VecDeque::new() }
    }

    pub(super) fn add(&mut self, sample: Sample, window_ms: u64) {
        let used_usec = sample.cpu_usec.saturating_sub(self.last.cpu_usec);
        let Some(cpus_milli) = used_usec.checked_div(sample.at_ms.saturating_sub(self.last.at_ms)) else {
            return;
        };
        self.last = sample;
        if self.rates.len() == SUSTAINED_SAMPLES {
            self.rates.pop_front();
        }
        self.rates.push_back(cpus_milli);
        let used = Amount { cpus_milli, memory_bytes: sample.memory_bytes };
        let interval_ms = window_ms / BUCKETS;
        match self.peaks.back_mut() {
            Some((start, peak)) if sample.at_ms < *start + interval_ms => *peak = peak.zip(used, u64::max),
            _ => self.peaks.push_back((sample.at_ms, used)),
        }
        self.peaks.retain(|(start, _)| start + interval_ms + window_ms >= sample.at_ms);
    }

    /// The peak over the window; `None` until the container was observed for that long.
    fn peak(&self, window_ms: u64) -> Option<Amount> {
        let peaks = self.peaks.iter().map(|(_, peak)| *peak);
        peaks.reduce(|a, b| a.zip(b, u64::max)).filter(|_| self.last.at_ms - self.since_ms >= window_ms)
    }

    fn current(&self) -> Amount {
        let sustained = self.rates.iter().min().filter(|_| self.rates.len() == SUSTAINED_SAMPLES);
        Amount { cpus_milli: sustained.copied().unwrap_or(0), memory_bytes: self.last.memory_bytes }
    }
}

/// A container with regular resources.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner<'a> {
    pub(super) allocated: Amount,
    /// `None` until it is measured.
    pub(super) history: Option<&'a History>,
}

impl Owner<'_> {
    /// What must be kept for it if it uses so much. A CPU burst above the allocation is not protected. Memory in use is,
    /// because it cannot be shared.
    fn need(&self, used: Amount, margin_percent: u64) -> Amount {
        let padded =
            self.allocated.zip(used, |all, used| used.saturating_add(percent(all, margin_percent)).min(all));
        Amount { memory_bytes: padded.memory_bytes.max(used.memory_bytes), ..padded }
    }
}

fn percent(amount: u64, percent: u64) -> u64 {
    (u128::from(amount) * u128::from(percent) / 100) as u64
}

/// What revocable tasks may hold in total: the owners' allocations, less their peaks and the margin.
pub(super) fn estimate(owners: &[Owner<'_>], settings: Oversubscription) -> Amount {
    let (mut allocated, mut needed) = (Amount::default(), Amount::default());
    for owner in owners {
        let peak = owner.history.and_then(|history| history.peak(settings.window_ms));
        allocated = allocated.plus(owner.allocated);
        needed = needed.plus(owner.need(peak.unwrap_or(owner.allocated), settings.margin_percent));
    }
    allocated.minus(needed)
}

/// What revocable tasks may keep. It exceeds the estimate by half the margin, so that a small rise evicts nothing, and
/// includes unallocated resources, so that an owner's exit does not either.
pub(super) fn room(total: Amount, owners: &[Owner<'_>], settings: Oversubscription) -> Amount {
    let need = |owner: &Owner<'_>| {
        owner.need(owner.history.map(History::current).unwrap_or_default(), settings.margin_percent / 2)
    };
    owners.iter().map(need).fold(total, Amount::minus)
}

/// The node's memory, as the kernel reports it; zeros if it does not.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeMemory {
    pub total_bytes: u64,
    pub available_bytes: u64,
}

impl NodeMemory {
    /// What must be freed to end the pressure.
    pub(super) fn shortage(self) -> u64 {
        percent(self.total_bytes, AVAILABLE_MIN_PERCENT).saturating_sub(self.available_bytes)
    }
}

/// Chooses candidates that together free `excess`, or all that help if that is impossible. Each step takes the one that
/// covers most of the rest, and the youngest of equals. No chosen candidate could be spared.
pub(super) fn victims(candidates: &[(LaunchId, Amount)], excess: Amount) -> Vec<LaunchId> {
    let mut left = candidates.to_vec();
    let mut chosen = Vec::new();
    let mut rest = excess;
    loop {
        let covered = |frees: Amount| {
            let part = |frees: u64, rest: u64| {
                (u128::from(frees.min(rest)) << 32).checked_div(rest.into()).unwrap_or(0)
            };
            part(frees.cpus_milli, rest.cpus_milli) + part(frees.memory_bytes, rest.memory_bytes)
        };
        let best = (0..left.len()).max_by_key(|at| (covered(left[*at].1), left[*at].0));
        let Some(best) = best.filter(|at| covered(left[*at].1) > 0) else { break };
        rest = rest.minus(left[best].1);
        chosen.push(left.swap_remove(best));
    }
    // With two kinds of resources, later choices can make an earlier one unnecessary.
    let mut freed = chosen.iter().fold(Amount::default(), |sum, (_, frees)| sum.plus(*frees));
    chosen.retain(|(_, frees)| {
        let is_needed = excess.minus(freed.minus(*frees)) != rest;
        freed = if is_needed { freed } else { freed.minus(*frees) };
        is_needed
    });
    chosen.into_iter().map(|(launch, _)| launch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: Oversubscription = Oversubscription { margin_percent: 20, window_ms: 5_000 };

    fn amount(cpus_milli: u64, memory_bytes: u64) -> Amount {
        Amount { cpus_milli, memory_bytes }
    }

    /// One sample per second, each with a CPU rate and memory.
    fn history(uses: &[(u64, u64)]) -> History {
        let mut sample = Sample { launch: LaunchId(1), at_ms: 0, cpu_usec: 0, memory_bytes: 0 };
        let mut history = History::new(sample);
        for &(cpus_milli, memory_bytes) in uses {
            let cpu_usec = sample.cpu_usec + cpus_milli * 1_000;
            sample = Sample { at_ms: sample.at_ms + 1_000, cpu_usec, memory_bytes, ..sample };
            history.add(sample, SETTINGS.window_ms);
        }
        history
    }

    fn owner(history: &History) -> Owner<'_> {
        Owner { allocated: amount(2_000, 1_000), history: Some(history) }
    }

    #[test]
    fn the_estimate_is_the_allocation_less_peak_and_margin() {
        let of = |uses: &[(u64, u64)]| estimate(&[owner(&history(uses))], SETTINGS);
        assert_eq!(of(&[(100, 100); 4]), amount(0, 0), "not yet observed for a window");
        assert_eq!(of(&[(100, 100); 5]), amount(1_500, 700));
        let mut uses = vec![(100, 100), (1_000, 500), (100, 100), (100, 100), (100, 100)];
        assert_eq!(of(&uses), amount(600, 300));
        uses.extend([(100, 100); 3]);
        assert_eq!(of(&uses), amount(1_500, 700), "the peak has left the window");
    }

    #[test]
    fn a_memory_burst_takes_from_the_others_and_a_cpu_burst_does_not() {
        let (idle, bursting) = (history(&[(0, 0); 5]), history(&[(8_000, 1_300); 5]));
        assert_eq!(estimate(&[owner(&idle), owner(&bursting)], SETTINGS), amount(1_600, 500));
    }

    #[test]
    fn memory_shrinks_the_room_at_once_and_cpu_only_if_sustained() {
        let of = |uses: &[(u64, u64)]| room(amount(2_000, 1_000), &[owner(&history(uses))], SETTINGS);
        assert_eq!(of(&[(0, 0), (1_500, 0), (1_500, 600)]), amount(1_800, 300));
        assert_eq!(of(&[(0, 0), (1_500, 0), (1_500, 0), (1_500, 0)]), amount(300, 900));
    }

    #[test]
    fn the_fewest_and_youngest_are_chosen() {
        let tasks =
            [(1, 1_000), (2, 1_000), (3, 100), (4, 100)].map(|(id, cpus)| (LaunchId(id), amount(cpus, 0)));
        let of = |excess| victims(&tasks, excess).iter().map(|launch| launch.0).collect::<Vec<_>>();
        assert_eq!(of(amount(50, 0)), [4]);
        assert_eq!(of(amount(200, 0)), [2]);
        assert_eq!(of(amount(1_050, 0)), [2, 4]);
        assert_eq!(of(amount(0, 0)), [0; 0]);
        assert_eq!(of(amount(0, 10)), [0; 0], "none of them frees memory");
    }

    #[test]
    fn victims_suffice_and_none_can_be_spared() {
        let mut seed = 7_u64;
        let mut random = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for _ in 0..5_000 {
            let tasks: Vec<_> =
                (0..random(8)).map(|id| (LaunchId(id), amount(random(10), random(10)))).collect();
            let excess = amount(random(25), random(25));
            let rest = |evicted: &dyn Fn(LaunchId) -> bool| {
                tasks
                    .iter()
                    .filter(|(id, _)| evicted(*id))
                    .fold(excess, |rest, (_, frees)| rest.minus(*frees))
            };
            let chosen = victims(&tasks, excess);
            let best = rest(&|_| true);
            assert_eq!(rest(&|id| chosen.contains(&id)), best, "{tasks:?} {excess:?}");
            for spared in &chosen {
                assert_ne!(rest(&|id| chosen.contains(&id) && id != *spared), best, "{tasks:?} {excess:?}");
            }
        }
    }
}

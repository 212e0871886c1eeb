//! The worst results of each kind of event, and their targets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::faults::Kind;
use super::visitors::Failure;

/// After the loss of a machine: when the last request may fail, and when the services must have their size again.
const OUTAGE_MAX_MS: u128 = 15_000;
const FULL_SIZE_MAX_MS: u128 = 45_000;

#[derive(Debug, Default, Serialize)]
struct Worst {
    rounds: u32,
    /// Failed requests by their cause.
    failures: BTreeMap<String, u32>,
    /// From the start of the event to the last failed request.
    outage_ms: u128,
    full_size_ms: u128,
}

#[derive(Default, Serialize)]
pub(super) struct Verdict(BTreeMap<Kind, Worst>);

impl Verdict {
    pub(super) fn add(&mut self, kind: Kind, start: Instant, full_size: Duration, failures: &[Failure]) {
        let worst = self.0.entry(kind).or_default();
        worst.rounds += 1;
        worst.full_size_ms = worst.full_size_ms.max(full_size.as_millis());
        for (sent, cause) in failures {
            println!("  failed after {:.1?}: {cause}", sent.duration_since(start));
            *worst.failures.entry(cause.clone()).or_default() += 1;
            worst.outage_ms = worst.outage_ms.max(sent.duration_since(start).as_millis());
        }
    }

    pub(super) fn missed(&self) -> impl Iterator<Item = String> {
        let misses = |(kind, worst): &(&Kind, &Worst)| match kind.loses_machine() {
            true => worst.outage_ms > OUTAGE_MAX_MS || worst.full_size_ms > FULL_SIZE_MAX_MS,
            false => !worst.failures.is_empty(),
        };
        self.0.iter().filter(misses).map(|(kind, worst)| format!("{kind:?}: {worst:?}"))
    }
}

#[test]
fn only_the_loss_of_a_machine_excuses_failures_and_only_early_ones() {
    for (kind, failed_at_s, full_size_s, misses) in [
        (Kind::Drain, None, 0, 0),
        (Kind::Drain, Some(0), 0, 1),
        (Kind::Shutdown, Some(0), 0, 1),
        (Kind::FullDisk, Some(0), 0, 1),
        (Kind::PowerCut, Some(15), 45, 0),
        (Kind::PowerCut, Some(16), 0, 1),
        (Kind::Partition, None, 46, 1),
    ] {
        let (mut verdict, start) = (Verdict::default(), Instant::now());
        let failure = failed_at_s.map(|seconds| (start + Duration::from_secs(seconds), String::new()));
        verdict.add(kind, start, Duration::from_secs(full_size_s), failure.as_slice());
        verdict.add(kind, start, Duration::ZERO, &[]);
        assert_eq!(verdict.missed().count(), misses, "{kind:?} {failed_at_s:?}");
    }
}

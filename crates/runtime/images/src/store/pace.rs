//! Limits how often launches resolve one tag, because registries also limit the requests of an address.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::Error;

/// After this many lookups without a pause, a response is reused for [`REUSE`].
const BURST: u32 = 20;
const PAUSE: Duration = Duration::from_secs(10);
const REUSE: Duration = Duration::from_secs(5);
/// How long a registry that is silent or rate-limiting is left alone.
const REST: Duration = Duration::from_secs(30);

struct Lookup {
    at: Instant,
    count: u32,
    outage: Option<Error>,
}

/// The latest lookups, by tag and credentials.
#[derive(Default)]
pub(super) struct Pace(HashMap<String, Lookup>);

impl Pace {
    /// `None` if the registry must be asked. Otherwise its last response stands, which may be a failure.
    pub(super) fn standing(&mut self, key: &str, now: Instant) -> Option<Result<(), Error>> {
        let last = self.0.get_mut(key)?;
        match &last.outage {
            None => (last.count >= BURST && now < last.at + REUSE).then_some(Ok(())),
            Some(error) if now < last.at + REST => Some(Err(error.clone())),
            // One launch finds out whether a recent outage is over, and the others need not wait for that.
            Some(_) if now < last.at + 2 * REST => {
                last.at = now;
                None
            }
            Some(_) => None,
        }
    }

    pub(super) fn note(&mut self, key: String, failure: Option<&Error>, now: Instant) {
        self.0.retain(|_, it| now < it.at + 2 * REST);
        let before = self.0.remove(&key).filter(|it| now < it.at + PAUSE).map_or(0, |it| it.count);
        if matches!(failure, None | Some(Error::Silent { .. } | Error::Answer { status: 429, .. })) {
            self.0.insert(key, Lookup { at: now, count: before.saturating_add(1), outage: failure.cloned() });
        }
    }
}

#[test]
fn only_bursts_and_outages_spare_the_registry() {
    let lookups = |step_ms: usize, failure: Option<Error>| {
        let (mut pace, start, mut count) = (Pace::default(), Instant::now(), 0);
        for now in (0..600_000).step_by(step_ms).map(|ms| start + Duration::from_millis(ms)) {
            if pace.standing("a", now).is_none() {
                pace.note("a".into(), failure.as_ref(), now);
                count += 1;
            }
        }
        count
    };
    assert_eq!((lookups(100, None), lookups(6_000, None)), (139, 100));
    assert_eq!(lookups(100, Some(Error::Silent { host: String::new(), after: REST })), 20);
    assert_eq!(lookups(100, Some(Error::NotFound { what: String::new() })), 6_000);
}

//! The pool over the last hour. Every master samples its own state, so that a new leader has the past too.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proffer_pages::data::{Amount, Sample};
use proffer_records::text::now_ms;
use proffer_types::Sight;
use proffer_wire::rows::StatusSummary;

use super::Master;
use proffer_queries::View;
use proffer_queries::rows;

/// The time between two samples.
const PERIOD: Duration = Duration::from_secs(60);
const SAMPLES_MAX: usize = 60;

/// The samples, the oldest first. Clones share them.
#[derive(Clone, Default)]
pub(super) struct History(Arc<Mutex<VecDeque<Sample>>>);

impl History {
    /// Begins to sample; ends with the driver.
    pub(super) fn start(master: Arc<dyn Master>) -> Self {
        let history = Self::default();
        let kept = history.clone();
        tokio::spawn(async move {
            // The present is added to what is kept, so the first sample can wait.
            let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + PERIOD, PERIOD);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                let Some(registry) = master.replica().await else { return };
                // Only the leader knows what is offered.
                let view = master.view(Sight::master()).await.ok();
                let offers = view.as_ref().map(View::all_offers).unwrap_or_default();
                let (total, used, offered) = rows::pool(&registry, offers);
                kept.push(Sample {
                    at_ms: now_ms(),
                    total: (&total).into(),
                    used: (&used).into(),
                    offered: (&offered).into(),
                });
            }
        });
        history
    }

    fn push(&self, sample: Sample) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// The samples, with the present state as the last one.
    pub(super) fn until_now(&self, now: &StatusSummary) -> Vec<Sample> {
        let mut samples: Vec<Sample> =
            self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect();
        let [total, used, offered] = [&now.total, &now.used, &now.offered].map(Amount::from);
        samples.push(Sample { at_ms: now_ms(), total, used, offered });
        let surplus = samples.len().saturating_sub(SAMPLES_MAX);
        samples.split_off(surplus)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept() {
        let history = History::default();
        for at_ms in 0..100 {
            history.push(Sample { at_ms, ..Sample::default() });
        }
        let samples = history.until_now(&StatusSummary::default());
        assert_eq!((samples.len(), samples[0].at_ms, samples[58].at_ms), (60, 41, 99));
        assert!(samples[59].at_ms > 99, "the present comes last");
    }
}

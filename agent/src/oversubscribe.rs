//! The settings of oversubscription, and the loop that measures for it.

use std::time::Duration;

use proffer_support::settings::{Reader, parse_bool};
use proffer_types::text;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use crate::core::{NodeMemory, Oversubscription, Sample};
use crate::data::{Measured, Wish, measure_node};
use crate::driver::Handle;

/// The time between two measurements, which also limits the rate of estimates.
const PERIOD: Duration = Duration::from_secs(1);

/// Measures all containers until the driver ends.
pub(crate) async fn measure(settings: Oversubscription, wishes: mpsc::Sender<Wish>, driver: Handle) {
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(measured) = crate::metrics::all(&wishes).await else { return };
        let Ok(node) = tokio::task::spawn_blocking(measure_node).await else { return };
        let sample = |it: &Measured| Sample {
            launch: it.launch,
            at_ms: it.at_usec / 1_000,
            cpu_usec: it.usage.cpu_usec,
            memory_bytes: it.usage.memory_bytes,
        };
        let memory =
            NodeMemory { total_bytes: node.memory_bytes, available_bytes: node.memory_available_bytes };
        driver.report_usage(settings, measured.iter().map(sample).collect(), memory).await;
    }
}

/// Reads the settings; `None` if oversubscription is off.
pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Oversubscription> {
    let defaults = Oversubscription::default();
    let settings = Oversubscription {
        margin_percent: reader.get("oversubscribe-margin", parse_margin).unwrap_or(defaults.margin_percent),
        window_ms: reader.get("oversubscribe-window", parse_window).unwrap_or(defaults.window_ms),
    };
    reader.get("oversubscribe", parse_bool).unwrap_or(false).then_some(settings)
}

/// Reads `20%` or `20`.
fn parse_margin(text: &str) -> Result<u64, String> {
    let percent =
        text.strip_suffix('%').unwrap_or(text).parse().ok().filter(|percent| (1..=90).contains(percent));
    percent.ok_or_else(|| format!("`{text}` is not a whole percentage from 1% to 90%"))
}

fn parse_window(text: &str) -> Result<u64, String> {
    match text::parse_duration_ms(text)? {
        ms @ 2_000..=86_400_000 => Ok(ms),
        _ => Err(format!("`{text}` is not between 2s and 24h")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_outside_their_range_are_refused() {
        assert_eq!(
            (parse_margin("20%"), parse_margin("5"), parse_window("5m")),
            (Ok(20), Ok(5), Ok(300_000))
        );
        for margin in ["0", "91%", "0.2", "-1", "NaN", "%"] {
            assert!(parse_margin(margin).is_err(), "{margin}");
        }
        assert!(parse_window("1s").is_err() && parse_window("25h").is_err());
    }
}

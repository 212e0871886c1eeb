//! `proffer events`

use std::time::Duration;

use proffer_client::EventReader;
use proffer_types::ErrorReason;

use super::Cluster;
use crate::fail::{Code, Failure};
use crate::render::{Event, Out, tell, text};

/// How long to try to reach a master.
const PATIENCE: Duration = Duration::from_secs(10);
/// The same with `--follow`: long enough for an election or a restart.
const PATIENCE_FOLLOWING: Duration = Duration::from_secs(120);

/// Prints events from log index `from` on, or all that are kept.
pub(crate) async fn events(
    cluster: &Cluster,
    follow: bool,
    from: Option<u64>,
    out: &Out,
) -> Result<(), Failure> {
    // Reading continues after a position: the last one of the index before `from`.
    let mut after = from.map(|index| (index.saturating_sub(1), if index == 0 { 0 } else { u32::MAX }));
    let mut printed = None;
    let patience = if follow { PATIENCE_FOLLOWING } else { PATIENCE };
    loop {
        let mut reader = EventReader::new(cluster.admin.clone(), after, follow, patience);
        let error = loop {
            match reader.next().await {
                Ok(Some(rows)) => {
                    for row in rows {
                        // After a restart from the oldest event, some were printed before.
                        let place = Some((row.index, row.ordinal));
                        if place <= printed {
                            continue;
                        }
                        printed = place;
                        if !out.line(&Event::new(row, cluster.cell()), short)? {
                            return Ok(());
                        }
                    }
                }
                Ok(None) => return Ok(()),
                Err(error) => break error,
            }
        };
        let missed = error.refused().is_some_and(|refused| refused.reason == ErrorReason::Resync);
        if !missed {
            return Err(error.into());
        }
        if !follow || from.is_some() && printed.is_none() {
            let what = format!("events from index {} on: {error}", from.unwrap_or_default());
            return Err(Failure::new(Code::Conflict, what)
                .next("omit --from to start with the oldest retained event"));
        }
        tell!(
            "proffer: some events were missed: no master retains them any longer; continuing with the oldest retained event"
        );
        after = None;
    }
}

/// One line for people: time, position in the log, event.
fn short(event: &Event) -> String {
    let place = format!("{}.{}", event.index, event.ordinal);
    format!("{:24}  {place:>10}  {:22}  {}", event.at, text::clean(&event.kind), text::clean(&event.text))
}

//! After a partition, clients reach a node before the new table does. A late answer then serves them, and an outdated one does not.

use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::zone::Answer;
use super::{Shared, Zone};

/// Resolvers give up after 5 s by default.
const HOLD_MAX: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(50);
/// Further queries are answered at once.
static HELD: Semaphore = Semaphore::const_new(1024);

/// Repeats `lookup` for a while if it yields only doubtful addresses.
pub(super) async fn answer(shared: &Shared, lookup: impl Fn(&Zone) -> Answer) -> Answer {
    let start = Instant::now();
    loop {
        let (is_doubtful, answer) = {
            let state = shared.read();
            let answer = lookup(&state.zone);
            let found = if let Answer::Addresses(found) = &answer { &found[..] } else { &[] };
            (!found.is_empty() && found.iter().all(|it| state.doubtful.contains(it)), answer)
        };
        if !is_doubtful || start.elapsed() >= HOLD_MAX {
            return answer;
        }
        let Ok(_permit) = HELD.try_acquire() else { return answer };
        sleep(POLL).await;
    }
}

//! Checksums of a framework's tasks, with which a new subscription skips those that it knows.

use proffer_types::agent::holdings_digest;
use proffer_types::{LaunchId, TaskState};

/// The most checksums of a subscription.
pub const BUCKETS_MAX: usize = 4_096;
/// Consecutive launches share a checksum, because they tend to change together.
pub const BUCKET_LAUNCHES: usize = 64;

/// The position of the checksum that covers a launch; `None` if there are none.
pub fn bucket(launch: LaunchId, buckets: usize) -> Option<usize> {
    Some((launch.0 / BUCKET_LAUNCHES as u64).checked_rem(buckets as u64)? as usize)
}

/// Adds a task. Its state counts too, because positions are used again after a disaster recovery.
pub fn add(sums: &mut [u64], launch: LaunchId, (master_seq, task_seq): (u32, u32), state: TaskState) {
    if let Some(at) = bucket(launch, sums.len()) {
        sums[at] = sums[at]
            .wrapping_add(holdings_digest([master_seq, task_seq, state as u32].map(|it| (launch, it))));
    }
}

//! Preemption in the log and in snapshots.

use proffer_types::preemption::{Preemption, PreemptionOrder};
use proffer_types::{ClusterTime, LaunchId};

use super::records::each;
use super::role;
use crate::log::v1 as pb;
use crate::malformed::{Path, Problems};

pub(super) fn order(given: pb::Preempt, at: &Path<'_>, problems: &mut Problems) -> Option<PreemptionOrder> {
    Some(PreemptionOrder {
        notices: each(given.notices, at, "notices", problems, |notice, at, problems| {
            Some((LaunchId(notice.launch), role(&notice.role, at.field("role"), problems)?))
        })?,
        notice_ms: given.notice_ms,
        withdrawals: given.withdrawals.into_iter().map(LaunchId).collect(),
        kills: given.kills.into_iter().map(LaunchId).collect(),
        grace_max_ms: given.grace_max_ms,
    })
}

pub(super) fn record(given: pb::Preemption, at: &Path<'_>, problems: &mut Problems) -> Option<Preemption> {
    Some(Preemption {
        role: role(&given.role, at.field("role"), problems)?,
        kill_at: ClusterTime(given.kill_at_ms),
        killed: given.killed,
    })
}

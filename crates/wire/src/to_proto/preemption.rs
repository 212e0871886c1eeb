//! Preemption in the log and in snapshots.

use proffer_types::preemption::{Preemption, PreemptionOrder};

use crate::log::v1 as pb;

pub(super) fn order(order: &PreemptionOrder) -> pb::Preempt {
    let notices = order.notices.iter();
    pb::Preempt {
        notices: notices
            .map(|(launch, role)| pb::preempt::Notice { launch: launch.0, role: role.as_str().into() })
            .collect(),
        notice_ms: order.notice_ms,
        withdrawals: order.withdrawals.iter().map(|launch| launch.0).collect(),
        kills: order.kills.iter().map(|launch| launch.0).collect(),
        grace_max_ms: order.grace_max_ms,
    }
}

pub(super) fn record(record: &Preemption) -> pb::Preemption {
    pb::Preemption { role: record.role.as_str().into(), kill_at_ms: record.kill_at.0, killed: record.killed }
}

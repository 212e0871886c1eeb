//! The settings of roles.

use proffer_types::roles::RoleChange;

use crate::admin::v1 as pb;
use crate::common::v1 as common;
use crate::log::v1 as log;

/// A guarantee, a limit or a sum.
pub fn quota<'a>(amounts: impl Iterator<Item = (&'a str, u64)>) -> common::Quota {
    common::Quota { amounts: amounts.map(|(kind, amount)| (kind.to_owned(), amount)).collect() }
}

/// A change, as an operator requests it.
pub fn role_change(change: &RoleChange) -> pb::RoleChange {
    let log::RoleSettings { role, weight_milli, guarantee, limit, lend } = logged(change);
    let weight = weight_milli.map(|milli| f64::from(milli) / 1_000.0);
    pb::RoleChange { role, weight, guarantee, limit, lend, reset: false }
}

pub(super) fn logged(change: &RoleChange) -> log::RoleSettings {
    log::RoleSettings {
        role: change.role.to_string(),
        weight_milli: change.weight_milli,
        guarantee: change.guarantee.as_ref().map(|amounts| quota(amounts.amounts())),
        limit: change.limit.as_ref().map(|limit| quota(limit.iter())),
        lend: change.lend,
    }
}

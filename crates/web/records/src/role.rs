//! Roles with their settings and what they hold.

use std::collections::BTreeMap;

use proffer_types::quota::{Limit, show_amount};
use proffer_types::{Quantities, Resources};
use proffer_wire::admin::v1 as pb;
use proffer_wire::common::v1::Quota;
use serde::Serialize;
use utoipa::ToSchema;

use crate::{Amounts, optional};

/// A role. Amounts and counts include its sub-roles.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Role {
    /// Its path, such as `prod/web`.
    pub name: String,
    /// Its weight among its siblings.
    pub weight: f64,
    /// What it can always get.
    pub guarantee: Amounts,
    /// The most that it may consume.
    pub limit: Limits,
    /// Whether other roles may use the idle part of its guarantee.
    pub lend: bool,
    /// The largest fraction of any kind of the cluster's resources that its tasks hold, from 0 to 1.
    pub share: f64,
    /// What its tasks hold, without revocable resources.
    pub used: Amounts,
    /// What counts towards its guarantee and limit: its reservations, and the unreserved resources of its tasks.
    pub consumed: Amounts,
    /// What its frameworks are offered.
    pub offered: Amounts,
    /// Its tasks that are not terminal.
    pub live_tasks: u64,
    /// The state of preemption on its behalf.
    pub preemption: Option<String>,
    /// The same amounts for calculations and text.
    #[serde(skip)]
    pub exact: RoleAmounts,
}

/// The amounts of a [`Role`].
#[derive(Clone, Debug, Default)]
pub struct RoleAmounts {
    pub guarantee: Quantities,
    pub limit: Limit,
    pub used: Quantities,
    pub consumed: Quantities,
    pub offered: Quantities,
}

/// Upper bounds. A kind that is null is not limited.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Limits {
    pub cpus: Option<f64>,
    pub memory_bytes: Option<u64>,
    pub disk_bytes: Option<u64>,
    pub gpus: Option<f64>,
    /// Other kinds, as text.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub other: BTreeMap<String, String>,
}

impl From<&Limit> for Limits {
    fn from(limit: &Limit) -> Self {
        let milli = |kind| limit.get(kind).map(|milli| milli as f64 / 1_000.0);
        let other = limit.iter().filter(|(kind, _)| !["cpus", "mem", "disk", "gpus"].contains(kind));
        Self {
            cpus: milli("cpus"),
            memory_bytes: limit.get("mem"),
            disk_bytes: limit.get("disk"),
            gpus: milli("gpus"),
            other: other.map(|(kind, amount)| (kind.to_owned(), show_amount(kind, amount))).collect(),
        }
    }
}

pub(crate) fn quantities(given: Option<&Quota>) -> Quantities {
    let amounts = given.iter().flat_map(|quota| &quota.amounts);
    Quantities::from_amounts(amounts.map(|(kind, amount)| (kind.as_str(), *amount)))
}

pub(crate) fn amounts(quantities: &Quantities) -> Amounts {
    Amounts::from(&Resources::from(quantities.clone()))
}

impl From<pb::Role> for Role {
    fn from(row: pb::Role) -> Self {
        let exact = RoleAmounts {
            guarantee: quantities(row.guarantee.as_ref()),
            limit: Limit::new(row.limit.unwrap_or_default().amounts).unwrap_or_default(),
            used: quantities(row.used.as_ref()),
            consumed: quantities(row.consumed.as_ref()),
            offered: quantities(row.offered.as_ref()),
        };
        Self {
            name: row.name,
            weight: row.weight,
            guarantee: amounts(&exact.guarantee),
            limit: Limits::from(&exact.limit),
            lend: row.lend,
            share: row.share,
            used: amounts(&exact.used),
            consumed: amounts(&exact.consumed),
            offered: amounts(&exact.offered),
            live_tasks: row.live_tasks,
            preemption: optional(&row.preemption),
            exact,
        }
    }
}

impl Role {
    /// A role with the default settings that holds nothing.
    pub fn unused(name: &str) -> Self {
        pb::Role { name: name.into(), weight: 1.0, lend: true, ..pb::Role::default() }.into()
    }
}

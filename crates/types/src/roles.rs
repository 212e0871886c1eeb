//! The replicated settings of roles, and the order that changes them.

use std::fmt;

use crate::canonical::{Canonical, Sink};
use crate::quota::{Limit, Quota};
use crate::resources::milli;
use crate::{Quantities, Role};

/// The weight of a role without settings (thousandths).
pub const WEIGHT_DEFAULT_MILLI: u32 = 1_000;
/// The largest weight (thousandths).
pub const WEIGHT_MAX_MILLI: u32 = 1_000_000_000;
/// The most roles that have settings.
pub const ROLES_MAX: usize = 10_000;

/// What an operator has set for a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleSettings {
    /// Its weight among its siblings (thousandths), not 0.
    pub weight_milli: u32,
    pub quota: Quota,
}

impl Default for RoleSettings {
    fn default() -> Self {
        Self { weight_milli: WEIGHT_DEFAULT_MILLI, quota: Quota::default() }
    }
}

impl Canonical for RoleSettings {
    fn encode(&self, out: &mut dyn Sink) {
        let Self { weight_milli, quota: Quota { guarantee, limit, lend } } = self;
        ((weight_milli, lend), (guarantee, Vec::from_iter(limit.iter()))).encode(out);
    }
}

/// A change of one role's settings. `None` leaves a setting as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleChange {
    pub role: Role,
    pub weight_milli: Option<u32>,
    pub guarantee: Option<Quantities>,
    pub limit: Option<Limit>,
    pub lend: Option<bool>,
}

impl RoleChange {
    /// The change that replaces all settings of a role.
    pub fn to(role: Role, settings: RoleSettings) -> Self {
        let RoleSettings { weight_milli, quota: Quota { guarantee, limit, lend } } = settings;
        let (guarantee, limit) = (Some(guarantee), Some(limit));
        Self { role, weight_milli: Some(weight_milli), guarantee, limit, lend: Some(lend) }
    }

    /// The settings after this change.
    pub fn applied_to(&self, old: &RoleSettings) -> RoleSettings {
        RoleSettings {
            weight_milli: self.weight_milli.unwrap_or(old.weight_milli),
            quota: Quota {
                guarantee: self.guarantee.as_ref().unwrap_or(&old.quota.guarantee).clone(),
                limit: self.limit.as_ref().unwrap_or(&old.quota.limit).clone(),
                lend: self.lend.unwrap_or(old.quota.lend),
            },
        }
    }
}

/// As in `web weight=2 limit=cpus:8`.
impl fmt::Display for RoleChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quota = |text: String| if text.is_empty() { "none".into() } else { text };
        let fields = [
            ("weight", self.weight_milli.map(|weight| milli(weight.into()))),
            ("guarantee", self.guarantee.as_ref().map(ToString::to_string).map(quota)),
            ("limit", self.limit.as_ref().map(ToString::to_string).map(quota)),
            ("lend", self.lend.map(|lend| lend.to_string())),
        ];
        write!(f, "{}", self.role)?;
        fields.iter().try_for_each(|(name, value)| value.iter().try_for_each(|it| write!(f, " {name}={it}")))
    }
}

/// Changes of several roles, which take effect together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct RoleOrder {
    /// At most one per role.
    pub changes: Vec<RoleChange>,
    /// Accept guarantees beyond the cluster's resources, and limits below current consumption.
    pub force: bool,
}

/// Converts a weight to thousandths, or says why it is not valid.
pub fn weight_milli(weight: f64) -> Result<u32, &'static str> {
    match (0.001..=f64::from(WEIGHT_MAX_MILLI / 1_000)).contains(&weight) {
        true => Ok((weight * 1_000.0).round() as u32),
        false => Err("must be a number from 0.001 to 1000000"),
    }
}

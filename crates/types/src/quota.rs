//! What a role is guaranteed, and what it may use at most.

use std::collections::BTreeMap;
use std::fmt;

use crate::resources::{AMOUNT_MAX, Custom, ScalarKind, bytes, milli};
use crate::{Quantities, Resources, Role};

/// Most kinds of resources in one guarantee or limit.
pub const KINDS_MAX: usize = 16;

/// The guarantee and the limit of a role, including its sub-roles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Quota {
    /// Scalars only.
    pub guarantee: Quantities,
    pub limit: Limit,
    /// Whether other roles may use the idle part of the guarantee.
    pub lend: bool,
}

/// The largest amount of each kind, in its base unit. A kind that is not listed is unlimited; 0 forbids it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Limit(BTreeMap<String, u64>);

/// Why a quota is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct QuotaError {
    /// `guarantee` or `limit`.
    pub field: &'static str,
    pub reason: String,
}

impl Default for Quota {
    fn default() -> Self {
        Self { guarantee: Quantities::default(), limit: Limit::default(), lend: true }
    }
}

impl Quota {
    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Checks that the guarantee has only scalars and is within the limit.
    pub fn validate(&self) -> Result<(), QuotaError> {
        if self.guarantee != self.guarantee.only_scalars() {
            return Err(QuotaError { field: "guarantee", reason: ONLY_AMOUNTS.into() });
        }
        check_kinds("guarantee", self.guarantee.amounts())?;
        let Some(kind) = self.limit.exceeded_by(&self.guarantee) else { return Ok(()) };
        let [limit, guarantee] = [self.limit.0[kind], self.guarantee.amount(kind)].map(|n| show(kind, n));
        Err(QuotaError { field: "limit", reason: format!("{limit} is below the guarantee of {guarantee}") })
    }
}

const ONLY_AMOUNTS: &str =
    "only amounts can have a quota, as in cpus:4;mem:8GiB, not ports, sets or reservations";

impl Limit {
    /// Checks kinds and amounts.
    pub fn new(amounts: impl IntoIterator<Item = (String, u64)>) -> Result<Self, QuotaError> {
        let limit = Self(amounts.into_iter().take(KINDS_MAX + 1).collect());
        check_kinds("limit", limit.iter())?;
        Ok(limit)
    }

    /// Reads amounts in the syntax of [`Resources::parse`], and keeps those that are 0.
    pub fn parse(text: &str) -> Result<Self, QuotaError> {
        let amounts = parse_amounts("limit", text)?;
        Self::new(Quantities::kinds_in(text).map(|kind| (kind.to_owned(), amounts.amount(kind))))
    }

    /// The limit of one kind; `None` if it is unlimited.
    pub fn get(&self, kind: &str) -> Option<u64> {
        self.0.get(kind).copied()
    }

    /// The limited kinds, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(kind, amount)| (kind.as_str(), *amount))
    }

    /// Whether nothing is limited.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first kind of which `amounts` has more than the limit.
    pub fn exceeded_by(&self, amounts: &Quantities) -> Option<&str> {
        self.iter().find(|(kind, limit)| amounts.amount(kind) > *limit).map(|(kind, _)| kind)
    }
}

/// What [`Limit::parse`] reads; empty if nothing is limited.
impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut kinds: Vec<(&str, u64)> = self.iter().collect();
        kinds.sort_by_key(|(kind, _)| known(kind).map_or(usize::MAX, |kind| kind as usize));
        f.write_str(&kinds.into_iter().map(|(kind, n)| show(kind, n)).collect::<Vec<_>>().join(";"))
    }
}

/// Reads a guarantee in the syntax of [`Resources::parse`].
pub fn parse_guarantee(text: &str) -> Result<Quantities, QuotaError> {
    parse_amounts("guarantee", text)
}

fn parse_amounts(field: &'static str, text: &str) -> Result<Quantities, QuotaError> {
    let all = Resources::parse(text).map_err(|error| QuotaError { field, reason: error.to_string() })?;
    let amounts = all.unreserved_part().map(Quantities::only_scalars).unwrap_or_default();
    if all != amounts.clone().into() || text.contains(['(', '[', '{']) {
        return Err(QuotaError { field, reason: ONLY_AMOUNTS.into() });
    }
    Ok(amounts)
}

fn check_kinds<'a>(
    field: &'static str,
    amounts: impl Iterator<Item = (&'a str, u64)>,
) -> Result<(), QuotaError> {
    for (at, (kind, amount)) in amounts.enumerate() {
        let reads_back = || {
            let one = Resources::parse(&format!("{kind}:{}", show_amount(kind, 1)));
            one == Ok(Quantities::from_amounts([(kind, 1)]).into())
        };
        let reason = if at == KINDS_MAX {
            format!("more than {KINDS_MAX} kinds of resources")
        } else if kind.len() > crate::limits::NAME_BYTES_MAX || !reads_back() {
            let kind: String = kind.chars().take(64).collect();
            format!("{kind:?} is not a kind of resource with an amount, such as cpus, mem, disk or gpus")
        } else if amount > AMOUNT_MAX {
            format!("the amount of {kind} is too large")
        } else {
            continue;
        };
        return Err(QuotaError { field, reason });
    }
    Ok(())
}

/// Checks that all guarantees can be met at once: those of sub-roles fit into the guarantee and the limit of each role
/// above them, and all fit into `cluster`, if it is given. A role without a guarantee of some kind passes on its
/// sub-roles' sum.
pub fn check_quotas(quotas: &BTreeMap<Role, Quota>, cluster: Option<&Quantities>) -> Result<(), QuotaError> {
    quotas.values().try_for_each(Quota::validate)?;
    let mut below: BTreeMap<Role, Quantities> =
        quotas.keys().flat_map(Role::lineage).map(|role| (role, Quantities::default())).collect();
    let (none, mut all) = (Quota::default(), Quantities::default());
    // A role sorts before its sub-roles.
    while let Some((role, sum)) = below.pop_last() {
        let Quota { guarantee, limit, .. } = quotas.get(&role).unwrap_or(&none);
        let too_much = |field, kind: &str, most: u64| {
            let (sum, most) = (show(kind, sum.amount(kind)), show(kind, most));
            let reason =
                format!("the sub-roles of {role} are guaranteed {sum}, more than its {field} of {most}");
            Err(QuotaError { field, reason })
        };
        if let Some((kind, most)) = guarantee.amounts().find(|(kind, most)| sum.amount(kind) > *most) {
            return too_much("guarantee", kind, most);
        }
        if let Some(kind) = limit.exceeded_by(&sum) {
            return too_much("limit", kind, limit.0[kind]);
        }
        let above = role.parent().and_then(|parent| below.get_mut(&parent)).unwrap_or(&mut all);
        *above = above.saturating_add(guarantee).saturating_add(&sum.without(guarantee));
    }
    let Some(cluster) = cluster else { return Ok(()) };
    let Some((kind, sum)) = all.amounts().find(|(kind, sum)| *sum > cluster.amount(kind)) else {
        return Ok(());
    };
    let (sum, there) = (show(kind, sum), show(kind, cluster.amount(kind)));
    let reason = format!("all guarantees add up to {sum}, but the cluster has {there}");
    Err(QuotaError { field: "guarantee", reason })
}

/// An amount of a kind with its unit: `1.5`, `8GiB`.
pub fn show_amount(kind: &str, amount: u64) -> String {
    match known(kind) {
        Some(ScalarKind::Memory | ScalarKind::Disk) => bytes(amount),
        _ => milli(amount),
    }
}

fn show(kind: &str, amount: u64) -> String {
    format!("{kind}:{}", show_amount(kind, amount))
}

fn known(kind: &str) -> Option<ScalarKind> {
    ScalarKind::ALL.into_iter().find(|known| known.name() == kind)
}

impl Quantities {
    /// The scalars that are not 0, by the name of their kind.
    pub fn amounts(&self) -> impl Iterator<Item = (&str, u64)> {
        let custom = self.custom().into_iter().flat_map(|custom| &custom.scalars);
        let known = ScalarKind::ALL.into_iter().map(|kind| (kind.name(), self.scalar(kind)));
        known.filter(|(_, amount)| *amount > 0).chain(custom.map(|(kind, amount)| (kind.as_str(), *amount)))
    }

    /// The scalar of the kind with this name.
    pub fn amount(&self, kind: &str) -> u64 {
        let custom = || self.custom().and_then(|custom| custom.scalars.get(kind).copied()).unwrap_or(0);
        known(kind).map_or_else(custom, |kind| self.scalar(kind))
    }

    /// The reverse of [`Self::amounts`].
    pub fn from_amounts<'a>(amounts: impl IntoIterator<Item = (&'a str, u64)>) -> Self {
        let (mut scalars, mut custom) = ([0; 4], Custom::default());
        for (kind, amount) in amounts {
            match known(kind) {
                Some(kind) => scalars[kind as usize] = amount,
                None => drop(custom.scalars.insert(kind.into(), amount)),
            }
        }
        let [cpus, memory, disk, gpus] = scalars;
        Self::scalars(cpus, memory, disk, gpus).with_custom(custom)
    }

    /// The same without ports, other ranges and sets.
    pub fn only_scalars(&self) -> Self {
        self.times(1)
    }

    /// The scalars multiplied by `n`, up to [`AMOUNT_MAX`].
    pub fn times(&self, n: u64) -> Self {
        let times = |amount: u64| amount.saturating_mul(n).min(AMOUNT_MAX);
        if self.custom().is_some() {
            return Self::from_amounts(self.amounts().map(|(kind, amount)| (kind, times(amount))));
        }
        let [cpus, memory, disk, gpus] = self.scalar_array().map(times);
        Self::scalars(cpus, memory, disk, gpus)
    }
}

impl Role {
    /// The role directly above; `None` for a top-level role.
    pub fn parent(&self) -> Option<Role> {
        Role::new(self.as_str().rsplit_once('/')?.0).ok()
    }

    /// The role itself, then each role above it.
    pub fn lineage(&self) -> impl Iterator<Item = Role> + use<> {
        std::iter::successors(Some(self.clone()), Role::parent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(quotas: &[(&str, &str, &str)]) -> String {
        let quota = |(role, guarantee, limit): &(&str, &str, &str)| {
            let (guarantee, limit) = (parse_guarantee(guarantee).unwrap(), Limit::parse(limit).unwrap());
            (Role::new(role).unwrap(), Quota { guarantee, limit, lend: true })
        };
        let cluster = parse_guarantee("cpus:10;mem:8GiB").unwrap();
        let result = check_quotas(&quotas.iter().map(quota).collect(), Some(&cluster));
        result.err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_limit_of_zero_is_kept() {
        let limit = Limit::parse("gpus:0, fpga 2; mem=1GiB").unwrap();
        assert_eq!(["gpus", "cpus", "fpga"].map(|kind| limit.get(kind)), [Some(0), None, Some(2_000)]);
        assert_eq!(limit.to_string(), "mem:1GiB;gpus:0;fpga:2");
        assert_eq!(Limit::parse(&limit.to_string()), Ok(limit));
        assert_eq!(Limit::parse("mem:0B").unwrap().get("mem"), Some(0));
    }

    #[test]
    fn only_amounts_have_a_quota() {
        for text in ["ports:[1-2]", "cpus(eng):1", "cpus(eng):0", "key:{a}", "cpu:1", "cpus:-1", "cpus:NaN"] {
            assert_eq!(Limit::parse(text).unwrap_err().field, "limit", "{text}");
            assert_eq!(parse_guarantee(text).unwrap_err().field, "guarantee", "{text}");
        }
        for kind in ["", "ports", "memory", "a;b"] {
            assert!(Limit::new([(kind.to_owned(), 1)]).is_err(), "{kind}");
        }
        assert!(Limit::new((0..1_000_000).map(|n| (format!("k{n}"), 1))).is_err());
    }

    #[test]
    fn guarantees_must_be_satisfiable_together() {
        assert_eq!(
            check(&[("a", "cpus:6", ""), ("a/x", "cpus:6;mem:8GiB", ""), ("b/y/z", "cpus:4", "")]),
            ""
        );
        assert_eq!(check(&[("a", "cpus:2", "cpus:1")]), "limit: cpus:1 is below the guarantee of cpus:2");
        assert_eq!(
            check(&[("a", "cpus:3", ""), ("a/x", "cpus:2", ""), ("a/y/z", "cpus:2", "")]),
            "guarantee: the sub-roles of a are guaranteed cpus:4, more than its guarantee of cpus:3"
        );
        assert_eq!(
            check(&[("a", "", "mem:1GiB"), ("a/x/y", "mem:2GiB", "")]),
            "limit: the sub-roles of a are guaranteed mem:2GiB, more than its limit of mem:1GiB"
        );
        assert_eq!(
            check(&[("a/x", "cpus:6", ""), ("a-b", "cpus:5", "")]),
            "guarantee: all guarantees add up to cpus:11, but the cluster has cpus:10"
        );
    }
}

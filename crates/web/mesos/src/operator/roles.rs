//! Roles, weights and quota.

use std::collections::BTreeMap;

use proffer_mesos_wire::v1::{self, master};
use proffer_types::Role;
use proffer_types::resources::ScalarKind;
use proffer_wire::admin::v1 as pb;
use proffer_wire::common::v1::Quota;
use serde_json::{Value, json};

use super::snapshot::Snapshot;
use crate::Failure;
use crate::convert::resources::{scalar_from_mesos, scalar_to_mesos};

/// A role with the ids of its frameworks.
pub(super) type Row = (pb::Role, Vec<String>);

/// The roles that the caller may view.
pub(super) fn all(snapshot: &Snapshot) -> Vec<Row> {
    let mut frameworks: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for framework in snapshot.frameworks(false) {
        for role in snapshot.view.registry.roles_of(framework).map(Role::as_str) {
            frameworks.entry(role).or_default().push(snapshot.framework_id(framework.id));
        }
    }
    let row = |role: pb::Role| {
        let frameworks = frameworks.remove(role.name.as_str()).unwrap_or_default();
        (role, frameworks)
    };
    proffer_queries::roles::list(&snapshot.view).into_iter().map(row).collect()
}

/// The sum of some amounts, in Mesos's units.
fn sum(parts: &[&Option<Quota>]) -> BTreeMap<String, f64> {
    let mut sum: BTreeMap<&String, u64> = BTreeMap::new();
    for (name, part) in parts.iter().copied().flatten().flat_map(|quota| &quota.amounts) {
        let all = sum.entry(name).or_default();
        *all = all.saturating_add(*part);
    }
    sum.into_iter().map(|(name, all)| (name.clone(), scalar_to_mesos(name, all))).collect()
}

/// An entry of `/roles`.
pub(super) fn to_json((role, frameworks): Row) -> Value {
    let summary = |parts: &[&Option<Quota>]| {
        let zeros = ScalarKind::ALL.map(|kind| (kind.name().to_owned(), 0.0));
        zeros.into_iter().chain(sum(parts)).collect::<BTreeMap<_, _>>()
    };
    json!({
        "name": role.name, "weight": role.weight, "frameworks": frameworks, "resources": summary(&[&role.used, &role.offered]),
        "allocated": summary(&[&role.used]), "offered": summary(&[&role.offered]),
        "quota": {
            "role": role.name, "guarantee": sum(&[&role.guarantee]), "limit": sum(&[&role.limit]), "consumed": sum(&[&role.consumed]),
        },
    })
}

pub(super) fn to_message((role, frameworks): Row) -> master::Role {
    let resource =
        |(name, value)| v1::Resource { name, scalar: Some(v1::Scalar { value }), ..Default::default() };
    let resources = sum(&[&role.used, &role.offered]).into_iter().map(resource).collect();
    master::Role {
        name: role.name,
        weight: role.weight,
        frameworks: frameworks.into_iter().map(Into::into).collect(),
        resources,
    }
}

/// `None` for the default weight.
pub(super) fn weight((role, _): Row) -> Option<master::weights::Weight> {
    (role.weight != 1.0).then_some(master::weights::Weight { weight: role.weight, role: Some(role.name) })
}

/// `None` for a role without quota.
pub(super) fn quota((role, _): Row) -> Option<master::QuotaConfig> {
    let scalars = |quota| {
        BTreeMap::from_iter(sum(&[quota]).into_iter().map(|(name, value)| (name, v1::Scalar { value })))
    };
    let (guarantees, limits) = (scalars(&role.guarantee), scalars(&role.limit));
    (!guarantees.is_empty() || !limits.is_empty()).then_some(master::QuotaConfig {
        role: role.name,
        guarantees,
        limits,
    })
}

/// A change that replaces the role's quota.
pub(super) fn quota_change(config: master::QuotaConfig) -> Result<pb::RoleChange, Failure> {
    let quota = |field: &str, scalars: BTreeMap<String, v1::Scalar>| {
        let amount = |(name, v1::Scalar { value }): (String, v1::Scalar)| {
            let invalid = || {
                Failure::invalid(format!("quota_configs.{field} has an amount that is negative or too large"))
            };
            scalar_from_mesos(&name, value).map(|amount| (name, amount)).ok_or_else(invalid)
        };
        scalars.into_iter().map(amount).collect::<Result<_, _>>().map(|amounts| Some(Quota { amounts }))
    };
    let (guarantee, limit) = (quota("guarantees", config.guarantees)?, quota("limits", config.limits)?);
    Ok(pb::RoleChange { role: config.role, guarantee, limit, ..Default::default() })
}

//! Metrics of the roles that have settings.

use std::collections::BTreeSet;

use proffer_support::telemetry::metrics::Catalogue;

use crate::driver::View;

/// Only the leader reports them. Roles without settings are left out, because any framework can create roles.
pub(super) fn add(list: &mut Catalogue, view: Option<&View>) {
    let weight = list.gauges("proffer_role_weight", &["role"], "Weight of a role that has settings");
    let share = list.gauges(
        "proffer_role_share",
        &["role"],
        "Dominant share of a role that has settings, from 0 to 1",
    );
    let mut gauge = |name, help| list.gauges(name, &["role", "kind"], help);
    let guarantee = gauge("proffer_role_guarantee", "Guarantee of a role; `mem` and `disk` are in bytes");
    let limit = gauge("proffer_role_limit", "Limit of a role; `mem` and `disk` are in bytes");
    let consumed =
        gauge("proffer_role_consumed", "What counts towards the quota of a role that has settings");
    let Some(view) = view.filter(|view| view.registry.roles().next().is_some()) else { return };
    let set: BTreeSet<&str> = view.registry.roles().map(|(role, _)| role.as_str()).collect();
    for row in proffer_queries::roles::list(view).into_iter().filter(|row| set.contains(row.name.as_str())) {
        let name = row.name.as_str();
        weight.set(&[name], row.weight);
        share.set(&[name], row.share);
        let [guaranteed, limits, mut held] =
            [row.guarantee, row.limit, row.consumed].map(|quota| quota.unwrap_or_default().amounts);
        // An alert that compares consumption with a quota needs both series.
        for kind in guaranteed.keys().chain(limits.keys()) {
            held.entry(kind.clone()).or_default();
        }
        for (gauge, amounts) in [(&guarantee, guaranteed), (&limit, limits), (&consumed, held)] {
            for (kind, amount) in &amounts {
                let scale = if kind == "mem" || kind == "disk" { 1.0 } else { 1_000.0 };
                gauge.set(&[name, kind], *amount as f64 / scale);
            }
        }
    }
}

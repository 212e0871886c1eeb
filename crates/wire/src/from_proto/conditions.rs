//! An agent's consents and conditions, from its session and from the log.

use std::collections::BTreeSet;

use proffer_types::access::Subtree;
use proffer_types::agent::firewall::Chain;
use proffer_types::agent::{Conditions, Underlay};
use proffer_types::host_access::{Consent, parse_device};
use proffer_types::{legacy, names};

use super::records::each;
use super::{display_name, role};
use crate::common::v1 as pb;
use crate::malformed::{Path, Problems};

pub(super) fn consents(
    given: Vec<pb::Consent>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<BTreeSet<Consent>> {
    let list = each(given, at, "consents", problems, |given, at, problems| {
        let roles = match given.role {
            None => Subtree::All,
            Some(name) => Subtree::Below(role(&name, at.field("role"), problems)?),
        };
        Some(Consent { device: given.device, roles })
    });
    Some(list?.into_iter().collect())
}

/// Checks that clients can be told of an agent's consents. The log is exempt: released masters accepted any device.
pub(super) fn check_consents(
    consents: &BTreeSet<Consent>,
    at: Path<'_>,
    problems: &mut Problems,
) -> Option<()> {
    for consent in consents {
        if let Some(Err(why)) = consent.device.as_deref().map(parse_device) {
            return problems.invalid(at, why);
        }
        if let Err(why) = names::check_name(&legacy::agent::feature(consent)) {
            return problems.invalid(at, format_args!("the entry for {} {why}", consent.roles));
        }
    }
    Some(())
}

pub(super) fn conditions(
    given: Option<pb::AgentConditions>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Box<Conditions>> {
    let given = given.unwrap_or_default();
    let mut text = |text: Option<String>, name| {
        text.map_or(Some(None), |text| display_name(text, at.field(name), problems).map(Some))
    };
    let cannot_start_tasks = text(given.cannot_start_tasks, "cannot_start_tasks")?;
    let low_disk = text(given.low_disk, "low_disk")?;
    let failure = text(given.network_failure, "network_failure")?;
    let overlaps = each(given.network_overlaps, at, "network_overlaps", problems, |text, at, problems| {
        text.parse().ok().or_else(|| problems.invalid(*at, "must be a subnet such as 10.0.0.0/8"))
    })?;
    let missing = Vec::from_iter(given.missing_features);
    let missing = each(missing, at, "missing_features", problems, |(name, why), at, problems| {
        Some((display_name(name, *at, problems)?, display_name(why, *at, problems)?))
    })?;
    let mut texts =
        |list, name| each(list, at, name, problems, |text, at, problems| display_name(text, *at, problems));
    let chain = |it: &pb::FirewallChain| Chain::new(&it.tool, &it.family, &it.table, &it.name);
    Some(Box::new(Conditions {
        cannot_start_tasks,
        low_disk,
        tasks_hold_more: texts(given.tasks_hold_more, "tasks_hold_more")?,
        reservations_withheld: given.reservations_withheld,
        device_problems: texts(given.device_problems, "device_problems")?,
        missing_features: missing.into_iter().collect(),
        firewall_drops: given.firewall_drops.iter().map(chain).collect(),
        underlay: Underlay { mtu: given.network_mtu, overlaps, failure },
        isolated: given.network_isolated,
        encryption: super::encryption::report(
            given.encryption.unwrap_or_default(),
            &at.field("encryption"),
            problems,
        )?,
    }))
}

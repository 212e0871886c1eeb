//! An agent's consents and conditions, for its session and for the log.

use proffer_types::access::Subtree;
use proffer_types::agent::Conditions;
use proffer_types::agent::firewall::Chain;
use proffer_types::host_access::Consent;

use crate::common::v1 as pb;

pub(super) fn consent(consent: &Consent) -> pb::Consent {
    let role = match &consent.roles {
        Subtree::All => None,
        Subtree::Below(role) => Some(role.as_str().into()),
    };
    pb::Consent { device: consent.device.clone(), role }
}

pub(super) fn conditions(given: &Conditions) -> pb::AgentConditions {
    let chain = |chain: &Chain| {
        let [tool, family, table, name] = chain.parts().map(str::to_owned);
        pb::FirewallChain { tool, family, table, name }
    };
    pb::AgentConditions {
        cannot_start_tasks: given.cannot_start_tasks.clone(),
        low_disk: given.low_disk.clone(),
        tasks_hold_more: given.tasks_hold_more.clone(),
        reservations_withheld: given.reservations_withheld,
        device_problems: given.device_problems.clone(),
        missing_features: given.missing_features.clone(),
        firewall_drops: given.firewall_drops.iter().map(chain).collect(),
        network_mtu: given.underlay.mtu,
        network_overlaps: given.underlay.overlaps.iter().map(ToString::to_string).collect(),
        network_failure: given.underlay.failure.clone(),
        network_isolated: given.isolated,
        encryption: super::encryption::report(&given.encryption),
    }
}

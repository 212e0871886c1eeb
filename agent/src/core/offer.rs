//! What the agent tells the masters that it offers.
//!
//! Masters offer what an agent says it has, less what its tasks hold, and offer nothing at all of an agent whose tasks
//! hold something that it does not say it has. So the agent always says at least what its tasks hold: after a restart
//! with fewer or other resources the rest is offered, and while no task can be started nothing is.

use core::net::IpAddr;
use std::collections::BTreeMap;

use proffer_types::agent::firewall::Chain;
use proffer_types::agent::{Underlay, one_line};
use proffer_types::network::encryption::Report;
use proffer_types::resources::{Attribution, Quantities, ScalarKind};
use proffer_types::{AgentInfo, Resources};

use super::session::{Disconnect, Session};
use super::{Core, Phase};

/// Between two sessions that are opened only because the offer has changed (milliseconds): many tasks may end together.
const PAUSE_MS: u64 = 500;

impl Core {
    /// What the next Hello says of the node.
    pub(super) fn offer(&self) -> AgentInfo {
        let mut info = AgentInfo { resources: self.resources_to_offer(), ..self.info.clone() };
        for (name, value) in &self.devices.inventory.attributes {
            info.attributes.entry(name.clone()).or_insert_with(|| value.clone());
        }
        if let Some(problem) = &self.problem {
            info.resources = Resources::new();
            info.conditions.cannot_start_tasks = Some(one_line(problem));
        }
        info.conditions.device_problems.clone_from(&self.devices.inventory.problems);
        let held = self.held.values().filter(|task| task.phase != Phase::Ended && !task.forget);
        let (total, over) =
            cover(&info.resources, held.filter_map(|task| Some(&task.order.as_ref()?.resources)));
        if self.problem.is_none() {
            info.conditions.tasks_hold_more = over.into_iter().map(str::to_owned).collect();
        }
        info.resources = total;
        info
    }

    /// Makes the advertised address follow the route to the masters, beginning with `local`.
    pub fn detect_address(&mut self, local: Option<IpAddr>) {
        self.detects_address = true;
        self.on_local_address(local);
    }

    /// The route to the masters has this local address. To be called before [`Core::on_connected`].
    pub fn on_local_address(&mut self, local: Option<IpAddr>) {
        if self.detects_address {
            self.info.address = local.or(self.info.address);
        }
    }

    /// Opens another session if the masters know another offer than the present one. To be called before the final
    /// status of a task is sent: its end and the new offer then take effect together, and nothing is offered in between
    /// that only the task could hold.
    pub(super) fn renew_offer(&mut self) {
        if matches!(self.session, Session::Open { .. }) && self.offer() != self.offered {
            self.rests_until_ms = self.renewed_ms.map_or(0, |renewed| renewed + PAUSE_MS);
            self.renewed_ms = Some(self.now_ms.max(self.rests_until_ms));
            self.disconnect(Disconnect::OfferChanged);
        }
    }

    /// The firewall chains that drop container traffic have changed.
    pub fn on_firewall(&mut self, chains: Vec<Chain>) {
        self.info.conditions.firewall_drops = chains;
        self.report_conditions();
    }

    /// The disk of this directory will soon be full; `None` once it has room again.
    pub fn on_low_disk(&mut self, dir: Option<&str>) {
        self.info.conditions.low_disk = dir.map(one_line);
        self.report_conditions();
    }

    /// A feature that was missing works now.
    pub fn on_feature(&mut self, feature: &str) {
        self.info.conditions.missing_features.remove(feature);
        self.info.features.insert(feature.to_owned());
        self.renew_offer();
    }

    /// What named networks need to know of the node has changed.
    pub fn on_networks(&mut self, underlay: Underlay) {
        self.info.conditions.underlay = underlay;
        self.report_conditions();
    }

    /// Most other nodes have stopped responding through the tunnel, or respond again.
    pub fn on_isolated(&mut self, is_isolated: bool) {
        self.info.conditions.isolated = is_isolated;
        self.report_conditions();
    }

    /// The node has other keys, has completed a step of the overlay's encryption, or has found a fault in it.
    pub fn on_encryption(&mut self, report: Report) {
        self.info.conditions.encryption = report;
        self.report_conditions();
    }

    pub(super) fn report_conditions(&mut self) {
        let (reported, current) = (&self.offered.conditions, &self.info.conditions);
        if reported.firewall_drops != current.firewall_drops
            || reported.low_disk != current.low_disk
            || reported.underlay != current.underlay
            || reported.isolated != current.isolated
            || reported.encryption != current.encryption
            || reported.missing_features != current.missing_features
            || self.offered.features != self.info.features
        {
            self.renew_offer();
        }
    }

    /// Whether the masters were told something else than what the agent was configured to offer.
    pub(super) fn offers_otherwise(&self) -> bool {
        self.problem.is_some() || self.offered.resources != self.resources()
    }
}

/// The least total that has `own` and covers what tasks hold, and the kinds of which they hold more than there is.
///
/// Tasks keep their reservations when the agent's change. What they hold is then taken from other reservations, or the
/// same port or CPU would be offered a second time.
fn cover<'a>(own: &Resources, tasks: impl Iterator<Item = &'a Resources>) -> (Resources, Vec<&'static str>) {
    let mut held: BTreeMap<&Attribution, Quantities> = BTreeMap::new();
    for entry in tasks.flat_map(Resources::entries).filter(|entry| !entry.attribution.is_revocable()) {
        let sum = held.entry(&entry.attribution).or_default();
        *sum = sum.saturating_add(&entry.quantities);
    }
    let mut free: BTreeMap<&Attribution, Quantities> =
        own.entries().iter().map(|entry| (&entry.attribution, entry.quantities.clone())).collect();
    let mut excess = Quantities::default();
    for (attribution, held) in &held {
        let free = free.entry(*attribution).or_default();
        excess = excess.saturating_add(&held.without(free));
        *free = free.without(held);
    }
    let mut total = Resources::new();
    for (attribution, free) in free {
        let left = free.without(&excess);
        excess = excess.without(&free);
        let part = held.get(attribution).map_or_else(|| left.clone(), |held| held.saturating_add(&left));
        total.add(&Resources::of(attribution.clone(), part)).expect("each attribution comes once");
    }
    let kinds = ScalarKind::ALL.into_iter().filter(|kind| excess.scalar(*kind) > 0).map(ScalarKind::name);
    (total, kinds.chain((!excess.ports().is_empty()).then_some("ports")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_covers_what_is_held() {
        let cover = |own: &str, held: &str| {
            let [own, held] = [own, held].map(|text| Resources::parse(text).expect(text));
            super::cover(&own, [&held].into_iter()).0.to_string()
        };
        assert_eq!(
            cover("cpus:2;ports:[5-20]", "cpus:1;mem:1GiB;ports:[0,19-21]"),
            "cpus:2;mem:1GiB;ports:[0-0,5-21]"
        );
        assert_eq!(cover("", "cpus:1"), "cpus:1");
        assert_eq!(
            cover("fpga:2;net:[1-2];key:{a}", "fpga:3;net:[2-3];key:{b}"),
            "fpga:3;net:[1-3];key:{a,b}"
        );
    }

    #[test]
    fn a_changed_reservation_offers_nothing_twice() {
        let r = |text: &str| Resources::parse(text).expect(text);
        let (own, held) = (r("cpus(eng):2;ports(eng):[1-3]"), r("cpus:0.5;ports:[2]"));
        let expected = r("cpus:0.5;ports:[2];cpus(eng):1.5;ports(eng):[1,3]");
        assert_eq!(cover(&own, [&held].into_iter()), (expected, Vec::new()));
        let held = r("cpus:2.5");
        assert_eq!(cover(&own, [&held].into_iter()), (r("cpus:2.5;ports(eng):[1-3]"), vec!["cpus"]));
    }
}

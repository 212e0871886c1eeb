//! What the agent tells the masters that it offers.
//!
//! Masters offer what an agent says it has, less what its tasks hold, and offer nothing at all of an agent whose tasks
//! hold something that it does not say it has. So the agent always says at least what its tasks hold: after a restart
//! with fewer or other resources the rest is offered, and while no task can be started nothing is.

use proffer_types::agent::{TASKS_HOLD_MORE, firewall};
use proffer_types::limits::NAME_BYTES_MAX;
use proffer_types::resources::{Custom, Quantities, Ranges, ScalarKind};
use proffer_types::{AgentInfo, AttributeValue, Resources};

use super::session::{Disconnect, Session};
use super::{Core, Phase};

/// The attribute by which people see why an agent offers nothing. Old masters and clients show attributes too.
const PROBLEM: &str = "cannot_start_tasks";
/// Between two sessions that are opened only because the offer has changed (milliseconds): many tasks may end together.
const PAUSE_MS: u64 = 500;

impl Core {
    /// What the next Hello says of the node.
    pub(super) fn offer(&self) -> AgentInfo {
        let mut info = self.info.clone();
        if let Some(problem) = &self.problem {
            info.resources = Resources::new();
            info.attributes.insert(PROBLEM.to_owned(), AttributeValue::Text(one_line(problem)));
        }
        info.attributes.extend(self.firewall.clone().map(|chains| (firewall::ATTRIBUTE.to_owned(), chains)));
        let own = info.resources.unreserved_part().cloned().unwrap_or_default();
        let held = self.held.values().filter(|task| task.phase != Phase::Ended && !task.forget);
        let orders = held.filter_map(|task| task.order.as_ref()?.resources.unreserved_part());
        let held = orders.fold(Quantities::default(), |sum, held| merge(&sum, held, u64::saturating_add));
        let over = over(&own, &held);
        if self.problem.is_none() && !over.is_empty() {
            info.attributes.insert(TASKS_HOLD_MORE.to_owned(), AttributeValue::Text(over.join(", ")));
        }
        info.resources = merge(&own, &held, u64::max).into();
        info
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

    /// The firewall chains that drop container traffic have changed. `chains` is the value of [`firewall::ATTRIBUTE`].
    pub fn on_firewall(&mut self, chains: Option<String>) {
        self.firewall = chains.map(AttributeValue::Text);
        self.report_firewall();
    }

    pub(super) fn report_firewall(&mut self) {
        if self.offered.attributes.get(firewall::ATTRIBUTE) != self.firewall.as_ref() {
            self.renew_offer();
        }
    }

    /// Whether the masters were told something else than what the agent was configured to offer.
    pub(super) fn offers_otherwise(&self) -> bool {
        self.problem.is_some() || self.offered.resources != self.info.resources
    }
}

/// The kinds of which more is held than there is.
fn over(own: &Quantities, held: &Quantities) -> Vec<&'static str> {
    let kinds = ScalarKind::ALL.into_iter().filter(|kind| held.scalar(*kind) > own.scalar(*kind));
    let ports = union(own.ports(), held.ports()) != *own.ports();
    kinds.map(ScalarKind::name).chain(ports.then_some("ports")).collect()
}

/// Adds up amounts by `amount`; of ranges and sets, what is in either.
fn merge(a: &Quantities, b: &Quantities, amount: impl Fn(u64, u64) -> u64 + Copy) -> Quantities {
    let (mine, theirs) = (a.scalar_array(), b.scalar_array());
    let [cpus, memory, disk, gpus] = std::array::from_fn(|kind| amount(mine[kind], theirs[kind]));
    let mut custom = a.custom().cloned().unwrap_or_default();
    if let Some(Custom { scalars, ranges, sets }) = b.custom().cloned() {
        for (kind, theirs) in scalars {
            let mine = custom.scalars.entry(kind).or_default();
            *mine = amount(*mine, theirs);
        }
        for (kind, theirs) in ranges {
            let mine = custom.ranges.entry(kind).or_default();
            *mine = union(mine, &theirs);
        }
        for (kind, theirs) in sets {
            custom.sets.entry(kind).or_default().extend(theirs);
        }
    }
    Quantities::scalars(cpus, memory, disk, gpus).with_ports(union(a.ports(), b.ports())).with_custom(custom)
}

fn union(a: &Ranges, b: &Ranges) -> Ranges {
    let mut all: Vec<(u64, u64)> = a.iter().chain(b.iter()).collect();
    all.sort_unstable();
    let mut joined: Vec<(u64, u64)> = Vec::with_capacity(all.len());
    for (first, last) in all {
        match joined.last_mut() {
            Some(before) if first <= before.1 => before.1 = before.1.max(last),
            _ => joined.push((first, last)),
        }
    }
    Ranges::new("ranges", joined).expect("none of them overlap")
}

/// A text that masters take for an attribute's value.
fn one_line(text: &str) -> String {
    let mut line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    line.truncate(line.floor_char_boundary(NAME_BYTES_MAX));
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_covers_what_is_held() {
        let cover = |own: &str, held: &str| {
            let [own, held] = [own, held].map(|text| Resources::parse(text).expect(text));
            let part = |resources: &Resources| resources.unreserved_part().cloned().unwrap_or_default();
            Resources::from(merge(&part(&own), &part(&held), u64::max)).to_string()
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
    fn a_problem_fits_an_attribute() {
        let long = format!("no\nspace {}", "ü".repeat(NAME_BYTES_MAX));
        let line = one_line(&long);
        assert!(line.starts_with("no space ü") && line.len() <= NAME_BYTES_MAX);
    }
}

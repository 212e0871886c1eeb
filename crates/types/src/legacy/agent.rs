//! An agent's consents as features, and its conditions as attributes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::access::Subtree;
use crate::agent::firewall::Chain;
use crate::agent::{Conditions, DEVICE_PROBLEMS_MAX, Underlay, one_line};
use crate::host_access::Consent;
use crate::limits::NAME_BYTES_MAX;
use crate::network::encryption::Report;
use crate::{AgentInfo, AttributeValue, Role, level};

const CANNOT_START: &str = "cannot_start_tasks";
const LOW_DISK: &str = "low_disk_space";
const HOLD_MORE: &str = "tasks_hold_more";
const WITHHELD: &str = "reservations_withheld";
const WITHHELD_TEXT: &str = "reserved resources are not offered until `proffer admin finish-upgrade`";
/// Followed by a number from 1.
const DEVICE_PROBLEM: &str = "device_problem.";
/// Followed by the name of a feature.
const MISSING_FEATURE: &str = "missing_feature.";
/// Lists chains as in `docker ip filter FORWARD; nft inet filter forward`.
const FIREWALL: &str = "firewall_drops";
const MTU: &str = "network_mtu";
const OVERLAPS: &str = "network_overlaps";
const FAILURE: &str = "network_failure";
const ISOLATED: &str = "network_isolated";
const ISOLATED_TEXT: &str = "most other nodes do not respond through the tunnel";
const PRIVILEGED: &str = "privileged";
const DEVICE: &str = "device:";

type Attributes = BTreeMap<String, AttributeValue>;

impl AgentInfo {
    /// Its attributes and conditions, as clients and constraints see them. Borrowed for an agent without conditions.
    pub fn published_attributes(&self) -> Cow<'_, Attributes> {
        if *self.conditions == Conditions::default() {
            return Cow::Borrowed(&self.attributes);
        }
        let mut all = attributes(&self.conditions);
        all.extend(self.attributes.clone());
        Cow::Owned(all)
    }

    /// Its features and consents, as clients see them.
    pub fn published_features(&self) -> Cow<'_, BTreeSet<String>> {
        if self.consents.is_empty() {
            return Cow::Borrowed(&self.features);
        }
        Cow::Owned(self.features.iter().cloned().chain(self.consents.iter().map(feature)).collect())
    }

    /// Whether it satisfies an item of a spec's `needs`, which may be any published feature.
    pub fn satisfies(&self, need: &str) -> bool {
        self.features.contains(need) || consent(need).is_some_and(|it| self.consents.contains(&it))
    }
}

/// Whether released programs read a condition from an attribute with this name.
pub fn is_reserved(name: &str) -> bool {
    [CANNOT_START, LOW_DISK, HOLD_MORE, WITHHELD, FIREWALL, MTU, OVERLAPS, FAILURE, ISOLATED].contains(&name)
        || name.starts_with(DEVICE_PROBLEM)
        || name.starts_with(MISSING_FEATURE)
}

/// Whether the log has fields for all of an agent's conditions at this cluster version.
pub fn fits_fields(info: &AgentInfo, level: u32) -> bool {
    let Conditions { missing_features, low_disk, isolated, encryption, .. } = &*info.conditions;
    let is_old =
        missing_features.is_empty() && low_disk.is_none() && !isolated && *encryption == Report::default();
    level >= if is_old { level::V0_5 } else { level::V0_6 }
}

/// Why an agent with these published attributes lacks a feature, if it reports that.
pub fn why_missing<'a>(attributes: &'a BTreeMap<String, String>, feature: &str) -> Option<&'a String> {
    attributes.get(&format!("{MISSING_FEATURE}{feature}"))
}

/// Fills in the fields from what the agent publishes, which does not change. Fields that are already set lose what the old
/// encoding has no room for.
pub fn decode(info: &mut AgentInfo) {
    info.attributes = info.published_attributes().into_owned();
    *info.conditions = conditions(&info.attributes);
    // A value with an unusual spelling stays, so that the state equals that of a released master.
    let usual = attributes(&info.conditions);
    info.attributes.retain(|name, value| usual.get(name) != Some(value));
    info.consents.extend(consents(&info.features));
    info.features.retain(|feature| consent(feature).is_none());
}

/// Removes the old encodings from a description that also has the fields.
pub fn strip(info: &mut AgentInfo) {
    info.attributes.retain(|name, _| !is_reserved(name));
    info.features.retain(|feature| consent(feature).is_none());
}

/// The consents among published features.
pub fn consents(features: &BTreeSet<String>) -> BTreeSet<Consent> {
    features.iter().filter_map(|feature| consent(feature)).collect()
}

/// `privileged` or `device:NAME`, followed by `@ROLE` unless it is for all roles. A feature cannot contain `/`.
pub fn feature(consent: &Consent) -> String {
    let what =
        consent.device.as_ref().map_or_else(|| PRIVILEGED.to_owned(), |name| format!("{DEVICE}{name}"));
    let text = match &consent.roles {
        Subtree::All => what,
        Subtree::Below(role) => format!("{what}@{role}"),
    };
    text.replace('%', "%25").replace('/', "%2F")
}

/// The inverse of [`feature`]; `None` for other features.
pub fn consent(name: &str) -> Option<Consent> {
    if !name.starts_with(PRIVILEGED) && !name.starts_with(DEVICE) {
        return None;
    }
    let text = name.replace("%2F", "/").replace("%25", "%");
    let (what, roles) = match text.split_once('@') {
        Some((what, role)) => (what, Subtree::Below(Role::new(role).ok()?)),
        None => (text.as_str(), Subtree::All),
    };
    let device = if what == PRIVILEGED { None } else { Some(what.strip_prefix(DEVICE)?.to_owned()) };
    Some(Consent { device, roles }).filter(|consent| feature(consent) == name)
}

/// The conditions among published attributes.
pub fn conditions(attributes: &Attributes) -> Conditions {
    if !attributes.keys().any(|name| is_reserved(name)) {
        return Conditions::default();
    }
    let text = |name: &str| match attributes.get(name) {
        Some(AttributeValue::Text(text)) => Some(text),
        _ => None,
    };
    let list = |name: &str, by: &'static str| text(name).into_iter().flat_map(move |text| text.split(by));
    let chain = |text: &str| match text.split(' ').collect::<Vec<_>>()[..] {
        [tool, family, table, name] => Some(Chain::new(tool, family, table, name)),
        _ => None,
    };
    let mtu = attributes.get(MTU).and_then(AttributeValue::as_milli);
    Conditions {
        cannot_start_tasks: text(CANNOT_START).cloned(),
        low_disk: text(LOW_DISK).cloned(),
        tasks_hold_more: list(HOLD_MORE, ", ").map(str::to_owned).collect(),
        reservations_withheld: attributes.contains_key(WITHHELD),
        device_problems: device_problem_names().map_while(|name| text(&name).cloned()).collect(),
        missing_features: attributes
            .keys()
            .filter_map(|name| Some((name.strip_prefix(MISSING_FEATURE)?.to_owned(), text(name)?.clone())))
            .collect(),
        firewall_drops: list(FIREWALL, "; ").filter_map(chain).collect(),
        underlay: Underlay {
            mtu: mtu.and_then(|milli| u32::try_from(milli / 1_000).ok()),
            overlaps: list(OVERLAPS, " ").filter_map(|word| word.parse().ok()).collect(),
            failure: text(FAILURE).cloned(),
        },
        isolated: attributes.contains_key(ISOLATED),
        encryption: Report::default(),
    }
}

fn attributes(conditions: &Conditions) -> Attributes {
    let Underlay { mtu, overlaps, failure } = &conditions.underlay;
    let texts = [
        (CANNOT_START, conditions.cannot_start_tasks.clone()),
        (LOW_DISK, conditions.low_disk.clone()),
        (HOLD_MORE, join(conditions.tasks_hold_more.iter().cloned(), ", ")),
        (WITHHELD, conditions.reservations_withheld.then(|| WITHHELD_TEXT.to_owned())),
        (FIREWALL, join(conditions.firewall_drops.iter().map(|chain| chain.parts().join(" ")), "; ")),
        (OVERLAPS, join(overlaps.iter().map(ToString::to_string), " ")),
        (FAILURE, failure.clone()),
        (ISOLATED, conditions.isolated.then(|| ISOLATED_TEXT.to_owned())),
    ];
    let devices = conditions.device_problems.iter().zip(device_problem_names());
    texts
        .into_iter()
        .filter_map(|(name, text)| text.map(|text| (name.to_owned(), text)))
        .chain(devices.map(|(text, name)| (name, text.clone())))
        .chain(
            conditions
                .missing_features
                .iter()
                .map(|(name, why)| (format!("{MISSING_FEATURE}{name}"), why.clone())),
        )
        .map(|(name, text)| (name, AttributeValue::Text(one_line(&text))))
        .chain(mtu.map(|mtu| (MTU.to_owned(), AttributeValue::Milli(i64::from(mtu) * 1_000))))
        .collect()
}

fn device_problem_names() -> impl Iterator<Item = String> {
    (1..=DEVICE_PROBLEMS_MAX).map(|number| format!("{DEVICE_PROBLEM}{number}"))
}

/// Joins as many items as fit into an attribute.
fn join(items: impl Iterator<Item = String>, by: &str) -> Option<String> {
    items.reduce(|all, next| {
        let longer = format!("{all}{by}{next}");
        if longer.len() <= NAME_BYTES_MAX { longer } else { all }
    })
}

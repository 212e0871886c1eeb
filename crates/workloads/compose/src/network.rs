//! `networks` and `network_mode`.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::labels;
use proffer_types::record::DEFAULT_SEGMENT;

use crate::field::{Field, quote};
use crate::keys;
use crate::order::{Services, links};
use crate::project::Context;

const ALIASES_MAX: usize = 15;
const RESERVED_NAMES: [&str; 4] = ["host", "bridge", "none", "mesos-bridge"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Project,
    Host,
    Bridge,
}

pub(crate) fn mode(service: &Field<'_>) -> Mode {
    let field = service.get("network_mode");
    let Some(text) = field.text().filter(|text| !text.is_empty()) else { return Mode::Project };
    if service.get("networks").is_set() {
        field.refuse("cannot be combined with networks", "remove one of them");
    }
    if !matches!(text.as_str(), "host" | "bridge") {
        let remedy = "remove it and reach other services by name, or use host";
        field.refuse(format!("{} is not supported", quote(&text)), remedy);
    }
    if text == "host" { Mode::Host } else { Mode::Bridge }
}

/// The name of the project's network, if a service joins it. The networks of the file become its segments.
pub(crate) fn of_project(context: &mut Context<'_>, services: &Services<'_>) -> Option<String> {
    let declared = context.root.get("networks");
    let mut used = BTreeSet::new();
    for service in services.values().filter(|service| mode(service) == Mode::Project) {
        let joined = service.get("networks").entries();
        used.extend(joined.is_empty().then_some("default"));
        for (name, attachment) in joined {
            keys::ATTACHMENT.check(&attachment);
            if name != "default" && !declared.has(name) {
                attachment.refuse("is not declared", "add it to the top-level networks");
            }
            used.insert(name);
        }
    }
    for network in used.iter().map(|name| declared.get(name)) {
        keys::NETWORK.check(&network);
        let driver = network.get("driver");
        if driver.text().is_some_and(|driver| !matches!(driver.as_str(), "bridge" | "overlay")) {
            driver.refuse("is not supported", "remove it: the project's network is an overlay");
        }
    }
    context.has_segments = used.len() > 1;
    let name = &context.short_name;
    if !used.is_empty() && (RESERVED_NAMES.contains(&name.as_str()) || name.len() > 63) {
        let cause = format!("{} cannot be the name of a network", quote(name));
        context.root.get("name").refuse(cause, "choose another with --project");
    }
    (!used.is_empty()).then(|| name.clone())
}

fn joined<'a>(service: &Field<'a>) -> BTreeSet<&'a str> {
    let names = BTreeSet::from_iter(service.get("networks").entries().into_iter().map(|(name, _)| name));
    if names.is_empty() { [DEFAULT_SEGMENT].into() } else { names }
}

/// An alias holds in all networks of its service. Refuses one that would thereby take another service's clients.
fn check_scopes(services: &Services<'_>, names: &BTreeMap<String, BTreeSet<String>>) {
    for (name, service) in services {
        let mut scopes: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for (network, attachment) in service.get("networks").entries() {
            for alias in attachment.get("aliases").items().iter().filter_map(Field::text) {
                scopes.entry(alias.to_lowercase()).or_default().insert(network);
            }
        }
        for (alias, scope) in scopes.into_iter().take(ALIASES_MAX) {
            let outside = &joined(service) - &scope;
            let has_alias =
                |other: &str| other != *name && names.get(other).is_some_and(|all| all.contains(&alias));
            if let Some((other, _)) =
                services.iter().find(|(other, it)| has_alias(other) && !joined(it).is_disjoint(&outside))
            {
                service.get("networks").refuse(
                    format!(
                        "the alias {} would hold in all these networks, and {} has it too",
                        quote(&alias),
                        quote(other)
                    ),
                    "use another alias, or list it for each network",
                );
            }
        }
    }
}

/// The labels that keep a service to its networks.
pub(crate) fn isolation(context: &Context<'_>, service: &Field<'_>) -> Vec<(String, String)> {
    if mode(service) != Mode::Project {
        return Vec::new();
    }
    let joined = Vec::from_iter(joined(service));
    let is_internal =
        joined.iter().all(|name| context.root.get("networks").get(name).get("internal").flag() == Some(true));
    let segments = (context.has_segments && joined != [DEFAULT_SEGMENT])
        .then(|| (labels::SEGMENTS.into(), joined.join(",")));
    segments.into_iter().chain(is_internal.then(|| (labels::INTERNAL.into(), "true".into()))).collect()
}

/// The names of each service in the project's network.
pub(crate) fn aliases(services: &Services<'_>) -> BTreeMap<String, BTreeSet<String>> {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut add = |field: &Field<'_>, service: &str, alias: &str| {
        let is_label = |label: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
            (1..=63).contains(&label.len()) && label.chars().all(is_allowed)
        };
        if !alias.split('.').all(is_label) {
            field.refuse(format!("{} is not a DNS name", quote(alias)), "use letters, digits, '-' and '_'");
        }
        let own = all.entry(service.into()).or_default();
        if own.insert(alias.to_lowercase()) && own.len() == ALIASES_MAX + 1 {
            field.refuse(format!("a service can have {ALIASES_MAX} names"), "remove some aliases");
        }
    };
    for (name, service) in services.iter().filter(|(_, service)| mode(service) == Mode::Project) {
        add(service, name, name);
        let listed =
            service.get("networks").entries().into_iter().flat_map(|(_, it)| it.get("aliases").items());
        for field in listed.chain(["container_name", "hostname"].map(|key| service.get(key))) {
            if let Some(alias) = field.text().filter(|alias| !alias.is_empty()) {
                add(&field, name, &alias);
            }
        }
        for (field, target, alias) in links(service) {
            add(&field, &target, &alias);
        }
    }
    check_scopes(services, &all);
    all
}

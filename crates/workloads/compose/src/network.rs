//! `networks`, `network_mode` and `ports`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use proffer_marathon::limits::{EDGE_PORTS, PORTS, SERVICE_PORTS};

use crate::field::{Field, quote, short};
use crate::keys;
use crate::order::{Services, links};
use crate::project::Context;

const ALIASES_MAX: usize = 15;
const RESERVED_NAMES: [&str; 4] = ["host", "bridge", "none", "mesos-bridge"];
const PORT_FORM: &str = "[ADDRESS:]PUBLISHED:PORT, as in 8080:80";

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

/// The name of the project's network, if a service joins it. Refuses several: merging them would remove their isolation.
pub(crate) fn of_project(context: &Context<'_>, services: &Services<'_>) -> Option<String> {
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
    if used.len() > 1 {
        let names = short(&Vec::from_iter(used.iter().copied()).join(", "));
        declared.refuse(
            format!("a project has one network, and the services use {}: {names}", used.len()),
            "remove the networks keys if all services may reach each other, or split the project",
        );
    }
    let name = &context.short_name;
    if !used.is_empty() && (RESERVED_NAMES.contains(&name.as_str()) || name.len() > 63) {
        let cause = format!("{} cannot be the name of a network", quote(name));
        context.root.get("name").refuse(cause, "choose another with --project");
    }
    (!used.is_empty()).then(|| name.clone())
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
    all
}

/// An entry of `ports`.
struct Entry {
    address: String,
    published: Option<RangeInclusive<u16>>,
    target: RangeInclusive<u16>,
    protocol: String,
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

impl Entry {
    fn new(address: &str, published: &str, target: &str, protocol: &str) -> Option<Self> {
        let published = if matches!(published, "" | "0") { None } else { Some(range(published)?) };
        let target = range(target).filter(|target| *target.start() > 0)?;
        let is_even = target.len() == 1 || published.as_ref().is_none_or(|it| it.len() == target.len());
        let address = address.trim_matches(['[', ']']).into();
        is_even.then(|| Self { address, published, target, protocol: protocol.to_lowercase() })
    }

    fn read(field: &Field<'_>) -> Option<Self> {
        if !field.value.is_object() {
            field.required(PORT_FORM)?;
            return field.parse(PORT_FORM, |text| {
                let (text, protocol) = text.split_once('/').unwrap_or((text, ""));
                let mut parts = text.rsplitn(3, ':');
                let [target, published, address] = [(); 3].map(|()| parts.next().unwrap_or_default());
                Self::new(address, published, target, protocol)
            });
        }
        keys::PORT.check(field);
        let [address, published, target, protocol] = ["host_ip", "published", "target", "protocol"]
            .map(|key| field.get(key).text().unwrap_or_default());
        let entry = Self::new(&address, &published, &target, &protocol);
        if entry.is_none() {
            field.refuse("is not valid", "give target and published numbers from 1 to 65535");
        }
        entry
    }

    /// Whether it is meant for other hosts, and the edge proxy can serve it.
    fn is_public(&self, field: &Field<'_>) -> bool {
        match self.address.parse::<IpAddr>().map(|address| address.to_canonical()) {
            Ok(address) if address.is_loopback() => {
                field.warn(
                    "is on a loopback address, so it is not published; the project's services still reach it",
                );
            }
            address if !self.address.is_empty() && !address.as_ref().is_ok_and(IpAddr::is_unspecified) => {
                field.refuse(
                    format!("cannot be limited to the address {}", quote(&self.address)),
                    "remove the address to publish the port on every public agent",
                )
            }
            _ if !matches!(self.protocol.as_str(), "" | "tcp") => field.refuse(
                "only TCP ports can be published",
                "remove the port, which the project's services still reach, or use network_mode: host",
            ),
            _ => return true,
        }
        false
    }
}

/// Each published port in the container, with its number on the edge proxy or 0 for any.
pub(crate) fn ports(context: &mut Context<'_>, service: &Field<'_>) -> Vec<(u16, u16)> {
    let (mut ports, mut seen) = (Vec::new(), BTreeSet::new());
    for field in service.get("ports").items() {
        let Some(entry) = Entry::read(&field).filter(|entry| entry.is_public(&field)) else { continue };
        // Of a range for one port, Docker takes any.
        let published = entry.published.into_iter().flatten().chain(std::iter::repeat(0));
        for (target, number) in entry.target.zip(published).filter(|pair| seen.insert(*pair)) {
            if ports.len() == PORTS {
                field.refuse(
                    format!("a service can publish {PORTS} ports"),
                    "publish fewer, or use network_mode: host",
                );
                return ports;
            }
            ports.push((target, on_edge(context, &field, number)));
        }
    }
    ports
}

fn on_edge(context: &mut Context<'_>, field: &Field<'_>, number: u16) -> u16 {
    if number == 0 {
        return 0;
    }
    if let Some(other) = context.port_users.insert(number, field.path.clone()) {
        field.refuse(format!("port {number} is also published by {other}"), "choose another number");
    }
    let (first, last) = SERVICE_PORTS.into_inner();
    if !EDGE_PORTS.contains(&number) {
        field.warn(format!(
            "the edge proxy cannot give port {number} to one service, so it gets a free one from {first} to {last}; \
             for HTTP on port 80 and 443, add the label HAPROXY_0_VHOST with a host name"
        ));
        return 0;
    }
    if !SERVICE_PORTS.contains(&number) {
        field.warn(format!(
            "is served only by public agents that have the port in their --resources; by default they have {first} to {last}"
        ));
    }
    number
}

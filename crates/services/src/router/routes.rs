//! The routes of all services, and who keeps a virtual host or a port that several ask for.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use proffer_marathon::{PathId, Service, Version, Warning};
use proffer_types::canonical::digest;
use proffer_types::text::hex;
use serde::{Deserialize, Serialize};

use crate::router::labels::{self, Behaviour, Exposed, Mode, warning};

/// One backend of HAProxy: host names, paths and ports that lead to the same ports of the same configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub(crate) name: String,
    pub(crate) behaviour: Behaviour,
    /// Host names with path prefixes. An empty prefix matches every path.
    pub matches: BTreeSet<(String, String)>,
    /// Other roles' host names under its wildcards, whether or not they are routed.
    #[serde(default)]
    pub(crate) foreign: BTreeSet<String>,
    /// For host names: the secrets with their certificates.
    #[serde(default)]
    pub certificates: BTreeMap<String, String>,
    /// The service ports.
    pub ports: BTreeSet<u16>,
    /// A route with these has nothing else, and is not HAProxy's.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub udp_ports: BTreeSet<u16>,
    /// The host names whose TLS connections it gets.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) tls_hosts: BTreeSet<String>,
    /// With port 80 or 443, or with a wildcard among those: the host names that services hold, whether or not they are routed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) held_hosts: BTreeSet<String>,
    /// The instances that get traffic, by ids of hexadecimal digits.
    pub servers: BTreeMap<String, SocketAddr>,
}

impl Route {
    /// Whether its service ports speak HTTP or plain TCP.
    pub fn mode(&self) -> Mode {
        self.behaviour.mode
    }

    /// What its sticky cookies derive from: its name without the number that tells the routes of one port apart.
    pub(crate) fn stem(&self) -> &str {
        self.name.match_indices(':').nth(1).map_or(&self.name, |(at, _)| &self.name[..at])
    }
}

/// The holder of each virtual host, path and port. They are stored, so that a holder keeps them when it is redeployed.
pub type Claims = BTreeMap<String, String>;

/// The routes that the labels of all services ask for. They have no servers yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    pub routes: Vec<Route>,
    /// For each service whose current definition is routed: the index of a port, and that of a route to it.
    pub services: BTreeMap<PathId, Vec<(usize, usize)>>,
    /// The same for each configuration, current or earlier. An instance gets only the routes of its own.
    pub configurations: BTreeMap<(PathId, Version), Vec<(usize, usize)>>,
    /// Wrong labels, and conflicts with other services.
    pub warnings: BTreeMap<PathId, Vec<Warning>>,
    pub claims: Claims,
}

/// One port of one configuration.
struct Applicant<'a> {
    service: &'a Service,
    exposed: Exposed,
    /// Equal for the services that share a backend. A deployment group does not reach beyond its role.
    owner: String,
    /// The name of its backend. That of a deployment group does not depend on which services it has.
    name: String,
}

/// Where requests arrive.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    /// A host name and a path prefix.
    Path(String, String),
    Port(u16),
    Udp(u16),
}

/// Something that only one holder can have.
struct Claim {
    key: String,
    holder: String,
    label: &'static str,
    what: String,
}

impl<'a> Applicant<'a> {
    fn new(service: &'a Service, exposed: Exposed) -> Self {
        let (id, index) = (service.id(), exposed.index);
        let (owner, name) = match service.spec.labels().get("HAPROXY_DEPLOYMENT_GROUP") {
            Some(group) => {
                let group = format!("{} {group:.200}", service.spec.role());
                (format!("{group} {index}"), format!("g_{:.32}:{index}", hex(&digest(&group.as_str()))))
            }
            None => (format!("{id} {index}"), format!("s_{}:{index}", id.safe())),
        };
        Self { service, exposed, owner, name }
    }

    fn configuration(&self) -> (&'a PathId, Version) {
        (self.service.id(), self.service.last_config_change_at)
    }

    fn entries(&self) -> Vec<Entry> {
        let all = [String::new()];
        let paths = if self.exposed.paths.is_empty() { &all[..] } else { &self.exposed.paths };
        let paths = || paths.iter().map(|path| if path == "/" { String::new() } else { path.clone() });
        let of_host = |host: &String| Vec::from_iter(paths().map(|path| Entry::Path(host.clone(), path)));
        let published = self
            .exposed
            .published
            .map(|it| if it.udp { Entry::Udp(it.number) } else { Entry::Port(it.number) });
        self.exposed
            .hosts
            .iter()
            .flat_map(of_host)
            .chain(self.exposed.port.map(Entry::Port))
            .chain(published)
            .collect()
    }

    fn all_claims(&self) -> Vec<Claim> {
        self.entries().iter().flat_map(|entry| self.claims(entry)).collect()
    }

    /// A host name belongs to one role, or another role could divert some of its paths.
    fn claims(&self, entry: &Entry) -> Vec<Claim> {
        let claim = |key, holder: &str, label, what| Claim { key, holder: holder.into(), label, what };
        match entry {
            Entry::Path(host, path) => vec![
                claim(format!("host:{host}"), self.service.spec.role(), "VHOST", host.clone()),
                claim(format!("path:{host}{path}"), &self.owner, "VHOST", format!("{host}{path}")),
            ],
            Entry::Udp(port) => {
                vec![claim(format!("udp:{port}"), &self.owner, "PUBLISH", format!("port {port}/udp"))]
            }
            Entry::Port(port) => {
                vec![claim(format!("port:{port}"), &self.owner, "PORT", format!("port {port}"))]
            }
        }
    }
}

impl Claim {
    /// Who has it. A host name that nobody has yet belongs to the role with its wildcard.
    fn holder_in<'a>(&self, claims: &'a Claims) -> Option<&'a String> {
        let of_wildcard =
            || claims.get(&format!("host:{}", labels::wildcard_of(self.key.strip_prefix("host:")?)?));
        claims.get(&self.key).or_else(of_wildcard)
    }

    /// Whether `holder` is its service, deployment group or role. The index of a port can change between versions.
    fn is_kin(&self, holder: &str) -> bool {
        let without_index = |text: &str| text.rsplit_once(' ').map_or(text, |(name, _)| name).to_owned();
        without_index(holder) == without_index(&self.holder)
    }
}

/// The indexes of the applicants that each entry leads to, at most one of each configuration.
type Entries = BTreeMap<Entry, BTreeSet<usize>>;

impl Routes {
    /// Reads the labels of `services`. In a conflict the holder in `before` wins, and otherwise the older configuration.
    ///
    /// `earlier` are the other configurations that instances still run. They give way only within their role.
    pub fn resolve<'a>(
        services: impl IntoIterator<Item = &'a Service>,
        earlier: &[&'a Service],
        before: &Claims,
    ) -> Self {
        let mut all = Self::default();
        let (mut applicants, mut kept) = (Vec::new(), Vec::new());
        let mut removed = BTreeSet::from_iter(earlier.iter().map(|it| it.id()));
        for service in services {
            removed.remove(service.id());
            kept.extend(held(service, before));
            let (exposed, warnings) = labels::read(&service.spec);
            if !warnings.is_empty() {
                all.warnings.insert(service.id().clone(), warnings);
            }
            applicants.extend(exposed.into_iter().map(|exposed| Applicant::new(service, exposed)));
        }
        applicants.sort_by_key(|applicant| applicant.service.last_config_change_at);
        kept.extend(held_by_earlier(earlier, &applicants, before));
        let mut entries = all.grant(&applicants, kept, before);
        let current = applicants.len();
        for service in earlier {
            let exposed = labels::read(&service.spec).0;
            applicants.extend(exposed.into_iter().map(|exposed| Applicant::new(service, exposed)));
        }
        if applicants.len() > current {
            admit_earlier(&mut entries, &applicants, current, &removed, all.claims.clone());
            cover_prefixes(&mut entries, &applicants, current);
        }
        all.group(entries, &applicants, current);
        all
    }

    /// Decides the claims of current definitions. `kept` stay with their holders even without a route.
    fn grant(&mut self, applicants: &[Applicant<'_>], kept: Vec<Claim>, before: &Claims) -> Entries {
        let claims: Vec<Vec<Claim>> = applicants.iter().map(Applicant::all_claims).collect();
        for claim in claims.iter().flatten() {
            match before.get(&claim.key) {
                Some(holder) if *holder == claim.holder => {}
                Some(holder) if claim.is_kin(holder) && !self.claims.contains_key(&claim.key) => {}
                _ => continue,
            }
            self.claims.insert(claim.key.clone(), claim.holder.clone());
        }
        for claim in kept {
            self.claims.entry(claim.key).or_insert(claim.holder);
        }
        let (mut modes, mut entries) = (BTreeMap::new(), Entries::new());
        let mut owners: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (at, (applicant, claims)) in applicants.iter().zip(claims).enumerate() {
            let (index, mode) = (applicant.exposed.index, applicant.exposed.behaviour.mode);
            let taken = claims
                .iter()
                .find(|claim| claim.holder_in(&self.claims).is_some_and(|by| *by != claim.holder));
            let (label, why) = match taken {
                // The other service is not named: its role may be hidden from the reader.
                Some(claim) => (claim.label, format!("another service already uses {}", claim.what)),
                None if *modes.entry(&applicant.owner).or_insert(mode) != mode => {
                    ("MODE", "differs from that of the other services in its deployment group".to_owned())
                }
                None => {
                    self.claims.extend(claims.into_iter().map(|claim| (claim.key, claim.holder)));
                    owners.entry(&applicant.owner).or_default().push(at);
                    continue;
                }
            };
            let warning =
                warning(&format!("HAPROXY_{index}_{label}"), format!("{why}; port {index} is not routed"));
            self.warnings.entry(applicant.service.id().clone()).or_default().push(warning);
        }
        // The services of a deployment group share their host names and ports.
        for members in owners.values() {
            for entry in members.iter().flat_map(|at| applicants[*at].entries()) {
                entries.entry(entry).or_insert_with(|| members.iter().copied().collect());
            }
        }
        entries
    }

    /// Makes one route of the entries that lead to the same applicants. An upgrade that keeps the labels therefore
    /// keeps the routes, and needs no new HAProxy process.
    fn group(&mut self, entries: Entries, applicants: &[Applicant<'_>], current: usize) {
        let mut groups: BTreeMap<_, Route> = BTreeMap::new();
        let foreign = foreign_names(&self.claims);
        for (entry, members) in entries {
            let Some(&first) = members.first() else { continue };
            // The current definition decides for old instances too, and comes first.
            let deciding = members.iter().filter(|at| **at < current || **at == first);
            let secret = deciding
                .filter_map(|at| applicants[*at].exposed.certificate.as_ref())
                .map(|(role, name)| format!("{role}/{name}"))
                .next();
            let route = groups
                .entry((first, Reverse(members.len()), members, matches!(entry, Entry::Udp(_))))
                .or_default();
            _ = match entry {
                Entry::Path(host, path) => {
                    route.foreign.extend(foreign.get(&host).into_iter().flatten().cloned());
                    route.certificates.extend(secret.map(|secret| (host.clone(), secret)));
                    route.matches.insert((host, path))
                }
                Entry::Port(port) => {
                    if applicants[first].exposed.passthrough {
                        let own = applicants
                            .iter()
                            .filter(|it| it.configuration() == applicants[first].configuration());
                        let whole = own.flat_map(|it| {
                            it.exposed
                                .hosts
                                .iter()
                                .filter(|host| self.claims.get(&format!("path:{host}")) == Some(&it.owner))
                        });
                        route.tls_hosts = whole.cloned().collect();
                    }
                    if matches!(port, 80 | 443) || route.tls_hosts.iter().any(|host| host.starts_with('*')) {
                        route.held_hosts = self
                            .claims
                            .keys()
                            .filter_map(|key| Some(key.strip_prefix("host:")?.to_owned()))
                            .collect();
                    }

                    route.ports.insert(port)
                }
                Entry::Udp(port) => route.udp_ports.insert(port),
            };
        }
        let mut names: BTreeMap<&str, usize> = BTreeMap::new();
        for ((first, _, members, _), route) in groups {
            let stem = applicants[first].name.as_str();
            let name = match *names.entry(stem).and_modify(|count| *count += 1).or_default() {
                0 => stem.to_owned(),
                count => format!("{stem}:{count}"),
            };
            // TCP mode also works for the members that speak HTTP.
            let behaviours = members.iter().map(|at| applicants[*at].exposed.behaviour);
            let behaviour = behaviours.min_by_key(|it| it.mode == Mode::Http).unwrap_or_default();
            for at in members {
                let (id, config) = applicants[at].configuration();
                let port = (applicants[at].exposed.index, self.routes.len());
                self.configurations.entry((id.clone(), config)).or_default().push(port);
                if at < current {
                    self.services.entry(id.clone()).or_default().push(port);
                }
            }
            self.routes.push(Route { name, behaviour, ..route });
        }
    }
}

/// For each wildcard, the host names under it that other roles had first.
fn foreign_names(claims: &Claims) -> BTreeMap<String, Vec<String>> {
    let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (host, role) in claims.iter().filter_map(|(key, role)| Some((key.strip_prefix("host:")?, role))) {
        if let Some(wildcard) = labels::wildcard_of(host)
            && claims.get(&format!("host:{wildcard}")).is_some_and(|other| other != role)
        {
            names.entry(wildcard).or_default().push(host.to_owned());
        }
    }
    names
}

/// What a configuration holds in `before` and still names, whether or not its labels are valid.
fn held(service: &Service, before: &Claims) -> Vec<Claim> {
    let named = labels::named(&service.spec, |host| before.contains_key(&format!("host:{host}")));
    let claims = named.into_iter().flat_map(|exposed| Applicant::new(service, exposed).all_claims());
    claims.filter(|claim| before.get(&claim.key).is_some_and(|holder| claim.is_kin(holder))).collect()
}

/// What earlier configurations hold. It passes to an applicant of the same service or role, so that a team can move a
/// name without a gap.
fn held_by_earlier(earlier: &[&Service], applicants: &[Applicant<'_>], before: &Claims) -> Vec<Claim> {
    // The oldest applicant for each key, by id and by role. Only ids start with a slash.
    let mut heirs = BTreeMap::new();
    for applicant in applicants.iter().take_while(|_| !earlier.is_empty()) {
        for claim in applicant.all_claims() {
            for name in [applicant.service.id().as_str(), applicant.service.spec.role()] {
                heirs.entry((name, claim.key.clone())).or_insert_with(|| claim.holder.clone());
            }
        }
    }
    let mut kept = Vec::new();
    for service in earlier {
        for claim in held(service, before) {
            let names = [service.id().as_str(), service.spec.role()];
            let heir = names.into_iter().find_map(|name| heirs.get(&(name, claim.key.clone())).cloned());
            kept.push(Claim { holder: heir.unwrap_or(claim.holder), ..claim });
        }
    }
    kept
}

/// Adds the applicants from `first` on to the entries that are free, or that their own service or group has.
/// A service in `removed` also shares those of its role, because it serves until its successor works.
fn admit_earlier(
    entries: &mut Entries,
    applicants: &[Applicant<'_>],
    first: usize,
    removed: &BTreeSet<&PathId>,
    mut claims: Claims,
) {
    for (at, applicant) in applicants.iter().enumerate().skip(first) {
        for entry in applicant.entries() {
            let members = || entries.get(&entry).into_iter().flatten().map(|at| &applicants[*at]);
            let wanted = applicant.claims(&entry);
            let is_free =
                wanted.iter().all(|claim| claim.holder_in(&claims).is_none_or(|by| claim.is_kin(by)));
            let own = applicant.service;
            let is_own = members().map(|it| it.service).any(|it| {
                it.id() == own.id() || (removed.contains(own.id()) && it.spec.role() == own.spec.role())
            });
            if (is_free || is_own) && members().all(|it| it.configuration() != applicant.configuration()) {
                wanted.into_iter().for_each(|claim| _ = claims.entry(claim.key).or_insert(claim.holder));
                entries.entry(entry).or_default().insert(at);
            }
        }
    }
}

/// A longer prefix of one configuration would take requests from a shorter one of another, even while it has no
/// instance to serve them. So the longer one leads to both.
fn cover_prefixes(entries: &mut Entries, applicants: &[Applicant<'_>], first_earlier: usize) {
    let changing: BTreeSet<&PathId> = applicants[first_earlier..].iter().map(|it| it.service.id()).collect();
    let mut covered = Vec::new();
    for (entry, members) in &*entries {
        let Entry::Path(host, path) = entry else { continue };
        let mut present: BTreeSet<_> = members.iter().map(|at| applicants[*at].configuration()).collect();
        let ids: BTreeSet<&PathId> =
            present.iter().map(|(id, _)| *id).filter(|id| changing.contains(id)).collect();
        for length in (0..path.len()).rev().take_while(|_| !ids.is_empty()) {
            for &at in
                entries.get(&Entry::Path(host.clone(), path[..length].to_owned())).into_iter().flatten()
            {
                if ids.contains(applicants[at].service.id()) && present.insert(applicants[at].configuration())
                {
                    covered.push((entry.clone(), at));
                }
            }
        }
    }
    for (entry, at) in covered {
        entries.entry(entry).or_default().insert(at);
    }
}

//! The routes of all services, and who keeps a virtual host or a port that several ask for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use proffer_marathon::{PathId, Service, Warning};
use serde::{Deserialize, Serialize};

use crate::labels::{self, Behaviour, Exposed, Mode, warning};

/// One backend of HAProxy: a port of a service, or of the services of a deployment group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub(crate) name: String,
    pub(crate) behaviour: Behaviour,
    /// Host names with path prefixes. An empty prefix matches every path.
    pub matches: BTreeSet<(String, String)>,
    /// The service ports.
    pub ports: BTreeSet<u16>,
    /// The instances that get traffic, by ids of hexadecimal digits.
    pub servers: BTreeMap<String, SocketAddr>,
}

impl Route {
    /// Whether its service ports speak HTTP or plain TCP.
    pub fn mode(&self) -> Mode {
        self.behaviour.mode
    }
}

/// The holder of each virtual host, path and port. They are stored, so that a holder keeps them when it is redeployed.
pub type Claims = BTreeMap<String, String>;

/// The routes that the labels of all services ask for. They have no servers yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    pub routes: Vec<Route>,
    /// For each routed service: the index of a port, and that of its route.
    pub services: BTreeMap<PathId, Vec<(usize, usize)>>,
    /// Wrong labels, and conflicts with other services.
    pub warnings: BTreeMap<PathId, Vec<Warning>>,
    pub claims: Claims,
}

/// One port of one service.
struct Applicant<'a> {
    service: &'a Service,
    exposed: Exposed,
    /// Equal for the services that share a backend. A deployment group does not reach beyond its role.
    owner: String,
}

/// Something that only one holder can have.
struct Claim {
    key: String,
    holder: String,
    label: &'static str,
    what: String,
}

impl Applicant<'_> {
    fn matches(&self) -> Vec<(String, String)> {
        let all = [String::new()];
        let paths = if self.exposed.paths.is_empty() { &all[..] } else { &self.exposed.paths };
        let paths = || paths.iter().map(|path| if path == "/" { String::new() } else { path.clone() });
        self.exposed.hosts.iter().flat_map(|host| paths().map(move |path| (host.clone(), path))).collect()
    }

    /// A host name belongs to one role, or another role could divert some of its paths.
    fn claims(&self) -> Vec<Claim> {
        let claim = |key, holder: &str, label, what| Claim { key, holder: holder.into(), label, what };
        let role = self.service.spec.role();
        let hosts =
            self.exposed.hosts.iter().map(|host| claim(format!("host:{host}"), role, "VHOST", host.clone()));
        let paths = self.matches().into_iter().map(|(host, path)| {
            claim(format!("path:{host}{path}"), &self.owner, "VHOST", format!("{host}{path}"))
        });
        let port = self
            .exposed
            .port
            .map(|port| claim(format!("port:{port}"), &self.owner, "PORT", format!("port {port}")));
        hosts.chain(paths).chain(port).collect()
    }
}

impl Routes {
    /// Reads the labels of `services`. In a conflict the holder in `before` wins, and otherwise the older configuration.
    pub fn resolve<'a>(services: impl IntoIterator<Item = &'a Service>, before: &Claims) -> Self {
        let mut all = Self::default();
        let mut applicants = Vec::new();
        for service in services {
            let (exposed, warnings) = labels::read(&service.spec);
            if !warnings.is_empty() {
                all.warnings.insert(service.id().clone(), warnings);
            }
            applicants.extend(exposed.into_iter().map(|exposed| {
                let owner = match service.spec.labels().get("HAPROXY_DEPLOYMENT_GROUP") {
                    Some(group) => format!("{} {group:.200} {}", service.spec.role(), exposed.index),
                    None => format!("{} {}", service.id(), exposed.index),
                };
                Applicant { service, exposed, owner }
            }));
        }
        applicants.sort_by_key(|applicant| applicant.service.last_config_change_at);
        let claims: Vec<Vec<Claim>> = applicants.iter().map(Applicant::claims).collect();
        for claim in claims.iter().flatten().filter(|claim| before.get(&claim.key) == Some(&claim.holder)) {
            all.claims.insert(claim.key.clone(), claim.holder.clone());
        }
        let mut owners = BTreeMap::new();
        for (applicant, claims) in applicants.iter().zip(claims) {
            let (id, index) = (applicant.service.id(), applicant.exposed.index);
            let mode = applicant.exposed.behaviour.mode;
            let taken =
                claims.iter().find(|claim| all.claims.get(&claim.key).is_some_and(|by| *by != claim.holder));
            let conflict = match taken {
                // The other service is not named: its role may be hidden from the reader.
                Some(claim) => Some((claim.label, format!("another service already uses {}", claim.what))),
                None if owners
                    .get(&applicant.owner)
                    .is_some_and(|at: &usize| all.routes[*at].mode() != mode) =>
                {
                    Some((
                        "MODE",
                        "differs from that of the other services in its deployment group".to_owned(),
                    ))
                }
                None => None,
            };
            if let Some((label, why)) = conflict {
                let warning = warning(
                    &format!("HAPROXY_{index}_{label}"),
                    format!("{why}; port {index} is not routed"),
                );
                all.warnings.entry(id.clone()).or_default().push(warning);
                continue;
            }
            all.claims.extend(claims.into_iter().map(|claim| (claim.key, claim.holder)));
            let at = *owners.entry(applicant.owner.clone()).or_insert(all.routes.len());
            if at == all.routes.len() {
                let (name, behaviour) = (format!("s_{}:{index}", id.safe()), applicant.exposed.behaviour);
                all.routes.push(Route { name, behaviour, ..Route::default() });
            }
            all.routes[at].matches.extend(applicant.matches());
            all.routes[at].ports.extend(applicant.exposed.port);
            all.services.entry(id.clone()).or_default().push((index, at));
        }
        all
    }
}

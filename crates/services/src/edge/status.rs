//! The edge proxy's addresses and problems, for each service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use crate::config::EdgeBind;
use crate::router::{Mode, NOT_SELECTED, Route, Routes, has_labels};
use proffer_deployments::{Actual, Desired};
use proffer_marathon::project::PortStatus;
use proffer_marathon::status::Endpoint;
use proffer_marathon::{PathId, Spec, Tree};
use proffer_types::TaskState;

use super::{CONFIRM_MS, Edge, earlier_in_use, launch};

/// The edge proxy on one agent.
#[derive(Clone, Debug, Default)]
pub(super) struct Site {
    pub(super) host: String,
    pub(super) address: String,
    pub(super) serving: bool,
    pub(super) challenges: Option<BTreeSet<String>>,
    problem: Option<String>,
    closed_ports: BTreeMap<u16, String>,
    closed_udp_ports: Option<BTreeMap<u16, String>>,
    rejected: BTreeSet<String>,
    /// Whether it has reported on the present ports.
    is_current: bool,
    /// Whether an operator has deactivated its agent.
    is_closed: bool,
}

impl Site {
    /// Why it does not listen on a port.
    fn closure(&self, port: u16, protocol: &str) -> Option<&str> {
        match (protocol, &self.closed_udp_ports) {
            ("udp", None) => self.serving.then_some("this proxy relays no UDP"),
            ("udp", Some(closed)) => closed.get(&port).map(String::as_str),
            _ => self.closed_ports.get(&port).map(String::as_str),
        }
    }
}

/// The state of the edge proxy at one moment.
#[derive(Clone, Debug, Default)]
pub struct EdgeStatus {
    pub(super) routes: Arc<Routes>,
    /// For each route, whether it has a server.
    has_servers: Vec<bool>,
    pub(super) sites: Vec<Site>,
    pub(super) inputs: Arc<super::settings::Inputs>,
    pub(super) has_inputs: bool,
    /// Whether all proxies have left the host ports of encrypted networks.
    pub(super) is_encrypted: bool,
    pub(super) automatic: crate::acme::Automatic,
    pub(super) arriving: BTreeSet<String>,
    /// Derived when it is first read, because most views never are.
    pub(super) certificates: OnceLock<BTreeMap<String, proffer_marathon::status::Certificate>>,
    pub(super) now: u64,
    http_port: u16,
    https_port: u16,
}

impl Edge {
    pub(crate) fn status(&self, actual: &Actual, now: u64) -> EdgeStatus {
        let sites = actual.agents().filter(|agent| agent.edge_pool().is_some()).map(|agent| {
            let (router, attempts) = (self.routers.get(&agent.id), self.attempts.get(&agent.id));
            let report = router
                .filter(|router| router.state == TaskState::Running)
                .and_then(|router| router.report.as_ref());
            let is_late = attempts
                .and_then(|attempts| attempts.wanted_ms)
                .is_some_and(|since| now >= since + CONFIRM_MS);
            let problem = match report {
                _ if agent.unreachable => Some("the agent is unreachable".to_owned()),
                _ if agent.contact.is_silent() => Some("the agent is not responding".to_owned()),
                Some(report) if report.channel.is_none() && report.problem.is_none() => {
                    Some("it runs an earlier release: kill its task to replace it".to_owned())
                }
                Some(report) => report.problem.clone(),
                None if router.is_none() && (agent.draining || agent.closed) => {
                    Some("the agent takes no tasks".to_owned())
                }
                None if is_late => {
                    Some(format!("it is waiting for {} to be free", launch::needs(&self.config)))
                }
                None => attempts.and_then(|attempts| attempts.failure.clone()),
            };
            Site {
                host: agent.host.clone(),
                address: if self.config.bind == EdgeBind::Loopback {
                    "127.0.0.1".into()
                } else {
                    agent.address.clone()
                },
                is_current: report.is_some_and(|report| report.generation >= self.ports_since.1),
                is_closed: agent.closed,
                closed_udp_ports: report.and_then(|report| report.closed_udp_ports.clone()),
                serving: report.is_some_and(|report| report.serving) && !agent.contact.is_silent(),
                problem,
                challenges: report.and_then(|report| report.challenges.clone()),
                rejected: report.map(|report| report.rejected.clone()).unwrap_or_default(),
                closed_ports: report.map(|report| report.closed_ports.clone()).unwrap_or_default(),
            }
        });
        EdgeStatus {
            routes: Arc::clone(&self.routes),
            has_servers: self.table.routes.iter().map(|route| !route.servers.is_empty()).collect(),
            sites: sites.collect(),
            inputs: self.inputs.clone().unwrap_or_default(),
            has_inputs: self.inputs.is_some(),
            is_encrypted: self.encrypted_since.is_some_and(|since| {
                self.routers.values().all(|router| !router.may_serve() || router.confirmed() >= since)
            }),
            automatic: self.automatic.clone(),
            arriving: self.arriving.keys().cloned().collect(),
            certificates: OnceLock::new(),
            now,
            http_port: self.config.http_port,
            https_port: self.config.https_port,
        }
    }
}

impl EdgeStatus {
    /// Whether a proxy does not serve yet, although nothing is wrong with it.
    pub(crate) fn has_starting_proxy(&self) -> bool {
        self.sites.iter().any(|site| !site.serving && site.problem.is_none())
    }

    /// The secrets that routes name for their certificates.
    pub(super) fn secrets(&self) -> impl Iterator<Item = &String> {
        self.routes.routes.iter().flat_map(|route| route.certificates.values())
    }

    /// When the certificate in each secret expires, in Unix seconds. One that cannot be used counts as expired.
    pub(crate) fn expiries(&self) -> BTreeMap<&String, i64> {
        let broken = self.inputs.problems.keys().chain(self.sites.iter().flat_map(|site| &site.rejected));
        let read = self.inputs.certificates.iter().map(|(secret, it)| (secret, it.expires_s));
        read.chain(broken.map(|secret| (secret, 0))).chain(self.automatic_expiries()).collect()
    }

    pub(super) fn is_rejected(&self, secret: &str) -> bool {
        self.sites.iter().any(|site| site.rejected.contains(secret))
    }

    /// What is wrong with a secret, or with its certificate for `host`.
    pub(super) fn secret_problem(&self, secret: &str, host: Option<&str>) -> Option<String> {
        let problem = match self.inputs.problems.get(secret) {
            Some(problem) => problem.clone(),
            None if self.is_rejected(secret) => {
                "was rejected by HAProxy: its key must match, be strong enough, and have no passphrase"
                    .to_owned()
            }
            None => self.inputs.certificates.get(secret)?.problem(host?, self.now)?,
        };
        Some(format!("the certificate {secret} {problem}"))
    }

    fn certificate_problem(&self, route: &Route, host: &str) -> Option<String> {
        match route.certificates.get(host) {
            Some(own) => self.secret_problem(own, Some(host)),
            // A service with the default certificate may not use HTTPS at all.
            None => (self.automatic_problem(host))
                .or_else(|| self.secret_problem(self.inputs.options.default_certificate.as_ref()?, None)),
        }
    }

    /// The routes of a service: the index of its port, the route, and whether that has a server.
    fn routes(&self, id: &PathId) -> impl Iterator<Item = (usize, &Route, bool)> {
        let ports = self.routes.services.get(id).into_iter().flatten();
        ports.map(|(index, at)| (*index, &self.routes.routes[*at], self.has_servers.get(*at) == Some(&true)))
    }

    /// The ports at which a route is reached, each with its protocol and virtual host.
    fn listeners<'a>(&self, route: &'a Route) -> Vec<(u16, &'static str, &'a str)> {
        let mut hosts: Vec<&str> = route.matches.iter().map(|(host, _)| host.as_str()).collect();
        hosts.dedup();
        let web = hosts
            .into_iter()
            .flat_map(|host| [(self.http_port, "http", host), (self.https_port, "https", host)]);
        let protocol = if route.mode() == Mode::Http { "http" } else { "tcp" };
        let own = route
            .ports
            .iter()
            .filter(|port| matches!(port, 80 | 443) || ![self.http_port, self.https_port].contains(port));
        web.chain(own.map(|port| (*port, protocol, "")))
            .chain(route.udp_ports.iter().map(|port| (*port, "udp", "")))
            .collect()
    }

    /// Where each port of a service is reached by number: at the one that it publishes, or else at its service port.
    pub(crate) fn ports(&self, spec: &Spec) -> Vec<PortStatus> {
        let published = BTreeMap::from_iter(spec.published());
        let status = |(index, port): (usize, &proffer_marathon::Port<'_>)| {
            let protocol = if port.protocol.tcp() { "tcp" } else { "udp" };
            let own = self
                .routes(spec.id())
                .filter(|(of, ..)| *of == index)
                .flat_map(|(_, route, _)| self.listeners(route));
            let mut numbers =
                Vec::from_iter(own.filter(|(.., host)| host.is_empty()).map(|(number, ..)| number));
            numbers.sort_by_key(|number| published.get(&index).is_none_or(|it| it.number != *number));
            let serving = self.sites.iter().filter(|site| site.serving && site.is_current);
            let addresses = |number: u16| {
                let open = serving.clone().filter(|site| site.closure(number, protocol).is_none());
                Vec::from_iter(open.filter_map(|site| {
                    Some(std::net::SocketAddr::new(site.address.parse().ok()?, number).to_string())
                }))
            };
            let is_disabled = self
                .routes
                .warnings
                .get(spec.id())
                .into_iter()
                .flatten()
                .any(|it| it.path.starts_with(&format!("/labels/HAPROXY_{index}_")))
                && self.routes(spec.id()).all(|(of, ..)| of != index);
            let open = numbers.iter().copied().find(|number| !addresses(*number).is_empty());
            let pending = !numbers.is_empty()
                && self.sites.iter().any(|site| !site.is_current && site.problem.is_none());
            PortStatus {
                service: spec.id().to_string(),
                container_port: port.container_port,
                protocol: protocol.into(),
                edge_port: open.or_else(|| numbers.first().copied()).unwrap_or(port.service_port),
                loopback: false,
                direct: false,
                addresses: open.map(addresses).unwrap_or_default(),
                pending,
                refused: open.is_none()
                    && !pending
                    && (is_disabled || (!numbers.is_empty() && serving.clone().next().is_some())),
            }
        };
        spec.ports().iter().enumerate().map(status).collect()
    }

    /// Where a service is reached through the edge proxy. Their names are `edge-` and the index of the port.
    pub fn endpoints(&self, id: &PathId) -> Vec<Endpoint> {
        let mut endpoints = Vec::new();
        for (index, route, has_servers) in self.routes(id) {
            for (port, protocol, host) in self.listeners(route) {
                endpoints.extend(self.sites.iter().map(|site| Endpoint {
                    name: format!("edge-{index}"),
                    address: site.address.clone(),
                    port,
                    dns: host.to_owned(),
                    healthy: has_servers && site.serving && site.closure(port, protocol).is_none(),
                    protocol: protocol.to_owned(),
                    task: None,
                }));
            }
        }
        endpoints
    }

    /// The wrong labels and the conflicts that the changed services would have if `tree` were deployed, and the error if a new
    /// one comes with the loss of a route that is serving.
    pub(crate) fn preview(
        &self,
        tree: &Tree,
        desired: &Desired,
        actual: &Actual,
    ) -> (Vec<String>, Option<String>) {
        let changed = tree.changed_since(desired.tree());
        if !changed.iter().filter_map(|id| tree.get(id)).any(|service| has_labels(&service.spec)) {
            return Default::default();
        }
        let services = tree.services().values().map(Arc::as_ref);
        let routes = Routes::resolve(services, &earlier_in_use(desired, actual), &self.routes.claims);
        let own = routes.warnings.iter().filter(|(id, _)| changed.contains(*id));
        let outage = own.clone().find_map(|(id, all)| {
            let new = Vec::from_iter(
                routes.services.get(id).into_iter().flatten().map(|(_, at)| &routes.routes[*at]),
            );
            let is_kept = |old: &Route| {
                old.matches.iter().all(|it| new.iter().any(|route| route.matches.contains(it)))
                    && old.ports.iter().all(|it| new.iter().any(|route| route.ports.contains(it)))
            };
            self.routes(id).find(|(_, route, has_servers)| *has_servers && !is_kept(route))?;
            // Leaving the group is the usual way to withdraw a service.
            let mut causes = all.iter().filter(|it| it.message != NOT_SELECTED);
            let cause =
                causes.find(|it| self.routes.warnings.get(id).is_none_or(|known| !known.contains(it)))?;
            Some(format!(
                "{id} would lose a route that is serving ({cause}): correct the label, or use --force"
            ))
        });
        (
            own.flat_map(|(id, all)| all.iter().map(move |warning| format!("{id}: {warning}"))).collect(),
            outage,
        )
    }

    /// Each proxy that has a fault: its host, whether it serves, and the fault.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (&str, bool, String)> {
        self.sites.iter().filter(|site| !site.is_closed && !self.routes.routes.is_empty()).filter_map(
            |site| {
                let closed = site.closed_ports.iter().chain(site.closed_udp_ports.iter().flatten()).next();
                let closed = closed.map(|(port, why)| format!("it cannot listen on port {port}: {why}"));
                Some((site.host.as_str(), site.serving, site.problem.clone().or(closed)?))
            },
        )
    }

    /// What keeps the edge proxy from serving a service as its labels ask.
    pub fn problems(&self, id: &PathId) -> Vec<String> {
        let warnings = self.routes.warnings.get(id).into_iter().flatten();
        let mut problems: Vec<String> = warnings.map(ToString::to_string).collect();
        if !self.routes.services.contains_key(id) {
            return problems;
        }
        if self.sites.is_empty() {
            problems.push(
                "no agent runs the edge proxy: add one with `proffer join --edge` or `proffer join --public`"
                    .to_owned(),
            );
        }
        let hosts = self
            .routes(id)
            .flat_map(|(_, route, _)| route.matches.iter().map(move |(host, _)| (route, host)));
        problems.extend(BTreeSet::from_iter(
            hosts.filter_map(|(route, host)| self.certificate_problem(route, host)),
        ));
        let listeners = self.routes(id).flat_map(|(_, route, _)| self.listeners(route));
        let ports = BTreeSet::from_iter(listeners.map(|(port, protocol, _)| (port, protocol)));
        for site @ Site { host, problem, .. } in &self.sites {
            problems.extend(problem.iter().map(|problem| format!("edge proxy on {host}: {problem}")));
            let closed =
                ports.iter().filter_map(|(port, protocol)| Some((port, site.closure(*port, protocol)?)));
            problems.extend(
                closed
                    .map(|(port, why)| format!("edge proxy on {host}: cannot listen on port {port}: {why}")),
            );
        }
        problems
    }
}

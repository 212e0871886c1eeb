//! The edge proxy's addresses and problems, for each service.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::router::{Mode, Route, Routes, has_labels};
use proffer_deployments::{Actual, Desired};
use proffer_marathon::status::Endpoint;
use proffer_marathon::{PathId, Tree};
use proffer_types::{TaskState, features};

use super::{CONFIRM_MS, Edge, earlier_in_use, launch};

/// The edge proxy on one public agent.
#[derive(Clone, Debug, Default)]
struct Site {
    host: String,
    address: String,
    serving: bool,
    problem: Option<String>,
    closed_ports: BTreeMap<u16, String>,
}

/// The state of the edge proxy at one moment.
#[derive(Clone, Debug, Default)]
pub struct EdgeStatus {
    routes: Arc<Routes>,
    /// For each route, whether it has a server.
    has_servers: Vec<bool>,
    sites: Vec<Site>,
    http_port: u16,
    https_port: u16,
}

impl Edge {
    pub(crate) fn status(&self, actual: &Actual, now: u64) -> EdgeStatus {
        let public = actual.agents().filter(|agent| agent.is_public());
        let sites = public.map(|agent| {
            let (router, attempts) = (self.routers.get(&agent.id), self.attempts.get(&agent.id));
            let report = router
                .filter(|router| router.state == TaskState::Running)
                .and_then(|router| router.report.as_ref());
            let is_late = attempts
                .and_then(|attempts| attempts.wanted_ms)
                .is_some_and(|since| now >= since + CONFIRM_MS);
            let has_secrets = agent.features.as_ref().is_none_or(|has| has.contains(features::MOUNTS));
            let problem = match report {
                _ if agent.unreachable => Some("the agent is unreachable".to_owned()),
                Some(report)
                    if report.problem.is_none() && self.config.certificate.is_some() && !has_secrets =>
                {
                    Some(
                        "HTTPS uses a self-signed certificate: secrets need an agent with isolation linux"
                            .to_owned(),
                    )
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
                address: agent.address.clone(),
                serving: report.is_some_and(|report| report.serving),
                problem,
                closed_ports: report.map(|report| report.closed_ports.clone()).unwrap_or_default(),
            }
        });
        EdgeStatus {
            routes: Arc::clone(&self.routes),
            has_servers: self.table.routes.iter().map(|route| !route.servers.is_empty()).collect(),
            sites: sites.collect(),
            http_port: self.config.http_port,
            https_port: self.config.https_port,
        }
    }
}

impl EdgeStatus {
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
        web.chain(route.ports.iter().map(|port| (*port, protocol, ""))).collect()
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
                    healthy: has_servers && site.serving && !site.closed_ports.contains_key(&port),
                    protocol: protocol.to_owned(),
                    task: None,
                }));
            }
        }
        endpoints
    }

    /// The wrong labels and the conflicts that the changed services would have if `tree` were deployed.
    pub(crate) fn warnings_for(&self, tree: &Tree, desired: &Desired, actual: &Actual) -> Vec<String> {
        let changed = tree.changed_since(desired.tree());
        if !changed.iter().filter_map(|id| tree.get(id)).any(|service| has_labels(&service.spec)) {
            return Vec::new();
        }
        let services = tree.services().values().map(Arc::as_ref);
        let routes = Routes::resolve(services, &earlier_in_use(desired, actual), &self.routes.claims);
        let own = routes.warnings.iter().filter(|(id, _)| changed.contains(*id));
        own.flat_map(|(id, all)| all.iter().map(move |warning| format!("{id}: {warning}"))).collect()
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
                "the edge proxy runs on public agents, and the cluster has none: add one with `proffer join --public`, \
                 or start `proffer dev` with `--public-agents 1`"
                    .to_owned(),
            );
        }
        let ports: Vec<u16> =
            self.routes(id).flat_map(|(_, route, _)| self.listeners(route)).map(|(port, ..)| port).collect();
        for Site { host, problem, closed_ports, .. } in &self.sites {
            problems.extend(problem.iter().map(|problem| format!("edge proxy on {host}: {problem}")));
            let closed = closed_ports.iter().filter(|(port, _)| ports.contains(port));
            problems.extend(
                closed
                    .map(|(port, why)| format!("edge proxy on {host}: cannot listen on port {port}: {why}")),
            );
        }
        problems
    }
}

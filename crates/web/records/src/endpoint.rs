//! Where tasks are reached.

use proffer_types::{CellTag, discovery};
use proffer_wire::rows::EndpointRow;
use serde::Serialize;
use utoipa::ToSchema;

use crate::optional;

/// Where one port of a task is reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Endpoint {
    /// The port's name.
    pub name: Option<String>,
    /// The agent's advertised address, or its host name if it has none.
    pub address: String,
    pub port: u16,
    /// `tcp`, `udp` or `tcp,udp`.
    pub protocol: &'static str,
    /// The task's main DNS name.
    pub dns: Option<String>,
    /// Whether the task is running, has no kill order, and passes its checks.
    pub healthy: bool,
    /// Its virtual addresses, as `HOST:PORT`.
    pub vips: Vec<String>,
}

impl From<&discovery::Endpoint> for Endpoint {
    fn from(endpoint: &discovery::Endpoint) -> Self {
        Self {
            name: optional(&endpoint.name),
            address: endpoint.address.clone(),
            port: endpoint.port,
            protocol: endpoint.protocol.name(),
            dns: optional(&endpoint.dns),
            healthy: endpoint.healthy,
            vips: endpoint.vips.clone(),
        }
    }
}

impl Endpoint {
    /// `ADDRESS:PORT`, with brackets around an IPv6 address.
    pub fn authority(&self) -> String {
        let Self { address, port, .. } = self;
        if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
    }

    /// One line, such as `http 10.0.0.4:31000/tcp, VIP web.marathon.l4lb.thisdcos.directory:80`.
    pub fn line(&self) -> String {
        let name = self.name.as_ref().map(|name| format!("{name} ")).unwrap_or_default();
        let vips: Vec<String> = self.vips.iter().map(|vip| format!(", VIP {vip}")).collect();
        format!("{name}{}/{}{}", self.authority(), self.protocol, vips.concat())
    }
}

/// An endpoint with its task.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct TaskEndpoint {
    pub task_id: String,
    pub framework_id: String,
    pub agent_id: String,
    pub role: String,
    pub endpoint: Endpoint,
}

impl TaskEndpoint {
    pub fn new(row: EndpointRow, cell: CellTag) -> Self {
        Self {
            framework_id: row.framework.text(cell),
            agent_id: row.agent.text(cell),
            endpoint: Endpoint::from(&row.endpoint),
            task_id: row.task_id,
            role: row.role,
        }
    }
}

//! The pages of services: their list, one service, and the editor of definitions.

mod detail;
mod editor;
mod links;
mod list;
mod package;

use proffer_marathon::status::{Changed, Service, ServiceDetail, Status, VersionInfo};

use crate::data::{Output, Pages};
use crate::format::count;
use crate::meter::Meter;

pub use detail::{service, service_notice};
pub use editor::service_editor;
pub use links::service_url;
pub use list::services;
pub use package::package;

/// The address of the editor.
pub const EDITOR: &str = "/ui/service-editor";

/// `/ui/services`.
#[derive(Clone, Debug, Default)]
pub struct Services {
    /// The rows of this page.
    pub services: Vec<Service>,
    /// The installed packages, some of which are among those rows.
    pub packages: Vec<proffer_plans::records::Summary>,
    pub page: Pages,
    /// How many services have each status, before the filter.
    pub statuses: Vec<(Status, u64)>,
    /// The filter.
    pub q: String,
    /// Why the services cannot be read; empty if they can.
    pub problem: String,
}

/// `/ui/services/ID`.
#[derive(Clone, Debug, Default)]
pub struct ServicePage {
    pub detail: ServiceDetail,
    /// The newest first.
    pub versions: Vec<VersionInfo>,
    /// The task whose output is shown; empty if the service has none.
    pub output_of: String,
    pub output: Output,
}

/// The editor, before or after its text was submitted.
#[derive(Clone, Debug, Default)]
pub struct ServiceEditor {
    /// The service that is edited; empty for a new one.
    pub service: String,
    pub text: String,
    /// Why the text was not accepted; empty if it was, or has not been submitted.
    pub error: String,
    /// The path of each invalid field, and what is wrong with it.
    pub fields: Vec<(String, String)>,
    /// Whether the change conflicts with a running deployment.
    pub is_locked: bool,
    /// The result, if the text was accepted.
    pub changed: Option<Changed>,
}

/// The healthy instances of a service as a bar, and as `4 of 6`.
fn instances(service: &Service) -> (Meter, String) {
    let [healthy, unhealthy, wanted] = [service.healthy, service.unhealthy, service.instances].map(u64::from);
    let text = format!("{} of {}", count(healthy), count(wanted));
    let label = format!("{text} instances {}", if service.has_health_checks { "healthy" } else { "running" });
    (Meter::new(label, wanted.max(healthy + unhealthy), &[("u", healthy), ("fb", unhealthy)]), text)
}

//! FrameworkInfo.

use std::collections::BTreeSet;

use proffer_mesos_wire::v1::capability::Type as Capability;
use proffer_mesos_wire::v1::{self, scheduler};
use proffer_types::limits::FAILOVER_TIMEOUT_MAX_MS;
use proffer_types::{CellTag, Framework, Role};
use proffer_wire::common::v1 as pb;

use super::constraints::Constraints;
use super::{BadField, bad, display_name, from_label, ids, label_list, label_map, seconds_to_ms, to_label};

/// The label with the FrameworkInfo as it was sent, in JSON.
const INFO: &str = "mesos.framework";

/// What a SUBSCRIBE or UPDATE_FRAMEWORK asks for.
pub(crate) struct Profile {
    pub(crate) info: v1::FrameworkInfo,
    /// May be empty.
    pub(crate) roles: BTreeSet<Role>,
    pub(crate) suppressed: BTreeSet<Role>,
    pub(crate) constraints: Constraints,
}

impl Profile {
    pub(crate) fn new(request: scheduler::Subscribe) -> Result<Self, BadField> {
        let info = request.framework_info;
        let (path, names) = match info.has(Capability::MultiRole) {
            true if info.role.is_some() => {
                return Err(bad("framework_info.role", "must not be set with the capability MULTI_ROLE"));
            }
            true => ("framework_info.roles", info.roles.clone()),
            false if !info.roles.is_empty() => {
                return Err(bad("framework_info.roles", "requires the capability MULTI_ROLE"));
            }
            false => ("framework_info.role", vec![info.role().to_owned()]),
        };
        let roles = parse_roles(&names).map_err(|why| bad(path, why))?;
        if roles.len() < names.len() {
            return Err(bad(path, "contains a duplicate"));
        }
        let suppressed =
            parse_roles(&request.suppressed_roles).map_err(|why| bad("suppressed_roles", why))?;
        if let Some(role) = suppressed.difference(&roles).next() {
            return Err(bad("suppressed_roles", format!("`{role}` is not a role of the framework")));
        }
        let constraints = Constraints::new(&request.offer_constraints.unwrap_or_default(), &info, &roles)?;
        Ok(Self { info, roles, suppressed, constraints })
    }

    /// proffer requires a role. A framework without any is suppressed in `*`.
    pub(crate) fn suppressed_roles(&self) -> Vec<Role> {
        if self.roles.is_empty() { vec![Role::star()] } else { self.suppressed.iter().cloned().collect() }
    }

    /// `user` is that of the existing record, which cannot change. For a new framework it is empty, because each task names
    /// its user: a Docker image's own user must not be overridden.
    pub(crate) fn to_native(&self, user: &str, alias: Option<&str>) -> pb::FrameworkInfo {
        let mut labels = label_map(self.info.labels.as_ref());
        labels.insert(INFO.to_owned(), to_label(&v1::FrameworkInfo { id: None, ..self.info.clone() }));
        labels.extend(alias.map(|alias| (ids::ALIAS.to_owned(), alias.to_owned())));
        let mut roles: Vec<String> = self.roles.iter().map(Role::to_string).collect();
        roles.extend(self.roles.is_empty().then(|| Role::star().to_string()));
        pb::FrameworkInfo {
            name: display_name(&self.info.name),
            user: user.to_owned(),
            roles,
            failover_timeout_ms: seconds_to_ms(self.info.failover_timeout()).min(FAILOVER_TIMEOUT_MAX_MS),
            hostname: display_name(self.info.hostname()),
            labels,
            revocable: self.info.has(Capability::RevocableResources),
            ends_with_tasks: false,
        }
    }
}

pub(crate) fn parse_roles(names: &[String]) -> Result<BTreeSet<Role>, String> {
    let parse = |name: &String| Role::new(name).map_err(|why| format!("`{}` {why}", display_name(name)));
    names.iter().map(parse).collect()
}

/// What a framework sent, if it subscribed through this API.
pub(crate) fn stored(framework: &Framework) -> Option<v1::FrameworkInfo> {
    from_label(framework.info.labels.get(INFO))
}

/// Describes any framework, also one that uses gRPC.
pub(crate) fn to_mesos(framework: &Framework, cell: CellTag) -> v1::FrameworkInfo {
    let info = &framework.info;
    let native = || v1::FrameworkInfo {
        user: info.user.clone(),
        name: info.name.clone(),
        failover_timeout: Some(info.failover_timeout_ms as f64 / 1e3),
        checkpoint: Some(true),
        roles: info.roles.iter().map(Role::to_string).collect(),
        hostname: Some(info.hostname.clone()),
        capabilities: [Capability::MultiRole, Capability::PartitionAware]
            .map(|capability| v1::Capability { r#type: Some(capability.into()) })
            .into(),
        labels: label_list(&info.labels),
        ..Default::default()
    };
    v1::FrameworkInfo {
        id: Some(ids::framework_text(framework, cell).into()),
        ..stored(framework).unwrap_or_else(native)
    }
}

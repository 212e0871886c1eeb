//! Operations on reservations and volumes, and the validation of all operations.

use std::collections::BTreeMap;

use proffer_mesos_wire::v1::{self, operation::Type};
use proffer_types::command::Operation;
use proffer_types::resources::ScalarKind;
use proffer_types::volume::Labels;
use proffer_types::{Resources, Role};
use proffer_wire::common::v1::{self as pb, conversion};
use proffer_wire::scheduler::v1 as native;
use proffer_wire::{Malformed, from_proto, to_proto};

use super::{BadField, bad, resources, unsupported};

/// For a part of a path in proffer's messages, the Mesos field that it came from. The first match counts.
const ORIGINS: [(&str, &str); 26] = [
    (".executor_id", "executor.executor_id"),
    (".downloads", "command.uris"),
    (".secret_env", "command.environment"),
    (".env", "command.environment"),
    (".health_check", "health_check"),
    (".readiness_check", "check"),
    (".argv", "command"),
    (".user", "command.user"),
    (".persistent", "resources.disk.volume"),
    (".resources", "resources"),
    ("volumes", "container.volumes"),
    (".secrets", "container.volumes"),
    (".image", "container.image"),
    (".pull_secret", "container.image"),
    (".ports", "container.port_mappings"),
    (".rlimits", "container.rlimit_info"),
    (".hostname", "container.hostname"),
    (".run_options", "container.docker.parameters"),
    (".pids_max", "container.docker.parameters"),
    (".container", "container"),
    (".burst", "limits"),
    (".kill_grace_ms", "kill_policy"),
    (".max_completion_ms", "max_completion_time"),
    (".data", "data"),
    (".task_id", "task_id"),
    ("convert", "resources"),
];

/// Applies the rules that hold for a gRPC Accept.
pub(crate) fn validate(operation: native::operation::Operation) -> Result<Operation, BadField> {
    from_proto::accept_operation(native::Operation { operation: Some(operation) }).map_err(|malformed| {
        let (path, why) = match malformed {
            Malformed::Unsupported { path, what } => (path, what),
            Malformed::Invalid { fields, .. } => {
                fields.into_iter().next().map(|field| (field.path, field.reason)).unwrap_or_default()
            }
        };
        let origin = ORIGINS.iter().find(|(part, _)| path.contains(part));
        bad(
            origin.map_or_else(
                || if path.contains("members") { "task_group" } else { "task" },
                |origin| origin.1,
            ),
            why,
        )
    })
}

/// Converts an operation that launches nothing. `role` is that of the offers.
pub(crate) fn conversions(given: &v1::Operation, role: &Role) -> Result<Vec<Operation>, BadField> {
    use conversion::Conversion as Native;
    let missing = || bad("operations", "the field for the operation's type is missing");
    let list = match given.r#type() {
        Type::Reserve => reserve(given.reserve.as_ref().ok_or_else(missing)?, role)?,
        Type::Unreserve => {
            let list = &given.unreserve.as_ref().ok_or_else(missing)?.resources;
            if list.iter().any(|resource| !matches!(resources::volume(resource), Ok(None))) {
                return Err(bad("unreserve.resources", "destroy a persistent volume before unreserving it"));
            }
            let resources = to_proto::resources(&resources::from_mesos(list)?);
            vec![Native::Unreserve(conversion::Unreserve { resources })]
        }
        Type::Create => {
            given.create.as_ref().ok_or_else(missing)?.volumes.iter().map(create).collect::<Result<_, _>>()?
        }
        Type::Destroy => {
            let destroy =
                |of| Ok(Native::Destroy(conversion::Destroy { name: volume(of)?.name.to_string() }));
            given
                .destroy
                .as_ref()
                .ok_or_else(missing)?
                .volumes
                .iter()
                .map(destroy)
                .collect::<Result<_, _>>()?
        }
        Type::GrowVolume => {
            let grow = given.grow_volume.as_ref().ok_or_else(missing)?;
            let bytes = bytes(&grow.volume)? + bytes(&grow.addition)?;
            vec![Native::Grow(conversion::Grow { name: volume(&grow.volume)?.name.to_string(), bytes })]
        }
        Type::ShrinkVolume => return Err(bad("shrink_volume", "not supported")),
        Type::CreateDisk => return Err(bad("create_disk", "not supported")),
        Type::DestroyDisk => return Err(bad("destroy_disk", "not supported")),
        Type::Unknown => return Err(bad("operations.type", "is missing or unknown")),
        Type::Launch | Type::LaunchGroup => return Err(missing()),
    };
    let convert =
        |one| validate(native::operation::Operation::Convert(pb::Conversion { conversion: Some(one) }));
    list.into_iter().map(convert).collect()
}

/// Mesos names the result of a reservation. proffer names what is reserved, with one set of labels at a time.
fn reserve(given: &v1::operation::Reserve, role: &Role) -> Result<Vec<conversion::Conversion>, BadField> {
    unsupported([(!given.source.is_empty(), "reserve.source")])?;
    let mut by_labels: BTreeMap<Labels, Resources> = BTreeMap::new();
    for entry in resources::from_mesos(&given.resources)?.entries() {
        let from = entry.attribution.unreserve().filter(|_| entry.attribution.role() == Some(role));
        let why = || format!("must have a dynamic reservation for `{role}`, the role of the offers");
        let from =
            Resources::of(from.ok_or_else(|| bad("reserve.resources", why()))?, entry.quantities.clone());
        let sum = by_labels.entry(entry.attribution.labels().cloned().unwrap_or_default()).or_default();
        sum.add(&from).map_err(|why| bad("reserve.resources", why))?;
    }
    let convert = |(labels, from)| conversion::Reserve { resources: to_proto::resources(&from), labels };
    Ok(by_labels.into_iter().map(convert).map(conversion::Conversion::Reserve).collect())
}

fn create(given: &v1::Resource) -> Result<conversion::Conversion, BadField> {
    let resources::Volume { name, labels, .. } = volume(given)?;
    let space = Resources::of(resources::attribution(given)?.into(), resources::quantities(given)?);
    let volume = pb::NewVolume {
        name: name.to_string(),
        bytes: bytes(given)?,
        shared: given.shared.is_some(),
        labels,
    };
    let from = to_proto::resources(&space).pop().and_then(|space| space.attribution);
    Ok(conversion::Conversion::Create(conversion::Create { volume: Some(volume), from }))
}

fn volume(given: &v1::Resource) -> Result<resources::Volume, BadField> {
    resources::volume(given)?.ok_or_else(|| bad("resources.disk.persistence", "is required"))
}

fn bytes(given: &v1::Resource) -> Result<u64, BadField> {
    Ok(resources::quantities(given)?.scalar(ScalarKind::Disk))
}

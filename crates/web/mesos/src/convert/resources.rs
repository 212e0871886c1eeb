//! Resources, with reservations and volumes, and attributes.

use proffer_mesos_wire::v1::reservation_info::Type as Reservation;
use proffer_mesos_wire::v1::{self, ValueType, disk_source};
use proffer_queries::seen::Seen;
use proffer_types::resources::{AMOUNT_MAX, AttributionParts, Custom, Disk, DiskKind, ScalarKind};
use proffer_types::volume::{Labels, check_component};
use proffer_types::{
    AgentInfo, AttributeValue, Attribution, Quantities, Ranges, Resources, Role, VolumeName,
};

use super::{BadField, bad, ids, label_list, label_map, unsupported};

/// Labels of reservations and volumes, for what clients expect back in offers.
const PRINCIPAL: &str = "mesos.principal";
const VOLUME_ID: &str = "mesos.id";
const CONTAINER_PATH: &str = "mesos.container_path";

/// How resources are written.
#[derive(Clone, Copy, Default)]
pub(crate) struct Format<'a> {
    /// The role for `allocation_info`.
    pub(crate) role: Option<&'a Role>,
    /// Whether reservations are a list, as with the capability RESERVATION_REFINEMENT.
    pub(crate) refined: bool,
    /// Has the labels of volumes.
    pub(crate) seen: Option<&'a Seen>,
}

fn is_bytes(name: &str) -> bool {
    matches!(name, "mem" | "disk")
}

/// Sizes are rounded down in both directions, so that a request for all that was offered fits.
pub(crate) fn scalar_to_mesos(name: &str, amount: u64) -> f64 {
    let milli = if is_bytes(name) { (u128::from(amount) * 1_000) >> 20 } else { amount.into() };
    milli as f64 / 1e3
}

pub(crate) fn scalar_from_mesos(name: &str, value: f64) -> Option<u64> {
    let milli = (0.0..=1e15).contains(&value).then(|| (value * 1e3).round() as u128)?;
    let amount = if is_bytes(name) { (milli << 20) / 1_000 } else { milli };
    u64::try_from(amount).ok().filter(|amount| *amount <= AMOUNT_MAX)
}

pub(crate) fn to_mesos(resources: &Resources, format: Format<'_>) -> Vec<v1::Resource> {
    let mut list = Vec::new();
    for entry in resources.entries() {
        let template = template(&entry.attribution, format);
        let named = |name: &str, kind: ValueType| v1::Resource {
            name: name.into(),
            r#type: kind.into(),
            ..template.clone()
        };
        let ranges = |name: &str, ranges: &Ranges| {
            let range = ranges.iter().map(|(begin, end)| v1::Range { begin, end }).collect();
            v1::Resource { ranges: Some(v1::Ranges { range }), ..named(name, ValueType::Ranges) }
        };
        let (quantities, custom) = (&entry.quantities, entry.quantities.custom());
        let known = ScalarKind::ALL.into_iter().map(|kind| (kind.name(), quantities.scalar(kind)));
        let others =
            custom.iter().flat_map(|custom| &custom.scalars).map(|(name, amount)| (name.as_str(), *amount));
        for (name, amount) in known.map(|(name, amount)| (name as &str, amount)).chain(others) {
            let value = scalar_to_mesos(name, amount);
            if value > 0.0 {
                list.push(v1::Resource {
                    scalar: Some(v1::Scalar { value }),
                    ..named(name, ValueType::Scalar)
                });
            }
        }
        if !quantities.ports().is_empty() {
            list.push(ranges("ports", quantities.ports()));
        }
        let Some(custom) = custom else { continue };
        list.extend(custom.ranges.iter().map(|(name, of)| ranges(name, of)));
        for (name, items) in &custom.sets {
            let set = Some(v1::Set { item: items.iter().cloned().collect() });
            list.push(v1::Resource { set, ..named(name, ValueType::Set) });
        }
    }
    list
}

/// A resource without name and value.
fn template(attribution: &Attribution, format: Format<'_>) -> v1::Resource {
    let mut resource = v1::Resource {
        allocation_info: format.role.map(|role| v1::AllocationInfo { role: Some(role.to_string()) }),
        role: (!format.refined).then(|| attribution.role().map_or("*", Role::as_str).to_owned()),
        ..Default::default()
    };
    let Some(parts) = attribution.parts() else { return resource };
    let dynamic = |labels: &Labels| v1::ReservationInfo {
        principal: labels.get(PRINCIPAL).cloned(),
        labels: label_list(labels),
        ..Default::default()
    };
    if format.refined {
        let fixed = parts.reservation.len().saturating_sub(parts.dynamic.len());
        for (index, role) in parts.reservation.iter().enumerate() {
            let labels = index.checked_sub(fixed).and_then(|index| parts.dynamic.get(index));
            let kind = if labels.is_some() { Reservation::Dynamic } else { Reservation::Static };
            let (role, r#type) = (Some(role.to_string()), Some(kind.into()));
            resource.reservations.push(v1::ReservationInfo {
                role,
                r#type,
                ..labels.map(dynamic).unwrap_or_default()
            });
        }
    } else {
        resource.reservation = parts.dynamic.last().map(dynamic);
    }
    resource.revocable = parts.revocable.then_some(v1::Present {});
    resource.shared = parts.shared.then_some(v1::Present {});
    if let Some(disk) = &parts.disk {
        let path = Some(disk_source::Root { root: Some(disk.id.clone()) });
        let source = v1::DiskSource { r#type: disk_source::Type::Path.into(), path, ..Default::default() };
        resource.disk.get_or_insert_default().source = Some(source);
    }
    if let Some(name) = attribution.volume_name() {
        let volume = format.seen.and_then(|seen| seen.volume(&name));
        let label = |key| volume.and_then(|volume| volume.info.labels.get(key)).cloned();
        let or_name = |key| label(key).unwrap_or_else(|| name.name().to_owned());
        let disk = resource.disk.get_or_insert_default();
        disk.persistence = Some(v1::Persistence { id: or_name(VOLUME_ID), principal: label(PRINCIPAL) });
        let (container_path, mode) = (or_name(CONTAINER_PATH), v1::volume::Mode::Rw.into());
        disk.volume = Some(v1::Volume { container_path, mode, ..Default::default() });
    }
    resource
}

/// The reservations and the disk of a resource. A persistent volume is described by [`volume`].
pub(crate) fn attribution(given: &v1::Resource) -> Result<AttributionParts, BadField> {
    unsupported([(given.provider_id.is_some(), "resources.provider_id")])?;
    let mut parts = AttributionParts { revocable: given.revocable.is_some(), ..Default::default() };
    let mut push = |role: &str, dynamic: Option<&v1::ReservationInfo>| {
        parts.reservation.push(Role::new(role).map_err(|why| bad("resources.role", why))?);
        match dynamic {
            Some(info) => parts.dynamic.push(reservation_labels(info)?),
            None if !parts.dynamic.is_empty() => {
                return Err(bad("resources.reservations", "only the first can be static"));
            }
            None => {}
        }
        Ok(())
    };
    for info in &given.reservations {
        push(info.role(), Some(info).filter(|info| info.r#type() != Reservation::Static))?;
    }
    if given.reservations.is_empty() && given.role() != "*" {
        push(given.role(), given.reservation.as_ref())?;
    }
    if let Some(source) = given.disk.as_ref().and_then(|disk| disk.source.as_ref()) {
        let root = source.path.as_ref().and_then(|path| path.root.clone());
        let id =
            root.ok_or_else(|| bad("resources.disk.source", "only PATH disks with a `root` are supported"))?;
        parts.disk = Some(Disk { kind: DiskKind::Path, id });
    }
    Ok(parts)
}

fn reservation_labels(info: &v1::ReservationInfo) -> Result<Labels, BadField> {
    let mut labels = label_map(info.labels.as_ref());
    if labels.len() < info.labels.as_ref().map_or(0, |given| given.labels.len()) {
        let why = "keys must be unique, have 1 to 255 bytes and not start with `mesos.`";
        return Err(bad("resources.reservation.labels", why));
    }
    labels.extend(info.principal.clone().map(|principal| (PRINCIPAL.to_owned(), principal)));
    Ok(labels)
}

/// Empty for 0, an empty range or an empty set.
pub(crate) fn quantities(given: &v1::Resource) -> Result<Quantities, BadField> {
    let name = given.name.as_str();
    let invalid =
        |why: &dyn std::fmt::Display| bad("resources", format!("{}: {why}", super::display_name(name)));
    let (known, mut custom) =
        (ScalarKind::ALL.into_iter().position(|kind| kind.name() == name), Custom::default());
    match (given.r#type(), &given.scalar, &given.ranges, &given.set) {
        (ValueType::Scalar, Some(scalar), ..) if name != "ports" => {
            let amount =
                scalar_from_mesos(name, scalar.value).ok_or_else(|| invalid(&"is negative or too large"))?;
            if let Some(index) = known {
                let [cpus, mem, disk, gpus] =
                    std::array::from_fn(|kind| if kind == index { amount } else { 0 });
                return Ok(Quantities::scalars(cpus, mem, disk, gpus));
            }
            custom.scalars.extend((amount > 0).then(|| (name.to_owned(), amount)));
        }
        (ValueType::Ranges, _, ranges, _) if known.is_none() => {
            let bounds = ranges.iter().flat_map(|ranges| &ranges.range).map(|range| (range.begin, range.end));
            if bounds.clone().any(|(_, end)| end > if name == "ports" { u16::MAX.into() } else { AMOUNT_MAX })
            {
                return Err(invalid(&"a range ends too high"));
            }
            let ranges = Ranges::new(name, bounds).map_err(|why| invalid(&why))?;
            if name == "ports" {
                return Ok(Quantities::default().with_ports(ranges));
            }
            custom.ranges.extend((!ranges.is_empty()).then(|| (name.to_owned(), ranges)));
        }
        (ValueType::Set, _, _, Some(set)) if known.is_none() && name != "ports" => {
            custom.sets.extend(
                (!set.item.is_empty()).then(|| (name.to_owned(), set.item.iter().cloned().collect())),
            );
        }
        _ => return Err(invalid(&"has the wrong type, or no value of its type")),
    }
    Ok(Quantities::default().with_custom(custom))
}

/// Adds up resources, without persistent volumes.
pub(crate) fn from_mesos(list: &[v1::Resource]) -> Result<Resources, BadField> {
    /// Each addition copies the sum.
    const RESOURCES_MAX: usize = 1_000;
    if list.len() > RESOURCES_MAX {
        return Err(bad("resources", format!("has more than {RESOURCES_MAX} entries")));
    }
    let mut sum = Resources::new();
    for given in list.iter().filter(|given| persistence(given).is_none()) {
        let one = Resources::of(attribution(given)?.into(), quantities(given)?);
        sum.add(&one).map_err(|why| bad("resources", why))?;
    }
    Ok(sum)
}

fn persistence(given: &v1::Resource) -> Option<&v1::Persistence> {
    given.disk.as_ref()?.persistence.as_ref()
}

/// A persistent volume, as a resource describes it.
pub(crate) struct Volume {
    pub(crate) name: VolumeName,
    pub(crate) path: String,
    pub(crate) writable: bool,
    pub(crate) labels: Labels,
}

/// The persistent volume that a resource is, if any.
pub(crate) fn volume(given: &v1::Resource) -> Result<Option<Volume>, BadField> {
    const PATH: &str = "resources.disk.persistence";
    let Some(persistence) = persistence(given) else { return Ok(None) };
    let role =
        attribution(given)?.reservation.pop().ok_or_else(|| bad(PATH, "requires reserved disk space"))?;
    let mount = given.disk.as_ref().and_then(|disk| disk.volume.as_ref());
    let mount = mount.ok_or_else(|| bad("resources.disk.volume", "is required for a persistent volume"))?;
    let mut labels = Labels::from([(CONTAINER_PATH.to_owned(), mount.container_path.clone())]);
    labels.extend(persistence.principal.clone().map(|principal| (PRINCIPAL.to_owned(), principal)));
    let mut name = persistence.id.clone();
    if check_component(&name).is_err() {
        // Mesos allows more characters, such as Marathon's `#`.
        let readable: String = name.chars().filter(char::is_ascii_alphanumeric).take(100).collect();
        let derived = format!("{readable}_{:032x}", ids::hash([name.as_str()]));
        labels.insert(VOLUME_ID.to_owned(), std::mem::replace(&mut name, derived));
    }
    let name = VolumeName::new(role, &name).map_err(|why| bad(PATH, why))?;
    Ok(Some(Volume {
        name,
        path: mount.container_path.clone(),
        writable: mount.mode() == v1::volume::Mode::Rw,
        labels,
    }))
}

pub(crate) fn attributes(agent: &AgentInfo) -> Vec<v1::Attribute> {
    let convert = |(name, value): (&String, &AttributeValue)| {
        let mut attribute = v1::Attribute { name: name.clone(), ..Default::default() };
        match value {
            AttributeValue::Milli(milli) => {
                attribute.scalar = Some(v1::Scalar { value: *milli as f64 / 1e3 })
            }
            AttributeValue::Text(text) => {
                attribute.set_type(ValueType::Text);
                attribute.text = Some(v1::Text { value: text.clone() });
            }
        }
        attribute
    };
    agent.published_attributes().iter().map(convert).collect()
}

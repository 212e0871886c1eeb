//! Instance and task ids. They encode the service and its configuration, so a launch needs no stored record.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use proffer_marathon::{ORDINAL_MAX, PathId, Version, instance_number};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An instance, written as `shop_web.instance-UUID`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InstanceId {
    /// Its service.
    pub service: PathId,
    /// A UUID in the layout of version 7, whose timestamp is the configuration's identity. That of a resident instance
    /// has version 8, and ends with the instance's number.
    pub uuid: u128,
}

impl InstanceId {
    pub(crate) fn new(service: PathId, config: Version, entropy: u128) -> Self {
        let random = entropy & ((1 << 80) - 1);
        Self { service, uuid: with_version(u128::from(config.0) << 80 | random, 7) }
    }

    #[must_use]
    pub(crate) fn numbered(self, number: u16) -> Self {
        Self { uuid: with_version(self.uuid & !0xffff | u128::from(number), 8), ..self }
    }

    /// The number of an instance with persistent volumes.
    pub fn number(&self) -> Option<u16> {
        (self.uuid >> 76 & 0xf == 8).then_some(self.uuid as u16)
    }

    /// The configuration that it was started with.
    pub fn config(&self) -> Version {
        Version((self.uuid >> 80) as u64)
    }
}

/// A task, written as `INSTANCE._app.1`, or `INSTANCE.NAME.1` for a pod's container.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    /// Its instance.
    pub instance: InstanceId,
    /// The container's name in a pod.
    pub container: Option<String>,
    /// Which launch of the instance this is, from 1.
    pub attempt: u32,
}

/// The numbers by which people can call further instances of a service, lowest first.
pub(crate) fn unused_ordinals(actual: &crate::Actual, id: &PathId) -> impl Iterator<Item = u16> + use<> {
    let taken: BTreeSet<u16> = actual.instances(id).filter_map(|it| instance_number(it.id.uuid)).collect();
    (1..=ORDINAL_MAX).filter(move |ordinal| !taken.contains(ordinal))
}

/// Sets the version and variant bits of a UUID.
pub(crate) fn with_version(bits: u128, version: u8) -> u128 {
    bits & !(0xf << 76 | 0b11 << 62) | u128::from(version) << 76 | 0b10 << 62
}

pub(crate) fn uuid_text(uuid: u128) -> String {
    let hex = format!("{uuid:032x}");
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// Spreads consecutive numbers over all 128 bits. Not for secrets.
pub(crate) fn scramble(mut bits: u128) -> u128 {
    const ODD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
    for _ in 0..3 {
        bits = bits.wrapping_add(ODD).wrapping_mul(ODD);
        bits ^= bits >> 61;
    }
    bits
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.instance-{}", self.service.safe(), uuid_text(self.uuid))
    }
}

impl FromStr for InstanceId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (service, uuid) = text.rsplit_once(".instance-")?;
            let uuid = u128::from_str_radix(&uuid.replace('-', ""), 16).ok()?;
            let id = Self { service: PathId::from_safe(service).ok()?, uuid };
            // Only the canonical spelling, because the id is sent back to the masters as text.
            (!id.service.is_root() && id.to_string() == text).then_some(id)
        };
        parse().ok_or_else(|| format!("{text:?} is not an instance id such as shop_web.instance-UUID"))
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.instance, self.container.as_deref().unwrap_or("_app"), self.attempt)
    }
}

impl FromStr for TaskId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (rest, number) = text.rsplit_once('.')?;
            let (instance, name) = rest.rsplit_once('.')?;
            let attempt = number.parse().ok().filter(|attempt: &u32| attempt.to_string() == number)?;
            let container = (name != "_app").then(|| name.to_owned());
            Some(Self { instance: instance.parse().ok()?, container, attempt })
        };
        parse().ok_or_else(|| format!("{text:?} is not a task id such as shop_web.instance-UUID._app.1"))
    }
}

impl Serialize for TaskId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for TaskId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

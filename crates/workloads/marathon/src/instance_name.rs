//! What people call an instance: `shop/api #2`. The number is part of its UUID, so it never changes.

use std::fmt;

use crate::PathId;

/// The highest number of an instance without volumes. Further ones have none.
pub const ORDINAL_MAX: u16 = 0xfff;
/// The third and fourth group of a UUID, without its version.
const GROUPS: u128 = 0xfff_ffff << 48;
/// The fourth group of a UUID whose third one is a number. Earlier releases have random bits in both.
const NUMBERED: u128 = 0x8000 << 48;

/// Puts a number from 1 to [`ORDINAL_MAX`] into the UUID of an instance without volumes.
pub fn with_ordinal(uuid: u128, ordinal: u16) -> u128 {
    uuid & !GROUPS | u128::from(ordinal & ORDINAL_MAX) << 64 | NUMBERED
}

/// The number of an instance. With volumes it is the one in their names, which starts at 0.
pub fn instance_number(uuid: u128) -> Option<u16> {
    if uuid >> 76 & 0xf == 8 {
        return Some(uuid as u16);
    }
    let ordinal = (uuid >> 64) as u16 & ORDINAL_MAX;
    (ordinal > 0 && with_ordinal(uuid, ordinal) == uuid).then_some(ordinal)
}

/// The parts of a task id such as `shop_api.instance-UUID._app.1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceName<'a> {
    pub service: PathId,
    pub uuid: u128,
    /// The container's name in a pod.
    pub container: Option<&'a str>,
}

impl<'a> InstanceName<'a> {
    /// `None` for a task that is not of a service.
    pub fn of(task: &'a str) -> Option<Self> {
        let mut parts = task.rsplitn(3, '.').skip(1);
        let (container, (service, uuid)) = (parts.next()?, parts.next()?.rsplit_once(".instance-")?);
        Some(Self {
            service: PathId::from_safe(service).ok()?,
            uuid: u128::from_str_radix(&uuid.replace('-', ""), 16).ok()?,
            container: (container != "_app").then_some(container),
        })
    }

    /// `#2`, or the end of the UUID if it has no number.
    pub fn short(&self) -> String {
        instance_number(self.uuid)
            .map_or_else(|| format!("{:08x}", self.uuid as u32), |number| format!("#{number}"))
    }
}

impl fmt::Display for InstanceName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.service.as_str().trim_start_matches('/'), self.short())?;
        self.container.map_or(Ok(()), |name| write!(f, " {name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_named_after_their_instance() {
        for (uuid, rest, name) in [
            ("7002-8000-00009d2e4b11", "_app.1", "shop/api #2"),
            ("7002-8000-00009d2e4b11", "proxy.3", "shop/api #2 proxy"),
            ("8abc-9def-00009d2e0000", "_app.1", "shop/api #0"),
            ("7abc-9def-00009d2e4b11", "_app.1", "shop/api 9d2e4b11"),
        ] {
            let task = format!("shop_api.instance-019b0000-07d0-{uuid}.{rest}");
            assert_eq!(InstanceName::of(&task).unwrap().to_string(), name);
        }
        assert_eq!(InstanceName::of("train.instance-a.1"), None);
    }
}

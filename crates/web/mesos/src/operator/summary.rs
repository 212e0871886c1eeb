//! Resources as the old endpoints show them: `{"cpus":4.0,"gpus":0.0,"mem":8192.0,"disk":0.0,"ports":"[31000-32000]"}`.

use std::borrow::Cow;

use proffer_types::Resources;
use proffer_types::resources::{Quantities, ScalarKind};
use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::convert::resources::scalar_to_mesos;

/// The amounts of resources, reserved or not.
pub(super) struct Summary<'a>(Cow<'a, Quantities>);

impl<'a> Summary<'a> {
    /// Of resources on one agent.
    pub(super) fn of(resources: &'a Resources) -> Self {
        Self(match resources.entries() {
            [only] => Cow::Borrowed(&only.quantities),
            all => Cow::Owned(
                all.iter().fold(Quantities::default(), |sum, entry| sum.saturating_add(&entry.quantities)),
            ),
        })
    }
}

impl Serialize for Summary<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for kind in ScalarKind::ALL {
            map.serialize_entry(kind.name(), &scalar_to_mesos(kind.name(), self.0.scalar(kind)))?;
        }
        if !self.0.ports().is_empty() {
            map.serialize_entry("ports", &format_args!("{}", self.0.ports()))?;
        }
        if let Some(custom) = self.0.custom() {
            for (name, milli) in &custom.scalars {
                map.serialize_entry(name, &scalar_to_mesos(name, *milli))?;
            }
            for (name, ranges) in &custom.ranges {
                map.serialize_entry(name, &ranges.to_string())?;
            }
            for (name, set) in &custom.sets {
                let items: Vec<&str> = set.iter().map(String::as_str).collect();
                map.serialize_entry(name, &format!("{{{}}}", items.join(", ")))?;
            }
        }
        map.end()
    }
}

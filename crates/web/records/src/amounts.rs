//! Resources.

use std::collections::BTreeMap;

use proffer_types::Resources;
use proffer_types::resources::{ScalarKind, milli as decimal};
use serde::Serialize;
use utoipa::ToSchema;

/// Amounts in JSON: cpus and gpus decimal, sizes in bytes, ports as inclusive ranges.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Amounts {
    pub cpus: f64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub gpus: f64,
    pub ports: Vec<[u64; 2]>,
    /// Other kinds, as text.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub other: BTreeMap<String, String>,
}

impl From<&Resources> for Amounts {
    fn from(resources: &Resources) -> Self {
        let milli = |kind| resources.scalar(kind) as f64 / 1_000.0;
        let mut ports: Vec<[u64; 2]> = Vec::new();
        let mut other = BTreeMap::new();
        // A custom kind may be reserved for several roles.
        for entry in resources.flattened().entries() {
            ports.extend(entry.quantities.ports().iter().map(|(first, last)| [first, last]));
            if let Some(custom) = entry.quantities.custom() {
                other.extend(custom.scalars.iter().map(|(kind, amount)| (kind.clone(), decimal(*amount))));
                other.extend(custom.ranges.iter().map(|(kind, ranges)| (kind.clone(), ranges.to_string())));
                let set = |items: &std::collections::BTreeSet<String>| {
                    format!("{{{}}}", items.iter().map(String::as_str).collect::<Vec<_>>().join(","))
                };
                other.extend(custom.sets.iter().map(|(kind, items)| (kind.clone(), set(items))));
            }
        }
        Self {
            cpus: milli(ScalarKind::Cpus),
            memory_bytes: resources.memory_bytes(),
            disk_bytes: resources.scalar(ScalarKind::Disk),
            gpus: milli(ScalarKind::Gpus),
            ports,
            other,
        }
    }
}

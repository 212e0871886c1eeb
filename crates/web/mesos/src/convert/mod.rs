//! Conversions between Mesos's messages and proffer's. No I/O.

pub(crate) mod checks;
pub(crate) mod constraints;
mod container;
pub(crate) mod framework;
pub(crate) mod ids;
pub(crate) mod offer;
pub(crate) mod operation;
mod parameters;
pub(crate) mod resources;
pub(crate) mod status;
pub(crate) mod task;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use proffer_mesos_wire::{Media, v1};
use proffer_types::limits::NAME_BYTES_MAX;

/// A field that cannot be honoured. The path has no indexes, so that it can be the label of a metric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BadField {
    pub(crate) path: &'static str,
    pub(crate) why: String,
}

impl fmt::Display for BadField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.why)
    }
}

pub(crate) fn bad(path: &'static str, why: impl fmt::Display) -> BadField {
    BadField { path, why: why.to_string() }
}

/// Refuses the first of these fields that is used.
fn unsupported<const N: usize>(fields: [(bool, &'static str); N]) -> Result<(), BadField> {
    fields.into_iter().find(|(used, _)| *used).map_or(Ok(()), |(_, path)| Err(bad(path, "not supported")))
}

/// Rounds up. Negative values and NaN become 0.
pub(crate) fn seconds_to_ms(seconds: f64) -> u64 {
    ((seconds * 1e6).round() as u64).div_ceil(1_000)
}

/// Rounds up. Negative values become 0.
pub(crate) fn nanos_to_ms(nanos: v1::Nanos) -> u64 {
    u64::try_from(nanos.nanoseconds).unwrap_or(0).div_ceil(1_000_000)
}

pub(crate) fn ms_to_nanos(ms: u64) -> v1::Nanos {
    v1::Nanos { nanoseconds: i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(1_000_000) }
}

/// Mesos has no rules for names that are only displayed.
fn display_name(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, " ")
}

/// The labels that fit proffer's map. Keys with the prefix `mesos.` are the adapter's own.
fn label_map(labels: Option<&v1::Labels>) -> BTreeMap<String, String> {
    let fits = |key: &str| !key.is_empty() && display_name(key) == key && !key.starts_with("mesos.");
    let labels = labels.into_iter().flat_map(|labels| &labels.labels).filter(|label| fits(&label.key));
    labels.map(|label| (label.key.clone(), label.value().to_owned())).collect()
}

fn label_list<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Option<v1::Labels> {
    let own = labels.into_iter().filter(|(key, _)| !key.starts_with("mesos."));
    let labels: Vec<_> =
        own.map(|(key, value)| v1::Label { key: key.clone(), value: Some(value.clone()) }).collect();
    (!labels.is_empty()).then_some(v1::Labels { labels })
}

fn to_label<M: prost::Name>(message: &M) -> String {
    String::from_utf8_lossy(&Media::Json.encode(message)).into_owned()
}

fn from_label<M: prost::Name + Default>(label: Option<&String>) -> Option<M> {
    Media::Json.decode(label?.as_bytes()).ok()
}

//! What is used at this moment, of how much.

use crate::data::Usage;
use crate::format::{bytes, cpus};
use crate::meter::Meter;

pub(crate) struct Gauge {
    pub(crate) title: &'static str,
    pub(crate) used: String,
    pub(crate) total: String,
    pub(crate) meter: Meter,
}

/// Cpus and memory; nothing if they were not measured.
pub(crate) fn gauges(usage: Option<&Usage>) -> Vec<Gauge> {
    let gauge = |title, (used, total): (u64, u64), text: fn(u64) -> String| Gauge {
        title,
        used: text(used),
        total: text(total),
        meter: Meter::new(format!("{title}: {} of {}", text(used), text(total)), total, &[("u", used)]),
    };
    let both =
        |usage: &Usage| [gauge("CPUs", usage.cpus_milli, cpus), gauge("Memory", usage.memory_bytes, bytes)];
    usage.map(both).into_iter().flatten().collect()
}

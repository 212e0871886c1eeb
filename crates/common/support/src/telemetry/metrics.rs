//! Metrics in the Prometheus text format. All are in seconds, bytes or plain numbers, and each has a help text.

use std::ops::Deref;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, prometheus_text};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::{TypedMetric, counter, gauge, histogram};
use prometheus_client::registry::Registry;

/// The type of what [`Catalogue::text`] returns.
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// The upper bounds of histograms, in seconds: from a fast disk to a framework that takes its time.
const BOUNDS: [f64; 20] = [
    0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0,
    50.0, 100.0, 200.0,
];

type Labels = Vec<(&'static str, String)>;
type Counter = counter::Counter<f64, AtomicU64>;
type Gauge = gauge::Gauge<f64, AtomicU64>;
type Histogram = histogram::Histogram;

/// One metric, with a value for each combination of its labels' values. They are given in the order of the names.
#[derive(Clone, Debug)]
pub struct Metric<M> {
    names: &'static [&'static str],
    family: Family<Labels, M>,
}

/// Numbers that only grow.
pub type Counters = Metric<Counter>;
/// Numbers as they are now.
pub type Gauges = Metric<Gauge>;
/// Distributions of durations.
pub type Durations = Metric<Histogram>;

impl<M> Metric<M> {
    fn of(&self, values: &[&str]) -> impl Deref<Target = M> + '_ {
        debug_assert_eq!(self.names.len(), values.len(), "values for {:?}", self.names);
        let values = values.iter().map(|value| (*value).to_owned());
        self.family.get_or_create(&self.names.iter().copied().zip(values).collect())
    }
}

impl Counters {
    /// Adds to a counter. Adding nothing makes it appear: Prometheus does not see a counter grow that begins above 0.
    pub fn add(&self, labels: &[&str], amount: f64) {
        self.of(labels).inc_by(amount);
    }
}

impl Gauges {
    /// Sets a value.
    pub fn set(&self, labels: &[&str], value: f64) {
        self.of(labels).set(value);
    }
}

impl Durations {
    /// Counts a duration.
    pub fn observe(&self, labels: &[&str], duration: Duration) {
        self.of(labels).observe(duration.as_secs_f64());
    }
}

/// The metrics of a program, or some of them.
#[derive(Debug, Default)]
pub struct Catalogue {
    registry: Registry,
    rows: Vec<String>,
}

impl Catalogue {
    /// A new counter. `name` is without `_total`, which is added; `help` is without its full stop.
    pub fn counters(&mut self, name: &str, labels: &'static [&'static str], help: &str) -> Counters {
        self.add(name, "_total", "counter", labels, help, Family::default())
    }

    /// A new gauge.
    pub fn gauges(&mut self, name: &str, labels: &'static [&'static str], help: &str) -> Gauges {
        self.add(name, "", "gauge", labels, help, Family::default())
    }

    /// A new histogram of durations. Its name ends with `_seconds`.
    pub fn durations(&mut self, name: &str, labels: &'static [&'static str], help: &str) -> Durations {
        let family = Family::new_with_constructor((|| Histogram::new(BOUNDS)) as fn() -> Histogram);
        self.add(name, "", "histogram", labels, help, family)
    }

    fn add<M>(
        &mut self,
        name: &str,
        suffix: &str,
        kind: &str,
        names: &'static [&'static str],
        help: &str,
        family: Family<Labels, M>,
    ) -> Metric<M>
    where
        M: EncodeMetric + TypedMetric + Send + Sync + std::fmt::Debug + 'static,
    {
        self.registry.register(name, help, family.clone());
        let labels: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
        self.rows.push(format!("| `{name}{suffix}` | {kind} | {} | {help} |", labels.join(", ")));
        let metric = Metric { names, family };
        if names.is_empty() {
            drop(metric.of(&[]));
        }
        metric
    }

    /// The present values.
    pub fn text(&self) -> String {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.registry).expect("a string takes everything");
        text
    }

    /// A row for each metric, as the manual has it: name, type, labels, meaning.
    pub fn rows(&self) -> &[String] {
        &self.rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_told_as_prometheus_reads_them() {
        let mut catalogue = Catalogue::default();
        let ends = catalogue.counters("proffer_ends", &["state"], "Ends by state");
        let syncs = catalogue.durations("proffer_sync_seconds", &[], "Time for a sync");
        let free = catalogue.gauges("proffer_free", &[], "What is free");
        ends.add(&["a \"b\""], 0.0);
        syncs.observe(&[], Duration::from_millis(3));
        free.set(&[], 2.5);
        let text = catalogue.text();
        for line in [
            "# HELP proffer_ends_total Ends by state.",
            "# TYPE proffer_ends_total counter",
            "proffer_ends_total{state=\"a \\\"b\\\"\"} 0.0",
            "proffer_sync_seconds_bucket{le=\"0.002\"} 0",
            "proffer_sync_seconds_bucket{le=\"0.005\"} 1",
            "proffer_sync_seconds_count 1",
            "proffer_free 2.5",
        ] {
            assert!(text.lines().any(|other| other == line), "{line} in\n{text}");
        }
        assert_eq!(catalogue.rows()[0], "| `proffer_ends_total` | counter | `state` | Ends by state |");
    }
}

//! Graphs of the CPU time and memory that all tasks of a service use.

use crate::format::{NONE, bytes, cpus, minute};
use crate::meter::scaled;

/// The shortest period that a graph spans.
const SPAN_MIN_MS: u64 = 5 * 60_000;
/// A longer time between two points is a gap.
const GAP_MS: u64 = 50_000;
/// The width and height of a graph, in its own units.
const SIZE: u64 = 1_000;

/// The measurements of one service.
#[derive(Clone, Debug, Default)]
pub struct UsageHistory {
    /// The oldest first.
    pub points: Vec<UsagePoint>,
    /// Whether it runs on more agents than the leader measures.
    pub is_too_wide: bool,
}

/// What the running tasks of a service use together, and what is allocated to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsagePoint {
    pub at_ms: u64,
    pub cpus_milli: (u64, u64),
    pub memory_bytes: (u64, u64),
}

pub(super) struct Graphs {
    pub(super) figures: Vec<Figure>,
    pub(super) axis: [String; 2],
    /// Why there is no figure.
    pub(super) note: &'static str,
}

pub(super) struct Figure {
    pub(super) title: &'static str,
    pub(super) used: String,
    pub(super) allocated: String,
    pub(super) peak: String,
    /// The `d` of each path.
    pub(super) area: String,
    pub(super) trace: String,
    pub(super) limit: String,
}

impl Graphs {
    pub(super) fn new(history: &UsageHistory, now_ms: u64) -> Self {
        let points = &history.points;
        let (Some(first), Some(last)) = (points.first(), points.last()) else {
            let note = match history.is_too_wide {
                true => "It runs on too many agents to be measured. `proffer top` shows what its tasks use.",
                false => "No measurement yet. Running instances are measured every 20 seconds.",
            };
            return Self { figures: Vec::new(), axis: Default::default(), note };
        };
        let span = last.at_ms.saturating_sub(first.at_ms).max(SPAN_MIN_MS);
        let from = last.at_ms.saturating_sub(span);
        let is_current = now_ms.saturating_sub(last.at_ms) <= GAP_MS;
        let figure = |title, of: fn(&UsagePoint) -> (u64, u64), show: fn(u64) -> String| {
            let peak = points.iter().map(|point| of(point).0).max().unwrap_or(0);
            let top = points.iter().map(|point| of(point).1).fold(peak, u64::max);
            let x = |point: &UsagePoint| scaled(point.at_ms.saturating_sub(from), span, SIZE);
            let y = |amount| SIZE - scaled(amount, top, SIZE * 9 / 10);
            let (mut area, mut trace, mut limit) = (String::new(), String::new(), String::new());
            for run in points.chunk_by(|a, b| b.at_ms.saturating_sub(a.at_ms) <= GAP_MS) {
                // It begins a little early, so that a single point can be seen.
                let left = x(&run[0]).saturating_sub(SIZE / 100);
                let line = |amount: &dyn Fn(&UsagePoint) -> u64| {
                    let rest = run.iter().map(|point| format!("L{} {}", x(point), y(amount(point))));
                    format!("M{left} {}{}", y(amount(&run[0])), String::from_iter(rest))
                };
                let used = line(&|point| of(point).0);
                area += &format!("{used}V{SIZE}H{left}z");
                trace += &used;
                limit += &line(&|point| of(point).1);
            }
            let used = if is_current { show(of(last).0) } else { NONE.into() };
            Figure { title, used, allocated: show(of(last).1), peak: show(peak), area, trace, limit }
        };
        Self {
            figures: vec![
                figure("CPUs", |point| point.cpus_milli, cpus),
                figure("Memory", |point| point.memory_bytes, bytes),
            ],
            axis: [minute(from), format!("{} UTC", minute(last.at_ms))],
            note: "",
        }
    }
}

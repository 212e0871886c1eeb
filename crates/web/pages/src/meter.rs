//! Bars and charts: how wide and how high.

use crate::data::{Amount, Sample};
use crate::format::minute;

/// Units that a bar is wide.
const WIDTH: u64 = 1_000;
/// What is there can be seen.
const WIDTH_MIN: u64 = 15;
/// The least height of an amount in a chart, of 1,000.
const HEIGHT_MIN: u64 = 15;
const MINUTE_MS: u64 = 60_000;
/// Minutes that a chart shows.
const MINUTES: u64 = 60;

/// `amount` on a scale on which `whole` is `length`.
pub(crate) fn scaled(amount: u64, whole: u64, length: u64) -> u64 {
    if whole == 0 {
        return 0;
    }
    let exact = u128::from(amount) * u128::from(length) / u128::from(whole);
    u64::try_from(exact).unwrap_or(length).min(length)
}

/// As [`scaled`], but at least `least` if there is any amount at all.
pub(crate) fn visible(amount: u64, whole: u64, length: u64, least: u64) -> u64 {
    scaled(amount, whole, length).max(if amount > 0 && whole > 0 { least } else { 0 })
}

/// A bar.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Meter {
    /// For those who do not see it.
    pub(crate) label: String,
    pub(crate) parts: Vec<Part>,
    /// Vertical lines: class and position.
    pub(crate) marks: Vec<(&'static str, u64)>,
}

/// A part of a bar.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Part {
    pub(crate) class: &'static str,
    pub(crate) x: u64,
    pub(crate) width: u64,
}

impl Meter {
    /// `amounts` of `whole`, one after the other.
    pub(crate) fn new(label: String, whole: u64, amounts: &[(&'static str, u64)]) -> Self {
        Self { label, parts: parts(whole, amounts), marks: Vec::new() }
    }

    /// Adds a line at `amount` of `whole`.
    pub(crate) fn mark(&mut self, class: &'static str, amount: u64, whole: u64) {
        // A line on the edge would be half hidden.
        self.marks.push((class, scaled(amount, whole, WIDTH).clamp(WIDTH_MIN / 2, WIDTH - WIDTH_MIN / 2)));
    }
}

/// `amounts` of `whole`, one after the other, each with its class.
pub(crate) fn parts(whole: u64, amounts: &[(&'static str, u64)]) -> Vec<Part> {
    let mut sum = 0_u64;
    let place = |&(class, amount): &(&'static str, u64)| {
        let x = scaled(sum, whole, WIDTH).min(WIDTH - WIDTH_MIN);
        sum = sum.saturating_add(amount);
        let width = scaled(sum, whole, WIDTH).saturating_sub(x).max(WIDTH_MIN);
        (amount > 0 && whole > 0).then_some(Part { class, x, width })
    };
    amounts.iter().filter_map(place).collect()
}

/// One resource over the last hour: 60 wide, 100 high, `d` of each path.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Chart {
    pub(crate) used: String,
    pub(crate) trace: String,
    pub(crate) offered: String,
    /// The times below it.
    pub(crate) axis: Vec<String>,
}

impl Chart {
    /// `history`, the oldest first, and `now` at the right edge. The minutes before the newest sample stay where they
    /// are until the next one comes, so that only `now` changes in between.
    pub(crate) fn new(history: &[Sample], now: Sample, of: fn(&Amount) -> u64) -> Self {
        let last = history.last().map_or(now.at_ms, |sample| sample.at_ms.saturating_add(MINUTE_MS));
        let x = |at_ms: u64| {
            let back = last.saturating_sub(at_ms).saturating_add(MINUTE_MS / 2) / MINUTE_MS;
            MINUTES.checked_sub(back.max(1))
        };
        let earlier = history.iter().filter_map(|sample| Some((x(sample.at_ms)?, sample)));
        let points: Vec<(u64, u64, u64)> = earlier
            .chain([(MINUTES, &now)])
            .map(|(x, sample)| {
                let (total, used) = (of(&sample.total), of(&sample.used));
                let both = used.saturating_add(of(&sample.offered));
                let y = |amount| WIDTH - visible(amount, total, WIDTH, HEIGHT_MIN);
                (x, y(used), y(both))
            })
            .collect();
        let line = |y: fn(&(u64, u64, u64)) -> u64| joined(points.iter().map(|point| (point.0, y(point))));
        let back = joined(points.iter().rev().map(|point| (point.0, point.1)));
        let (used, both) = (line(|point| point.1), line(|point| point.2));
        let first = points.first().map_or(MINUTES, |point| point.0);
        let quarter = |n: u64| minute(last.saturating_sub((MINUTES - n * MINUTES / 4) * MINUTE_MS));
        Self {
            trace: format!("M{used}"),
            offered: if points.iter().any(|point| point.1 != point.2) {
                format!("M{both}L{back}z")
            } else {
                String::new()
            },
            used: format!("M{used}L{MINUTES} 100L{first} 100z"),
            axis: vec![format!("{} UTC", quarter(0)), quarter(2), "now".into()],
        }
    }
}

/// Points as a path has them; `y` is in tenths.
fn joined(points: impl Iterator<Item = (u64, u64)>) -> String {
    let points = points.map(|(x, y)| match y % 10 {
        0 => format!("{x} {}", y / 10),
        tenth => format!("{x} {}.{tenth}", y / 10),
    });
    points.collect::<Vec<_>>().join("L")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_follow_one_another_and_stay_inside() {
        let place = |whole, amounts: &[(&'static str, u64)]| {
            parts(whole, amounts).iter().map(|part| (part.class, part.x, part.width)).collect::<Vec<_>>()
        };
        assert_eq!(place(1_000, &[("u", 480), ("o", 90)]), [("u", 0, 480), ("o", 480, 90)]);
        assert_eq!(place(1_000_000, &[("u", 1), ("o", 0)]), [("u", 0, 15)]);
        assert_eq!(place(10, &[("u", 20), ("o", u64::MAX)]), [("u", 0, 1_000), ("o", 985, 15)]);
        assert_eq!(place(0, &[("u", 1)]), []);
    }

    fn sample(minutes: u64, used: u64, offered: u64) -> Sample {
        let amount = |cpus_milli| Amount { cpus_milli, ..Amount::default() };
        Sample {
            at_ms: minutes * MINUTE_MS,
            total: amount(1_000),
            used: amount(used),
            offered: amount(offered),
        }
    }

    #[test]
    fn charts_end_now() {
        let cpus = |amount: &Amount| amount.cpus_milli;
        let history = [sample(100, 250, 0), sample(101, 500, 100)];
        let mut now = sample(101, 505, 0);
        let chart = Chart::new(&history, now, cpus);
        assert_eq!(chart.trace, "M58 75L59 50L60 49.5");
        assert_eq!(chart.used, "M58 75L59 50L60 49.5L60 100L58 100z");
        assert_eq!(chart.offered, "M58 75L59 40L60 49.5L60 49.5L59 50L58 75z");
        assert_eq!(chart.axis, ["00:42 UTC", "01:12", "now"]);
        now.at_ms += 59_000;
        assert_eq!(Chart::new(&history, now, cpus), chart, "nothing moves between two samples");
        assert_eq!(Chart::new(&[], now, cpus).trace, "M60 49.5");
    }

    #[test]
    fn odd_samples_do_no_harm() {
        let cpus = |amount: &Amount| amount.cpus_milli;
        let mut far = sample(1, u64::MAX, u64::MAX);
        far.at_ms = u64::MAX;
        let chart = Chart::new(&[sample(0, 1, 1), far, Sample::default()], far, cpus);
        assert!(chart.trace.ends_with("60 0"), "{chart:?}");
    }
}

//! The day as an SVG chart: three panels of stacked bars, one bar per hour.

use super::{CPUS, Hour};

const LEFT: f64 = 48.0;
const BAR: f64 = 28.0;
const BLUE: &str = "#2f6fce";
const GREEN: &str = "#1f9d6b";
const GREY: &str = "#a9b3c1";
const ORANGE: &str = "#e08a1e";
const RED: &str = "#c8423b";

/// A name, a colour, and a value for each hour.
type Series = (&'static str, &'static str, fn(&Hour) -> f64);

pub(super) fn svg(day: &[Hour]) -> String {
    let cpus: [Series; 3] = [
        ("Redis", GREEN, |hour| hour.cpus[1]),
        ("nginx", BLUE, |hour| hour.cpus[0]),
        ("batch", GREY, |hour| hour.cpus[2]),
    ];
    let jobs: [Series; 3] = [
        ("finished", GREY, |hour| hour.jobs[0] as f64),
        ("preempted", RED, |hour| hour.jobs[1] as f64),
        ("evicted", ORANGE, |hour| hour.jobs[2] as f64),
    ];
    let mut lines = vec![
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 740 540" font-family="sans-serif" font-size="12" fill="#333">"##.to_owned(),
        r##"<rect width="740" height="540" fill="#fff"/>"##.to_owned(),
    ];
    panel(&mut lines, day, "CPUs in use", (36.0, 180.0), Some(CPUS as f64), &cpus);
    panel(&mut lines, day, "Batch jobs per hour", (266.0, 100.0), None, &jobs);
    panel(
        &mut lines,
        day,
        "Web latency, p99 (ms)",
        (416.0, 90.0),
        None,
        &[("nginx", BLUE, |hour| hour.web_p99_ms)],
    );
    for hour in (0..=day.len()).step_by(3) {
        lines.push(format!(
            r#"<text x="{}" y="526" text-anchor="middle">{hour:02}:00</text>"#,
            LEFT + hour as f64 * BAR
        ));
    }
    lines.join("\n") + "\n</svg>\n"
}

fn panel(
    lines: &mut Vec<String>,
    day: &[Hour],
    title: &str,
    (top, height): (f64, f64),
    most: Option<f64>,
    series: &[Series],
) {
    let highest = day.iter().map(|hour| series.iter().map(|(.., of)| of(hour)).sum()).fold(1.0, f64::max);
    // An even number, so that the middle line has a whole one.
    let most = most.unwrap_or_else(|| (highest / 2.0).ceil() * 2.0);
    let (right, bottom) = (LEFT + day.len() as f64 * BAR, top + height);
    lines.push(format!(
        r#"<text x="{LEFT}" y="{}" font-size="14" font-weight="bold">{title}</text>"#,
        top - 12.0
    ));
    for (n, (name, colour, _)) in series.iter().enumerate() {
        let x = right - 90.0 * (series.len() - n) as f64;
        lines.push(format!(r#"<rect x="{x}" y="{}" width="10" height="10" fill="{colour}"/>"#, top - 21.0));
        lines.push(format!(r#"<text x="{}" y="{}">{name}</text>"#, x + 14.0, top - 12.0));
    }
    for part in [0.0, 0.5, 1.0] {
        let y = bottom - part * height;
        lines.push(format!(r##"<path d="M{LEFT} {y}H{right}" stroke="#ddd"/>"##));
        lines.push(format!(
            r#"<text x="{}" y="{}" text-anchor="end">{}</text>"#,
            LEFT - 6.0,
            y + 4.0,
            part * most
        ));
    }
    for (layer, (_, colour, own)) in series.iter().enumerate() {
        let bar = |(n, hour): (usize, &Hour)| {
            let y = bottom - series[..layer].iter().map(|(.., of)| of(hour)).sum::<f64>() / most * height;
            format!(
                "M{} {y:.1}v-{:.1}h{}V{y:.1}z",
                LEFT + n as f64 * BAR + 1.0,
                own(hour) / most * height,
                BAR - 2.0
            )
        };
        lines.push(format!(
            r#"<path fill="{colour}" d="{}"/>"#,
            day.iter().enumerate().map(bar).collect::<String>()
        ));
    }
}

//! Numbers and times, as all pages write them.

use jiff::Timestamp;
use proffer_records::Amounts;
use proffer_records::text::time;
use proffer_types::Resources;
use proffer_types::resources::{Ranges, ScalarKind};

/// Does not apply.
pub(crate) const NONE: &str = "–";
const DAY_MS: u64 = 24 * 3_600_000;

/// A number with commas: `1,204,877`.
pub(crate) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() * 4 / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// `1 task`, `2 tasks`.
pub fn things(number: u64, thing: &str) -> String {
    format!("{} {thing}{}", count(number), if number == 1 { "" } else { "s" })
}

/// CPUs or GPUs, from thousandths: exact below 10, two decimals below 100, one below 1,000.
pub(crate) fn cpus(milli: u64) -> String {
    let step = match milli {
        0..10_000 => 1,
        10_000..100_000 => 10,
        100_000..999_950 => 100,
        _ => return count(milli.saturating_add(500) / 1_000),
    };
    proffer_types::resources::milli((milli + step / 2) / step * step)
}

/// `8 CPUs`.
pub(crate) fn with_unit(milli: u64, unit: &str) -> String {
    let number = cpus(milli);
    let s = if number == "1" { "" } else { "s" };
    format!("{number}\u{a0}{unit}{s}")
}

/// Bytes: one decimal below 100, unless there is exactly a whole number of units.
pub(crate) fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut unit = 0;
    // What would be rounded to 1,024 is one of the next unit.
    while unit + 1 < UNITS.len() && bytes >= (1_u64 << (10 * (unit + 1))) - (1_u64 << (10 * unit)) / 2 {
        unit += 1;
    }
    let size = 1_u64 << (10 * unit);
    let tenths = (u128::from(bytes) * 10 + u128::from(size / 2)) / u128::from(size);
    let number = if bytes.is_multiple_of(size) || tenths >= 1_000 {
        let whole = (u128::from(bytes) + u128::from(size / 2)) / u128::from(size);
        count(whole.try_into().unwrap_or(u64::MAX))
    } else {
        format!("{}.{}", tenths / 10, tenths % 10)
    };
    format!("{number}\u{a0}{}", UNITS[unit])
}

/// `part` of `whole` in percent; one decimal below 1, because little is not nothing.
pub(crate) fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        return NONE.into();
    }
    let thousandths = u128::from(part) * 1_000 / u128::from(whole);
    match thousandths {
        0 if part > 0 => "<0.1\u{a0}%".into(),
        1..10 => format!("0.{thousandths}\u{a0}%"),
        995..1_000 => format!("99.{}\u{a0}%", thousandths % 10),
        _ => format!("{}\u{a0}%", (thousandths + 5) / 10),
    }
}

/// A framework's dominant share. One that rounds down to 0 thousandths is not nothing if it `holds` resources.
pub(crate) fn share(milli: u64, holds: bool) -> String {
    if milli == 0 && holds { percent(1, u64::MAX) } else { percent(milli, 1_000) }
}

/// `8 CPUs, 48 GiB, 2 GPUs`.
pub(crate) fn amounts(resources: &Resources) -> String {
    let mut parts = Vec::new();
    let amount = |kind| Some(resources.scalar(kind)).filter(|amount| *amount > 0);
    parts.extend(amount(ScalarKind::Cpus).map(|milli| with_unit(milli, "CPU")));
    parts.extend(amount(ScalarKind::Memory).map(bytes));
    parts.extend(amount(ScalarKind::Disk).map(|disk| format!("{} disk", bytes(disk))));
    parts.extend(amount(ScalarKind::Gpus).map(|milli| with_unit(milli, "GPU")));
    let ports: u64 = resources.entries().iter().map(|entry| entry.quantities.ports().count()).sum();
    if ports > 0 {
        parts.push(things(ports, "port"));
    }
    parts.extend(Amounts::from(resources).other.iter().map(|(kind, amount)| format!("{amount} {kind}")));
    parts.extend(resources.has_revocable().then(|| "revocable".to_owned()));
    if parts.is_empty() { NONE.into() } else { parts.join(", ") }
}

/// [`amounts`] with plain spaces, for text that terminals and scripts get too.
pub fn readable(resources: &Resources) -> String {
    amounts(resources).replace('\u{a0}', " ")
}

/// `31500–32000`.
pub(crate) fn ports(ranges: &Ranges) -> impl Iterator<Item = String> {
    ranges
        .iter()
        .map(|(first, last)| if first == last { first.to_string() } else { format!("{first}–{last}") })
}

/// A time, in one unit, and in two from 1 to 10 hours: as `live.js` writes it.
pub(crate) fn span(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..60 => format!("{seconds}\u{a0}s"),
        60..3_600 => format!("{}\u{a0}min", seconds / 60),
        3_600..36_000 => format!("{}\u{a0}h {}\u{a0}min", seconds / 3_600, seconds % 3_600 / 60),
        36_000..86_400 => format!("{}\u{a0}h", seconds / 3_600),
        _ => format!("{}\u{a0}d", seconds / 86_400),
    }
}

/// How long something took: as [`span`], and finer below 10 seconds.
pub(crate) fn took(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms}\u{a0}ms"),
        1_000..10_000 => format!("{}.{}\u{a0}s", ms / 1_000, ms % 1_000 / 100),
        _ => span(ms),
    }
}

/// Milliseconds since 1970 of a time in RFC 3339.
pub(crate) fn moment(text: &str) -> Option<u64> {
    text.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok()
}

/// The time of day, with the day if that is not today: `14:05:09 UTC`.
pub fn clock(ms: u64, now_ms: u64) -> String {
    written(ms, if ms / DAY_MS == now_ms / DAY_MS { "%H:%M:%S UTC" } else { "%-d %b %H:%M:%S UTC" })
}

/// A time in RFC 3339 as `18 Dec 2026 15:14:09 UTC`.
pub(crate) fn date(at: &str) -> String {
    moment(at).map_or_else(|| NONE.into(), |ms| written(ms, "%-d %b %Y %H:%M:%S UTC"))
}

/// Hours and minutes in UTC.
pub(crate) fn minute(ms: u64) -> String {
    written(ms, "%H:%M")
}

fn written(ms: u64, form: &str) -> String {
    let stamp = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    stamp.map_or_else(|| NONE.into(), |stamp| stamp.strftime(form).to_string())
}

/// The exact time, for `datetime` and `title`.
pub(crate) fn exact(ms: u64) -> String {
    time(ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_797_606_849_000;

    fn plain(text: &str) -> String {
        text.replace('\u{a0}', " ")
    }

    #[test]
    fn numbers_have_commas() {
        let cases = [(0, "0"), (999, "999"), (1_000, "1,000"), (1_204_877, "1,204,877")];
        for (number, text) in cases {
            assert_eq!(count(number), text);
        }
        assert_eq!(
            [things(0, "task"), things(1, "task"), things(2, "task")],
            ["0 tasks", "1 task", "2 tasks"]
        );
    }

    #[test]
    fn small_amounts_of_cpus_are_exact() {
        let cases = [
            (0, "0"),
            (1, "0.001"),
            (50, "0.05"),
            (250, "0.25"),
            (2_000, "2"),
            (31_900, "31.9"),
            (63_949, "63.95"),
            (99_996, "100"),
            (187_440, "187.4"),
            (1_021_600, "1,022"),
            (u64::MAX, "18,446,744,073,709,551"),
        ];
        for (milli, text) in cases {
            assert_eq!(cpus(milli), text, "{milli}");
        }
        assert_eq!(
            [with_unit(1_000, "CPU"), with_unit(500, "GPU")].map(|t| plain(&t)),
            ["1 CPU", "0.5 GPUs"]
        );
    }

    #[test]
    fn bytes_have_one_decimal_below_100() {
        let cases = [
            (0, "0 B"),
            (812, "812 B"),
            (1 << 10, "1 KiB"),
            (1_500, "1.5 KiB"),
            (16 << 30, "16 GiB"),
            ((25 << 30) + 1, "25.0 GiB"),
            ((57 << 30) + (1 << 29), "57.5 GiB"),
            ((318 << 30) + (1 << 29), "319 GiB"),
            ((1 << 30) - 1, "1.0 GiB"),
            (46 << 40, "46 TiB"),
            (u64::MAX, "16,777,216 TiB"),
        ];
        for (number, text) in cases {
            assert_eq!(plain(&bytes(number)), text, "{number}");
        }
    }

    #[test]
    fn little_is_not_nothing() {
        let cases = [
            (0, 0, "–"),
            (0, 9, "0 %"),
            (1, 9_999, "<0.1 %"),
            (3, 1_000, "0.3 %"),
            (546, 1_022, "53 %"),
            (997, 1_000, "99.7 %"),
            (8, 8, "100 %"),
            (u64::MAX, 1, "1844674407370955161500 %"),
        ];
        for (part, whole, text) in cases {
            assert_eq!(plain(&percent(part, whole)), text);
        }
    }

    #[test]
    fn resources_are_read_as_a_sentence() {
        let resources = Resources::parse("cpus:8;mem:48GiB;gpus:1;ports:[31500-31502]").unwrap();
        assert_eq!(plain(&amounts(&resources)), "8 CPUs, 48 GiB, 1 GPU, 3 ports");
        assert_eq!(amounts(&Resources::new()), "–");
        let all = resources.entries()[0].quantities.ports().clone();
        assert_eq!(ports(&all).collect::<Vec<_>>(), ["31500–31502"]);
    }

    #[test]
    fn ages_are_those_of_the_script() {
        let cases = [
            (0, "0 s"),
            (59_999, "59 s"),
            (60_000, "1 min"),
            (3_599_999, "59 min"),
            (12_060_000, "3 h 21 min"),
            (36_000_000, "10 h"),
            (86_400_000, "1 d"),
            (u64::MAX, "213503982334 d"),
        ];
        for (ms, text) in cases {
            assert_eq!(plain(&span(ms)), text, "{ms}");
        }
        assert_eq!([took(667), took(4_250), took(61_000)].map(|t| plain(&t)), ["667 ms", "4.2 s", "1 min"]);
    }

    #[test]
    fn times_are_utc() {
        assert_eq!(exact(NOW), "2026-12-18T15:14:09Z");
        assert_eq!(moment("2026-12-18T15:14:09Z"), Some(NOW));
        assert_eq!([moment(""), moment("<b>"), moment("1912-01-01T00:00:00Z")], [None; 3]);
        assert_eq!([clock(NOW, NOW), clock(NOW - 2 * DAY_MS, NOW)], ["15:14:09 UTC", "16 Dec 15:14:09 UTC"]);
        assert_eq!(date("2026-12-18T15:14:09.250Z"), "18 Dec 2026 15:14:09 UTC");
        assert_eq!([minute(NOW), minute(u64::MAX)], ["15:14", "–"]);
    }
}

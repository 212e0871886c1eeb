//! Cron expressions in Metronome's dialect, in a time zone.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};
use proffer_marathon::{Invalid, Warning, nearest};
use proffer_types::text::quoted;

use crate::Zones;

const FIELDS: &str = "minute, hour, day of month, month, day of week and an optional year";
const BYTES_MAX: usize = 1_024;

/// The times of a schedule, in milliseconds since 1970.
#[derive(Clone, Debug)]
pub struct Timetable {
    cron: Cron,
    zone: TimeZone,
}

impl Timetable {
    pub fn new(expression: &str, zone: &str, zones: &Zones) -> Result<Self, Invalid> {
        let cron = parse(expression).map_err(|message| Invalid::rule("/cron", message))?;
        let found = zones.get(zone).ok().filter(|found| !found.is_unknown());
        Ok(Self { cron, zone: found.ok_or_else(|| Invalid::rule("/timezone", unknown_zone(zone, zones)))? })
    }

    fn zoned(&self, ms: u64) -> ZonedDateTime {
        timestamp(ms).to_zoned_datetime(self.zone.clone())
    }

    /// The first time that is later than `ms`.
    pub fn after(&self, ms: u64) -> Option<u64> {
        let next = self.cron.find_next_occurrence(&self.zoned(ms), false).ok()?;
        u64::try_from(next.timestamp().as_millisecond()).ok().filter(|next| *next > ms)
    }

    /// All times that are later than `ms`, in order.
    pub fn times_after(&self, ms: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(self.after(ms), |last| self.after(*last))
    }

    /// The last time from `first`, which is one of them, up to `ms`.
    pub(crate) fn last_between(&self, first: u64, ms: u64) -> u64 {
        // Searching forwards over a day keeps one rule for changes of offset. The backward search bounds the work.
        let earlier = self.cron.find_previous_occurrence(&self.zoned(ms.saturating_sub(86_400_000)), false);
        let from = earlier.map_or(first, |time| first.max(time.timestamp().as_millisecond() as u64));
        self.times_after(from - 1).take_while(|time| *time <= ms).last().unwrap_or(first)
    }

    /// A time as a clock in the zone shows it, with its offset.
    pub fn local(&self, ms: u64) -> String {
        self.zoned(ms).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
    }
}

fn timestamp(ms: u64) -> Timestamp {
    i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
}

/// A time in UTC, in a format of `strftime`.
pub(crate) fn utc(ms: u64, format: &str) -> String {
    Offset::UTC.to_datetime(timestamp(ms)).strftime(format).to_string()
}

pub(crate) fn rfc3339(ms: u64) -> String {
    utc(ms, "%Y-%m-%dT%H:%M:%SZ")
}

fn parse(expression: &str) -> Result<Cron, String> {
    if expression.len() > BYTES_MAX {
        return Err(format!("is longer than {BYTES_MAX} bytes"));
    }
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let is_nickname = fields.first().is_some_and(|first| first.starts_with('@'));
    if fields.first().is_some_and(|first| first.starts_with("TZ=") || first.starts_with("CRON_TZ=")) {
        return Err("begins with a time zone; put that in the schedule's timezone".into());
    }
    let length = if is_nickname { 1 } else { 5 };
    let is_time = |field: &&str| {
        let has_name = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"].iter();
        field.starts_with(|c: char| c.is_ascii_digit() || "*?".contains(c))
            || has_name.into_iter().any(|day| field.to_uppercase().starts_with(day))
    };
    let extra = fields.get(length..).unwrap_or_default();
    if let Some(command) = extra.iter().position(|field| is_nickname || !is_time(field)) {
        let (time, command) = fields.split_at(length + command);
        return Err(format!(
            "ends with {}, which is not a time; use {} and put the command in run.cmd",
            quoted(&command.join(" ")),
            quoted(&time.join(" "))
        ));
    }
    if !is_nickname && !(5..=6).contains(&fields.len()) {
        return Err(format!("has {} fields; expected {FIELDS}, and no seconds", fields.len()));
    }
    let parser = CronParser::builder()
        .dom_and_dow(true)
        .sloppy_ranges(true)
        .seconds(Seconds::Required)
        .year(Year::Optional)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    let parsed = parser.parse(&format!("{}{}", if is_nickname { "" } else { "0 " }, fields.join(" ")));
    parsed.map_err(|error| match is_nickname {
        true => format!("got {}, expected @hourly, @daily, @weekly, @monthly or @yearly", quoted(expression)),
        false => {
            let error = error.to_string();
            format!(
                "{} is not valid ({}); expected {FIELDS}",
                quoted(expression),
                error.trim_end_matches('.')
            )
        }
    })
}

fn unknown_zone(name: &str, zones: &Zones) -> String {
    let all: Vec<String> = zones.available().map(|zone| zone.to_string()).collect();
    let city = name.replace(' ', "_");
    let in_city =
        all.iter().find(|zone| zone.rsplit('/').next().is_some_and(|it| it.eq_ignore_ascii_case(&city)));
    let similar = || nearest(name.get(..64).unwrap_or(name), &Vec::from_iter(all.iter().map(String::as_str)));
    match in_city.map(String::as_str).or_else(similar) {
        Some(meant) => format!("unknown time zone {}; did you mean `{meant}`?", quoted(name)),
        None => format!("unknown time zone {}; expected an IANA name such as Europe/Berlin", quoted(name)),
    }
}

/// What a valid expression may not mean to its author.
pub(crate) fn doubts(expression: &str) -> Vec<Warning> {
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let is_restricted = |index: usize| fields.get(index).is_some_and(|field| !["*", "?"].contains(field));
    let both_days =
        "restricts the day of month and the day of week, and both must match; Unix cron needs only one";
    let six_fields = "has six fields: the first is the minute and the last is the year; there are no seconds";
    [(is_restricted(2) && is_restricted(4), both_days), (fields.len() == 6 && !is_restricted(5), six_fields)]
        .into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, message)| Warning::new("/cron", message))
        .collect()
}

//! From jobs and schedules as people write them to their canonical form.

use std::collections::BTreeSet;

use proffer_marathon::labels::{REPLACE, REVOCABLE, Scope};
use proffer_marathon::{Decimal, Invalid, InvalidKind, Warning, read_lenient};
use proffer_types::Role;
use proffer_types::text::quoted;
use serde_json::Value;

use crate::definition::ImageKind;
use crate::{Concurrency, Job, Schedule, Timetable, Zones, cron, limits};

/// Keys that are read separately, or that only GET returns.
const OTHER_KEYS: [&str; 5] = ["schedules", "activeRuns", "history", "historySummary", "$schema"];

/// A valid job.
#[derive(Clone, Debug)]
pub struct Parsed {
    pub job: Job,
    pub schedules: Vec<Schedule>,
    pub warnings: Vec<Warning>,
}

/// Parses a job with its schedules. `id` takes precedence over that in the document.
pub fn parse_job(value: &Value, id: Option<&str>, zones: &Zones) -> Result<Parsed, Invalid> {
    // Metronome calls a wrong type a broken rule, too.
    parse(value, id, zones).map_err(|invalid| Invalid { kind: InvalidKind::Rule, ..invalid })
}

fn parse(value: &Value, id: Option<&str>, zones: &Zones) -> Result<Parsed, Invalid> {
    let (mut job, mut warnings): (Job, _) = read_lenient(&edited(value, id, &OTHER_KEYS))?;
    check_id(&job.id)?;
    warnings.extend(job.drop_empty_constraints().into_iter().take(proffer_marathon::limits::PROBLEMS));
    let (run, policy) = (&job.run, job.policy()?);
    let size = serde_json::to_vec(&job).map_or(0, |bytes| bytes.len());
    let parents = BTreeSet::from_iter(job.parents());
    let rules = [
        (size > proffer_marathon::limits::SPEC_BYTES, "/", "is larger than 256 KiB"),
        (run.cpus < Decimal::milli(10), "/run/cpus", "must be at least 0.01"),
        (run.mem < Decimal::whole(32), "/run/mem", "must be at least 32 (MiB)"),
        (run.max_launch_delay == 0, "/run/maxLaunchDelay", "must be at least 1 (second)"),
        (run.docker.is_some() && run.ucr.is_some(), "/run/ucr", "cannot be combined with docker"),
        (
            run.ucr.as_ref().is_some_and(|ucr| ucr.image.kind == ImageKind::Appc),
            "/run/ucr/image/kind",
            "AppC images are not supported; use docker",
        ),
        (parents.len() < job.dependencies.len(), "/dependencies", "names a job twice"),
        (
            parents.len() > proffer_marathon::limits::DEPENDENCIES,
            "/dependencies",
            "has more than 256 entries",
        ),
    ];
    if let Some((_, path, message)) = rules.into_iter().find(|(is_broken, ..)| *is_broken) {
        return Err(Invalid::rule(path, message));
    }
    let (spec, more) = job.app(&Role::new("jobs").expect("a valid role"))?;
    if policy.layout.is_gang() && spec.is_bridge() && spec.network().is_none() {
        return Err(Invalid::rule(
            "/run/networks",
            "the members of a gang must reach each other; use the host's network or a named one",
        ));
    }
    let [_, _, disk, gpus] = proffer_cluster::scalars(spec.resources());
    if policy.is_revocable
        && (disk > 0 || gpus > 0 || policy.layout.is_gang() || spec.mounts().next().is_some())
    {
        return Err(Invalid::rule(
            format!("/labels/{REVOCABLE}"),
            "only CPUs and memory are revocable; remove the disk, GPUs, persistent volumes and gang",
        ));
    }
    let misspelled = job.labels.misspelled(Scope::Jobs);
    warnings.extend(more.into_iter().chain(misspelled).take(proffer_marathon::limits::PROBLEMS));

    let listed = match &value["schedules"] {
        Value::Null => &[][..],
        Value::Array(list) if list.len() <= limits::SCHEDULES => list,
        _ => {
            return Err(Invalid::rule(
                "/schedules",
                format!("expected a list of at most {}", limits::SCHEDULES),
            ));
        }
    };
    let mut schedules: Vec<Schedule> = Vec::new();
    for (index, value) in listed.iter().enumerate() {
        let path = format!("/schedules({index})");
        let (schedule, more) = parse_schedule(value, None, zones).map_err(|invalid| invalid.under(&path))?;
        if schedules.iter().any(|earlier| earlier.id == schedule.id) {
            return Err(Invalid::rule(format!("{path}/id"), "another schedule has this id"));
        }
        if policy.replaces && schedule.concurrency_policy == Concurrency::Allow {
            let message = format!("is ALLOW, so the label {REPLACE} has no effect; use FORBID");
            warnings.push(Warning::new(format!("{path}/concurrencyPolicy"), message));
        }
        warnings.extend(more.into_iter().map(|warning| warning.under(&path)));
        schedules.push(schedule);
    }
    Ok(Parsed { job, schedules, warnings })
}

/// Parses a schedule. `id` takes precedence over that in the document.
pub fn parse_schedule(
    value: &Value,
    id: Option<&str>,
    zones: &Zones,
) -> Result<(Schedule, Vec<Warning>), Invalid> {
    let read = read_lenient(&edited(value, id, &["nextRunAt"]));
    let (schedule, mut warnings): (Schedule, _) =
        read.map_err(|invalid| Invalid { kind: InvalidKind::Rule, ..invalid })?;
    check_id(&schedule.id)?;
    Timetable::new(&schedule.cron, &schedule.timezone, zones)?;
    if schedule.starting_deadline_seconds < 60 {
        return Err(Invalid::rule("/startingDeadlineSeconds", "must be at least 60"));
    }
    warnings.extend(cron::doubts(&schedule.cron));
    Ok((schedule, warnings))
}

fn edited(value: &Value, id: Option<&str>, without: &[&str]) -> Value {
    let mut value = value.clone();
    if let Some(object) = value.as_object_mut() {
        object.retain(|key, _| !without.contains(&key.as_str()));
        object.extend(id.map(|id| ("id".to_owned(), id.into())));
    }
    value
}

fn check_id(id: &str) -> Result<(), Invalid> {
    let is_segment = |segment: &str| {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        !segment.is_empty() && segment.trim_matches('-') == segment && segment.chars().all(is_allowed)
    };
    let most = proffer_marathon::limits::ID_BYTES - 1;
    let message = match id {
        "" => "is required".into(),
        _ if id.len() > most => format!("is longer than {most} characters"),
        _ if id.split('.').all(is_segment) => return Ok(()),
        _ => format!("got {}, expected words of a-z, 0-9 and inner dashes, joined by dots", quoted(id)),
    };
    Err(Invalid::rule("/id", message))
}

//! Cron expressions, time zones, and one run per scheduled time.

use serde_json::json;

use super::{World, at, every, job};
use crate::cron::utc;
use crate::{Timetable, Zones};

const NEW_YORK: &str = "America/New_York";

#[track_caller]
fn expect(cron: &str, zone: &str, after: &str, expected: &[&str]) {
    let timetable = Timetable::new(cron, zone, &Zones::bundled()).unwrap();
    let times = timetable.times_after(at(after)).take(expected.len());
    let times = times.map(|time| utc(time, "%F %R").trim_start_matches("2027-").to_owned());
    assert_eq!(Vec::from_iter(times), expected);
}

#[test]
fn a_fixed_time_in_a_gap_runs_at_its_end() {
    expect("30 2 * * *", NEW_YORK, "03-13 00:00", &["03-13 07:30", "03-14 07:00", "03-15 06:30"]);
    expect("0 0 * * *", "America/Santiago", "09-04 04:00", &["09-05 04:00"]);
    expect("0,30 2,3 * * *", NEW_YORK, "03-14 00:00", &["03-14 07:00", "03-14 07:30", "03-15 06:00"]);
}

#[test]
fn a_fixed_time_in_a_repeated_hour_runs_once() {
    expect("30 1 * * *", NEW_YORK, "11-06 06:00", &["11-07 05:30", "11-08 06:30"]);
    expect("30 1 * * *", NEW_YORK, "11-07 06:10", &["11-08 06:30"]);
}

#[test]
fn a_step_runs_in_both_passes_of_a_repeated_hour() {
    let times = ["11-07 05:30", "11-07 06:00", "11-07 06:30", "11-07 07:00"];
    expect("*/30 * * * *", NEW_YORK, "11-07 05:15", &times);
}

#[test]
fn the_dialect_is_metronomes() {
    for (cron, times) in [
        ("0 9 1-7 * 1", &["01-04 09:00", "02-01 09:00"][..]),
        ("0 0 12 * * *", &["01-12 00:00"]),
        ("0 0 29 2 *", &["2028-02-29 00:00"]),
        ("5/20 * * * *", &["01-01 00:05", "01-01 00:25"]),
        (" 0\t8 ? feb Mon-fri ", &["02-01 08:00"]),
        ("0 0 * * 7", &["01-03 00:00"]),
        ("0 0 L * *", &["01-31 00:00"]),
        ("0 0 * * 5L", &["01-29 00:00"]),
        ("0 0 * * 1#2", &["01-11 00:00"]),
        ("0 0 2W * *", &["02-02 00:00"]),
        ("@daily", &["01-02 00:00"]),
    ] {
        expect(cron, "UTC", "01-01 00:00", times);
    }
}

/// The scheduled times of the runs, and the status and number of the other times.
fn after_outage(cron: &str, deadline: u32, until: &str) -> (Vec<String>, Vec<(String, u32)>) {
    let mut world = World::new(1);
    let schedules = json!([{"id": "s", "cron": cron, "startingDeadlineSeconds": deadline}]);
    world.define(&job("a", "1", &json!({"schedules": schedules}))).unwrap();
    world.now = at(until);
    world.fail_over();
    world.run_for(2);
    let runs = world.runs("a");
    let omitted = runs.omitted.into_iter().map(|it| (it.status, it.count)).collect();
    (runs.runs.into_iter().filter_map(|run| run.scheduled_at).collect(), omitted)
}

#[test]
fn only_the_newest_time_runs_after_an_outage() {
    let missed = |count| vec![("MISSED".to_owned(), count)];
    assert_eq!(
        after_outage("*/5 * * * *", 900, "01-01 10:17"),
        (vec!["2027-01-01T10:15:00Z".into()], missed(2))
    );
    assert_eq!(after_outage("*/5 * * * *", 60, "01-01 10:17"), (vec![], missed(3)));
    assert_eq!(
        after_outage("* * * * *", 60, "12-01 10:17"),
        (vec!["2027-12-01T10:17:00Z".into()], missed(1_000))
    );
}

#[test]
fn no_crash_or_clock_step_repeats_a_time() {
    for calls in 1.. {
        let mut world = World::new(1);
        world.define(&job("a", "2", &json!({"schedules": every("* * * * *", "ALLOW")}))).unwrap();
        world.crash_after = Some(calls);
        world.run_for(130);
        world.now -= 600_000;
        world.settle();
        let explanation = world.report("a", |report, entry| report.explain(entry)).message;
        assert!(explanation.contains("The clock was set back"), "{explanation}");
        world.run_for(660);
        let times = world.started.iter().map(|it| &it.env["PROFFER_SCHEDULED_TIME"][11..16]);
        assert_eq!(Vec::from_iter(times), ["10:01", "10:02", "10:03"], "a crash after call {calls}");
        assert_eq!(world.jobs.get("a").unwrap().record.successes.count, 3);
        if world.crashes == 0 {
            return assert!(calls > 12);
        }
    }
}

#[test]
fn forbid_skips_times_through_a_failover() {
    let mut world = World::new(3);
    world.now -= 1_000;
    world.define(&job("a", "150", &json!({"schedules": every("* * * * *", "FORBID")}))).unwrap();
    world.run_for(71);
    world.fail_over();
    world.run_for(120);
    assert_eq!(world.starts(), [0, 180]);
    assert_eq!(Vec::from_iter(world.runs("a").omitted.into_iter().map(|it| it.status)), ["SKIPPED"; 2]);
    assert!(!world.jobs.get("a").unwrap().is_overdue());
}

#[test]
fn replace_starts_after_the_earlier_run_has_ended() {
    let mut world = World::new(3);
    let more = json!({"schedules": every("* * * * *", "FORBID"), "labels": {"PROFFER_REPLACE": "true"}});
    world.define(&job("a", "150", &more)).unwrap();
    world.run_for(119);
    world.tick();
    world.turn();
    assert_eq!(world.starts(), [60]);
    world.settle();
    assert_eq!((world.starts(), world.alive().len()), (vec![60, 120], 1));
    assert!(world.runs("a").runs[1].message.as_ref().unwrap().starts_with("replaced by"));
}

#[test]
fn a_run_without_room_fails_at_its_starting_deadline_and_is_overdue() {
    let mut world = World::new(0);
    let schedules = json!([{"id": "s", "cron": "5 * * * *", "startingDeadlineSeconds": 60}]);
    world.define(&job("a", "1", &json!({"schedules": schedules}))).unwrap();
    world.run_for(360);
    assert!(!world.jobs.get("a").unwrap().is_overdue());
    world.run_for(1);
    assert!(world.runs("a").runs[0].message.as_ref().unwrap().contains("starting deadline"));
    assert!(world.jobs.get("a").unwrap().is_overdue());

    world.masters = World::new(1).masters;
    world.start("a");
    world.run_for(1);
    assert!(!world.jobs.get("a").unwrap().is_overdue());
}

#[test]
fn a_pause_and_a_restore_pass_over_their_times() {
    let mut world = World::new(1);
    world.define(&job("a", "1", &json!({"schedules": every("* * * * *", "ALLOW")}))).unwrap();
    world.write("a", world.jobs.pause(world.jobs.get("a").unwrap(), world.now).ok());
    world.define(&job("a", "2", &json!({"schedules": every("* * * * *", "ALLOW")}))).unwrap();
    world.run_for(130);
    world.write("a", world.jobs.resume(world.jobs.get("a").unwrap(), world.now).ok());
    world.run_for(60);
    world.now += 120_000;
    world.jobs.after_restore(world.now);
    world.run_for(60);
    assert_eq!((world.starts(), world.runs("a").omitted), (vec![180, 360], vec![]));
}

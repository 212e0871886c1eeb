//! Definitions as people write them.

use serde_json::{Value, json};

use super::{World, every, job};
use crate::{Refusal, Zones, parse_job};

/// The first problem of a job with these keys, as `PATH: MESSAGE`.
fn refusal(more: &Value) -> String {
    let mut world = World::new(0);
    world.define(&job("a", "1", &json!({}))).unwrap();
    world.define(&job("b", "1", &json!({"dependencies": [{"id": "a"}]}))).unwrap();
    let Err(Refusal::Invalid(invalid)) = world.define(&job("a", "1", more)) else { return "accepted".into() };
    format!("{}: {}", invalid.problems[0].path, invalid.problems[0].message)
}

#[test]
fn a_bad_schedule_is_refused_with_its_cause() {
    for (cron, cause) in [
        ("0 0 30 2 *", "has no time in the future"),
        ("0 0 1 1 * 2020", "has no time in the future"),
        ("*/0 * * * *", "is not valid"),
        ("0 22-2 * * *", "is not valid"),
        ("0 3 * * * /usr/bin/backup --all", "use `0 3 * * *` and put the command in run.cmd"),
        ("0 3 * * * root backup", "use `0 3 * * *`"),
        ("@daily backup", "use `@daily`"),
        ("@reboot", "expected @hourly"),
        ("CRON_TZ=UTC 0 3 * * *", "begins with a time zone"),
        ("0 0 3 * * * *", "has 7 fields"),
        ("", "has 0 fields"),
    ] {
        let refusal = refusal(&json!({"schedules": every(cron, "ALLOW")}));
        assert!(refusal.starts_with("/schedules(0)/cron: ") && refusal.contains(cause), "{cron}: {refusal}");
    }
}

#[test]
fn a_bad_job_is_refused_with_the_path() {
    let zone = |name| json!({"schedules": [{"id": "s", "cron": "@daily", "timezone": name}]});
    for (more, expected) in [
        (zone("berlin"), "/schedules(0)/timezone: unknown time zone `berlin`; did you mean `Europe/Berlin`?"),
        (zone("../../etc/passwd"), "/schedules(0)/timezone: unknown"),
        (json!({"id": "Nightly_Backup"}), "/id: got"),
        (json!({"dependencies": [{"id": "b"}]}), "/dependencies(0)/id: this is a cycle"),
        (json!({"dependencies": [{"id": "a"}]}), "/dependencies(0)/id: a job cannot depend on itself"),
        (json!({"dependencies": [{"id": "c"}]}), "/dependencies(0)/id: there is no job `c`"),
        (
            json!({"labels": {"PROFFER_ARRAY": "1000000000"}}),
            "/labels/PROFFER_ARRAY: got `1000000000`, expected",
        ),
        (json!({"labels": {"PROFFER_ARRAY": "2", "PROFFER_GANG": "2"}}), "/labels/PROFFER_GANG: cannot be"),
        (json!({"labels": {"PROFFER_PARALLELISM": "2"}}), "/labels/PROFFER_PARALLELISM: needs"),
        (json!({"run": {}}), "/run"),
        (json!({"run": {"cmd": "a", "cpus": "many"}}), "/run/cpus: "),
        (json!({"run": {"cmd": "a", "gpus": 2000}}), "/run/gpus: "),
    ] {
        let refusal = refusal(&more);
        assert!(refusal.starts_with(expected), "{more}: {refusal}");
    }
}

#[test]
fn doubtful_input_gets_a_warning() {
    for (more, expected) in [
        (json!({"schedules": every("0 0 12 * * *", "ALLOW")}), "there are no seconds"),
        (json!({"schedules": every("0 9 1-7 * 1", "ALLOW")}), "both must match"),
        (json!({"labels": {"PROFFER_RETRY": "3"}}), "PROFFER_RETRIES"),
        (json!({"schedule": "R/2027-01-01T00:00:00Z/P1D"}), "/schedule"),
    ] {
        let warnings = parse_job(&job("a", "1", &more), None, &Zones::bundled()).unwrap().warnings;
        assert!(matches!(&warnings[..], [one] if one.to_string().contains(expected)), "{more}: {warnings:?}");
    }
}

#[test]
fn only_editors_read_the_files_of_a_job() {
    let mut world = World::new(0);
    world.define(&job("a", "1", &json!({"labels": {"PROFFER_FILE:a.conf": "hunter2"}}))).unwrap();
    for is_editor in [true, false] {
        let bodies = world.report("a", |report, entry| {
            [
                json!(report.detail(entry, is_editor)),
                crate::metronome::job(report, entry, is_editor, |_| true),
            ]
        });
        assert_eq!(bodies.each_ref().map(|body| body.to_string().contains("hunter2")), [is_editor; 2]);
        assert_eq!(bodies[0]["files"][0]["path"], "a.conf");
        assert_eq!(world.define(&bodies[1]).is_ok(), is_editor);
    }
}

#[test]
fn a_constraint_without_a_value_is_ignored_with_a_warning() {
    let parse = |constraints: Value| {
        let job = json!({"id": "a", "run": {"cmd": "x", "placement": {"constraints": constraints}}});
        parse_job(&job, None, &Zones::none()).unwrap()
    };
    let parsed = parse(json!([{"attribute": "rack", "operator": "EQ"}]));
    assert_eq!(parsed.job, parse(json!([])).job);
    assert_eq!(parsed.warnings[0].path, "/run/placement/constraints(0)");
}

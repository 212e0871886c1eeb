//! The pages of jobs.

use proffer_jobs::status::*;
use proffer_marathon::status::Shortfall;
use proffer_pages::data::{Frame, Output, Pages};
use proffer_pages::{self as pages, JobPage, Jobs, Page, RunPage};

use crate::data::Data;
use crate::markup::elements;

const FAILED_TASK: &str = "job:eng.render:20261218140000abcde:4:2";

/// An overdue array whose newest run waits. With `text`, that is in every field that users or agents can fill.
pub(crate) fn job(text: Option<&str>) -> JobPage {
    let or = |usual: &str| text.unwrap_or(usual).to_owned();
    let at = |time: &str| format!("2026-12-18T{time}Z");
    let attempt = |index, attempt, state: &str| Attempt {
        task: or(&format!("job:eng.render:20261218140000abcde:{index}:{attempt}")),
        index,
        attempt,
        state: state.into(),
        agent: or("agt_7f3a_c"),
        host: or("r2-node06"),
        network_address: Some(or("10.64.0.7")),
        launch: 7,
        message: or(if state == "FAILED" { "exited with code 3" } else { "" }),
        started_at: Some(at("14:00:01")),
        completed_at: Some(at("14:00:31")),
        ..Attempt::default()
    };
    let run = |id: &str, time: &str, status, duration_ms| Run {
        id: or(id),
        job: or("eng.render"),
        status,
        started_by: or("schedule hourly"),
        scheduled_at: Some(at(time)),
        created_at: at(time),
        duration_ms,
        kind: Kind::Array,
        size: 4,
        succeeded: if status == Status::Success { 4 } else { 0 },
        framework: or("fw_7f3a_1"),
        ..Run::default()
    };
    let failed = Run {
        message: Some(or("index 4 failed")),
        succeeded: 3,
        failed: 1,
        failed_indexes: or("4"),
        last_failure: Some(attempt(4, 2, "FAILED")),
        attempts: vec![attempt(1, 1, "FINISHED"), attempt(4, 1, "FAILED"), attempt(4, 2, "FAILED")],
        ..run("20261218140000abcde", "14:00:00", Status::Failed, 64_000)
    };
    let active = run("20261218150000abcde", "15:00:00", Status::Initial, 849_000);
    let schedule = Schedule {
        cron: or("0 * * * *"),
        timezone: or("America/New_York"),
        enabled: true,
        next_runs: vec!["2026-12-18T11:00:00-05:00".into(), "2026-12-18T12:00:00-05:00".into()],
        ..Schedule::default()
    };
    let job = Job {
        id: or("eng.render"),
        role: or("eng"),
        description: or("Renders the day's frames"),
        kind: Kind::Array,
        size: 4,
        schedules: vec![schedule],
        dependencies: text.map(str::to_owned).into_iter().collect(),
        overdue: true,
        next_run_at: Some(at("16:00:00")),
        active_runs: 1,
        last_run: Some(failed.clone()),
        success_count: 1,
        failure_count: 1,
        last_success_at: Some(at("11:00:41")),
        ..Job::default()
    };
    let mut detail =
        JobDetail { job, labels: [(or("PROFFER_ARRAY"), or("4"))].into(), ..JobDetail::default() };
    detail.setup = crate::services::setup(text);
    detail.definition["run"]["args"] = vec![or("render"), or("all frames")].into();
    detail.definition["run"]["mem"] = 512.into();
    let missed = Omitted {
        schedule: or("hourly"),
        status: "MISSED".into(),
        scheduled_at: at("13:00:00"),
        count: 2,
        message: or("proffer-services was not active in time"),
    };
    let waiting = Waiting {
        run: active.id.clone(),
        cause: "no_room".into(),
        message: or("4 tasks wait. No agent has room"),
        agents: vec![Shortfall { host: or("r2-node06"), short: vec![or("2 CPUs")] }],
        more_agents: 3,
        would_help: Some(or("2 more CPUs on r2-node06")),
    };
    let runs = vec![active, failed, run("20261218110000abcde", "11:00:00", Status::Success, 41_000)];
    let message = or("Its next scheduled time is 2026-12-18T16:00:00Z.").replace('`', "");
    JobPage {
        detail,
        runs: Runs { runs, omitted: vec![missed] },
        explanation: Explanation { job: or("eng.render"), message, runs: vec![waiting] },
    }
}

/// Every page of jobs in every look.
pub(crate) fn all(frame: &Frame, page: &JobPage) -> Vec<(&'static str, Page)> {
    let frame = &Frame { may_act: true, ..frame.clone() };
    let (job, runs) = (&page.detail.job, &page.runs.runs);
    let list = Jobs {
        queue: vec![proffer_jobs::status::Queued {
            job: job.id.clone(),
            run: "1".into(),
            role: job.role.clone(),
            position: 1,
            missing: vec![job.description.clone()],
            ..Default::default()
        }],
        jobs: vec![job.clone(), Job { paused: true, last_run: None, next_run_at: None, ..job.clone() }],
        page: Pages { first: 1, rows: 2, ..Pages::default() },
        statuses: [("OVERDUE", 1), ("PAUSED", 1)].into(),
        q: job.role.clone(),
        problem: String::new(),
    };
    let mut bare = JobPage::default();
    bare.detail.job.id.clone_from(&job.id);
    let failed = RunPage {
        run: runs[1].clone(),
        shown: runs[1].last_failure.clone(),
        output: Output { stream: "stderr".into(), text: job.description.clone(), ..Output::default() },
        waiting: None,
    };
    let waiting = RunPage {
        run: runs[0].clone(),
        waiting: page.explanation.runs.first().cloned(),
        ..RunPage::default()
    };
    vec![
        ("jobs", pages::jobs(frame, &list)),
        ("jobs-none", pages::jobs(frame, &Jobs::default())),
        ("jobs-down", pages::jobs(frame, &Jobs { problem: job.description.clone(), ..Jobs::default() })),
        ("job", pages::job(frame, page)),
        ("job-bare", pages::job(frame, &bare)),
        ("run", pages::run(frame, &failed)),
        ("run-waiting", pages::run(frame, &waiting)),
    ]
}

#[test]
fn a_job_has_its_times_in_order_and_links_to_the_failed_output() {
    let Data { frame, job, .. } = Data::default();
    let html = pages::job(&frame, &job).html.replace('\u{a0}', " ");
    let table = &html[html.find("Runs, and scheduled times").unwrap()..];
    let places = ["Waiting", "Failed", "Missed", "Succeeded"].map(|word| table.find(word).expect(word));
    assert!(places.is_sorted(), "{table}");
    let output = format!("/runs/20261218140000abcde?task={}#output\">", FAILED_TASK.replace(':', "%3A"));
    for part in [
        &format!("{output}Output of index 4, attempt 2</a>"),
        "With 1 earlier time.",
        "Fri 18 Dec 2026 11:00",
        "2 more CPUs on r2-node06",
        "This job is overdue",
        "512 MiB",
    ] {
        assert!(html.contains(part), "{part}: {html}");
    }
}

#[test]
fn actions_follow_the_state_and_the_permissions() {
    let Data { frame, mut job, .. } = Data::default();
    let buttons = |may_act, job: &JobPage| {
        let page = pages::job(&Frame { may_act, ..frame.clone() }, job);
        let head = elements(page.parts().find(|(id, _)| *id == "head").unwrap().1);
        let targets = head.iter().filter_map(|it| it.get("form").or_else(|| it.get("popovertarget")));
        Vec::from_iter(targets).join(" ")
    };
    assert_eq!((&*buttons(true, &job), &*buttons(false, &job)), ("run pause stop remove", ""));
    (job.detail.job.paused, job.detail.job.active_runs) = (true, 0);
    assert_eq!(buttons(true, &job), "run resume remove");
}

#[test]
fn a_failed_run_opens_on_the_attempt_that_failed() {
    let mut page = RunPage { run: job(None).runs.runs.remove(1), ..RunPage::default() };
    let first = page.run.attempts[0].task.clone();
    let chosen = |page: &RunPage, task| page.choose(task).unwrap().task.clone();
    assert_eq!([chosen(&page, ""), chosen(&page, "of another run")], [FAILED_TASK; 2]);
    assert_eq!(chosen(&page, &first), first);
    page.run.status = Status::Success;
    assert_eq!(chosen(&page, ""), first);
}

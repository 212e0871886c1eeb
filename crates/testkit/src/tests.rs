//! The kit passes the manual's scheduler, and finds the mistakes that `build.rs` plants in it.

use std::error::Error;
use std::time::Duration;

use proffer_client::{
    Conversion, Event, Expect, Labels, Launch, Options, Plan, Scheduler, StateWrite, TaskDefinition,
};
use proffer_types::{FrameworkInfo, Resources, Role, TaskId, TaskLaunch};

use crate::{Finding, Kind, Report, Scenario};

include!(concat!(env!("OUT_DIR"), "/replicas.rs"));

fn three_replicas<F>(run: fn(Vec<String>, usize, Vec<String>) -> F) -> Scenario
where
    F: Future<Output = Result<(), Box<dyn Error>>> + 'static,
{
    Scenario::new(move |masters| run(masters, 3, vec!["nginx".into()]))
        .settle_within(Duration::from_secs(30))
        .goal("three replicas run", |state| state.running().count() == 3)
}

#[track_caller]
fn first_finding(scenario: &Scenario, kind: Kind) -> Report {
    let report = (0..3).map(|seed| scenario.run(seed)).find(|report| report.has(kind));
    report.unwrap_or_else(|| panic!("three seeds show no {kind:?}"))
}

#[test]
fn the_scheduler_of_the_manual_passes() {
    use correct as replicas;
    Scenario::new(|masters| replicas::run(masters, 3, vec!["nginx".into()]))
        .instances(2)
        .goal("three replicas run", |state| state.running().count() == 3)
        .check(0..5);
}

#[test]
fn a_restart_without_the_framework_id_orphans_tasks() {
    let report = first_finding(&three_replicas(forgets_its_framework::run), Kind::OrphanedTask);
    let text = report.to_string();
    assert!(
        text.contains("orphaned task: replica-") && text.ends_with(&format!("PROFFER_SEED={}", report.seed)),
        "{text}"
    );
}

#[test]
fn offers_that_are_never_declined_are_hoarded() {
    first_finding(&three_replicas(never_declines::run), Kind::HoardedOffer);
}

#[test]
fn a_missing_revive_shows_only_under_faults() {
    first_finding(&three_replicas(never_revives::run), Kind::GoalNotReached);
    three_replicas(never_revives::run).faults(|_| false).check([0]);
}

#[test]
fn a_seed_repeats_its_run() {
    let scenario = three_replicas(correct::run).instances(2);
    let seeds = std::env::var("PROFFER_SEEDS").map_or(2, |text| text.parse().expect("a number"));
    let mut previous = Vec::new();
    for seed in 7..7 + seeds {
        let (one, again) = (scenario.run(seed), scenario.run(seed));
        let difference = one.trace.iter().zip(&again.trace).find(|(one, again)| one != again);
        assert_eq!(difference, None, "seed {seed}");
        assert!(one.findings.is_empty(), "{one}");
        assert_ne!(one.trace, std::mem::replace(&mut previous, again.trace));
    }
}

#[test]
fn a_task_that_the_test_does_not_want_is_orphaned() {
    let scenario = three_replicas(correct::run).chaos_for(Duration::ZERO);
    let findings = scenario.wanted(|_| false).settle_within(Duration::from_secs(5)).run(0).findings;
    let is_unwanted =
        |one: &&Finding| one.kind == Kind::OrphanedTask && one.detail.ends_with("does not want it");
    assert_eq!((findings.len(), findings.iter().filter(is_unwanted).count()), (3, 3), "{findings:?}");
}

/// Reserves a CPU and launches nothing on it.
async fn reserve_once(masters: Vec<String>) -> Result<(), Box<dyn Error>> {
    let info = FrameworkInfo { roles: vec![Role::new("db")?], ..FrameworkInfo::default() };
    let (handle, mut events) = Scheduler::connect(&masters, info, Options::default()).await?;
    loop {
        if let Event::Offers(offers) = events.next().await? {
            let reserve =
                Conversion::Reserve { resources: Resources::parse("cpus:1")?, labels: Labels::new() };
            handle.accept_plans(vec![Plan::new(vec![offers[0].id]).then(reserve)], true, None).await?;
            return Ok(handle.teardown().await?);
        }
    }
}

#[test]
fn a_reservation_without_a_task_is_leaked_unless_allowed() {
    let scenario =
        Scenario::new(reserve_once).chaos_for(Duration::ZERO).settle_within(Duration::from_secs(5));
    let findings = scenario.run(0).findings;
    assert!(matches!(&findings[..], [one] if one.kind == Kind::LeakedReservation), "{findings:?}");
    scenario.allow(Kind::LeakedReservation).check([0]);
}

#[test]
fn a_panic_is_reported_once() {
    let panics = |_| async { "x".parse::<u8>().map(drop).map_err(|error| -> String { panic!("{error}") }) };
    let scenario = Scenario::new(panics).chaos_for(Duration::ZERO);
    let findings = scenario.run(0).findings;
    assert!(
        matches!(&findings[..], [one] if one.kind == Kind::Panic && one.detail.contains("invalid digit")),
        "{findings:?}"
    );
}

/// Launches one task, and stores the state of each update.
async fn launch_a_definition(masters: Vec<String>) -> Result<(), Box<dyn Error>> {
    let info = FrameworkInfo { roles: vec![Role::star()], ..FrameworkInfo::default() };
    let (handle, mut events) = Scheduler::connect(&masters, info, Options::default()).await?;
    let mut definition = TaskDefinition::new(vec!["nginx".into()], Resources::parse("cpus:0.1;mem:32MiB")?);
    definition.container.hostname = "web".into();
    let task = TaskLaunch { task_id: TaskId::new("web")?, name: String::new(), env: [].into(), array: None };
    let mut launch = Some(Launch::new(definition, vec![task]));
    loop {
        match events.next().await? {
            Event::Offers(offers) => {
                for offer in offers {
                    match launch.take() {
                        Some(launch) => drop(handle.launch(&offer, launch, None).await?),
                        None => handle.decline(vec![offer.id], None).await?,
                    }
                }
            }
            Event::Update(task) => {
                handle
                    .put_state(vec![StateWrite::put("web", task.task_status().state.name(), Expect::Any)])
                    .await?;
            }
            _ => {}
        }
    }
}

#[test]
fn a_scheduler_can_use_the_extensible_types() {
    Scenario::new(launch_a_definition)
        .chaos_for(Duration::ZERO)
        .settle_within(Duration::from_secs(10))
        .goal("it has its options", |state| state.running().any(|task| task.spec.container.hostname == "web"))
        .goal("its status arrived", |state| state.stored("web").is_some_and(|state| state == b"RUNNING"))
        .check([0]);
}

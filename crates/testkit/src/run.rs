//! One run: faults for a while, then time to settle, then the verdict.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use proffer_simulate::{Chaos, Cluster, Fault, Finding, Kind, OfferWatch, Rng, Settings, State, leftovers};
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, timeout};

use crate::instance::{Instance, MASTERS};
use crate::report::Report;
use crate::scenario::Scenario;

/// Every run begins at this wall time, 2026-01-01.
const WALL_MS: u64 = 1_767_225_600_000;
/// How long the cluster must be as wanted. Longer than it takes to notice a lost agent or a hoarded offer.
const STABLE: Duration = Duration::from_secs(15);
const PERIOD: Duration = Duration::from_secs(1);

thread_local! {
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The wall time in milliseconds since 1970: virtual on the thread of a run, and the system's elsewhere.
pub fn wall_ms() -> u64 {
    match BEGAN.get() {
        Some(began) => WALL_MS + began.elapsed().as_millis() as u64,
        None => UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
    }
}

pub(crate) fn run(scenario: &Scenario, seed: u64) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    let runtime = runtime.expect("a runtime without threads can be built");
    let report = LocalSet::new().block_on(&runtime, Box::pin(simulate(scenario, seed)));
    BEGAN.set(None);
    report
}

async fn simulate(scenario: &Scenario, seed: u64) -> Report {
    BEGAN.set(Some(Instant::now()));
    let lines = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&lines);
    let cluster = Cluster::start(Settings {
        seed,
        masters: MASTERS.map(str::to_owned).into(),
        nodes: scenario.nodes.clone(),
        program: Arc::clone(&scenario.program),
        wall_ms: WALL_MS,
        trace: Arc::new(move |at, text| {
            sink.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(format!("{:8.3} {text}", at.as_secs_f64()));
        }),
    })
    .await;
    let (found, mut rng) = (RefCell::new(Vec::new()), Rng(seed.rotate_left(32)));
    let instances: Vec<Instance> = (1..=scenario.instances as u64).map(Instance::new).collect();
    let schedulers = instances.iter().map(|it| it.run(&scenario.start, &cluster, Rng(rng.draw()), &found));
    let schedulers = join_all(schedulers);
    let offers = async {
        let mut watch = OfferWatch::default();
        loop {
            sleep(PERIOD).await;
            let hoarded = watch.check(&cluster).await;
            hoarded.iter().for_each(|finding| cluster.note(finding.to_string()));
            found.borrow_mut().extend(hoarded);
        }
    };
    let test = async {
        drop(timeout(scenario.chaos, cause_faults(scenario, &cluster, &instances, seed, rng)).await);
        cluster.note("no more faults".into());
        settle(scenario, &cluster).await
    };
    let background = async { tokio::join!(biased; schedulers, offers) };
    let (state, mut findings) = tokio::select! {
        biased;
        verdict = test => verdict,
        _ = background => unreachable!("the offers are watched for ever"),
    };
    findings.extend(found.take().into_iter().filter(|finding| !scenario.allowed.contains(&finding.kind)));
    findings.sort_by_key(|finding| finding.kind);
    findings.dedup();
    let trace = std::mem::take(&mut *lines.lock().unwrap_or_else(PoisonError::into_inner));
    Report { seed, findings, trace, state }
}

async fn cause_faults(
    scenario: &Scenario,
    cluster: &Cluster,
    instances: &[Instance],
    seed: u64,
    mut rng: Rng,
) {
    let mut chaos = Chaos::new(seed);
    loop {
        let fault = chaos.next(cluster).await;
        let instance = instances.get(rng.below(instances.len() as u64) as usize);
        let Some(instance) = instance.filter(|_| (scenario.faults)(&fault)) else { continue };
        cluster.inject(fault, instance.number);
        if let Fault::SchedulerRestarts(downtime) = fault {
            instance.kill(downtime);
        }
    }
}

/// Waits until nothing is wrong for a while, or until the time is up.
async fn settle(scenario: &Scenario, cluster: &Cluster) -> (State, Vec<Finding>) {
    while !cluster.is_whole().await {
        sleep(PERIOD).await;
    }
    let (deadline, mut good_since) = (Instant::now() + scenario.settle, Instant::now());
    loop {
        let state = cluster.state().await;
        let mut findings = leftovers(&state, &scenario.wanted);
        for (name, _) in scenario.goals.iter().filter(|(_, holds)| !holds(&state)) {
            let detail = format!("`{name}` does not hold {:?} after the last fault", scenario.settle);
            findings.push(Finding { kind: Kind::GoalNotReached, detail });
        }
        findings.retain(|finding| !scenario.allowed.contains(&finding.kind));
        if !findings.is_empty() {
            good_since = Instant::now();
        }
        if good_since >= deadline || good_since.elapsed() >= STABLE {
            return (state, findings);
        }
        sleep(PERIOD).await;
    }
}

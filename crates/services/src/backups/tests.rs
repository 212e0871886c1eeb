use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use proffer_cluster::AgentId;
use proffer_records::backup::{Keep, Mode};
use proffer_restic::{RECORDS_HOST, Record, VolumeFacts};
use proffer_wire::backups::v1::Snapshot;

use super::catalog::{DAY_MS, batch_tags, log_for};
use super::plan::{self, Check, Task, Work};
use super::state::{Cause, Failure, Part, Repository, Restore, State};
use super::world::{Source, World};

const DB: &str = "eng/db/server";
const HOUR_MS: u64 = DAY_MS / 24;
const START_MS: u64 = 20_000 * DAY_MS;
const AGENT: AgentId = AgentId(1);

fn site() -> State {
    let mut state = State::default();
    state.site.mode = Mode::Active;
    for (name, team, is_log) in
        [("team-eng", "eng", false), ("log-eng", "eng", true), ("team-ads", "ads", false)]
    {
        state.site.repositories.insert(
            name.into(),
            Repository { team: team.into(), is_log, exists: true, ..Repository::default() },
        );
    }
    state
}

fn snapshot(id: String, host: &str, mut tags: Vec<String>) -> Snapshot {
    tags.push("proffer".into());
    Snapshot { id, host: host.into(), tags, bytes: 0 }
}

/// Its data and its record.
fn backup(name: &str, time_ms: u64, log: Option<u64>) -> [Snapshot; 2] {
    let id = format!("data{time_ms}");
    let record = Record {
        name: name.into(),
        started_ms: time_ms - 1,
        time_ms,
        log,
        snapshot: id.clone(),
        ..Record::default()
    };
    [snapshot(id, name, Vec::new()), snapshot(format!("record{time_ms}"), RECORDS_HOST, record.tags())]
}

fn tidy(state: &mut State, name: &str, snapshots: &mut Vec<Snapshot>, now: u64) {
    state.merge(name, snapshots, true);
    let expired = state.expire(name, snapshots, |_| true, now);
    snapshots.retain(|it| !expired.contains(&it.id));
    state.merge(name, snapshots, true);
}

#[test]
fn retention_keeps_the_last_backup_of_each_period_and_foreign_snapshots() {
    let (mut state, now) = (site(), START_MS + 10 * DAY_MS);
    state.site.schedule.keep = "last=2,daily=3".parse().expect("valid");
    let mut snapshots =
        Vec::from_iter((1..40).flat_map(|at| backup("eng/files", START_MS + at * 6 * HOUR_MS, None)));
    snapshots.push(Snapshot { id: "by-hand".into(), ..Snapshot::default() });
    snapshots.push(snapshot("interrupted".into(), "eng/files", Vec::new()));
    tidy(&mut state, "team-eng", &mut snapshots, now);
    let hours = state.items["eng/files"].listed().map(|it| (now - it.record.time_ms) / HOUR_MS);
    assert_eq!(Vec::from_iter(hours), [54, 30, 12, 6]);
    assert_eq!((snapshots.len(), &*snapshots[8].id), (9, "by-hand"));
}

#[test]
fn a_new_volume_does_not_displace_the_last_backup_of_its_destroyed_namesake() {
    let (mut state, mut snapshots) = (site(), Vec::new());
    state.site.schedule.keep = "last=1".parse().expect("valid");
    for (at, uid) in [(1, 7), (2, 7), (3, 9), (4, 9)] {
        let [data, mut marker] = backup("eng/files", START_MS + at, None);
        let mut record = Record::from_tags(&marker.tags).expect("a record");
        record.volume.uid = uid;
        marker = snapshot(marker.id, RECORDS_HOST, record.tags());
        snapshots.extend([data, marker]);
    }
    tidy(&mut state, "team-eng", &mut snapshots, START_MS + DAY_MS);
    assert_eq!(
        Vec::from_iter(state.items["eng/files"].listed().map(|it| it.record.time_ms - START_MS)),
        [2, 4]
    );
}

#[test]
fn a_repository_adds_only_complete_backups_of_its_own_team() {
    let mut state = site();
    let [_, without_data] = backup("ads/half", START_MS + 2, None);
    let snapshots = [backup("ads/files", START_MS, None), backup("eng/files", START_MS + 1, None)].concat();
    state.merge("team-ads", &[snapshots, vec![without_data]].concat(), true);
    assert_eq!(Vec::from_iter(state.items.keys()), ["ads/files"]);
}

#[test]
fn a_missing_batch_of_the_log_is_not_skipped() {
    let record =
        Record { name: DB.into(), started_ms: 15_000, time_ms: 16_000, log: Some(1), ..Record::default() };
    let batches =
        [0, 1, 2, 4].map(|number| snapshot(number.to_string(), DB, batch_tags(1, number, number * 10_000)));
    let ids = |until_ms| {
        log_for(&record, until_ms, &batches).map(|all| Vec::from_iter(all.iter().map(|it| &*it.id)))
    };
    assert_eq!(ids(Some(17_000)), Ok(vec!["1", "2"]));
    assert!(ids(None).expect_err("a gap").contains("after 1970-01-01T00:00:20Z"));
}

/// An hour has a batch of the log, and perhaps a backup, an interrupted one, a gap, retention or a lost catalog.
#[test]
fn random_histories_can_be_restored_to_every_promised_time() {
    for seed in 0..6 {
        let (mut state, mut bases, mut log) = (site(), Vec::new(), Vec::new());
        let keep = Keep { last: 1, daily: 2, weekly: 0, monthly: 0, log_days: 1, ..Keep::default() };
        let (mut archive, mut number, mut covered) = (None, 0, BTreeSet::new());
        for now in (0..100).map(|hour| START_MS + hour * HOUR_MS) {
            let happens = |one_in: u64| {
                BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, now, one_in)) % one_in == 0
            };
            let is_new = archive.is_none() || happens(30);
            if is_new {
                (archive, number) = (Some(now), 0);
            } else {
                covered.insert(now - 60_000);
            }
            number += u64::from(!is_new && happens(2));
            log.push(snapshot(format!("log{now}"), DB, batch_tags(archive.expect("open"), number, now)));
            if is_new || happens(9) {
                bases.extend(backup(DB, now + 1_000, archive));
                log.push(snapshot(
                    format!("after{now}"),
                    DB,
                    batch_tags(archive.expect("open"), number, now + 2_000),
                ));
            }
            bases.extend(happens(11).then(|| snapshot(format!("half{now}"), DB, Vec::new())));
            if happens(25) {
                state = site();
            }
            state.site.schedule.keep = keep;
            state.merge("team-eng", &bases, true);
            state.merge("log-eng", &log, true);
            for (name, snapshots, one_in) in [("team-eng", &mut bases, 4), ("log-eng", &mut log, 5)] {
                happens(one_in).then(|| tidy(&mut state, name, snapshots, now));
            }
            let item = &state.items[DB];
            assert!(item.listed().all(|backup| bases.iter().any(|it| it.id == backup.record.snapshot)));
            for at in covered.range(now - DAY_MS..) {
                let (backup, _) = item.choose(Some(*at)).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
                let batches = log_for(&backup.record, Some(*at), &log)
                    .unwrap_or_else(|why| panic!("seed {seed}: {why}"));
                assert!(
                    batches.last().and_then(|it| proffer_restic::tag::<u64>(&it.tags, "at")) >= Some(*at),
                    "seed {seed}"
                );
            }
        }
        let now = START_MS + 100 * HOUR_MS;
        tidy(&mut state, "team-eng", &mut bases, now);
        tidy(&mut state, "log-eng", &mut log, now);
        assert!(
            log.len() < 60 && bases.len() < 20,
            "seed {seed}: {} and {} are left",
            log.len(),
            bases.len()
        );
    }
}

fn beside(running: &[Task], state: &State, world: &World) -> Vec<Task> {
    let check = Check { next_ms: u64::MAX, passed: Some((START_MS, AGENT)), failure: None };
    plan::next(state, world, &check, running.into(), START_MS)
}

fn planned(state: &State, world: &World) -> Vec<Work> {
    beside(&[], state, world).into_iter().map(|it| it.work).collect()
}

fn world() -> World {
    let source = |name: &str| (name.to_owned(), Source { agent: Some(AGENT), ..Source::default() });
    World { sources: ["eng/a", "eng/b", "ads/c"].map(source).into(), agents: vec![AGENT], ..World::default() }
}

#[test]
fn teams_share_an_agent_and_only_an_active_site_writes() {
    let (mut state, world) = (site(), world());
    ["eng/a", "eng/b", "ads/c"].into_iter().zip(1..).for_each(|(name, at)| state.item(name).want(at));
    assert_eq!(planned(&state, &world), [Work::Save("eng/a".into()), Work::Save("ads/c".into())]);
    state.site.repositories.values_mut().for_each(|it| it.prune_ms = Some(1));
    for mode in [Mode::Drill, Mode::Replaced] {
        state.site.mode = mode;
        assert_eq!(planned(&state, &world), []);
    }
}

#[test]
fn a_restore_waits_for_its_agent_and_keeps_its_backup_from_retention() {
    let (mut state, mut world) = (site(), world());
    state.merge("team-eng", &backup("eng/a", START_MS, None), true);
    let part = Part {
        volume: "eng/copy".into(),
        agent: 2,
        backup: state.items["eng/a"].good().next().cloned(),
        ..Part::default()
    };
    state.restores.insert(7, Restore { parts: vec![part], ..Restore::default() });
    state.site.repositories.get_mut("team-eng").expect("known").prune_ms = Some(1);
    assert_eq!(planned(&state, &world), [Work::Restore(7, 0)]);
    world.away.push(AgentId(2));
    assert_eq!(planned(&state, &world), []);
}

#[test]
fn a_long_backup_does_not_delay_the_others_of_its_team() {
    let (mut state, world) = (site(), world());
    ["eng/a", "eng/b"].into_iter().zip(1..).for_each(|(name, at)| state.item(name).want(at));
    let mut running = beside(&[], &state, &world);
    assert_eq!(beside(&running, &state, &world), []);
    running[0].is_long = true;
    state.site.repositories.get_mut("team-eng").expect("known").prune_ms = Some(1);
    assert_eq!(beside(&running, &state, &world)[0].work, Work::Save("eng/b".into()));
    running[0].covers.push("eng/b".into());
    assert_eq!(beside(&running, &state, &world), []);
}

#[test]
fn only_the_lock_of_an_agent_that_is_gone_is_removed() {
    let (mut state, mut world) = (site(), world());
    state.site.repositories.get_mut("log-eng").expect("known").lockers.insert(2);
    assert_eq!(planned(&state, &world), [Work::Unlock("log-eng".into())]);
    world.away.push(AgentId(2));
    assert_eq!(planned(&state, &world), []);
}

#[test]
fn maintenance_resumes_on_the_agent_that_may_have_left_a_lock() {
    let (mut state, mut world, locker) = (site(), world(), AgentId(2));
    world.agents.push(locker);
    for (failures, expected) in [(1, locker), (3, locker), (50, AGENT)] {
        let repository = state.site.repositories.get_mut("team-eng").expect("known");
        repository.lockers.insert(locker.0);
        repository.prune_ms = Some(1);
        repository.failure =
            Some(Failure { count: failures, ..Failure::after(None, Cause::new("lost"), 0, 0) });
        let agents = Vec::from_iter(beside(&[], &state, &world).into_iter().map(|it| it.agent));
        assert_eq!(agents, [expected], "after {failures} failures");
    }
}

/// Pods of HDFS, each with the type that precedes its own.
const ORDERED: [(&str, Option<&str>); 5] = [
    ("data-0", Some("journal")),
    ("journal-0", Some("name")),
    ("journal-1", Some("name")),
    ("journal-2", Some("name")),
    ("name-0", None),
];

fn add_pod_backup(state: &mut State, pod: &str, time_ms: u64) {
    let after = ORDERED.iter().find(|it| it.0 == pod).and_then(|it| it.1.map(Into::into));
    let (name, volume) =
        (format!("eng/hdfs/{pod}"), VolumeFacts { pod: Some(pod.into()), after, ..VolumeFacts::default() });
    let record = Record {
        name: name.clone(),
        started_ms: time_ms,
        time_ms,
        snapshot: time_ms.to_string(),
        volume,
        ..Record::default()
    };
    state.item(&name).add("team-eng", record);
}

#[test]
fn a_backup_of_one_pod_type_is_followed_by_those_of_the_next() {
    let (mut state, mut world) = (site(), World { agents: vec![AGENT], ..World::default() });
    (state.site.ordered_ms, state.site.generation) = (START_MS, 1);
    for (pod, after) in ORDERED {
        let [pod_type, after] =
            [pod.split('-').next(), after].map(|it| it.map(|it| format!("eng/hdfs/{it}")));
        world.sources.insert(
            format!("eng/hdfs/{pod}"),
            Source { agent: Some(AGENT), pod_type, after, ..Source::default() },
        );
        add_pod_backup(&mut state, pod, 1);
    }
    state.item("eng/hdfs/name-0").want(2);
    state.item("eng/hdfs/journal-1").want(1);
    let mut order = Vec::new();
    while let [Work::Save(name)] = &planned(&state, &world)[..] {
        order.push(name.replace("eng/hdfs/", ""));
        add_pod_backup(&mut state, &order[order.len() - 1], START_MS + order.len() as u64);
        state.observe(&world, 1, START_MS);
    }
    assert_eq!(order, ["name-0", "journal-1", "journal-0", "journal-2", "data-0"]);
}

#[test]
fn a_restore_skips_the_backups_of_an_interrupted_run() {
    let mut state = site();
    let run = ["name-0", "journal-0", "journal-1", "journal-2", "data-0"];
    run.into_iter().zip(10..).for_each(|(pod, at)| add_pod_backup(&mut state, pod, at));
    let mut restored = Vec::new();
    for (pod, at) in run.into_iter().zip(20..) {
        add_pod_backup(&mut state, pod, at);
        let mut parts = run.map(|pod| {
            let backup = state.items[&format!("eng/hdfs/{pod}")].good().next().expect("a backup").clone();
            Part {
                volume: backup.record.name.clone(),
                facts: backup.record.volume.clone(),
                backup: Some(backup),
                ..Part::default()
            }
        });
        state.align(&mut parts);
        restored.push(parts.map(|it| it.backup.expect("a backup").record.time_ms));
    }
    assert_eq!(restored[..4], [[10, 11, 12, 13, 14]; 4]);
    assert_eq!(restored[4], [20, 21, 22, 23, 24]);
}

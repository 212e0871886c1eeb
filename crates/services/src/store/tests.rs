use std::cell::{Cell, RefCell};

use proffer_client::{Ended, Refused, RefusedKind};
use proffer_deployments::{Desired, Request};
use proffer_marathon::{Edit, Options, PathId, parse_app};
use proffer_types::level;
use proffer_types::limits::{STATE_PUT_BYTES_MAX, STATE_VALUE_BYTES_MAX, STATE_WRITES_MAX};
use serde_json::{Value, json};

use super::budget::CAPACITY;
use super::journal::JOURNAL;
use super::services::{commit, history};
use super::*;

/// A state store in memory, with the limits of a call.
#[derive(Clone, Default)]
struct Memory {
    entries: RefCell<BTreeMap<String, (Vec<u8>, u64)>>,
    puts: Cell<u64>,
    /// The number of the call that is refused as too large, and of the first one that is lost.
    full_at: Cell<Option<u64>>,
    lost_from: Cell<Option<u64>>,
}

fn refusal(reason: &str) -> CallError {
    Refused { kind: RefusedKind::Precondition, reason: reason.into(), message: String::new() }.into()
}

impl Backend for &Memory {
    async fn put(&self, writes: Vec<StateWrite>) -> Result<u64, CallError> {
        tokio::task::yield_now().await;
        let (number, mut entries) = (self.puts.get() + 1, self.entries.borrow_mut());
        self.puts.set(number);
        if self.lost_from.get().is_some_and(|first| number >= first) {
            return Err(CallError::Ended(Ended::Fenced));
        }
        if self.full_at.get() == Some(number) {
            return Err(refusal("STATE_FULL"));
        }
        let sizes = || writes.iter().map(|write| write.key.len() + write.value.as_ref().map_or(0, Vec::len));
        assert!(writes.len() <= STATE_WRITES_MAX && sizes().sum::<usize>() <= STATE_PUT_BYTES_MAX);
        assert!(sizes().all(|bytes| bytes <= STATE_VALUE_BYTES_MAX));
        let keys: std::collections::BTreeSet<&String> = writes.iter().map(|write| &write.key).collect();
        assert_eq!(keys.len(), writes.len(), "each key at most once");
        for write in &writes {
            let found = entries.get(&write.key).map_or(Expect::Absent, |entry| Expect::Revision(entry.1));
            if write.expect != Expect::Any && write.expect != found {
                return Err(refusal("STATE_CONFLICT"));
            }
        }
        for StateWrite { key, value, .. } in writes {
            drop(match value {
                Some(value) => entries.insert(key, (value, number)),
                None => entries.remove(&key),
            });
        }
        Ok(number)
    }

    async fn get(&self, prefix: &str) -> Result<Vec<StateEntry>, CallError> {
        let entries = self.entries.borrow().clone().into_iter().filter(|(key, _)| key.starts_with(prefix));
        Ok(entries.map(|(key, (value, revision))| StateEntry { key, value, revision }).collect())
    }
}

impl Memory {
    async fn load(&self) -> (Store<&Self>, Desired) {
        let store = Store::open(self).await.unwrap();
        (store.clone(), services::load(&store, Options::default()).await.unwrap())
    }

    fn keys(&self, prefix: &str) -> usize {
        self.entries.borrow().keys().filter(|key| key.starts_with(prefix)).count()
    }
}

fn id(text: &str) -> PathId {
    text.parse().unwrap()
}

fn changed(desired: &Desired, now: u64, change: impl FnOnce(&mut Edit)) -> Desired {
    let mut edit = desired.edit(now);
    change(&mut edit);
    let request = Request { now, author: "ann".into(), force: true, ..Request::default() };
    desired.submit(edit.finish().unwrap(), &request).unwrap().0
}

fn put(edit: &mut Edit, app: &Value) {
    edit.put(parse_app(app, &PathId::root()).unwrap().0);
}

/// Text that compresses to about half.
fn noise(seed: u64, bytes: usize) -> String {
    let next =
        |x: &u64| Some(x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407));
    std::iter::successors(Some(seed), next)
        .skip(1)
        .take(bytes / 8)
        .map(|x| format!("{:08x}", x >> 32))
        .collect()
}

#[track_caller]
fn assert_same(a: &Desired, b: &Desired) {
    assert!(a.tree() == b.tree(), "the trees differ");
    assert!(a.writes_since(&Desired::default()) == b.writes_since(&Desired::default()), "the records differ");
}

#[tokio::test]
async fn fifty_versions_are_kept_and_go_with_their_service() {
    let memory = Memory::default();
    let (mut store, mut desired) = memory.load().await;
    for version in 1..=60 {
        // One version takes several parts, and the next one fewer.
        let text = noise(version, if version == 55 { 200_000 } else { 8 });
        let app = json!({"id": "/a/b", "cmd": "x", "labels": {"text": text}});
        let next = changed(&desired, version, |edit| put(edit, &app));
        commit(&store, &desired, &next, true).await.unwrap();
        desired = next;
        if version % 11 == 0 {
            let (again, loaded) = memory.load().await;
            assert_same(&loaded, &desired);
            assert_eq!(*again.ledger(), *store.ledger());
            (store, desired) = (again, loaded);
        }
    }
    let earlier = history(&&memory, &id("/a/b")).await.unwrap();
    assert_eq!(earlier.iter().map(|one| one.version.0).collect::<Vec<_>>(), (11..60).collect::<Vec<_>>());
    assert_eq!(
        (memory.keys("history/"), memory.keys("state/service:")),
        (50, 1),
        "one version has two parts"
    );
    assert!(history(&&memory, &id("/a")).await.unwrap().is_empty());

    let next = changed(&desired, 61, |edit| assert!(edit.remove_group(&id("/a"))));
    commit(&store, &desired, &next, true).await.unwrap();
    assert_eq!(
        (memory.keys("history/"), memory.keys("state/service:"), memory.keys("state/group:a")),
        (0, 0, 0)
    );
    assert_same(&memory.load().await.1, &next);
}

#[tokio::test]
async fn a_large_change_is_atomic_wherever_it_is_interrupted() {
    let start = Memory::default();
    let (store, empty) = start.load().await;
    let old = changed(&empty, 1, |edit| put(edit, &json!({"id": "/old", "cmd": "x"})));
    commit(&store, &empty, &old, true).await.unwrap();
    let new = changed(&old, 2, |edit| {
        edit.remove(&id("/old"));
        for n in 0..60 {
            put(edit, &json!({"id": format!("/g/s{n}"), "cmd": "x", "labels": {"text": noise(n, 60_000)}}));
        }
    });
    let mut outcomes = Vec::new();
    for calls in 1.. {
        let memory = start.clone();
        let store = memory.load().await.0;
        memory.lost_from.set(Some(memory.puts.get() + calls));
        let result = commit(&store, &old, &new, true).await;
        memory.lost_from.set(None);
        let loaded = memory.load().await.1;
        let is_new = loaded.tree().get(&id("/old")).is_none();
        assert_same(&loaded, if is_new { &new } else { &old });
        assert_eq!(memory.keys(JOURNAL), 0);
        outcomes.push((is_new, result.is_ok()));
        if result.is_ok() {
            break;
        }
    }
    assert!(outcomes.len() > 4, "it takes several calls: {outcomes:?}");
    outcomes.dedup();
    assert_eq!(outcomes, [(false, false), (true, false), (true, true)]);

    // A refusal leaves nothing, and the store stays usable.
    start.full_at.set(Some(start.puts.get() + 2));
    assert!(matches!(commit(&store, &old, &new, true).await, Err(Error::Refused(_))));
    assert_eq!((start.keys(JOURNAL), start.keys("state/service:")), (0, 1));
    commit(&store, &old, &old, true).await.unwrap();
}

#[tokio::test]
async fn a_restored_backup_is_noticed() {
    let memory = Memory::default();
    let (store, desired) = memory.load().await;
    let backup = memory.clone();
    commit(&store, &desired, &desired, true).await.unwrap();
    memory.entries.swap(&backup.entries);
    assert!(matches!(commit(&store, &desired, &desired, true).await, Err(Error::Lost(_))));
}

/// Commits one record of the team `red`.
async fn write(store: &Store<&Memory>, key: &str, bytes: usize) -> Result<(), Error> {
    let mut batch = store.batch();
    batch.set(key.into(), "red", &vec![1; bytes]);
    batch.commit().await
}

/// Release 0.4.0 starts only if the value is exactly `1`.
#[tokio::test]
async fn the_format_rises_with_the_cluster_version_and_never_falls() {
    let memory = Memory::default();
    for (version, expected) in [
        (0, b"1"),
        (level::V0_4, b"1"),
        (level::V0_5, b"2"),
        (0, b"2"),
        (level::V0_6, b"3"),
        (level::V0_5, b"3"),
    ] {
        let store = Store::open(&memory).await.unwrap();
        assert_eq!(store.upgrade(version).await.unwrap() >= level::V0_5, expected != b"1");
        write(&store, "job/a/x", 1).await.unwrap();
        assert_eq!(memory.entries.borrow()[format::KEY].0, expected);
    }
}

#[tokio::test]
async fn concurrent_commits_take_turns() {
    let memory = Memory::default();
    let store = Store::open(&memory).await.unwrap();
    tokio::try_join!(write(&store, "package:a", 2 << 20), write(&store, "job/a/x", 9)).unwrap();
    assert_eq!(store.used().total, Usage::of("package:a", 2 << 20).plus(Usage::of("job/a/x", 9)));
}

#[tokio::test]
async fn no_commit_overwrites_an_interrupted_journal() {
    let memory = Memory::default();
    let store = Store::open(&memory).await.unwrap();
    memory.lost_from.set(Some(3));
    assert!(write(&store, "package:a", 2 << 20).await.is_err());
    memory.lost_from.set(None);
    assert!(matches!(write(&store, "package:b", 2 << 20).await, Err(Error::Lost(_))));
    Store::open(&memory).await.unwrap();
    assert_eq!((memory.keys("package:a"), memory.keys("package:b")), (32, 0));
}

#[tokio::test]
async fn records_over_a_share_are_left_out_of_their_batch() {
    let memory = Memory::default();
    let store = Store::open(&memory).await.unwrap();
    store.ledger().set("p".into(), "red", CAPACITY.bytes / 16 * 15);
    let mut batch = store.batch();
    let added =
        ["red", "blue"].map(|team| batch.set_all(team, [(format!("job/{team}"), vec![1])], true).is_ok());
    batch.commit().await.unwrap();
    assert_eq!((added, memory.keys("job/"), store.ledger().records.len()), ([false, true], 1, 2));
}

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/services-format-1.json");

/// The file has a pod, and an app in its second version with a running deployment and a failure. It must not change.
#[tokio::test]
async fn format_1_is_still_read() {
    let stored: BTreeMap<String, String> = serde_json::from_slice(&std::fs::read(GOLDEN).unwrap()).unwrap();
    let bytes = |text: &str| {
        (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
    };
    let memory = Memory::default();
    memory.entries.replace(stored.iter().map(|(key, value)| (key.clone(), (bytes(value), 1))).collect());

    let (desired, web) = (memory.load().await.1, id("/shop/web"));
    let service = desired.tree().get(&web).unwrap();
    let app = service.spec.as_app().unwrap();
    assert_eq!((app.cmd.as_deref(), app.instances, app.cpus.to_milli()), (Some("two"), 3, 250));
    assert_eq!((app.constraints.len(), app.health_checks[0].path.as_deref()), (1, Some("/up")));
    assert_eq!((service.last_config_change_at.0, service.spec.ports()[0].service_port), (2_000, 10_000));
    assert_eq!(desired.tree().get(&id("/shop/db")).unwrap().spec.as_pod().unwrap().containers[0].name, "db");
    assert_eq!(desired.deployment_of(&web).unwrap().author, "ann");
    assert_eq!(
        (desired.last_failure(&web).unwrap().host.as_str(), desired.delay_until(&web)),
        ("n4", Some(4_000))
    );
    let earlier = history(&&memory, &web).await.unwrap();
    assert_eq!(earlier[0].spec.as_app().unwrap().cmd.as_deref(), Some("one"));
}

#[tokio::test]
async fn a_team_that_has_filled_its_share_leaves_room_for_another() {
    let memory = Memory::default();
    let (store, mut desired) = memory.load().await;
    let packages = Usage { keys: 1, bytes: CAPACITY.bytes / 16 * 15 - 30_000 };
    store.ledger().used.replace(Default::default(), ("red", packages));
    let mut add = async |name: &str, now| {
        let app = json!({"id": name, "cmd": "x", "labels": {"text": noise(now, 30_000)}});
        let next = changed(&desired, now, |edit| put(edit, &app));
        commit(&store, &desired, &next, true).await.map(|()| desired = next)
    };
    add("/red/a", 1).await.unwrap();
    assert!(matches!(add("/red/b", 2).await, Err(Error::OverShare { team, .. }) if team == "red"));
    add("/blue/a", 3).await.unwrap();
    add("/blue/a", 4).await.unwrap();
    assert_eq!(memory.keys("history/blue_a/"), 1, "it keeps its versions");
    let removed = changed(&desired, 5, |edit| _ = edit.remove(&id("/red/a")));
    commit(&store, &desired, &removed, true).await.unwrap();
}

#[tokio::test]
async fn a_journal_needs_room_beside_the_packages_and_never_blocks_the_start() {
    let memory = Memory::default();
    let (store, empty) = memory.load().await;
    let large = changed(&empty, 1, |edit| {
        for n in 0..60 {
            put(edit, &json!({"id": format!("/g/s{n}"), "cmd": "x", "labels": {"text": noise(n, 60_000)}}));
        }
    });
    let packages = Usage { keys: 1, bytes: CAPACITY.bytes - (3 << 20) };
    store.ledger().used.replace(Default::default(), ("red", packages));
    assert!(matches!(commit(&store, &empty, &large, false).await, Err(Error::Refused(_))));

    // An earlier version committed such a journal.
    let roomy = Memory::default();
    commit(&roomy.load().await.0, &empty, &large, false).await.unwrap();
    let writes =
        Vec::from_iter((&roomy).get("state/").await.unwrap().into_iter().map(|it| (it.key, Some(it.value))));
    let mut parts = Vec::new();
    record::write(&mut parts, JOURNAL, 0, &record::pack(&record::serialize(&writes)));
    store.put_plain(parts).await.unwrap();
    memory.full_at.set(Some(memory.puts.get() + 1));
    assert_same(&memory.load().await.1, &large);
    assert_eq!(memory.keys(JOURNAL), 0);
}

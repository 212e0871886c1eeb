use std::cell::{Cell, RefCell};

use proffer_client::{Ended, Refused, RefusedKind};
use proffer_deployments::Request;
use proffer_marathon::{Edit, parse_app};
use proffer_types::limits::STATE_VALUE_BYTES_MAX;
use serde_json::{Value, json};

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

impl Backend for Memory {
    async fn put(&self, writes: Vec<StateWrite>) -> Result<u64, CallError> {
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
    async fn load(&self) -> (Store, Desired) {
        Store::load(self, Options::default()).await.unwrap()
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
        store.commit(&memory, &desired, &next, true).await.unwrap();
        desired = next;
        if version % 11 == 0 {
            let (again, loaded) = memory.load().await;
            assert_same(&loaded, &desired);
            assert_eq!((&again.used, &again.sizes), (&store.used, &store.sizes));
            (store, desired) = (again, loaded);
        }
    }
    let earlier = history(&memory, &id("/a/b")).await.unwrap();
    assert_eq!(earlier.iter().map(|one| one.version.0).collect::<Vec<_>>(), (11..60).collect::<Vec<_>>());
    assert_eq!(
        (memory.keys("history/"), memory.keys("state/service:")),
        (50, 1),
        "one version has two parts"
    );
    assert!(history(&memory, &id("/a")).await.unwrap().is_empty());

    let next = changed(&desired, 61, |edit| assert!(edit.remove_group(&id("/a"))));
    store.commit(&memory, &desired, &next, true).await.unwrap();
    assert_eq!(
        (memory.keys("history/"), memory.keys("state/service:"), memory.keys("state/group:a")),
        (0, 0, 0)
    );
    assert_same(&memory.load().await.1, &next);
}

#[tokio::test]
async fn a_large_change_is_atomic_wherever_it_is_interrupted() {
    let start = Memory::default();
    let (mut store, empty) = start.load().await;
    let old = changed(&empty, 1, |edit| put(edit, &json!({"id": "/old", "cmd": "x"})));
    store.commit(&start, &empty, &old, true).await.unwrap();
    let new = changed(&old, 2, |edit| {
        edit.remove(&id("/old"));
        for n in 0..60 {
            put(edit, &json!({"id": format!("/g/s{n}"), "cmd": "x", "labels": {"text": noise(n, 60_000)}}));
        }
    });
    let mut outcomes = Vec::new();
    for calls in 1.. {
        let memory = start.clone();
        let mut store = memory.load().await.0;
        memory.lost_from.set(Some(memory.puts.get() + calls));
        let result = store.commit(&memory, &old, &new, true).await;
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
    assert!(matches!(store.commit(&start, &old, &new, true).await, Err(Error::Refused(_))));
    assert_eq!((start.keys(JOURNAL), start.keys("state/service:")), (0, 1));
    store.commit(&start, &old, &old, true).await.unwrap();
}

#[tokio::test]
async fn a_restored_backup_and_a_newer_format_are_noticed() {
    let memory = Memory::default();
    let (mut store, desired) = memory.load().await;
    let backup = memory.clone();
    store.commit(&memory, &desired, &desired, true).await.unwrap();
    assert!(matches!(store.commit(&backup, &desired, &desired, true).await, Err(Error::Lost(_))));

    memory.entries.borrow_mut().insert(FORMAT_KEY.into(), (b"2".to_vec(), 9));
    let error = Store::load(&memory, Options::default()).await.unwrap_err().to_string();
    assert!(error.contains("upgrade proffer-services"), "{error}");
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
    let earlier = history(&memory, &web).await.unwrap();
    assert_eq!(earlier[0].spec.as_app().unwrap().cmd.as_deref(), Some("one"));
}

#[tokio::test]
async fn a_team_that_has_filled_its_share_leaves_room_for_another() {
    let memory = Memory::default();
    let (mut store, mut desired) = memory.load().await;
    let mut packages = Accounts::default();
    packages.replace("red", Usage::default(), Usage { keys: 1, bytes: CAPACITY.bytes / 16 * 15 - 30_000 });
    store.budget().packages.set(packages);
    let mut add = async |name: &str, now| {
        let app = json!({"id": name, "cmd": "x", "labels": {"text": noise(now, 30_000)}});
        let next = changed(&desired, now, |edit| put(edit, &app));
        store.commit(&memory, &desired, &next, true).await.map(|()| desired = next)
    };
    add("/red/a", 1).await.unwrap();
    assert!(matches!(add("/red/b", 2).await, Err(Error::OverShare { team, .. }) if team == "red"));
    add("/blue/a", 3).await.unwrap();
    add("/blue/a", 4).await.unwrap();
    assert_eq!(memory.keys("history/blue_a/"), 1, "it keeps its versions");
    let removed = changed(&desired, 5, |edit| _ = edit.remove(&id("/red/a")));
    store.commit(&memory, &desired, &removed, true).await.unwrap();
}

#[tokio::test]
async fn a_journal_needs_room_beside_the_packages_and_never_blocks_the_start() {
    let memory = Memory::default();
    let (mut store, empty) = memory.load().await;
    let large = changed(&empty, 1, |edit| {
        for n in 0..60 {
            put(edit, &json!({"id": format!("/g/s{n}"), "cmd": "x", "labels": {"text": noise(n, 60_000)}}));
        }
    });
    let mut packages = Accounts::default();
    packages.replace("red", Usage::default(), Usage { keys: 1, bytes: CAPACITY.bytes - (3 << 20) });
    store.budget().packages.set(packages);
    assert!(matches!(store.commit(&memory, &empty, &large, false).await, Err(Error::Refused(_))));

    // An earlier version committed such a journal.
    let mut parts = Vec::new();
    record::write(&mut parts, JOURNAL, 0, Some(&record::serialize(&store.delta(&empty, &large).writes)));
    store.put_all(&memory, parts).await.unwrap();
    memory.full_at.set(Some(memory.puts.get() + 1));
    assert_same(&memory.load().await.1, &large);
    assert_eq!(memory.keys(JOURNAL), 0);
}

//! Host directories that several services use, together or in turn.

use proffer_marathon::Spec;
use proffer_marathon::labels::{PER_AGENT, PINNED, PROJECT};
use proffer_marathon::status::Cause;
use serde_json::{Value, json};

use super::cluster::{Cluster, agent};
use super::pinned::on;
use super::properties::{control_randomly, disturb};
use super::{app, path, resident};
use crate::*;

/// A service of the project that its id names. A mount is `PATH`, `PATH:ro`, or the name of a persistent volume.
fn with(id: &str, mounts: &str, mut more: Value) -> Spec {
    let volume = |(at, mount): (usize, &str)| match mount.strip_suffix(":ro") {
        _ if !mount.starts_with('/') => json!({"containerPath": mount, "persistent": {"size": 100}}),
        Some(path) => json!({"containerPath": format!("/m{at}"), "hostPath": path, "mode": "RO"}),
        None => json!({"containerPath": format!("/m{at}"), "hostPath": mount, "mode": "RW"}),
    };
    more["labels"][PROJECT] = json!(path(id).parent().name());
    more["container"] =
        json!({"type": "MESOS", "volumes": Value::from_iter(mounts.split(' ').enumerate().map(volume))});
    app(id, path(id).name(), 1, more)
}

fn service(id: &str, mounts: &str) -> Spec {
    with(id, mounts, json!({}))
}

fn remove(cluster: &mut Cluster, id: &str) {
    cluster.try_edit(true, |edit| _ = edit.remove(&path(id))).unwrap();
}

fn refusal(cluster: &mut Cluster, force: bool, spec: Spec) -> String {
    cluster.try_edit(force, |edit| edit.put(spec)).unwrap_err().to_string()
}

/// `/shop/db` runs on agent 1, which placement alone would not choose again.
fn running(mounts: &str) -> Cluster {
    let mut cluster = resident::cluster(3, 4, 1);
    cluster.deploy(with("/shop/db", mounts, on("n1")));
    cluster
}

#[test]
fn a_renamed_service_starts_on_its_data_after_the_old_one_has_stopped() {
    let cases = [
        ("/srv/db", service("/shop/pg", "/srv/db/")),
        ("/srv/db data", service("/shop/pg", "/srv/db data")),
        ("/srv/db", with("/store/pg", "/srv/db", json!({"role": "store"}))),
    ];
    for (mounts, new) in cases {
        let (mut cluster, id) = (running(mounts), new.id().to_string());
        remove(&mut cluster, "/shop/db");
        cluster.fail_over();
        cluster.put([new]);
        assert_eq!(cluster.census(), "db=1");
        assert!(cluster.why(&id).message.contains("to stop, which still writes to /srv/db"));
        cluster.settle();
        assert_eq!((cluster.census(), cluster.spread()), ("pg=1".into(), vec![0, 1, 0]));
    }
}

#[test]
fn a_former_name_finds_the_data_where_it_is_now() {
    let mut cluster = running("/srv/db");
    remove(&mut cluster, "/shop/db");
    cluster.deploy(service("/store/db", "/srv/db"));
    assert!(refusal(&mut cluster, false, service("/shop/db", "/srv/db")).contains("as /store/db of"));
    cluster.deploy(with("/store/db", "/srv/db", on("n2")));
    remove(&mut cluster, "/store/db");
    cluster.settle();
    assert!(refusal(&mut cluster, false, with("/shop/db", "/srv/db", on("n1"))).contains("/srv/db on n2"));
    cluster.deploy(service("/shop/db", "/srv/db"));
    assert_eq!(cluster.spread(), [0, 0, 1]);
}

#[test]
fn another_team_neither_inherits_nor_waits() {
    let mut cluster = running("/srv/db");
    remove(&mut cluster, "/shop/db");
    let mut edit = cluster.desired.edit(cluster.now);
    edit.put(with("/ads/db", "/srv/db", json!({"role": "ads"})));
    let request = Request { author: "bob".into(), ..cluster.request(false) };
    cluster.change(cluster.desired.submit(edit.finish().unwrap(), &request).unwrap().0);
    assert_eq!(cluster.spread(), [1, 1, 0]);
}

#[test]
fn a_group_starts_on_an_agent_that_suits_all_members() {
    for (more, spread) in [(json!({}), [0, 4, 0]), (on("n2"), [0, 0, 4])] {
        let mut cluster = Cluster::with(vec![agent(0, 3, "*"), agent(1, 4, "*"), agent(2, 4, "*")], 1);
        let readers = with("/shop/a", "/srv:ro", json!({"instances": 2}));
        cluster.put([readers, service("/shop/b", "/srv/b"), with("/shop/c", "/srv/c", more)]);
        assert_eq!(cluster.spread(), spread);
    }
}

#[test]
fn unrelated_services_are_not_tied() {
    let system = "/etc/localtime /var/run/docker.sock /:ro";
    let cases = [
        (system, service("/shop/b", system), [1, 1, 0]),
        ("/srv/db:ro", service("/shop/b", "/srv/db:ro"), [1, 1, 0]),
        ("/srv/db", service("/shop/b", "/srv/db2 /:ro"), [1, 1, 0]),
        ("/srv/db", service("/ads/b", "/srv/db:ro"), [1, 1, 0]),
        ("/srv/db", with("/shop/b", "/srv/db", on("n2")), [0, 1, 1]),
        ("/srv/db", with("/shop/b", "/srv/db", json!({"labels": {PINNED: "false"}})), [1, 1, 0]),
        ("/srv/db", with("/shop/b", "/srv/db", json!({"labels": {PER_AGENT: "true"}})), [1, 2, 1]),
    ];
    for (mounts, other, spread) in cases {
        let mut cluster = running(mounts);
        cluster.try_edit(false, |edit| edit.put(other.clone())).unwrap();
        assert_eq!(cluster.spread(), spread, "{other:?}");
    }
}

#[test]
fn a_reader_explains_why_it_waits() {
    let mut cluster = running("/srv/db");
    cluster.deploy(with("/shop/web", "/srv/db/www:ro", json!({"instances": 4})));
    let why = cluster.why("/shop/web");
    assert!(why.cause == Cause::NoAgentFits && why.message.contains("share /srv/db/www"), "{why:?}");
    cluster.set_unreachable(1, true);
    assert!(cluster.why("/shop/web").message.contains("on n1, whose agent is unreachable"));
}

#[test]
fn services_that_already_run_apart_are_reported_and_not_restarted() {
    let mut cluster = running("/srv/db");
    cluster.put([service("/shop/a", "/srv/db"), service("/shop/b", "/srv/db:ro")]);
    cluster.settle();
    cluster.tasks.values_mut().zip([0, 2, 1]).for_each(|(task, id)| task.status.agent = AgentId(id));
    cluster.store.clear();
    cluster.fail_over();
    cluster.cycle();
    cluster.settle();
    assert_eq!((cluster.launched.len(), cluster.spread()), (3, vec![1, 1, 1]));
    assert!(cluster.why("/shop/b").message.contains("does not see the files"));
}

#[test]
fn a_move_needs_force_and_the_whole_group() {
    let mut cluster = running("/srv/db");
    cluster.deploy(service("/shop/web", "/srv/db:ro"));
    let db = |host| with("/shop/db", "/srv/db", on(host));
    assert!(refusal(&mut cluster, false, db("n2")).contains("--force"));
    assert!(refusal(&mut cluster, true, db("n2")).contains("without /shop/web"));
    cluster.put([db("n2"), with("/shop/web", "/srv/db:ro", on("n2"))]);
    cluster.settle();
    assert_eq!(cluster.spread(), [0, 0, 2]);
    assert!(refusal(&mut cluster, false, db("n1")).contains("/srv/db on n2"));
}

#[test]
fn a_move_that_never_succeeded_is_rolled_back_without_force() {
    for (host, cmd) in [("typo", "db"), ("n2", "crash"), ("n2", "sick")] {
        let (mut cluster, mut more) = (running("/srv/db"), on(host));
        more["cmd"] = json!(cmd);
        let moving = cluster.deploy(with("/shop/db", "/srv/db", more));
        cluster.change(cluster.desired.roll_back(&moving, &cluster.request(false)).unwrap().0);
        cluster.settle();
        assert_eq!((cluster.census(), cluster.spread()), ("db=1".into(), vec![0, 1, 0]));
    }
}

#[test]
fn the_old_version_does_not_start_at_the_pin_of_a_new_directory() {
    let mut cluster = running("/srv/db");
    cluster.deploy(service("/shop/b", "/srv/b"));
    let change = cluster.put([service("/shop/b", "/srv/db")]);
    cluster.change(cluster.desired.pause(&change).unwrap());
    cluster.settle();
    assert_eq!(cluster.spread(), [0, 1, 0]);
    let mut resumed = cluster.clone();
    resumed.change(resumed.desired.resume(&change, resumed.now).unwrap());
    assert_eq!(resumed.spread(), [0, 2, 0]);
    cluster.change(cluster.desired.roll_back(&change, &cluster.request(false)).unwrap().0);
    assert_eq!(cluster.spread(), [1, 1, 0]);
}

fn accept(cluster: &mut Cluster, specs: impl IntoIterator<Item = Spec>) {
    cluster.try_edit(false, |edit| specs.into_iter().for_each(|spec| edit.put(spec))).unwrap();
    cluster.settle();
}

/// `/shop/db` writes to `/v/g` on agent 1, and `/shop/y` to `/v/h` on agent 2. Neither has a constraint.
fn apart() -> Cluster {
    let mut cluster = running("/v/g");
    cluster.deploy(with("/shop/y", "/v/h", on("n2")));
    accept(&mut cluster, [service("/shop/db", "/v/g"), service("/shop/y", "/v/h")]);
    cluster
}

#[test]
fn directories_on_two_hosts_need_force_once() {
    let cases = [
        ("/shop/bk", "/v/g:ro /v/h:ro"),
        ("/shop/bk", "/v:ro"),
        ("/shop/bk", "/v/g /v/h"),
        ("/shop/db", "/v/g /v/h"),
        ("/shop/db", "/v/new /v/h:ro"),
    ];
    for (id, mounts) in cases {
        let mut cluster = apart();
        let why = refusal(&mut cluster, false, service(id, mounts));
        assert!(why.contains("on n1") && why.contains("/v/h is on n2"), "{why}");
        cluster.deploy(service(id, mounts));
        accept(&mut cluster, [service(id, mounts)]);
        accept(&mut cluster, [with(id, mounts, json!({"cmd": "v2"}))]);
    }
}

#[test]
fn services_that_swap_directories_swap_hosts() {
    let mut cluster = apart();
    for (db, y, agents) in [("/v/h", "/v/g", [2, 1]), ("/v/g", "/v/h", [1, 2])] {
        accept(&mut cluster, [service("/shop/db", db), service("/shop/y", y)]);
        let agent_of = |cmd| cluster.tasks.values().find(|it| it.cmd() == cmd).unwrap().status.agent.0;
        assert_eq!(["db", "y"].map(agent_of), agents);
    }
}

#[test]
fn a_writer_in_a_second_project_needs_force_within_a_team_or_account() {
    let mut cluster = running("/srv/db");
    cluster.fail_over();
    let other = || json!({"role": "c2"});
    for (author, more, is_accepted) in
        [("ada", other(), false), ("bob", json!({}), false), ("bob", other(), true), ("ada", on("n2"), true)]
    {
        let mut edit = cluster.desired.edit(cluster.now);
        // The subgroup has the role of the first project by default.
        edit.put(with(if more == other() { "/c2/db" } else { "/shop/c2/db" }, "/srv/db", more));
        let request = Request { author: author.into(), ..cluster.request(false) };
        assert_eq!(cluster.desired.submit(edit.finish().unwrap(), &request).is_ok(), is_accepted, "{author}");
    }
    cluster.deploy(with("/c2/db", "/srv/db", on("n1")));
    accept(&mut cluster, [service("/c2/db", "/srv/db")]);
}

#[test]
fn a_second_instance_needs_force() {
    let mut cluster = running("/srv/db");
    let sized = |size: u32| with("/shop/db", "/srv/db", json!({"instances": size}));
    for size in [1, 0] {
        accept(&mut cluster, [sized(size)]);
        assert!(refusal(&mut cluster, false, sized(2)).contains("empty directory"));
    }
    cluster.deploy(sized(2));
    for size in [2, 0, 2] {
        accept(&mut cluster, [sized(size)]);
    }
}

/// A project is renamed, changed and given other constraints, never with --force. Its database must never run
/// twice, and no service may leave the agent on which the project first started.
pub(super) fn history(seed: u64) {
    let mut cluster = Cluster::with((0..4).map(|id| agent(id, 16, "*")).collect(), seed);
    let project = |db: &str, more: Value| {
        let group = path(db).parent();
        let others = [("a", "/srv/db/www:ro"), ("z", "/srv/db/wal")];
        let [a, z] = others.map(|(name, mount)| service(&format!("{group}/{name}"), mount));
        [a, z, with(db, "/srv/db", more)]
    };
    let mut db = "/shop/db";
    cluster.fail_over_at = Some(cluster.events + 1 + cluster.below(8) as u64);
    cluster.put(project(db, json!({})));
    cluster.settle();
    let home = cluster.tasks.values().next().unwrap().status.agent;
    for _ in 0..120 {
        let host = cluster.pick(&["n0", "n1", "n2", "n3"]).unwrap();
        let mut more = cluster.pick(&[on(host), json!({}), json!({})]).unwrap();
        more["cmd"] = json!(cluster.pick(&["v1", "v2", "sick", "crash"]));
        match cluster.below(20) {
            kind @ 0..4 => {
                if kind < 2 {
                    db = cluster.pick(&["/shop/db", "/shop/pg", "/store/db"]).unwrap();
                }
                let specs = project(db, more);
                for id in cluster.desired.tree().clone().services().keys() {
                    if specs.iter().all(|it| it.id() != id) {
                        remove(&mut cluster, id.as_str());
                    }
                }
                let mut edit = cluster.desired.edit(cluster.now);
                specs.into_iter().for_each(|spec| edit.put(spec));
                let request = Request { may_move: false, ..cluster.request(true) };
                match cluster.desired.submit(edit.finish().unwrap(), &request) {
                    Ok((desired, _)) => cluster.change(desired),
                    Err(why) => assert!(host != format!("n{}", home.0), "{why}"),
                }
            }
            // Cancelling a removal would ask for both names.
            4 if cluster
                .desired
                .deployments()
                .flat_map(|it| it.changes.values())
                .all(|it| it.action != Action::Stop) =>
            {
                control_randomly(&mut cluster)
            }
            5..7 => disturb(&mut cluster),
            7 => cluster.wait(5_000),
            8 => cluster.fail_over_at = Some(cluster.events + 1 + cluster.below(8) as u64),
            _ => drop(cluster.step()),
        }
        assert!(
            cluster.tasks.values().filter(|it| !matches!(it.cmd(), "a" | "z")).count() <= 1,
            "two databases"
        );
        assert!(cluster.tasks.values().all(|it| it.status.agent == home), "it has left its data");
    }
    for index in 0..4 {
        cluster.agent(index).draining = false;
        cluster.set_unreachable(index, false);
    }
    cluster.put(project(db, json!({"cmd": "last"})));
    let ids = Vec::from_iter(cluster.desired.tree().services().keys().cloned());
    cluster.try_edit(true, |edit| ids.iter().for_each(|id| _ = edit.restart(id))).unwrap();
    cluster.wait(5_000);
    assert_eq!((cluster.census(), cluster.spread()[home.0 as usize]), ("a=1 last=1 z=1".into(), 3));
}

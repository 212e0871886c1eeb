//! The whole daemon under the test kit's faults, with a standby.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use proffer_client::admin::DrainOptions;
use proffer_client::{EventStream, Handle, Options, Scheduler};
use proffer_deployments::Request;
use proffer_marathon::{PathId, parse_app};
use proffer_packages::Package;
use proffer_packages::plan::{Actual, Installation, Release};
use proffer_testkit::{Scenario, State};
use proffer_types::{FrameworkInfo, Role, Task};
use serde_json::json;

use crate::config::{Config, Flags};
use crate::daemon::{NAME, alternate};
use crate::now_ms;
use crate::store::packages::PackageRecords;
use crate::store::{Store, services};

pub(crate) type Fallible<T = ()> = Result<T, Box<dyn Error>>;

/// Becomes the active instance, without offers.
async fn subscribe(masters: &[String]) -> Fallible<(Handle, EventStream)> {
    let role = Role::new("services")?;
    let info = FrameworkInfo { name: NAME.into(), roles: vec![role.clone()], ..FrameworkInfo::default() };
    let quiet = Options { suppressed: [role].into(), ..Options::default() };
    Ok(Box::pin(Scheduler::standby(masters, info, quiet)).await?)
}

async fn daemon(masters: Vec<String>) -> Fallible {
    let flags = Flags::parse_from(["proffer-services", "--config=/dev/null"]);
    let config = Config { masters, ..Config::load(&flags).expect("defaults") };
    Box::pin(alternate(&config, &Arc::default(), &mut None)).await;
    Ok(())
}

/// Two daemons. `define` writes to the store directly: the REST API waits on a blocking thread, which would stop virtual time.
pub(crate) fn scenario<F: Future<Output = Fallible> + 'static>(define: fn(Store) -> F) -> Scenario {
    let defined = Rc::new(Cell::new(false));
    let instance = move |masters: Vec<String>| {
        let defined = Rc::clone(&defined);
        async move {
            if !defined.get() {
                let (handle, _events) = subscribe(&masters).await?;
                Box::pin(define(Store::open(handle).await?)).await?;
                defined.set(true);
            }
            daemon(masters).await
        }
    };
    Scenario::new(instance).instances(2)
}

async fn define(store: Store) -> Fallible {
    let apps = [
        json!({"id": "/web", "cmd": "serve", "cpus": 0.5, "mem": 64, "instances": 5,
                   "healthChecks": [{"protocol": "MESOS_TCP", "portIndex": 0}]}),
        json!({"id": "/spread", "cmd": "serve", "cpus": 0.1, "mem": 64, "instances": 3,
                   "constraints": [["hostname", "UNIQUE"]]}),
        json!({"id": "/db", "cmd": "serve", "cpus": 1, "mem": 128, "instances": 2, "container": {"type": "MESOS",
                   "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 100}}]}}),
    ];
    deploy(&store, &apps).await
}

pub(crate) async fn deploy(store: &Store, apps: &[serde_json::Value]) -> Fallible {
    let stored = services::load(store, proffer_marathon::Options::default()).await?;
    if stored.tree().services().is_empty() {
        let mut edit = stored.edit(now_ms());
        for app in apps {
            edit.put(parse_app(app, &PathId::root()).expect("a valid app").0);
        }
        let request = Request { now: now_ms(), author: "test".into(), ..Request::default() };
        let desired = stored.submit(edit.finish().expect("a valid tree"), &request).expect("no deployment").0;
        services::commit(store, &stored, &desired, true).await?;
    }
    Ok(())
}

fn of<'a>(state: &'a State, service: &'a str) -> impl Iterator<Item = &'a Task> {
    state.running().filter(move |task| task.task_id.as_str().starts_with(service))
}

#[test]
fn services_recover_from_every_fault() {
    for seed in 0..3 {
        scenario(define)
            .goal("five healthy web servers", |state| {
                of(state, "web").map(|task| task.status.healthy).eq([Some(true); 5])
            })
            .goal("three hosts", |state| {
                let hosts: BTreeSet<_> = of(state, "spread").map(|task| task.agent).collect();
                (of(state, "spread").count(), hosts.len()) == (3, 3)
            })
            .goal("two databases on two volumes", |state| {
                (of(state, "db").count(), state.volumes().count()) == (2, 2)
            })
            .goal("nothing else runs", |state| state.runs().iter().filter(|run| run.running).count() == 10)
            .check([seed]);
    }
}

async fn define_broker(store: Store) -> Fallible {
    let app = json!({"id": "/mq", "cmd": "serve", "instances": 2, "networks": [{"mode": "container/bridge"}],
        "container": {"volumes": [{"containerPath": "data", "persistent": {"size": 100}}]}});
    deploy(&store, &[app]).await
}

#[test]
fn replicas_keep_their_host_names_through_every_fault() {
    let names = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = Arc::clone(&names);
    scenario(define_broker)
        .program(move |order| {
            seen.lock().unwrap().push(order.spec.container.hostname.clone());
            proffer_testkit::Program::Service
        })
        .goal("two brokers", |state| {
            state.running().count() == 2 && state.stored("state/hostnames:mq").is_some()
        })
        .check([1]);
    let names = names.lock().unwrap().clone();
    assert!(names.len() > 4 && BTreeSet::from_iter(&names).len() == 2, "{names:?}");
}

/// Drains the agent of a database, with a deadline that the test never reaches.
async fn drain_database(masters: Vec<String>) -> Fallible {
    let admin = proffer_client::AdminClient::new(&masters);
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if let Some(task) = admin
            .tasks(&Default::default())
            .await?
            .iter()
            .find(|it| it.name == "db" && it.started_ms.is_some())
        {
            let options =
                DrainOptions { deadline_ms: 3_600_000, grace_max_ms: None, remove: false, window: None };
            return Ok(admin.drain_agent(task.agent, &options).await?);
        }
    }
}

#[test]
fn a_drain_does_not_wait_for_its_deadline_to_stop_a_database() {
    let instance = |masters: Vec<String>| async move {
        let (handle, _events) = subscribe(&masters).await?;
        Box::pin(define(Store::open(handle.clone()).await?)).await?;
        handle.step_down().await;
        tokio::try_join!(Box::pin(daemon(masters.clone())), Box::pin(drain_database(masters))).map(drop)
    };
    Scenario::new(instance)
        .chaos_for(Duration::ZERO)
        .allow(proffer_testkit::Kind::LeakedReservation)
        .goal("one of two databases has stopped", |state| {
            let stopped =
                state.runs().iter().filter(|run| !run.running && run.task.as_str().starts_with("db"));
            (stopped.count(), of(state, "db").count(), of(state, "web").count()) == (1, 1, 5)
        })
        .check([0]);
}

async fn install(store: Store) -> Fallible {
    let plan = "[pod.node]\ncount = 3\ncpus = 0.5\nmem = 64\nargv = ['serve']\nvolume = { path = 'data', size = 10 }";
    let files = [("package.json", r#"{"name": "db", "version": "1"}"#), ("plan.toml", plan)];
    let package = Package::from_files(files.map(|(path, text)| (path.into(), text.into())).into())?;
    let (release, mut records) = (Release::new(package, json!({}))?, PackageRecords::new(&store));
    let new = Installation::new(("db", "services"), release, None, [7; 32], (&Actual::default(), now_ms()))?;
    if records.load().await?.is_empty() {
        records.put(&new, Some(&new), true).await?;
    }
    Ok(())
}

#[test]
fn packages_recover_from_every_fault() {
    for seed in 0..2 {
        scenario(install)
            .goal("three pods on three volumes", |state| {
                (state.running().count(), state.volumes().count()) == (3, 3)
            })
            .check([seed]);
    }
}

/// Runs a daemon for some virtual time on data of `format`, with a teardown and a journal that it would delete.
async fn meet_format(masters: Vec<String>, format: &str, is_known: bool) -> Fallible {
    let (handle, _events) = subscribe(&masters).await?;
    let store = Store::open(handle.clone()).await?;
    define(store.clone()).await?;
    let writes = [("format", format), ("teardown", "1"), ("journal#00001", "x")];
    store.put_plain(writes.map(|(key, value)| (key.into(), Some(value.into()))).into()).await?;
    let before = handle.get_state("").await?;
    handle.step_down().await;

    let mut running = Some(Box::pin(daemon(masters.clone())));
    drop(tokio::time::timeout(Duration::from_secs(5), running.as_mut().expect("just set")).await);
    drop(running.take_if(|_| is_known));
    let (successor, _events) = subscribe(&masters).await?;
    match is_known {
        true => assert_eq!(successor.get_state("format").await?[0].value, b"3"),
        false => assert_eq!(successor.get_state("").await?, before),
    }
    Ok(())
}

#[test]
fn an_earlier_format_is_raised_and_a_later_one_is_left_to_a_standby() {
    for (format, is_known) in [("1", true), ("4", false)] {
        let done = Rc::new(Cell::new(false));
        let seen = Rc::clone(&done);
        let instance = move |masters| {
            let done = Rc::clone(&done);
            async move {
                Box::pin(meet_format(masters, format, is_known)).await?;
                done.set(true);
                std::future::pending::<Fallible>().await
            }
        };
        Scenario::new(instance)
            .chaos_for(Duration::ZERO)
            .goal("a standby has taken over, and nothing has run", move |state| {
                seen.get() && state.runs().is_empty()
            })
            .check([0]);
    }
}

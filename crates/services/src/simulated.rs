//! The whole daemon under the test kit's faults, with a standby.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;

use clap::Parser;
use proffer_client::{Options, Scheduler};
use proffer_deployments::Request;
use proffer_marathon::{PathId, parse_app};
use proffer_testkit::{Scenario, State};
use proffer_types::{FrameworkInfo, Role, Task};
use serde_json::json;

use crate::config::{Config, Flags};
use crate::daemon::{NAME, alternate};
use crate::now_ms;
use crate::store::Store;

/// Stores the services directly: the REST API waits on a blocking thread, which would stop virtual time.
async fn define(masters: &[String], defined: &Cell<bool>) -> Result<(), Box<dyn Error>> {
    let options = proffer_marathon::Options::default();
    let role = Role::new(&options.default_role)?;
    let info = FrameworkInfo { name: NAME.into(), roles: vec![role.clone()], ..FrameworkInfo::default() };
    let quiet = Options { suppressed: [role].into(), ..Options::default() };
    let (handle, _events) = Scheduler::standby(masters, info, quiet).await?;
    let (mut store, stored) = Store::load(&handle, options).await?;
    if stored.tree().services().is_empty() {
        let apps = [
            json!({"id": "/web", "cmd": "serve", "cpus": 0.5, "mem": 64, "instances": 5,
                   "healthChecks": [{"protocol": "MESOS_TCP", "portIndex": 0}]}),
            json!({"id": "/spread", "cmd": "serve", "cpus": 0.1, "mem": 64, "instances": 3,
                   "constraints": [["hostname", "UNIQUE"]]}),
            json!({"id": "/db", "cmd": "serve", "cpus": 1, "mem": 128, "instances": 2, "container": {"type": "MESOS",
                   "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 100}}]}}),
        ];
        let mut edit = stored.edit(now_ms());
        for app in &apps {
            edit.put(parse_app(app, &PathId::root()).expect("a valid app").0);
        }
        let request = Request { now: now_ms(), author: "test".into(), ..Request::default() };
        let desired = stored.submit(edit.finish().expect("a valid tree"), &request).expect("no deployment").0;
        store.commit(&handle, &stored, &desired, true).await?;
    }
    defined.set(true);
    Ok(())
}

fn of<'a>(state: &'a State, service: &'a str) -> impl Iterator<Item = &'a Task> {
    state.running().filter(move |task| task.task_id.as_str().starts_with(service))
}

#[test]
fn services_recover_from_every_fault() {
    for seed in 0..3 {
        let defined = Rc::new(Cell::new(false));
        let daemon = move |masters: Vec<String>| {
            let defined = Rc::clone(&defined);
            async move {
                if !defined.get() {
                    Box::pin(define(&masters, &defined)).await?;
                }
                let flags = Flags::parse_from(["proffer-services", "--config=/dev/null"]);
                let config = Config { masters, ..Config::load(&flags).expect("defaults") };
                Box::pin(alternate(&config, &Arc::default(), &mut None)).await;
                Ok::<_, Box<dyn Error>>(())
            }
        };
        Scenario::new(daemon)
            .instances(2)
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

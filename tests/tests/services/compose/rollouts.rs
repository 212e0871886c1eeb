//! Deployments with migrations and renames, under interruptions.

use std::fs;

use proffer_simulate::Rng;
use proffer_tests::cluster::{until, until_true};
use serde_json::Value;

use super::{Cli, Services, cluster, prints, write};
use crate::{LIMIT, ran_on};

/// The migration notes its start, and ends with the code that the test writes into its directory.
const PROJECT: &str = r#"
x-base: &base {image: "lib/box:1", network_mode: host, stop_grace_period: 0s}
services:
  db: {<<: *base, environment: [V=VERSION]}
  migrate:
    <<: *base
    command: [sh, -c, "echo VERSION >>/d/log; until [ -s /d/VERSION ]; do sleep 0.1; done; exit $$(cat /d/VERSION)"]
    volumes: ["DIR:/d"]
    depends_on: [db]
  web:
    <<: *base
    command: [sh, -c, "echo VERSION; exec sleep 3600"]
    depends_on: {migrate: {condition: service_completed_successfully}}
"#;

#[tokio::test]
async fn a_migration_runs_once_and_gates_its_services_without_a_client() {
    let test = "a_migration_runs_once_and_gates_its_services_without_a_client";
    let Some((cluster, _registry)) = cluster(test, 1, "cpus:4;mem:4GiB").await else { return };
    let mut services = Services::on(cluster, 2).await;
    let dir = services.cluster.dir().join("volumes/new/dir");
    let log = || fs::read_to_string(dir.join("log")).unwrap_or_default();
    let seed = std::env::var("PROFFER_SEED").map_or(1, |text| text.parse().expect("a number"));
    let (mut random, mut expected, mut live) = (Rng(seed), String::new(), 0);
    for version in 0..5 {
        let text = PROJECT.replace("VERSION", &version.to_string()).replace("DIR", &dir.to_string_lossy());
        let file = write(&services.cluster, "compose.yaml", &text);
        let add = ["service", "add", &file, "--wait", "--timeout", "1ms", "--force"];
        let (one, other) = tokio::join!(services.cluster.run(LIMIT, &add), services.cluster.run(LIMIT, &add));
        assert_eq!([one.code, other.code], [Some(124); 2], "{one:?} {other:?}");
        expected += &format!("{version}\n");
        let (failover, succeeds) = (random.below(4), version == 0 || (version != 2 && random.percent(70)));
        for moment in 0..3 {
            match moment {
                1 => until_true("the migration", LIMIT, || log().len() >= expected.len()).await,
                2 => {
                    fs::write(dir.join(version.to_string()), if succeeds { "0" } else { "1" }).expect("ours")
                }
                _ => {}
            }
            if moment == failover {
                let active = services.active().await;
                services.cluster.services[active].kill();
                services.active().await;
                services.cluster.services[active].start();
            }
        }
        let rollout = until("its end", LIMIT, async || {
            let rollout = services.api.get("/proffer/v1/projects/shop").await["rollout"].take();
            (rollout["done"] == 3 || rollout["error"].is_string()).then_some(rollout)
        });
        assert_eq!(rollout.await["error"].is_null(), succeeds, "seed {seed}, version {version}");
        live = if succeeds { version } else { live };
        prints(&Cli(&services.cluster), "shop/web", &live.to_string()).await;
        assert_eq!(log(), expected, "seed {seed}");
    }
    ran_on();
}

#[tokio::test]
async fn a_change_that_cannot_succeed_leaves_the_old_service_running() {
    let test = "a_change_that_cannot_succeed_leaves_the_old_service_running";
    let Some((cluster, _registry)) = cluster(test, 1, "cpus:4;mem:4GiB;disk:8GiB;ports:[31870-31879]").await
    else {
        return;
    };
    let services = Services::on(cluster, 1).await;
    let cli = Cli(&services.cluster);
    cli.exits(0, "role set shop --limit mem:1GiB").await;
    let add = async |code, name: &str, memory: &str, is_required: bool| {
        let base = "image: 'lib/box:1', network_mode: bridge, stop_grace_period: 0s";
        let needs = format!(
            "depends_on: {{job: {{condition: service_completed_successfully, required: {is_required}}}}}"
        );
        let own =
            format!("{name}: {{{base}, mem_limit: {memory}, volumes: ['v:/v'], ports: [18081:80], {needs}}}");
        let text = format!(
            "volumes: {{v: }}\nservices: {{job: {{{base}, command: ls /missing, volumes: ['v:/v']}}, {own}}}"
        );
        cli.exits(code, &format!("service add {} --prune --wait", write(cli.0, "compose.yaml", &text)))
            .await
            .1
    };
    add(0, "old", "64m", false).await;
    let task = async || cli.json("service show shop/old").await["tasks"][0]["id"].take();
    let first = task().await;
    assert!(add(6, "old", "2g", false).await.contains("has a limit"));
    add(1, "new", "64m", true).await;
    assert!(first.is_string() && task().await == first);
    add(0, "new", "64m", false).await;
    assert_eq!(cli.json("service show shop/new").await["running"], 1);
    cli.exits(3, "service show shop/old").await;
    let broken =
        write(cli.0, "compose.yaml", "services: {next: {image: 'lib/box:1', network_mode: host, cpus: 99}}");
    let pruned = cli.0.run(LIMIT, &["service", "add", &broken, "--prune", "--wait", "--timeout", "1s"]).await;
    assert!(pruned.code != Some(0) && cli.json("service show shop/next").await["running"] == 0, "{pruned:?}");
    assert_eq!(cli.json("service show shop/new").await["running"], 1);
    cli.exits(0, &format!("agent deactivate {}", cli.exits(0, "-q agent list").await.0.trim())).await;
    // The daemon learns of that only with its next list of the agents.
    until("a refused dry run", LIMIT, async || {
        let route = "/proffer/v1/dry-run/POST/services/shop/new::restart?strict=true";
        (services.api.call("GET", route, Value::Null).await.status == 422).then_some(())
    })
    .await;
    assert!(cli.exits(2, "service restart shop/new").await.1.contains("takes no tasks"));
    ran_on();
}

#[tokio::test]
async fn a_write_during_a_migration_is_not_undone() {
    let test = "a_write_during_a_migration_is_not_undone";
    let Some((cluster, _registry)) = cluster(test, 1, "cpus:4;mem:4GiB").await else { return };
    let services = Services::on(cluster, 1).await;
    let (cli, dir) = (Cli(&services.cluster), services.cluster.dir().join("volumes/new/dir"));
    for version in ["first", "updated", "removed"] {
        let text = PROJECT.replace("VERSION", version).replace("DIR", &dir.to_string_lossy());
        let add = ["service", "add", &write(cli.0, "compose.yaml", &text), "--wait"];
        let interfere = async {
            let has_begun = || fs::read_to_string(dir.join("log")).is_ok_and(|it| it.contains(version));
            until_true("the migration", LIMIT, has_begun).await;
            if version == "updated" {
                let said = cli.exits(0, "service update shop/web --env V=3 --wait").await.1;
                assert!(said.contains("ends the unfinished deployment of the project /shop"), "{said}");
            } else if version == "removed" {
                services.api.ok("DELETE", "/v2/groups/shop", Value::Null).await;
            }
            fs::write(dir.join(version), "0").expect("ours");
        };
        let (added, ()) = tokio::join!(cli.0.run(LIMIT, &add), interfere);
        assert_eq!(added.code, Some(i32::from(version != "first")), "{added:?}");
        assert_eq!(added.stderr.contains("meanwhile"), version != "first", "{added:?}");
        services.api.deployed().await;
        if version == "removed" {
            cli.exits(3, "service show shop/web").await;
        } else {
            prints(&cli, "shop/web", "first").await;
        }
    }
    ran_on();
}

#[tokio::test]
async fn a_rename_needs_no_client_and_can_be_cancelled() {
    let test = "a_rename_needs_no_client_and_can_be_cancelled";
    let Some((cluster, _registry)) = cluster(test, 1, "cpus:4;mem:4GiB;disk:8GiB").await else { return };
    let services = Services::on(cluster, 1).await;
    let cli = Cli(&services.cluster);
    let add = async |code, name: &str, check: &str, flags: &str| {
        let text = format!(
            r#"
volumes: {{v: }}
services:
  {name}:
    image: lib/box:1
    network_mode: host
    stop_grace_period: 1s
    volumes: ["v:/v"]
    command: [sh, -c, "trap '' TERM; [ -s /v/first ] || echo {name} >/v/first; cat /v/first; exec sleep 3600"]
    healthcheck: {{test: [CMD, ls, {check}], interval: 1s}}
"#
        );
        cli.exits(code, &format!("service add {} {flags}", write(cli.0, "compose.yaml", &text))).await;
    };
    add(0, "one", "/v/first", "--wait").await;
    add(124, "two", "/v/first", "--wait --timeout 1ms").await;
    prints(&cli, "shop/two", "one").await;
    services.api.deployed().await;

    add(0, "three", "/missing", "--quiet").await;
    let deployment = cli.exits(0, "-q deployment list").await.0;
    cli.exits(0, &format!("deployment cancel {}", deployment.trim())).await;
    until("the earlier service", LIMIT, async || {
        (cli.json("service show shop/two").await["healthy"] == 1).then_some(())
    })
    .await;
    assert_eq!(cli.json("service show shop/one").await["instances"], 0);
    ran_on();
}

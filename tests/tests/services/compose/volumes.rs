//! A project's volumes, and the options of its containers.

use std::collections::BTreeMap;
use std::fs;

use proffer_tests::cluster::until;
use serde_json::json;

use super::{Cli, Services, cluster, deploy, prints, write};
use crate::{LIMIT, good, ran_on};

const RESOURCES: &str = "cpus:4;mem:4GiB;disk:8GiB";

async fn inside(cli: &Cli<'_>, service: &str, script: &str) -> String {
    good(
        cli.0
            .run(LIMIT, &["service", "exec", &format!("shop/{service}"), "--", "/bin/sh", "-c", script])
            .await,
    )
}

#[tokio::test]
async fn volumes_are_filled_once_shared_with_jobs_and_moved_together() {
    let test = "volumes_are_filled_once_shared_with_jobs_and_moved_together";
    let Some((cluster, _registry)) = cluster(test, 2, RESOURCES).await else { return };
    let services = Services::on(cluster, 1).await;
    let cli = Cli(&services.cluster);
    let project = r#"
  init: {<<: *base, volumes: ["site:/srv"], command: [sh, -c, "echo init >>/srv/index.html"]}
  db:
    <<: *base
    image: lib/db:1
    volumes: ["site:/site", "./data:/site/data", "./img:/img:ro"]
    depends_on: {init: {condition: service_completed_successfully}}
volumes: {site: }"#;
    for name in ["data/mine", "data/theirs"] {
        write(cli.0, name, "1");
    }
    let picture = write(cli.0, "img/a", "");
    fs::write(&picture, vec![0xff; 3 << 20]).expect("a file of ours");
    deploy(&cli, project).await;
    assert_eq!(cli.json("service show shop/db").await["has_health_checks"], true);
    inside(&cli, "db", "echo row >>/srv/index.html; echo -n task >/site/data/theirs; ! touch /img/new").await;

    write(cli.0, "data/mine", "2");
    fs::rename(&picture, format!("{picture}2")).expect("a file of ours");
    deploy(&cli, project).await;
    write(cli.0, "data/theirs", "2");
    let refused = cli.exits(6, &format!("service add {}/shop", cli.0.dir().display())).await.1;
    assert!(refused.contains("shop/data/theirs") && refused.contains("--overwrite-files"), "{refused}");

    let home = cli.json("service show shop/db").await["volumes"][0]["agent"].clone();
    let agents = cli.exits(0, "-q agent list").await.0;
    let other = agents.lines().find(|id| home != *id).expect("another agent");
    cli.exits(0, &format!("volume move shop/shop__volume.site --to {other}")).await;
    cli.exits(0, "job create shop.mark --cpus 0.1 --volume /v=volume:shop/shop__files.data --image lib/box:1 -- touch /v/data/job").await;
    cli.exits(0, "job run shop.mark --wait").await;
    // A move does not wait for the users of a shared volume to start again.
    until("`db` on the other agent", LIMIT, async || {
        services.api.running("/shop/db").await.into_iter().find(|task| task["slaveId"] == other)
    })
    .await;
    let found = inside(
        &cli,
        "db",
        "echo $(cat /srv/index.html /site/index.html /site/data/*) $(ls /site/data; wc -c /img/*)",
    )
    .await;
    assert_eq!(found.trim(), "hello row hello init init 2task job mine theirs 3145728 /img/a2");

    inside(&cli, "db", "head -c 200000000  /dev/zero >/site/data/big").await;
    until("a larger volume", LIMIT, async || {
        (cli.json("volume show shop/shop__files.data").await["size_bytes"].as_u64()? > 300_000_000)
            .then_some(())
    })
    .await;
    ran_on();
}

#[tokio::test]
async fn containers_have_the_options_and_restart_policy_of_their_file() {
    let test = "containers_have_the_options_and_restart_policy_of_their_file";
    let Some((cluster, _registry)) = cluster(test, 1, RESOURCES).await else { return };
    let services = Services::on(cluster, 1).await;
    let cli = Cli(&services.cluster);
    write(cli.0, "a", "nested");
    let project = r#"
  once: {<<: *base, restart: "no", command: echo done}
  web:
    <<: *base
    network_mode: bridge
    read_only: true
    tmpfs: ["/run:mode=750,uid=7,noexec"]
    volumes: [/data, "./a:/data/sub/a:ro", "/etc/timezone:/etc/timezone:ro"]
    extra_hosts: {mail: 192.0.2.7}
    sysctls: [net.core.somaxconn=321]
    ulimits: {nofile: 2000000000}"#;
    deploy(&cli, project).await;
    let script = "! touch /srv/a && [ -s /etc/timezone ] && grep -q ' /run .*noexec' /proc/mounts && \
        echo $(busybox stat -c %a:%u /run; grep mail /etc/hosts; cat /proc/sys/net/core/somaxconn /data/sub/a)";
    assert_eq!(inside(&cli, "web", script).await.trim(), "750:7 192.0.2.7 mail 321 nested");
    until("the end of `once`", LIMIT, async || {
        (cli.json("service show shop/once").await["status"] == "SUSPENDED").then_some(())
    })
    .await;
    prints(&cli, "shop/once", "done").await;
    ran_on();
}

/// `PROFFER_SEED` chooses another history.
#[tokio::test]
async fn random_edits_of_a_project_neither_lose_nor_swap_data() {
    let test = "random_edits_of_a_project_neither_lose_nor_swap_data";
    let Some((cluster, _registry)) = cluster(test, 2, RESOURCES).await else { return };
    let services = Services::on(cluster, 1).await;
    let cli = Cli(&services.cluster);
    let mut state: u64 = std::env::var("PROFFER_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % bound
    };
    let (mut file, mut logs) = (BTreeMap::new(), BTreeMap::<&str, String>::new());
    for step in 0..10 {
        let name = ["x", "y", "z"][below(3)];
        let sources = [(); 2].map(|()| ["a", "b", "./d", "./d/e"][below(4)]);
        match below(5) {
            0 if !file.is_empty() => drop(cli.exits(0, "service remove --recursive shop").await),
            1 | 2 if !file.is_empty() => {
                let renamed = file.pop_first().map(|(_, service)| (name, service));
                file.extend(renamed);
            }
            _ => drop(file.insert(name, (sources, 1 + below(2)))),
        }
        let mut project = json!({"volumes": {"a": {}, "b": {}}});
        for (name, ([first, second], scale)) in &file {
            project["services"][name] = json!({
                "image": "lib/box:1", "network_mode": "host", "init": true, "scale": scale,
                "volumes": [format!("{first}:/0"), format!("{second}:/1")],
            });
        }
        let (path, prune) = (write(cli.0, "compose.yaml", &project.to_string()), ["", " --prune"][below(2)]);
        cli.exits(0, &format!("service add {path} --wait --force{prune}")).await;
        for (name, (sources, _)) in &file {
            for (at, source) in sources.iter().enumerate() {
                // `./d/e` is also reached through `./d`.
                for (source, dir) in
                    [(*source, "")].into_iter().chain((*source == "./d").then_some(("./d/e", "e")))
                {
                    let log = logs.entry(source).or_default();
                    *log += &format!("{source} {step}\n");
                    let script =
                        format!("mkdir -p /{at}/{dir}; cd /{at}/{dir}; echo {source} {step} >>log; cat log");
                    assert_eq!(inside(&cli, name, &script).await, *log, "step {step}: {project}");
                }
            }
        }
    }
    ran_on();
}

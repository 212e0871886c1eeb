//! Services with persistent volumes, from the first start to `wipe`.

use proffer_client::credentials::Credentials;
use proffer_client::volumes::VolumeFilter;
use proffer_tests::cluster::{Cluster, Options, is_root, until};
use serde_json::{Value, json};

use super::{Api, Services};
use crate::access::Secured;
use crate::images::busybox;
use crate::images::registry::{Parts, Registry, layer};
use crate::{LIMIT, good, ran_on};

fn options(agents: usize) -> Options {
    let resources = "cpus:2;mem:2GiB;disk:1GiB;ports:[31790-31799]";
    Options { agents, containerizer: "linux", resources, ..Options::default() }
}

async fn run(services: &Services, line: &str) -> String {
    good(services.cluster.run(LIMIT, &line.split(' ').collect::<Vec<_>>()).await)
}

/// Waits until the tasks of `/db` have printed these lines, in any order.
async fn prints(services: &Services, expected: &[&str]) {
    until(&format!("the output {expected:?}"), LIMIT, async || {
        let logs = services.cluster.run(LIMIT, &["service", "logs", "db", "--stream", "stdout"]).await.stdout;
        let mut lines: Vec<&str> = logs.lines().filter_map(|line| line.rsplit(' ').next()).collect();
        lines.sort_unstable();
        (lines == expected).then_some(())
    })
    .await;
}

/// Waits until so many volumes and reservations of instances exist.
async fn holds(services: &Services, expected: (usize, usize)) {
    let (admin, all) = (services.cluster.admin(), VolumeFilter::default());
    until(&format!("{expected:?} volumes and reservations"), LIMIT, async || {
        let reservations = admin.reservations(&all).await.ok()?;
        let labelled = reservations.iter().filter(|it| !it.labels.is_empty()).count();
        ((admin.volumes(&all).await.ok()?.len(), labelled) == expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn volumes_outlive_their_service_until_they_are_wiped() {
    if !is_root("volumes_outlive_their_service_until_they_are_wiped") {
        return;
    }
    let services = Services::start(options(2), 1).await;
    // Each start adds a letter to the file, and prints all of them.
    let add = async |letter: &str, cpus: &str| {
        let flags = "service run db --instances 2 --ports 1 --persistent data=8MiB --wait --cpus".split(' ');
        let script = format!("printf {letter} >> data/log; echo $(cat data/log); exec sleep 3600");
        services.cluster.run(LIMIT, &Vec::from_iter(flags.chain([cpus, "--", "sh", "-c", &script]))).await
    };
    let places = async || {
        let place =
            |task: Value| json!([task["localVolumes"][0]["persistenceId"], task["slaveId"], task["ports"]]);
        let mut places = Vec::from_iter(services.api.running("/db").await.into_iter().map(place));
        places.sort_by_key(Value::to_string);
        places
    };
    good(add("a", "0.5").await);
    let first = places().await;
    assert_eq!(json!([first[0][0], first[1][0]]), json!(["services/db.0.data", "services/db.1.data"]));
    good(add("b", "0.5").await);
    prints(&services, &["ab", "ab"]).await;
    assert_eq!(places().await, first);
    good(add("b", "1").await);
    prints(&services, &["abb", "abb"]).await;
    assert_eq!(places().await, first);
    holds(&services, (2, 2)).await;

    let scaled = run(&services, "service scale db 1 --wait").await;
    assert!(scaled.contains("services/db.1.data") && !scaled.contains("db.0.data"), "{scaled}");
    holds(&services, (2, 1)).await;
    let shown = run(&services, "service show db").await;
    assert!(shown.lines().any(|line| line.contains("db.1.data") && line.contains("DETACHED")), "{shown}");
    let removed = run(&services, "service remove db --wait").await;
    assert!(
        removed.contains("services/db.0.data") && removed.contains("proffer volume destroy"),
        "{removed}"
    );
    holds(&services, (2, 0)).await;
    good(add("c", "1").await);
    prints(&services, &["abbc", "abbc"]).await;

    assert_eq!(
        services.cluster.run(LIMIT, &["service", "wipe", "db", "0"]).await.code,
        Some(2),
        "it asks first"
    );
    run(&services, "service wipe db 0 --yes").await;
    prints(&services, &["abbc", "c"]).await;
    run(&services, "service scale db 0 --wait").await;
    services.api.ok("DELETE", "/v2/apps/db/tasks?wipe=true", Value::Null).await;
    holds(&services, (0, 0)).await;
    services.cluster.all_free(LIMIT).await;
    ran_on();
}

#[tokio::test]
async fn marathons_ways_to_reach_a_volume_all_lead_to_it() {
    let Some(busybox) = busybox("marathons_ways_to_reach_a_volume_all_lead_to_it") else { return };
    let registry =
        Registry::serving(&[Parts::new("box", vec![layer(busybox)], json!({"Env": ["PATH=/bin"]}))]).await;
    let mut cluster = Cluster::prepare(&options(1));
    cluster.agents[0]
        .flag("--image-mirrors", &format!("docker.io=http://{}", registry.image("").trim_end_matches('/')));
    let services = Services::on(cluster.started().await, 1).await;

    let script = "for dir in $MESOS_SANDBOX/data /mnt/mesos/sandbox/data /var/db; do printf x >> $dir/log; done; \
                  echo $(cat /var/db/log); exec sleep 3600";
    let volumes = json!([
        {"containerPath": "data", "mode": "RW", "persistent": {"size": 8}},
        {"containerPath": "/var/db", "mode": "RW", "hostPath": "data"},
    ]);
    let container = json!({"docker": {"image": "lib/box:1"}, "volumes": volumes});
    let app = json!({"id": "db", "cmd": script, "cpus": 0.1, "container": container, "taskKillGracePeriodSeconds": 0});
    services.api.ok("POST", "/v2/apps", app).await;
    prints(&services, &["xxx"]).await;
    run(&services, "service restart db --force --wait").await;
    prints(&services, &["xxxxxx"]).await;
    run(&services, "service remove db --wait").await;

    // Two containers of a pod share theirs.
    let member = |name: &str, line: &str| {
        json!({"name": name, "exec": {"command": {"shell": format!("{line}; exec sleep 3600")}},
            "resources": {"cpus": 0.1, "mem": 16}, "volumeMounts": [{"name": "v", "mountPath": "v"}]})
    };
    let writer = member("writer", "printf y >> v/log; touch $PROFFER_GROUP/done");
    let reader = member("reader", "until [ -e $PROFFER_GROUP/done ]; do sleep 0.05; done; echo $(cat v/log)");
    let pod = json!({"id": "db", "volumes": [{"name": "v", "persistent": {"size": 8}}], "containers": [writer, reader]});
    services.api.ok("POST", "/v2/pods", pod).await;
    prints(&services, &["y"]).await;
    run(&services, "service restart db --force --wait").await;
    prints(&services, &["yy"]).await;
    let instance = services.api.get("/v2/pods/db::status").await["instances"][0].take();
    assert_eq!(instance["localVolumes"][0]["persistenceId"], "services/db.0.v");
    let target = format!("/v2/pods/db::instances/{}?wipe=true", instance["id"].as_str().unwrap());
    services.api.ok("DELETE", &target, Value::Null).await;
    prints(&services, &["y"]).await;
    ran_on();
}

#[tokio::test]
async fn wiping_takes_a_grant_on_the_role() {
    let secured = Secured::start().await;
    let mut callers = Vec::new();
    for (account, grant, status) in
        [("a", "framework:ads", 404), ("v", "viewer:eng", 403), ("e", "framework:eng", 409)]
    {
        let token =
            Credentials::token(&secured.token(account, &[grant], 3_600_000).await.text()).expect("a token");
        callers.push((Api::new(secured.cluster.admin().with_credentials(token)), status));
    }
    let services = Services::secured(secured, 1).await;
    let volumes = json!([{"containerPath": "data", "persistent": {"size": 8}}]);
    services
        .api
        .ok("POST", "/v2/apps", json!({"id": "/eng/db", "cmd": "true", "container": {"volumes": volumes}}))
        .await;
    for (api, status) in callers {
        // The one that is allowed to learns that there is no volume yet.
        let reply = api.call("POST", "/proffer/v1/services/eng/db::wipe", json!({"instances": [0]})).await;
        assert_eq!(reply.status, status, "{reply:?}");
    }
}

#[tokio::test]
async fn an_instance_follows_its_volumes_off_a_drained_agent() {
    if !is_root("an_instance_follows_its_volumes_off_a_drained_agent") {
        return;
    }
    let services = Services::start(options(2), 1).await;
    let flags = "service run db --persistent data=8MiB --persistent wal=8MiB --wait -- sh -c".split(' ');
    let script = "printf a >> data/log; printf b >> wal/log; echo $(cat data/log wal/log); exec sleep 3600";
    good(services.cluster.run(LIMIT, &Vec::from_iter(flags.chain([script]))).await);
    prints(&services, &["ab"]).await;
    let (task, agents) = (services.api.running("/db").await.remove(0), run(&services, "agent list -q").await);
    let (from, to): (Vec<_>, Vec<_>) = agents.lines().partition(|it| task["slaveId"] == *it);
    run(&services, &format!("agent drain {} --wait", from[0])).await;
    run(&services, &format!("volume move services/db.0.wal --to {}", to[0])).await;
    prints(&services, &["aabb"]).await;
    holds(&services, (2, 1)).await;

    run(&services, &format!("agent reactivate {}", from[0])).await;
    run(&services, "service remove db --wait").await;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 8}});
    let two = json!({"id": "/two", "cmd": "sleep 3600", "cpus": 0.1, "mem": 32, "instances": 2,
        "requirePorts": true, "portDefinitions": [{"port": 31799}], "container": {"volumes": [volume]}});
    let file = services.cluster.dir().join("two.json");
    std::fs::write(&file, two.to_string()).expect("written");
    run(&services, &format!("service add {} --wait", file.display())).await;
    let both =
        crate::volumes::cli(&services.cluster, &format!("volume move --from {} --to {}", from[0], to[0]))
            .await;
    crate::volumes::refused(&both, 6, "port 31799");
}

#[tokio::test]
async fn an_instance_keeps_running_if_the_new_agent_could_not_run_it() {
    let Some(busybox) = busybox("an_instance_keeps_running_if_the_new_agent_could_not_run_it") else {
        return;
    };
    let registry =
        Registry::serving(&[Parts::new("box", vec![layer(busybox)], json!({"Env": ["PATH=/bin"]}))]).await;
    let mut cluster = Cluster::prepare(&options(3));
    let mirror = format!("docker.io=http://{}", registry.image("").trim_end_matches('/'));
    for (agent, host) in cluster.agents.iter_mut().zip(["a", "b", "c"]) {
        agent.flag("--image-mirrors", &mirror);
        agent.flag("--hostname", host);
    }
    let services = Services::on(cluster.started().await, 1).await;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 8}});
    let app = json!({"id": "/db", "cmd": "echo up; sleep 3600", "cpus": 0.1, "mem": 32, "constraints": [["hostname", "UNLIKE", "a"]],
        "container": {"docker": {"image": "lib/box:1"}, "volumes": [volume]}});
    services.api.ok("POST", "/v2/apps", app).await;
    prints(&services, &["up"]).await;
    let task = until("its task", LIMIT, async || services.api.running("/db").await.pop()).await;
    let home = crate::volumes::show(&services.cluster, "services/db.0.data").await["hostname"].take();
    registry.make_private();
    // `a` is also the start of every agent's id.
    for (to, cause) in [("a", "constraint"), (if home == "b" { "c" } else { "b" }, "cannot pull")] {
        let line = format!("volume move services/db.0.data --to {to}");
        crate::volumes::refused(&crate::volumes::cli(&services.cluster, &line).await, 6, cause);
    }
    assert_eq!(services.api.running("/db").await[0]["id"], task["id"]);
}

//! Users, images, URIs, checks, groups, reservations and volumes.

use proffer_tests::cluster::mesos::{Scheduler, accept, launch, merged, scalar, task};
use proffer_tests::cluster::{Cluster, until};
use serde_json::{Value, json};

use super::capabilities;
use crate::images::registry::Registry;
use crate::{LIMIT, images, ran_on, volumes};

#[tokio::test]
async fn containers_and_volumes_are_mapped() {
    let Some(busybox) = images::busybox("containers_and_volumes_are_mapped") else { return };
    let registry = Registry::start(busybox).await;
    let resources = "cpus:4;mem:4GiB;disk:1GiB;ports:[31870-31879]";
    let mut cluster = Cluster::prepare(&proffer_tests::cluster::Options { resources, ..volumes::options(1) });
    cluster.agents[0].flag("--image-mirrors", &format!("files.example=http://{}", registry.image("files")));
    let cluster = cluster.started().await;
    let master = &cluster.masters[0].address;
    Box::pin(containers(master, &registry)).await;
    for refined in [false, true] {
        Box::pin(reservations(master, refined)).await;
    }
    cluster.all_free(LIMIT).await;
    ran_on();
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn docker_parameters_apply_within_what_the_agent_allows() {
    let Some(busybox) = images::busybox("docker_parameters_apply_within_what_the_agent_allows") else {
        return;
    };
    let registry = Registry::start(busybox).await;
    let mut cluster = Cluster::prepare(&volumes::options(1));
    let dir = cluster.dir().display().to_string();
    std::os::unix::fs::DirBuilderExt::mode(&mut std::fs::DirBuilder::new(), 0o700)
        .create(format!("{dir}/allowed"))
        .expect("a directory of ours");
    cluster.agents[0].flag("--volume-dirs", &format!("{dir}/allowed"));
    let cluster = cluster.started().await;
    let mut framework = Scheduler::subscribe(&cluster.masters[0].address, json!({})).await;
    let docker = |id, script, flags: &str, volume: &str| {
        let flags = flags.split(' ').filter_map(|flag| flag.split_once('='));
        let parameters = Value::from_iter(flags.map(|(key, value)| json!({"key": key, "value": value})));
        let docker = json!({"image": registry.image("lib/box:1"), "parameters": parameters});
        let source = json!({"type": "DOCKER_VOLUME", "docker_volume": {"driver": "local", "name": volume}});
        let volumes = json!([{"container_path": "/all", "mode": "RO", "source": source}]);
        merged(
            task(id, script),
            json!({"container": {"type": "DOCKER", "docker": docker, "volumes": volumes}}),
        )
    };
    let allowed = format!("{dir}/allowed");
    let flags = format!(
        "user=root group-add=video group-add=77 ulimit=nofile=99 shm-size=2m memory-swap=-1 volume={allowed}/new:/v"
    );
    let script =
        "echo $(id -G) $(ulimit -n) $(grep -c '/dev/shm .*size=2048k' /proc/mounts) $(ls /all) > /v/seen";
    framework.operate(&[launch(&[docker("all", script, &flags, &allowed)])]).await;
    framework.state("all", "TASK_FINISHED").await;
    assert_eq!(
        std::fs::read_to_string(format!("{allowed}/new/seen")).expect("written"),
        "0 44 77 99 1 new\n"
    );

    for (id, flags, volume, end, why) in [
        ("parameter", format!("volume={dir}/other:/v"), allowed.as_str(), "TASK_FAILED", "--volume-dirs"),
        ("source", String::new(), dir.as_str(), "TASK_FAILED", "--volume-dirs"),
        ("named", String::new(), "dags", "TASK_ERROR", "absolute host path"),
        ("group", "group-add=docker".into(), allowed.as_str(), "TASK_FAILED", "no group"),
        ("high", "group-add=70000".into(), allowed.as_str(), "TASK_FAILED", "65535"),
    ] {
        framework.operate(&[launch(&[docker(id, "true", &flags, volume)])]).await;
        let status = framework.state(id, end).await;
        assert!(status["message"].as_str().is_some_and(|it| it.contains(why)), "{status}");
    }
    assert!(!cluster.dir().join("other").exists());
    ran_on();
}

/// With MV-34.
async fn containers(master: &str, registry: &Registry) {
    let mut framework = Scheduler::subscribe(master, json!({"user": "root"})).await;
    let image = registry.image("lib/box:1");
    let in_mesos =
        json!({"type": "MESOS", "mesos": {"image": {"type": "DOCKER", "docker": {"name": image}}}});
    let mapping = json!({"host_port": 31871, "container_port": 8080});
    let in_docker = json!({"type": "DOCKER", "docker": {"image": image, "network": "BRIDGE", "port_mappings": [mapping]}});
    let ports =
        json!({"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": 31870, "end": 31871}]}});
    let quick = json!({"delay_seconds": 0, "interval_seconds": 0.1, "grace_period_seconds": 0});
    let uri = json!({"value": "http://files.example/tool", "executable": true});
    let tasks = [
        task(
            "root",
            "test $(id -u) = 0 && ! grep -q '^ *0 *0 ' /proc/self/uid_map && test $PWD = $MESOS_SANDBOX",
        ),
        merged(
            task("absent-user", ""),
            json!({"command": {"value": "test $(id -u) != 0", "user": "proffer-absent"}}),
        ),
        merged(task("uri", ""), json!({"command": {"value": "./tool", "uris": [uri]}})),
        merged(task("image", "test -f /srv/index.html && test $(id -u) = 0"), json!({"container": in_mesos})),
        merged(
            task("docker", "test $(id -u) = 1000 && exec /bin/httpd -f -p 8080 -h /srv"),
            json!({
                "container": in_docker, "resources": [scalar("cpus", 0.1), scalar("mem", 32.0), ports],
                "check": merged(quick.clone(), json!({"type": "HTTP", "http": {"port": 8080}})),
            }),
        ),
        merged(
            task("unhealthy", "exec sleep 3600"),
            json!({"health_check": merged(quick, json!({"type": "COMMAND", "command": {"value": "false"}}))}),
        ),
    ];
    let shared = json!({"type": "SANDBOX_PATH", "sandbox_path": {"type": "PARENT", "path": "shared"}});
    let shared = json!({"container": {"type": "MESOS", "volumes": [{"container_path": "v", "mode": "RW", "source": shared}]}});
    let members =
        [task("writer", "touch v/done"), task("reader", "until test -e v/done; do sleep 0.05; done")];
    let executor = json!({"type": "DEFAULT", "executor_id": {"value": "pod"}});
    let group = json!({"executor": executor, "task_group": {"tasks": members.map(|member| merged(member, shared.clone()))}});
    framework.operate(&[launch(&tasks), json!({"type": "LAUNCH_GROUP", "launch_group": group})]).await;

    for id in ["root", "absent-user", "uri", "image", "writer"] {
        framework.state(id, "TASK_FINISHED").await;
    }
    assert_eq!(framework.state("reader", "TASK_FINISHED").await["executor_id"]["value"], "pod");
    assert_eq!(framework.state("unhealthy", "TASK_KILLED").await["healthy"], false);
    while framework.state("docker", "TASK_RUNNING").await["check_status"]["http"]["status_code"] != 200 {}
    assert_eq!(until("the mapped port", LIMIT, async || images::page(31871).await).await, "hello");
    framework.teardown().await;
}

/// A client finds in its offers exactly what it reserved and created.
async fn reservations(master: &str, refined: bool) {
    let labels = json!({"labels": [{"key": "id", "value": "1"}]});
    let (info, reserved) = match refined {
        false => (
            json!({"role": "db"}),
            json!({"role": "db", "reservation": {"principal": "ops", "labels": labels}}),
        ),
        true => (
            json!({"roles": ["db"], "capabilities": capabilities(&["MULTI_ROLE", "RESERVATION_REFINEMENT"])}),
            json!({
                "reservations": [{"type": "DYNAMIC", "role": "db", "principal": "ops", "labels": labels}],
                "allocation_info": {"role": "db"},
            }),
        ),
    };
    let mut framework = Scheduler::subscribe(master, info).await;
    let of = |name, amount| merged(scalar(name, amount), reserved.clone());
    let persistence = json!({"id": format!("app#data#{refined}"), "principal": "ops"});
    let disk =
        json!({"disk": {"persistence": persistence, "volume": {"container_path": "data", "mode": "RW"}}});
    let volume = |size| merged(of("disk", size), disk.clone());
    let all = [of("cpus", 0.5), of("mem", 64.0), of("disk", 32.0)];
    let operation =
        |kind: &str, body: Value| json!({"type": kind, "id": {"value": kind}, kind.to_lowercase(): body});
    let on_volume =
        |id, script, size| merged(task(id, script), json!({"resources": [all[0], all[1], volume(size)]}));

    let steps = [
        (
            vec![],
            vec![
                operation("RESERVE", json!({"resources": all})),
                operation("CREATE", json!({"volumes": [volume(16.0)]})),
            ],
        ),
        (
            vec![volume(16.0), of("cpus", 0.5), of("mem", 64.0)],
            vec![launch(&[on_volume("write", "echo kept > data/f", 16.0)])],
        ),
        (
            vec![volume(16.0), of("disk", 16.0)],
            vec![operation("GROW_VOLUME", json!({"volume": volume(16.0), "addition": of("disk", 16.0)}))],
        ),
        (
            vec![volume(32.0), of("cpus", 0.5), of("mem", 64.0)],
            vec![launch(&[on_volume("read", "grep kept data/f", 32.0)])],
        ),
        (vec![volume(32.0)], vec![operation("DESTROY", json!({"volumes": [volume(32.0)]}))]),
        (all.to_vec(), vec![operation("UNRESERVE", json!({"resources": all}))]),
    ];
    for (wanted, operations) in steps {
        let has =
            |offer: &Value, one: &Value| offer["resources"].as_array().expect("resources").contains(one);
        let is_whole = |offer: &Value| offer["resources"][0]["scalar"]["value"].as_f64() >= Some(3.5);
        // Freed resources come in an offer of their own unless the others are returned.
        let offer =
            framework.offer_where(|offer| is_whole(offer) && wanted.iter().all(|one| has(offer, one))).await;
        framework.caller.tell("ACCEPT", accept(&offer, &operations)).await;
        for operation in operations {
            match operation["launch"]["task_infos"][0]["name"].as_str() {
                Some(id) => drop(framework.state(id, "TASK_FINISHED").await),
                None => {
                    let status = framework.event("UPDATE_OPERATION_STATUS", |_| true).await["status"].take();
                    assert_eq!(
                        (&status["operation_id"], &status["state"]),
                        (&operation["id"], &json!("OPERATION_FINISHED")),
                        "{status}"
                    );
                }
            }
        }
    }
    framework.offer_where(|offer| offer["resources"][0]["scalar"]["value"] == 4.0).await;
    framework.teardown().await;
}

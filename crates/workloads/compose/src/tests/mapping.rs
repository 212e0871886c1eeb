//! What the keys of a service become.

use serde_json::{Value, json};

use super::{compose, web};
use crate::{SecretValue, Step};

#[test]
fn a_service_becomes_an_app_in_the_projects_network() {
    let machine = compose(
        "services:\n  My_db:\n    image: postgres:17\n    pull_policy: always\n    container_name: pg\n    restart: always\n    \
         user: 999:999\n    labels: [team=shop]\n    stop_grace_period: 1m30s\n    mem_limit: 1g\n    \
         volumes: ['data:/var/lib/postgresql/data']\n    networks: {back: {aliases: [sql]}}\n    expose: [5432]\n    \
         healthcheck: {test: [CMD, pg_isready, \"it's\"], start_period: 1m, retries: 3}\n  \
         web: {image: nginx, links: ['My_db:store'], networks: [back]}\n\
         volumes: {data: {x-proffer: {size: 2g}}}\nnetworks: {back: {driver: bridge}, unused: {internal: true}}",
    );
    let expected = json!({
        "id": "/shop/my-db", "role": "shop", "instances": 1, "args": [], "env": {}, "secrets": {}, "user": "999:999",
        "cpus": 0.1, "mem": 1024, "resourceLimits": {"cpus": "unlimited", "mem": 1024},
        "taskKillGracePeriodSeconds": 90, "dependencies": [], "networks": [{"mode": "container", "name": "shop"}],
        "container": {
            "type": "DOCKER", "docker": {"image": "postgres:17", "forcePullImage": true, "parameters": [{"key": "docker-defaults", "value": "true"}]},
            "volumes": [],
            "portMappings": [],
        },
        "healthChecks": [{
            "protocol": "COMMAND", "command": {"value": r"exec 'pg_isready' 'it'\''s'"}, "maxConsecutiveFailures": 0,
            "intervalSeconds": 30, "timeoutSeconds": 30, "gracePeriodSeconds": 60, "delaySeconds": 5,
        }],
        "labels": {
            "team": "shop", "com.docker.compose.project": "shop", "PROFFER_PLAIN_ENV": "true",
            "PROFFER_ALIASES": "my_db,pg,sql,store", "PROFFER_VOLUME:/var/lib/postgresql/data": "shop__volume.data,copy",
        },
    });
    assert_eq!(machine.app("my-db"), expected);
    assert_eq!(machine.app("web")["dependencies"], json!(["/shop/my-db"]));
    let others =
        machine.project().warnings.into_iter().filter(|warning| !warning.path.starts_with("services.web"));
    assert_eq!(
        Vec::from_iter(others.map(|it| it.path)),
        ["services"],
        "only that of the default restart policy"
    );
    assert_eq!(machine.project().volumes["shop__volume.data"].bytes, Some(2 << 30));
}

#[test]
fn reservations_are_requests_and_a_limit_alone_is_both() {
    for (keys, expected) in [
        ("", json!([0.1, 128, {"cpus": "unlimited", "mem": "unlimited"}])),
        ("cpus: 2, mem_limit: 256M", json!([2, 256, {"cpus": 2, "mem": 256}])),
        ("mem_reservation: 1g", json!([0.1, 1024, {"cpus": "unlimited", "mem": "unlimited"}])),
        (
            "deploy: {resources: {limits: {cpus: '1.5', memory: 1.5G}, reservations: {cpus: 0.25, memory: 20M}}}",
            json!([0.25, 20, {"cpus": 1.5, "mem": 1536}]),
        ),
    ] {
        let app = web(keys).app("web");
        assert_eq!(json!([app["cpus"], app["mem"], app["resourceLimits"]]), expected, "{keys}");
    }
    web("").assert_warns("services.web: states no resources");
}

#[test]
fn ports_are_published_on_the_edge_proxy_unless_they_are_on_loopback() {
    let published = |ports: &str| {
        let app = web(&format!("ports: [{ports}]")).app("web");
        let mappings = app["container"]["portMappings"].as_array().unwrap().iter();
        assert_eq!(app["labels"]["HAPROXY_GROUP"] == "external", mappings.len() > 0);
        Value::from_iter(mappings.map(|port| json!([port["containerPort"], port["servicePort"]])))
    };
    assert_eq!(published("22:22, 3000"), json!([[22, 0], [3000, 0]]));
    assert_eq!(published("'0.0.0.0:9000-9001:90-91/tcp'"), json!([[90, 9000], [91, 9001]]));
    assert_eq!(published("{target: 80, published: 8000-8009}"), json!([[80, 8000]]));
    let loopback =
        "'127.0.0.1:9000-9001:90-91', '[::1]:53:53/udp', '127.1.2.3::70', {target: 1, host_ip: '::1'}";
    assert_eq!(published(loopback), json!([]));
    web("ports: [22:22]").assert_warns("services.web.ports[0]: gets a free port");

    let on_host = web("network_mode: host, ports: [8080:80]");
    let app = on_host.app("web");
    assert_eq!(json!([app["networks"], app["portDefinitions"]]), json!([[{"mode": "host"}], []]));
    assert_eq!(on_host.project().network, None);
}

#[test]
fn a_low_port_needs_a_grant_unless_the_service_has_it() {
    let mut machine = web("ports: [80:80, 222:22, 8443:8443/udp]");
    let numbers = |machine: &super::Machine| {
        json!([0, 1, 2].map(|n| machine.app("web")["labels"][format!("HAPROXY_{n}_PUBLISH")].clone()))
    };
    let (granted, all) = (machine.app("web"), json!(["80", "222", "8443"]));
    assert_eq!(numbers(&machine), all);
    machine.input.survey.taken_ports.insert(proffer_marathon::FixedPort { number: 80, udp: false });
    assert_eq!(numbers(&machine), json!([null, "222", "8443"]));
    machine.input.survey.denies_low_ports = true;
    assert_eq!(numbers(&machine), json!([null, null, "8443"]));
    machine.input.survey.deployed.insert("/shop/web".parse().unwrap(), granted);
    assert_eq!(numbers(&machine), all);
}

#[test]
fn gpus_devices_and_privileges_are_passed_on() {
    let app = web(
        "deploy: {resources: {reservations: {devices: [{driver: nvidia, count: 2, capabilities: [gpu]}]}}}, \
         privileged: true, devices: ['/dev/fuse:/dev/fuse', {source: /dev/kvm}], cap_drop: [ALL], pid: host",
    )
    .app("web");
    let docker = &app["container"]["docker"];
    assert_eq!(json!([app["gpus"], docker["privileged"]]), json!([2, true]));
    let values = docker["parameters"].as_array().unwrap().iter().map(|it| it["value"].as_str().unwrap());
    assert_eq!(Vec::from_iter(values), ["/dev/fuse:/dev/fuse", "/dev/kvm", "ALL", "host", "true"]);
}

#[test]
fn a_usual_gpu_service_is_accepted() {
    for (keys, gpus, warning) in [
        ("runtime: nvidia", 1, "runtime: states no number"),
        ("gpus: all", 1, "gpus: asks for all"),
        ("runtime: nvidia, gpus: 2", 2, "ipc: is ignored"),
    ] {
        let file =
            web(&format!("{keys}, ipc: host, cap_add: [IPC_LOCK], group_add: [video, 7], memswap_limit: -1"));
        file.assert_warns(&format!("services.web.{warning}"));
        let app = file.app("web");
        let values =
            app["container"]["docker"]["parameters"].as_array().unwrap().iter().map(|it| &it["value"]);
        assert_eq!(
            json!([app["gpus"], Vec::from_iter(values)]),
            json!([gpus, ["video", "7", "IPC_LOCK", "true"]])
        );
    }
}

#[test]
fn process_settings_become_docker_parameters() {
    let app = web(
        "entrypoint: /bin/app -v, command: [run], working_dir: /srv, hostname: h, stop_signal: SIGINT, shm_size: 64mb, \
         pids_limit: 50, ulimits: {nproc: 5, nofile: {soft: 1, hard: 2}}, tmpfs: '/run:size=1m', init: true, \
         volumes: [{type: tmpfs, target: /t, tmpfs: {size: 1k}}], cap_add: [CAP_CHOWN]",
    )
    .app("web");
    let parameters = app["container"]["docker"]["parameters"].as_array().unwrap().iter();
    let parameters =
        parameters.map(|it| format!("{}={}", it["key"].as_str().unwrap(), it["value"].as_str().unwrap()));
    assert_eq!(
        Vec::from_iter(parameters).join(" "),
        "workdir=/srv hostname=h stop-signal=SIGINT shm-size=67108864 pids-limit=50 ulimit=nofile=1:2 ulimit=nproc=5:5 \
         cap-add=CHOWN \
         tmpfs=/run:size=1m tmpfs=/t:size=1024 entrypoint-args=1 entrypoint=/bin/app docker-defaults=true"
    );
    assert_eq!(json!([app["args"], app["container"]["type"]]), json!([["-v", "run"], "MESOS"]));
}

#[test]
fn the_projects_files_are_copied_and_other_paths_are_the_agents() {
    let machine = web("volumes: ['./site:/www:ro', '/srv/media:/media:ro,z', '~/x:/x', /cache], configs: [a, {source: b, target: /etc/b}]")
        .then("configs: {a: {content: 'a $$b'}, b: {file: site/index.html}}")
        .file("site/index.html", "hello")
        .file("site/css/a.css", "p {}")
        .variable("HOME", "/home/me");
    let app = machine.app("web");
    let labels: proffer_marathon::ParsedLabels = serde_json::from_value(app["labels"].clone()).unwrap();
    assert_eq!(
        Vec::from_iter(labels.files()),
        [("/a", "a $b"), ("/etc/b", "hello"), ("/www/css/a.css", "p {}"), ("/www/index.html", "hello")]
    );
    let expected = json!([
        {"containerPath": "/cache", "persistent": {"size": 256, "profileName": "anonymous"}, "mode": "RW"},
        {"containerPath": "/media", "hostPath": "/srv/media", "mode": "RO"},
        {"containerPath": "/x", "hostPath": "/home/me/x", "mode": "RW"},
    ]);
    assert_eq!(app["container"]["volumes"], expected);
}

#[test]
fn secrets_are_uploaded_and_appear_in_no_definition() {
    let machine = web("secrets: [db, {source: key, target: /etc/key}, shared]")
        .then("secrets: {db: {file: db.txt}, key: {environment: KEY}, shared: {external: true}, unused: {file: no}}")
        .file("db.txt", "hunter2\n")
        .variable("KEY", "hunter3");
    let (project, app) = (machine.project(), machine.app("web"));
    let value = |text: &str| SecretValue(text.into());
    assert_eq!(
        project.secrets,
        [("shop-db".into(), value("hunter2\n")), ("shop-key".into(), value("hunter3"))].into()
    );
    assert_eq!(
        app["secrets"],
        json!({"db": {"source": "shop-db"}, "key": {"source": "shop-key"}, "shared": {"source": "shared"}})
    );
    assert_eq!(app["container"]["volumes"][1], json!({"containerPath": "/run/secrets/db", "secret": "db"}));
    assert!(!format!("{project:?}").contains("hunter"));
    let mut changed = machine;
    changed.variables[0].1 = "other";
    assert_ne!(changed.app("web"), app);
}

#[test]
fn a_service_that_others_wait_for_becomes_a_job_between_deployments() {
    let project = compose(
        "services:\n  cache: {image: a}\n  db: {image: a}\n  \
         migrate: {image: a, command: up, restart: 'on-failure:2', depends_on: [db], mem_limit: 64m}\n  \
         seed: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}\n  \
         api: {image: a, depends_on: {seed: {condition: service_completed_successfully}, db: {condition: service_started}}}\n  \
         web: {image: a, depends_on: [api, cache]}",
    )
    .project();
    let ids = project.steps.iter().map(|step| match step {
        Step::Deploy(apps) => apps.iter().map(|app| app["id"].clone()).collect(),
        Step::Run(job) => job["id"].clone(),
    });
    assert_eq!(
        Value::from_iter(ids),
        json!([["/shop/db"], "shop.migrate", "shop.seed", ["/shop/api", "/shop/cache", "/shop/web"]])
    );
    assert_eq!(project.apps().nth(1).unwrap()["dependencies"], json!(["/shop/db"]));
    let jobs = Vec::from_iter(project.jobs());
    let run = &jobs[0]["run"];
    assert_eq!(
        json!([
            run["args"],
            run["mem"],
            run["networks"],
            run["restart"],
            jobs[0]["labels"]["PROFFER_RETRIES"]
        ]),
        json!([["up"], 64, [{"mode": "container", "name": "shop"}], {"policy": "ON_FAILURE"}, "2"])
    );
    assert_eq!(json!([jobs[1]["run"]["restart"]["policy"], jobs[1]["run"]["mem"]]), json!(["NEVER", 512]));
}

#[test]
fn replicas_are_instances_and_global_is_one_per_agent() {
    assert_eq!(web("deploy: {replicas: 3}").app("web")["instances"], 3);
    assert_eq!(web("scale: 0").app("web")["instances"], 0);
    assert_eq!(web("deploy: {mode: global}").app("web")["labels"]["PROFFER_PER_AGENT"], "true");
}

#[test]
fn the_extension_is_merged_last_and_checked() {
    let app = web("x-other: 1, x-proffer: {mem: 64, labels: {a: b}, networks: [{mode: host}]}").app("web");
    assert_eq!(
        json!([app["mem"], app["labels"]["a"], app["networks"]]),
        json!([64, "b", [{"mode": "host"}]])
    );
    assert_eq!(app["labels"]["com.docker.compose.project"], "shop");
    web("x-proffer: {instnces: 2}").assert_warns("services.web.x-proffer: /instnces");
    web("x-profer: {mem: 2}").assert_warns("services.web.x-profer: is ignored: did you mean x-proffer?");
    web("x-proffer: {constraints: [[hostname, LIKE]]}")
        .assert_refused(&[("services.web", "LIKE needs a value")]);
}

#[test]
fn only_service_healthy_waits_for_a_check() {
    let app =
        web("depends_on: {a: {condition: service_started}, b: {condition: service_healthy}}, links: [c]")
            .then("services: {a: &a {image: i, healthcheck: {test: t}}, b: *a, c: *a}")
            .app("web");
    assert_eq!(app["labels"]["PROFFER_AFTER_START"], "/shop/a,/shop/c");
}

#[test]
fn swarms_placement_becomes_constraints() {
    let machine = web("deploy: {placement: {max_replicas_per_node: 2, constraints: \
        [node.hostname != a.b, node.labels.disk==SSD, node.platform.os == linux, node.role == manager]}}");
    assert_eq!(
        machine.app("web")["constraints"],
        json!([
            ["hostname", "UNLIKE", r"(?i)a\.b"],
            ["disk", "LIKE", "(?i)SSD"],
            ["hostname", "MAX_PER", "2"]
        ])
    );
    let project = machine
        .then("services: {b: {image: i, depends_on: {web: {condition: service_completed_successfully}}}}")
        .project();
    assert_eq!(project.jobs().next().unwrap()["run"]["placement"]["constraints"][1]["attribute"], "disk");
}

#[test]
fn an_update_replaces_as_many_instances_at_once_as_in_swarm() {
    for (replicas, config, least, over) in [
        (3, "delay: 1s", 2, 0),
        (7, "parallelism: 2, order: start-first", 7, 2),
        (3, "parallelism: 0", 0, 0),
        (1, "parallelism: 2", 0, 0),
    ] {
        let app = web(&format!("deploy: {{replicas: {replicas}, update_config: {{{config}}}}}")).app("web");
        let parsed = proffer_marathon::parse_app(&app, &proffer_marathon::PathId::root()).unwrap().0;
        let strategy = proffer_marathon::Spec::from(parsed).upgrade_strategy();
        let bounds = (
            strategy.minimum_health_capacity.mul_ceil(replicas),
            strategy.maximum_over_capacity.mul_floor(replicas),
        );
        assert_eq!(bounds, (least, over), "{config}");
    }
    let app = web("volumes: ['/srv/a:/a'], deploy: {update_config: {order: start-first, delay: 1m, failure_action: rollback}}").app("web");
    assert_eq!(
        json!([
            app["upgradeStrategy"],
            app["labels"]["PROFFER_MIN_HEALTHY"],
            app["labels"]["PROFFER_AUTO_REVERT"]
        ]),
        json!([null, "60s", "true"])
    );
}

#[test]
fn a_dependencys_update_restarts_the_services_that_ask_for_it() {
    let app = |restart: bool, db: &str| {
        web(&format!("depends_on: {{db: {{restart: {restart}}}}}"))
            .then(format!("services: {{db: {{{db}}}}}"))
            .app("web")
    };
    assert_ne!(app(true, "image: a"), app(true, "image: b"));
    assert_eq!(app(true, "image: a"), app(true, "image: a, scale: 2"));
    assert_eq!(app(false, "image: a"), app(false, "image: b"));
}

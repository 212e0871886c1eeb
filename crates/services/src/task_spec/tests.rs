use proffer_marathon::{parse_app, parse_pod};
use proffer_types::call::{AcceptCallPart, Call};
use proffer_types::command::{CallId, Launch, Operation};
use proffer_types::container::HealthCheck;
use proffer_types::record::Grant;
use proffer_types::{CallerKind, FrameworkId, OfferId, Resources, SessionId, TaskId, TaskLaunch};
use proffer_wire::{from_proto, to_proto};
use serde_json::{Value, json};

use super::*;

fn spec(mut value: Value) -> Spec {
    (value["id"], value["role"]) = (json!("/shop/web"), json!("shop"));
    match value.get("containers") {
        Some(_) => parse_pod(&value, &PathId::root()).unwrap().0.into(),
        None => parse_app(&value, &PathId::root()).unwrap().0.into(),
    }
}

fn tasks(value: Value, ports: &[u16]) -> Vec<TaskSpec> {
    build(&Service::new(spec(value), Version(1_000)), 3, ports, true).unwrap()
}

#[track_caller]
fn assert_env(task: &TaskSpec, expected: &[(&str, &str)]) {
    for (name, value) in expected {
        assert_eq!(task.env.get(*name).map(String::as_str), Some(*value), "{name}");
    }
}

fn role(name: &str) -> Role {
    Role::new(name).unwrap()
}

#[test]
fn a_command_gets_marathons_variables_and_its_ports_in_order() {
    let app = json!({
        "cmd": "serve", "cpus": 0.1, "mem": 32.5, "requirePorts": true,
        "portDefinitions": [{"port": 8443, "name": "http-api"}, {"port": 8080, "labels": {"VIP_0": "/shop/web:80"}}],
        "labels": {"a.b": "c"}, "env": {"PORT": "mine", "PORT0": "8080", "HOST": "mine"},
    });
    let task = &tasks(app, &[8443, 8080])[0];
    assert_eq!(task.argv, ["/bin/sh", "-c", "serve"]);
    assert_eq!(task.resources, Resources::parse("cpus:0.1;mem:33280KiB;ports:[8080,8443]").unwrap());
    assert_eq!(proffer_types::ports::in_order(&task.resources, &BTreeMap::new(), task), [8443, 8080]);
    assert_env(task, &[("PORT", "mine"), ("PORTS", "8443,8080"), ("PORT_8080", "8080")]);
    assert_env(task, &[("PORT_HTTP-API", "8443"), ("PORT_HTTP_API", "8443")]);
    assert_env(
        task,
        &[("MARATHON_APP_ID", "/shop/web"), ("MARATHON_APP_VERSION", "1970-01-01T00:00:01.000Z")],
    );
    assert_env(task, &[("MARATHON_APP_LABELS", "A_B"), ("MARATHON_APP_LABEL_A_B", "c")]);
    assert_env(task, &[("MARATHON_APP_RESOURCE_MEM", "32.5"), ("MARATHON_APP_RESOURCE_DISK", "0.0")]);
    assert_eq!(
        launch_env(task, &ParsedLabels::default(), "id", "10.0.0.4"),
        [("MESOS_TASK_ID".to_owned(), "id".to_owned())].into()
    );
    assert_eq!(task.discovery.names, ["web-shop", "web.shop"]);
    assert_eq!(task.discovery.ports[0].name, "http-api");
    assert_eq!(task.discovery.ports[1].vips, [Vip { name: "shopweb".into(), port: 80 }]);
    assert_eq!(task.container, Container::default(), "it runs with every isolation");
}

#[test]
fn a_docker_app_is_pid_1_and_is_checked_on_its_container_ports() {
    let parameters = [("env", "A=b"), ("user", "1000:44"), ("ulimit", "nofile=100:200"), ("shm-size", "1g")]
        .into_iter()
        .chain([("tmpfs", "/cache"), ("cpuset-cpus", "0-1,3"), ("stop-signal", "SIGQUIT")])
        .map(|(key, value)| json!({"key": key, "value": value}));
    let mappings = json!([{"containerPort": 80, "name": "web"}, {"containerPort": 0, "protocol": "udp,tcp"}]);
    let app = json!({
        "args": ["-v"], "mem": 64,
        "container": {"docker": {
            "image": "nginx", "network": "BRIDGE", "portMappings": mappings, "parameters": Value::from_iter(parameters),
        }},
        "healthChecks": [
            {"protocol": "MESOS_HTTPS", "path": "up", "maxConsecutiveFailures": 0},
            {"protocol": "TCP", "portIndex": 1},
        ],
        "readinessChecks": [{"portName": "web", "httpStatusCodesForReady": [204]}],
    });
    let task = &tasks(app, &[31_005, 31_009])[0];
    let container = &task.container;
    assert!(container.no_init && !container.no_entrypoint && container.network == Network::Bridge);
    assert_eq!(container.ports.iter().map(|port| port.port).collect::<Vec<_>>(), [80, 31_009]);
    assert_eq!(container.dual_ports, [1].into());
    assert_env(
        task,
        &[("PORT_80", "31005"), ("PORT1", "31009"), ("A", "b"), ("MARATHON_APP_DOCKER_IMAGE", "nginx")],
    );
    assert_eq!((&*task.user, container.shm_bytes, container.stop_signal), ("1000:44", 1 << 30, 3));
    assert_eq!(container.rlimits[&Rlimit::Nofile], RlimitValue { soft: 100, hard: Some(200) });
    assert_eq!(container.cpuset.values().collect::<Vec<_>>(), [0, 1, 3]);
    assert_eq!(container.volumes[0].source, VolumeSource::Memory(64 << 20));
    let probe = Probe::Https { port: ProbePort::Number(80), path: "/up".into() };
    let check = Check { probe, delay_ms: 15_000, interval_ms: 60_000, timeout_ms: 20_000 };
    assert_eq!(task.health, Some(HealthCheck { check, grace_ms: 300_000, failures: 0 }));
    assert_eq!(task.more_health[0].check.probe, tcp(31_009));
    let ready = task.readiness.as_ref().unwrap();
    assert_eq!(ready.probe, Probe::Codes { of: Box::new(http(None, 80, None)), good: vec![204] });
    assert_eq!(ready.delay_ms, 0);
}

#[test]
fn a_check_of_a_fixed_host_port_follows_its_mapping() {
    let mappings = json!([{"containerPort": 80, "hostPort": 31_080}, {"containerPort": 81, "hostPort": 80}]);
    for (port, inside) in [(31_080, 80), (80, 80), (9_000, 9_000)] {
        let app = json!({
            "cmd": "x", "networks": [{"mode": "container/bridge"}],
            "container": {"type": "MESOS", "portMappings": mappings},
            "healthChecks": [{"protocol": "TCP", "port": port}],
        });
        assert_eq!(tasks(app, &[31_080, 80]).remove(0).health.unwrap().check.probe, tcp(inside));
    }
}

#[test]
fn only_archives_are_unpacked_and_an_image_finds_them() {
    let fetch = json!([
        {"uri": "https://h/a.tar.gz?token=1"}, {"uri": "https://h/b.gz"}, {"uri": "https://h/c.zip", "extract": false},
        {"uri": "https://h/run", "executable": true, "destPath": "bin/run"},
    ]);
    let app =
        |kind| json!({"cmd": "x", "fetch": fetch, "container": {"type": kind, "docker": {"image": "i"}}});
    let container = tasks(app("MESOS"), &[31_000]).remove(0).container;
    let found: Vec<_> = container.downloads.iter().map(|one| (one.unpack, &*one.path)).collect();
    assert_eq!(found, [(true, ""), (false, ""), (false, ""), (false, "bin/run")]);
    assert!(container.no_entrypoint && !container.no_init);
    assert_eq!((&*container.working_directory, &*container.volumes[0].path), (".", MESOS_SANDBOX));
    assert_eq!(tasks(app("DOCKER"), &[31_000])[0].container.working_directory, "");
}

#[test]
fn the_members_of_a_pod_share_endpoints_volumes_and_a_network() {
    let pod = json!({
        "user": "web", "environment": {"A": "pod", "B": "pod"}, "networks": [{"mode": "container/bridge"}],
        "volumes": [{"name": "shared"}],
        "containers": [
            {"name": "a", "exec": {"command": {"shell": "x"}}, "resources": {"cpus": 0.1, "mem": 8},
             "environment": {"B": "own"}, "volumeMounts": [{"name": "shared", "mountPath": "data", "readOnly": true}]},
            {"name": "b", "image": {"kind": "DOCKER", "id": "redis"}, "resources": {"cpus": 0.2, "mem": 16},
             "endpoints": [{"name": "db", "containerPort": 6379, "hostPort": 0}],
             "healthCheck": {"tcp": {"endpoint": "db"}}, "lifecycle": {"killGracePeriodSeconds": 0.5}},
        ],
    });
    let [a, b] = <[TaskSpec; 2]>::try_from(tasks(pod.clone(), &[31_007])).unwrap();
    assert_env(&a, &[("ENDPOINT_DB", "6379"), ("EP_HOST_DB", "31007"), ("A", "pod"), ("B", "own")]);
    assert!(a.resources.ports().is_empty() && !a.env.contains_key("PORT0"));
    assert_eq!(b.resources, Resources::parse("cpus:0.2;mem:16MiB;ports:[31007]").unwrap());
    assert!(a.container.group_network && b.container.group_network && !a.container.group_volumes[0].writable);
    assert_eq!((b.health.unwrap().check.probe, b.kill_grace_ms), (tcp(6379), 500));
    assert_eq!(
        needs(&spec(pod.clone())).unwrap().users,
        [(None, false), (Some("web".to_owned()), false)].into()
    );
    assert!(super::features(&spec(pod)).contains(&Requirement::feature(features::TASK_GROUP)));
}

#[test]
fn a_service_takes_the_permissions_of_proffer_run() {
    let app = json!({
        "cmd": "x", "acceptedResourceRoles": ["slave_public"],
        "secrets": {"own": {"source": "db"}, "other": {"source": "/ads/eu/key"}},
        "env": {"PASSWORD": {"secret": "own"}},
        "container": {"type": "MESOS", "volumes": [{"containerPath": "key", "secret": "other"}]},
    });
    assert_eq!(tasks(app.clone(), &[31_000])[0].container.secrets[0].file, "./key");
    let needs = needs(&spec(app)).unwrap();
    assert_eq!(needs.secrets, [(role("shop"), "db".to_owned()), (role("ads/eu"), "key".to_owned())].into());
    let caller = Caller { principal: "ann".into(), kind: CallerKind::Account, revision: 1 };
    let allows = |needs: &Needs, grants: &[&str]| {
        let rights = Rights::Granted(grants.iter().map(|grant| Grant::parse(grant).unwrap()).collect());
        needs.authorise(&caller, &rights).is_ok()
    };
    let all = ["framework:shop", "framework:slave_public/shop", "framework:ads"];
    assert!(allows(&needs, &all));
    for missing in all {
        let fewer: Vec<&str> = all.into_iter().filter(|grant| *grant != missing).collect();
        assert!(!allows(&needs, &fewer), "without {missing}");
    }
    assert!(!allows(&super::needs(&spec(json!({"cmd": "x", "user": "root"}))).unwrap(), &all));
}

#[test]
fn what_the_cluster_would_refuse_is_refused_with_a_path() {
    let refusal = |app| needs(&spec(app)).unwrap_err().problems.remove(0);
    let secret = json!({"cmd": "x", "secrets": {"s": {"source": "a/"}}, "env": {"S": {"secret": "s"}}});
    assert_eq!(refusal(secret).path, "/secrets/s/source");
    let large = refusal(json!({"cmd": "x", "env": {"A": "a".repeat(40_000), "B": "b".repeat(40_000)}}));
    assert!(large.message.contains("65536"), "{large}");
}

#[test]
fn the_entrypoint_parameter_replaces_the_images_without_a_shell() {
    let app = |program: &str, args: &[&str]| {
        let docker = json!({"image": "a", "parameters": [{"key": "entrypoint", "value": program}]});
        json!({"id": "a", "args": args, "container": {"docker": docker}})
    };
    for (program, args) in [("/app", &["-v"][..]), ("", &["/app", "-v"])] {
        let task = &tasks(app(program, args), &[31_000])[0];
        assert_eq!(task.argv, ["/app", "-v"]);
        assert!(task.container.no_entrypoint);
    }
    assert_eq!(parse_app(&app("", &[]), &PathId::root()).unwrap_err().problems[0].path, "/args");
}

#[test]
fn a_plain_environment_has_neither_host_nor_port() {
    let app = json!({"cmd": "serve", "labels": {"PROFFER_PLAIN_ENV": "true"}});
    let task = &tasks(app.clone(), &[31_000])[0];
    assert_eq!(Vec::from_iter(task.env.keys().filter(|name| name.starts_with("PORT"))), ["PORT0"]);
    assert!(!launch_env(task, spec(app).labels(), "id", "10.0.0.4").contains_key("HOST"));
    assert!(launch_env(task, &ParsedLabels::default(), "id", "10.0.0.4").contains_key("HOST"));
}

#[test]
fn privileges_come_only_from_fields_and_need_a_permission_and_a_consent() {
    let app = |privileged: bool, key: &str, value: &str| {
        let docker =
            json!({"image": "a", "privileged": privileged, "parameters": [{"key": key, "value": value}]});
        spec(json!({"gpus": 2, "container": {"type": "DOCKER", "docker": docker}}))
    };
    let caller = Caller { principal: "ann".into(), kind: CallerKind::Account, revision: 1 };
    let rights = Rights::Granted([Grant::parse("admin:shop").unwrap()].into());
    let refusal =
        |spec: &Spec| needs(spec).unwrap().authorise(&caller, &rights).err().map(|it| it.to_string());

    for elevated in [app(true, "env", "A=b"), app(false, "cap-add", "net_admin"), app(false, "pid", "host")] {
        let why = refusal(&elevated).unwrap();
        assert!(
            why.contains("task.privileged in role shop") && why.contains("+task.privileged:shop"),
            "{why}"
        );
        for (text, user, allowed) in [
            ("framework+task.privileged:shop", "nobody", true),
            ("admin-task.privileged:shop", Grant::ANY_USER, false),
        ] {
            let grant =
                proffer_types::record::GrantExpression::parse(text).unwrap().with_users(vec![user.into()]);
            let checked = needs(&elevated).unwrap().authorise(&caller, &Rights::Granted([grant].into()));
            assert_eq!(checked.is_ok(), allowed, "{text}");
        }
        let is_privilege = |it: &Requirement| matches!(it, Requirement::Consent(it) if it.device.is_none() && it.roles.to_string() == "shop");
        assert!(super::features(&elevated).iter().any(is_privilege));
    }
    assert_eq!(refusal(&app(false, "device", "/dev/fuse:/dev/fuse")), None);
    assert_eq!(needs(&app(false, "cap-add", "MKNOD")).unwrap_err().problems.len(), 1);
    assert_eq!(refusal(&app(false, "cap-add", "IPC_LOCK")), None);

    let task = sample(&app(false, "label", "proffer.privileged=true")).unwrap().remove(0);
    assert_eq!(task.to_frozen().labels, BTreeMap::new());
    assert_eq!(task.resources.scalar(proffer_types::resources::ScalarKind::Gpus), 2_000);
    assert_env(&task, &[("MARATHON_APP_RESOURCE_GPUS", "2")]);
}

#[test]
fn the_masters_recognize_a_per_agent_task() {
    for (text, expected) in [(" True", true), ("false", false)] {
        let task = &tasks(json!({"cmd": "x", "labels": {"PROFFER_PER_AGENT": text}}), &[31_000])[0];
        assert_eq!(proffer_types::legacy::is_per_agent(task), expected);
    }
}

/// The tasks of an app, a pod and a job as the masters decode them. `texts` has their labels, their variables, and
/// their Docker parameters `label` and `env`.
fn accepted(network: &Value, flag: (&str, &str), texts: &[BTreeMap<&str, &str>; 4]) -> Vec<TaskSpec> {
    let [labels, env, docker_labels, docker_env] = texts;
    let mut parameters = vec![json!({"key": flag.0, "value": flag.1})];
    for (key, pairs) in [("label", docker_labels), ("env", docker_env)] {
        parameters
            .extend(pairs.iter().map(|(name, text)| json!({"key": key, "value": format!("{name}={text}")})));
    }
    let docker = json!({"image": "a", "parameters": parameters});
    let app = json!({"networks": [network], "labels": labels, "env": env, "container": {"docker": docker}});
    let member = json!({
        "name": "a", "labels": labels, "environment": docker_env,
        "resources": {"cpus": 1, "mem": 32}, "exec": {"command": {"shell": "a"}},
    });
    let pod = json!({"networks": [network], "labels": labels, "environment": env, "containers": [member]});
    let job =
        json!({"id": "a", "labels": labels, "run": {"networks": [network], "env": env, "docker": docker}});
    let job = proffer_jobs::parse_job(&job, None, &proffer_jobs::Zones::none()).unwrap().job;
    let job = of_job(&proffer_jobs::Definition::new(job, role("shop")), true).unwrap();

    let through_accept = |spec: TaskSpec| {
        let env = launch_env(&spec, &ParsedLabels::default(), "a", "10.0.0.4");
        let task = TaskLaunch { task_id: TaskId::new("a").unwrap(), name: "a".into(), env, array: None };
        let operations = vec![Operation::Launch(Launch { spec: spec.into(), tasks: vec![Ok(task)] })];
        let part = AcceptCallPart { offers: vec![OfferId { n: 1, ..OfferId::default() }], operations };
        let call =
            CallId { framework: FrameworkId(1), session: SessionId(2), seq: 1, done_below: 1, content: 0 };
        let decoded = from_proto::accept(to_proto::accept(&call, false, &[part], None)).unwrap();
        let Call::Accept { parts, .. } = decoded else { panic!("{decoded:?}") };
        let Operation::Launch(launch) = &parts[0].operations[0] else { panic!("{parts:?}") };
        TaskSpec::clone(&launch.spec)
    };
    [app, pod]
        .into_iter()
        .flat_map(|it| sample(&spec(it)).unwrap())
        .chain([job])
        .map(through_accept)
        .collect()
}

#[test]
fn labels_and_variables_never_change_a_container() {
    let pairs = [
        ("proffer.network", "other"),
        ("proffer.network.aliases", "db"),
        ("proffer.network.ports", "81"),
        ("proffer.network.publish", "false"),
        ("proffer.devices", "/dev/kvm"),
        ("proffer.cap-add", "SYS_ADMIN"),
        ("proffer.cap-drop", ""),
        ("proffer.privileged", "true"),
        ("proffer.pid", "host"),
        ("mesos.executor", "other"),
        ("PROFFER_IP", "10.0.0.1"),
        ("PROFFER_NETWORK_ID", "1"),
        ("PROFFER_CNI_CONFIG", "macvlan"),
        ("team", "a,b=c"),
    ];
    let networks = [
        json!({"mode": "container", "name": "shop"}),
        json!({"mode": "container/bridge"}),
        json!({"mode": "host"}),
    ];
    let flags = [("user", "1"), ("cap-drop", "ALL"), ("cap-add", "NET_ADMIN"), ("device", "/dev/fuse")];
    for seed in 0..200_u64 {
        let mut state = seed;
        let mut below = |bound: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % bound
        };
        let (network, flag) = (&networks[below(networks.len())], flags[below(flags.len())]);
        let texts = std::array::from_fn(|_| {
            BTreeMap::from_iter((0..below(5)).map(|_| {
                let (key, value) = pairs[below(pairs.len())];
                (key, if below(3) == 0 { pairs[below(pairs.len())].1 } else { value })
            }))
        });
        let plain = accepted(network, flag, &Default::default());
        assert_eq!(plain[0].host_access == Default::default(), flag.0 == "user");
        for (task, plain) in accepted(network, flag, &texts).into_iter().zip(plain) {
            assert_eq!(plain.membership.as_ref().map(|it| &*it.network), network["name"].as_str());
            assert!(task.labels.keys().all(|key| !key.starts_with("mesos.")), "seed {seed}");
            let isolation = |it: TaskSpec| (it.container, it.host_access, it.membership, it.user, it.needs);
            assert_eq!(isolation(task), isolation(plain), "seed {seed}: {texts:?}");
        }
    }
}

#[test]
fn the_text_of_a_file_is_in_no_label_or_variable() {
    let texts = [[("PROFFER_FILE:a.conf", "hunter2")].into(), [].into(), [].into(), [].into()];
    for mut task in accepted(&json!({"mode": "host"}), ("user", "1"), &texts) {
        assert_eq!(task.container.files.remove(0).content[..], *b"hunter2");
        assert!(!format!("{:?} {:?}", task.labels, task.env).contains("hunter2"));
    }
}

#[test]
fn apps_and_jobs_have_the_same_docker_parameters() {
    let [app, job] = [0, 2].map(|at| {
        move |key, value| accepted(&json!({"mode": "host"}), (key, value), &Default::default()).remove(at)
    });
    for task in [app, job] {
        assert_eq!(task("group-add", "video").options.groups, ["video"]);
        assert_eq!(task("cap-add", "ipc_lock").container.rlimits[&Rlimit::Memlock].soft, u64::MAX);
        assert_eq!(task("memory-swap", "1g"), task("memory-swap", "-1"));
        let volume =
            Volume { path: "/in".into(), source: VolumeSource::Host("/srv".into()), writable: false };
        assert_eq!(task("volume", "/srv:/in:z,ro").container.volumes, [volume]);
    }
    let docker = json!({"image": "a", "parameters": [{"key": "volume", "value": "/srv:/data"}]});
    assert!(spec(json!({"labels": {"PROFFER_PINNED": "true"}, "container": {"docker": docker}})).is_pinned());
}

#[test]
fn a_job_has_the_variables_of_an_app() {
    let task = |labels: Value| {
        let run = json!({"cmd": "x", "mem": 64, "env": {"MARATHON_APP_LABEL_B": "own"}});
        let job = json!({"id": "a", "labels": labels, "run": run});
        let job = proffer_jobs::parse_job(&job, None, &proffer_jobs::Zones::none()).unwrap().job;
        of_job(&proffer_jobs::Definition::new(job, role("shop")), true).unwrap()
    };
    let memory = ("MARATHON_APP_RESOURCE_MEM", "64.0");
    assert_env(
        &task(json!({"a": "1", "b": "2", "PROFFER_FILE:/f": "private"})),
        &[
            memory,
            ("MARATHON_APP_LABELS", "A B"),
            ("MARATHON_APP_LABEL_A", "1"),
            ("MARATHON_APP_LABEL_B", "own"),
        ],
    );
    let large = task((0..200).map(|n| (format!("l{n}"), "x".repeat(500))).collect());
    assert_env(&validated(large).unwrap(), &[memory]);
}

#[test]
fn the_limit_of_open_files_follows_the_stored_defaults() {
    for (has_0_6_defaults, soft) in [(false, 4_096), (true, 65_536)] {
        let app = spec(json!({"container": {"docker": {"image": "nginx"}}}));
        let service = Service { has_0_6_defaults, ..Service::new(app, Version(1)) };
        assert_eq!(
            build(&service, 0, &[31_000], true).unwrap()[0].container.rlimits[&Rlimit::Nofile].soft,
            soft
        );
    }
}

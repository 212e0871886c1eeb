//! Apps, pods, groups and documents.

use serde_json::{Value, json};

use super::{app, id, paths, try_app, with};
use crate::*;

fn docker(extra: Value) -> Value {
    json!({"container": {"docker": with(json!({"image": "nginx"}), extra)}})
}

fn try_pod(extra: Value, container: Value) -> Result<(Pod, Vec<Warning>), Invalid> {
    let container = with(json!({"name": "main", "exec": {"command": {"shell": "serve"}}}), container);
    parse_pod(&with(json!({"id": "pod", "containers": [container]}), extra), &PathId::root())
}

#[test]
fn smallest_app_gets_marathons_defaults_and_no_other_key() {
    assert_eq!(
        json!(app(json!({}))),
        json!({
            "id": "/web", "cmd": "serve", "instances": 1, "cpus": 1, "mem": 128, "disk": 0, "gpus": 0, "executor": "",
            "networks": [{"mode": "host"}], "portDefinitions": [{"port": 0, "name": "default", "protocol": "tcp"}],
            "requirePorts": false, "upgradeStrategy": {"minimumHealthCapacity": 1, "maximumOverCapacity": 1},
            "killSelection": "YOUNGEST_FIRST", "unreachableStrategy": {"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0},
            "backoffSeconds": 1, "backoffFactor": 1.15, "maxLaunchDelaySeconds": 300, "labels": {},
        })
    );
}

#[test]
fn legacy_and_loose_forms_equal_their_canonical_form() {
    let bridge = json!([{"mode": "container/bridge"}]);
    for (loose, canonical) in [
        (
            json!({"cpus": " 0.5", "instances": "2.0", "requirePorts": "False"}),
            json!({"cpus": 0.5, "instances": 2}),
        ),
        (
            json!({"args": null, "user": "", "storeUrls": [], "tasks": [{}], "version": "x", "networks": []}),
            json!({}),
        ),
        (
            json!({"labels": {"a": 1, "b": true}, "env": {"N": 2}}),
            json!({"labels": {"a": "1", "b": "true"}, "env": {"N": "2"}}),
        ),
        (
            json!({"constraints": [["hostname", "max_per", 2]]}),
            json!({"constraints": [["@hostname", "MAX_PER", "2"]]}),
        ),
        (json!({"ports": [80, 0]}), json!({"portDefinitions": [{"port": 80}, {}]})),
        (
            json!({"ports": [80], "portDefinitions": [{"port": 80}]}),
            json!({"portDefinitions": [{"port": 80}]}),
        ),
        (
            json!({"uris": ["http://a/b.tar.xz?v=1", "http://a/b.jar"]}),
            json!({"fetch": [{"uri": "http://a/b.tar.xz?v=1"}, {"uri": "http://a/b.jar", "extract": false}]}),
        ),
        (
            json!({"uris": ["http://a/b"], "fetch": [{"uri": "http://a/b"}]}),
            json!({"fetch": [{"uri": "http://a/b"}]}),
        ),
        (json!({"healthChecks": [{}]}), json!({"healthChecks": [{"protocol": "HTTP", "portIndex": 0}]})),
        (
            json!({"id": "/a/web", "dependencies": ["../db", "c", "/c"]}),
            json!({"id": "/a/web", "dependencies": ["/a/db", "/c"]}),
        ),
        (
            with(
                docker(json!({"network": "BRIDGE", "portMappings": [{"containerPort": 80}]})),
                json!({"ports": [0, 9000]}),
            ),
            json!({"networks": bridge, "container": {"docker": {"image": "nginx"},
                "portMappings": [{"containerPort": 80, "hostPort": 0}, {"servicePort": 9000}]}}),
        ),
        (
            json!({"ipAddress": {"networkName": "mesos-bridge", "groups": [], "discovery": {"ports": [{"number": 80, "name": "a"}]}}}),
            json!({"networks": bridge, "container": {"type": "MESOS", "portMappings": [{"containerPort": 80, "name": "a"}]}}),
        ),
        (
            json!({"portDefinitions": [{"protocol": "tcp,udp"}], "unreachableStrategy": {"expungeAfterSeconds": "5"}}),
            json!({"portDefinitions": [{"protocol": "udp,tcp"}], "unreachableStrategy": {"expungeAfterSeconds": 5}}),
        ),
    ] {
        assert_eq!(try_app(loose.clone()), Ok((app(canonical), vec![])), "{loose}");
    }
}

#[test]
fn ignored_input_gets_a_warning() {
    for (extra, warning) in [
        (json!({"memory": 64}), "/memory: unknown key 'memory' is ignored; did you mean 'mem'?"),
        (json!({"health_checks": []}), "did you mean 'healthChecks'?"),
        (json!({"minimumHealthCapacity": 0}), "did you mean 'upgradeStrategy.minimumHealthCapacity'?"),
        (
            json!({"healthChecks": [{"pth": "/"}]}),
            "/healthChecks(0)/pth: unknown key 'pth' is ignored; did you mean 'path'?",
        ),
        (json!({"unreachableStrategy": {"x": 1}}), "/unreachableStrategy/x: unknown key"),
        (json!({"a\r\nb": 1}), r"/a\r\nb: unknown key 'a\r\nb' is ignored"),
        (json!({"labels": {"PROFFER_CANNARY": "1"}}), "did you mean 'PROFFER_CANARY'?"),
        (json!({"role": "*"}), "/role: '*' is replaced by the default role"),
        (
            docker(json!({"portMappings": [{}]})),
            "/container/docker/portMappings: is ignored on the host's network",
        ),
    ] {
        let warnings = try_app(extra).unwrap().1;
        assert!(warnings.len() == 1 && warnings[0].to_string().contains(warning), "{warnings:?}");
    }
}

#[test]
fn wrong_types_are_refused_with_the_path() {
    for (extra, path) in [
        (json!({"id": null}), "/id"),
        (json!({"gpus": 0.5}), "/gpus"),
        (json!({"id": "<script>"}), "/id"),
        (json!({"cmd": 5}), "/cmd"),
        (json!({"cmd": "a\0"}), "/cmd"),
        (json!({"mem": "1G"}), "/mem"),
        (json!({"cpus": -1}), "/cpus"),
        (json!({"instances": 1.5}), "/instances"),
        (json!({"ports": [1, 65536]}), "/ports(1)"),
        (json!({"env": {"V": 1.10}}), "/env/V"),
        (json!({"constraints": ["hostname", "UNIQUE"]}), "/constraints(0)"),
        (json!({"constraints": [["a"]]}), "/constraints(0)"),
        (json!({"constraints": [["a", "IS", "b", "c"]]}), "/constraints(0)"),
        (json!({"constraints": [["a", "EQ", "b"]]}), "/constraints(0)(1)"),
        (json!({"healthChecks": [{}, {"protocol": "PING"}]}), "/healthChecks(1)/protocol"),
        (json!({"container": {"docker": {}}}), "/container/docker/image"),
        (json!({"container": []}), "/container"),
        (json!({"unreachableStrategy": "never"}), "/unreachableStrategy"),
    ] {
        let invalid = try_app(extra).unwrap_err();
        assert_eq!((invalid.kind, paths(&invalid)), (InvalidKind::Type, vec![path]), "{invalid}");
    }
    let errors = ["error.expected.jsstring", "got 5, expected a string"];
    assert_eq!(
        try_app(json!({"id": 5})).unwrap_err().body(),
        json!({"message": "Invalid JSON", "details": [{"path": "/id", "errors": errors}]})
    );
}

#[test]
fn broken_rules_and_unsupported_features_are_refused_with_the_path() {
    let volume =
        |volume: Value| json!({"container": {"volumes": [with(json!({"containerPath": "d"}), volume)]}});
    let like = |pattern: &str| json!({"constraints": [["a", "LIKE", pattern]]});
    for (extra, path) in [
        (json!({"id": "/a/tasks"}), "/id"),
        (json!({"id": ""}), "/id"),
        (json!({"cmd": null}), "/cmd"),
        (json!({"args": ["a"]}), "/cmd"),
        (json!({"instances": 1_000_000}), "/instances"),
        (json!({"cpus": 0}), "/cpus"),
        (json!({"gpus": 2000}), "/gpus"),
        (json!({"resourceLimits": {"cpus": "unlimited", "mem": 64}}), "/resourceLimits/mem"),
        (json!({"executor": "/bin/e"}), "/executor"),
        (json!({"user": "a b"}), "/user"),
        (json!({"env": {"PW": {"secret": "pw"}}}), "/env/PW/secret"),
        (json!({"labels": {"a": "x".repeat(300_000)}}), "/"),
        (json!({"labels": {"PROFFER_PROGRESS_DEADLINE": "soon"}}), "/labels/PROFFER_PROGRESS_DEADLINE"),
        (json!({"labels": {"MARATHON_SINGLE_INSTANCE_APP": "true"}, "instances": 2}), "/instances"),
        (json!({"upgradeStrategy": {"maximumOverCapacity": 1.1}}), "/upgradeStrategy/maximumOverCapacity"),
        (json!({"backoffFactor": 0.5}), "/backoffFactor"),
        (
            json!({"unreachableStrategy": {"inactiveAfterSeconds": 9}}),
            "/unreachableStrategy/inactiveAfterSeconds",
        ),
        (json!({"uris": ["hdfs://a/b"]}), "/uris(0)"),
        (json!({"uris": ["http://a"], "fetch": [{"uri": "http://b"}]}), "/uris"),
        (json!({"fetch": [{"uri": "http://a", "destPath": "../x"}]}), "/fetch(0)/destPath"),
        (json!({"ports": [80, 80]}), "/ports(1)"),
        (json!({"portDefinitions": [{"name": "a"}, {"name": "a"}]}), "/portDefinitions(1)/name"),
        (
            json!({"portDefinitions": [{"labels": {"VIP_0": "10.0.0.1:80"}}]}),
            "/portDefinitions(0)/labels/VIP_0",
        ),
        (json!({"healthChecks": [{"portIndex": 1}]}), "/healthChecks(0)/portIndex"),
        (json!({"healthChecks": [{"path": "/a\r\nHost: b"}]}), "/healthChecks(0)/path"),
        (json!({"healthChecks": [{"protocol": "COMMAND"}]}), "/healthChecks(0)/command"),
        (json!({"readinessChecks": [{}]}), "/readinessChecks(0)/portName"),
        (json!({"check": {}}), "/check"),
        (json!({"networks": [{"mode": "container"}]}), "/networks(0)/name"),
        (json!({"networks": [{"name": "a"}, {"name": "b"}]}), "/networks"),
        (json!({"ipAddress": {}}), "/ipAddress/networkName"),
        (docker(json!({"network": "USER"})), "/ipAddress/networkName"),
        (docker(json!({"pullConfig": {"secret": "s"}})), "/container/docker/pullConfig/secret"),
        (
            docker(json!({"parameters": [{"key": "pid", "value": "container:a"}]})),
            "/container/docker/parameters(0)",
        ),
        (
            docker(json!({"network": "BRIDGE", "portMappings": [{"name": "A"}]})),
            "/container/docker/portMappings(0)/name",
        ),
        (volume(json!({"external": {}})), "/container/volumes(0)/external"),
        (volume(json!({})), "/container/volumes(0)"),
        (
            volume(json!({"hostPath": "/a", "containerPath": "/proc/x"})),
            "/container/volumes(0)/containerPath",
        ),
        (json!({"constraints": [["a", "GROUP_BY", "0"]]}), "/constraints(0)(2)"),
        (like("a)|(b"), "/constraints(0)(2)"),
        (like("((a{1000}){1000}){1000}"), "/constraints(0)(2)"),
        (like(r"(a|a?)+\1(?=b)b"), "/constraints(0)(2)"),
    ] {
        let Err(invalid) = try_app(extra.clone()) else { panic!("accepted {extra}") };
        assert_eq!((invalid.kind, paths(&invalid)), (InvalidKind::Rule, vec![path]), "{invalid}");
    }
}

#[test]
fn docker_parameters_and_deployment_labels_are_parsed() {
    let parameters = [
        ("shm-size", "1.5GiB"),
        ("ulimit", "nofile=5:-1"),
        ("stop-signal", "sigint"),
        ("tmpfs", "/t:rw,size=2k"),
        ("env", "A=b=c"),
        ("user", "1:2"),
    ];
    let parameters = Value::from_iter(parameters.map(|(key, value)| json!({"key": key, "value": value})));
    let expected = DockerOptions {
        shm_bytes: Some(3 << 29),
        ulimits: vec![Ulimit { kind: proffer_types::container::Rlimit::Nofile, soft: 5, hard: u64::MAX }],
        stop_signal: Some(2),
        tmpfs: vec![crate::Tmpfs { path: "/t".into(), bytes: Some(2048), ..Default::default() }],
        env: vec![("A".into(), "b=c".into())],
        user: Some("1:2".into()),
        ..DockerOptions::default()
    };
    assert_eq!(app(docker(json!({"parameters": parameters}))).docker().unwrap().options(), expected);

    let labels = json!({"PROFFER_PROGRESS_DEADLINE": "1m30s", "PROFFER_AUTO_REVERT": true, "PROFFER_CANARY": 2, "PROFFER_MIN_HEALTHY": "10"});
    let expected = DeployPolicy {
        blue_green: false,
        progress_deadline_ms: Some(90_000),
        auto_revert: true,
        canary: 2,
        min_healthy_ms: 10_000,
    };
    assert_eq!(Spec::from(app(json!({"labels": labels}))).policy(), expected);
}

#[test]
fn merge_replaces_top_level_keys_in_either_form() {
    let base = json!({"mem": 64, "env": {"A": "1"}, "fetch": [{"uri": "http://a/old"}], "portDefinitions": [{"port": 80}, {"port": 81}]});
    let bridged = docker(json!({"network": "BRIDGE", "portMappings": [{"containerPort": 80}]}));
    for (patch, expected) in [
        (json!({"id": "other", "instances": "3", "mem": null}), json!({"instances": 3})),
        (json!({"env": {"B": "2"}}), json!({"env": {"B": "2"}})),
        (json!({"args": ["a"]}), json!({"args": ["a"], "cmd": null})),
        (json!({"ports": [90]}), json!({"portDefinitions": [{"port": 90}]})),
        (json!({"uris": ["http://a/new.zip"]}), json!({"fetch": [{"uri": "http://a/new.zip"}]})),
        (bridged.clone(), with(bridged, json!({"portDefinitions": null}))),
    ] {
        assert_eq!(
            merge(&app(base.clone()), &patch),
            Ok((app(with(base.clone(), expected)), vec![])),
            "{patch}"
        );
    }
    assert_eq!(paths(&merge(&app(base), &json!({"cpus": 0})).unwrap_err()), ["/cpus"]);

    let version = "1970-01-01T00:00:01.000Z";
    assert_eq!(rollback_version(&json!({"id": "a", "version": version})), Ok(Some(Version(1000))));
    assert_eq!(rollback_version(&json!({"mem": 1, "version": version})), Ok(None));
}

#[test]
fn pods_sum_their_containers() {
    let container = |name: &str, port: u16| {
        json!({"name": name, "image": {"id": "nginx"}, "resources": {"cpus": 0.0015, "mem": "32"},
            "endpoints": [{"name": name, "containerPort": 80, "hostPort": port, "protocol": ["http", "udp"]}]})
    };
    let extra = json!({"networks": [{"mode": "container/bridge"}], "containers": [container("a", 8443), container("b", 0)]});
    let spec = Spec::from(try_pod(extra, json!({})).unwrap().0);
    assert_eq!(
        spec.resources(),
        Resources { milli_cpus: 4, mem_bytes: 64 << 20, disk_bytes: 0, milli_gpus: 0 }
    );
    let ports: Vec<_> =
        spec.ports().iter().map(|port| (port.container, port.host_port, port.protocol)).collect();
    assert_eq!(ports, [(0, 8443, Protocol::Both), (1, 0, Protocol::Both)]);

    for (extra, container, path) in [
        (json!({"containers": []}), json!({}), "/containers"),
        (json!({"volumes": [{"name": "v", "persistent": {"size": 1}}]}), json!({}), "/volumes(0)"),
        (json!({"id": "a".repeat(180)}), json!({"name": "b".repeat(30)}), "/containers(0)/name"),
        (json!({}), json!({"exec": null}), "/containers(0)/exec"),
        (
            json!({}),
            json!({"exec": {"command": {"shell": "a", "argv": ["b"]}}}),
            "/containers(0)/exec/command",
        ),
        (
            json!({}),
            json!({"volumeMounts": [{"name": "v", "mountPath": "v"}]}),
            "/containers(0)/volumeMounts(0)/name",
        ),
        (
            json!({}),
            json!({"healthCheck": {"tcp": {"endpoint": "e"}}}),
            "/containers(0)/healthCheck/tcp/endpoint",
        ),
    ] {
        assert_eq!(paths(&try_pod(extra, container).unwrap_err()), [path]);
    }
}

#[test]
fn documents_hold_any_kind_of_definition() {
    let web = json!({"id": "web", "cmd": "serve"});
    let pod = json!(try_pod(json!({}), json!({})).unwrap().0);
    for (value, expected) in [
        (json!({"app": web}), vec!["/web"]),
        (json!({"apps": [web]}), vec!["/web"]),
        (json!([web, pod]), vec!["/web", "/pod"]),
        (json!({"id": "/", "pods": [{"id": "/pod", "spec": pod, "status": "STABLE"}]}), vec!["/pod"]),
        (json!({"id": "a", "groups": [{"id": "b", "apps": [web]}]}), vec!["/a/b/web"]),
    ] {
        let (document, warnings) = parse_document(&value).unwrap();
        let ids: Vec<&str> = document.services.iter().map(|spec| spec.id().as_str()).collect();
        assert_eq!((ids, warnings), (expected, vec![]));
    }
    let gpu = with(web.clone(), json!({"gpus": 2000}));
    for (value, expected) in [
        (json!([]), vec!["/"]),
        (json!("web"), vec!["/"]),
        (json!([web, web]), vec!["/(1)/id"]),
        (json!({"id": "a", "apps": [{"id": "/b/web", "cmd": "serve"}]}), vec!["/apps(0)/id"]),
        (
            json!({"apps": [gpu], "groups": [{"id": "b", "apps": [web, gpu]}]}),
            vec!["/apps(0)/gpus", "/groups(0)/apps(1)/gpus"],
        ),
        (json!({"id": "a/b", "enforceRole": true}), vec!["/enforceRole"]),
    ] {
        assert_eq!(paths(&parse_document(&value).unwrap_err()), expected);
    }
    let group = |value: Value| parse_group(&value, &id("/a")).map(|(group, _)| group);
    assert_eq!(group(json!({"version": Version(5)})).unwrap().version, Some(Version(5)));
    assert_eq!(group(json!({"version": Version(5), "apps": []})).unwrap().version, None);
    assert_eq!(paths(&group(json!({"scaleBy": 2, "apps": []})).unwrap_err()), ["/scaleBy"]);
}

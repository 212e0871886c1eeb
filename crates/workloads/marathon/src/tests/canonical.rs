//! Canonicalizing twice changes nothing: a definition that changes by itself would restart its service.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde_json::{Value, json};

use crate::*;

/// Objects with any of the keys of `choices`, each with one of its listed values.
fn objects(required: Value, choices: Value) -> impl Strategy<Value = Value> {
    let entry = |(key, values): (&String, &Value)| {
        (Just(key.clone()), prop::option::weighted(0.35, select(values.as_array().unwrap().clone())))
    };
    Vec::from_iter(choices.as_object().unwrap().iter().map(entry)).prop_map(move |entries| {
        super::with(
            required.clone(),
            entries.into_iter().filter_map(|(key, value)| Some((key, value?))).collect(),
        )
    })
}

fn apps() -> impl Strategy<Value = Value> {
    let mappings = json!([[], [{}], [{"containerPort": 80, "name": "http-api", "protocol": "tcp,udp"}, {"hostPort": "81", "name": ""}]]);
    let docker = objects(
        json!({"image": "nginx"}),
        json!({"network": ["HOST", "BRIDGE", null], "portMappings": mappings, "forcePullImage": ["true"]}),
    );
    let volumes = json!([[{"containerPath": "a", "hostPath": "/b"}, {"containerPath": "/pw", "secret": "pw"}], [{"containerPath": "a", "persistent": {"size": "8"}}]]);
    let container = objects(
        json!({}),
        json!({"type": ["mesos"], "portMappings": mappings, "volumes": volumes, "linuxInfo": [{"ipcInfo": {"shmSize": 8}}]}),
    );
    let choices = json!({
        "instances": [0, "1"], "user": ["", 0, "a:b"], "role": ["*", "a"], "acceptedResourceRoles": [[], ["slave_public"]],
        "ports": [[], [0], [80, 0, 0]], "portDefinitions": [[], [{}], [{"port": 80, "name": "http-api"}]], "requirePorts": [true],
        "networks": [[], [{"mode": "host"}], [{"mode": "container/bridge", "labels": {"a": 1}}]],
        "uris": [[], ["http://a/b.tgz", "https://a/c"]], "fetch": [[], [{"uri": "http://a/d", "destPath": ""}]],
        "env": [{"A": 1, "B": {"secret": "pw"}}], "labels": [{"MARATHON_SINGLE_INSTANCE_APP": true}],
        "constraints": [[["hostname", "unique", ""], ["a", "GROUP_BY"]]], "dependencies": [["z", "../db", "/z"]],
        "healthChecks": [[{}], [{"port": 80, "portIndex": 0}, {"protocol": "COMMAND", "command": {"value": "true"}, "portIndex": 0}]],
        "check": [{"tcp": {}}, {"exec": {"command": {"argv": ["true"]}}}], "readinessChecks": [[], [{}]],
        "unreachableStrategy": ["Disabled", {}], "resourceLimits": [{"cpus": "unlimited", "mem": "4096"}],
    });
    let app = objects(json!({"id": "a/web", "cmd": "serve", "secrets": {"pw": {"source": "pw"}}}), choices);
    (app, prop::option::of((container, docker)), 0.001..64.0).prop_map(
        |(mut app, container, cpus): (_, _, f64)| {
            app["cpus"] = json!(cpus);
            if let Some((container, docker)) = container {
                app["container"] = super::with(container, json!({"docker": docker}));
            }
            app
        },
    )
}

fn pods() -> impl Strategy<Value = Value> {
    let container = json!({
        "exec": [{"command": {"shell": "serve"}}], "resources": [{"cpus": "0.1"}], "user": [""],
        "endpoints": [[{"name": "e"}], [{"name": "e", "containerPort": 80, "protocol": ["UDP"]}]],
        "healthCheck": [{"http": {"endpoint": "e"}}], "lifecycle": [{"killGracePeriodSeconds": 0.5}],
    });
    let pod = json!({
        "networks": [[], [{"mode": "container/bridge"}]], "scaling": [{"instances": "2"}], "volumes": [[{"name": "v"}]],
        "scheduling": [{"placement": {"constraints": [{"fieldName": "a", "operator": "like", "value": "b"}]}}],
    });
    (objects(json!({"id": "pod"}), pod), objects(json!({"name": "c", "image": {"id": "nginx"}}), container))
        .prop_map(|(pod, container)| super::with(pod, json!({"containers": [container]})))
}

#[test]
fn canonicalizing_twice_changes_nothing() {
    let config = Config { cases: 1000, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let accepted = std::cell::Cell::new(0);
    let add = |tree: &Tree, document: Document| {
        let mut edit = tree.edit(Version(0), &Options::default());
        edit.add(document);
        edit.finish().unwrap()
    };
    let result = runner.run(&prop_oneof![3 => apps(), 1 => pods()], |value| {
        let Ok((first, _)) = parse_document(&value) else { return Ok(()) };
        accepted.set(accepted.get() + 1);
        // Through text, as it travels to clients and into the store.
        let reread =
            |value: Value| parse_document(&read_json(value.to_string().as_bytes()).unwrap()).unwrap();
        prop_assert_eq!(reread(first.services[0].to_json()), (first.clone(), vec![]));

        let tree = add(&Tree::default(), first.clone());
        let service = tree.services().values().next().unwrap();
        prop_assert_eq!(&serde_json::from_str::<Service>(&json!(**service).to_string()).unwrap(), &**service);
        prop_assert_eq!(&add(&tree, first), &tree);
        prop_assert_eq!(&add(&tree, reread(service.to_json()).0), &tree);
        if let Some(app) = service.spec.as_app() {
            prop_assert_eq!(&merge(app, &json!({})).unwrap().0, app);
        }
        Ok(())
    });
    result.unwrap();
    assert!(accepted.get() > 400, "only {} definitions were valid", accepted.get());
}

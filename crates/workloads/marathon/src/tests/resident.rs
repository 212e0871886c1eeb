use serde_json::{Value, json};

use super::{app, id, paths, try_app, with};
use crate::*;

fn volumes(list: Value) -> Value {
    json!({"container": {"volumes": list}})
}

fn resident(extra: Value) -> Value {
    with(volumes(json!([{"containerPath": "data", "persistent": {"size": 64}}])), extra)
}

#[test]
fn a_persistent_volume_changes_the_defaults() {
    let written = json!(app(resident(json!({"residency": {"taskLostBehavior": "WAIT_FOREVER"}}))));
    let persistent = json!({"type": "root", "size": 64, "constraints": []});
    assert_eq!(
        written["container"]["volumes"][0],
        json!({"containerPath": "data", "mode": "RW", "persistent": persistent})
    );
    assert_eq!(written["unreachableStrategy"], "disabled");
    assert_eq!(app(resident(json!({}))).upgrade_strategy, resident::UPGRADE);
    let partial = app(resident(json!({"upgradeStrategy": {"minimumHealthCapacity": 0}}))).upgrade_strategy;
    assert_eq!(
        (partial.minimum_health_capacity, partial.maximum_over_capacity),
        (Decimal::ZERO, Decimal::ZERO)
    );

    let pod = json!({"id": "pod", "volumes": [{"name": "v", "persistent": {"size": 2}}],
        "containers": [{"name": "c", "image": {"id": "redis"}, "volumeMounts": [{"name": "v", "mountPath": "/data"}]}]});
    let pod = Spec::from(parse_pod(&pod, &PathId::root()).unwrap().0);
    assert_eq!(
        (pod.upgrade_strategy(), pod.unreachable_strategy()),
        (resident::UPGRADE, UnreachableStrategy::Disabled)
    );
    assert_eq!(
        Vec::from_iter(pod.claims().map(|it| (it.name(pod.id(), 3), it.bytes()))),
        [("pod.3.v".into(), 2 << 20)]
    );
}

#[test]
fn a_host_path_can_name_a_persistent_volume() {
    let app = app(volumes(json!([
        {"containerPath": "/var/lib/db", "hostPath": "./data/", "mode": "RW"},
        {"containerPath": "data", "persistent": {"size": 1}},
        {"containerPath": "/other", "hostPath": "/data"},
        {"containerPath": "/tmp/x", "hostPath": "database"},
    ])));
    let claimed: Vec<_> = app.volumes().iter().map(|it| app.claim(it).map(|claim| claim.path)).collect();
    assert_eq!(claimed, [Some("data"), Some("data"), None, None]);
}

#[test]
fn a_volume_name_identifies_its_instance() {
    let persistent = Persistent::default();
    for (service, path, name) in
        [("/shop/db", "pgdata", "shop_db.7.pgdata"), ("/a.1", "/var/lib/é.d", "a.1.7.var-lib---d")]
    {
        assert_eq!(Claim { path, persistent: &persistent }.name(&id(service), 7), name);
        assert_eq!(Claim::owner(name), Some((id(service), 7)));
    }
    for name in ["data", "db.data", "db.01.data", "db.70000.data", ".0.data", "DB.0.data", "a__b.0.data"] {
        assert_eq!(Claim::owner(name), None, "{name}");
    }
}

#[test]
fn what_would_separate_an_instance_from_its_data_is_refused() {
    let one = |persistent: Value| volumes(json!([{"containerPath": "data", "persistent": persistent}]));
    let beside = |other: Value| volumes(json!([{"containerPath": "a.b", "persistent": {"size": 1}}, other]));
    for (extra, path) in [
        (
            resident(json!({"upgradeStrategy": {"maximumOverCapacity": 0.1}})),
            "/upgradeStrategy/maximumOverCapacity",
        ),
        (resident(json!({"unreachableStrategy": {}})), "/unreachableStrategy"),
        (resident(json!({"acceptedResourceRoles": ["slave_public"]})), "/acceptedResourceRoles"),
        (resident(json!({"labels": {"PROFFER_CANARY": "1"}})), "/labels/PROFFER_CANARY"),
        (resident(json!({"id": "a".repeat(190)})), "/container/volumes(0)"),
        (one(json!({})), "/container/volumes(0)/persistent/size"),
        (one(json!({"size": 0})), "/container/volumes(0)/persistent/size"),
        (one(json!({"size": u64::MAX})), "/container/volumes(0)/persistent/size"),
        (one(json!({"size": 1, "profileName": "fast"})), "/container/volumes(0)/persistent/profileName"),
        (
            one(json!({"size": 1, "constraints": [["path", "IS", "a"]]})),
            "/container/volumes(0)/persistent/constraints",
        ),
        (
            one(json!({"size": 1, "type": "path", "constraints": [["path", "UNIQUE"]]})),
            "/container/volumes(0)/persistent/constraints(0)",
        ),
        (
            beside(json!({"containerPath": "../x", "persistent": {"size": 1}})),
            "/container/volumes(1)/containerPath",
        ),
        (beside(json!({"containerPath": "a-b", "persistent": {"size": 1}})), "/container/volumes(1)"),
        (beside(json!({"containerPath": "/x", "hostPath": "a.b/sub"})), "/container/volumes(1)/hostPath"),
    ] {
        let Err(invalid) = try_app(extra.clone()) else { panic!("accepted {extra}") };
        assert_eq!(paths(&invalid), [path], "{invalid}");
    }
    let (_, warnings) = try_app(one(json!({"size": 1, "type": "mount"}))).unwrap();
    assert_eq!(warnings[0].path, "/container/volumes(0)/persistent/type");
}

#[test]
fn an_update_cannot_change_what_is_reserved() {
    let put = |tree: &Tree, extra: Value| {
        let mut edit = tree.edit(Version(0), &Options::default());
        edit.put(app(extra));
        edit.finish()
    };
    let tree = put(&Tree::default(), resident(json!({}))).unwrap();
    put(
        &tree,
        resident(json!({"cmd": "other", "cpus": 2, "mem": 64, "instances": 3, "portDefinitions": [{}, {}]})),
    )
    .unwrap();
    for (extra, path) in [
        (resident(json!({"disk": 2})), "/disk"),
        (resident(json!({"ports": [80], "requirePorts": true})), "/portDefinitions"),
        (resident(json!({"instances": 1001})), "/instances"),
        (volumes(json!([{"containerPath": "data", "persistent": {"size": 65}}])), "/container/volumes"),
        (json!({}), "/container/volumes"),
    ] {
        assert_eq!(paths(&put(&tree, extra).unwrap_err()), [path]);
    }
}

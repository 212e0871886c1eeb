//! Changes of the tree.

use serde_json::{Value, json};

use super::{app, id, paths};
use crate::*;

/// Every edit happens at time 0, so versions count up from 1.
fn edit(tree: &Tree, change: impl FnOnce(&mut Edit)) -> Result<Tree, Invalid> {
    let mut edit = tree.edit(Version(0), &Options::default());
    change(&mut edit);
    edit.finish()
}

fn put(tree: &Tree, extra: Value) -> Result<Tree, Invalid> {
    edit(tree, |edit| edit.put(app(extra)))
}

fn add(tree: &Tree, document: Value) -> Result<Tree, Invalid> {
    edit(tree, |edit| edit.add(parse_document(&document).unwrap().0))
}

fn named(name: &str, dependencies: &[&str]) -> Value {
    json!({"id": name, "cmd": "serve", "dependencies": dependencies})
}

fn ids(tree: &Tree) -> Vec<&str> {
    tree.services().keys().map(PathId::as_str).collect()
}

fn service_ports(tree: &Tree, name: &str) -> Vec<u16> {
    tree.services()[name].spec.ports().iter().map(|port| port.service_port).collect()
}

#[test]
fn versions_tell_scaling_from_configuration_changes() {
    let web = id("/web");
    let versions = |tree: &Tree| {
        let service = tree.get(&web).unwrap();
        [service.version.0, service.last_scaling_at.0, service.last_config_change_at.0]
    };
    let first = put(&Tree::default(), json!({})).unwrap();
    assert_eq!(put(&first, json!({})).unwrap(), first);
    let tree = put(&first, json!({"instances": 2})).unwrap();
    assert_eq!(versions(&tree), [2, 2, 1]);
    let tree =
        put(&tree, json!({"instances": 2, "backoffSeconds": 5, "killSelection": "OLDEST_FIRST"})).unwrap();
    assert_eq!(versions(&tree), [3, 2, 1]);
    let tree = put(&tree, json!({"mem": 1})).unwrap();
    assert_eq!(versions(&tree), [4, 4, 4]);
    let tree = edit(&tree, |edit| assert!(edit.restart(&web))).unwrap();
    assert_eq!(versions(&tree), [5, 5, 5]);
    let tree = edit(&tree, |edit| edit.restore(first.get(&web).unwrap())).unwrap();
    assert_eq!(versions(&tree), [6, 6, 1]);
    let tree = edit(&tree, |edit| assert!(edit.remove(&web))).unwrap();
    assert_eq!((tree.version(), tree.changed_since(&first)), (Version(7), [web].into()));
}

#[test]
fn service_ports_are_unique_and_stay() {
    let document = json!([{"id": "a", "cmd": "x", "portDefinitions": [{"name": "p"}, {"name": "q"}]}, {"id": "b", "cmd": "x", "ports": [10_000]}]);
    let tree = add(&Tree::default(), document).unwrap();
    assert_eq!(service_ports(&tree, "/a"), [10_001, 10_002]);
    let changed =
        put(&tree, json!({"id": "a", "portDefinitions": [{"name": "q"}, {"name": "r"}, {}]})).unwrap();
    assert_eq!(service_ports(&changed, "/a"), [10_002, 10_001, 10_003]);

    let refusal = |extra| put(&tree, extra).unwrap_err().to_string();
    assert!(
        refusal(json!({"ports": [10_000]}))
            .starts_with("/portDefinitions(0)/port: service port 10000 is used by /b;")
    );
    assert!(
        refusal(json!({"id": "/eng/web", "role": "eng", "ports": [10_000]}))
            .contains("used by another service")
    );
    let host_ports = put(&tree, json!({"ports": [10_000, 0], "requirePorts": true})).unwrap();
    assert_eq!(service_ports(&host_ports, "/web"), [10_000, 0]);
}

#[test]
fn an_assigned_service_port_is_claimed_by_nothing_else() {
    let endpoints = json!([{"name": "e", "hostPort": 10_003}]);
    let container = json!({"name": "c", "resources": {"cpus": 1, "mem": 32}, "exec": {"command": {"shell": "x"}}, "endpoints": endpoints});
    let mut all = vec![
        json!({"id": "x", "cmd": "x", "ports": [15_000], "labels": {"HAPROXY_0_PORT": "10000"}}),
        json!({"id": "y", "cmd": "x", "ports": [10_001], "requirePorts": true}),
        json!({"id": "z", "containers": [container], "labels": {"HAPROXY_00_PORT": " 10002"}}),
    ];
    let tree = add(&Tree::default(), json!(all)).unwrap();
    assert_eq!(service_ports(&put(&tree, json!({})).unwrap(), "/web"), [10_004]);
    all.push(named("web", &[]));
    assert_eq!(service_ports(&add(&Tree::default(), json!(all)).unwrap(), "/web"), [10_004]);
}

#[test]
fn a_new_public_host_port_is_not_another_teams_service_port() {
    let fixed = |team: &str, port: u16, accepted: &str| {
        json!({
            "id": format!("/{team}/fixed"), "role": team, "ports": [port], "requirePorts": true,
            "acceptedResourceRoles": [accepted],
        })
    };
    let eng = json!({"id": "/eng/web", "role": "eng", "ports": [10_050, 80], "labels": {"HAPROXY_1_PORT": "10051"}});
    let tree = put(&Tree::default(), eng.clone()).unwrap();
    let tree = put(&tree, fixed("ads", 10_050, "*")).unwrap();
    for port in [10_050, 10_051] {
        let refusal = put(&tree, fixed("ads", port, "slave_public")).unwrap_err().to_string();
        assert!(refusal.contains("service port of another team") && !refusal.contains("eng"), "{refusal}");
    }
    put(&tree, fixed("eng", 10_050, "slave_public")).unwrap();
    put(&tree, fixed("ads", 80, "slave_public")).unwrap();

    let stored = put(&put(&Tree::default(), fixed("ads", 10_050, "slave_public")).unwrap(), eng).unwrap();
    edit(&stored, |edit| assert!(edit.restart(&id("/ads/fixed")) && edit.restart(&id("/eng/web")))).unwrap();
}

#[test]
fn roles_follow_top_level_groups() {
    let role = |enforce_new_groups, extra| {
        let mut edit =
            Tree::default().edit(Version(0), &Options { enforce_new_groups, ..Options::default() });
        edit.put(app(extra));
        let tree = edit.finish().map_err(|invalid| paths(&invalid).join(" "))?;
        Ok::<_, String>(tree.services().values().next().unwrap().spec.role().to_owned())
    };
    for (enforce, extra, expected) in [
        (false, json!({"id": "/eng/a/web"}), Ok("services")),
        (false, json!({"id": "/eng/web", "role": "eng"}), Ok("eng")),
        (true, json!({"id": "/eng/a/web", "acceptedResourceRoles": ["*", "eng", "slave_public"]}), Ok("eng")),
        (true, json!({"id": "/eng"}), Ok("services")),
        (true, json!({"id": "/eng/web", "role": "services"}), Err("/role")),
        (false, json!({"id": "/eng/web", "role": "ads"}), Err("/role")),
        (false, json!({"acceptedResourceRoles": ["*", "ads"]}), Err("/acceptedResourceRoles(1)")),
    ] {
        assert_eq!(role(enforce, extra), expected.map(String::from).map_err(String::from));
    }
}

#[test]
fn a_vip_belongs_to_one_role() {
    let vip = |name: &str, role: &str| json!({"id": name, "role": role, "portDefinitions": [{"labels": {"VIP_0": "/db:80"}}]});
    let tree = put(&Tree::default(), vip("/ads/blue", "ads")).unwrap();
    assert!(put(&tree, vip("/ads/green", "ads")).is_ok());
    assert!(put(&tree, vip("/eng/web", "eng")).unwrap_err().to_string().contains("another role"));
}

#[test]
fn an_id_has_one_kind() {
    let tree = put(&Tree::default(), json!({"id": "/a/web"})).unwrap();
    let pod = json!({"id": "/a/web", "containers": [{"name": "c", "image": {"id": "nginx"}}]});
    for result in [put(&tree, json!({"id": "/a"})), put(&tree, json!({"id": "/a/web/b/c"})), add(&tree, pod)]
    {
        assert_eq!(paths(&result.unwrap_err()), ["/id"]);
    }
    let emptied = edit(&tree, |edit| assert!(edit.remove(&id("/a/web")))).unwrap();
    assert_eq!(ids(&put(&emptied, json!({"id": "/a"})).unwrap()), ["/a"]);
}

#[test]
fn dependencies_are_inherited_and_cycles_are_named() {
    let document = json!({"apps": [named("front", &["/shop/app", "/missing"])], "groups": [{"id": "shop", "groups": [
        {"id": "db", "apps": [named("a", &[]), named("b", &["a"])]},
        {"id": "app", "dependencies": ["../db"], "groups": [{"id": "eu", "apps": [named("web", &[])]}]},
    ]}]});
    let tree = add(&Tree::default(), document).unwrap();
    assert_eq!(ids(&tree), ["/front", "/shop/app/eu/web", "/shop/db/a", "/shop/db/b"]);
    assert_eq!(Vec::from_iter(tree.depths().into_values()), [3, 2, 0, 1]);
    assert_eq!(tree.dependencies_of(&id("/shop/app/eu/web")), [id("/shop/db/a"), id("/shop/db/b")].into());
    assert_eq!(
        add(&tree, named("/shop/db/a", &["/front"])).unwrap_err().to_string(),
        "/dependencies: the dependencies form a cycle: /front -> /shop/app/eu/web -> /shop/db/a -> /front"
    );
    assert_eq!(paths(&add(&tree, named("/x/y", &["/x"])).unwrap_err()), ["/dependencies"]);
}

#[test]
fn a_group_update_replaces_apps_and_keeps_pods() {
    let pod = json!({"id": "/g/old/pod", "containers": [{"name": "c", "image": {"id": "nginx"}}]});
    let names = ["/g/a", "/g/b", "/g/old/c", "/g/gone/d", "/g-2/e"].map(|name| named(name, &[]));
    let tree = add(&Tree::default(), names.into_iter().chain([pod]).collect()).unwrap();
    let update =
        |value: Value| edit(&tree, |edit| edit.put_group(parse_group(&value, &id("/g")).unwrap().0)).unwrap();

    assert_eq!(update(json!({})), tree);
    let replaced = update(json!({"apps": [named("a", &[])], "groups": []}));
    assert_eq!(ids(&replaced), ["/g-2/e", "/g/a", "/g/old/pod"]);
    assert_eq!(replaced.get(&id("/g/a")), tree.get(&id("/g/a")));
    let versions =
        ["/g", "/g-2", "/g/gone"].map(|name| replaced.group(&id(name)).map(|group| group.version.0));
    assert_eq!(versions, [Some(2), Some(1), None]);

    let scaled = update(json!({"scaleBy": 1.5}));
    assert_eq!(
        Vec::from_iter(scaled.services().values().map(|service| service.spec.instances())),
        [1, 2, 2, 2, 2, 1]
    );
    assert_eq!(ids(&edit(&tree, |edit| assert!(edit.remove_group(&id("/g")))).unwrap()), ["/g-2/e"]);
    assert!(edit(&tree, |edit| assert!(edit.scale(&id("/g/a"), 1_000_000))).is_err());
    assert_eq!(ids(&add(&tree, json!({"id": "/g", "apps": [], "groups": []})).unwrap()), ids(&tree));
}

#[test]
fn a_dump_of_a_long_chain_of_services_restores_the_tree() {
    let name = |n: u32| format!("/g{}/s{n}", n % 10);
    let tree = add(&Tree::default(), (0..1000).map(|n| named(&name(n), &[&name(n + 1)])).collect()).unwrap();
    assert_eq!(tree.depths()["/g0/s0"], 999);
    let dump = tree.group_json(&PathId::root(), &mut |service| Some(service.to_json()), &|_| true).unwrap();
    assert_eq!(add(&Tree::default(), dump).unwrap(), tree);

    let visible = |group: &PathId| *group == id("/g1");
    let filtered = tree.group_json(&PathId::root(), &mut |_| None, &visible).unwrap();
    assert_eq!(filtered["groups"].as_array().unwrap().len(), 1);

    let too_many = edit(&tree, |edit| (0..10).for_each(|n| assert!(edit.scale(&id(&name(n)), 10_000))));
    assert!(too_many.unwrap_err().to_string().contains("100990 instances"));
}

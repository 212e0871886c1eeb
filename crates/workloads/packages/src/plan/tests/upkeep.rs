//! What follows from pods that join, leave or move.

use proffer_cluster::testing::agent;
use proffer_types::{AgentId, Role};
use serde_json::json;

use super::cluster::Cluster;
use super::disruptions::ring;
use super::{LOG, WEB, package};
use crate::plan::{Installation, Release};

pub(super) fn move_pod<'a>(cluster: &'a mut Cluster, pod: &str, to: u64) -> &'a mut Cluster {
    let name = format!("services/log/{pod}");
    cluster.masters.volumes.get_mut(&name).unwrap().moving = true;
    cluster.run().end_move(&name, AgentId(to));
    cluster.run()
}

#[test]
fn pods_clean_up_after_growth_and_before_a_removal() {
    let mut cluster = ring(
        2,
        1,
        "clean_up = { command = ['clean', '{{pod.name}}'] }\nbefore_remove = { command = ['leave'] }",
    );
    cluster.log.clear();
    assert_eq!(
        cluster.update(json!({"controllers": 2})).took(&["clean", "follow"]),
        ["follow db-1", "clean db-0", "clean db-1"]
    );
    cluster.failing.insert("clean");
    assert!(cluster.update(json!({"controllers": 1})).took(&["leave"]).is_empty());
    cluster.failing.clear();
    assert_eq!(cluster.run().took(&["clean", "leave"])[..3], ["clean db-0", "clean db-1", "leave"]);
}

#[test]
fn a_moved_pod_keeps_its_ports_and_its_first_domain() {
    let refresh = "refresh = { command = ['racks', '{{#pods.db}}{{first_failure_domain}}>{{failure_domain}} {{/pods.db}}'] }";
    let mut cluster = ring(3, 2, refresh);
    let ports = cluster.pod("db-1").ports;
    cluster.log.clear();
    let told = move_pod(&mut cluster, "db-1", 3).took(&["racks"]);
    assert_eq!(told.iter().filter(|it| *it == "racks n1>n1 n2>n3 ").count(), 2, "{told:?}");
    assert_eq!(cluster.pod("db-1").ports, ports);
}

#[test]
fn three_zones_become_the_domains() {
    let mut cluster = Cluster::new(4);
    for (agent, zone) in cluster.masters.agents.values_mut().zip(["a", "a", "b", "c/d"]) {
        agent.attributes.insert("zone".into(), zone.into());
    }
    let context = cluster.install(LOG, json!({"controllers": 3})).detail().context;
    assert_eq!(
        [0, 1, 2].map(|index| context["pods"]["controller"][index]["failure_domain"].clone()),
        ["a", "b", "c_2fd"]
    );
}

#[test]
fn agents_with_an_edge_proxy_count_as_failure_domains_unless_they_are_public() {
    for (role, expected) in
        [(Role::new("proffer").unwrap().on_public().unwrap(), true), (Role::public(), false)]
    {
        let mut cluster = Cluster::new(0);
        for number in 1..=3 {
            let mut agent =
                agent(number, [(Role::star(), Cluster::total()), (role.clone(), Cluster::total())].into());
            agent.attributes.insert("zone".into(), number.to_string());
            cluster.masters.join(agent);
        }
        assert_eq!(cluster.candidate(LOG, json!({})).unwrap().by_zone, expected, "{role}");
    }
}

#[test]
fn defaults_depend_on_the_machines_and_yield_to_the_user() {
    let plan = format!(
        "install_defaults = [{{ machines = 3, pods = {{ broker = 3 }}, options = {{ controllers = 3 }} }}]\n{LOG}"
    );
    for (machines, given, expected) in [
        (3, json!({"brokers": 3}), 3),
        (2, json!({"brokers": 3}), 1),
        (3, json!({"brokers": 2}), 1),
        (3, json!({"brokers": 3, "controllers": 1}), 1),
    ] {
        assert_eq!(
            Cluster::new(machines).candidate(&plan, given).unwrap().release().options["controllers"],
            expected
        );
    }
}

#[test]
fn a_failing_hook_does_not_keep_a_new_address_from_its_peers() {
    let plan = LOG.replace(r#"["broker", "{{flavor}}"]"#, r#"["broker", "{{pods.controller.0.host}}"]"#);
    let mut cluster = Cluster::new(4);
    cluster.install(&plan, json!({"brokers": 2})).failing.insert("raise");
    assert_eq!(move_pod(&mut cluster, "controller-0", 4).task("broker-1").1.spec.argv[1], "10.0.0.4");
}

/// A package that requires `provider`, and has been given these addresses.
fn dependent(provider: &Cluster, addresses: &str) -> Cluster {
    let mut files = json!(package(WEB));
    files["install.toml"] = "[[requires]]\npackage = 'log'\nendpoint = 'peer'\noption = 'flavor'".into();
    let release = Release::new(serde_json::from_value(files).unwrap(), json!({"flavor": addresses}));
    let mut user = Cluster::new(1);
    let new = Installation::new(("web", "services"), release.unwrap(), None, [0; 32], (&user.observed(), 0));
    user.stored = new.unwrap().relinked(provider.stored.iter());
    user
}

#[test]
fn a_package_that_requires_a_vip_is_unchanged_by_a_move() {
    let mut provider = ring(2, 1, "[endpoints]\npeer = { pod = 'db', port = 'peer', vip = 'any:7' }");
    let host = provider.task("db-0").1.spec.discovery.ports[0].vips[0].host("marathon");
    let user = dependent(&provider, &format!("{host}:7"));
    assert!(provider.installed().is_used_by(user.installed()));
    assert!(user.installed().relinked(move_pod(&mut provider, "db-0", 2).stored.iter()).is_none());
}

#[test]
fn a_package_follows_the_pods_that_it_requires() {
    let mut provider = ring(2, 1, "[endpoints]\npeer = { pod = 'db', port = 'peer' }");
    let port = provider.pod("db-0").ports["peer"];
    let mut user = dependent(&provider, &format!("10.0.0.1:{port},other:1"));
    user.run().change(|it| it.relinked(move_pod(&mut provider, "db-0", 2).stored.iter()).unwrap());
    assert_eq!(user.task("web-1").1.spec.argv[1], format!("10.0.0.2:{port},other:1"));
}

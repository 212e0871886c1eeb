//! Addresses that outlive a service's tasks, and nodes with a VPN.

use std::net::{SocketAddr, UdpSocket};

use proffer_tests::cluster::{until, until_true};
use serde_json::json;

use super::site::{Host, SILENCE, cli, echoes, marker, on_node, prepare, resolve, until_resolved};
use crate::services::Services;
use crate::{LIMIT, good};

#[tokio::test]
async fn an_address_follows_its_service_to_another_machine() {
    let Some(cluster) = prepare("an_address_follows_its_service_to_another_machine", 2) else { return };
    let services = Services::on(cluster.started().await, 1).await;
    let (api, cluster) = (&services.api, &services.cluster);
    for name in ["shop", "other"] {
        good(cli(cluster, &format!("network create {name} --role *")).await);
    }
    let client = Host::run(cluster, "client", 0, "--network shop").await;
    let outsider = Host::run(cluster, "outsider", 0, "--network other").await;
    let (sender, mut first) = (client.within(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket"), None);
    for host in ["n0", "n1"] {
        let marker = marker();
        let app = json!({
            "args": ["sleep", marker], "cpus": 0.1, "mem": 32, "constraints": [["hostname", "IS", host]],
            "networks": [{"mode": "container", "name": "shop"}], "labels": {"PROFFER_STABLE_ADDRESS": "true"},
        });
        api.ok("PUT", "/v2/apps/app", app).await;
        api.deployed().await;
        let app = Host::sleeping(&marker).await;
        let found = until_resolved(cluster, "client", "app").await;
        assert_eq!(*first.get_or_insert(found), found);
        let stable = SocketAddr::new(found, app.serve(80).port());
        let (stream, seen) = client.connect(stable).await;
        assert_eq!(seen, client.address);
        app.connect(stable).await;
        assert!(!outsider.reaches(stable));

        let receiver = app.within(|| UdpSocket::bind("0.0.0.0:80")).expect("a socket");
        receiver.set_read_timeout(Some(SILENCE)).expect("a socket");
        until_true("a datagram of the old flow", LIMIT, || {
            sender.send_to(b"x", stable).and_then(|_| receiver.recv(&mut [0])).is_ok()
        })
        .await;
        until("the instance's name", LIMIT, async || {
            resolve(cluster, "client", "tasks.app").await.filter(|it| *it == app.address)
        })
        .await;
        let own = cli(cluster, "service exec app -- getent ahostsv4 app").await.stdout;
        assert!(own.starts_with(&format!("{} ", app.address)), "{own}");
        on_node(cluster, 0, "saved=$(nft list ruleset); echo \"flush ruleset; $saved\" | nft -c -f -");
        assert!(echoes(&stream, 1, LIMIT));
    }
}

#[tokio::test]
async fn a_vpn_does_not_take_the_traffic_of_a_network() {
    let Some(cluster) = prepare("a_vpn_does_not_take_the_traffic_of_a_network", 1) else { return };
    let cluster = &cluster.started().await;
    good(cli(cluster, "network create shop --role *").await);
    good(cli(cluster, "network allow shop --from nodes").await);
    let client = Host::run(cluster, "client", 0, "--network shop").await;
    let server = Host::run(cluster, "server", 0, "--network shop").await.serve(80);
    on_node(cluster, 0, "ip link add vpn0 up type veth; ip route add 10.64.0.0/10 dev vpn0 table 52");
    // As Tailscale adds its rule, and as wg-quick does.
    for rule in ["pref 5270", "not fwmark 51820"] {
        on_node(cluster, 0, &format!("ip rule add {rule} lookup 52"));
        client.connect(server).await;
        Host::node(cluster, 0).connect(server).await;
    }
}

#[tokio::test]
async fn an_instance_leaves_its_name_before_it_is_stopped() {
    let Some(cluster) = prepare("an_instance_leaves_its_name_before_it_is_stopped", 1) else { return };
    let services = Services::on(cluster.started().await, 1).await;
    let (api, cluster) = (&services.api, &services.cluster);
    good(cli(cluster, "network create shop --role *").await);
    Host::run(cluster, "client", 0, "--network shop").await;
    let markers = [marker(), marker()];
    for marker in &markers {
        let app = json!({
            "args": ["sleep", marker], "cpus": 0.1, "mem": 32,
            "networks": [{"mode": "container", "name": "shop"}], "labels": {"PROFFER_SHUTDOWN_DELAY": "60s"},
        });
        api.ok("PUT", "/v2/apps/app?force=true", app).await;
        let address = Host::sleeping(marker).await.address;
        until("the new address alone", LIMIT, async || {
            let found = cli(cluster, "exec client -- getent ahostsv4 app").await.stdout;
            let is_new = |line: &str| line.starts_with(&format!("{address} "));
            (!found.is_empty() && found.lines().all(is_new)).then_some(())
        })
        .await;
    }
    // The old process is still running.
    Host::sleeping(&markers[0]).await;
}

#[tokio::test]
async fn no_list_shows_an_instance_of_a_silent_agent_as_healthy() {
    let Some(cluster) = prepare("no_list_shows_an_instance_of_a_silent_agent_as_healthy", 2) else { return };
    let mut services = Services::on(cluster.started().await, 1).await;
    let app = json!({
        "cmd": "sleep 600", "cpus": 0.1, "mem": 32, "constraints": [["hostname", "IS", "n1"]],
        "healthChecks": [{"protocol": "COMMAND", "command": {"value": "true"}, "delaySeconds": 0}],
    });
    services.api.ok("PUT", "/v2/apps/app", app).await;
    services.api.deployed().await;
    services.cluster.agents[1].kill();
    let list = async |what| crate::json(cli(&services.cluster, &format!("-o json {what}")).await);
    until("no healthy instance", LIMIT, async || {
        (list("service list").await["services"][0]["healthy"] == 0).then_some(())
    })
    .await;
    let task = &list("ps").await["tasks"][0];
    assert!(task["hostname"] == "n1" && task["healthy"].is_null(), "{task}");
}

#[tokio::test]
async fn a_node_avoids_the_instances_that_it_cannot_reach() {
    let Some(cluster) = prepare("a_node_avoids_the_instances_that_it_cannot_reach", 2) else { return };
    let services = Services::on(cluster.started().await, 1).await;
    let (api, cluster) = (&services.api, &services.cluster);
    good(cli(cluster, "network create shop --role *").await);
    let client = Host::run(cluster, "client", 0, "--network shop").await;
    for host in ["n0", "n1"] {
        let marker = marker();
        let app = json!({
            "args": ["sleep", marker], "cpus": 0.1, "mem": 32, "constraints": [["hostname", "IS", host]],
            "networks": [{"mode": "container", "name": "shop"}], "labels": {"PROFFER_STABLE_ADDRESS": "true"},
        });
        api.ok("PUT", &format!("/v2/apps/{host}/app"), app).await;
        client.connect(Host::sleeping(&marker).await.serve(80)).await;
    }
    let stable = SocketAddr::new(until_resolved(cluster, "client", "app").await, 80);
    on_node(
        cluster,
        0,
        "nft 'table ip site { chain in { type filter hook input priority -500; icmp type echo-reply counter; }; }'",
    );
    until_true("a response to a ping", LIMIT, || {
        !on_node(cluster, 0, "nft list table ip site").contains("packets 0 ")
    })
    .await;
    let cut = "nft add rule ip site in udp dport 4789 drop";
    for (change, count) in [(cut, 1), ("nft flush table ip site", 2)] {
        on_node(cluster, 0, change);
        until("the reachable instances", LIMIT, async || {
            let found = cli(cluster, "exec client -- getent ahostsv4 tasks.app").await.stdout;
            (found.matches("STREAM").count() == count && (0..20).all(|_| client.reaches(stable)))
                .then_some(())
        })
        .await;
    }
    cluster.agents[1].signal(nix::sys::signal::Signal::SIGTERM);
    on_node(cluster, 0, cut);
    until("an unknown instance", LIMIT, async || {
        cli(cluster, "service show n1/app").await.stdout.contains("UNKNOWN").then_some(())
    })
    .await;
}

#[tokio::test]
async fn broken_tunnel_paths_are_problems_until_they_work_again() {
    let Some(cluster) = prepare("broken_tunnel_paths_are_problems_until_they_work_again", 3) else { return };
    let cluster = cluster.started().await;
    good(cli(&cluster, "network create shop --role *").await);
    let nodes = [0, 1, 2].map(|agent| Host::node(&cluster, agent).address);
    for agent in 0..3 {
        Host::run(&cluster, &format!("t{agent}"), agent, "--network shop").await;
    }
    // A node misses only the peers that have responded before.
    for agent in 0..3 {
        let responders = "set seen { type ipv4_addr; flags dynamic; }; chain in { type filter hook input priority -500; \
                          icmp type echo-reply add @seen { ip saddr }; }";
        on_node(&cluster, agent, &format!("nft 'table ip site {{ {responders}; }}'"));
        until_true("responses of both peers", LIMIT, || {
            let set = on_node(&cluster, agent, "nft list set ip site seen");
            set.split_once("elements").is_some_and(|(_, addresses)| addresses.contains(','))
        })
        .await;
    }
    let cut = |peer: usize| format!("nft add rule ip site in ip saddr {} udp dport 4789 drop", nodes[peer]);
    for (change, expected) in [
        (cut(1), &["n0 agent_path_broken", "n1 agent_path_broken"][..]),
        (cut(2), &["n0 agent_isolated"]),
        ("nft flush table ip site".into(), &[]),
    ] {
        on_node(&cluster, 0, &change);
        until(&format!("the problems {expected:?}"), LIMIT, async || {
            let list = crate::json(cli(&cluster, "-o json problems").await);
            let name = |it: &serde_json::Value| {
                Some(format!("{} {}", it["machine"].as_str()?, it["kind"].as_str()?))
            };
            let mut found = Vec::from_iter(list["problems"].as_array()?.iter().filter_map(name));
            found.sort();
            (found == expected).then_some(())
        })
        .await;
    }
}

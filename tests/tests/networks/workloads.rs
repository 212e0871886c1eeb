//! Services, pods, jobs, packages and Mesos frameworks in named networks.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};

use proffer_tests::cluster::mesos::{Scheduler, launch, merged, task};
use proffer_tests::cluster::{until, until_true};
use serde_json::{Value, json};

use super::site::{Host, SILENCE, cli, echoes, marker, prepare, until_resolved};
use crate::services::Services;
use crate::{LIMIT, good, ran_on};

fn on(agent: usize) -> Value {
    json!([["hostname", "IS", format!("n{agent}")]])
}

#[tokio::test]
async fn services_pods_jobs_and_packages_find_each_other_by_name() {
    let Some(cluster) = prepare("services_pods_jobs_and_packages_find_each_other_by_name", 2) else { return };
    let services = Services::on(cluster.started().await, 1).await;
    let (api, cluster, networks) =
        (&services.api, &services.cluster, json!([{"mode": "container", "name": "shop"}]));
    let markers = [(); 3].map(|()| marker());
    let app = json!({
        "id": "/shop/db", "args": ["sleep", markers[0]], "cpus": 0.1, "mem": 32, "constraints": on(1),
        "networks": networks, "labels": {"PROFFER_ALIASES": "my_db"},
        "container": {"type": "MESOS", "portMappings": [{"containerPort": 5432, "labels": {"VIP_0": "/sql:80"}}]},
    });
    let refused = api.call("POST", "/v2/apps", app.clone()).await;
    assert!(
        refused.status == 422 && refused.body.to_string().contains("proffer network create shop"),
        "{refused:?}"
    );
    for name in ["shop", "other"] {
        good(cli(cluster, &format!("network create {name} --role *")).await);
    }
    api.ok("POST", "/v2/apps", app).await;
    let container = |name: &str, script: &str| json!({"name": name, "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": script}}});
    let containers = [
        container("a", &format!("exec sleep {}", markers[1])),
        container("b", &format!("exec sleep {}", markers[2])),
    ];
    api.ok("POST", "/v2/pods", json!({"id": "/shop/pair", "networks": networks, "containers": containers}))
        .await;
    api.deployed().await;
    let (db, pod) = (Host::sleeping(&markers[0]).await, Host::sleeping(&markers[1]).await);
    assert_eq!(Host::sleeping(&markers[2]).await.address, pod.address);
    let listed = &api.running("/shop/db").await[0];
    assert_eq!((&listed["ipAddresses"][0]["ipAddress"], &listed["ports"]), (&json!(db.address), &json!([])));

    let (inside, outside) = (
        Host::run(cluster, "inside", 0, "--network shop").await,
        Host::run(cluster, "outside", 0, "--network other").await,
    );
    for (name, wanted) in [
        ("db", &db),
        ("my_db", &db),
        ("pair", &pod),
        ("db.shop.marathon.containerip.dcos.thisdcos.directory", &db),
    ] {
        assert_eq!(until_resolved(cluster, "inside", name).await, wanted.address, "{name}");
    }
    db.serve(5432);
    let vip =
        SocketAddr::new(until_resolved(cluster, "outside", "sql.marathon.l4lb.thisdcos.directory").await, 80);
    inside.connect(vip).await;
    assert!(!outside.reaches(vip));
    good(cli(cluster, "network allow shop --from network:other --ports 5432").await);
    let open = outside.connect(vip).await.0;
    good(cli(cluster, "network deny shop --from network:other").await);
    outside.until_cut_off(vip).await;
    until_true("the open connection stops", LIMIT, || !echoes(&open, 1, SILENCE)).await;

    let sleeping = marker();
    let run = json!({"cmd": format!("getent hosts db && exec sleep {sleeping}"), "cpus": 0.1, "mem": 32, "disk": 0, "networks": networks});
    api.ok("POST", "/v1/jobs", json!({"id": "report", "run": run})).await;
    api.ok("POST", "/v1/jobs/report/runs", json!({})).await;
    Host::sleeping(&sleeping).await.connect(SocketAddr::new(db.address, 5432)).await;

    let sleeping = marker();
    let plan = format!(
        "[pod.node]\ncount = 1\ncpus = 0.1\nmem = 32\nports = [\"peer\"]\nargv = [\"sleep\", \"{sleeping}\"]\n\
         [endpoints]\npeer = {{ pod = \"node\", port = \"peer\", scheme = \"tcp\" }}\n"
    );
    let about = json!({"name": "notes", "version": "1"}).to_string();
    let package = json!({"package.json": about, "config.json": "{}", "plan.toml": plan});
    api.ok("POST", "/proffer/v1/packages", json!({"package": package, "options": {}, "network": "shop"}))
        .await;
    let member = Host::sleeping(&sleeping).await;
    let endpoint = until("its endpoint", LIMIT, async || {
        api.get("/proffer/v1/packages/notes").await["endpoints"].get(0).cloned()
    })
    .await;
    for name in [endpoint["address"].as_str().expect("a name"), "node-0.notes"] {
        assert_eq!(until_resolved(cluster, "inside", name).await, member.address, "{name}");
    }
    let peer = member.serve(endpoint["port"].as_u64().expect("a port") as u16);
    inside.connect(peer).await;
    for node in [0, 1].map(|agent| Host::node(cluster, agent)) {
        assert!(!outside.reaches(SocketAddr::new(node.address, peer.port())));
    }
    ran_on();
}

#[tokio::test]
async fn the_edge_proxy_reaches_a_network_that_allows_the_nodes() {
    // It serves only a proxy in a private range.
    const SERVER: &str = "import http.server as s; s.socket.getfqdn = str; \
                          s.HTTPServer.verify_request = lambda _, __, peer: peer[0].startswith('10.'); \
                          s.HTTPServer(('', 8080), s.SimpleHTTPRequestHandler).serve_forever()";
    if !std::path::Path::new("/usr/sbin/haproxy").exists() {
        return println!("SKIPPED: the edge proxy: needs haproxy");
    }
    let Some(mut cluster) = prepare("the_edge_proxy_reaches_a_network_that_allows_the_nodes", 2) else {
        return;
    };
    cluster.agents[0].flag("--public", "true");
    let services = Services::on(cluster.started().await, 1).await;
    good(cli(&services.cluster, "network create shop --role *").await);
    good(cli(&services.cluster, "network allow shop --from nodes --ports 8080").await);
    let app = json!({
        "id": "/web", "args": ["python3", "-S", "-c", SERVER], "cpus": 0.5, "mem": 64,
        "networks": [{"mode": "container", "name": "shop"}],
        "container": {"type": "MESOS", "portMappings": [{"containerPort": 8080}]},
        "labels": {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "www.example.com"},
    });
    services.api.ok("POST", "/v2/apps", app).await;
    let edge = SocketAddr::new(Host::node(&services.cluster, 0).address, 80);
    let get = |host: &str, path: &str, status: &[u8]| {
        let (mut stream, mut head) = (TcpStream::connect_timeout(&edge, SILENCE).ok()?, [0; 12]);
        stream.set_read_timeout(Some(10 * SILENCE)).ok()?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).ok()?;
        stream.read_exact(&mut head).ok().filter(|()| head.ends_with(status))
    };
    until("a response through the proxy", LIMIT, async || get("www.example.com", "/", b"200")).await;

    // A proxy that is being stopped fails its health path, and still follows deployments.
    good(cli(&services.cluster, "cluster set edge-stop-delay 2m").await);
    until("a healthy proxy", LIMIT, async || get("node", "/_proffer/health", b"200")).await;
    good(cli(&services.cluster, "agent drain n0").await);
    until("a stopping proxy", LIMIT, async || get("node", "/_proffer/health", b"503")).await;
    let labels = json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "new.example.com"});
    services.api.ok("PUT", "/v2/apps/web?force=true", json!({"labels": labels})).await;
    until("the new route", LIMIT, async || get("new.example.com", "/", b"200")).await;
    good(cli(&services.cluster, "cluster set edge-stop-delay 0s").await);
    until("the proxy's end", LIMIT, async || TcpStream::connect(edge).err()).await;
    ran_on();
}

#[tokio::test]
async fn a_mesos_framework_joins_with_network_info() {
    let Some(cluster) = prepare("a_mesos_framework_joins_with_network_info", 1) else { return };
    let cluster = cluster.started().await;
    good(cli(&cluster, "network create shop --role *").await);
    good(cli(&cluster, "network create private --role eng").await);
    let client = Host::run(&cluster, "client", 0, "--network shop").await;
    let mut scheduler = Scheduler::subscribe(&cluster.masters[0].address, json!({})).await;
    let sleeping = marker();
    let joining = |name: &str| {
        let labels = json!({"labels": [{"key": "aliases", "value": "worker"}]});
        let container = json!({"type": "MESOS", "network_infos": [{"name": name, "labels": labels}]});
        launch(&[merged(task(name, &format!("exec sleep {sleeping}")), json!({"container": container}))])
    };
    scheduler.operate(&[joining("private")]).await;
    let refused = scheduler.update("private").await;
    assert!(
        refused["message"]
            .as_str()
            .is_some_and(|it| it.contains("`private`") && it.contains("proffer network create"))
            && refused["state"] != "TASK_RUNNING",
        "{refused}"
    );
    scheduler.operate(&[joining("shop")]).await;
    let network = &scheduler.state("shop", "TASK_RUNNING").await["container_status"]["network_infos"][0];
    let address: IpAddr =
        serde_json::from_value(network["ip_addresses"][0]["ip_address"].clone()).expect("an address");
    let worker = Host::sleeping(&sleeping).await;
    assert_eq!((address, &network["name"]), (worker.address, &json!("shop")));
    assert_eq!(until_resolved(&cluster, "client", "worker").await, address);
    client.connect(worker.serve(80)).await;
    ran_on();
}

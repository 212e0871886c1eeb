//! A Compose project's ports and networks, between two machines.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;

use nix::sys::signal::Signal;
use proffer_tests::cluster::{Cluster, Ran, until, until_true};

use super::compose::prepare_with_image;
use super::site::{Host, SILENCE, cli, marker, on_node};
use crate::services::Services;
use crate::{LIMIT, good, ran_on};

/// Adds a project whose services only sleep. Each has a name, an agent and further keys. Also returns their markers.
async fn add(
    cluster: &Cluster,
    dir: &Path,
    flags: &str,
    services: &[(&str, usize, &str)],
) -> (Ran, Vec<String>) {
    let (mut text, mut markers) =
        ("networks: {front: , back: {internal: true}}\nservices:\n".to_owned(), Vec::new());
    for (name, agent, keys) in services {
        let (marker, image) = (marker(), dir.join("box.tar").display().to_string());
        text += &format!(
            "  {name}: {{image: 'docker-archive:{image}', command: sleep {marker}, stop_grace_period: 0s, "
        );
        text += &format!("deploy: {{placement: {{constraints: [node.hostname==n{agent}]}}}}, {keys}}}\n");
        markers.push(marker);
    }
    fs::write(dir.join("compose.yaml"), text).expect("a file of ours");
    (cli(cluster, &format!("service add {} {flags}", dir.display())).await, markers)
}

/// Responds to each datagram with what `reply` makes of it.
fn serve_udp(host: &Host, at: SocketAddr, reply: fn(&[u8]) -> Vec<u8>) {
    let (socket, mut buffer) = (host.within(|| UdpSocket::bind(at)).expect("a free port"), [0; 512]);
    std::thread::spawn(move || {
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            _ = socket.send_to(&reply(&buffer[..length]), client);
        }
    });
}

fn serve_page(host: &Host, port: u16, page: &'static str) {
    let listener = host.within(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))).expect("a free port");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            _ = stream.read(&mut [0; 4_096]).and_then(|_| write!(stream, "HTTP/1.0 200 OK\r\n\r\n{page}"));
        }
    });
}

#[tokio::test]
async fn published_ports_answer_at_their_numbers() {
    let Some((mut cluster, dir)) = prepare_with_image("published_ports_answer_at_their_numbers") else {
        return;
    };
    cluster.agents[0].flag("--edge", "true");
    let services = Services::on(cluster.started().await, 1).await;
    let cluster = &services.cluster;
    let [edge, node] = [0, 1].map(|agent| Host::node(cluster, agent));
    let (public, local) =
        (|port| SocketAddr::new(edge.address, port), |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let ports = "healthcheck: {test: ls /etc/hosts, interval: 1s, retries: 1}, ports: [8080:7, 222:7, 50000:7, 53:7, 8080:7/udp, 80:80, 443:443, '127.0.0.1:5432:7', '127.0.0.1:5140:7/udp']";
    // The second address of the edge's node shows that a reply comes from where its request went.
    let clients = [(&node, public(8080)), (&edge, ([127, 0, 0, 9], 8080).into()), (&node, local(5140))].map(
        |(host, server)| {
            let socket = host.within(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
            socket.connect(server).and_then(|()| socket.set_read_timeout(Some(SILENCE))).expect("a route");
            socket
        },
    );
    // The ports pass to a renamed service, and so do UDP clients that keep their sockets.
    for name in ["old", "web"] {
        let (added, markers) = add(cluster, &dir, "-p shop --prune --force", &[(name, 1, ports)]).await;
        good(added);
        let web = Host::sleeping(&markers[0]).await;
        serve_udp(&web, web.serve(7), if name == "old" { |_| b"old".into() } else { |_| b"web".into() });
        [80, 443].into_iter().for_each(|port| serve_page(&web, port, "shop"));
        for server in [public(8080), public(222), public(50_000), public(53), local(5432)] {
            node.connect(server).await;
        }
        for client in &clients {
            let mut reply = [0; 3];
            until_true("a datagram", LIMIT, || {
                client.send(b"?").and_then(|_| client.recv(&mut reply)).is_ok() && reply == name.as_bytes()
            })
            .await;
        }
    }
    let printed = good(cli(cluster, &format!("service add {} -p shop --wait", dir.display())).await);
    assert!(
        printed.contains(&public(222).to_string()) && printed.contains("127.0.0.1:5432 on n1"),
        "{printed}"
    );
    // The edge's node has no task in the network.
    let checked = cli(cluster, "network check shop").await;
    assert!(checked.stdout.contains("2 agents"), "{checked:?}");
    assert!(!edge.reaches(local(5432)) && !edge.reaches(SocketAddr::new(node.address, 5432)));
    let task = cli(cluster, "run --constraint hostname=n1 -- curl -sm 5 127.0.0.1:5432").await;
    assert_eq!(task.code, Some(7), "{task:?}");

    for port in ["8080:1", "222:1", "8080:1/udp", "5432:1", "127.0.0.1:8080:1"] {
        let (refused, _) = add(cluster, &dir, "-p blog", &[("web", 1, &format!("ports: ['{port}']"))]).await;
        assert!(
            refused.code == Some(2) && refused.stderr.contains("is used by another service"),
            "{refused:?}"
        );
    }
    assert!(!good(cli(cluster, "network list").await).contains("blog"));

    good(cli(cluster, "service exec shop/web -- busybox grep -w web /etc/hosts").await);
    good(cli(cluster, "service exec shop/web -- busybox rm /etc/hosts").await);
    proffer_tests::cluster::until("an unhealthy instance", LIMIT, async || {
        (crate::json(cli(cluster, "service show shop/web -o json").await)["healthy"] == 0).then_some(())
    })
    .await;

    let named = "ports: [80:80], labels: [HAPROXY_0_VHOST=blog.example, HAPROXY_0_PATH=/posts]";
    let (added, markers) = add(cluster, &dir, "-p blog", &[("web", 1, named)]).await;
    good(added);
    serve_page(&Host::sleeping(&markers[0]).await, 80, "blog");
    let (added, markers) = add(
        cluster,
        &dir,
        "-p mail",
        &[("web", 1, "ports: [80:80, 443:443], labels: ['HAPROXY_0_VHOST=*.mail.example']")],
    )
    .await;
    good(added);
    let mail =
        Host::sleeping(&markers[0]).await.within(|| TcpListener::bind("0.0.0.0:443")).expect("a free port");
    mail.set_nonblocking(true).expect("a socket");
    until_true("TLS for its own name", LIMIT, || {
        on_node(
            cluster,
            1,
            &format!(
                "curl -skm 1 --noproxy '*' --connect-to ::{}: https://a.mail.example || true",
                edge.address
            ),
        );
        // The proxy's checks send nothing.
        mail.incoming()
            .map_while(Result::ok)
            .any(|mut stream| stream.read(&mut [0]).is_ok_and(|length| length > 0))
    })
    .await;
    // The shop responds to TLS in plain text, for which curl exits with 35.
    for (url, page) in [
        ("http://blog.example/posts", "blog"),
        ("https://blog.example/posts", "blog"),
        ("http://blog.example/", "No service"),
        ("http://any.example/", "shop"),
        ("https://any.example/", "35"),
    ] {
        let get = format!("curl -skm 5 --noproxy '*' --connect-to ::{}: {url} || echo $?", edge.address);
        until_true(url, LIMIT, || on_node(cluster, 1, &get).starts_with(page)).await;
    }

    // A program of the node keeps its port, and `add` says so.
    edge.serve(9_000);
    let (failed, _) =
        add(cluster, &dir, "-p wiki --wait", &[("web", 0, "ports: ['127.0.0.1:9000:1']")]).await;
    assert!(failed.code == Some(1) && failed.stderr.contains("9000/tcp is in use"), "{failed:?}");
    let (failed, _) = add(cluster, &dir, "-p wiki --wait --force", &[("web", 0, "ports: [9000:1]")]).await;
    assert!(failed.code == Some(1) && failed.stdout.contains("is not published"), "{failed:?}");
    ran_on();
}

#[tokio::test]
async fn the_edge_proxy_leaves_host_ports_while_the_network_is_encrypted() {
    const TEXT: &str = "a-visitors-secret";
    let test = "the_edge_proxy_leaves_host_ports_while_the_network_is_encrypted";
    let Some((mut cluster, dir)) = prepare_with_image(test) else { return };
    cluster.agents[0].flag("--edge", "true");
    let services = Services::on(cluster.started().await, 1).await;
    let cluster = &services.cluster;
    let (added, markers) = add(cluster, &dir, "-p shop", &[("web", 1, "ports: [8080:7, 8080:7/udp]")]).await;
    good(added);
    let (web, edge) = (Host::sleeping(&markers[0]).await, Host::node(cluster, 0));
    serve_udp(&web, web.serve(7), <[u8]>::to_vec);
    // The visitor is on the proxy's node, so only the proxy's traffic crosses the bridge.
    let public = SocketAddr::new(edge.address, 8_080);
    let socket = edge.within(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    socket.connect(public).and_then(|()| socket.set_read_timeout(Some(SILENCE))).expect("a route");
    let over_tcp = || {
        let mut stream = edge.within(|| TcpStream::connect(public)).expect("a connection");
        stream
            .set_read_timeout(Some(LIMIT))
            .and_then(|()| stream.write_all(TEXT.as_bytes()))
            .expect("it is open");
        stream.shutdown(Shutdown::Write).expect("it is open");
        assert!(std::io::read_to_string(stream).expect("a response").ends_with(TEXT));
    };
    let over_udp = || {
        // A late echo from an earlier capture must not end this one before its datagram has crossed.
        let text = format!("{TEXT} {}", marker());
        let next_is_own = || {
            let mut echo = [0; 512];
            socket.recv(&mut echo).ok().map(|length| &echo[..length] == text.as_bytes())
        };
        let is_echoed =
            || socket.send(text.as_bytes()).is_ok() && std::iter::from_fn(next_is_own).any(|is_own| is_own);
        assert!((0..100).any(|_| is_echoed()), "no datagram returns");
    };
    edge.connect(public).await;
    let readable =
        || [&over_tcp as &dyn Fn(), &over_udp].map(|it| cluster.net().count_on_the_wire(TEXT, it) > 0);
    assert_eq!(readable(), [true; 2]);
    good(cli(cluster, "cluster set network-encryption true").await);
    assert_eq!(readable(), [false; 2]);
    // Only on a host port does the server see the proxy's node. Traffic is readable before the proxy has returned there.
    let uses_host_port = async || edge.connect(public).await.1 == edge.address;
    assert!(!uses_host_port().await);
    good(cli(cluster, "cluster set network-encryption false").await);
    until("the proxy's return to the host ports", LIMIT, async || uses_host_port().await.then_some(())).await;
    until_true("the traffic is readable", LIMIT, || readable() == [true; 2]).await;

    // Without new routes the proxy stays there, and that is reported.
    cluster.services[0].signal(Signal::SIGSTOP);
    let waiting = cli(cluster, "cluster set network-encryption true").await;
    assert!(waiting.code == Some(1) && waiting.stderr.contains("in cleartext"), "{waiting:?}");
    assert_eq!(readable(), [true; 2]);
    cluster.services[0].signal(Signal::SIGCONT);
    until("the confirmation", LIMIT, async || {
        (cli(cluster, "cluster set network-encryption true").await.code == Some(0)).then_some(())
    })
    .await;
    assert_eq!(readable(), [false; 2]);
    ran_on();
}

#[tokio::test]
async fn services_reach_only_their_own_networks() {
    let Some((cluster, dir)) = prepare_with_image("services_reach_only_their_own_networks") else { return };
    let services = Services::on(cluster.started().await, 1).await;
    let (cluster, node) = (&services.cluster, Host::node(&services.cluster, 1));
    // Resolves every name to 192.0.2.7.
    serve_udp(&node, (node.address, 53).into(), |query| {
        [
            &query[..2],
            b"\x81\x80\0\x01\0\x01\0\0\0\0",
            &query[12..],
            b"\xc0\x0c\0\x01\0\x01\0\0\0\x01\0\x04\xc0\0\x02\x07",
        ]
        .concat()
    });
    let all = [
        ("ui", 0, "front"),
        ("app", 0, "front,back"),
        ("db", 1, "back"),
        ("cache", 0, "back"),
        ("lone", 1, "default"),
        ("tool", 1, "default,front"),
    ];
    let keys = all.map(|(.., networks)| format!("networks: [{networks}], dns: {}", node.address));
    let parts =
        Vec::from_iter(all.iter().zip(&keys).map(|((name, agent, _), keys)| (*name, *agent, keys.as_str())));
    let (added, markers) = add(cluster, &dir, "-p shop --wait", &parts).await;
    good(added);
    let (mut hosts, outside) = (Vec::new(), node.serve(7));
    for marker in &markers {
        let host = Host::sleeping(marker).await;
        hosts.push((host.serve(7), host));
    }
    for ((name, _, own), (_, client)) in all.iter().zip(&hosts) {
        let others = all.iter().zip(&hosts).map(|((name, _, networks), (server, _))| {
            (format!("{name}.shop.internal"), *server, own.split(',').any(|it| networks.contains(it)))
        });
        for (other, server, is_allowed) in others.chain([("www.example".into(), outside, *own != "back")]) {
            if is_allowed {
                client.connect(server).await;
            } else {
                assert!(!client.reaches(server), "{name} reaches {other}");
            }
            let lookup = cli(
                cluster,
                &format!("service exec shop/{name} -- busybox nslookup -type=a {other} 127.0.0.11"),
            )
            .await;
            assert!(
                lookup.stdout.contains(if is_allowed { "Name:" } else { "NXDOMAIN" }),
                "{name}, {other}: {lookup:?}"
            );
        }
    }
    ran_on();
}

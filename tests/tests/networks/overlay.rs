//! Addresses, names and the policy on the overlay.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use nix::sys::socket::{setsockopt, sockopt::Mark};
use proffer_tests::cluster::{until, until_true};

use super::site::{Host, SILENCE, cli, echoes, on_node, prepare, resolve, show, until_resolved};
use crate::{LIMIT, good, json, ran_on, rounds};

#[tokio::test]
async fn networks_are_closed_to_each_other_until_a_rule_opens_them() {
    let Some(cluster) = prepare("networks_are_closed_to_each_other_until_a_rule_opens_them", 2) else {
        return;
    };
    // As on RHEL.
    on_node(&cluster, 1, "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter");
    let mut cluster = cluster.started().await;
    good(cli(&cluster, "network create a --role eng").await);
    good(cli(&cluster, "network create b --role ops").await);
    let a0 = Host::run(&cluster, "a0", 0, "--network a").await;
    let a1 = Host::run(&cluster, "a1", 1, "--network a --alias db --alias my_db").await;
    let a2 = Host::run(&cluster, "a2", 1, "--network a").await;
    let b1 = Host::run(&cluster, "b1", 1, "--network b --alias db -p 31080:8080").await;
    let bridged = Host::run(&cluster, "bridged", 0, "--network bridge").await;
    Host::run(&cluster, "plain", 1, "").await;
    let nodes = [0, 1].map(|agent| Host::node(&cluster, agent));

    let (in_a, web, private) = (a1.serve(5432), b1.serve(80), b1.serve(81));
    for client in [&a0, &a2] {
        assert_eq!(client.connect(in_a).await.1, client.address);
    }
    assert_eq!(a0.mtu(), 1450);
    let outside = nodes[1].serve(9000);
    assert_eq!(a0.connect(outside).await.1, nodes[0].address);
    b1.serve(8080);
    let outsiders = [&a0, &a1, &bridged, &nodes[0], &nodes[1]];
    for client in outsiders.into_iter().chain([&b1]) {
        client.connect(SocketAddr::new(nodes[1].address, 31_080)).await;
    }
    assert_eq!(outsiders.map(|client| client.reaches(web)), [false; 5]);

    for (task, name, wanted) in
        [("a0", "db", &a1), ("a0", "my_db", &a1), ("b1", "db", &b1), ("a0", "db.a.internal", &a1)]
    {
        assert_eq!(until_resolved(&cluster, task, name).await, wanted.address);
    }
    assert_eq!(resolve(&cluster, "b1", "my_db.a.internal.").await.filter(|found| *found == a1.address), None);
    let refused = cli(&cluster, "run --role eng --network b -- true").await;
    assert!(refused.stderr.contains("may not join"), "{refused:?}");
    let refused = cli(&cluster, "run --network dcos -- true").await;
    assert!(refused.stderr.contains("proffer network create dcos"), "{refused:?}");
    assert!(cli(&cluster, "network remove b").await.stderr.contains("still has 1 tasks"));

    good(cli(&cluster, "network allow b --from network:a --ports 80").await);
    let open = [a0.connect(web).await.0, a1.connect(web).await.0];
    assert!(!a0.reaches(private) && !b1.reaches(in_a) && !nodes[0].reaches(web));
    good(cli(&cluster, "network deny b --from network:a").await);
    good(cli(&cluster, "network allow b --from nodes --ports 81").await);
    // Each node has the new rule, and so the removal too.
    for client in [&bridged, &nodes[0], &nodes[1]] {
        client.connect(private).await;
        assert!(!client.reaches(web));
    }
    assert!(open.iter().all(|stream| !echoes(stream, 1, SILENCE)));
    assert!(!a0.reaches(private) && !a1.reaches(private));
    // Operators save the ruleset, and load it at boot.
    on_node(
        &cluster,
        1,
        "nft list ruleset | unshare --net nft --check -f - 2>&1 | (! grep -i 'syntax\\|parse' >&2)",
    );

    forged_packets_are_dropped(
        &on_node(&cluster, 1, "ip -o link show type vxlan"),
        &nodes,
        [&bridged, &a0],
        &b1,
    )
    .await;

    for agent in 0..2 {
        let own = "ip -br link | grep -o '^proffer[^ @]*'";
        on_node(
            &cluster,
            agent,
            &format!("{own} | xargs -I LINK ip link set LINK address 02:11:22:33:44:55"),
        );
    }
    a0.connect(in_a).await;
    bridged.connect(private).await;

    on_node(&cluster, 0, "nft flush ruleset; ip link delete $(ip -o link show type vxlan | cut -d: -f2)");
    nodes[0].connect(private).await;
    a0.connect(outside).await;
    let kept = a0.connect(in_a).await.0;
    cluster.masters.iter_mut().chain(&mut cluster.agents).for_each(|daemon| daemon.kill());
    nodes[0].connect(private).await;
    for agent in 0..2 {
        on_node(&cluster, agent, "nft flush ruleset");
    }
    assert!(echoes(&kept, 1 << 20, LIMIT));
    a2.connect(in_a).await;
    assert_eq!(outsiders.map(|client| client.reaches(web)), [false; 5]);

    let cluster = cluster.started().await;
    nodes[0].connect(private).await;
    assert!(echoes(&kept, 1, LIMIT) && !a0.reaches(web));
    let mut cluster = cluster;
    cluster.agents[1].kill();
    assert!(cluster.agents[1].run_to_end(&["--clean-up"]).status.success());
    let left = on_node(
        &cluster,
        1,
        "ip -br link; ip rule; ip route show table all; nft list tables; cat /proc/sys/net/ipv4/conf/eth0/forwarding",
    );
    assert!(!left.contains("proffer") && !left.contains("3275") && left.ends_with("0\n"), "{left}");
    ran_on();
}

/// The mark of the tunnel's own packets, which no task can set.
pub(super) const TUNNEL_MARK: u32 = 0x80_0000;

/// A VXLAN packet for the link that `tunnel` describes, with a datagram for port 99 of `target` from its own network.
pub(super) fn forged_packet(tunnel: &str, target: &Host, content: u8) -> Vec<u8> {
    const VXLAN: [u8; 8] = [8, 0, 0, 0, 0, 0x1b, 0xa5, 0];
    let mac = tunnel.split("link/ether ").nth(1).expect("a tunnel")[..17].split(':');
    let mac: Vec<u8> = mac.map(|byte| u8::from_str_radix(byte, 16).expect("hexadecimal")).collect();
    let IpAddr::V4(to) = target.address else { unreachable!() };
    let mut header =
        [&[0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0, 0][..], &(to.to_bits() + 1).to_be_bytes(), &to.octets()]
            .concat();
    let sum: u32 = header.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    header[10..12].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    [&VXLAN[..], &mac, &[2, 0, 0, 0, 0, 1, 8, 0], &header, &[0, 9, 0, 99, 0, 9, 0, 0, content]].concat()
}

/// Node 0, and containers on it, send node 1 a VXLAN packet that claims to come from the network of `target`.
async fn forged_packets_are_dropped(tunnel: &str, nodes: &[Host; 2], containers: [&Host; 2], target: &Host) {
    let packet = |content| forged_packet(tunnel, target, content);
    let receiver = target.within(|| UdpSocket::bind("0.0.0.0:99").expect("a free port"));
    receiver.set_read_timeout(Some(LIMIT)).expect("a socket");
    let open = |host: &Host| host.within(|| UdpSocket::bind("0.0.0.0:0").expect("a socket"));
    let port = SocketAddr::new(nodes[1].address, 4789);
    let test_machine = UdpSocket::bind("0.0.0.0:0").expect("a socket");
    for sender in nodes.iter().chain(containers).map(open).chain([test_machine]) {
        let _ = sender.send_to(&packet(0), port);
    }
    // With the tunnel's own mark, the same packet arrives.
    let privileged = open(&nodes[0]);
    setsockopt(&privileged, Mark, &TUNNEL_MARK).expect("root may");
    privileged.send_to(&packet(1), port).expect("it is let out");
    let mut content = [9];
    receiver.recv(&mut content).expect("a packet");
    receiver.set_read_timeout(Some(SILENCE)).expect("a socket");
    assert!(content == [1] && receiver.recv(&mut content).is_err());
}

#[tokio::test]
async fn the_smallest_mtu_applies_and_check_names_what_drops_packets() {
    let Some(cluster) = prepare("the_smallest_mtu_applies_and_check_names_what_drops_packets", 3) else {
        return;
    };
    let firewall = |agent, rule: &str| {
        let chain = format!("chain in {{ type filter hook prerouting priority -500; {rule}; }}");
        on_node(
            &cluster,
            agent,
            &format!("nft 'table ip site; delete table ip site; table ip site {{ {chain}; }}'"),
        )
    };
    on_node(&cluster, 1, "ip link set eth0 mtu 1400");
    on_node(&cluster, 2, "ip route add 10.64.0.0/20 dev eth0");
    (0..2).for_each(|agent| drop(firewall(agent, "icmp type destination-unreachable drop")));
    let cluster = cluster.started().await;
    good(cli(&cluster, "network create shop --role * --internal").await);
    let tasks = [
        Host::run(&cluster, "t0", 0, "--network shop").await,
        Host::run(&cluster, "t1", 1, "--network shop").await,
    ];
    until_true("both have the smaller MTU", LIMIT, || tasks.iter().all(|task| task.mtu() == 1350)).await;
    assert!(echoes(&tasks[0].connect(tasks[1].serve(80)).await.0, 8 << 20, LIMIT));
    let outside = Host::node(&cluster, 1).serve(9000);
    Host::node(&cluster, 0).connect(outside).await;
    assert!(!tasks[0].reaches(outside) && !tasks[1].reaches(outside));

    let agents = json(cli(&cluster, "-o json agent list").await)["agents"].take();
    let agent = agents.as_array().expect("a list").iter().find(|it| it["hostname"] == "n2").expect("n2");
    let explain = format!("agent explain {}", agent["agent_id"].as_str().expect("an id"));
    let explained =
        async || good(cli(&cluster, &explain).await).contains("10.64.0.0/20 overlaps").then_some(());
    until("the overlap is explained", LIMIT, explained).await;
    assert!(!on_node(&cluster, 2, "ip route").contains("proffer"));

    let expect = async |kinds: &[&str]| {
        until(&format!("the check finds {kinds:?}"), LIMIT, async || {
            let checked = cli(&cluster, "-o json network check shop").await;
            let report: serde_json::Value = serde_json::from_str(&checked.stdout).expect(&checked.stderr);
            let found = report["problems"].as_array()?.iter().map(|problem| problem["kind"].as_str());
            (found.eq(kinds.iter().copied().map(Some)) && checked.code == Some((!kinds.is_empty()).into()))
                .then_some(report)
        })
        .await
    };
    assert_eq!(expect(&[]).await["mtu"], 1350);
    let firewall = |rule: &str| {
        on_node(&cluster, 1, &format!("nft 'flush chain ip site in; add rule ip site in {rule}'"))
    };
    firewall("udp dport 4789 ip length > 1000 drop");
    expect(&["packets_too_large"; 2]).await;
    firewall("udp dport 4789 drop");
    let blocked = &expect(&["tunnel_blocked"; 2]).await["problems"][0];
    assert!(
        blocked["to"].is_string()
            && blocked["message"].as_str().is_some_and(|it| it.contains("UDP port 4789")),
        "{blocked}"
    );
    let url = format!("http://{}/ui/networks/*/shop/check", cluster.masters[0].address);
    let page = tokio::process::Command::new("curl")
        .args(["-sS", "--noproxy", "*", &url])
        .output()
        .await
        .expect("curl");
    assert!(String::from_utf8_lossy(&page.stdout).contains("allow UDP port 4789"), "{page:?}");

    cluster.agents[1].signal(nix::sys::signal::Signal::SIGTERM);
    expect(&["not_tested"]).await;
    ran_on();
}

#[tokio::test]
async fn a_full_network_says_so_and_no_address_leaks_or_has_two_users() {
    let Some(cluster) = prepare("a_full_network_says_so_and_no_address_leaks_or_has_two_users", 2) else {
        return;
    };
    let mut cluster = cluster.started().await;
    good(cli(&cluster, "network create tiny --role * --subnet 10.70.0.0/28").await);
    let refused = cli(&cluster, "network create other --role * --subnet 10.70.0.0/16").await;
    assert!(refused.stderr.contains("overlaps 10.70.0.0/28"), "{refused:?}");

    let count = rounds(120);
    let script = r#"echo "$PROFFER_IP $(hostname -I)""#;
    let line = [
        "run",
        "--network",
        "tiny",
        "--constraint",
        "hostname=n0",
        "--retries",
        "5",
        "--array",
        &format!("1-{count}"),
        "--",
        "sh",
        "-c",
        script,
    ];
    let mut command = cluster.proffer(&cluster.addresses(), &line);
    let running = tokio::spawn(async move { command.output().await.expect("proffer") });
    let admin = cluster.admin();
    for kill in 1..=2 {
        until("more tasks were launched", LIMIT, async || {
            let tasks = admin.network("tiny").await.ok()?.tasks;
            let addresses: BTreeSet<_> = tasks.iter().map(|task| &task.address).collect();
            assert_eq!(addresses.len(), tasks.len(), "{tasks:?}");
            let number = |id: &str| id.rsplit(['-', '.']).find_map(|part| part.parse::<usize>().ok());
            (running.is_finished()
                || tasks.iter().any(|task| number(&task.task_id) >= Some(kill * count / 3)))
            .then_some(())
        })
        .await;
        cluster.agents[0].kill();
        cluster.agents[0].start();
    }
    let output = tokio::time::timeout(LIMIT * 3, running).await.expect("the array ends").expect("no panic");
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let pairs = stdout.lines().map(|line| line.split_whitespace().rev().take(2).collect::<Vec<_>>());
    assert!(pairs.clone().count() > 0 && pairs.clone().all(|pair| pair[0] == pair[1]), "{stdout}");

    cluster.all_free(LIMIT).await;
    good(
        cli(&cluster, "run -d --network tiny --constraint hostname=n0 --array 1-14 --name all -- sleep 9000")
            .await,
    );
    assert_eq!(show(&cluster, "tiny").await["live_tasks"], 14);
    let line = ["run", "--network", "tiny", "--constraint", "hostname=n1", "--", "true"];
    let mut waiting = cluster.proffer(&cluster.addresses(), &line).spawn().expect("proffer");
    let mut notices =
        tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(waiting.stderr.take().expect("piped")));
    let told = async {
        while !notices.next_line().await.expect("text").expect("a notice").contains("blocks are in use") {}
    };
    tokio::time::timeout(LIMIT, told).await.expect("a reason");
    let framework =
        json(cli(&cluster, "-o json network show tiny").await)["tasks"][0]["framework_id"].clone();
    good(cli(&cluster, &format!("framework teardown {}", framework.as_str().expect("an id"))).await);
    assert!(
        tokio::time::timeout(LIMIT, waiting.wait())
            .await
            .expect("the block moves")
            .expect("proffer")
            .success()
    );

    good(cli(&cluster, "network remove tiny").await);
    until_true("the nodes have forgotten it", LIMIT, || {
        (0..2).all(|agent| !on_node(&cluster, agent, "ip route; ip link show type vxlan").contains("10.70"))
    })
    .await;
    ran_on();
}

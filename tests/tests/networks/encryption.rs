//! WireGuard under the overlay: the kernel's where it has one, otherwise `wireguard-go`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{setsockopt, sockopt::Mark};
use nix::unistd::Pid;
use proffer_tests::cluster::{Cluster, audit, until, until_true};
use serde_json::Value;

use super::overlay::{TUNNEL_MARK, forged_packet};
use super::site::{Host, SILENCE, cli, echoes, on_node, prepare};
use crate::{LIMIT, good, json, ran_on};

const MARKER: &str = "the-secret-of-this-test";

/// One task in the network `shop` on each of the first two agents.
pub(super) async fn tasks(cluster: &Cluster) -> [Host; 2] {
    good(cli(cluster, "network create shop --role *").await);
    [Host::run(cluster, "t0", 0, "--network shop").await, Host::run(cluster, "t1", 1, "--network shop").await]
}

async fn state(cluster: &Cluster) -> Value {
    json(cli(cluster, "-o json status").await)["network_encryption"].take()
}

async fn until_state(cluster: &Cluster, wanted: &str) {
    until(&format!("encryption is {wanted}"), LIMIT, async || (state(cluster).await == wanted).then_some(()))
        .await;
}

/// The name of a node's one device.
fn link(cluster: &Cluster, agent: usize) -> String {
    on_node(cluster, agent, r"ip -o address | awk '/inet 241\./ {print $2}'").trim().to_owned()
}

/// What `wg show` prints of it.
fn device(cluster: &Cluster, agent: usize, field: &str) -> String {
    on_node(cluster, agent, &format!("wg show {} {field}", link(cluster, agent))).trim().to_owned()
}

/// Replaces the rules of a node's own firewall.
fn firewall(cluster: &Cluster, agent: usize, rule: &str) {
    let chain = format!("chain in {{ type filter hook input priority 0; {rule}\n}}");
    on_node(
        cluster,
        agent,
        &format!("nft 'table ip site; delete table ip site; table ip site {{ {chain}; }}'"),
    );
}

/// Sends the marker back and forth, or tries to.
fn exchange(mut stream: &TcpStream, limit: Duration) -> bool {
    let (text, mut echo) = (format!("{MARKER}\n").repeat(1_000), vec![0; (MARKER.len() + 1) * 1_000]);
    stream.set_read_timeout(Some(limit)).expect("a socket");
    stream.write_all(text.as_bytes()).is_ok() && stream.read_exact(&mut echo).is_ok()
}

/// Full-size datagrams, which nothing repeats: each one that is lost shows a gap in the path. A bulk transfer beside them
/// would overflow queues.
struct Datagrams {
    running: Arc<()>,
    thread: JoinHandle<(usize, usize)>,
}

impl Datagrams {
    fn start([client, server]: &[Host; 2]) -> Self {
        let open = |host: &Host| host.within(|| UdpSocket::bind((host.address, 0)).expect("a port"));
        let (one, other, running) = (open(client), open(server), Arc::new(()));
        let is_running = Arc::downgrade(&running);
        let thread = std::thread::spawn(move || {
            let (mut sent, mut lost, mut buffer) = (0, 0, [0; 1_400]);
            for (from, to) in [(&one, &other), (&other, &one)].into_iter().cycle() {
                if is_running.upgrade().is_none() {
                    break;
                }
                to.set_read_timeout(Some(Duration::from_secs(30))).expect("a socket");
                from.send_to(&buffer, to.local_addr().expect("its address")).expect("a route");
                (sent, lost) = (sent + 1, lost + usize::from(to.recv(&mut buffer).is_err()));
                std::thread::sleep(Duration::from_millis(2));
            }
            (sent, lost)
        });
        Self { running, thread }
    }

    #[track_caller]
    fn assert_none_lost(self) {
        drop(self.running);
        let (sent, lost) = self.thread.join().expect("no panic");
        assert!(sent > 0 && lost == 0, "{lost} of {sent} were lost");
    }
}

#[tokio::test]
async fn encryption_starts_rotates_and_ends_without_a_lost_packet() {
    let Some(cluster) = prepare("encryption_starts_rotates_and_ends_without_a_lost_packet", 3) else {
        return;
    };
    // As on RHEL.
    on_node(&cluster, 1, "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter");
    let mut cluster = cluster.started().await;
    let tasks = tasks(&cluster).await;
    let server = tasks[1].serve(80);
    let kept = tasks[0].connect(server).await.0;
    let on_the_wire =
        |cluster: &Cluster| cluster.net().count_on_the_wire(MARKER, || assert!(exchange(&kept, LIMIT)));
    assert_ne!(on_the_wire(&cluster), 0, "the capture sees nothing");
    let receiver = tasks[1].within(|| UdpSocket::bind("0.0.0.0:99").expect("a free port"));
    let forged = forged_packet(&on_node(&cluster, 1, "ip -o link show type vxlan"), &tasks[1], 1);
    let (sender, port) = (Host::node(&cluster, 0), SocketAddr::new(Host::node(&cluster, 1).address, 4_789));
    let sender = sender.within(|| UdpSocket::bind("0.0.0.0:0").expect("a socket"));
    setsockopt(&sender, Mark, &TUNNEL_MARK).expect("root may");
    let is_injected = |limit| {
        receiver.set_read_timeout(Some(limit)).expect("a socket");
        sender.send_to(&forged, port).expect("it is let out");
        receiver.recv(&mut [0]).is_ok()
    };
    assert!(is_injected(LIMIT));
    assert!(cli(&cluster, "network rotate-keys").await.stderr.contains("network-encryption true"));

    let datagrams = Datagrams::start(&tasks);
    assert!(
        good(cli(&cluster, "cluster set network-encryption true").await)
            .contains("Not encrypted: host and bridge tasks")
    );
    assert_eq!((on_the_wire(&cluster), is_injected(SILENCE), tasks[0].mtu()), (0, false, 1_440));
    datagrams.assert_none_lost();
    assert!(echoes(&kept, 4 << 20, LIMIT));
    let datagrams = Datagrams::start(&tasks);
    for port in ["4794", "4793"] {
        let key = device(&cluster, 0, "public-key");
        good(cli(&cluster, "network rotate-keys").await);
        assert!(device(&cluster, 0, "public-key") != key && device(&cluster, 0, "listen-port") == port);
    }
    datagrams.assert_none_lost();
    let (key, datagrams) = (device(&cluster, 0, "public-key"), Datagrams::start(&tasks));
    cluster.agents.iter_mut().for_each(|agent| agent.kill());
    assert!(exchange(&kept, LIMIT));
    cluster.agents.iter_mut().for_each(|agent| agent.start());
    cluster.ready(LIMIT).await;

    // A session that was replaced would start counting again.
    let sent = |cluster: &Cluster| {
        let all = device(cluster, 1, "transfer");
        all.lines().find_map(|line| line.strip_prefix(&key)?.split_whitespace().last()?.parse::<u64>().ok())
    };
    datagrams.assert_none_lost();
    assert!(echoes(&kept, 4 << 20, LIMIT));
    let datagrams = Datagrams::start(&tasks);
    let before = sent(&cluster).expect("the key has outlived the agent");
    let joined = Host::run(&cluster, "t2", 2, "--network shop").await;
    assert_eq!(joined.connect(server).await.1, joined.address);
    assert!(sent(&cluster) >= Some(before) && device(&cluster, 1, "peers").lines().count() == 2);
    // That connection does not show that n0 has the new peer too.
    let checked = until("all three reach each other", LIMIT, async || {
        Some(cli(&cluster, "-o json network check shop").await).filter(|it| it.code == Some(0))
    })
    .await;
    assert_eq!(json(checked)["mtu"], 1_440);

    // A stopped agent's tasks stay connected, and the others do not wait for it.
    let to_joined = tasks[0].connect(joined.serve(80)).await.0;
    cluster.agents[2].stop().await;
    let waiting = cli(&cluster, "cluster set network-encryption false").await;
    assert!(waiting.code == Some(1) && waiting.stderr.contains("n2"), "{waiting:?}");
    until_true("the capture shows cleartext again", LIMIT, || on_the_wire(&cluster) > 0).await;
    assert!(exchange(&to_joined, LIMIT) && state(&cluster).await == "switching_off");
    cluster.agents[2].start();
    until_state(&cluster, "off").await;
    assert!(exchange(&to_joined, LIMIT));
    datagrams.assert_none_lost();

    good(cli(&cluster, "cluster set network-encryption true").await);
    good(cli(&cluster, "network allow shop --from nodes --ports 80").await);
    Host::node(&cluster, 0).connect(server).await;
    let name = link(&cluster, 0);
    cluster.agents.iter_mut().for_each(|agent| agent.kill());
    (0..2).for_each(|agent| drop(on_node(&cluster, agent, "nft flush ruleset")));
    assert_eq!((on_the_wire(&cluster), is_injected(SILENCE)), (0, false));
    // Without its device, a node sends nothing until its agent is back.
    let mut processes = audit::all_processes().into_iter();
    match processes.find(|pid| audit::arguments(*pid).last() == Some(&name)) {
        Some(pid) => kill(Pid::from_raw(pid), Signal::SIGKILL).expect("it is ours"),
        None => drop(on_node(&cluster, 0, &format!("ip link delete {name}"))),
    }
    tasks[0].until_cut_off(server).await;
    assert_eq!(cluster.net().count_on_the_wire(MARKER, || assert!(!exchange(&kept, SILENCE))), 0);
    cluster.agents[0].start();
    tasks[0].connect(server).await;

    assert_eq!(cluster.end(), Vec::<String>::new());
    let is_left =
        || audit::all_processes().into_iter().any(|pid| audit::arguments(pid).last() == Some(&name));
    until_true("no process is left", LIMIT, || !is_left()).await;
    ran_on();
}

/// Colliding handshakes can delay a healthy path by 15 s. Dropping three causes the same delay in every run.
#[tokio::test]
async fn three_lost_handshakes_do_not_fail_the_command() {
    let Some(cluster) = prepare("three_lost_handshakes_do_not_fail_the_command", 2) else { return };
    let cluster = cluster.started().await;
    let _tasks = tasks(&cluster).await;
    // A handshake's first message has the type 1.
    let rule = "udp dport 4793 @th,64,8 1 numgen inc mod 1000 < 3 counter drop";
    (0..2).for_each(|agent| firewall(&cluster, agent, rule));
    good(cli(&cluster, "cluster set network-encryption true").await);
    let rules = on_node(&cluster, 0, "nft list table ip site");
    assert!(rules.contains("counter packets 3 "), "{rules}");
    ran_on();
}

#[tokio::test]
async fn a_blocked_port_delays_encryption_and_later_stops_traffic() {
    let Some(cluster) = prepare("a_blocked_port_delays_encryption_and_later_stops_traffic", 2) else {
        return;
    };
    let cluster = cluster.started().await;
    let tasks = tasks(&cluster).await;
    let server = tasks[1].serve(80);
    tasks[0].connect(server).await;
    let block =
        |ports: &str| (0..2).for_each(|agent| firewall(&cluster, agent, &format!("udp dport {ports} drop")));
    let waits = async |command: &str, cause: &str| {
        let refused = cli(&cluster, command).await;
        assert!(refused.code == Some(1) && refused.stderr.contains(cause), "{refused:?}");
    };

    let datagrams = Datagrams::start(&tasks);
    let taken = Host::node(&cluster, 1).within(|| UdpSocket::bind("0.0.0.0:4793").expect("a free port"));
    block("4793-4794");
    waits("cluster set network-encryption true", "traffic continues in cleartext").await;
    let cause = "n1 cannot encrypt: stop the program that has UDP port 4793";
    until("the cause", LIMIT, async || {
        cli(&cluster, "cluster settings -o json").await.stdout.contains(cause).then_some(())
    })
    .await;
    drop(taken);
    let pair = "n1 does not reach n0 through WireGuard on UDP port 4793";
    until("the check names the pair", LIMIT, async || {
        cli(&cluster, "network check shop").await.stdout.contains(pair).then_some(())
    })
    .await;
    assert_eq!(state(&cluster).await, "switching_on");
    assert!(cli(&cluster, "problems").await.stdout.contains("network-encryption"));
    block("4794");
    until_state(&cluster, "on").await;
    waits("network rotate-keys", "UDP port 4794").await;
    block("9");
    until_state(&cluster, "on").await;
    datagrams.assert_none_lost();

    block("4793-4794");
    tasks[0].until_cut_off(server).await;
    until("the problem", LIMIT, async || {
        cli(&cluster, "-o json problems").await.stdout.contains("agent_encryption").then_some(())
    })
    .await;
    // The other agent reconnects to report the same fault, and no path is tested meanwhile.
    let checked = until("the check names the port", LIMIT, async || {
        Some(cli(&cluster, "network check shop").await).filter(|it| it.stdout.contains("UDP port 4794"))
    })
    .await;
    assert_eq!(checked.code, Some(1), "{checked:?}");
    assert!(state(&cluster).await == "on" && !tasks[0].reaches(server));
    good(cli(&cluster, "cluster set network-encryption false").await);
    tasks[0].connect(server).await;
    ran_on();
}

#[tokio::test]
async fn a_node_behind_a_translated_address_is_reached_until_it_is_gone() {
    let Some(mut cluster) = prepare("a_node_behind_a_translated_address_is_reached_until_it_is_gone", 2)
    else {
        return;
    };
    // As an office's router: its private address is not routed, its ports change, and nothing new comes in.
    let public = Host::node(&cluster, 1).address;
    cluster.agents[1].flag("--advertise", "192.168.77.5");
    on_node(&cluster, 0, "ip route add unreachable 192.168.77.0/24");
    let nat =
        format!("type nat hook postrouting priority 100; udp sport 4793-4794 snat to {public}:40000-40100");
    on_node(&cluster, 1, &format!("nft 'table ip router {{ chain out {{ {nat}; }}; }}'"));
    firewall(&cluster, 1, "iif eth0 meta l4proto udp ct state new drop");
    let mut cluster = cluster.started().await;
    let tasks = tasks(&cluster).await;
    let servers = [tasks[0].serve(80), tasks[1].serve(80)];
    assert!(!tasks[0].reaches(servers[1]));
    for command in ["cluster set network-encryption true", "network rotate-keys"] {
        // A slow machine may report the path before its first handshake.
        cli(&cluster, command).await;
        until_state(&cluster, "on").await;
        assert!(echoes(&tasks[0].connect(servers[1]).await.0, 1 << 20, LIMIT));
        assert!(device(&cluster, 0, "endpoints").contains(&format!("{public}:40")));
    }

    // The machine keeps its key and its tasks.
    let agents = json(cli(&cluster, "-o json agent list").await)["agents"].take();
    let agent = agents.as_array().expect("a list").iter().find(|it| it["hostname"] == "n1").expect("n1");
    tasks[1].connect(servers[0]).await;
    cluster.agents[1].kill();
    good(cli(&cluster, &format!("agent gone {} --yes", agent["agent_id"].as_str().expect("an id"))).await);
    // A slow connection also looks cut off, so that is no sign that the agent has removed the peer.
    until_true("the peer is removed", LIMIT, || device(&cluster, 0, "peers").is_empty()).await;
    tasks[1].until_cut_off(servers[0]).await;
    ran_on();
}

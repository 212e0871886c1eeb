//! The overlay beside a VXLAN link made by hand, and launches into a network beside those on the bridge.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use serde_json::json;

use super::site::{Host, cli, on_node, prepare};
use crate::good;

const ROUNDS: usize = 15;
const SPAN: Duration = Duration::from_millis(500);
const LAUNCHES: usize = 50;

/// One TCP connection's throughput, in Gbit/s.
fn throughput(client: &Host, server: &Host, address: std::net::IpAddr) -> f64 {
    let listener = server.within(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("a port"));
    let to = SocketAddr::new(address, listener.local_addr().expect("its port").port());
    let mut sender = client.within(|| TcpStream::connect(to).expect("a connection"));
    let mut receiver = listener.accept().expect("a connection").0;
    let (begun, mut bytes, mut buffer) = (Instant::now(), 0, vec![0; 1 << 20]);
    std::thread::spawn(move || {
        let block = vec![0; 1 << 20];
        while begun.elapsed() < SPAN && sender.write_all(&block).is_ok() {}
    });
    while let Ok(read @ 1..) = receiver.read(&mut buffer) {
        bytes += read;
    }
    bytes as f64 * 8e-9 / begun.elapsed().as_secs_f64()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn report(name: &str, unit: &str, pairs: Vec<(f64, f64)>) {
    let ratio = median(pairs.iter().map(|(value, baseline)| value / baseline).collect());
    let (values, baselines) = pairs.into_iter().unzip();
    println!(
        "{}",
        json!({"name": name, "unit": unit, "value": median(values), "baseline": median(baselines), "ratio": ratio})
    );
}

#[tokio::test]
#[ignore = "a measurement"]
async fn throughput_and_launches() {
    // The last two nodes never get a block, so they have no rules.
    let Some(cluster) = prepare("throughput_and_launches", 4) else { return };
    let cluster = cluster.started().await;
    good(cli(&cluster, "network create shop --role *").await);
    let tasks = [
        Host::run(&cluster, "t0", 0, "--network shop").await,
        Host::run(&cluster, "t1", 1, "--network shop").await,
    ];
    tasks[0].connect(tasks[1].serve(80)).await;
    let nodes = [2, 3].map(|agent| Host::node(&cluster, agent));
    for (agent, other) in [(2, &nodes[1]), (3, &nodes[0])] {
        let link = format!("ip link add hand type vxlan id 1 dstport 4789 remote {} dev eth0", other.address);
        on_node(
            &cluster,
            agent,
            &format!("{link}; ip address add 10.99.0.{agent}/24 dev hand; ip link set hand up"),
        );
    }
    let round = |_| {
        (
            throughput(&tasks[0], &tasks[1], tasks[1].address),
            throughput(&nodes[0], &nodes[1], [10, 99, 0, 3].into()),
        )
    };
    report("overlay_tcp", "Gbit/s", (0..ROUNDS).map(round).collect());

    let launch = async |network: &str, array: &str| {
        let begun = Instant::now();
        good(
            cli(&cluster, &format!("run -q --constraint hostname=n0 --network {network} {array} -- true"))
                .await,
        );
        begun.elapsed().as_secs_f64() * 1e3
    };
    for (name, array) in [("launch", String::new()), ("launch_array", format!("--array 1-{LAUNCHES}"))] {
        let mut pairs = Vec::new();
        for _ in 0..ROUNDS {
            pairs.push((launch("shop", &array).await, launch("bridge", &array).await));
        }
        report(name, "ms", pairs);
    }
}

#[tokio::test]
#[ignore = "a measurement"]
async fn encrypted_throughput() {
    let Some(cluster) = prepare("encrypted_throughput", 4) else { return };
    let cluster = cluster.started().await;
    let tasks = super::encryption::tasks(&cluster).await;
    good(cli(&cluster, "cluster set network-encryption true").await);
    tasks[0].connect(tasks[1].serve(80)).await;
    let nodes = [2, 3].map(|agent| Host::node(&cluster, agent));
    let (dir, name) = (cluster.dir().display(), |agent| format!("hand{}-{agent}", std::process::id()));
    on_node(&cluster, 2, &format!("wg genkey >{dir}/key2; wg genkey >{dir}/key3"));
    for (agent, other, address) in [(2, 3, nodes[1].address), (3, 2, nodes[0].address)] {
        let name = name(agent);
        let script = format!(
            "ip link add {name} type wireguard || wireguard-go {name} >/dev/null 2>&1
             wg set {name} private-key {dir}/key{agent} listen-port 51820 \\
                peer $(wg pubkey <{dir}/key{other}) endpoint {address}:51820 allowed-ips 10.99.0.{other},10.99.{other}.0/24
             ip address add 10.99.0.{agent}/24 dev {name}; ip link set {name} mtu 1440 up
             ip route add 10.99.{other}.0/24 dev {name}"
        );
        on_node(&cluster, agent, &script);
    }
    nodes[0].connect(SocketAddr::new([10, 99, 0, 3].into(), nodes[1].serve(80).port())).await;
    let containers = [2, 3].map(|agent| Host::by_hand(&cluster, agent, &format!("10.99.{agent}")));
    let round = |_| {
        [
            throughput(&tasks[0], &tasks[1], tasks[1].address),
            throughput(&containers[0], &containers[1], containers[1].address),
            throughput(&nodes[0], &nodes[1], [10, 99, 0, 3].into()),
        ]
    };
    let rounds = Vec::from_iter((0..ROUNDS * 2).map(round));
    for (name, baseline) in [("encrypted_tcp_to_containers", 1), ("encrypted_tcp_to_nodes", 2)] {
        report(name, "Gbit/s", rounds.iter().map(|it| (it[0], it[baseline])).collect());
    }
    (2..4).for_each(|agent| drop(on_node(&cluster, agent, &format!("ip link delete {}", name(agent)))));
}

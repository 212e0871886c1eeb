//! A cluster with a pool, and sockets in its nodes and tasks.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};
use proffer_tests::cluster::{Cluster, Options, Ran, is_root, until, until_true};
use serde_json::Value;

use crate::{LIMIT, good, json};

/// How long a connection that must fail is tried.
pub(super) const SILENCE: Duration = Duration::from_millis(300);

/// One master, and the agents n0, n1 and so on; nothing is started. `None` if the test must be skipped.
pub(super) fn prepare(test: &str, agents: usize) -> Option<Cluster> {
    if !is_root(test) {
        return None;
    }
    let resources = "cpus:64;mem:16GiB;disk:1GiB;ports:[31000-32000]";
    let options = Options { agents, containerizer: "linux", resources, ..Options::default() };
    let prepared = Cluster::prepare_in_namespaces(&options).and_then(|cluster| {
        let probe = "nft list tables && ip link add probe type vxlan id 1 dstport 9 && ip link delete probe";
        let output = shell(&cluster, 0, probe);
        if output.status.success() {
            Ok(cluster)
        } else {
            Err(format!("needs nft and VXLAN: {}", String::from_utf8_lossy(&output.stderr)))
        }
    });
    let mut cluster = prepared.inspect_err(|why| println!("SKIPPED: {test}: {}", why.trim())).ok()?;
    cluster.masters[0].flag("--network-pool", "10.64.0.0/14");
    for (index, agent) in cluster.agents.iter_mut().enumerate() {
        agent.flag("--hostname", &format!("n{index}"));
    }
    Some(cluster)
}

pub(super) fn node_path(cluster: &Cluster, agent: usize) -> String {
    format!("/run/netns/{}", cluster.net().namespace(cluster.agent_node(agent)))
}

fn shell(cluster: &Cluster, agent: usize, script: &str) -> std::process::Output {
    Command::new("nsenter")
        .args([&format!("--net={}", node_path(cluster, agent)), "sh", "-ec", script])
        .output()
        .expect("nsenter")
}

/// Runs a script on an agent's node, and returns its output.
pub(super) fn on_node(cluster: &Cluster, agent: usize, script: &str) -> String {
    let output = shell(cluster, agent, script);
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// `proffer` with these words.
pub(super) async fn cli(cluster: &Cluster, line: &str) -> Ran {
    cluster.run(LIMIT, &line.split_whitespace().collect::<Vec<_>>()).await
}

pub(super) async fn show(cluster: &Cluster, network: &str) -> Value {
    json(cli(cluster, &format!("-o json network show {network}")).await)
}

/// A network namespace: a node's, or a task's.
pub(super) struct Host {
    namespace: File,
    pub(super) address: IpAddr,
}

/// A number of seconds to sleep by which a task's process is found.
pub(super) fn marker() -> String {
    static MARKERS: AtomicU32 = AtomicU32::new(0);
    format!("9000.{}{:04}", std::process::id(), MARKERS.fetch_add(1, Ordering::Relaxed))
}

impl Host {
    pub(super) fn node(cluster: &Cluster, agent: usize) -> Self {
        let address = cluster.agents[agent].address.parse::<SocketAddr>().expect("an address").ip();
        Self { namespace: File::open(node_path(cluster, agent)).expect("its namespace"), address }
    }

    /// A namespace that the node routes to through a veth pair, without any rules. `subnet` is the first three octets.
    pub(super) fn by_hand(cluster: &Cluster, agent: usize, subnet: &str) -> Self {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("root may");
            File::open("/proc/thread-self/ns/net").expect("its namespace")
        };
        let namespace = std::thread::spawn(create).join().expect("no panic");
        let path = format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd());
        let script = format!(
            "echo 1 > /proc/sys/net/ipv4/ip_forward
             ip link add pair mtu 1440 up type veth peer name eth0 mtu 1440 netns {path}
             ip address add {subnet}.1/24 dev pair
             nsenter --net={path} sh -ec 'ip address add {subnet}.2/24 dev eth0; ip link set eth0 up; ip route add default via {subnet}.1'"
        );
        on_node(cluster, agent, &script);
        Self { namespace, address: format!("{subnet}.2").parse().expect("an address") }
    }

    /// Runs a task with this name and these flags.
    pub(super) async fn run(cluster: &Cluster, name: &str, agent: usize, flags: &str) -> Self {
        let marker = marker();
        good(
            cli(
                cluster,
                &format!("run -d --name {name} --constraint hostname=n{agent} {flags} -- sleep {marker}"),
            )
            .await,
        );
        Self::sleeping(&marker).await
    }

    /// Waits for the task that sleeps for `marker` seconds.
    pub(super) async fn sleeping(marker: &str) -> Self {
        let line = format!("sleep\0{marker}\0");
        let namespace = until("the task's process", LIMIT, async || {
            let mut all = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
            let process =
                all.find(|path| fs::read(path.join("cmdline")).is_ok_and(|found| found == line.as_bytes()))?;
            File::open(process.join("ns/net")).ok()
        })
        .await;
        let mut host = Self { namespace, address: Ipv4Addr::UNSPECIFIED.into() };
        let all = host.within(|| nix::ifaddrs::getifaddrs().expect("its addresses").collect::<Vec<_>>());
        let mut own = all
            .iter()
            .filter(|it| it.interface_name == "eth0")
            .filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip()));
        host.address = own.next().expect("an address").into();
        host
    }

    /// Sockets that `action` opens stay in the namespace.
    pub(super) fn within<T: Send>(&self, action: impl FnOnce() -> T + Send) -> T {
        let enter = || {
            setns(&self.namespace, CloneFlags::CLONE_NEWNET).expect("root may");
            action()
        };
        std::thread::scope(|scope| scope.spawn(enter).join().expect("no panic"))
    }

    /// Tells each client its address in a line, and then echoes.
    pub(super) fn serve(&self, port: u16) -> SocketAddr {
        let listener = self.within(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).expect("a free port"));
        std::thread::spawn(move || {
            while let Ok((stream, client)) = listener.accept() {
                std::thread::spawn(move || {
                    writeln!(&stream, "{}", client.ip())?;
                    std::io::copy(&mut &stream, &mut &stream)
                });
            }
        });
        SocketAddr::new(self.address, port)
    }

    /// A connection to a [`serve`](Self::serve), and the address that it saw.
    fn try_connect(&self, server: SocketAddr) -> Option<(TcpStream, IpAddr)> {
        let stream = self.within(|| TcpStream::connect_timeout(&server, SILENCE)).ok()?;
        stream.set_read_timeout(Some(SILENCE)).ok()?;
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line).ok()?;
        Some((stream, line.trim().parse().ok()?))
    }

    pub(super) async fn connect(&self, server: SocketAddr) -> (TcpStream, IpAddr) {
        until(&format!("{} reaches {server}", self.address), LIMIT, async || self.try_connect(server)).await
    }

    pub(super) fn reaches(&self, server: SocketAddr) -> bool {
        self.try_connect(server).is_some()
    }

    pub(super) async fn until_cut_off(&self, server: SocketAddr) {
        until_true(&format!("{} is cut off from {server}", self.address), LIMIT, || !self.reaches(server))
            .await;
    }

    pub(super) fn mtu(&self) -> u32 {
        let output =
            self.within(|| Command::new("ip").args(["-j", "link", "show", "eth0"]).output().expect("ip"));
        serde_json::from_slice::<Value>(&output.stdout).expect("JSON")[0]["mtu"].as_u64().expect("a number")
            as u32
    }
}

/// Whether so many bytes come back through a connection within `limit` of silence.
pub(super) fn echoes(mut stream: &TcpStream, bytes: usize, limit: Duration) -> bool {
    stream
        .set_read_timeout(Some(limit))
        .and_then(|()| stream.set_write_timeout(Some(limit)))
        .expect("a socket");
    std::thread::scope(|scope| {
        scope.spawn(move || stream.write_all(&vec![7; bytes]));
        stream.read_exact(&mut vec![0; bytes]).is_ok()
    })
}

/// The address that a running task's C library finds for a name.
pub(super) async fn resolve(cluster: &Cluster, task: &str, name: &str) -> Option<IpAddr> {
    let found = cli(cluster, &format!("exec {task} -- getent ahostsv4 {name}")).await;
    found.stdout.split_whitespace().next()?.parse().ok()
}

pub(super) async fn until_resolved(cluster: &Cluster, task: &str, name: &str) -> IpAddr {
    until(&format!("{task} resolves {name}"), LIMIT, async || resolve(cluster, task, name).await).await
}

//! Measures a node's DNS server and VIP proxy in a network namespace of their own, in turn with dnsmasq and a direct connection.
//! The optional argument is a directory with another release's `proffer-agent`. Prints one JSON object.

#![allow(clippy::print_stdout, reason = "results are printed")]

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use proffer_tests::cluster::{Failure, program};
use proffer_tests::load::{Usage, percentile};
use proffer_types::discovery::{NamedPort, Preference, Protocol, Record, TaskRecord, Vip};
use proffer_types::{AgentId, Role};
use proffer_wire::agent::v1::EndpointTable;
use proffer_wire::to_proto;
use prost::Message;
use serde_json::json;

const ROUNDS: usize = 5;
const GIB: usize = 2;
const WRITE_BYTES: usize = 128 << 10;
const QUERIES: u32 = 20_000;
const OUTSIDE: &str = "www.example";
const UPSTREAM: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// A DNS server, which stops when this is dropped.
struct Server(Child, Ipv4Addr);

impl Drop for Server {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Server {
    fn dnsmasq(address: Ipv4Addr, flag: &str) -> Result<Self, Failure> {
        let mut command = Command::new("/usr/sbin/dnsmasq");
        command.args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            "--bind-interfaces",
            "--local-ttl=300",
            flag,
        ]);
        command.arg(format!("--listen-address={address}")).stderr(Stdio::null());
        Ok(Self(
            command.spawn().map_err(|error| format!("dnsmasq: {error}: apt-get install dnsmasq-base"))?,
            address,
        ))
    }

    /// Starts the server as its agent would, with one VIP that leads to `backend`.
    fn proffer(
        agent: &Path,
        runtime: &Path,
        address: Ipv4Addr,
        backend: SocketAddr,
    ) -> Result<Self, Failure> {
        let port =
            NamedPort { name: "data".into(), protocol: Protocol::Tcp, vips: vec![Vip::parse("/sink:80")?] };
        let task = TaskRecord {
            framework: "marathon".into(),
            role: Role::star(),
            agent: AgentId(1),
            address: backend.ip(),
            preference: Preference::Good,
            names: vec!["sink".into()],
            ports: vec![(backend.port(), port)],
            member: None,
        };
        let table = EndpointTable {
            reset: true,
            records: vec![to_proto::endpoint_record(2, &Record::Task(task))],
            ..Default::default()
        };
        std::fs::create_dir_all(runtime.join("dns"))?;
        std::fs::write(runtime.join("dns/table"), table.encode_length_delimited_to_vec())?;
        let mut command = Command::new(agent);
        command.arg("--serve-dns").arg(runtime).arg(format!("{UPSTREAM}:53"));
        command
            .stdin(OwnedFd::from(UdpSocket::bind((address, 53))?))
            .stdout(OwnedFd::from(TcpListener::bind((address, 53))?));
        let server = Self(command.spawn()?, address);
        let identity = json!({"pid": server.0.id(), "agent_pid": std::process::id(), "address": address});
        std::fs::write(runtime.join("dns/server"), identity.to_string())?;
        Ok(server)
    }

    /// Asks for a name with one address, one query at a time.
    fn resolve(&self, name: &str, times: u32) -> Result<Ipv4Addr, Failure> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        socket.connect((self.1, 53))?;
        let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        query.extend(
            name.split('.')
                .flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()))
                .chain([0, 0, 1, 0, 1]),
        );
        let (mut response, mut length) = ([0; 512], 0);
        for _ in 0..times {
            socket.send(&query)?;
            length = socket.recv(&mut response)?;
            if response[7] != 1 {
                return Err(format!("{} does not resolve {name}", self.1).into());
            }
        }
        Ok((*response[..length].last_chunk::<4>().ok_or("a short response")?).into())
    }
}

/// The CPU time that these processes use for `work`.
fn cpu_s<T>(pids: &[u32], work: impl FnOnce() -> Result<T, Failure>) -> Result<f64, Failure> {
    let used = || pids.iter().map(|pid| Usage::of(*pid as i32).cpu_s).sum::<f64>();
    let before = used();
    work().map(|_| used() - before)
}

fn transfer(to: SocketAddr, sink: &TcpListener) -> Result<(), Failure> {
    let (mut client, (mut server, _)) = (TcpStream::connect(to)?, sink.accept()?);
    let (writes, mut buffer, data) = ((GIB << 30) / WRITE_BYTES, vec![0; WRITE_BYTES], vec![1; WRITE_BYTES]);
    std::thread::spawn(move || (0..writes).try_for_each(|_| client.write_all(&data)));
    Ok((0..writes).try_for_each(|_| server.read_exact(&mut buffer))?)
}

fn main() -> Result<(), Failure> {
    unshare(CloneFlags::CLONE_NEWNET).map_err(|error| format!("this needs root: {error}"))?;
    Command::new("ip").args(["link", "set", "lo", "up"]).status()?;
    let (dir, sink) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?);
    let _upstream = Server::dnsmasq(UPSTREAM, &format!("--address=/{OUTSIDE}/192.0.2.1"))?;
    let peer = Server::dnsmasq([127, 0, 0, 3].into(), &format!("--server={UPSTREAM}"))?;
    let baseline = std::env::args_os().nth(1).map(|dir| ("baseline", Path::new(&dir).join("proffer-agent")));
    let mut servers = Vec::new();
    for ((name, agent), block) in
        [("proffer", program("proffer-agent"))].into_iter().chain(baseline).zip([64, 96])
    {
        servers.push((
            name,
            Server::proffer(&agent, &dir.path().join(name), [127, block, 0, 53].into(), sink.local_addr()?)?,
        ));
    }
    let (own, mut results) = (std::process::id(), BTreeMap::<String, Vec<f64>>::new());
    for _ in 0..ROUNDS {
        let mut note = |name, value| results.entry(name).or_default().push(value);
        let direct = cpu_s(&[own], || transfer(sink.local_addr()?, &sink))?;
        let dnsmasq = cpu_s(&[peer.0.id()], || peer.resolve(OUTSIDE, QUERIES))?;
        note("direct: CPU s per GiB".into(), direct / GIB as f64);
        note("dnsmasq: CPU µs per query".into(), dnsmasq * 1e6 / f64::from(QUERIES));
        for (name, server) in &servers {
            let vip = (server.resolve("sink.marathon.l4lb.thisdcos.directory", 1)?, 80).into();
            note(
                format!("{name}: VIP, relative to direct"),
                cpu_s(&[own, server.0.id()], || transfer(vip, &sink))? / direct,
            );
            note(
                format!("{name}: DNS, relative to dnsmasq"),
                cpu_s(&[server.0.id()], || server.resolve(OUTSIDE, QUERIES))? / dnsmasq,
            );
        }
    }
    let spread = |all: &mut Vec<f64>| {
        let [min, median, max] = [0.0, 0.5, 1.0].map(|it| (percentile(all, it) * 100.0).round() / 100.0);
        json!({"median": median, "min": min, "max": max})
    };
    println!("{}", serde_json::Value::from_iter(results.iter_mut().map(|(name, all)| (name, spread(all)))));
    Ok(())
}

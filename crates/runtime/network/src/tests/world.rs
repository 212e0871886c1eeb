//! A network for one test: the node, which is the test's own process, and other machines.
//!
//! Each test runs in a process of its own with a network namespace of its own, so the machine's network is not
//! touched and nothing has to be cleaned up.

use std::io::{ErrorKind, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns, unshare};

use crate::netlink::Socket;
use crate::{Error, Made, Maker, Options, Port, Protocol, isolated, nftables, route};

/// Set in the process that has a network of its own.
const OWN: &str = "PROFFER_NETWORK_TEST";
/// For answers that must come, and for those that must not.
const PATIENCE: Duration = Duration::from_secs(10);
const SILENCE: Duration = Duration::from_millis(300);

/// Runs a test in a process and a network namespace of its own. `name` is the test's path.
pub(crate) fn start_alone(name: &str, test: impl FnOnce()) {
    if std::env::var_os(OWN).is_some() {
        if let Some(why) = missing() {
            return eprintln!("SKIPPED: {why}");
        }
        run("ip", &["link", "set", "lo", "up"]);
        return test();
    }
    let start = || {
        // The process inherits the namespace from the thread that starts it.
        unshare(CloneFlags::CLONE_NEWNET).ok()?;
        let mut command = Command::new(std::env::current_exe().unwrap());
        let name = name.strip_prefix("proffer_network::").unwrap();
        Some(command.args(["--exact", name, "--nocapture"]).env(OWN, "1").output().unwrap())
    };
    let Some(output) = std::thread::scope(|scope| scope.spawn(start).join().unwrap()) else {
        return eprintln!("SKIPPED: network namespaces need root");
    };
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("1 passed"), "no such test: {text}");
    text.lines().filter(|line| line.starts_with("SKIPPED: ")).for_each(|line| eprintln!("{line}"));
}

/// What this machine lacks for these tests.
fn missing() -> Option<String> {
    if Command::new("ip").arg("-V").output().is_err() {
        return Some("there is no program `ip`".to_owned());
    }
    let directory = tempfile::tempdir().unwrap();
    match Maker::open(options(&directory)) {
        Err(error @ Error::Missing { .. }) => Some(error.to_string()),
        _ => None,
    }
}

/// The name of the test that calls this.
macro_rules! alone {
    ($test:expr) => {{
        fn here() {}
        let name = std::any::type_name_of_val(&here);
        $crate::tests::world::start_alone(name.strip_suffix("::here").unwrap(), $test)
    }};
}
pub(crate) use alone;

pub(crate) fn run(program: &str, arguments: &[&str]) {
    let output =
        Command::new(program).args(arguments).output().unwrap_or_else(|error| panic!("{program}: {error}"));
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Does something in another network namespace. Sockets that are opened there stay there.
pub(crate) fn within<T: Send>(namespace: &OwnedFd, action: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        setns(namespace.as_fd(), CloneFlags::CLONE_NEWNET).unwrap();
        action()
    };
    std::thread::scope(|scope| scope.spawn(enter).join().unwrap())
}

/// Another machine, with a cable of its own to the node: the node has `10.9.N.1`, the machine `10.9.N.2`.
pub(crate) fn machine(n: u8) -> OwnedFd {
    let machine = isolated().unwrap();
    let path = format!("/proc/{}/fd/{}", std::process::id(), machine.as_raw_fd());
    let link = format!("lan{n}");
    run("ip", &["link", "add", &link, "type", "veth", "peer", "name", "eth0", "netns", &path]);
    run("ip", &["address", "add", &format!("10.9.{n}.1/24"), "dev", &link]);
    run("ip", &["link", "set", &link, "up"]);
    within(&machine, || {
        run("ip", &["address", "add", &format!("10.9.{n}.2/24"), "dev", "eth0"]);
        run("ip", &["link", "set", "eth0", "up"]);
        run("ip", &["route", "add", "default", "via", &format!("10.9.{n}.1")]);
    });
    machine
}

pub(crate) fn options(directory: &tempfile::TempDir) -> Options {
    Options::new("test", directory.path().join("network"))
}

pub(crate) fn tcp(host: u16, container: u16) -> Port {
    Port { protocol: Protocol::Tcp, host, container }
}

pub(crate) fn udp(host: u16, container: u16) -> Port {
    Port { protocol: Protocol::Udp, host, container }
}

/// Answers everybody on a port with its own name and the caller's address, until the process ends.
pub(crate) fn serve(namespace: &OwnedFd, port: Port, name: &'static str) {
    let address = SocketAddr::from(([0, 0, 0, 0], port.container));
    match port.protocol {
        Protocol::Tcp => {
            let listener = within(namespace, || TcpListener::bind(address).unwrap());
            std::thread::spawn(move || {
                for stream in listener.incoming() {
                    let mut stream = stream.unwrap();
                    let peer = stream.peer_addr().unwrap().ip();
                    // A caller may be gone already.
                    let _ = write!(stream, "{name} {peer}");
                }
            });
        }
        Protocol::Udp => {
            let socket = within(namespace, || UdpSocket::bind(address).unwrap());
            std::thread::spawn(move || {
                let mut buffer = [0; 8];
                loop {
                    let (_, peer) = socket.recv_from(&mut buffer).unwrap();
                    socket.send_to(format!("{name} {}", peer.ip()).as_bytes(), peer).unwrap();
                }
            });
        }
    }
}

/// What a program in `namespace` is answered.
pub(crate) fn call(namespace: &OwnedFd, protocol: Protocol, address: impl Into<IpAddr>, port: u16) -> String {
    ask(namespace, protocol, SocketAddr::new(address.into(), port), PATIENCE).unwrap()
}

/// Checks that a program in `namespace` gets no answer.
pub(crate) fn call_in_vain(namespace: &OwnedFd, protocol: Protocol, address: impl Into<IpAddr>, port: u16) {
    let address = SocketAddr::new(address.into(), port);
    let answer = ask(namespace, protocol, address, SILENCE);
    assert!(answer.is_err(), "{address} {protocol}: {answer:?}");
}

/// Whether a TCP server answers soon.
pub(crate) fn answers(namespace: &OwnedFd, address: impl Into<IpAddr>, port: u16) -> bool {
    ask(namespace, Protocol::Tcp, SocketAddr::new(address.into(), port), SILENCE).is_ok()
}

fn ask(
    namespace: &OwnedFd,
    protocol: Protocol,
    to: SocketAddr,
    patience: Duration,
) -> std::io::Result<String> {
    match protocol {
        Protocol::Tcp => {
            let mut stream = within(namespace, || TcpStream::connect_timeout(&to, patience))?;
            stream.set_read_timeout(Some(patience))?;
            std::io::read_to_string(&mut stream)
        }
        Protocol::Udp => {
            let socket = within(namespace, || UdpSocket::bind("0.0.0.0:0"))?;
            socket.set_read_timeout(Some(SILENCE))?;
            socket.connect(to)?;
            let mut answer = [0; 100];
            let deadline = Instant::now() + patience;
            loop {
                socket.send(b"?")?;
                match socket.recv(&mut answer) {
                    Ok(length) => return Ok(String::from_utf8_lossy(&answer[..length]).into_owned()),
                    // One datagram may be lost, as on a link that has just come up.
                    Err(error) if error.kind() == ErrorKind::WouldBlock && Instant::now() < deadline => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }
}

/// The node's own namespace.
pub(crate) fn node() -> OwnedFd {
    std::fs::File::open("/proc/thread-self/ns/net").unwrap().into()
}

/// A maker and one container with a server that is called like the container.
pub(crate) fn container(maker: &Maker, key: u64, ports: &[Port], name: &'static str) -> Made {
    let made = maker.make(key, ports).unwrap();
    ports.iter().for_each(|port| serve(&made.namespace, *port, name));
    made
}

/// What the node's network consists of, in words. What the kernel learns and forgets by itself is left out.
pub(crate) fn inventory() -> Vec<String> {
    let mut lines = Vec::new();
    let objects: [&[&str]; 5] = [
        &["-4", "rule"],
        &["-oneline", "link"],
        &["-4", "-oneline", "address"],
        &["-4", "route"],
        &["neighbour", "show", "nud", "permanent"],
    ];
    for arguments in objects {
        let output = Command::new("ip").args(arguments).output().unwrap();
        lines.extend(String::from_utf8(output.stdout).unwrap().lines().map(without_operstate));
    }
    lines.extend(nftables::contents(&mut Socket::netfilter().unwrap()));
    for link in route::links(&mut Socket::route().unwrap()).unwrap() {
        for setting in ["forwarding", "route_localnet", "rp_filter"] {
            let path = format!("/proc/sys/net/ipv4/conf/{}/{setting}", link.name);
            lines.push(format!("{path} {}", std::fs::read_to_string(&path).unwrap().trim()));
        }
    }
    lines.sort();
    lines
}

/// A line about an interface without its operational state and carrier, which the kernel updates up to a
/// second after a change (`linkwatch_schedule_work`).
fn without_operstate(line: &str) -> String {
    let mut words = line.split(' ');
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        match word {
            "state" => drop(words.next()),
            _ => kept.push(word.replace(",LOWER_UP", "").replace("NO-CARRIER,", "")),
        }
    }
    kept.join(" ")
}

/// Checks that the node's network is what it was.
#[track_caller]
pub(crate) fn assert_same(before: &[String]) {
    let now = inventory();
    let more: Vec<_> = now.iter().filter(|line| !before.contains(line)).collect();
    let less: Vec<_> = before.iter().filter(|line| !now.contains(line)).collect();
    assert!(now == before, "new: {more:#?}\ngone: {less:#?}");
}

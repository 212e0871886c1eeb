//! Whether the ports of a node are free, and which program has them.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use proffer_support::finding::{Check, Finding};

use crate::args::reset::Daemon;
use crate::node::stop;

pub(super) const PORTS: Check = Check("ports");
const TUNNEL_PORT: u16 = 4789;

/// The finding, and whether the daemon itself listens there.
pub(super) fn daemon(daemon: Daemon, listen: SocketAddr, dir: &Path) -> (Finding, bool) {
    let (name, port) = (daemon.name(), listen.port());
    let remedy = format!("choose another address with --listen, or as `listen` in {name}.toml");
    let finding = match TcpListener::bind(listen) {
        Ok(_) => PORTS.ok(format!("port {port} is free for the {name}")),
        // Whatever the error: it may run in another network namespace.
        Err(_) if stop::is_running(dir) => {
            return (PORTS.ok(format!("the {name} listens on port {port}")), true);
        }
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            PORTS.needs_root(&format!("bind port {port}"))
        }
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            PORTS.fatal(format!("the {name} cannot listen on {listen}: {error}"), remedy)
        }
        Err(_) => taken(port, &owners(&sockets("tcp", port)), |what| {
            PORTS.fatal(what, format!("stop it, or {remedy}"))
        }),
    };
    (finding, false)
}

/// The port is not bound, because a proxy that starts at that moment would fail.
pub(super) fn edge(port: u16) -> Finding {
    let sockets = sockets("tcp", port);
    if sockets.is_empty() {
        return PORTS.ok(format!("port {port} is free for the edge proxy"));
    }
    let owners = owners(&sockets);
    if owners.iter().any(|name| name.starts_with("proffer-")) {
        return PORTS.ok(format!("the edge proxy listens on port {port}"));
    }
    taken(port, &owners, |what| {
        PORTS.failed(
            what,
            "the edge proxy needs it: stop that program, as with `systemctl disable --now NAME`",
        )
    })
}

fn taken(port: u16, owners: &BTreeSet<String>, finding: impl FnOnce(String) -> Finding) -> Finding {
    match owners.first() {
        Some(name) => finding(format!("another process listens on port {port}: {name}")),
        None if nix::unistd::geteuid().is_root() => {
            finding(format!("another process listens on port {port}"))
        }
        None => PORTS.needs_root(&format!("see which program has port {port}")),
    }
}

/// A tunnel's socket belongs to no process, so it is taken for ours if the node has links of ours.
pub(super) fn tunnel() -> Option<Finding> {
    let has_links = fs::read_to_string("/proc/self/net/dev").is_ok_and(|links| links.contains("proffer"));
    (!has_links && !sockets("udp", TUNNEL_PORT).is_empty()).then(|| {
        PORTS.warning(
            format!("UDP port {TUNNEL_PORT}, the default for named networks, is in use"),
            "stop the other overlay network, or give the masters another `network-port`",
        )
    })
}

/// The unconnected sockets on a port, as the links in `/proc/PID/fd` name them.
fn sockets(protocol: &str, port: u16) -> Vec<PathBuf> {
    let tables = ["", "6"].map(|family| fs::read_to_string(format!("/proc/self/net/{protocol}{family}")));
    let suffix = format!(":{port:04X}");
    let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, _, _, _, _, _, _, inode, ..]
            if local.ends_with(&suffix) && remote.ends_with(":0000") =>
        {
            Some(PathBuf::from(format!("socket:[{inode}]")))
        }
        _ => None,
    };
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(socket).collect()
}

fn owners(sockets: &[PathBuf]) -> BTreeSet<String> {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries("/proc".into())
        .filter(|process| entries(process.join("fd")).flat_map(fs::read_link).any(|it| sockets.contains(&it)))
        .flat_map(|process| fs::read_to_string(process.join("comm")))
        .map(|name| name.trim().to_owned())
        .collect()
}

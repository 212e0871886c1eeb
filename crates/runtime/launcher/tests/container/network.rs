//! Containers with a network of their own.

use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use proffer_launcher::loopback_network;

use crate::harness::*;

/// Says which devices it has, by the kernel's tables and by /sys, and connects to an abstract socket and a port.
const LOOK: &str = "net";

#[test]
fn a_container_without_network_has_a_loopback_and_nothing_else() {
    if !root() {
        return;
    }
    let name = format!("proffer-abstract-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).expect("an address");
    let _listener = UnixListener::bind_addr(&address).expect("an abstract socket");
    let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = port.local_addr().expect("its address").port();
    let probes = Probes::new("network");
    let network = loopback_network().expect("a network");
    let look = format!("{LOOK} {port} {name}");
    let own = "loopback: up\nbinds port 80: true\ndevices: [\"lo\"]\nin /sys: [\"lo\"]\nabstract: false\nport: false";
    for uid in [NOBODY, 0] {
        // There is something to reach.
        let shared = probes.run(&look, &Options { uid, ..linux() });
        assert!(shared.output.ends_with("abstract: true\nport: true"), "{}", shared.output);
        let options = Options { uid, network: Some(network.as_fd()), ..linux() };
        let ran = probes.run(&look, &options);
        assert_eq!((ran.output.as_str(), ran.events), (own, exited(0)));
        let script = "cat /sys/fs/cgroup/* 2>/dev/null; ls -A /sys/firmware /sys/kernel/debug; : > /sys/x; :";
        let ran = run(&["sh", "-c", script], &options);
        assert!(ran.output.starts_with("/sys/firmware:\n\n/sys/kernel/debug:\n"), "{}", ran.output);
        assert!(ran.output.contains("Read-only"), "{}", ran.output);
    }
    // What joins it is in the same.
    let options = Options { network: Some(network.as_fd()), ..linux() };
    let container = running(&options);
    let link = ["readlink", "/proc/self/ns/net"];
    let (joined, read) = start_joined(&container, &link, None, &options).expect("join");
    let inside = finish_joined(&joined, read).0;
    assert_eq!(inside, run(&link, &options).output);
    assert_ne!(inside, run(&link, &linux()).output);
    // This thread has not moved.
    assert_eq!(
        std::fs::read_link("/proc/thread-self/ns/net").expect("own").to_str(),
        Some(run(&link, &linux()).output.trim())
    );
}

#[test]
fn its_own_limits_are_there_with_a_network_too() {
    if !root() {
        return;
    }
    let Some(groups) = OwnGroups::new() else { return };
    let network = loopback_network().expect("a network");
    let file = if groups.v2 { "memory.max" } else { "memory/memory.limit_in_bytes" };
    let path = format!("/sys/fs/cgroup/{file}");
    let ran = groups.enter(&Options { network: Some(network.as_fd()), ..linux() }, |options| {
        run(&["cat", &path], options)
    });
    assert_eq!(ran.output, format!("{}\n", OwnGroups::MEMORY_BYTES));
}

//! What stays, what comes back, and what is left.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use super::world::{
    alone, assert_same, call, call_in_vain, container, inventory, machine, node, options, run, serve, tcp,
    udp, within,
};
use crate::Protocol::{Tcp, Udp};
use crate::gateway::{Gateway, Sockets};
use crate::{Error, Made, Maker, Options, nftables};

const LAN: Ipv4Addr = Ipv4Addr::new(10, 9, 1, 1);

#[test]
fn a_thousand_networks_leave_nothing() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let _other = machine(1);
        let untouched = inventory();
        let maker = Maker::open(options(&directory)).unwrap();
        // Without containers nothing changes.
        assert_same(&untouched);
        maker.make(0, &[tcp(31_000, 80)]).unwrap();
        maker.release(0).unwrap();
        let before = inventory();
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let maker = &maker;
                scope.spawn(move || {
                    for n in 0..250 {
                        let key = u64::MAX - n * 4 - thread;
                        let port = 31_000 + thread as u16;
                        let made = maker.make(key, &[tcp(port, 80), udp(port, 80)]).unwrap();
                        assert!(maker.list().contains(&key));
                        drop(made);
                        maker.release(key).unwrap();
                        maker.release(key).unwrap();
                    }
                });
            }
        });
        assert!(maker.list().is_empty());
        assert_same(&before);
        maker.close().unwrap();
        assert_same(&untouched);
        assert_eq!(std::fs::read_dir(directory.path().join("network")).unwrap().count(), 0);
    });
}

/// The kernel counts a closed socket for a moment.
fn until_unused(made: &Made) {
    let start = Instant::now();
    while !crate::namespace::is_unused(made.namespace.as_fd()).unwrap() {
        assert!(start.elapsed() < Duration::from_secs(10), "a socket is left in a new namespace");
        std::thread::yield_now();
    }
}

#[test]
fn a_namespace_is_used_again_by_its_owner_alone() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let other = machine(1);
        let untouched = inventory();
        let maker = Maker::open(options(&directory)).unwrap();
        let make = |owner, key| {
            let made = maker.make_for(owner, key, &[tcp(31_000 + key as u16, 80)]).unwrap();
            let inode = nix::sys::stat::fstat(&made.namespace).unwrap().st_ino;
            (made, inode)
        };
        let (one, first) = make(7, 1);
        let address = one.address;
        until_unused(&one);
        drop(one);
        maker.release(1).unwrap();
        let (strange, inode) = make(8, 2);
        until_unused(&strange);
        assert!(inode != first && strange.address != address);
        let (next, inode) = make(7, 3);
        assert_eq!((inode, next.address), (first, address));
        serve(&next.namespace, tcp(1, 80), "next");
        assert_eq!(call(&other, Tcp, LAN, 31_003), "next 10.9.1.2");
        call_in_vain(&other, Tcp, LAN, 31_001);

        // The one that has rested for longest comes first.
        let (later, _) = make(8, 5);
        until_unused(&later);
        let (strange, rested) = (strange.address, later.address);
        maker.release(2).unwrap();
        drop(later);
        maker.release(5).unwrap();
        assert_eq!([make(8, 6).0.address, make(8, 7).0.address], [strange, rested]);
        maker.release(6).unwrap();
        maker.release(7).unwrap();

        // A socket is left in it.
        maker.release(3).unwrap();
        let (_, inode) = make(7, 4);
        assert_ne!(inode, first);
        maker.release(4).unwrap();
        maker.close().unwrap();
        assert_same(&untouched);
    });
}

#[test]
fn containers_outlive_the_agent() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let other = machine(1);
        let untouched = inventory();
        let maker = Maker::open(options(&directory)).unwrap();
        let one = container(&maker, 1, &[tcp(31_001, 80)], "one");
        let subnet = maker.subnet();
        drop(maker);
        assert_eq!(call(&other, Tcp, LAN, 31_001), "one 10.9.1.2", "while there is no agent");

        let maker = Maker::open(options(&directory)).unwrap();
        assert_eq!((maker.list(), maker.subnet()), (vec![1], subnet));
        assert_eq!(call(&other, Tcp, LAN, 31_001), "one 10.9.1.2");
        // Its address and its port are still taken.
        assert_ne!(maker.make(2, &[]).unwrap().address, one.address);
        assert!(matches!(maker.make(3, &[tcp(31_001, 80)]), Err(Error::PortMapped { key: 1, .. })));
        assert!(std::net::TcpListener::bind(("0.0.0.0", 31_001)).is_err());
        assert!(matches!(maker.make(1, &[]), Err(Error::Exists(1))));
        assert_eq!(maker.list(), [1, 2]);
        maker.release(1).unwrap();
        call_in_vain(&other, Tcp, LAN, 31_001);
        maker.release(2).unwrap();
        drop(maker);
        // The last agent did not end in order. The next one has no containers, and cleans up.
        let maker = Maker::open(options(&directory)).unwrap();
        assert_same(&untouched);
        drop(maker);
    });
}

#[test]
fn rules_that_were_flushed_and_links_that_are_new_are_seen() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let other = machine(1);
        let maker = Maker::open(options(&directory)).unwrap();
        let one = container(&maker, 1, &[tcp(31_001, 80)], "one");
        let two = container(&maker, 2, &[tcp(31_002, 80)], "two");
        let mut sockets = Sockets::open().unwrap();
        nftables::remove(&mut sockets.netfilter, "proffer-test").unwrap();
        call_in_vain(&other, Tcp, LAN, 31_001);
        maker.refresh().unwrap();
        assert_eq!(call(&other, Tcp, LAN, 31_001), "one 10.9.1.2");

        let late = machine(3);
        serve(&late, tcp(1, 80), "late");
        call_in_vain(&late, Tcp, [10, 9, 3, 1], 31_001);
        maker.refresh().unwrap();
        assert_eq!(call(&late, Tcp, [10, 9, 3, 1], 31_001), "one 10.9.3.2");
        assert_eq!(call(&one.namespace, Tcp, [10, 9, 3, 2], 80), "late 10.9.3.1");

        // A release finds that its ports are gone, and brings those of others back.
        nftables::remove(&mut sockets.netfilter, "proffer-test").unwrap();
        maker.release(1).unwrap();
        call_in_vain(&other, Tcp, LAN, 31_001);
        assert_eq!(call(&other, Tcp, LAN, 31_002), "two 10.9.1.2");
        drop(two);
    });
}

#[test]
fn agents_of_one_machine_do_not_disturb_each_other() {
    alone!(|| {
        let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let other = machine(1);
        let untouched = inventory();
        let named = |n: usize, name: &str| Options { name: name.to_owned(), ..options(&directories[n]) };
        let first = Maker::open(named(0, "first")).unwrap();
        let second = Maker::open(named(1, "second")).unwrap();
        let one = container(&first, 1, &[tcp(31_001, 80)], "one");
        let two = container(&second, 1, &[tcp(31_002, 80)], "two");
        assert_ne!(first.subnet(), second.subnet());
        assert!(call(&one.namespace, Tcp, LAN, 31_002).starts_with("two "));
        assert!(call(&two.namespace, Tcp, LAN, 31_001).starts_with("one "));
        call_in_vain(&one.namespace, Tcp, two.address, 80);
        assert!(matches!(second.make(2, &[tcp(31_001, 80)]), Err(Error::PortHeld { port: 31_001, .. })));

        let namesake = Maker::open(named(1, "first")).err().unwrap();
        assert!(matches!(namesake, Error::NameTaken { .. }), "{namesake}");

        first.release(1).unwrap();
        first.close().unwrap();
        assert_eq!(call(&other, Tcp, LAN, 31_002), "two 10.9.1.2");
        second.release(1).unwrap();
        second.close().unwrap();
        assert_same(&untouched);
    });
}

#[test]
fn a_port_that_somebody_has_is_named_and_nothing_is_left() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let maker = Maker::open(options(&directory)).unwrap();
        let _one = maker.make(1, &[tcp(31_001, 80)]).unwrap();
        let before = inventory();
        serve(&node(), tcp(1, 31_002), "somebody");
        serve(&node(), udp(1, 31_003), "somebody");
        for port in [tcp(31_002, 80), udp(31_003, 80)] {
            let error = maker.make(2, &[tcp(31_004, 81), port]).unwrap_err().to_string();
            assert!(error.contains(&format!("host port {}/{}", port.host, port.protocol)), "{error}");
        }
        assert!(matches!(maker.make(2, &[tcp(31_001, 80)]), Err(Error::PortMapped { key: 1, .. })));
        assert_eq!(maker.list(), [1]);
        assert_same(&before);
        maker.make(2, &[tcp(31_004, 81), udp(31_001, 80)]).unwrap();
    });
}

#[test]
fn a_udp_sender_that_never_pauses_reaches_the_newest_container() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let other = machine(1);
        let maker = Maker::open(options(&directory)).unwrap();
        // From now on the kernel remembers conversations.
        let _first = maker.make(9, &[]).unwrap();
        let sender = within(&other, || UdpSocket::bind("0.0.0.0:0").unwrap());
        sender.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        let deadline = Instant::now() + Duration::from_secs(10);
        let answered_by = |name: &str| {
            let mut buffer = [0; 100];
            while Instant::now() < deadline {
                // An error is what the last packet met.
                let _ = sender.send_to(b"?", (LAN, 31_001));
                if let Ok(length) = sender.recv(&mut buffer)
                    && buffer[..length].starts_with(name.as_bytes())
                {
                    return true;
                }
            }
            false
        };
        sender.send_to(b"?", (LAN, 31_001)).unwrap();
        let one = container(&maker, 1, &[udp(31_001, 80)], "one");
        assert!(answered_by("one"));
        maker.release(1).unwrap();
        let _two = container(&maker, 2, &[udp(31_001, 80)], "two");
        assert!(answered_by("two"));
        drop(one);
        assert_eq!(call(&other, Udp, LAN, 31_001), "two 10.9.1.2");
    });
}

#[test]
fn a_subnet_of_one_s_own_can_be_full() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let _other = machine(1);
        let subnet = |text: &str| Options { subnet: Some(text.parse().unwrap()), ..options(&directory) };
        let taken = Maker::open(subnet("10.9.0.0/16")).unwrap().make(1, &[]).unwrap_err();
        assert!(matches!(taken, Error::SubnetTaken { .. }), "{taken}");

        let maker = Maker::open(Options { mtu: Some(1400), ..subnet("192.168.77.0/28") }).unwrap();
        // Without the network's address, the node's, and the broadcast address.
        let made: Vec<_> = (1..=13).map(|key| maker.make(key, &[]).unwrap()).collect();
        assert_eq!(made[0].address, Ipv4Addr::new(192, 168, 77, 2));
        assert_eq!(made[12].address, Ipv4Addr::new(192, 168, 77, 14));
        let full = maker.make(14, &[]).unwrap_err();
        assert!(matches!(full, Error::Full { count: 13, .. }), "{full}");
        maker.release(5).unwrap();
        assert_eq!(maker.make(14, &[]).unwrap().address, Ipv4Addr::new(192, 168, 77, 6));
        within(&made[0].namespace, || {
            let link = std::process::Command::new("ip").args(["link", "show", "eth0"]).output().unwrap();
            assert!(String::from_utf8_lossy(&link.stdout).contains("mtu 1400"));
        });
    });
}

#[test]
fn a_set_up_that_failed_leaves_nothing_and_can_be_tried_again() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let other = machine(1);
        run("ip", &["link", "add", "proffer_test", "type", "veth", "peer", "name", "somebody"]);
        let before = inventory();
        let maker = Maker::open(options(&directory)).unwrap();
        maker.make(1, &[tcp(31_001, 80)]).unwrap_err();
        assert!(maker.list().is_empty());
        assert_same(&before);
        assert_eq!(std::fs::read_dir(&options(&directory).directory).unwrap().count(), 0);
        run("ip", &["link", "del", "somebody"]);
        let _one = maker.make(1, &[tcp(31_001, 80)]).unwrap();

        // And so does a container that cannot be connected.
        run("ip", &["link", "del", "proffer-test"]);
        maker.make(2, &[tcp(31_002, 80)]).unwrap_err();
        assert_eq!(maker.list(), [1]);
        // An agent that repaired this was killed before it came to the address.
        run("ip", &["link", "del", "proffer-test"]);
        run("ip", &["link", "add", "proffer-test", "type", "veth", "peer", "name", "proffer_test"]);
        maker.refresh().unwrap();
        let _two = container(&maker, 2, &[tcp(31_002, 80)], "two");
        assert_eq!(call(&other, Tcp, LAN, 31_002), "two 10.9.1.2");
    });
}

#[test]
fn two_agents_that_chose_the_same_subnet_notice() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let gateway = Gateway::new(&options(&directory));
        let mut sockets = Sockets::open().unwrap();
        let shared = gateway.choose(&mut sockets.route, &options(&directory), &[]).unwrap();
        let ready = gateway.set_up(&mut sockets, &shared, std::iter::empty()).unwrap();
        assert!(!gateway.is_contested(&mut sockets, &ready).unwrap());
        let _other = machine(1);
        run("ip", &["address", "add", &shared.subnet.to_string(), "dev", "lan1"]);
        assert!(gateway.is_contested(&mut sockets, &ready).unwrap());
        assert_ne!(gateway.choose(&mut sockets.route, &options(&directory), &[]).unwrap(), shared);
    });
}

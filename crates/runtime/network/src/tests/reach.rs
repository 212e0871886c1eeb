//! Who reaches whom.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use nix::unistd::{Uid, setresuid};

use super::world::{
    alone, call, call_in_vain, container, machine, node, options, run, serve, tcp, udp, within,
};
use crate::Protocol::{Tcp, Udp};
use crate::{Maker, isolated, sysctl};

const LOOPBACK: Ipv4Addr = Ipv4Addr::LOCALHOST;

#[test]
fn the_node_may_have_a_link_with_the_name_of_a_containers() {
    alone!(|| {
        run("ip", &["link", "add", "eth0", "type", "veth", "peer", "name", "eth1"]);
        let directory = tempfile::tempdir().unwrap();
        let maker = Maker::open(options(&directory)).unwrap();
        let one = container(&maker, 1, &[tcp(31_001, 80)], "one");
        within(&one.namespace, || run("ip", &["link", "show", "eth0"]));
        assert!(call(&node(), Tcp, one.address, 80).starts_with("one "));
    });
}

#[test]
fn a_mapped_port_answers_from_everywhere() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let (node, other) = (node(), machine(1));
        let maker = Maker::open(options(&directory)).unwrap();
        // The same port in both containers.
        let one = container(&maker, 1, &[tcp(31_001, 80), udp(31_001, 80)], "one");
        let two = container(&maker, 2, &[tcp(31_002, 80), udp(31_002, 80)], "two");
        let lan = Ipv4Addr::new(10, 9, 1, 1);
        for protocol in [Tcp, Udp] {
            assert_eq!(call(&other, protocol, lan, 31_001), "one 10.9.1.2", "another machine");
            assert_eq!(call(&other, protocol, lan, 31_002), "two 10.9.1.2");
            assert_eq!(call(&node, protocol, lan, 31_001), "one 10.9.1.1", "the node by its address");
            assert!(call(&node, protocol, LOOPBACK, 31_002).starts_with("two 10."), "the node by 127.0.0.1");
            assert!(
                call(&node, protocol, one.address, 80).starts_with("one 10."),
                "the node by the container's address"
            );
            assert_eq!(call(&two.namespace, protocol, lan, 31_001), "one 10.9.1.1", "another container");
            assert_eq!(call(&one.namespace, protocol, lan, 31_001), "one 10.9.1.1", "the container itself");
        }
        maker.release(1).unwrap();
        call_in_vain(&other, Tcp, lan, 31_001);
        assert_eq!(call(&other, Tcp, lan, 31_002), "two 10.9.1.2");
    });
}

#[test]
fn a_container_reaches_other_machines_and_they_only_its_ports() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let other = machine(1);
        serve(&other, tcp(1, 80), "other");
        serve(&other, udp(1, 80), "other");
        let maker = Maker::open(options(&directory)).unwrap();
        let one = container(&maker, 1, &[tcp(31_001, 80)], "one");
        let two = maker.make(2, &[]).unwrap();
        for protocol in [Tcp, Udp] {
            assert_eq!(
                call(&two.namespace, protocol, [10, 9, 1, 2], 80),
                "other 10.9.1.1",
                "from the node's address"
            );
        }
        // The other machine's default route is the node, so its packets for the container arrive here.
        call_in_vain(&other, Tcp, one.address, 80);
        call_in_vain(&two.namespace, Tcp, one.address, 80);
        assert_eq!(call(&other, Tcp, [10, 9, 1, 1], 31_001), "one 10.9.1.2");
    });
}

#[test]
fn the_nodes_own_services_are_out_of_reach() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let node = node();
        serve(&node, tcp(1, 8_000), "node");
        let name = SocketAddr::from_abstract_name("proffer-network-test").unwrap();
        let _listener = UnixListener::bind_addr(&name).unwrap();
        UnixStream::connect_addr(&name).unwrap();
        let maker = Maker::open(options(&directory)).unwrap();
        let bridged = maker.make(1, &[]).unwrap().namespace;
        for namespace in [&bridged, &isolated().unwrap()] {
            call_in_vain(namespace, Tcp, LOOPBACK, 8_000);
            within(namespace, || UnixStream::connect_addr(&name).unwrap_err());
            serve(namespace, tcp(1, 80), "self");
            assert_eq!(call(namespace, Tcp, LOOPBACK, 80), "self 127.0.0.1");
        }

        // Even root in the container's namespace, who can send packets for 127.0.0.1 to the node, gets no answer.
        within(&bridged, || {
            sysctl::write_ipv4("conf/eth0/route_localnet", "1").unwrap();
            run("ip", &["address", "del", "127.0.0.1/8", "dev", "lo"]);
            let gateway = (u32::from(maker.subnet().unwrap().network()) + 1).into();
            let gateway: Ipv4Addr = gateway;
            run("ip", &["route", "add", "127.0.0.0/8", "via", &gateway.to_string(), "dev", "eth0", "onlink"]);
        });
        call_in_vain(&bridged, Tcp, LOOPBACK, 8_000);
    });
}

#[test]
fn a_program_without_rights_has_every_port_and_may_ping() {
    alone!(|| {
        within(&isolated().unwrap(), || {
            // The whole process, which ends with this test.
            let nobody = Uid::from_raw(65_534);
            setresuid(nobody, nobody, nobody).unwrap();
            TcpListener::bind((LOOPBACK, 80)).unwrap();
            socket(AddressFamily::Inet, SockType::Datagram, SockFlag::empty(), SockProtocol::Icmp).unwrap();
            assert!(isolated().unwrap_err().to_string().contains("run it as root"));
        });
    });
}

#[test]
fn link_local_addresses_answer_for_names_alone_unless_allowed() {
    alone!(|| {
        let other = machine(1);
        let service = Ipv4Addr::new(169, 254, 7, 7);
        within(&other, || {
            run("ip", &["address", "add", "169.254.7.7/32", "dev", "eth0"]);
            // It answers from there, too.
            run("ip", &["route", "replace", "10.9.1.0/24", "dev", "eth0", "src", "169.254.7.7"]);
        });
        run("ip", &["route", "add", "169.254.7.7", "via", "10.9.1.2"]);
        for port in [tcp(1, 80), tcp(1, 53), udp(1, 53)] {
            serve(&other, port, "cloud");
        }
        for link_local in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let options = options(&directory);
            options.link_local.set(link_local.then(|| service.into()).as_slice());
            let maker = Maker::open(options).unwrap();
            let one = maker.make(1, &[]).unwrap().namespace;
            assert_eq!(call(&one, Udp, service, 53), "cloud 10.9.1.1");
            assert_eq!(call(&one, Tcp, service, 53), "cloud 10.9.1.1");
            if link_local {
                assert_eq!(call(&one, Tcp, service, 80), "cloud 10.9.1.1");
            } else {
                call_in_vain(&one, Tcp, service, 80);
            }
            maker.release(1).unwrap();
            maker.close().unwrap();
        }
    });
}

#[test]
fn the_node_does_not_become_a_router() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let (left, right) = (machine(1), machine(2));
        serve(&right, tcp(1, 80), "right");
        call_in_vain(&left, Tcp, [10, 9, 2, 2], 80);
        let maker = Maker::open(options(&directory)).unwrap();
        let one = container(&maker, 1, &[tcp(31_001, 80)], "one");
        assert_eq!(call(&one.namespace, Tcp, [10, 9, 2, 2], 80), "right 10.9.2.1");
        assert_eq!(call(&left, Tcp, [10, 9, 1, 1], 31_001), "one 10.9.1.2");
        call_in_vain(&left, Tcp, [10, 9, 2, 2], 80);

        // For IPv6 it may have been one before.
        for (n, machine) in [(1, &left), (2, &right)] {
            let own = format!("fd00:0:0:{n}::1");
            run("ip", &["address", "add", &format!("{own}/64"), "dev", &format!("lan{n}"), "nodad"]);
            within(machine, || {
                sysctl::write_ipv6("conf/eth0/disable_ipv6", "0").unwrap();
                run("ip", &["address", "add", &format!("fd00:0:0:{n}::2/64"), "dev", "eth0", "nodad"]);
                run("ip", &["route", "add", "default", "via", &own]);
            });
        }
        sysctl::write_ipv6("conf/all/forwarding", "1").unwrap();
        let _listener = within(&right, || TcpListener::bind("[::]:81").unwrap());
        within(&left, || TcpStream::connect("[fd00:0:0:2::2]:81").unwrap());

        // The operator makes it one.
        sysctl::write_ipv4("ip_forward", "1").unwrap();
        maker.refresh().unwrap();
        assert_eq!(call(&left, Tcp, [10, 9, 2, 2], 80), "right 10.9.1.2");
        maker.release(1).unwrap();
        maker.close().unwrap();
        assert_eq!(call(&left, Tcp, [10, 9, 2, 2], 80), "right 10.9.1.2");
    });
}

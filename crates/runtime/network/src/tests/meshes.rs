//! Two nodes with WireGuard. The virtual machine runs this with the kernel's.

use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use ipnet::Ipv4Net;

use super::world::{alone, answers, call, call_in_vain, machine, node, options, serve, tcp, within};
use crate::overlay::{
    Encryption, KeyPair, Mesh, NamedNetwork, Peer, Plan, Reach, check_wireguard, probe_mesh,
};
use crate::{Maker, Protocol};

const PORTS: [u16; 2] = [4_793, 4_794];

fn peer(n: u8) -> Peer {
    let blocks = vec![Ipv4Net::new_assert([10, 64, n, 0].into(), 24)];
    Peer { address: [10, 9, 1, n].into(), inner: [240, 128, 0, n + 1].into(), mtu: 1_500, blocks }
}

/// The plan of node 1 or 2, with the meshes on these ports. The first one sends.
fn plan(n: u8, ports: &[u16]) -> Plan {
    let key = |node: u8, port: u16| {
        // The key names the link, whose socket other runs of this test see.
        let mut private = [node + 8 * (port % 2) as u8; 32];
        private[4..8].copy_from_slice(&std::process::id().to_le_bytes());
        KeyPair::new(private)
    };
    let mesh = |&port: &u16| Mesh { port, key: key(n, port), peers: [(0, key(3 - n, port).public)].into() };
    let subnet = Ipv4Net::new_assert([10, 64, 0, 0].into(), 18);
    Plan {
        networks: vec![NamedNetwork {
            id: 1,
            subnet,
            internal: false,
            allow: Vec::new(),
            edge_ports: [].into(),
        }],
        address: Some(peer(n).address),
        own: Some(peer(n)),
        peers: [(0, peer(3 - n))].into(),
        port: 4_789,
        encryption: Encryption {
            meshes: ports.iter().map(mesh).collect(),
            sending: Some(ports[0]),
            refuses_cleartext: true,
            exceptions: [].into(),
        },
        ..Plan::default()
    }
}

struct Node {
    namespace: OwnedFd,
    maker: Maker,
    _directory: tempfile::TempDir,
}

impl Node {
    fn new(namespace: OwnedFd) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let maker = within(&namespace, || Maker::open(options(&directory)).unwrap());
        Self { namespace, maker, _directory: directory }
    }

    fn apply(&self, plan: &Plan) {
        assert_eq!(within(&self.namespace, || self.maker.apply(plan).unwrap()).mesh_failure, None);
    }
}

/// `wireguard-go` would outlive the test.
impl Drop for Node {
    fn drop(&mut self) {
        within(&self.namespace, || {
            self.maker.list().into_iter().for_each(|key| drop(self.maker.release(key)));
            drop(self.maker.close());
        });
    }
}

#[test]
fn keys_are_replaced_and_only_known_peers_and_blocks_pass() {
    alone!(|| {
        if let Err(why) = check_wireguard() {
            return eprintln!("SKIPPED: {why}");
        }
        let ([old, new], nodes) = (PORTS, [Node::new(node()), Node::new(machine(1))]);
        let [client, server] = [1, 2].map(|n| {
            let node = &nodes[usize::from(n - 1)];
            node.apply(&plan(n, &[old]));
            within(&node.namespace, || node.maker.make_at(Ipv4Addr::new(10, 64, n, 5), 1, &[], None).unwrap())
        });
        serve(&server.namespace, tcp(0, 80), "server");
        let is_served =
            || assert_eq!(call(&client.namespace, Protocol::Tcp, server.address, 80), "server 10.64.1.5");
        let until = |holds: &dyn Fn() -> bool| assert!((0..200).any(|_| holds()));
        until(&|| answers(&client.namespace, server.address, 80));

        nodes[0].apply(&plan(1, &[old, new]));
        let reach = || probe_mesh(new, peer(1).inner, &[peer(2)], 1_440).unwrap();
        assert_eq!(reach(), [Reach::OnlyOutside]);
        nodes[1].apply(&plan(2, &[old, new]));
        until(&|| reach() == [Reach::All]);
        for (n, ports) in [(1, &[new, old][..]), (2, &[new, old]), (1, &[new]), (2, &[new])] {
            nodes[usize::from(n - 1)].apply(&plan(n, ports));
            is_served();
        }

        let (mut without_block, mut without_key) = (plan(2, &[new]), plan(2, &[new]));
        without_block.peers.values_mut().for_each(|peer| peer.blocks.clear());
        without_key.encryption.meshes[0].peers.clear();
        nodes[1].apply(&without_block);
        call_in_vain(&client.namespace, Protocol::Tcp, server.address, 80);
        nodes[1].apply(&plan(2, &[new]));
        is_served();
        nodes[1].apply(&without_key);
        call_in_vain(&client.namespace, Protocol::Tcp, server.address, 80);
    });
}

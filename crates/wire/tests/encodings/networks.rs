//! Named networks in requests, the log and snapshots.

use proffer_types::call::Call;
use proffer_types::command::{Command, Entry};
use proffer_types::level::KNOWN;
use proffer_types::network::{
    Driver, Lease, NamedNetwork, NetworkOrder, Overlay, Peer, PortRange, Rule, Settings,
};
use proffer_types::snapshot::Segment;
use proffer_types::{AgentId, Caller, ClusterTime, Role};
use proffer_wire::admin::v1 as pb;
use proffer_wire::{from_proto, message, to_proto};

fn admin_call() -> Option<pb::AdminCall> {
    Some(pb::AdminCall { request_id: vec![1; 16].into(), cluster_time_ms: 1 })
}

fn shop() -> pb::CreateNetworkRequest {
    let (name, roles, subnet) = ("shop".into(), vec!["eng".into()], "10.64.0.0/16".into());
    message!(pb::CreateNetworkRequest { call: admin_call(), name, roles, subnet, block: 24, internal: true })
}

#[test]
fn orders_and_networks_round_trip() {
    let Ok(Call::ChangeNetwork { call, order: NetworkOrder::Create { definition, .. } }) =
        from_proto::create_network(shop())
    else {
        panic!("refused")
    };
    let (subnet, ports) = (definition.subnet.unwrap(), PortRange::parse_list("80,53-54/udp").unwrap());
    for order in [
        NetworkOrder::Create {
            definition,
            settings: Settings { pool: Some(subnet), per_team: 3, port: 9 },
            by_team: true,
        },
        NetworkOrder::Allow { network: 4, from: Peer::Network(5), ports: ports.clone() },
        NetworkOrder::Deny { network: 4, from: Peer::Nodes, ports: Vec::new() },
        NetworkOrder::Remove(4),
    ] {
        let command = Command::ChangeNetwork { call, order };
        let entry = Entry { term: 1, time: ClusterTime(2), wall_ms: 3, caller: Caller::master(), command };
        assert_eq!(from_proto::entry(&to_proto::entry(&entry, KNOWN)), Ok(entry));
    }
    let allow =
        vec![Rule { from: Peer::Nodes, ports: None }, Rule { from: Peer::Network(5), ports: Some(ports[1]) }];
    let leases =
        [(subnet.network(), Lease { agent: AgentId(7), last: [10, 64, 0, 9].into() })].into_iter().collect();
    let overlay = Overlay { subnet, block: 24, internal: true, port: 9, allow, leases };
    let network =
        |(id, driver)| NamedNetwork { id, name: format!("n{id}"), roles: vec![Role::star()], driver };
    let segment = Segment::Networks(
        [(4, Driver::Overlay(overlay)), (5, Driver::Cni("site".into()))].map(network).into(),
    );
    assert_eq!(from_proto::segment(&to_proto::segment(&segment, KNOWN)), Ok(segment));
}

#[test]
fn invalid_requests_are_refused_with_their_field() {
    let long = "n".repeat(64);
    let names = ["", "host", "Shop", "a.b", "a_b", "-a", "a\n", &long];
    let names =
        names.map(|name| (message!(pb::CreateNetworkRequest { name: name.into(), ..shop() }), "name"));
    let subnets = [
        "10.64.0.0",
        "10.64.0.1/16",
        "10.0.0.0/7",
        "10.0.0.0/31",
        "127.0.0.0/16",
        "240.0.0.0/16",
        "fd00::/64",
    ];
    let subnets = subnets
        .map(|subnet| (message!(pb::CreateNetworkRequest { subnet: subnet.into(), ..shop() }), "subnet"));
    let roles = [vec![], vec!["a//b".into()], vec!["a".into(); 17]];
    let roles = roles.map(|roles| (message!(pb::CreateNetworkRequest { roles, ..shop() }), "roles"));
    let cni = (message!(pb::CreateNetworkRequest { cni_config: "site".into(), ..shop() }), "subnet");
    for (request, field) in names.into_iter().chain(subnets).chain(roles).chain([cni]) {
        let refusal = from_proto::create_network(request.clone()).expect_err(field).to_string();
        assert!(refusal.starts_with(field), "{request:?}: {refusal}");
    }
    let sources = ["", "shop", "network:"].map(|from| (from, "80", "from"));
    let ports = ["0", "65536", "90-80", "80/sctp", "http"].map(|ports| ("nodes", ports, "ports"));
    for (from, ports, field) in sources.into_iter().chain(ports) {
        let request = message!(pb::AllowNetworkRequest {
            call: admin_call(),
            name: "shop".into(),
            from: from.into(),
            ports: ports.into(),
        });
        let refusal = from_proto::allow_network(request).expect_err(ports).to_string();
        assert!(refusal.starts_with(field), "{from} {ports}: {refusal}");
    }
}

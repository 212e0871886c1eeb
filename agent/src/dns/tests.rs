//! All servers here are the test's own, on the loopback.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_server::proto::op::{Message, Query, ResponseCode};
use hickory_server::proto::rr::{Name, RData, Record as Rr, RecordType};
use proffer_types::discovery::{
    Member, NamedPort, Preference, Protocol, Record, TaskRecord, Vip, names_of_path,
};
use proffer_types::network::{NetworkRecord, Peer, PortRange, Rule};
use proffer_types::{AgentId, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use crate::dns::zone::Answer;
use crate::dns::*;

fn ip(n: u64) -> IpAddr {
    Ipv4Addr::from_bits(0x0a00_0000 + u32::try_from(n).unwrap()).into()
}

/// An instance of the app at `path` on agent `n`, with the ports `http` and `stats`.
fn task(path: &str, role: &str, n: u64, good: bool) -> Record {
    let vips = vec![Vip::parse(&format!("{path}:80")).unwrap()];
    let http = NamedPort { name: "http".into(), protocol: Protocol::Tcp, vips };
    let stats = NamedPort { name: "stats".into(), protocol: Protocol::Udp, vips: Vec::new() };
    Record::Task(TaskRecord {
        framework: "marathon".into(),
        role: Role::new(role).unwrap(),
        agent: AgentId(n),
        address: ip(n),
        preference: if good { Preference::Good } else { Preference::Failing },
        names: names_of_path(path),
        ports: vec![(31_001, http), (31_000, stats)],
        member: None,
    })
}

fn zone() -> Zone {
    let mut zone = Zone::default();
    zone.leader = vec![(ip(8), 5050).into()];
    zone.masters = vec![(ip(7), 5050).into(), (ip(8), 5050).into()];
    zone.put(1, Record::Agent { hostname: "Agent-1".into(), address: ip(1) });
    zone.put(2, Record::Agent { hostname: "n2.example".into(), address: ip(2) });
    zone.put(0x10, task("/shop/web", "eng", 1, true));
    zone.put(0x11, task("/shop/web", "eng", 2, false));
    zone
}

/// The answer as text: addresses, `TARGET=ADDRESS:PORT`, or why there is none.
fn ask(zone: &Zone, name: &str) -> String {
    match zone.lookup(&name.split('.').collect::<Vec<_>>(), Addresses::BRIDGE) {
        Answer::Addresses(found) => found.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" "),
        Answer::Services(found) => {
            found.iter().map(|s| format!("{}={}", s.target, s.at)).collect::<Vec<_>>().join(" ")
        }
        other => format!("{other:?}"),
    }
}

fn backends(zone: &Zone, name: &str, port: u16) -> Vec<SocketAddr> {
    let vip = ask(zone, &format!("{name}.marathon.l4lb.thisdcos.directory"));
    zone.backends(ip(99), Addresses::slot(vip.parse().unwrap()).unwrap(), port)
}

#[test]
fn names_resolve() {
    let zone = zone();
    for (name, wanted) in [
        ("web-shop.marathon.mesos", "10.0.0.1"),
        ("web.shop.marathon.mesos", "10.0.0.1"),
        ("web-shop.marathon.slave.mesos", "10.0.0.1"),
        ("web-shop.marathon.autoip.dcos.thisdcos.directory", "10.0.0.1"),
        ("web-shop-11-s2.marathon.mesos", "10.0.0.2"),
        ("_web-shop._tcp.marathon.mesos", "web-shop-10-s1.marathon.mesos=10.0.0.1:31001"),
        ("_http._web.shop._tcp.marathon.mesos", "web-shop-10-s1.marathon.mesos=10.0.0.1:31001"),
        ("_stats._web-shop._udp.marathon.slave.mesos", "web-shop-10-s1.marathon.mesos=10.0.0.1:31000"),
        ("_stats._web-shop._tcp.marathon.mesos", "Missing"),
        ("leader.mesos", "10.0.0.8"),
        ("marathon.mesos", "10.0.0.8"),
        ("_framework._tcp.marathon.mesos", "leader.mesos=10.0.0.8:5050"),
        ("master.mesos", "10.0.0.7 10.0.0.8"),
        ("_master._tcp.mesos", "m0.master.mesos=10.0.0.7:5050 m1.master.mesos=10.0.0.8:5050"),
        ("m1.master.mesos", "10.0.0.8"),
        ("slave.mesos", "10.0.0.1 10.0.0.2"),
        ("agent-1", "10.0.0.1"),
        ("n2.example", "Foreign"),
        ("mesos.example", "Foreign"),
        ("shop.marathon.mesos", ""),
        ("_tcp.marathon.mesos", ""),
        ("marathon.l4lb.thisdcos.directory", ""),
        ("sho.marathon.mesos", "Missing"),
        ("spark.mesos", "Missing"),
        ("web-shop.spark.mesos", "Missing"),
        ("x.thisdcos.directory", "Missing"),
    ] {
        assert_eq!(ask(&zone, name), wanted, "{name}");
    }
}

/// The network `netN`, with the id `100 + N` and the subnet 10.N.0.0/16. Its task `/netN/db` listens on port 5432 of 10.N.0.2.
fn put_network(zone: &mut Zone, n: u8, internal: bool, allow: Vec<Rule>) {
    let (id, name, subnet) =
        (100 + u64::from(n), format!("net{n}"), format!("10.{n}.0.0/16").parse().unwrap());
    let Record::Task(mut task) = task(&format!("/{name}/db"), "eng", 1, true) else { unreachable!() };
    let ports = std::mem::take(&mut task.ports).into_iter().map(|(_, named)| (5432, named)).take(1).collect();
    task.member = Some(Member {
        network: id,
        address: [10, n, 0, 2].into(),
        aliases: vec!["my_db".into()],
        ports,
        stable_names: Vec::new(),
        edge_ports: Vec::new(),
        options: None,
    });
    zone.put(id, Record::Network(NetworkRecord { name, subnet, internal, port: 4789, allow }));
    zone.put(id + 100, Record::Task(task));
}

#[test]
fn aliases_resolve_only_in_their_network() {
    let mut zone = zone();
    put_network(&mut zone, 1, false, Vec::new());
    put_network(&mut zone, 2, true, Vec::new());
    for (client, name, wanted) in [
        (1, "my_db", "Addresses([10.1.0.2])"),
        (2, "my_db", "Addresses([10.2.0.2])"),
        (0, "my_db", "Foreign"),
        (1, "my_db.net1.internal", "Addresses([10.1.0.2])"),
        (1, "other.net1.internal", "Missing"),
        (1, "my_db.net2.internal", "Foreign"),
        (1, "example.com", "Foreign"),
        (2, "example.com", "Missing"),
        (0, "db.net1.marathon.containerip.dcos.thisdcos.directory", "Addresses([10.1.0.2])"),
        (0, "db.net1.marathon.agentip.dcos.thisdcos.directory", "Addresses([10.0.0.1])"),
    ] {
        let answer = zone.lookup_for(
            [10, client, 0, 9].into(),
            &name.split('.').collect::<Vec<_>>(),
            Addresses::BRIDGE,
        );
        assert_eq!(format!("{answer:?}"), wanted, "{name} from network {client}");
    }
}

#[test]
fn a_vip_leads_only_where_its_client_may_connect() {
    let mut zone = zone();
    put_network(&mut zone, 2, true, Vec::new());
    let reached = |zone: &Zone, name: &str| {
        let vip = ask(zone, &format!("{name}.marathon.l4lb.thisdcos.directory"));
        let slot = Addresses::slot(vip.parse().unwrap()).unwrap();
        [0, 1, 2].map(|client| !zone.backends([10, client, 0, 9].into(), slot, 80).is_empty())
    };
    let rule = |from, ports| vec![Rule { from, ports: PortRange::parse_list(ports).unwrap().pop() }];
    for (allow, wanted) in [
        (Vec::new(), [false, true, false]),
        (rule(Peer::Nodes, "5432"), [true, true, false]),
        (rule(Peer::Network(102), "5000-6000"), [false, true, true]),
        (rule(Peer::Network(102), "80"), [false, true, false]),
        (rule(Peer::Network(102), "5432/udp"), [false, true, false]),
    ] {
        put_network(&mut zone, 1, false, allow);
        assert_eq!(reached(&zone, "net1db"), wanted);
    }
    assert_eq!(reached(&zone, "shopweb"), [true, true, false]);
}

#[test]
fn all_running_tasks_are_listed_if_none_is_good() {
    let mut zone = zone();
    assert_eq!(backends(&zone, "shopweb", 80), [(ip(1), 31_001).into()]);
    assert_eq!(backends(&zone, "shopweb", 81), []);
    zone.put(0x10, task("/shop/web", "eng", 1, false));
    assert_eq!(ask(&zone, "web-shop.marathon.mesos"), "10.0.0.1 10.0.0.2");
    assert_eq!(backends(&zone, "shopweb", 80).len(), 2);
    zone.remove(0x10);
    zone.remove(0x11);
    assert_eq!(ask(&zone, "shop.marathon.mesos"), "Missing");
}

#[test]
fn roles_never_share_a_name_or_a_vip() {
    let mut zone = zone();
    zone.put(0x10, task("/shop/web", "eng", 1, false));
    for (id, path) in [(0x20, "/web-shop"), (0x21, "/shopweb"), (3, "/web-shop-10-s1")] {
        zone.put(id, task(path, "ads", 9, true));
    }
    assert_eq!(ask(&zone, "web-shop.marathon.mesos"), "10.0.0.1 10.0.0.2");
    assert!(!ask(&zone, "_web-shop._tcp.marathon.mesos").contains("10.0.0.9"));
    assert_eq!(ask(&zone, "web-shop-10-s1.marathon.mesos"), "10.0.0.1");
    assert!(backends(&zone, "shopweb", 80).iter().all(|backend| backend.ip() != ip(9)));
}

#[test]
fn vips_have_distinct_and_stable_addresses() {
    let mut zone = Zone::default();
    let all = |zone: &Zone| -> Vec<String> {
        (1..=1_000).map(|n| ask(zone, &format!("app{n}.marathon.l4lb.thisdcos.directory"))).collect()
    };
    (1..=1_000).for_each(|n| zone.put(n, task(&format!("/app{n}"), "eng", 1, true)));
    let before = all(&zone);
    assert_eq!(before.iter().collect::<std::collections::BTreeSet<_>>().len(), 1_000);
    zone.clear();
    (1..=1_000).rev().for_each(|n| zone.put(n, task(&format!("/app{n}"), "eng", 1, true)));
    assert_eq!(all(&zone), before);
}

#[test]
fn resolv_conf_is_read_and_rewritten() {
    let node = "# by DHCP\r\nsearch a.example\r\nnameserver\t192.0.2.1 # first\nnameserver fe80::1%2\noptions ndots:2";
    assert_eq!(name_servers(node), ["192.0.2.1:53", "[fe80::1%2]:53"].map(|text| text.parse().unwrap()));
    let own = with_name_server(node, Addresses::BRIDGE.server());
    assert_eq!(own, "nameserver 240.64.0.53\nsearch a.example\noptions ndots:2\n");
}

async fn sockets() -> (UdpSocket, TcpListener, SocketAddr) {
    loop {
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let at = udp.local_addr().unwrap();
        if let Ok(tcp) = TcpListener::bind(at).await {
            return (udp, tcp, at);
        }
    }
}

async fn start(zone: Zone) -> (SocketAddr, Shared) {
    let ((udp, tcp, at), state) = (sockets().await, Shared::default());
    state.write().zone = zone;
    tokio::spawn(serve_dns(udp, tcp, Addresses::around([127, 64, 0, 53].into()), state.clone()));
    (at, state)
}

async fn query(server: SocketAddr, name: &str, kind: RecordType, tcp: bool) -> Message {
    let mut request = Message::query();
    request.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    let bytes = request.to_vec().unwrap();
    let exchange = async {
        if tcp {
            let mut stream = TcpStream::connect(server).await.unwrap();
            stream.write_u16(bytes.len().try_into().unwrap()).await.unwrap();
            stream.write_all(&bytes).await.unwrap();
            let mut response = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut response).await.unwrap();
            return response;
        }
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.send_to(&bytes, server).await.unwrap();
        let mut response = Vec::with_capacity(1 << 16);
        socket.recv_buf(&mut response).await.unwrap();
        assert!(response.len() <= 512);
        response
    };
    let response = tokio::time::timeout(Duration::from_secs(30), exchange).await.expect("a response");
    let response = Message::from_vec(&response).unwrap();
    assert_eq!(response.metadata.id, request.metadata.id);
    response
}

#[tokio::test]
async fn responses_follow_the_protocol() {
    let mut zone = zone();
    (100..400).for_each(|n| zone.put(n, task("/big", "eng", n, true)));
    let (server, _) = start(zone).await;
    let garbage = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    garbage.send_to(&[0x7f; 40], server).await.unwrap();

    let found = query(server, "Web-Shop.MARATHON.mesos.", RecordType::A, false).await;
    assert_eq!(
        (found.answers.len(), found.answers[0].ttl, &found.answers[0].data),
        (1, 1, &RData::from(ip(1)))
    );
    for (name, code) in [
        ("web-shop.marathon.mesos.", ResponseCode::NoError),
        ("db.marathon.mesos.", ResponseCode::NXDomain),
        (r"web\.shop.marathon.mesos.", ResponseCode::NXDomain),
    ] {
        let empty = query(server, name, RecordType::AAAA, false).await;
        assert_eq!((empty.metadata.response_code, empty.answers.len()), (code, 0), "{name}");
        assert_eq!(empty.authorities[0].record_type(), RecordType::SOA);
    }

    assert!(query(server, "_big._tcp.marathon.mesos.", RecordType::SRV, false).await.metadata.truncation);
    let whole = query(server, "_big._tcp.marathon.mesos.", RecordType::SRV, true).await;
    assert_eq!((whole.metadata.truncation, whole.answers.len(), whole.additionals.len()), (false, 256, 256));
    let RData::SRV(first) = &whole.answers[0].data else { panic!("an SRV record") };
    assert_eq!((first.port, &first.target), (31_001, &whole.additionals[0].name));
    let again = query(server, "_big._tcp.marathon.mesos.", RecordType::SRV, true).await;
    assert_ne!(again.answers, whole.answers, "the order is random");
}

/// A DNS server over UDP that responds to every query with `code`, after a response to another query.
async fn upstream(code: ResponseCode) -> SocketAddr {
    let (socket, _, at) = sockets().await;
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            for (offset, address) in [(1, ip(66)), (0, ip(99))] {
                let mut response = Message::from_vec(&buffer[..length]).unwrap().into_response();
                response.metadata.id = response.metadata.id.wrapping_add(offset);
                response.metadata.response_code = code;
                response.add_answer(Rr::from_rdata(response.queries[0].name.clone(), 300, address.into()));
                socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
            }
        }
    });
    at
}

#[tokio::test]
async fn other_names_are_forwarded_to_a_server_that_works() {
    let (server, state) = start(zone()).await;
    let (_silent, _listener, silent) = sockets().await;
    let (refusing, working) = (upstream(ResponseCode::Refused).await, upstream(ResponseCode::NoError).await);
    state.write().upstreams = vec![server, silent, refusing, working];
    let found = query(server, "www.example.", RecordType::A, false).await;
    assert_eq!((found.metadata.response_code, found.answers[0].ttl), (ResponseCode::NoError, 300));
    assert_eq!(found.answers[0].data, RData::from(ip(99)));
    let own = query(server, "db.marathon.mesos.", RecordType::A, false).await;
    assert_eq!(own.metadata.response_code, ResponseCode::NXDomain);

    // Over TCP, to a server that knows the host.
    let (front, state) = start(Zone::default()).await;
    state.write().upstreams = vec![server];
    assert_eq!(query(front, "agent-1.", RecordType::A, true).await.answers[0].data, RData::from(ip(1)));
}

/// A DNS server that counts its queries. `respond` gives the delay in milliseconds and the code for a name. With
/// `NoError` the response has `address`.
async fn scripted(
    address: IpAddr,
    respond: fn(&str) -> (u64, ResponseCode),
) -> (SocketAddr, Arc<AtomicUsize>) {
    let (socket, _, at) = sockets().await;
    let (socket, queries) = (Arc::new(socket), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&queries);
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            counted.fetch_add(1, Ordering::Relaxed);
            let mut response = Message::from_vec(&buffer[..length]).unwrap().into_response();
            let (name, socket) = (response.queries[0].name.clone(), Arc::clone(&socket));
            let (delay_ms, code) = respond(&name.to_ascii());
            response.metadata.response_code = code;
            response
                .answers
                .extend((code == ResponseCode::NoError).then(|| Rr::from_rdata(name, 5, address.into())));
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
            });
        }
    });
    (at, queries)
}

#[tokio::test]
async fn the_first_server_stays_first_after_a_failed_or_slow_lookup() {
    let (inside, _) = scripted(ip(1), |name| match name {
        "broken." => (0, ResponseCode::ServFail),
        "slow." | "slow.corp." => (1_000, ResponseCode::NoError),
        _ => (0, ResponseCode::NoError),
    })
    .await;
    let (outside, _) = scripted(ip(2), |name| {
        (0, if name.ends_with("corp.") { ResponseCode::NXDomain } else { ResponseCode::NoError })
    })
    .await;
    let (server, state) = start(Zone::default()).await;
    state.write().upstreams = vec![inside, outside];
    let found = async |name| query(server, name, RecordType::A, false).await.answers.pop().map(|it| it.data);
    assert_eq!(found("broken.").await, Some(ip(2).into()));
    assert_eq!(found("db.corp.").await, Some(ip(1).into()));
    assert!(found("slow.").await.is_some());
    assert_eq!(found("slow.corp.").await, Some(ip(1).into()));
}

#[tokio::test]
async fn identical_queries_in_flight_are_sent_once() {
    let (upstream, queries) = scripted(ip(1), |_| (0, ResponseCode::NoError)).await;
    let (forwarder, mut clients) = (forward::Forwarder::default(), tokio::task::JoinSet::new());
    // The runtime has one thread, so all of them start before the first query is sent.
    for id in 0..300 {
        let (forwarder, mut request) = (forwarder.clone(), Message::query());
        request.metadata.id = id;
        request.add_query(Query::query(Name::from_ascii("db.corp.").unwrap(), RecordType::A));
        clients.spawn(async move {
            let response =
                forwarder.ask(&request.to_vec().unwrap(), &request.queries[0], false, vec![upstream]).await;
            assert_eq!(response.map(|it| (it.metadata.id, it.answers.len())), Some((id, 1)));
        });
    }
    clients.join_all().await;
    assert_eq!(queries.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_forwarding_loop_ends() {
    let ((one, first), (other, second)) = (start(Zone::default()).await, start(Zone::default()).await);
    first.write().upstreams = vec![other];
    second.write().upstreams = vec![one];
    let response = query(one, "www.example.", RecordType::A, false).await;
    assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn the_proxy_tries_another_backend_and_resets_if_there_is_none() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let ((_, backend, open), (_, front, at)) = (sockets().await, sockets().await);
    tokio::spawn(async move {
        let (mut stream, _) = backend.accept().await.unwrap();
        let mut request = Vec::new();
        stream.read_to_end(&mut request).await.unwrap();
        stream.write_all(&request.to_ascii_uppercase()).await.unwrap();
    });
    let closed_at = closed.local_addr().unwrap();
    for (backends, wanted) in [(vec![closed_at, open], Some("PING")), (vec![closed_at], None)] {
        let mut client = TcpStream::connect(at).await.unwrap();
        if wanted.is_some() {
            client.write_all(b"ping").await.unwrap();
            client.shutdown().await.unwrap();
        }
        let accepted = front.accept().await.unwrap().0;
        tokio::spawn(async move {
            proxy::relay(accepted, ip(99), backends, &Shared::default(), |_| std::future::pending()).await
        });
        let mut response = String::new();
        let read = client.read_to_string(&mut response).await;
        assert_eq!(read.ok().map(|_| response.as_str()), wanted);
    }
}

#[tokio::test]
async fn an_unresponsive_backend_is_tried_last_until_it_responds() {
    let listen = || {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket.listen(0).unwrap()
    };
    let (front, silent, good, state) = (listen(), listen(), listen(), Shared::default());
    let backends = [&silent, &good].map(|it| it.local_addr().unwrap());
    // With a full backlog the kernel ignores further connections.
    let _waiting = TcpStream::connect(backends[0]).await.unwrap();
    for list in [backends.to_vec(), [&[backends[0]; 5][..], &backends].concat()] {
        let _client = TcpStream::connect(front.local_addr().unwrap()).await.unwrap();
        let accepted = front.accept().await.unwrap().0;
        tokio::select! {
            () = proxy::relay(accepted, ip(99), list, &state, |_| std::future::pending()) => panic!("no backend"),
            _ = good.accept() => {}
        }
    }
    while !state.read().unresponsive.is_empty() {
        _ = tokio::time::timeout(std::time::Duration::from_millis(50), silent.accept()).await;
    }
}

#[test]
fn a_silent_task_comes_after_good_ones_and_before_failing_ones() {
    let mut zone = Zone::default();
    for (n, preference) in [(1, Preference::Failing), (2, Preference::Silent), (3, Preference::Good)] {
        let Record::Task(task) = task("/db", "eng", n, true) else { unreachable!() };
        zone.put(n, Record::Task(TaskRecord { preference, ..task }));
        assert_eq!(
            format!("{:?}", zone.lookup(&["db", "marathon", "mesos"], Addresses::BRIDGE)),
            format!("Addresses([{}])", ip(n))
        );
    }
}

#[test]
fn a_backend_is_lost_with_its_node_although_its_task_has_left_the_table() {
    let (mut zone, address) = (Zone::default(), Ipv4Addr::new(10, 0, 0, 1));
    let blocks = vec!["10.1.0.0/28".parse().unwrap()];
    let node = proffer_types::network::TunnelRecord {
        agent: AgentId(1),
        address,
        inner: address,
        mtu: 1_500,
        blocks,
        keys: Default::default(),
        is_silent: false,
        needs_mesh: false,
    };
    zone.put(9, Record::Tunnel(node));
    let lost = |zone: &Zone| [[10, 0, 0, 1], [10, 1, 0, 2], [10, 1, 0, 18]].map(|it| zone.is_lost(it.into()));
    assert_eq!(lost(&zone), [false; 3]);
    zone.lost.insert(1);
    assert_eq!(lost(&zone), [true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_doubtful_answer_waits_for_the_next_table() {
    let shared = Shared::default();
    {
        let mut state = shared.write();
        put_network(&mut state.zone, 1, false, Vec::new());
        state.zone.lost.insert(1);
        state.doubtful = state.zone.lost_addresses();
        assert_eq!(state.doubtful, [ip(1), IpAddr::from([10, 1, 0, 2])].into());
    }
    let ask =
        || hold::answer(&shared, |zone| zone.lookup(&["db-net1", "marathon", "mesos"], Addresses::BRIDGE));
    assert_eq!(ask().await, Answer::Addresses(vec![ip(1)]), "no table has arrived");
    let replace = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        shared.write().zone.put(999, task("/net1/db", "eng", 2, true));
    };
    assert_eq!(tokio::join!(ask(), replace).0, Answer::Addresses(vec![ip(2)]));
}

#[tokio::test]
async fn only_responses_of_the_first_server_are_cached_and_only_for_its_clients() {
    let (first, asked) = scripted(ip(1), |name| {
        (0, if name == "broken." { ResponseCode::ServFail } else { ResponseCode::NoError })
    })
    .await;
    let (second, _) = scripted(ip(2), |_| (0, ResponseCode::NoError)).await;
    let (server, state) = start(Zone::default()).await;
    state.write().upstreams = vec![first, second];
    for name in ["db.corp.", "db.corp.", "broken.", "broken."] {
        assert_eq!(query(server, name, RecordType::A, false).await.answers.len(), 1);
    }
    assert_eq!(asked.load(Ordering::Relaxed), 3);
    state.write().upstreams = vec![second];
    assert_eq!(query(server, "db.corp.", RecordType::A, false).await.answers[0].data, ip(2).into());
}

//! The DNS server.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use hickory_server::net::runtime::Time;
use hickory_server::net::xfer::Protocol;
use hickory_server::proto::op::{Header, HeaderCounts, Message, Metadata, OpCode, Query, ResponseCode};
use hickory_server::proto::rr::rdata::{SOA, SRV};
use hickory_server::proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo, Server};
use hickory_server::zone_handler::MessageResponseBuilder;
use tokio::net::{TcpListener, UdpSocket};

use crate::dns::forward::Forwarder;
use crate::dns::zone::Answer;
use crate::dns::{Addresses, DNS_PORT, NETWORK_DOMAIN, Shared, hold, sample};

/// How long clients may cache a response, also a negative one (seconds).
const TTL: u32 = 1;
/// The most records in a response. With their targets' addresses, so many SRV records always fit into a message.
const RECORDS_MAX: usize = 256;
const TCP_IDLE: Duration = Duration::from_secs(10);
/// Responses that may wait for one TCP client.
const TCP_RESPONSES: usize = 64;

/// Serves `state` until a socket fails. Clients on the loopback reach VIPs in `addresses`; all others are in bridge networks.
///
/// # Errors
/// What the socket has failed with.
pub async fn serve_dns(
    udp: UdpSocket,
    tcp: TcpListener,
    addresses: Addresses,
    state: Shared,
) -> io::Result<()> {
    let own = udp.local_addr()?;
    let mut server = Server::new(Handler {
        own,
        addresses,
        state,
        forwarder: Forwarder::default(),
        chosen: Forwarder::default(),
    });
    server.register_socket(udp);
    server.register_listener(tcp, TCP_IDLE, TCP_RESPONSES);
    server.block_until_done().await.map_err(io::Error::other)
}

struct Handler {
    own: SocketAddr,
    addresses: Addresses,
    state: Shared,
    forwarder: Forwarder,
    /// For the servers that tasks have chosen, so that dead ones cannot use up the limits of the node's.
    chosen: Forwarder,
}

#[async_trait::async_trait]
impl RequestHandler for Handler {
    async fn handle_request<R: ResponseHandler, T: Time>(
        &self,
        request: &Request,
        mut out: R,
    ) -> ResponseInfo {
        let response = self.respond(request).await;
        // The encoder truncates at the size in the response's EDNS record, so that must be the client's.
        let edns = request.edns.as_ref().map(|_| {
            let mut edns = response.edns.clone().unwrap_or_default();
            edns.set_max_payload(request.max_payload());
            edns
        });
        let builder = MessageResponseBuilder::new(&request.queries, edns.as_ref());
        let Message { metadata, answers, authorities, additionals, .. } = &response;
        let sent = out.send_response(builder.build(*metadata, answers, authorities, [], additionals)).await;
        sent.unwrap_or_else(|_| Header { metadata: *metadata, counts: HeaderCounts::default() }.into())
    }
}

impl Handler {
    async fn respond(&self, request: &Request) -> Message {
        let mut response = Message::response(request.metadata.id, request.metadata.op_code);
        response.metadata = Metadata::response_from_request(&request.metadata);
        response.metadata.recursion_available = true;
        let failed = |mut response: Message, code| {
            response.metadata.response_code = code;
            response
        };
        let question = match request.queries.queries() {
            _ if request.metadata.op_code != OpCode::Query => return failed(response, ResponseCode::NotImp),
            [question] => question.original(),
            _ => return failed(response, ResponseCode::FormErr),
        };
        if matches!(question.query_type(), RecordType::AXFR | RecordType::IXFR) {
            return failed(response, ResponseCode::Refused);
        }
        let client = request.src();
        match self.lookup(question.name(), client).await {
            Answer::Foreign => {
                let (forwarder, mut servers) = self.upstreams(client.ip());
                servers.retain(|server| *server != self.own);
                let tcp = request.protocol() != Protocol::Udp;
                let forwarded = forwarder.ask(request.as_slice(), question, tcp, servers).await;
                forwarded.unwrap_or_else(|| failed(response, ResponseCode::ServFail))
            }
            _ if question.query_class() != DNSClass::IN => failed(response, ResponseCode::Refused),
            answer => {
                fill(&mut response, question, answer, client);
                response
            }
        }
    }

    fn upstreams(&self, client: IpAddr) -> (&Forwarder, Vec<SocketAddr>) {
        let state = self.state.read();
        let networks = &state.zone.networks;
        let Some(options) = networks.options(client).filter(|it| !it.dns_servers.is_empty()) else {
            return (&self.forwarder, state.upstreams.clone());
        };
        let servers =
            options.dns_servers.iter().map(|address| SocketAddr::new(address.to_canonical(), DNS_PORT));
        (&self.chosen, servers.filter(|server| networks.permit(client, *server)).collect())
    }

    async fn lookup(&self, name: &Name, client: SocketAddr) -> Answer {
        // A dot inside a label must not look like the end of one.
        let text = |label: &[u8]| String::from_utf8_lossy(label).to_ascii_lowercase().replace('.', " ");
        let labels: Vec<String> = name.iter().map(text).collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let addresses = if client.ip().is_loopback() { self.addresses } else { Addresses::BRIDGE };
        hold::answer(&self.state, |zone| zone.lookup_for(client.ip(), &labels, addresses)).await
    }
}

/// Puts the records of the requested type into an authoritative response.
fn fill(response: &mut Message, question: &Query, answer: Answer, client: SocketAddr) {
    let (name, wanted) = (question.name(), question.query_type());
    let is_wanted = |kind| wanted == kind || wanted == RecordType::ANY;
    let record = |name: &Name, data| Record::from_rdata(name.clone(), TTL, data);
    // To a bridge network, a loopback address would mean the container. Agents advertise one on a single machine.
    let gateway = std::cell::LazyCell::new(|| source_towards(client));
    let reachable = |address: IpAddr| match address.is_loopback() && !client.ip().is_loopback() {
        true => gateway.unwrap_or(address),
        false => address,
    };
    response.metadata.authoritative = true;
    match answer {
        Answer::Addresses(found) => {
            let distinct: BTreeSet<IpAddr> = found.into_iter().map(reachable).collect();
            let kind = |ip: &IpAddr| if ip.is_ipv4() { RecordType::A } else { RecordType::AAAA };
            let found = sample(distinct.into_iter().filter(|ip| is_wanted(kind(ip))).collect(), RECORDS_MAX);
            response.answers = found.into_iter().map(|ip| record(name, RData::from(ip))).collect();
        }
        Answer::Services(found) if is_wanted(RecordType::SRV) => {
            let mut glued = BTreeSet::new();
            for service in sample(found, RECORDS_MAX) {
                let target = absolute(&service.target);
                if glued.insert((service.target, service.at.ip())) {
                    response.additionals.push(record(&target, RData::from(reachable(service.at.ip()))));
                }
                response.answers.push(record(name, RData::SRV(SRV::new(0, 1, service.at.port(), target))));
            }
        }
        Answer::Services(_) => {}
        Answer::Missing | Answer::Foreign => response.metadata.response_code = ResponseCode::NXDomain,
    }
    if response.answers.is_empty() {
        // Without it a negative response cannot be cached (RFC 2308).
        let is_dcos = name.num_labels() > 1 && name.trim_to(1) == absolute("directory");
        let is_network = name.num_labels() > 1 && name.trim_to(1) == absolute(NETWORK_DOMAIN);
        let apex = name.trim_to(if is_dcos || is_network { 2 } else { 1 });
        let soa = SOA::new(absolute("leader.mesos"), absolute("root.leader.mesos"), 1, 60, 60, 86_400, TTL);
        let is_asked = wanted == RecordType::SOA && apex == *name;
        let section = if is_asked { &mut response.answers } else { &mut response.authorities };
        section.push(record(&apex, RData::SOA(soa)));
    }
}

fn absolute(name: &str) -> Name {
    Name::from_labels(name.split('.').map(str::as_bytes)).unwrap_or_else(|_| Name::root())
}

/// The node's address on the link to `client`. Connecting a UDP socket sends nothing.
fn source_towards(client: SocketAddr) -> Option<IpAddr> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(client).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

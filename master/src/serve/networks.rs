//! `CheckNetwork`: asks every agent of a network to send test packets to the others, and explains what was lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_types::event::{DataAction, Refused};
use proffer_types::network::{Peer, encryption};
use proffer_types::{Agent, Sight};
use proffer_wire::admin::v1 as pb;
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use proffer_wire::agent::v1::{ProbeNetwork, ProbeResults};
use proffer_wire::message;
use proffer_wire::status;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tonic::Status;

use super::relay::{self, Relay};
use crate::seen::Seen;

/// Agents that send at the same time.
const PARALLEL: usize = 64;
/// The most agents that are tested. The number of packets grows with its square.
const AGENTS_MAX: usize = 1_000;
const PROBLEMS_MAX: usize = 1_000;

pub(super) async fn check(
    relay: &Relay,
    sight: Sight,
    seen: &Seen,
    name: &str,
) -> Result<pb::CheckNetworkResponse, Status> {
    let network = seen.network(name).map_err(|refused| status::refused(&refused))?;
    let Some(overlay) = network.overlay() else {
        let reason =
            "only a network on the overlay can be checked: a CNI network's plugins choose its paths".into();
        return Err(status::refused(&Refused::NotNow { reason }));
    };
    // Traffic also comes from the agents of the sources that its rules name.
    let sources = overlay.allow.iter().filter_map(|rule| seen.source_overlay(rule));
    let leases = sources
        .chain([overlay])
        .flat_map(|it| it.leases.values())
        .filter_map(|lease| seen.agent(lease.agent));
    let for_nodes = overlay.allow.iter().any(|rule| rule.from == Peer::Nodes);
    let nodes = seen
        .agents()
        .filter(|it| for_nodes && it.info.features.contains(proffer_types::features::NAMED_NETWORKS));
    let agents: BTreeMap<u64, &Agent> = leases
        .chain(seen.edge_agents(network.id))
        .chain(nodes.take(AGENTS_MAX))
        .map(|agent| (agent.id.0, agent))
        .collect();
    let agents: BTreeMap<u64, &Agent> = agents.into_iter().take(AGENTS_MAX).collect();

    let mut response = message!(pb::CheckNetworkResponse { agents: agents.len() as u32 });
    let (turns, mut probes) = (Arc::new(Semaphore::new(PARALLEL)), JoinSet::new());
    let has_tunnel = |agent: &Agent| agent.info.address.is_some_and(|address| address.is_ipv4());
    let agent_ids: Vec<u64> =
        agents.values().filter(|agent| has_tunnel(agent)).map(|agent| agent.id.0).collect();
    let spans_machines = agents.values().filter_map(|it| it.info.address).any(|it| !it.is_loopback());
    for (&id, agent) in &agents {
        for chain in &agent.info.conditions.firewall_drops {
            let text = format!("{} and named networks; {}", chain.problem(), chain.remedy());
            response.problems.push(problem(agent, None, "firewall", text));
        }
        let loopback = agent.info.address.filter(|it| spans_machines && it.is_loopback()).map(|address| {
            format!(
                "it advertises the loopback address {address}, which other machines cannot reach: set `advertise` in its \
                 agent.toml, and restart the agent"
            )
        });
        if let Some(obstacle) = network.obstacle(&agent.info).or(loopback) {
            response.problems.push(problem(agent, None, "unusable", obstacle));
            continue;
        }
        let (relay, sight, turns, agent_ids) =
            (relay.clone(), sight.clone(), turns.clone(), agent_ids.clone());
        probes.spawn(async move {
            let _turn = turns.acquire().await;
            (id, probe(&relay, sight, id, agent_ids).await)
        });
    }
    // Traffic does not use the next generation yet, so the agents' own probes report on it.
    for it in seen.encryption_obstacles().iter().filter(|it| agents.contains_key(&it.agent.id.0)) {
        response.problems.push(problem(
            it.agent,
            it.peer,
            "encryption",
            format!("{}: {}", it.cause, it.remedy),
        ));
    }
    let port = encryption::port(overlay.port, seen.encryption().sending());
    let probed = BTreeMap::from_iter(probes.join_all().await);
    // An agent that is stopped, or cannot take part, has its own entry. Packets to it say nothing about the path.
    let mut tested = agents.clone();
    tested.retain(|id, _| probed.get(id).is_some_and(Result::is_ok));
    for (id, results) in probed {
        let from = agents[&id];
        match results {
            Err(status) => {
                response.problems.push(problem(from, None, "not_tested", status.message().to_owned()))
            }
            Ok(results) => {
                response.mtu = results.mtu;
                let room = PROBLEMS_MAX.saturating_sub(response.problems.len());
                response.problems.extend(explain(from, &results, &tested, port).take(room));
            }
        }
    }
    response.problems.truncate(PROBLEMS_MAX);
    Ok(response)
}

async fn probe(relay: &Relay, sight: Sight, agent: u64, agent_ids: Vec<u64>) -> Result<ProbeResults, Status> {
    let ask = Ask::ProbeNetwork(ProbeNetwork { agent_ids });
    let link = relay.open(sight, relay::agent(agent)?, DataAction::ProbeNetwork, ask).await?;
    relay::answer(
        link,
        |answer| if let Answer::ProbeNetwork(results) = answer { Some(results) } else { None },
    )
    .await
}

fn problem(from: &Agent, to: Option<&Agent>, kind: &str, message: String) -> pb::NetworkProblem {
    let to = to.map(|to| to.info.hostname.clone()).unwrap_or_default();
    message!(pb::NetworkProblem { from: from.info.hostname.clone(), to, kind: kind.into(), message })
}

fn explain<'a>(
    from: &'a Agent,
    results: &'a ProbeResults,
    agents: &'a BTreeMap<u64, &Agent>,
    port: u16,
) -> impl Iterator<Item = pb::NetworkProblem> + 'a {
    let text = |agent: &Agent| agent.info.address.map(|address| address.to_string()).unwrap_or_default();
    let kinds = [
        ("tunnel_blocked", &results.tunnel_blocked),
        ("packets_too_large", &results.packets_too_large),
        ("unreachable", &results.unreachable),
    ];
    let lost = kinds
        .into_iter()
        .flat_map(move |(kind, ids)| ids.iter().filter_map(move |id| Some((kind, *agents.get(id)?))));
    lost.map(move |(kind, to)| {
        let (one, other) = (text(from), text(to));
        let message = match kind {
            "tunnel_blocked" if [from, to].iter().any(|it| !it.info.conditions.firewall_drops.is_empty()) => format!(
                "{other} answers a ping, but not through the tunnel: change the firewall as listed here, and check again"
            ),
            "tunnel_blocked" => format!(
                "{other} answers a ping, but not through the tunnel: allow UDP port {port} between {one} and {other} in \
                 both directions, and ICMP on the links proffer-*"
            ),
            "packets_too_large" => format!(
                "small packets arrive, but not those of {} bytes: the path between {one} and {other} has a smaller MTU \
                 than their links. Lower the MTU of one of these links",
                results.mtu
            ),
            _ => format!(
                "{other} answers neither through the tunnel nor outside it: check the route from {one}, and that the agent \
                 advertises the right address. If the site blocks pings, also check UDP port {port}"
            ),
        };
        problem(from, Some(to), kind, message)
    })
}

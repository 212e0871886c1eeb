//! Finds the nodes that this one cannot reach. The masters may still reach them, or be out of reach themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_containerizer::overlay::respond;
use tokio::sync::{mpsc, watch};

use super::Installed;
use crate::discovery::Discovery;
use crate::make::News;

const PAUSE: Duration = Duration::from_secs(1);
/// More nodes than this take turns.
const PEERS_PER_ROUND: usize = 64;
/// A node is lost after this many rounds without a response.
const MISSES: u8 = 2;
/// Its tasks may have been replaced meanwhile, so it stays lost until the table is current, or for this many responses.
const PROBATION: u8 = 10;
/// This node is isolated after so many rounds in which most peers were silent.
const ISOLATION_ROUNDS: u8 = 3;

pub(super) async fn watch(
    mut installed: watch::Receiver<Installed>,
    discovery: Discovery,
    news: mpsc::UnboundedSender<News>,
) {
    // Only nodes that have responded once are listed, because a firewall may drop all pings.
    let (mut misses, mut next) = (BTreeMap::<u64, u8>::new(), 0);
    let mut bad_rounds = 0;
    loop {
        let (agents, addresses): (Vec<u64>, Vec<_>) = {
            let found = installed
                .wait_for(|it| !misses.is_empty() || (it.plan.own.is_some() && !it.plan.peers.is_empty()));
            let Ok(installed) = found.await else { return };
            let peers = &installed.plan.peers;
            misses.retain(|agent, _| installed.plan.own.is_some() && peers.contains_key(agent));
            let round =
                peers.range(next..).chain(peers.range(..next)).filter(|_| installed.plan.own.is_some());
            round.take(PEERS_PER_ROUND).map(|(agent, peer)| (*agent, peer.inner)).unzip()
        };
        next = agents.last().map_or(0, |last| last + 1);
        let Ok(responses) = tokio::task::spawn_blocking(move || respond(&addresses)).await else { return };
        let (mut has_first_miss, mut known, mut silent) = (false, 0, 0);
        for (agent, has_responded) in agents.into_iter().zip(responses.unwrap_or_default()) {
            if has_responded || misses.contains_key(&agent) {
                let count = misses.entry(agent).or_default();
                *count = next_count(*count, has_responded, discovery.is_current());
                has_first_miss |= *count == 1;
                known += 1;
                silent += usize::from(!has_responded);
            }
        }
        discovery.set_lost(
            misses.iter().filter(|(_, count)| **count >= MISSES).map(|(agent, _)| *agent).collect(),
        );
        let was_isolated = bad_rounds == ISOLATION_ROUNDS;
        bad_rounds = next_bad_rounds(bad_rounds, silent, known, discovery.is_current());
        if was_isolated != (bad_rounds == ISOLATION_ROUNDS) {
            let _ = news.send(News::Isolated(!was_isolated));
        }
        // Requests to a node that is down fail until it is lost, so the round that confirms a miss follows at once.
        let is_one_round = misses.len() <= PEERS_PER_ROUND;
        if !(is_one_round && has_first_miss) {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn next_count(misses: u8, has_responded: bool, is_table_current: bool) -> u8 {
    match has_responded {
        false => (misses + 1).min(MISSES + PROBATION),
        true if is_table_current || misses <= MISSES => 0,
        true => misses - 1,
    }
}

/// One silent peer may be at fault itself. A round without the leader proves nothing, and reporting isolation interrupts the session.
fn next_bad_rounds(bad_rounds: u8, silent: usize, known: usize, has_leader: bool) -> u8 {
    match silent > 1 && silent * 2 > known {
        true => (bad_rounds + u8::from(has_leader)).min(ISOLATION_ROUNDS),
        false => 0,
    }
}

#[test]
fn a_node_is_isolated_only_if_it_misses_most_peers_and_has_a_leader() {
    let after = |start, silent, known, has_leader| {
        (0..ISOLATION_ROUNDS).fold(start, |rounds, _| next_bad_rounds(rounds, silent, known, has_leader))
    };
    assert_eq!([after(0, 2, 2, true), after(0, 3, 5, true)], [ISOLATION_ROUNDS; 2]);
    assert_eq!([after(0, 1, 1, true), after(0, 2, 4, true), after(0, 2, 2, false)], [0; 3]);
    assert_eq!(after(ISOLATION_ROUNDS, 2, 2, false), ISOLATION_ROUNDS);
    assert_eq!(next_bad_rounds(ISOLATION_ROUNDS, 1, 2, true), 0);
}

#[test]
fn a_node_returns_with_the_table_or_after_its_probation() {
    let after =
        |start, rounds, responds| (0..rounds).fold(start, |count, _| next_count(count, responds, false));
    let lost = after(0, u8::MAX, false);
    assert_eq!(next_count(lost, true, true), 0);
    assert!(after(lost, PROBATION, true) >= MISSES);
    assert_eq!(after(lost, PROBATION + 1, true), 0);
}

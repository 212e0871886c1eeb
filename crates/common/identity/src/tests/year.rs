//! Nobody has to touch a certificate by hand.

use std::time::{Duration, SystemTime};

use proffer_types::{ClusterId, MasterId};

use crate::authority::{Authority, Key};
use crate::keyring::{Keyring, record_of};
use crate::seal::ClusterKey;
use crate::server::peer_master;

const DAY: u64 = 24 * 60 * 60;

/// Numbers that look random and are the same each time.
struct Dice(u64);

impl Dice {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % n
    }

    /// Up to a day before or after.
    fn clock(&mut self) -> i64 {
        self.below(2 * DAY) as i64 - DAY as i64
    }
}

/// What a clock says that is wrong by `seconds`.
fn at(time: SystemTime, seconds: i64) -> SystemTime {
    let by = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { time - by } else { time + by }
}

#[test]
fn a_year_passes_with_machines_that_are_off_and_clocks_that_are_wrong() {
    let mut dice = Dice(2026);
    let begin = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    let cluster = ClusterId([5; 16]);
    let cluster_key = ClusterKey::new(1);
    let first = Authority::new(cluster, 1, at(begin, DAY as i64)).expect("an authority");
    let record = record_of(&first, None, &cluster_key, cluster);
    let masters: Vec<(Keyring, i64)> = (1..=3)
        .map(|id| {
            let (cluster_key, record) = (cluster_key.clone(), record.clone());
            (Keyring::new(cluster, MasterId(id), cluster_key, Key::generate(), record), dice.clock())
        })
        .collect();
    let agents: Vec<i64> = (0..4).map(|_| dice.clock()).collect();
    let trust = masters[0].0.trust();
    let mut met = 0;
    for day in 0..365 {
        let now = begin + Duration::from_secs(day * DAY);
        // Each master that runs has made its certificate within the last day, by its own clock.
        let running: Vec<_> = masters.iter().filter(|_| dice.below(3) > 0).collect();
        for (keyring, clock) in &running {
            let made = at(now - Duration::from_secs(dice.below(DAY)), *clock);
            let chain = keyring.chain(&[], made).expect("a certificate");
            for agent in agents.iter().filter(|_| dice.below(2) > 0) {
                let seen = trust.judge(&chain, at(now, *agent));
                assert!(seen.is_ok(), "day {day}: an agent refuses {:?}: {seen:?}", keyring.master);
                met += 1;
            }
            for (other, clock) in &running {
                let seen = peer_master(&chain, &other.certificates(), cluster, at(now, *clock));
                assert_eq!(seen, Ok(keyring.master), "day {day}: seen by {:?}", other.master);
            }
        }
    }
    assert!(met > 1_000, "{met} connections in a year");
}

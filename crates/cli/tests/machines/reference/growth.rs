//! The daemons' memory, descriptors and disk space.

use std::collections::BTreeMap;

use super::HOSTS;
use crate::operator::Operator;

/// Each quantity, the command that prints it, and the growth that still counts as noise.
const QUANTITIES: [(&str, &str, i64); 3] = [
    ("memory_kib", "awk '/^RssAnon/ {print $2}' /proc/$pid/status", 8 << 10),
    ("descriptors", "ls /proc/$pid/fd | wc -l", 16),
    (
        "disk_kib",
        "du -skxc /var/lib/proffer/$daemon /var/log/proffer/$daemon.log | tail -1 | cut -f1",
        8 << 10,
    ),
];

/// The masters keep 100,000 finished tasks.
const FILLING_ROUNDS: usize = 105;
/// With this many large secrets, each phase includes a compaction of the log.
const SECRETS_PER_LOG: usize = 1_320;

/// By machine and daemon, then by quantity.
type Usage = BTreeMap<String, BTreeMap<&'static str, i64>>;

fn measure(operator: &Operator, quantities: &[(&'static str, &str, i64)]) -> Usage {
    let daemons =
        HOSTS.into_iter().flat_map(|host| ["master", "services", "agent"].map(|daemon| (host, daemon)));
    let read = |(host, daemon)| {
        let values = quantities.iter().map(|&(name, command, _)| {
            let text = operator
                .on(host, &format!("daemon={daemon} pid=$(cat /run/proffer-{daemon}.pid); {command}"));
            (name, text.trim().parse().expect("a number"))
        });
        (format!("{host} {daemon}"), values.collect())
    };
    daemons.map(read).collect()
}

pub(super) fn during(operator: &Operator, phase: impl FnOnce()) -> Usage {
    let before = measure(operator, &QUANTITIES);
    phase();
    between(&before, &measure(operator, &QUANTITIES))
}

/// Fills the masters' histories, and compares the peaks in the two halves of `rounds`. Single values would not do, because the
/// masters compact their logs and the agents' caches vary.
pub(super) fn of_peaks(operator: &Operator, rounds: usize) -> Usage {
    let mut peaks: [Usage; 3] = Default::default();
    let half = rounds / 2;
    let lengths = [if half == 0 { 0 } else { FILLING_ROUNDS }, half, half];
    for (round, phase) in (0..3).flat_map(|phase| std::iter::repeat_n(phase, lengths[phase])).enumerate() {
        super::workload::churn(operator, round, SECRETS_PER_LOG.div_ceil(lengths[phase]));
        // Adding up the sandboxes would take longer than the round.
        let usage = measure(operator, &QUANTITIES[..2]);
        if round % 10 == 0 {
            println!("round {round}: {usage:?}");
        }
        for (daemon, values) in usage {
            let peak = peaks[phase].entry(daemon).or_insert_with(|| values.clone());
            peak.iter_mut().for_each(|(name, most)| *most = values[name].max(*most));
        }
    }
    between(&peaks[1], &peaks[2])
}

fn between(before: &Usage, after: &Usage) -> Usage {
    let of = |daemon: &String| {
        after[daemon].iter().map(|(name, value)| (*name, value - before[daemon][name])).collect()
    };
    after.keys().map(|daemon| (daemon.clone(), of(daemon))).collect()
}

/// Disk space may grow under churn, because sandboxes are kept for a week.
pub(super) fn excessive<'a>(idle: &'a Usage, churn: &'a Usage) -> impl Iterator<Item = String> {
    [("idle", idle, &QUANTITIES[..]), ("churn", churn, &QUANTITIES[..2])].into_iter().flat_map(
        |(phase, growth, limits)| {
            let grown =
                growth.iter().filter(|(_, by)| limits.iter().any(|(name, _, noise)| by[name] > *noise));
            grown.map(move |(daemon, by)| format!("{phase}: {daemon} grew by {by:?}"))
        },
    )
}

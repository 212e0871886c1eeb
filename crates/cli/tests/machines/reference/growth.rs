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

/// By machine and daemon, then by quantity.
type Usage = BTreeMap<String, BTreeMap<&'static str, i64>>;

fn measure(operator: &Operator) -> Usage {
    let daemons =
        HOSTS.into_iter().flat_map(|host| ["master", "services", "agent"].map(|daemon| (host, daemon)));
    let read = |(host, daemon)| {
        let values = QUANTITIES.map(|(name, command, _)| {
            let text = operator
                .on(host, &format!("daemon={daemon} pid=$(cat /run/proffer-{daemon}.pid); {command}"));
            (name, text.trim().parse().expect("a number"))
        });
        (format!("{host} {daemon}"), values.into())
    };
    daemons.map(read).collect()
}

pub(super) fn during(operator: &Operator, phase: impl FnOnce()) -> Usage {
    let before = measure(operator);
    phase();
    between(&before, &measure(operator))
}

/// Compares the peaks in the last two thirds of the rounds. Single values would not do, because the masters compact their logs
/// and the agents' caches vary.
pub(super) fn of_peaks(operator: &Operator, rounds: usize) -> Usage {
    let mut peaks: [Usage; 3] = Default::default();
    for round in 0..rounds / 3 * 3 {
        super::workload::churn(operator, round);
        let usage = measure(operator);
        if round % 10 == 0 {
            println!("round {round}: {usage:?}");
        }
        for (daemon, values) in usage {
            let peak = peaks[round / (rounds / 3)].entry(daemon).or_insert_with(|| values.clone());
            peak.iter_mut().for_each(|(name, most)| *most = values[name].max(*most));
        }
    }
    between(&peaks[1], &peaks[2])
}

fn between(before: &Usage, after: &Usage) -> Usage {
    let of =
        |daemon: &String| QUANTITIES.map(|(name, ..)| (name, after[daemon][name] - before[daemon][name]));
    after.keys().map(|daemon| (daemon.clone(), of(daemon).into())).collect()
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

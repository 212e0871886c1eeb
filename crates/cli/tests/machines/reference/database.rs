//! A PostgreSQL pair with a writer on each machine. An isolated primary thus keeps a client, whose rows it must not acknowledge.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use super::{HOSTS, disks, faults, workload};
use crate::operator::Operator;
use crate::site::Site;

const SHOW: &str = "proffer package show postgresql -o json";
const IMAGE: &str = "127.0.0.1:5000/library/postgres:18";
/// Each fault with the longest pause of writes that it may cause.
const FAULTS: [(&str, u64); 8] = [
    ("power cut", 45_000),
    ("partition", 45_000),
    ("input loss", 45_000),
    ("output loss", 45_000),
    ("replication cut", 45_000),
    ("drain", 10_000),
    ("shutdown", 20_000),
    ("full disk", 45_000),
];
/// A longer pause ends the fault.
const PATIENCE_MS: u64 = 90_000;

pub(super) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64
}

/// Serves the test image from `storage`. A machine that loses its power right after a pull has to pull again.
pub(super) fn start_registry(operator: &Operator, host: &str, storage: &str) {
    let path = std::env::var("PATH").expect("a PATH");
    let storage = json!({"filesystem": {"rootdirectory": storage}});
    let settings = json!({"version": "0.1", "storage": storage, "http": {"addr": "127.0.0.1:5000"}});
    operator.on(host, &format!("echo '{settings}' >registry.yml"));
    operator.on(host, &format!("PATH='{path}' setsid docker-registry serve registry.yml >/dev/null 2>&1 &"));
    operator.until(host, "curl -sf 127.0.0.1:5000/v2/", |_| true);
}

pub(super) fn install(operator: &Operator, storage: &str) {
    HOSTS.iter().for_each(|host| start_registry(operator, host, storage));
    operator.on(HOSTS[0], &format!("proffer package install postgresql --set servers=2 --set disk=1024 --set image={IMAGE} --timeout 1s || [ $? = 124 ]"));
    settle(operator);
    let url = operator.on(HOSTS[0], "proffer postgresql user create shop");
    operator.on(HOSTS[0], "proffer postgresql psql -U shop -c 'create table rows (n bigint)'");
    for host in HOSTS {
        let app = json!({
            "id": format!("writer-{host}"), "cpus": 0.1, "mem": 64, "resourceLimits": {"cpus": "unlimited"},
            "args": ["sh", "-c", r#"exec python3 -c "$0" >>data/ledger"#, include_str!("writer.py")],
            "env": {"URL": url.trim()}, "constraints": [["hostname", "IS", host]],
            "container": {"volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 16}}]},
        });
        operator.on(HOSTS[0], &format!("proffer service add --wait - <<'END'\n{app}\nEND"));
    }
}

pub(super) fn settle(operator: &Operator) -> Value {
    workload::await_recovery(operator);
    operator.until(HOSTS[0], SHOW, |it| it["settled"] == true);
    serde_json::from_str(&operator.on(HOSTS[0], SHOW)).expect("JSON")
}

/// The rows that a machine's writer has committed, each with the time of its acknowledgement.
pub(super) fn ledger(operator: &Operator, host: &str) -> Vec<(u64, u64)> {
    let text = operator.on(host, "cat /var/lib/proffer/*/volumes/*writer*/data/ledger");
    let parse = |(row, at): (&str, &str)| Some((row.parse().ok()?, at.parse().ok()?));
    text.lines().filter_map(|line| parse(line.split_once(' ')?)).collect()
}

pub(super) fn await_writes(operator: &Operator, hosts: &[&str]) {
    let start = now_ms();
    let waits = |host: &&str| ledger(operator, host).last().is_none_or(|(_, at)| *at < start + 3_000);
    while hosts.iter().any(waits) && now_ms() < start + PATIENCE_MS {
        sleep(Duration::from_secs(1));
    }
}

/// Returns the longest pause of the writers on the other machines, including the server's return.
fn round(site: &Site, operator: &Operator, storage: &str, fault: &str, of_primary: bool) -> u64 {
    let shown = settle(operator);
    let pods = shown["pods"].as_array().expect("pods");
    let [own, peer] =
        [of_primary, !of_primary].map(|leads| pods.iter().find(|it| it["leads"] == leads).expect("a pair"));
    let machine = site.machines.iter().find(|it| own["host"] == it.name).expect("its machine");
    let is_affected =
        |host: &str| host == machine.name || (fault == "replication cut" && peer["host"] == host);
    let others = Vec::from_iter(HOSTS.into_iter().filter(|host| !is_affected(host)));
    await_writes(operator, &HOSTS);
    let (start, agent) = (now_ms(), &own["agent"]);
    let during = |begin: &str, end: &str| {
        operator.on(machine.name, begin);
        await_writes(operator, &others);
        operator.on(machine.name, end);
    };
    let block = |hook: &str, packets: &str| {
        let table =
            format!("table ip site {{ chain c {{ type filter hook {hook} priority 0; {packets} drop; }}; }}");
        during(&format!("nft '{table}'"), "nft delete table ip site");
    };
    match fault {
        "input loss" => block("input", "iif != lo"),
        "output loss" => block("output", "oif != lo"),
        "replication cut" => {
            block("output", &format!("ip daddr {} tcp sport != 5050 tcp dport != 5050", peer["address"]))
        }
        "drain" => during(
            &format!("proffer agent drain {agent} --deadline 90s --wait"),
            &format!("proffer agent reactivate {agent}"),
        ),
        "full disk" => disks::fill(operator, machine),
        "shutdown" => {
            operator.on(machine.name, "systemctl poweroff");
            faults::without_machine(site, operator, machine, true, || await_writes(operator, &others));
        }
        _ => faults::without_machine(site, operator, machine, fault == "power cut", || {
            await_writes(operator, &others)
        }),
    }
    if matches!(fault, "power cut" | "shutdown") {
        start_registry(operator, machine.name, storage);
    }
    settle(operator);
    let pause = |host: &&str| {
        let times = ledger(operator, host).into_iter().map(|(_, at)| at).filter(|at| *at > start);
        Vec::from_iter([start].into_iter().chain(times).chain([now_ms()]))
            .windows(2)
            .map(|it| it[1] - it[0])
            .max()
    };
    others.iter().filter_map(pause).max().unwrap_or(0)
}

/// Runs every fault against each server, until `length` has passed.
pub(super) fn run(
    site: &Site,
    operator: &Operator,
    storage: &str,
    length: Duration,
    seed: u64,
    only: Option<&str>,
) {
    let is_chosen =
        |fault: &str| only.is_none_or(|names| names.split(',').any(|it| it.replace('_', " ") == fault));
    assert!(FAULTS.iter().any(|(fault, _)| is_chosen(fault)), "--only names none of {FAULTS:?}");
    install(operator, storage);
    let (end_ms, mut pauses, mut missed) =
        (now_ms() + length.as_millis() as u64, BTreeMap::<_, Vec<_>>::new(), Vec::new());
    let cases = [true, false].into_iter().flat_map(|of_primary| FAULTS.map(|fault| (fault, of_primary)));
    let cases = cases.cycle().skip(seed as usize % (2 * FAULTS.len())).enumerate();
    for (_, ((fault, limit_ms), of_primary)) in cases
        .take_while(|(n, _)| *n < 2 * FAULTS.len() || now_ms() < end_ms)
        .filter(|(_, ((fault, _), _))| is_chosen(fault))
    {
        let name = format!("{fault} of the {}", if of_primary { "primary" } else { "standby" });
        let pause_ms = round(site, operator, storage, fault, of_primary);
        let rows =
            BTreeSet::from_iter(HOSTS.iter().flat_map(|host| ledger(operator, host)).map(|(row, _)| row));
        let stored = operator.on(HOSTS[0], "proffer postgresql psql -U shop -Atc 'table rows'");
        assert_eq!(
            &rows - &stored.lines().filter_map(|it| it.parse().ok()).collect(),
            BTreeSet::new(),
            "lost in the {name}"
        );
        println!("{name}: a pause of {pause_ms} ms; {} rows", rows.len());
        missed.extend((pause_ms > limit_ms).then(|| name.clone()));
        pauses.entry(name).or_default().push(pause_ms);
    }
    println!("{}", json!({"name": "site-database", "seed": seed, "pauses_ms": pauses, "missed": missed}));
    assert!(missed.is_empty(), "{missed:#?}");
}

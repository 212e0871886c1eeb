//! Random orders, each followed by a kill.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde_json::json;

use super::{FIRST, cluster, inside, listed, refused, site_with};
use crate::operator::Operator;
use crate::reference::faults::without_machine;

const TEAMS: [(&str, &str); 2] = [("eng", FIRST), ("ads", "host-2")];
/// At every instant, `a` has the number in `b` or the next one.
const WRITER: &str =
    "cd data; n=$(cat b 2>/dev/null || echo 0); [ -e bulk ] || head -c 20000000 /dev/urandom >bulk
    while n=$((n + 1)); do for file in a b; do echo $n >new; mv new $file; done; echo $n 1<>bulk; sleep 0.01; done";
/// The time of a marker is the end of its pause.
const AWAIT_PAUSE: &str =
    "timeout 60 sh -c 'until find /run/proffer -name paused-* -newermt now | grep -q .; do :; done'";

fn kill(daemon: &str) -> String {
    format!(
        "pid=$(cat /run/proffer-{daemon}.pid); kill -9 $pid; while [ -e /proc/$pid/exe ]; do sleep 0.1; done"
    )
}

/// Waits until a team's writer has advanced, so it is not frozen. Returns its number.
fn await_progress(operator: &Operator, (team, host): (&str, &str)) -> u64 {
    let read = format!("cat /var/lib/proffer/agent/volumes/{team}*live*/data/b");
    operator.until(host, &read, |_| true);
    let number = operator.on(host, &read).trim().parse().expect("a number");
    operator.until(host, &read, |it| it.as_u64() > Some(number));
    number
}

#[test]
fn every_listed_backup_restores_after_random_kills() {
    let Some(site) =
        site_with("every_listed_backup_restores_after_random_kills", [FIRST, "host-2"], &["restic"])
    else {
        return;
    };
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let (seed, steps) =
        (number("PROFFER_SITE_SEED").unwrap_or(1), number("PROFFER_SITE_MINUTES").map_or(5, |it| 3 * it));
    let operator = cluster(&site);
    for (team, host) in TEAMS {
        let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 64}});
        let app = json!({
            "id": format!("{team}/live"), "cpus": 0.1, "mem": 64, "cmd": WRITER, "constraints": [["hostname", "IS", host]],
            "container": {"volumes": [volume]},
        });
        operator.on(FIRST, &format!("proffer service add --wait - <<'END'\n{app}\nEND"));
    }
    let floor = TEAMS.map(|team| await_progress(&operator, team));
    operator.on(
        FIRST,
        "proffer backup schedule --keep last=3; proffer backup target $TARGET; proffer backup run --wait",
    );
    let source = |team: &str| {
        listed(&operator, &format!("{team}/live"))[0]["name"].as_str().expect("a name").to_owned()
    };
    let (sources, mut restored) = (TEAMS.map(|(team, _)| source(team)), BTreeSet::new());
    // A busy machine can miss a pause, so backups are ordered until the agent has been killed in one.
    let killer = format!("{{ {AWAIT_PAUSE}; {}; }} & killer=$!", kill("agent"));
    let orders = format!("while [ -e /proc/$killer ]; do proffer backup run {}; sleep 3; done", sources[0]);
    operator.on(FIRST, &format!("{killer}; {orders}; wait $killer"));
    await_progress(&operator, TEAMS[0]);
    operator.on(FIRST, "systemctl start proffer-agent");
    for step in 0..steps {
        let below =
            |count: u64| BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, step, count)) % count;
        let at = below(2) as usize;
        let ((team, host), source) = (TEAMS[at], &sources[at]);
        let order = match below(6) {
            0 => "prune".to_owned(),
            1 => format!("verify {source}"),
            2 => {
                restored.insert((at, format!("{team}/copy{step}")));
                format!("restore {source} --as {team}/copy{step}")
            }
            _ => format!("run {source}"),
        };
        let (victim, delay_ms) =
            (["agent", "services", "master", "restic", "power"][below(5) as usize], below(4_000));
        println!("{step}: {order}, and after {delay_ms} ms the {victim} of {host}");
        operator
            .on(FIRST, &format!("proffer backup {order} >/dev/null 2>&1 & sleep {}", delay_ms as f64 / 1e3));
        match (victim, host) {
            ("restic", _) => {
                drop(operator.on(host, "pkill -9 -P $(cat /run/proffer-agent.pid) -x restic || true"))
            }
            ("power", "host-2") => without_machine(&site, &operator, operator.machine(host), true, || ()),
            ("agent" | "power", _) => {
                operator.on(host, &kill("agent"));
                await_progress(&operator, TEAMS[at]);
                operator.on(host, "systemctl start proffer-agent");
            }
            _ => drop(operator.on(
                FIRST,
                &format!(
                    "{}; {}; systemctl start proffer-master",
                    kill("services"),
                    if victim == "master" { kill("master") } else { "systemctl stop proffer-master".into() }
                ),
            )),
        }
        TEAMS.into_iter().for_each(|team| _ = await_progress(&operator, team));
        operator.until(FIRST, "proffer backup status -o json", |it| {
            it["restores"].as_array().into_iter().flatten().all(|it| it["ended"] == true)
        });
    }
    sources
        .iter()
        .for_each(|source| drop(operator.on(FIRST, &format!("proffer backup run {source} --wait"))));
    operator.on(FIRST, "proffer backup prune; proffer backup schedule --keep last=100");
    for (at, (team, _)) in TEAMS.into_iter().enumerate() {
        for backup in listed(&operator, &sources[at]) {
            let (time, copy) = (
                proffer_records::text::second(backup["time_ms"].as_u64().expect("a time")),
                format!("{team}/at{}", backup["time_ms"]),
            );
            operator.on(FIRST, &format!("proffer backup restore {} --at {time} --as {copy}", sources[at]));
            restored.insert((at, copy));
        }
    }
    for (at, copy) in restored {
        // A kill may have come before the order.
        operator.on(
            FIRST,
            &format!(
                "proffer volume show {copy} | grep -q READY || proffer backup restore {} --as {copy}",
                sources[at]
            ),
        );
        let text = inside(&operator, FIRST, &copy, "cat a b; wc -c <bulk");
        let [a, b, bytes] = Vec::from_iter(text.lines().map(|it| it.parse::<u64>().expect("a number")))[..]
        else {
            panic!("{text}")
        };
        assert!(b >= floor[at] && (b..=b + 1).contains(&a) && bytes == 20_000_000, "{copy}: {text}");
    }
    refused(
        &operator,
        FIRST,
        &format!("PROFFER_TOKEN=$(cat ads.token) proffer backup restore {} --as ads/x", sources[0]),
        "no backup",
    );
    let password =
        "RESTIC_PASSWORD=$(printf 'team-ads %s' $(proffer auth recovery-key) | sha256sum | cut -c-64)";
    operator.on(FIRST, &format!("{password} restic -r $TARGET/team-ads snapshots --no-lock"));
    refused(&operator, FIRST, &format!("{password} restic -r $TARGET/team-eng snapshots"), "wrong password");
}

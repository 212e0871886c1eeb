//! What a backup costs, beside plain restic on the same files and the same disk.

use std::time::Instant;

use serde_json::{Value, json};

use super::{FIRST, cluster, is_ordered, listed, site_with};

const ROUNDS: usize = 3;
const DATA: &str = "$(echo /var/lib/proffer/agent/volumes/eng*live*/data)";
/// Prints the peak memory, in KiB, of the agent and of its children while a backup runs.
const WATCH: &str = "agent=$(cat /run/proffer-agent.pid); echo 5 >/proc/$agent/clear_refs; proffer backup run eng/live --wait >/dev/null &
    while kill -0 $! 2>/dev/null; do for pid in $(pgrep -P $agent -x restic); do grep -s VmHWM /proc/$pid/status || true; done; sleep 0.2; done >peaks
    wait $!; grep VmHWM /proc/$agent/status | tr -dc '0-9\\n'; tr -dc '0-9\\n' <peaks | sort -n | tail -1";

#[test]
fn the_cost_of_backups() {
    let test = "the_cost_of_backups";
    let Some(site) = is_ordered(test).then(|| site_with(test, [FIRST], &["restic"])).flatten() else {
        return;
    };
    let operator = cluster(&site);
    let on = |script: &str| operator.on(FIRST, script);
    let seconds = |script: &str| {
        let began = Instant::now();
        on(script);
        began.elapsed().as_secs_f64()
    };
    let last = |field: &str| listed(&operator, "eng/live").last().map_or(Value::Null, |it| it[field].clone());
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 6144}});
    let app = json!({"id": "eng/live", "cpus": 0.1, "cmd": "while date >>data/log; do sleep 0.1; done", "container": {"volumes": [volume]}});
    on(&format!("proffer service add --wait - <<'END'\n{app}\nEND"));
    on("proffer backup target $TARGET; proffer backup run --wait; echo plain >password");
    on(&format!("cd {DATA}; head -c 5G /dev/urandom | split -b 4M -a 4 -d; sync"));
    let (mut plain, mut own) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        on("restic init -p password -r $TARGET/plain");
        plain.push(seconds(&format!("restic backup -p password -r $TARGET/plain --cache-dir cache {DATA}")));
        on("rm -r $TARGET/plain; sync");
        own.push(seconds("proffer backup run eng/live --wait"));
        assert!(last("added_bytes").as_u64() > Some(5 << 30));
        if round + 1 < ROUNDS {
            on(
                "proffer backup exclude eng/live; proffer backup remove eng/live --yes; proffer backup prune; sync",
            );
            on(&format!(
                "mkdir {DATA}/../aside; mv {DATA}/x* {DATA}/../aside; proffer backup include eng/live; proffer backup run --wait"
            ));
            on(&format!("mv {DATA}/../aside/* {DATA}; rmdir {DATA}/../aside"));
        }
    }
    let pause_ms = last("pause_ms");
    // 52 writes of 1 MiB, each into the middle of another file.
    on(&format!(
        "cd {DATA}; for file in $(ls x* | shuf -n 52); do dd if=/dev/urandom of=$file bs=1M seek=1 count=1 conv=notrunc; done"
    ));
    on("proffer backup run eng/live --wait");
    let sent = last("added_bytes").as_f64().expect("a size") / f64::from(5 << 10) / f64::from(1 << 20);
    println!(
        "{}",
        json!({"name": "backup-speed", "plain_s": plain, "own_s": own, "pause_ms": pause_ms, "sent_after_one_percent": sent})
    );
    assert!(sent < 0.05);
    on(&format!("rm {DATA}/x*"));
    for (from, to) in [(1, 100), (101, 1_000)] {
        on(&format!(
            "cd {DATA}; for dir in $(seq {from} {to}); do mkdir $dir; seq ${{dir}}000 ${{dir}}999 | split -l 1 -a 3 - $dir/; done; sync"
        ));
        let began = Instant::now();
        let peaks = Vec::from_iter(on(WATCH).lines().map(|it| it.parse::<u64>().expect("a number") >> 10));
        let (files, pause_ms, seconds) = (last("files"), last("pause_ms"), began.elapsed().as_secs());
        println!(
            "{}",
            json!({"name": "backup-files", "files": files, "seconds": seconds, "pause_ms": pause_ms, "agent_mib": peaks[0], "restic_mib": peaks[1]})
        );
    }
}

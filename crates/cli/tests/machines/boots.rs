//! Machines shut down, and boot without their disks.

use super::lines;
use super::operator::{OPERATE, Operator};
use super::reuse::{refuses, until};
use super::site::site;

const MASTER: &str = "timeout 30 proffer-master";
const AGENT: &str = "timeout 30 proffer-agent";

#[test]
fn nothing_starts_afresh_because_a_disk_is_missing() {
    let Some(site) = site("nothing_starts_afresh_because_a_disk_is_missing", ["m1", "m2"]) else { return };
    let [m1, m2] = &site.machines[..] else { panic!("two machines") };
    let [masters, agents, _] = lines(&m1.good("proffer init"));
    m1.good(&agents);
    m2.good(&masters);
    let keys = || m1.good("sha256sum /var/lib/proffer/master-keys/keyring.json");
    let before = keys();
    for machine in [m1, m2] {
        machine.end();
        machine.boot();
        machine.good("mount -t tmpfs tmpfs /var/lib/proffer/master");
        refuses(machine, MASTER, 1, "mount its disk");
    }
    refuses(m1, "proffer init", 6, "mount its disk");
    refuses(m1, "proffer reset --yes", 6, "last copy of the cluster key");
    assert_eq!(keys(), before);

    // The keys are on the missing disk too. The second time, the files in /etc are as 0.5.0 left them.
    m1.good("mount -t tmpfs tmpfs /var/lib/proffer");
    for change in ["true", r"cd /etc/proffer; rm *.used; sed -i '1s/` [0-9.]* /`. /' *.toml"] {
        m1.good(change);
        for (line, code) in
            [(MASTER, 1), (AGENT, 1), ("proffer init", 6), ("proffer reset --yes", 6), (agents.as_str(), 6)]
        {
            refuses(m1, line, code, "mount its disk");
        }
        assert_eq!(m1.good("ls /var/lib/proffer"), "");
    }
    m1.good("cd /var/lib/proffer; mkdir master agent; touch master/start-afresh agent/start-afresh");
    m1.good(&lines(&m1.good("proffer init"))[1]);
    assert_eq!(m1.good("find /var/lib/proffer -name start-afresh"), "");

    // The new cluster's data meets the first one's keys.
    m1.good("cp -a /var/lib/proffer/master /var/lib/other");
    m1.end();
    m1.boot();
    m1.good("mount --bind /var/lib/other /var/lib/proffer/master; proffer-master >/run/log 2>&1 &");
    until(m1, "grep -q \"the keys belong to cluster\" /run/log");
    assert_eq!(keys(), before);
}

#[test]
fn a_shutdown_stops_tasks_with_their_grace_period() {
    let Some(site) = site("a_shutdown_stops_tasks_with_their_grace_period", ["m1", "a1"]) else { return };
    let (operator, a1) = (Operator::new(&site, OPERATE), &site.machines[1]);
    operator.on("a1", &lines(&operator.on("m1", "proffer init"))[1]);
    for (name, before) in [("up", "restart"), ("down", "stop")] {
        let script =
            format!("trap 'sleep 1; touch {name}.flushed; exit 0' TERM; touch {name}; sleep 3600 & wait");
        let app =
            serde_json::json!({"id": name, "cmd": script, "cpus": 0.1, "taskKillGracePeriodSeconds": 600});
        operator.until("m1", &format!("proffer -o json service add --force - <<'END'\n{app}\nEND"), |_| true);
        let exists = |file: &str| format!("find /var/lib/proffer/agent/ -name {file} | grep -q .");
        until(a1, &exists(name));
        let task = operator.on("m1", &format!("proffer ps -q | grep {name}.instance"));
        operator.on("a1", &format!("systemctl {before} proffer-agent"));
        a1.bad(&exists(&format!("{name}.flushed")));
        operator.on("a1", "systemctl poweroff");
        a1.good(&exists(&format!("{name}.flushed")));
        a1.end();
        a1.boot();
        operator.on("a1", "systemctl start proffer-agent");
        operator.until("m1", &format!("proffer task show -o json {task}"), |task| {
            task["state"] == "FAILED" && task["reason"] == "host_rebooted"
        });
    }
}

//! A cluster on clean machines, with nothing but the installed programs and the lines that they print.
//!
//! A machine is a set of namespaces: its own network, processes, host name, settings and state. As root only.

#![allow(clippy::print_stdout, reason = "why a test was skipped is told on standard output")]

#[path = "../../../tests/src/cluster/net.rs"]
#[allow(
    dead_code,
    unreachable_pub,
    reason = "another crate has it for its tests, and this one uses only a part"
)]
mod net;

#[path = "machines/backups/mod.rs"]
mod backups;
#[path = "machines/boots.rs"]
mod boots;
#[path = "machines/certificates.rs"]
mod certificates;
#[path = "machines/clouds.rs"]
mod clouds;
#[path = "machines/deploy.rs"]
mod deploy;
#[path = "machines/doctor.rs"]
mod doctor;
#[path = "machines/manual.rs"]
mod manual;
#[path = "machines/operator.rs"]
mod operator;
#[path = "machines/purge.rs"]
mod purge;
#[path = "machines/reference/mod.rs"]
mod reference;
#[path = "machines/released.rs"]
mod released;
#[path = "machines/reuse.rs"]
mod reuse;
#[path = "machines/securing.rs"]
mod securing;
#[path = "machines/site.rs"]
mod site;
#[path = "machines/tutorial.rs"]
mod tutorial;
#[path = "machines/upgrade.rs"]
mod upgrade;

use site::site;

/// The lines that `init` prints, as people copy them.
fn lines(printed: &str) -> [String; 3] {
    let mut lines = printed.lines().map(str::to_owned);
    [(); 3].map(|()| lines.next().unwrap_or_else(|| panic!("three lines: {printed}")))
}

#[test]
fn five_machines_become_a_cluster_by_the_lines_that_init_prints() {
    let test = "five_machines_become_a_cluster_by_the_lines_that_init_prints";
    let Some(site) = site(test, ["m1", "m2", "m3", "a1", "a2", "you"]) else { return };
    let [m1, m2, m3, a1, a2, you] = &site.machines[..] else { panic!("six machines") };
    let [masters, agents, export] = lines(&m1.good("proffer init"));
    for (machine, line) in [(m2, &masters), (m3, &masters), (a1, &agents), (a2, &agents)] {
        machine.good(line);
    }
    assert_eq!(you.good(&format!("{export}\nproffer run -- echo hi")), "hi\n");

    let count = |what: &str| {
        let list = you.good(&format!("{export}\nproffer {what} list -o json"));
        let list: serde_json::Value = serde_json::from_str(&list).expect("JSON");
        list[format!("{what}s")].as_array().expect("a list").len()
    };
    assert_eq!((count("master"), count("agent")), (3, 2));
    // Run again, nothing changes.
    let again = m1.good("proffer init");
    assert!(again.contains("still missing") && !again.contains("pfj_"), "{again}");
    m3.good(&masters);
    a1.good(&agents);
    assert_eq!((count("master"), count("agent")), (3, 2));

    // Each master has one services daemon, and one of them serves.
    for master in [m1, m2, m3] {
        assert_eq!(master.good("pgrep -c -f '^[^ ]*proffer-services '"), "1\n");
    }
    you.good(&format!("{export}\ntimeout 60 sh -c 'until proffer service list; do sleep 0.1; done'"));

    // Root on a master needs no token, and nobody else does without.
    m2.good("proffer auth status");
    let address = export.split(['=', ' ']).nth(2).expect("an address");
    let (_, stranger) = you.bad(&format!("proffer --master {address} status"));
    assert!(stranger.contains("PROFFER_TOKEN"), "{stranger}");

    // The masters' token has let in as many as it may, and this machine is nothing yet.
    let (code, refused) = you.bad(&masters);
    assert!(code == 4 && refused.contains("used up"), "{code}: {refused}");
    assert_eq!(you.good("ls /etc/proffer /var/lib/proffer 2>/dev/null || true"), "", "nothing is written");
}

#[test]
fn agents_become_masters_too_and_keep_their_tasks() {
    let Some(site) = site("agents_become_masters_too_and_keep_their_tasks", ["m1", "a1", "a2"]) else {
        return;
    };
    let [m1, a1, a2] = &site.machines[..] else { panic!("three machines") };
    let [masters, agents, _] = lines(&m1.good("proffer init"));
    a1.good(&agents);
    m1.good("proffer run -d --cpus 0.1 -- sleep 3600");
    let state = || {
        a1.good("until pgrep -xf 'sleep 3600'; do sleep 0.1; done; sha256sum /var/lib/proffer/agent/keys/node.key")
    };
    let before = state();
    a2.good(&agents);
    for machine in [a1, a2] {
        assert!(machine.good(&masters).contains("is master"));
        for again in [&masters, &agents] {
            assert!(machine.good(again).contains("already joined"));
        }
    }

    m1.good("timeout 120 sh -c 'while proffer master list | grep learner; do sleep 0.2; done'");
    a1.good("pid=$(pgrep -x proffer-master); kill $pid; while [ -e /proc/$pid/exe ]; do sleep 0.1; done");
    a1.good("rm -r /var/lib/proffer/master/* /var/lib/proffer/master-keys/*");
    let printed = m1.good("proffer auth join-token --master");
    let line = printed.lines().find(|line| line.contains("pfj_")).expect("a command");
    assert!(a1.bad(line).1.contains("--replace 2"), "a master without its votes must not keep its id");
    assert!(a1.good(&format!("{line} --replace 2")).contains("is master 4"));
    assert_eq!(state(), before);
}

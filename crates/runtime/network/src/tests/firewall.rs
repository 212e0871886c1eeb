//! Firewalls that change proffer's rules, or drop the containers' traffic.

use std::os::fd::OwnedFd;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::world::{
    alone, answers, assert_same, call, call_in_vain, container, inventory, machine, options, run, serve, tcp,
};
use crate::Protocol::Tcp;
use crate::firewall::blockers;
use crate::gateway::Sockets;
use crate::{Maker, watch_firewall};

const LIMIT: Duration = Duration::from_secs(20);
const NODE: [u8; 4] = [10, 9, 1, 1];

fn lacks(program: &str) -> bool {
    let is_missing = Command::new(program).arg("--version").output().is_err();
    if is_missing {
        eprintln!("SKIPPED: there is no program `{program}`");
    }
    is_missing
}

fn shell(script: &str) {
    run("sh", &["-ec", script]);
}

/// The ruleset and the routing rules, as their tools print them.
fn rules() -> String {
    let output = Command::new("sh").args(["-c", "nft list ruleset; ip rule | sort"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn every_change_of_the_rules_is_undone() {
    alone!(|| {
        if lacks("nft") {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let other = machine(1);
        let maker = Arc::new(Maker::open(options(&directory)).unwrap());
        let _one = container(&maker, 1, &[tcp(31_001, 80)], "one");
        let _watch = maker.watch().unwrap();
        let before = rules();
        for change in [
            "nft flush ruleset",
            "nft delete table inet proffer-test",
            "nft flush table inet proffer-test",
            "nft flush chain inet proffer-test forward",
            "nft 'flush chain inet proffer-test out; delete chain inet proffer-test out'",
            "nft flush map inet proffer-test ports",
            "nft delete element inet proffer-test ports '{ tcp . 31001 }'",
            "nft insert rule inet proffer-test forward drop",
            "nft add table inet proffer-test '{ flags dormant; }'",
            "ip rule delete priority 32765",
            "ip rule delete priority 32764",
        ] {
            shell(change);
            let start = Instant::now();
            while rules() != before {
                assert!(start.elapsed() < LIMIT, "after `{change}`:\n{}", rules());
            }
            assert_eq!(call(&other, Tcp, NODE, 31_001), "one 10.9.1.2", "after `{change}`");
        }
    });
}

#[test]
fn a_container_starts_before_flushed_rules_are_restored() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let other = machine(1);
        let maker = Maker::open(options(&directory)).unwrap();
        let _one = container(&maker, 1, &[tcp(31_001, 80)], "one");
        crate::nftables::remove(&mut Sockets::open().unwrap().netfilter, "proffer-test").unwrap();
        let _two = container(&maker, 2, &[tcp(31_002, 80)], "two");
        assert_eq!(call(&other, Tcp, NODE, 31_001), "one 10.9.1.2");
        assert_eq!(call(&other, Tcp, NODE, 31_002), "two 10.9.1.2");
    });
}

#[test]
fn a_flush_without_an_agent_does_not_make_the_node_a_router() {
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let (left, right) = (machine(1), machine(2));
        serve(&right, tcp(1, 80), "right");
        serve(&super::world::node(), tcp(1, 81), "node");
        // Strict reverse path filtering consults the routing rules too.
        crate::sysctl::write_ipv4("conf/all/rp_filter", "1").unwrap();
        let untouched = inventory();
        let maker = Maker::open(options(&directory)).unwrap();
        let one = container(&maker, 1, &[], "one");
        assert_eq!(call(&one.namespace, Tcp, [10, 9, 2, 2], 80), "right 10.9.2.1");
        drop(maker);
        crate::nftables::remove(&mut Sockets::open().unwrap().netfilter, "proffer-test").unwrap();
        call_in_vain(&left, Tcp, [10, 9, 2, 2], 80);
        // As the set-up of VRFs does.
        shell("ip rule add priority 32765 table local; ip rule delete priority 0");
        assert_eq!(call(&left, Tcp, NODE, 81), "node 10.9.1.2");
        shell("ip rule add priority 0 table local; ip rule delete priority 32765 table local");

        let maker = Maker::open(options(&directory)).unwrap();
        maker.release(1).unwrap();
        maker.close().unwrap();
        assert_same(&untouched);
    });
}

/// Runs each script on top of those before, and compares the report with what the kernel does to real connections.
fn trace(steps: &[(&str, &[&str])]) {
    let directory = tempfile::tempdir().unwrap();
    let other = machine(1);
    serve(&other, tcp(1, 443), "other");
    let maker = Maker::open(options(&directory)).unwrap();
    let one = container(&maker, 1, &[tcp(31_001, 80)], "one");
    let mut sockets = Sockets::open().unwrap();
    let connections: [(&OwnedFd, [u8; 4], u16); 2] =
        [(&one.namespace, [10, 9, 1, 2], 443), (&other, NODE, 31_001)];
    for (script, expected) in steps {
        shell(script);
        let found = blockers(&mut sockets, &options(&directory)).unwrap();
        let found: Vec<String> =
            found.iter().map(|it| format!("{} {} {} {}", it.tool, it.family, it.table, it.chain)).collect();
        assert_eq!(found, *expected, "{script}");
        match expected {
            [] => connections.iter().for_each(|(from, to, port)| drop(call(from, Tcp, *to, *port))),
            _ => assert!(!connections.iter().all(|(from, to, port)| answers(from, *to, *port)), "{script}"),
        }
    }
}

#[test]
fn nftables_rules_that_drop_are_found() {
    alone!(|| {
        if lacks("nft") {
            return;
        }
        let (firewalld, own): (&[&str], &[&str]) =
            (&["firewalld inet firewalld filter_FORWARD"], &["nft inet fw pass"]);
        let fw = |rules: &str| {
            format!(
                "nft 'add table inet fw; delete table inet fw; table inet fw {{ chain ok {{ accept; }}; chain back {{ return; }}; \
                 chain pass {{ type filter hook forward priority 0; {rules}; }}; }}'"
            )
        };
        trace(&[
            (
                "nft 'table inet firewalld { chain zones { }; chain filter_FORWARD { type filter hook forward priority 10; \
                 ct state { established, related } accept; ct status dnat accept; jump zones; \
                 reject with icmpx admin-prohibited; }; }'",
                firewalld,
            ),
            ("nft 'add rule inet firewalld zones iifname \"proffer-*\" accept'", &[]),
            (&fw("policy drop"), own),
            ("nft add table inet fw '{ flags dormant; }'", &[]),
            (&fw("policy drop; iifname \"proffer-*\" accept"), own),
            (&fw("policy drop; ct state vmap { established : accept, invalid : drop, new : goto ok }"), &[]),
            (&fw("policy drop; goto back; accept"), own),
            (
                &fw(
                    "policy drop; jump back; iifname . oifname { \"lan1\" . \"proffer-test\", \"proffer-test\" . \"lan1\" } accept",
                ),
                &[],
            ),
            (&fw("ip saddr { 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 } counter drop"), own),
            (
                &fw(
                    "ip saddr { 1.0.0.0/8, 224.0.0.0/4 } drop; tcp dport 25 drop; meta mark 7 drop; limit rate over 9999/second drop",
                ),
                &[],
            ),
            (&fw("tcp dport != 1-100 ct state new drop"), own),
            (&fw("meta nfproto ipv6 drop"), &[]),
        ]);
    });
}

#[test]
fn iptables_rules_that_drop_are_found() {
    alone!(|| {
        if lacks("iptables-nft") {
            return;
        }
        trace(&[
            ("iptables-nft -A FORWARD -m comment --comment all -j REJECT", &["iptables ip filter FORWARD"]),
            ("iptables-nft -I FORWARD -m conntrack ! --ctstate INVALID -j ACCEPT", &[]),
            (
                "iptables-nft -F; iptables-nft -N DOCKER-USER; iptables-nft -A FORWARD -j DOCKER-USER; \
                 iptables-nft -P FORWARD DROP; iptables-nft -A FORWARD -m state --state ESTABLISHED -j ACCEPT",
                &["docker ip filter FORWARD"],
            ),
            ("iptables-nft -I DOCKER-USER -i proffer-+ -j ACCEPT", &["docker ip filter FORWARD"]),
            ("iptables-nft -I DOCKER-USER -o proffer-+ -j ACCEPT", &[]),
            ("iptables-nft -F DOCKER-USER; iptables-nft -N ufw-user-forward", &["ufw ip filter FORWARD"]),
        ]);
    });
}

#[test]
fn a_firewall_is_reported_before_the_first_container_and_withdrawn() {
    alone!(|| {
        if lacks("nft") {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let (send, reports) = mpsc::channel();
        let _watch =
            watch_firewall(options(&directory), move |found| drop(send.send(found.to_vec()))).unwrap();
        shell("nft 'table ip fw { chain pass { type filter hook forward priority 0; policy drop; }; }'");
        assert_eq!(reports.recv_timeout(LIMIT).unwrap()[0].table, "fw");
        shell("nft flush ruleset");
        assert_eq!(reports.recv_timeout(LIMIT).unwrap(), []);
    });
}

/// The kernel gives each new table the next handle.
fn tables_with_handles() -> String {
    let output = Command::new("sh").args(["-c", "nft --handle list ruleset | grep ^table"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn writing_a_large_table_does_not_cause_another_write() {
    alone!(|| {
        if lacks("nft") {
            return;
        }
        // Each port holds a socket. The agent raises its limit in the same way.
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let maker = Arc::new(Maker::open(options(&directory)).unwrap());
        let ports = Vec::from_iter((20_000..26_000).map(|port| tcp(port, port)));
        let _made =
            Vec::from_iter((1..).zip(ports.chunks(100)).map(|(key, own)| maker.make(key, own).unwrap()));
        let _watch = maker.watch().unwrap();
        let start = Instant::now();
        loop {
            let before = tables_with_handles();
            // Longer than any pause of the watch.
            std::thread::sleep(Duration::from_secs(3));
            if tables_with_handles() == before {
                break;
            }
            assert!(start.elapsed() < LIMIT, "it still rewrites {before}");
        }
    });
}

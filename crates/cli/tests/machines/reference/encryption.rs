//! Switches encryption on, rotates its keys and restarts the agents, under large requests.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::HOSTS;
use super::workload::{SITE_NAME, await_recovery};
use crate::operator::Operator;
use crate::site::Site;

/// Each line of the page `/large`.
const MARKER: &str = "only-for-the-shop";
const LINES: usize = 50_000;

pub(super) fn switch_on(site: &Site, operator: &Operator) {
    let served = AtomicUsize::new(0);
    // Each machine asks its own proxy, so the page crosses the switch only inside the network.
    let fetch = || {
        for host in HOSTS {
            let page = format!("curl -sSf -m 20 -H 'Host: {SITE_NAME}' {host}/large | grep -cx {MARKER}");
            assert_eq!(operator.on(host, &page).trim(), LINES.to_string());
            served.fetch_add(1, Ordering::Relaxed);
        }
    };
    let under_load = |action: &(dyn Fn() + Sync)| {
        std::thread::scope(|scope| {
            let acting = scope.spawn(action);
            while !acting.is_finished() {
                fetch();
            }
        });
    };
    let run = |command: &str| drop(operator.on(HOSTS[0], command));
    under_load(&|| run("proffer cluster set network-encryption false"));
    assert_ne!(site.net.count_on_the_wire(MARKER, fetch), 0, "the capture sees nothing");
    under_load(&|| run("proffer cluster set network-encryption true"));
    let leaked = site.net.count_on_the_wire(MARKER, || {
        under_load(&|| {
            run("proffer network rotate-keys");
            for host in HOSTS {
                operator.on(host, "systemctl stop proffer-agent; sleep 3; systemctl start proffer-agent");
            }
            await_recovery(operator);
            run("proffer network rotate-keys; proffer network check shop");
        });
    });
    assert_eq!(leaked, 0, "cleartext has crossed the switch");
    println!("{} large pages were served", served.into_inner());
}

//! A file system for each machine's `/var/lib`, so that it can be filled.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::operator::Operator;
use crate::site::{Machine, Site};

/// Blocks that are allocated but not written cost the sparse image nothing.
const CREATE: &str =
    "truncate -s 32G disk; mke2fs -q -t ext4 -m 0 -E lazy_itable_init,lazy_journal_init,nodiscard disk
    mount -n -o loop,noinit_itable disk lib; rm disk; touch lib/own-disk";
const FILL: &str = "test -e /var/lib/own-disk; mkdir -p /var/lib/filler; cd /var/lib/filler
    fallocate -l 32G large || true; head -c 64M /dev/zero >>small || true";
const FULL_FOR: Duration = Duration::from_secs(60);

/// They are unmounted when this is dropped.
pub(super) struct Disks<'a>(&'a Site);

impl<'a> Disks<'a> {
    /// Reboots the machines with empty disks.
    pub(super) fn attach(site: &'a Site) -> Self {
        let disks = Self(site);
        for machine in &site.machines {
            machine.end();
            let created = Command::new("sh").args(["-ec", CREATE]).current_dir(&machine.dir).status();
            assert!(created.expect("a shell").success(), "cannot create a disk for {}", machine.name);
            machine.boot();
        }
        disks
    }
}

impl Drop for Disks<'_> {
    fn drop(&mut self) {
        for machine in &self.0.machines {
            let _ = Command::new("umount").arg("-nl").arg(machine.dir.join("lib")).status();
        }
    }
}

/// Takes all free space for a while, including what the agent frees. Daemons that exit are restarted, as by their units.
pub(super) fn fill(operator: &Operator, machine: &Machine) {
    let start = Instant::now();
    while start.elapsed() < FULL_FOR {
        operator.on(machine.name, FILL);
        drop(operator.attempt(machine.name, "systemctl start proffer-agent"));
        sleep(Duration::from_secs(2));
    }
    operator.on(machine.name, "rm -r /var/lib/filler; systemctl start proffer-master proffer-agent");
}

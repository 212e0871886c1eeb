//! Finding again what an earlier life of the agent left.

use std::collections::BTreeSet;
use std::path::Path;

use proffer_lifecycle::{Found, FoundSupervisor};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::confine::Confinement;
use super::link::{Link, pin};
use super::machine::Machine;

impl Machine {
    /// Lists what is there, and links to the supervisors that live.
    pub(super) fn find(&mut self) -> Found {
        let mut found = Found::default();
        let mut pids = BTreeSet::new();
        for instance in self.dirs.instances() {
            let supervisor =
                match self.dirs.living(instance).and_then(|identity| Some((identity, pin(identity)?))) {
                    Some((identity, process)) => {
                        pids.insert(identity.pid);
                        // After an upgrade the old program keeps what it has, and new launches go to the new one.
                        if runs_program(identity.pid, &self.options.executor) && self.hides_covers(instance) {
                            self.shared.current().entry(identity.framework).or_insert(instance);
                        }
                        self.links.insert(instance, Link::living(instance, process));
                        FoundSupervisor::Living(identity.framework)
                    }
                    None => FoundSupervisor::Dead(self.dirs.recorded(instance)),
                };
            found.supervisors.insert(instance, supervisor);
        }
        self.kill_strange_supervisors(&pids);
        found.held = self.held();
        found
    }

    /// A supervisor that was on its way when the agent died may have left no trace but its process.
    fn kill_strange_supervisors(&self, known: &BTreeSet<i32>) {
        let Confinement::Cgroups(tree) = &self.confinement else { return };
        let group = tree.supervisors();
        for raw in group.processes().unwrap_or_default() {
            let Some(process) = Pid::from_raw(raw).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok())
            else {
                continue;
            };
            if !descends_from(raw, known) && group.processes().is_ok_and(|all| all.contains(&raw)) {
                tracing::warn!(pid = raw, "stopping a supervisor that belongs to no instance");
                let _ = pidfd_send_signal(&process, Signal::KILL);
            }
        }
    }
}

/// Whether a process runs the program that `program` is now.
fn runs_program(pid: i32, program: &Path) -> bool {
    let build = |path: &Path| proffer_launcher::build_id(path).ok();
    let now = build(program);
    now.is_some() && now == build(Path::new(&format!("/proc/{pid}/exe")))
}

/// Whether a process is one of `ancestors` or a descendant of one: their log pumps are.
fn descends_from(mut pid: i32, ancestors: &BTreeSet<i32>) -> bool {
    // Deeper than any supervisor's family.
    for _ in 0..16 {
        if ancestors.contains(&pid) {
            return true;
        }
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // The name may hold anything: the fields go on after its last parenthesis, with the state and the parent.
        let parent =
            stat.rsplit(')').next().and_then(|rest| rest.split_ascii_whitespace().nth(1)?.parse().ok());
        match parent {
            Some(parent) if parent > 1 => pid = parent,
            _ => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descent_is_followed_upwards() {
        let own = std::process::id() as i32;
        assert!(descends_from(own, &BTreeSet::from([own])));
        assert!(!descends_from(own, &BTreeSet::from([i32::MAX])));
    }
}

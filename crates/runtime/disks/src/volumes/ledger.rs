//! What an agent knows of its volumes: when it works on the disks, what it reports, and who may use a volume now.

use std::collections::BTreeMap;

use proffer_types::Role;
use proffer_types::volume::{
    VolumeCondition, VolumeGoal, VolumeInfo, VolumeName, VolumeRecord, VolumeReport,
};

use crate::volumes::{Held, Inventory, Job, Step, decide};

/// The masters accept no more.
const REPORTS_MAX: usize = 512;
const PROBLEM_BYTES_MAX: usize = 1 << 10;

/// Whether a volume can be used now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// It can.
    Ready,
    /// Ask again later. With the reason, for people.
    Wait(String),
    /// It cannot without an operator's help. With the reason, for people.
    Refused(String),
}

/// An operator's access to a volume's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// No task may use the volume meanwhile.
    Backup,
    /// Tasks may.
    LiveBackup,
    /// The volume gets the data of a backup.
    Restore,
}

/// The leader's records, and what the disks held after the last job.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// `None` until a leader has sent them.
    records: Option<Vec<VolumeRecord>>,
    /// The records are those of the current session.
    in_session: bool,
    /// `None` until the first job is done.
    inventory: Option<Inventory>,
    /// Steps that have failed, with the reason.
    failed: Vec<(Step, String)>,
    /// Steps since the last tick. One that fails or has no effect is repeated only after the next.
    tried: Vec<Step>,
    transfers: BTreeMap<VolumeName, Transfer>,
    /// The job that is out.
    job: Option<Job>,
    /// The disks may have changed since the last job began.
    wants_scan: bool,
    /// Something has changed that may call for a step. Launches come often, and need no comparison of the lists.
    unsettled: bool,
    unreported: bool,
    reported: Option<Vec<VolumeReport>>,
}

impl Ledger {
    /// Takes the leader's whole list.
    pub fn on_records(&mut self, mut records: Vec<VolumeRecord>) {
        for record in records.iter_mut().filter(|record| record.goal == VolumeGoal::Create) {
            let is_made =
                |old: &VolumeRecord| old.goal == VolumeGoal::Keep && old.info.key() == record.info.key();
            if self.records().iter().any(is_made) {
                record.goal = VolumeGoal::Keep;
            }
        }
        self.failed.retain(|(step, _)| records.iter().any(|record| record.info.key() == step.volume().key()));
        (self.records, self.in_session) = (Some(records), true);
        self.changed();
    }

    /// Nothing is changed or reported until the next list. Launches may still use the known volumes.
    pub fn on_session_lost(&mut self) {
        (self.in_session, self.reported) = (false, None);
    }

    /// Takes the result of the job that was out.
    pub fn on_done(&mut self, mut inventory: Inventory) {
        let done = self.job.take().unwrap_or_default();
        self.failed
            .retain(|(step, _)| done.steps.iter().all(|done| done.volume().key() != step.volume().key()));
        self.failed.append(&mut inventory.failed);
        self.inventory = Some(inventory);
        self.changed();
    }

    /// Has the disks scanned again, and failed steps retried.
    pub fn on_tick(&mut self) {
        self.tried.clear();
        (self.wants_scan, self.unsettled) = (true, true);
    }

    fn changed(&mut self) {
        (self.unsettled, self.unreported) = (true, true);
        let (Some(records), Some(inventory)) = (&mut self.records, &self.inventory) else { return };
        // Tasks may write to it before the masters hear that it exists. If it vanishes then, it must not be made again.
        for record in records.iter_mut().filter(|record| record.goal == VolumeGoal::Create) {
            if inventory.find(&record.info).is_some() {
                record.goal = VolumeGoal::Keep;
            }
        }
    }

    fn records(&self) -> &[VolumeRecord] {
        self.records.as_deref().unwrap_or_default()
    }

    fn failure(&self, volume: &VolumeInfo) -> Option<&String> {
        self.failed.iter().find(|(step, _)| step.volume().key() == volume.key()).map(|(_, why)| why)
    }

    /// The next job, unless one is out. `in_use` says whether a launch that was given a volume may still have a process.
    pub fn next_job(&mut self, in_use: impl Fn(&VolumeName) -> bool) -> Option<Job> {
        if self.job.is_some() || self.records.is_none() {
            return None;
        }
        let mut steps = Vec::new();
        if let Some(inventory) = self.inventory.as_ref().filter(|_| self.in_session && self.unsettled) {
            let in_use = |name: &VolumeName| in_use(name) || self.transfers.contains_key(name);
            steps = decide(self.records(), inventory, in_use);
            steps.retain(|step| !self.tried.contains(step));
            self.tried.extend(steps.iter().cloned());
            // A deletion may wait for a launch, whose end is not told here.
            self.unsettled = self.records().iter().any(|record| record.goal == VolumeGoal::Destroy);
        }
        if std::mem::take(&mut self.wants_scan) || self.inventory.is_none() || !steps.is_empty() {
            self.job = Some(Job { steps });
        }
        self.job.clone()
    }

    /// All volumes, if the leader has not been told this yet.
    pub fn take_report(&mut self) -> Option<Vec<VolumeReport>> {
        if !self.in_session || self.inventory.is_none() || !std::mem::take(&mut self.unreported) {
            return None;
        }
        let inventory = self.inventory.as_ref()?;
        let report = |info: &VolumeInfo, (condition, mut problem): (VolumeCondition, String)| {
            problem.truncate(problem.floor_char_boundary(PROBLEM_BYTES_MAX));
            let held = inventory.find(info);
            VolumeReport {
                info: held.map_or(info, |held| &held.info).clone(),
                condition,
                used_bytes: held.and_then(|held| held.used_bytes),
                enforced: held.is_some_and(|held| held.enforced),
                problem,
            }
        };
        let recorded = self.records().iter().filter_map(|record| {
            let condition = inventory.condition(record, self.failure(&record.info))?;
            // A job or a restore may be making it just now.
            let is_certain =
                self.job.is_none() && !self.wants_scan && !self.transfers.contains_key(&record.info.name);
            (condition.0 != VolumeCondition::Deleted || is_certain).then(|| report(&record.info, condition))
        });
        let is_unclaimed =
            |held: &&Held| self.records().iter().all(|record| record.info.key() != held.info.key());
        let unclaimed = inventory.held.iter().filter(is_unclaimed);
        let unclaimed = unclaimed.map(|held| report(&held.info, (VolumeCondition::Ready, String::new())));
        let reports = Some(recorded.chain(unclaimed).take(REPORTS_MAX).collect());
        if self.reported == reports {
            return None;
        }
        self.reported.clone_from(&reports);
        reports
    }

    fn record(&self, name: &VolumeName) -> Option<&VolumeRecord> {
        self.records().iter().find(|record| record.info.name == *name && record.goal != VolumeGoal::Destroy)
    }

    /// The volume that launches get under this name, as it is stored.
    pub fn find(&self, name: &VolumeName) -> Option<&VolumeInfo> {
        Some(&self.inventory.as_ref()?.find(&self.record(name)?.info)?.info)
    }

    /// Whether a launch of `role` may have a volume now. `in_use` says whether another launch has it.
    pub fn access(&self, name: &VolumeName, role: &Role, in_use: bool) -> Access {
        if name.role() != role {
            return Access::Refused(format!("volume {name} does not belong to role {role}"));
        }
        let (Some(_), Some(inventory)) = (&self.records, &self.inventory) else {
            return Access::Wait(format!("waiting for the masters' record of volume {name}"));
        };
        let Some(record) = self.record(name) else {
            return Access::Refused(format!("volume {name} is not on this agent, or was destroyed"));
        };
        let failure = self.failure(&record.info);
        let wait = |what: &str| Access::Wait(format!("waiting for volume {name}: {what}"));
        match (inventory.condition(record, failure), self.transfers.get(name)) {
            (_, Some(Transfer::Backup)) => wait("it is being backed up"),
            (_, Some(Transfer::Restore)) => wait("it is being restored"),
            (None, _) => wait("it is being created"),
            (Some((VolumeCondition::Ready, _)), _) => match self.find(name) {
                _ if in_use && !record.info.shared => wait("another task still uses it"),
                Some(held) if held.bytes < record.info.bytes && failure.is_none() => wait("it is growing"),
                _ => Access::Ready,
            },
            (Some((VolumeCondition::Failed, _)), _) if self.is_replacing(name) => {
                wait("an earlier volume with its name is being deleted")
            }
            (Some((_, why)), _) => Access::Refused(format!("volume {name} cannot be used: {why}")),
        }
    }

    fn is_replacing(&self, name: &VolumeName) -> bool {
        let doomed = self.records().iter().filter(|record| record.goal == VolumeGoal::Destroy);
        doomed.filter(|record| record.info.name == *name).any(|record| self.failure(&record.info).is_none())
    }

    /// Begins a backup or a restore, and returns the volume as it is or will be stored. Until [`end`](Self::end) it is not
    /// deleted. An unclaimed volume can be backed up too.
    ///
    /// # Errors
    /// Why it cannot begin: never [`Access::Ready`].
    pub fn begin(
        &mut self,
        (name, uid): (&VolumeName, u64),
        transfer: Transfer,
        in_use: bool,
    ) -> Result<VolumeInfo, Access> {
        let refused = |why: &str| Err(Access::Refused(format!("volume {name} {why}")));
        let pending = || Err(Access::Wait(format!("volume {name} is not ready yet")));
        let (Some(inventory), true) = (&self.inventory, self.in_session) else { return pending() };
        let record = self.records().iter().find(|record| record.info.key() == (name, uid));
        let held = inventory.held.iter().find(|held| held.info.key() == (name, uid));
        let volume = match (record, held) {
            (Some(VolumeRecord { goal: VolumeGoal::Destroy, .. }), _) => {
                return refused("is being destroyed");
            }
            (None, Some(_)) if transfer == Transfer::Restore => {
                return refused("is unclaimed: adopt it first");
            }
            (_, Some(held)) => &held.info,
            (Some(VolumeRecord { goal: VolumeGoal::Restore, info }), None)
                if transfer == Transfer::Restore =>
            {
                info
            }
            (Some(record), None) => match inventory.condition(record, self.failure(&record.info)) {
                Some((_, why)) => return refused(&format!("cannot be used: {why}")),
                None => return pending(),
            },
            (None, None) => return refused("is not on its agent"),
        };
        match transfer {
            // One that was interrupted may still be cleaning up.
            _ if self.transfers.contains_key(name) => {
                return Err(Access::Wait(format!("volume {name} is being backed up or restored already")));
            }
            Transfer::Backup if in_use => {
                return refused(
                    "is in use: stop its tasks, or add --live to copy files that may change during the backup",
                );
            }
            Transfer::Restore if in_use => return refused("is in use: stop its tasks first"),
            _ => {}
        }
        let volume = volume.clone();
        self.transfers.insert(name.clone(), transfer);
        Ok(volume)
    }

    /// A backup or a restore has ended, in whichever way.
    pub fn end(&mut self, name: &VolumeName) {
        self.transfers.remove(name);
        self.wants_scan = true;
    }
}

//! Turns the agent's state into checkpoint records, and back.

use super::revocable::Eviction;
use super::task::Task;
use super::{Core, Phase, Record, needs};

impl Core {
    /// The records from which [`Core::recover`] makes the present state: for rewriting the checkpoint.
    pub fn records(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for (&launch, task) in &self.held {
            task.records(launch, &mut records);
            let devices = self.devices.granted.get(&launch).cloned();
            records.extend(devices.map(|devices| Record::Devices(vec![(launch, devices)])));
        }
        // Last, because the records of launches and kills count their own numbers.
        records.push(Record::Seen(self.last_seq));
        records
    }

    /// Replays a record of the checkpoint.
    pub(super) fn restore(&mut self, record: Record) {
        match record {
            Record::Launch(order) => {
                self.last_seq = self.last_seq.max(order.agent_seq);
                // It is written once more when it is known which image its tag means.
                match self.held.get_mut(&order.launch) {
                    Some(task) => (task.image, task.order) = (needs::pinned(&order), Some(*order)),
                    None => self.hold(*order),
                }
            }
            Record::Assigned { launch, instance } => {
                if let Some(task) = self.held.get_mut(&launch) {
                    task.instance = Some(instance);
                    task.phase = Phase::Recovering;
                }
            }
            Record::Devices(grants) => self.devices.granted.extend(grants),
            Record::Kill { launch, order } => {
                self.last_seq = self.last_seq.max(order.agent_seq);
                if let Some(task) = self.held.get_mut(&launch) {
                    task.kill = Some(order);
                    task.eviction = task.eviction.or_else(|| Eviction::of_order(order));
                }
            }
            Record::Seen(seq) => self.last_seq = seq,
            Record::Status { launch, status } => {
                let task = self.held.entry(launch).or_insert_with(|| Task::new(None, Phase::Ended));
                if status.state.is_terminal() {
                    task.phase = Phase::Ended;
                } else if task.executor().is_some() {
                    task.phase = Phase::Running;
                }
                task.updates.restore(status);
            }
            Record::Forget(launch) => {
                if let Some(task) = self.held.get_mut(&launch) {
                    task.forget = true;
                    task.accept_kill_unsaid();
                }
            }
            Record::Forgotten(launch) => drop(self.let_go(launch)),
            Record::Handed(launch) => {
                if let Some(task) = self.held.get_mut(&launch) {
                    task.phase = Phase::Launching;
                }
            }
            Record::Heard { launch, seq } => {
                if let Some(task) = self.held.get_mut(&launch) {
                    task.heard = seq;
                    if task.phase == Phase::Launching {
                        task.phase = Phase::Running;
                    }
                }
            }
            Record::Condemned { launch, reason } => {
                if let Some(task) = self.held.get_mut(&launch) {
                    task.condemned = Some(reason);
                }
            }
        }
    }
}

//! What is known about a task at one moment.

use core::net::Ipv4Addr;

use crate::checks::{CAUSE_BYTES_MAX, CheckResult};
use crate::preemption::{EVICTED, PREEMPTED, Reclaim};
use crate::{Reason, Role, Source, TaskState, legacy};

/// Devices beyond this are not listed.
pub(crate) const DEVICES_BYTES_MAX: usize = 2 << 10;

/// The status of a task. [`crate::Status`] documents the fields that it has too.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    pub master_seq: u32,
    pub task_seq: u32,
    pub state: TaskState,
    pub reason: Reason,
    pub source: Source,
    pub message: String,
    pub exit_code: Option<i32>,
    pub signal: Option<i32>,
    pub memory_peak_bytes: Option<u64>,
    pub isolation: Option<String>,
    pub wall_ms: u64,
    pub healthy: Option<bool>,
    pub ready: Option<bool>,
    pub output_dropped_bytes: Option<u64>,
    pub payload: Payload,
    pub image: Option<[u8; 32]>,
    /// Boxed, because few statuses have one.
    pub reclaim: Option<Box<Reclaim>>,
}

/// The part of a status that depends on who runs the task. An executor cannot report what an agent observes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Payload {
    #[default]
    None,
    /// From the agent; never empty.
    Observed(Box<Observed>),
    /// From a custom executor, for its framework; never empty.
    Data(Box<[u8]>),
    /// From the relay of a Mesos executor: an encoded `StatusDetails`.
    MesosDetails(Box<[u8]>),
}

/// What an agent knows about a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Observed {
    pub checks: Vec<CheckResult>,
    /// The address in its named network.
    pub address: Option<Ipv4Addr>,
    /// Its exclusive devices, each as `RESOURCE=NAME`.
    pub devices: Vec<String>,
}

/// Cuts the observation to its limits.
impl From<Observed> for Payload {
    fn from(mut observed: Observed) -> Self {
        for CheckResult { last_failure: cause, .. } in &mut observed.checks {
            cause.truncate(cause.floor_char_boundary(CAUSE_BYTES_MAX));
        }
        let mut bytes = 0;
        observed.devices.retain(|name| !name.is_empty() && !name.contains('\0'));
        observed.devices.retain(|name| {
            bytes += name.len() + 1;
            bytes <= DEVICES_BYTES_MAX
        });
        if observed == Observed::default() { Self::None } else { Self::Observed(Box::new(observed)) }
    }
}

impl Payload {
    /// Roughly the memory that it takes.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Self::None => 0,
            Self::Data(data) | Self::MesosDetails(data) => data.len(),
            Self::Observed(observed) => {
                let checks = observed.checks.iter().map(|it| size_of_val(it) + it.last_failure.len());
                let devices = observed.devices.iter().map(|it| size_of_val(it) + it.len());
                size_of::<Observed>() + checks.chain(devices).sum::<usize>()
            }
        }
    }
}

impl Status {
    /// A status with only a state, a reason and a source.
    pub fn new(state: TaskState, reason: Reason, source: Source) -> Self {
        Self {
            master_seq: 0,
            task_seq: 0,
            state,
            reason,
            source,
            message: String::new(),
            exit_code: None,
            signal: None,
            memory_peak_bytes: None,
            isolation: None,
            wall_ms: 0,
            healthy: None,
            ready: None,
            output_dropped_bytes: None,
            payload: Payload::None,
            image: None,
            reclaim: None,
        }
    }

    /// The position among the statuses of the launch.
    pub fn position(&self) -> (u32, u32) {
        (self.master_seq, self.task_seq)
    }

    /// Whether it only reports the new result of a check.
    pub fn is_check(&self) -> bool {
        self.reason == Reason::CheckChanged && !self.state.is_terminal()
    }

    fn observed(&self) -> Option<&Observed> {
        if let Payload::Observed(observed) = &self.payload { Some(observed) } else { None }
    }

    /// Has no effect on an executor's data.
    fn observe(&mut self, change: impl FnOnce(&mut Observed)) {
        let mut observed = match &mut self.payload {
            Payload::None => Observed::default(),
            Payload::Observed(observed) => std::mem::take(&mut **observed),
            Payload::Data(_) | Payload::MesosDetails(_) => return,
        };
        change(&mut observed);
        self.payload = observed.into();
    }

    pub fn checks(&self) -> &[CheckResult] {
        self.observed().map_or(&[], |observed| &observed.checks)
    }

    pub fn set_checks(&mut self, results: &[CheckResult]) {
        self.observe(|observed| observed.checks = results.to_vec());
    }

    pub fn network_address(&self) -> Option<Ipv4Addr> {
        self.observed()?.address
    }

    pub fn set_network_address(&mut self, address: Ipv4Addr) {
        self.observe(|observed| observed.address = Some(address));
    }

    pub fn devices(&self) -> &[String] {
        self.observed().map_or(&[], |observed| &observed.devices)
    }

    pub fn set_devices(&mut self, devices: &[String]) {
        self.observe(|observed| observed.devices = devices.to_vec());
    }

    /// Whether the task is about to be preempted, or was preempted or evicted.
    pub fn reclaim(&self) -> Option<Reclaim> {
        self.reclaim.as_deref().cloned()
    }

    /// Whether the task was preempted or evicted. It has not failed, and can be launched again at once.
    pub fn is_reclaimed(&self) -> bool {
        matches!(self.reclaim(), Some(Reclaim::Preempted { .. } | Reclaim::Evicted))
    }

    /// The reason as the API shows it: `preempted`, `evicted`, or the name of [`Status::reason`].
    pub fn reason_word(&self) -> &'static str {
        match self.reclaim() {
            Some(Reclaim::Preempted { .. }) => PREEMPTED,
            Some(Reclaim::Evicted) => EVICTED,
            Some(Reclaim::Notice { .. }) | None => self.reason.name(),
        }
    }

    /// Marks a `KILLING` or `KILLED` status as an eviction.
    pub fn set_evicted(&mut self, why: &str) {
        self.reason = Reason::KilledByOperator;
        self.set_reclaim(Reclaim::Evicted, why);
    }

    /// Marks a `KILLING` or `KILLED` status as a preemption for `role`.
    pub fn set_preempted(&mut self, role: &Role) {
        (self.reason, self.source) = (Reason::KilledByOperator, Source::Master);
        self.set_reclaim(Reclaim::Preempted { role: role.clone() }, "");
    }

    /// Adds a preemption notice to the status of a live task.
    pub fn set_notice(&mut self, role: &Role, kill_in_ms: u64) {
        self.source = Source::Master;
        self.set_reclaim(Reclaim::Notice { role: role.clone(), kill_in_ms: kill_in_ms / 1_000 * 1_000 }, "");
    }

    /// Removes a preemption notice.
    pub fn clear_notice(&mut self) {
        if self.reclaim.take_if(|reclaim| matches!(**reclaim, Reclaim::Notice { .. })).is_some() {
            self.message = legacy::message::without_headline(&self.message).to_owned();
        }
    }

    fn set_reclaim(&mut self, reclaim: Reclaim, why: &str) {
        self.message = legacy::message::with_headline(&reclaim, why, &self.message);
        self.reclaim = Some(Box::new(reclaim));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MESSAGE_BYTES_MAX;

    fn status(state: TaskState, message: &str) -> Status {
        Status { message: message.into(), ..Status::new(state, Reason::None, Source::Agent) }
    }

    #[test]
    fn a_notice_is_read_back_and_removed_without_a_trace_in_the_message() {
        let role = Role::new("eng/in").unwrap();
        for message in ["", "pulling - layer 3"] {
            let mut noticed = status(TaskState::Running, message);
            noticed.set_notice(&role, 29_900);
            assert_eq!(noticed.reclaim(), Some(Reclaim::Notice { role: role.clone(), kill_in_ms: 29_000 }));
            assert_eq!((noticed.is_reclaimed(), noticed.reason_word()), (false, ""));
            noticed.clear_notice();
            assert_eq!((noticed.reclaim(), noticed.message.as_str()), (None, message));
        }
    }

    #[test]
    fn preemption_and_eviction_have_their_own_words_and_the_nearest_old_reason() {
        let role = Role::new("web").unwrap();
        let mut preempted = status(TaskState::Killed, &"ä".repeat(MESSAGE_BYTES_MAX / 2));
        preempted.set_preempted(&role);
        assert_eq!(preempted.reclaim(), Some(Reclaim::Preempted { role }));
        assert!(preempted.message.len() <= MESSAGE_BYTES_MAX);
        let mut evicted = status(TaskState::Killed, "");
        evicted.set_evicted("memory pressure");
        for (status, word) in [(preempted, "preempted"), (evicted, "evicted")] {
            assert_eq!((status.reason, status.reason_word()), (Reason::KilledByOperator, word));
        }
    }
}

//! The released methods of the frozen types, in terms of the records.

use core::net::Ipv4Addr;

use super::data;
use crate::checks::CheckResult;
use crate::container::HealthCheck;
use crate::host_access::HostAccess;
use crate::network::Membership;
use crate::preemption::Reclaim;
use crate::record::{self, Observed};
use crate::{Reason, Role, Source, SpecDigest, Status, TaskSpec, TaskState};

/// An empty command with the default settings.
impl Default for TaskSpec {
    fn default() -> Self {
        record::TaskSpec::default().to_frozen()
    }
}

impl TaskSpec {
    fn record(&self) -> record::TaskSpec {
        record::TaskSpec::from_frozen(self)
    }

    fn edit(&mut self, change: impl FnOnce(&mut record::TaskSpec)) {
        let mut record = self.record();
        change(&mut record);
        *self = record.to_frozen();
    }

    /// What identifies the spec: the SHA-256 of its canonical encoding.
    pub fn digest(&self) -> SpecDigest {
        self.record().digest()
    }

    /// The size of its canonical encoding in bytes, which counts towards the limit of all specs of a framework.
    pub fn encoded_bytes(&self) -> u64 {
        self.record().encoded_bytes()
    }

    /// Its size with each byte of files and data counted once.
    pub fn plain_bytes(&self) -> u64 {
        self.record().plain_bytes()
    }

    /// What counts towards the limit of one spec. Its files, and data for a Mesos executor, have their own limits.
    pub fn limited_bytes(&self) -> u64 {
        self.record().limited_bytes()
    }

    /// The lowest cluster version that supports it.
    pub fn level(&self) -> u32 {
        self.record().level()
    }

    /// Whether it is an executor that speaks Mesos's API.
    pub fn is_mesos_executor(&self) -> bool {
        self.record().is_mesos_executor()
    }

    /// Whether a Mesos executor runs it.
    pub fn has_mesos_executor(&self) -> bool {
        self.record().has_mesos_executor()
    }

    /// Its health checks.
    pub fn health_checks(&self) -> impl Iterator<Item = &HealthCheck> {
        self.health.iter().chain(&self.more_health)
    }

    /// The features that an agent needs for the fields that this spec uses.
    pub fn implied_needs(&self) -> impl Iterator<Item = &'static str> {
        let record = self.record();
        let needs = Vec::from_iter(record.implied_needs());
        let spelled = Vec::from_iter(record.spelling.needs().filter(|need| !needs.contains(need)));
        needs.into_iter().chain(spelled)
    }

    /// Its shared devices, capabilities and privileges.
    pub fn host_access(&self) -> HostAccess {
        self.record().host_access
    }

    /// Replaces the task's shared devices, capabilities and privileges. An elevated task has the node's user ids.
    pub fn set_host_access(&mut self, access: &HostAccess) {
        self.edit(|spec| spec.set_host_access(access));
    }

    /// Its named network, if it has one.
    pub fn membership(&self) -> Option<Membership> {
        self.record().membership
    }

    /// Puts the task into a named network. Its ports are published as in a bridge network.
    pub fn join_network(&mut self, membership: &Membership) {
        self.edit(|spec| spec.join_network(membership));
    }
}

impl Status {
    fn record(&self) -> record::Status {
        record::Status::from_frozen(self)
    }

    fn edit(&mut self, change: impl FnOnce(&mut record::Status)) {
        let mut record = self.record();
        change(&mut record);
        *self = record.to_frozen();
    }

    /// A status with only a state, a reason and a source.
    pub fn new(state: TaskState, reason: Reason, source: Source) -> Self {
        record::Status::new(state, reason, source).to_frozen()
    }

    /// The position among the statuses of the launch.
    pub fn position(&self) -> (u32, u32) {
        (self.master_seq, self.task_seq)
    }

    /// Whether it only reports the new result of a check.
    pub fn is_check(&self) -> bool {
        self.record().is_check()
    }

    /// The result of each check that has had one. Empty if the agent lacks the feature
    /// [`CHECK_RESULTS`](crate::features::CHECK_RESULTS).
    pub fn checks(&self) -> Vec<CheckResult> {
        self.record().checks().to_vec()
    }

    /// Replaces the status's data by these results.
    pub fn set_checks(&mut self, results: &[CheckResult]) {
        self.data = data::encode(&Observed { checks: results.to_vec(), ..Observed::default() }.into());
    }

    /// The task's address in its named network. Statuses that the masters create have none, nor do those of an executor's tasks.
    pub fn network_address(&self) -> Option<Ipv4Addr> {
        self.record().network_address()
    }

    #[doc(hidden)]
    pub fn set_network_address(&mut self, address: Ipv4Addr) {
        self.edit(|status| status.set_network_address(address));
    }

    /// The exclusive devices that the agent has assigned, each as `RESOURCE=NAME`. Statuses that the masters create have none.
    pub fn devices(&self) -> Vec<String> {
        self.record().devices().to_vec()
    }

    #[doc(hidden)]
    pub fn set_devices(&mut self, devices: &[String]) {
        self.edit(|status| status.set_devices(devices));
    }

    /// Whether the task is about to be preempted, or was preempted or evicted. [`Status::reason`] shows the last two as
    /// [`Reason::KilledByOperator`].
    pub fn reclaim(&self) -> Option<Reclaim> {
        self.record().reclaim()
    }

    /// Whether the task was preempted or evicted. It has not failed, and can be launched again at once.
    pub fn is_reclaimed(&self) -> bool {
        self.record().is_reclaimed()
    }

    /// The reason as the API shows it: `preempted`, `evicted`, or the name of [`Status::reason`].
    pub fn reason_word(&self) -> &'static str {
        self.record().reason_word()
    }

    /// Marks a `KILLING` or `KILLED` status as an eviction.
    pub fn set_evicted(&mut self, why: &str) {
        self.edit(|status| status.set_evicted(why));
    }

    /// Marks a `KILLING` or `KILLED` status as a preemption for `role`.
    pub fn set_preempted(&mut self, role: &Role) {
        self.edit(|status| status.set_preempted(role));
    }

    /// Adds a preemption notice to the status of a live task.
    pub fn set_notice(&mut self, role: &Role, kill_in_ms: u64) {
        self.edit(|status| status.set_notice(role, kill_in_ms));
    }

    /// Removes a preemption notice.
    pub fn clear_notice(&mut self) {
        self.edit(record::Status::clear_notice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: TaskState, message: &str) -> Status {
        Status { message: message.into(), ..Status::new(state, Reason::None, Source::Agent) }
    }

    #[test]
    fn an_executor_cannot_forge_a_preemption() {
        assert_eq!(status(TaskState::Running, "to be preempted for role web in 3 s").reclaim(), None);
        let killed = status(TaskState::Killed, "preempted for role web");
        assert_eq!(Status { reason: Reason::KilledByOperator, ..killed }.reclaim(), None);
    }
}

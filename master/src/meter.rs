//! What a master counts and times while it works. Whoever works only adds to numbers here; `web/metrics.rs` makes the
//! text of them when it is asked for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_broker::{EndedOffer, OfferEnd};
use proffer_registry::PreemptionStep;
use proffer_support::telemetry::metrics::{Catalogue, Counters, Durations};
use proffer_types::record::Status;
use proffer_types::{AgentId, Reason, Role, TaskState};
use proffer_wire::agent::v1::AgentFigures;

/// Roles with labels of their own. Frameworks choose the names, and each costs Prometheus some memory for ever.
const ROLES_MAX: usize = 100;
/// The label of all others. No role can have this name.
const OTHER_ROLES: &str = "*/other";
/// Phases that an agent may name, and the longest name: a later version may have others than this one.
const PHASES_MAX: usize = 16;
const PHASE_BYTES_MAX: usize = 32;

/// The numbers of one master.
#[derive(Debug)]
pub(crate) struct Meter {
    catalogue: Catalogue,
    offers_made: Counters,
    offers_ended: Counters,
    answers: Durations,
    launches: Durations,
    updates: Durations,
    tasks_ended: Counters,
    preemption_notices: Counters,
    preemptions: Counters,
    refused_launches: Counters,
    refused_calls: Counters,
    refused_mesos_fields: Counters,
    handshakes: Counters,
    commits: Durations,
    writes: Durations,
    /// Notices that waited when the driver looked last.
    notices: AtomicUsize,
    roles: Mutex<BTreeSet<Role>>,
    /// What agents said last of themselves.
    nodes: Mutex<BTreeMap<AgentId, AgentFigures>>,
}

impl Default for Meter {
    fn default() -> Self {
        let mut list = Catalogue::default();
        let meter = Self {
            offers_made: list.counters("proffer_offers_made", &["role"], "Offers made"),
            offers_ended: list.counters(
                "proffer_offers_ended",
                &["role", "how"],
                "Offers that were closed: `accepted`, `declined`, `expired` without a response, or `rescinded` for another reason",
            ),
            answers: list.durations(
                "proffer_offer_answer_seconds",
                &["role"],
                "Time from sending an offer until its framework accepted or declined it",
            ),
            launches: list.durations(
                "proffer_launch_seconds",
                &["role"],
                "Time from accepting a task until it was reported `RUNNING`",
            ),
            updates: list.durations(
                "proffer_update_seconds",
                &["role"],
                "Time from committing a task's status until its framework acknowledged it",
            ),
            tasks_ended: list.counters("proffer_tasks_ended", &["state", "reason"], "Tasks that reached a terminal state"),
            preemption_notices: list.counters(
                "proffer_preemption_notices",
                &["role", "how"],
                "Preemption notices for tasks and executors of a role: `given` or `withdrawn`",
            ),
            preemptions: list.counters(
                "proffer_preemptions",
                &["role", "for_role"],
                "Tasks and executors of a role that were killed for another role's guarantee",
            ),
            refused_launches: list.counters(
                "proffer_refused_launches",
                &["reason"],
                "Tasks in Accept calls that were refused",
            ),
            refused_calls: list.counters(
                "proffer_refused_calls",
                &["reason"],
                "gRPC calls to this master that were refused or failed",
            ),
            refused_mesos_fields: list.counters(
                "proffer_mesos_refused_fields",
                &["field"],
                "Tasks, operations and calls of the Mesos API that were refused because of this field",
            ),
            handshakes: list.counters(
                "proffer_tls_handshakes",
                &["client"],
                "TLS handshakes that this master completed with a `node`, which presents a key, or an `other` client",
            ),
            commits: list.durations(
                "proffer_raft_commit_seconds",
                &[],
                "Time from proposing a log entry until a majority had stored it",
            ),
            writes: list.durations(
                "proffer_raft_fsync_seconds",
                &[],
                "Time to write to the log and sync it to disk (fdatasync)",
            ),
            notices: AtomicUsize::new(0),
            roles: Mutex::default(),
            nodes: Mutex::default(),
            catalogue: list,
        };
        // They are there from the start, as the ends of a role's offers are: a counter that begins with 20 does not grow,
        // and nobody would be told of that burst.
        for reason in Reason::ALL {
            meter.tasks_ended.add(&[TaskState::Failed.name(), reason.name()], 0.0);
        }
        meter
    }
}

impl Meter {
    /// What is counted here, for [`Catalogue::text`].
    pub(crate) fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    pub(crate) fn handshake(&self, is_node: bool) {
        self.handshakes.add(&[if is_node { "node" } else { "other" }], 1.0);
    }

    /// The label for a role: its name, unless there are too many.
    pub(crate) fn role(&self, role: &Role) -> String {
        let mut roles = lock(&self.roles);
        if !roles.contains(role) {
            if roles.len() >= ROLES_MAX {
                return OTHER_ROLES.to_owned();
            }
            roles.insert(role.clone());
            for how in ["accepted", "declined", "expired", "rescinded"] {
                self.offers_ended.add(&[role.as_str(), how], 0.0);
            }
        }
        role.as_str().to_owned()
    }

    pub(crate) fn offer_made(&self, role: &Role) {
        self.offers_made.add(&[&self.role(role)], 1.0);
    }

    pub(crate) fn offer_ended(&self, ended: &EndedOffer) {
        let role = self.role(&ended.role);
        let (how, is_answer) = match ended.end {
            OfferEnd::Accepted => ("accepted", true),
            OfferEnd::Declined => ("declined", true),
            OfferEnd::Expired => ("expired", false),
            OfferEnd::Rescinded => ("rescinded", false),
        };
        self.offers_ended.add(&[&role, how], 1.0);
        if is_answer {
            self.answers.observe(&[&role], Duration::from_millis(ended.lived_ms));
        }
    }

    pub(crate) fn task_runs(&self, role: &Role, after: Duration) {
        self.launches.observe(&[&self.role(role)], after);
    }

    pub(crate) fn task_ended(&self, status: &Status) {
        self.tasks_ended.add(&[status.state.name(), status.reason_word()], 1.0);
    }

    pub(crate) fn preemption(&self, role: &Role, step: &PreemptionStep) {
        let role = self.role(role);
        match step {
            PreemptionStep::Noticed => self.preemption_notices.add(&[&role, "given"], 1.0),
            PreemptionStep::Withdrawn => self.preemption_notices.add(&[&role, "withdrawn"], 1.0),
            PreemptionStep::Killed { for_role } => self.preemptions.add(&[&role, &self.role(for_role)], 1.0),
        }
    }

    pub(crate) fn acknowledged(&self, role: &Role, after: Duration) {
        self.updates.observe(&[&self.role(role)], after);
    }

    pub(crate) fn launch_refused(&self, reason: &str) {
        self.refused_launches.add(&[reason], 1.0);
    }

    pub(crate) fn mesos_field_refused(&self, field: &'static str) {
        self.refused_mesos_fields.add(&[field], 1.0);
    }

    pub(crate) fn call_refused(&self, reason: &str) {
        self.refused_calls.add(&[reason], 1.0);
    }

    pub(crate) fn committed(&self, after: Duration) {
        self.commits.observe(&[], after);
    }

    pub(crate) fn written(&self, after: Duration) {
        self.writes.observe(&[], after);
    }

    pub(crate) fn notices_wait(&self, count: usize) {
        self.notices.store(count, Ordering::Relaxed);
    }

    pub(crate) fn notices(&self) -> usize {
        self.notices.load(Ordering::Relaxed)
    }

    /// An agent told of itself.
    pub(crate) fn node(&self, agent: AgentId, mut figures: AgentFigures) {
        figures.launches.retain(|phase, _| phase.len() <= PHASE_BYTES_MAX);
        let evictions = figures.evictions.values().fold(0, |sum: u64, count| sum.saturating_add(*count));
        // Only the sum is served, so an agent cannot make the leader keep many names.
        figures.evictions = [(String::new(), evictions)].into();
        while figures.launches.len() > PHASES_MAX {
            figures.launches.pop_last();
        }
        lock(&self.nodes).insert(agent, figures);
    }

    /// What those agents told of themselves for which `keep` is true. The others are forgotten.
    pub(crate) fn nodes(&self, keep: impl Fn(AgentId) -> bool) -> BTreeMap<AgentId, AgentFigures> {
        let mut nodes = lock(&self.nodes);
        nodes.retain(|agent, _| keep(*agent));
        nodes.clone()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frameworks_cannot_make_labels_without_end() {
        let meter = Meter::default();
        let role = |n: usize| Role::new(&format!("r{n}")).expect("a role");
        (0..ROLES_MAX).for_each(|n| assert_eq!(meter.role(&role(n)), format!("r{n}")));
        assert_eq!(meter.role(&role(ROLES_MAX)), OTHER_ROLES);
        assert_eq!(meter.role(&role(0)), "r0", "a label stays");
        assert!(Role::new(OTHER_ROLES).is_err(), "no role has this name");
        let launches = (0..100).map(|n| (format!("{n:050}"), 1)).chain([("running".to_owned(), 7)]);
        meter.node(AgentId(1), AgentFigures { launches: launches.collect(), ..AgentFigures::default() });
        assert_eq!(meter.nodes(|_| true)[&AgentId(1)].launches, [("running".to_owned(), 7)].into());
    }
}

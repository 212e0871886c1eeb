//! Times what a leader sees happen: launches until they run, and statuses until they are acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use proffer_broker::EndedOffer;
use proffer_registry::{Change, Registry};
use proffer_types::record::Status;
use proffer_types::{LaunchId, Role, TaskState};
use proffer_wire::messages::refusal_code;

use crate::meter::Meter;
use crate::replica::Watch;

/// Statuses of a launch that its framework has not acknowledged, by their position.
struct Open {
    role: Role,
    since: Vec<((u32, u32), Instant)>,
}

/// The times at which things began, within one leadership.
pub(crate) struct Stopwatch {
    meter: Arc<Meter>,
    term: u64,
    staging: BTreeMap<LaunchId, Instant>,
    open: BTreeMap<LaunchId, Open>,
}

impl Stopwatch {
    pub(crate) fn new(meter: Arc<Meter>) -> Self {
        Self { meter, term: 0, staging: BTreeMap::new(), open: BTreeMap::new() }
    }

    fn status_changed(&mut self, registry: &Registry, launch: LaunchId, status: &Status, now: Instant) {
        let task = registry.task(launch);
        let began = if status.state == TaskState::Staging { None } else { self.staging.remove(&launch) };
        let Some(task) = task else { return };
        if let Some(began) = began.filter(|_| status.state == TaskState::Running) {
            self.meter.task_runs(&task.role, now - began);
        }
        if task.pending.last().is_some_and(|last| last.position() == status.position()) {
            let open = Open { role: task.role.clone(), since: Vec::new() };
            let open = self.open.entry(launch).or_insert(open);
            open.since.push((status.position(), now));
        }
    }

    fn acknowledged(&mut self, registry: &Registry, launch: LaunchId, now: Instant) {
        let Some(open) = self.open.get_mut(&launch) else { return };
        // Without a record there is nothing left to acknowledge.
        let pending = registry.task(launch).map(|task| task.pending.as_slice()).unwrap_or_default();
        open.since.retain(|(position, since)| {
            let waits = pending.iter().any(|status| status.position() == *position);
            if !waits {
                self.meter.acknowledged(&open.role, now - *since);
            }
            waits
        });
        if open.since.is_empty() {
            self.open.remove(&launch);
        }
    }
}

impl Watch for Stopwatch {
    fn applied(&mut self, term: u64, registry: &Registry, changes: &[Change]) {
        if self.term != term {
            self.term = term;
            self.staging.clear();
            self.open.clear();
        }
        let now = Instant::now();
        // An executor's record goes with the entry that ends it.
        let ended = changes.iter().filter_map(|change| match change {
            Change::ExecutorEnded { launch, .. } => Some(*launch),
            _ => None,
        });
        let ended: BTreeSet<LaunchId> = ended.collect();
        let is_executor = |launch: LaunchId| {
            registry.task(launch).map_or_else(|| ended.contains(&launch), |task| task.is_executor())
        };
        for change in changes {
            match change {
                Change::TaskLaunched { launch, .. } if !is_executor(*launch) => {
                    self.staging.insert(*launch, now);
                }
                Change::StatusChanged { launch, status, .. } => {
                    if status.state.is_terminal() && !is_executor(*launch) {
                        self.meter.task_ended(status);
                    }
                    self.status_changed(registry, *launch, status, now);
                }
                Change::Preemption { role, step } => self.meter.preemption(role, step),
                Change::Acknowledged { launch, .. } => self.acknowledged(registry, *launch, now),
                Change::Answered { answer, repeated: false } => {
                    answer.outcomes.iter().flatten().for_each(|refusal| {
                        self.meter.launch_refused(refusal_code(*refusal));
                    });
                }
                _ => {}
            }
        }
        // After the acknowledgement that may be in the same entry. Of a framework that is gone, nothing is acknowledged.
        for change in changes {
            if let Change::TaskRetired { launch, .. } = change {
                self.staging.remove(launch);
                self.open.remove(launch);
            }
        }
    }

    fn offer_ended(&mut self, ended: &EndedOffer) {
        self.meter.offer_ended(ended);
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::command::{AcceptPart, Ack, Attach, CallId, Command, Entry, Launch, Operation};
    use proffer_types::record::TaskSpec;
    use proffer_types::{
        AgentInfo, BootId, Caller, ClusterTime, FrameworkInfo, Reason, RequestId, Resources, Source, TaskId,
        TaskLaunch,
    };

    use super::*;

    /// A registry whose changes a stopwatch sees.
    struct Watched {
        registry: Registry,
        watch: Stopwatch,
    }

    impl Watched {
        fn apply(&mut self, command: Command) {
            let entry =
                Entry { term: 1, time: ClusterTime(0), wall_ms: 0, caller: Caller::anonymous(), command };
            let changes = self.registry.apply(self.registry.applied() + 1, 1, &entry);
            let rejected = changes.iter().find(|change| matches!(change, Change::Rejected { .. }));
            assert_eq!(rejected, None);
            self.watch.applied(1, &self.registry, &changes);
        }

        /// Whether a scrape would have this line.
        fn tells(&self, line: &str) -> bool {
            self.watch.meter.catalogue().text().lines().any(|other| other == line)
        }
    }

    #[test]
    fn a_task_is_timed_until_it_runs_and_until_its_end_is_acknowledged() {
        let mut all =
            Watched { registry: Registry::new(), watch: Stopwatch::new(Arc::new(Meter::default())) };
        let role = Role::new("batch").expect("a role");
        let info = FrameworkInfo { roles: vec![role.clone()], ..FrameworkInfo::default() };
        all.apply(Command::OpenSession { framework: None, origin: RequestId(2), info });
        let resources = Resources::parse("cpus:1").expect("resources");
        let info = AgentInfo { resources: resources.clone(), ..AgentInfo::default() };
        let (instance, boot_id) = (RequestId(1), BootId(1));
        all.apply(Command::RegisterAgent { instance, info: info.clone(), boot_id });
        let (framework, session) =
            all.registry.frameworks().map(|f| (f.id, f.session)).next().expect("a framework");
        let agent = all.registry.agents().next().expect("an agent").id;
        let digest = all.registry.digest_of_agent(agent, 0);
        all.apply(Command::AttachAgent(Attach {
            agent,
            instance,
            info,
            boot_id,
            last_seq: 0,
            digest,
            held: None,
        }));
        let call = |seq| CallId { framework, session, seq, done_below: 0, content: seq };

        let spec = TaskSpec {
            argv: vec!["true".into()],
            resources: Resources::parse("cpus:0.6").expect("resources"),
            ..TaskSpec::default()
        };
        let task = |name| {
            let task_id = TaskId::new(name).expect("a name");
            Ok(TaskLaunch { task_id, name: String::new(), env: BTreeMap::new(), array: None })
        };
        // There is no room for the second.
        let launch = Launch { spec: Arc::new(spec), tasks: vec![task("a"), task("b")] };
        let operations = vec![Operation::Launch(launch)];
        let parts = vec![AcceptPart { agent, role, offered: resources, operations }];
        all.apply(Command::Accept { call: call(1), atomic: false, parts });
        assert!(all.tells("proffer_refused_launches_total{reason=\"NOT_OFFERED\"} 1.0"));

        let launch = all.registry.tasks().next().expect("a task").launch_id;
        let attachment = all.registry.agent(agent).expect("the agent").attachment;
        let status =
            |task_seq, state, reason| Status { task_seq, ..Status::new(state, reason, Source::Task) };
        let running = status(1, TaskState::Running, Reason::None);
        all.apply(Command::Statuses { agent, attachment, statuses: vec![(launch, running)] });
        assert!(all.tells("proffer_launch_seconds_count{role=\"batch\"} 1"));
        let failed = status(2, TaskState::Failed, Reason::ExitCode);
        all.apply(Command::Statuses { agent, attachment, statuses: vec![(launch, failed)] });
        assert!(all.tells("proffer_tasks_ended_total{state=\"FAILED\",reason=\"exit_code\"} 1.0"));
        // The last acknowledgement covers the first status too, and ends the record.
        let acks = vec![Ack { launch, master_seq: 0, task_seq: 2 }];
        all.apply(Command::Acknowledge { call: call(2), acks });
        assert!(all.tells("proffer_update_seconds_count{role=\"batch\"} 2"));
        assert!(all.watch.open.is_empty() && all.watch.staging.is_empty(), "nothing is kept of it");
    }
}

//! A framework that keeps launching short tasks, some of them on an exclusive volume.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use proffer_client::credentials::Credentials;
use proffer_client::{
    AdminClient, CallError, Event, Handle, Launch, Mount, Offer, Options, Scheduler, TaskView, VolumeName,
};
use proffer_simulate::Rng;
use proffer_types::container::{Volume, VolumeSource};
use proffer_types::{AgentId, FrameworkInfo, Role, TaskSpec, TaskState};
use proffer_wire::admin::v1::CreateVolumeRequest;
use tokio::task::JoinSet;

use super::{DATA, Part, SHARED, Shared, script_prefix};
use crate::chaos::Result;
use crate::chaos::history::{Operation, Outcome, Update, event};
use crate::chaos::testbed::{ROLE, WAIT_LIMIT};
use crate::cluster::{named, spec};

const PLAIN: &str = "batch-";
const ON_VOLUME: &str = "volume-";
const RESOURCES: &str = "cpus:0.5;mem:64MiB";
const TASKS_PER_AGENT: usize = 2;
const RUN_TIME_MAX_MS: u64 = 2_500;
/// The time between two offers of an agent.
const FILTER: Option<Duration> = Some(Duration::from_millis(500));
/// How many of the newest launches are read.
const RECENT: usize = 4;

/// Whether a task id is one of this framework's.
pub(super) fn owns(task: &str) -> bool {
    task.starts_with(PLAIN) || task.starts_with(ON_VOLUME)
}

fn volume() -> VolumeName {
    format!("{ROLE}/exclusive").parse().expect("a valid name")
}

pub(super) async fn create_volume(admin: &AdminClient, agent: AgentId) -> Result<()> {
    let (name, agent_id) = (volume().to_string(), agent.0);
    let request = CreateVolumeRequest { name, size_bytes: 1 << 20, agent_id, ..Default::default() };
    Ok(admin.clone().with_deadline(WAIT_LIMIT).order(request).await?)
}

/// Runs one instance of the framework after the other.
pub(super) async fn run(
    shared: Arc<Shared>,
    masters: Vec<String>,
    credentials: Credentials,
    volume_agent: AgentId,
    rng: Rng,
) {
    let roles = vec![Role::new(ROLE).expect("a valid role")];
    let info =
        FrameworkInfo { name: ROLE.into(), roles, failover_timeout_ms: 3_600_000, ..Default::default() };
    let mut options = Options { connect_timeout: WAIT_LIMIT, volumes: true, ..Options::default() };
    let mut batch = Batch { shared: shared.clone(), volume_agent, rng, launches: 0, calls: JoinSet::new() };
    let error = 'instances: loop {
        let connect =
            Scheduler::connect_as(Some(credentials.clone()), &masters, info.clone(), options.clone());
        let (handle, mut events) = match connect.await {
            Ok(connected) => connected,
            Err(error) => break error.to_string(),
        };
        options.framework = Some(handle.identity().framework);
        shared.session.send_replace(Some(handle.clone()));
        loop {
            let event = tokio::select! {
                event = events.next() => event,
                // The writers keep using the old session until the new one has fenced it.
                () = shared.failover.notified() => break,
            };
            match event {
                Ok(Event::Offers(offers)) => {
                    for offer in offers {
                        let running =
                            events.tasks().values().filter(|task| task.agent == offer.agent).count();
                        batch.on_offer(handle.clone(), offer, running);
                    }
                }
                Ok(Event::Update(task)) => batch.on_update(&task),
                Ok(_) => {}
                Err(ended) => break 'instances ended.to_string(),
            }
        }
    };
    shared.lock().violations.push(format!("the batch framework lost its session: {error}"));
}

struct Batch {
    shared: Arc<Shared>,
    volume_agent: AgentId,
    rng: Rng,
    launches: u64,
    /// Calls run beside the event loop, because they wait for as long as there is no leader.
    calls: JoinSet<()>,
}

impl Batch {
    fn on_offer(&mut self, handle: Handle, offer: Offer, running: usize) {
        while self.calls.try_join_next().is_some() {}
        let is_free = offer.resources.volume(&volume()).is_some();
        if self.shared.stopping.load(Relaxed) || (running >= TASKS_PER_AGENT && !is_free) {
            self.calls.spawn(async move { drop(handle.decline(vec![offer.id], FILTER).await) });
            return;
        }
        // A launch on the volume while another task has it must be refused.
        let exclusive = is_free || (offer.agent == self.volume_agent && self.rng.percent(30));
        self.launches += 1;
        let task = format!("{}{}", if exclusive { ON_VOLUME } else { PLAIN }, self.launches);
        let launch = Launch { spec: Arc::new(self.spec(exclusive)), tasks: vec![named(&task)] };
        let shared = self.shared.clone();
        let call = shared.begin(&task, Operation::Launch(Outcome::Unknown));
        let recent = &mut self.shared.lock().recent;
        recent.insert(0, (task, 0));
        recent.truncate(RECENT);
        self.calls.spawn(async move {
            let outcome = match handle.launch(&offer, launch, FILTER).await {
                Ok(accepted) => match accepted.tasks().next() {
                    Some(Ok(launch)) => Outcome::Done(launch.0),
                    Some(Err(_)) => Outcome::Refused,
                    None => return,
                },
                Err(CallError::Refused(_)) => Outcome::Refused,
                Err(_) => return,
            };
            shared.complete(call, Operation::Launch(outcome));
        });
    }

    fn spec(&mut self, exclusive: bool) -> TaskSpec {
        let seconds = self.rng.below(RUN_TIME_MAX_MS) as f64 / 1_000.0;
        let script = format!("{} sleep {seconds}; log {}", script_prefix(exclusive), event::END);
        let mut spec = Arc::unwrap_or_clone(spec(RESOURCES, &["/bin/sh", "-c", &script]));
        let source = VolumeSource::Host(self.shared.dir.to_string_lossy().into_owned());
        spec.container.volumes.push(Volume { path: SHARED.into(), source, writable: true });
        if exclusive {
            spec.container.persistent.push(Mount { volume: volume(), path: DATA.into(), writable: true });
        }
        spec
    }

    fn on_update(&self, view: &TaskView) {
        let (task, status) = (view.task.as_str(), &view.status);
        let update = Update {
            task: task.into(),
            position: status.position(),
            state: status.state,
            reason: status.reason,
        };
        self.shared.lock().history.updates.push(update);
        if status.state.is_terminal() {
            self.shared.report_terminal(task);
        }
        if status.state == TaskState::Finished {
            self.shared.advance(if task.starts_with(ON_VOLUME) {
                Part::VolumeTasks
            } else {
                Part::BatchTasks
            });
        }
    }
}

//! A framework with a persistent volume and a reservation, both of which outlive it.
//!
//! ```text
//! stateful 127.0.0.1:5050 create db/notes sh -c 'date > data/created'
//! stateful 127.0.0.1:5050 run db/notes cat data/created
//! stateful 127.0.0.1:5050 destroy db/notes
//! ```
//!
//! `create` reserves resources, creates the volume and runs a command on it. `run` waits until both are offered, and runs
//! another command. `destroy` deletes the volume and releases the reservation.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use proffer_client::{
    CallError, Conversion, Event, EventStream, Handle, Labels, Launch, Mount, NewVolume, Offer, Options,
    Plan, Scheduler, VolumeName,
};
use proffer_types::{FrameworkInfo, Resources, TaskId, TaskLaunch, TaskSpec, TaskState};

const USAGE: &str = "usage: stateful MASTER[,MASTER…] create|run|destroy ROLE/NAME [COMMAND…]";
const VOLUME_BYTES: u64 = 16 << 20;

struct Job {
    volume: VolumeName,
    /// Identify the reservation, and keep other tasks of the role from using it.
    labels: Labels,
    wanted: Resources,
    task: TaskId,
    argv: Vec<String>,
}

/// What to do with an offer; `None` to decline it.
type Planner = fn(&Job, &Offer) -> Option<Plan>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [masters, verb, volume, argv @ ..] = &args[..] else { return Err(USAGE.into()) };
    let planner: Planner = match verb.as_str() {
        "create" => Job::create,
        "run" => Job::run,
        "destroy" => Job::destroy,
        _ => return Err(USAGE.into()),
    };
    let masters: Vec<String> = masters.split(',').map(str::to_owned).collect();
    let job = Job {
        volume: volume.parse()?,
        labels: Labels::from([("volume".into(), volume.clone())]),
        wanted: Resources::parse("cpus:0.1;mem:32MiB")?,
        task: TaskId::new(verb)?,
        argv: argv.to_vec(),
    };
    let info = FrameworkInfo {
        name: "stateful".into(),
        roles: vec![job.volume.role().clone()],
        labels: BTreeMap::from([("wants_volumes".into(), volume.clone())]),
        failover_timeout_ms: 0,
        ..FrameworkInfo::default()
    };
    let options = Options { volumes: true, ..Options::default() };
    let (handle, events) = Scheduler::connect(&masters, info, options).await?;
    let result = execute(&job, planner, &handle, events).await;
    handle.teardown().await?;
    result
}

impl Job {
    fn create(&self, offer: &Offer) -> Option<Plan> {
        let resources = offer.resources.draw(&self.wanted)?;
        let reserved = resources.reserve(&offer.role, &self.labels)?;
        let from = offer.resources.disk_for(&offer.role, None, VOLUME_BYTES)?;
        let name = self.volume.clone();
        let volume = NewVolume { name, bytes: VOLUME_BYTES, shared: false, labels: Labels::new() };
        let plan = Plan::new(vec![offer.id])
            .then(Conversion::Reserve { resources, labels: self.labels.clone() })
            .then(Conversion::Create { volume, from })
            .then(self.launch(reserved));
        Some(plan)
    }

    fn run(&self, offer: &Offer) -> Option<Plan> {
        let reserved = self.reservation(offer)?;
        Some(Plan::new(vec![offer.id]).then(self.launch(reserved)))
    }

    fn destroy(&self, offer: &Offer) -> Option<Plan> {
        let plan = Plan::new(vec![offer.id])
            .then(Conversion::Unreserve { resources: self.reservation(offer)? })
            .then(Conversion::Destroy { name: self.volume.clone() });
        Some(plan)
    }

    /// The reservation, if the offer has both it and the volume.
    fn reservation(&self, offer: &Offer) -> Option<Resources> {
        offer.resources.volume(&self.volume)?;
        let reserved = offer.resources.labelled(&self.labels);
        (!reserved.is_empty()).then_some(reserved)
    }

    fn launch(&self, resources: Resources) -> Launch {
        let mut spec = TaskSpec { argv: self.argv.clone(), resources, ..TaskSpec::default() };
        let mount = Mount { volume: self.volume.clone(), path: "data".into(), writable: true };
        spec.container.persistent.push(mount);
        let task_id = self.task.clone();
        let task = TaskLaunch { task_id, name: String::new(), env: BTreeMap::new(), array: None };
        Launch { spec: Arc::new(spec), tasks: vec![task] }
    }
}

/// Carries out the first possible plan, and waits for its task if it has one.
async fn execute(
    job: &Job,
    planner: Planner,
    handle: &Handle,
    mut events: EventStream,
) -> Result<(), Box<dyn Error>> {
    let mut launched = false;
    loop {
        let offers = match events.next().await? {
            Event::Offers(offers) => offers,
            Event::Update(task) if task.status.state == TaskState::Finished => return Ok(()),
            Event::Update(task) if task.status.state.is_terminal() => {
                return Err(format!("the task is {}: {}", task.status.state, task.status.message).into());
            }
            _ => continue,
        };
        for offer in offers {
            let Some(plan) = planner(job, &offer).filter(|_| !launched) else {
                handle.decline(vec![offer.id], None).await?;
                continue;
            };
            match handle.accept_plans(vec![plan], true, None).await {
                Ok(accepted) if accepted.tasks().next().is_none() => return Ok(()),
                Ok(_) => launched = true,
                Err(CallError::Refused(refused)) if refused.reason == "INVALID_OFFER" => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

//! A framework that launches as fast as it is told to, and times each task.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_client::credentials::Credentials;
use proffer_client::{CallError, Event, EventStream, Handle, Launch, Offer, Options, Scheduler};
use proffer_types::discovery::names_of_path;
use proffer_types::{OfferId, Resources, TaskId, TaskLaunch, TaskSpec, TaskState};
use tokio::task::JoinSet;

use crate::cluster::FINISHES;
use crate::cluster::{Failure, info};

const TASK_CPUS_MILLI: u64 = 500;
const TASK_RESOURCES: &str = "cpus:0.5;mem:1GiB";
/// How long the rest of an offer is refused if it is not needed.
const FILTER: Duration = Duration::from_secs(60);
/// Longer than any benchmark.
const FOR_EVER: Duration = Duration::from_secs(3_600);

/// What to launch.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    /// How many tasks in all.
    pub tasks: usize,
    /// The most tasks of one Accept, which takes one offer.
    pub per_accept: usize,
    /// The most Accepts that await their response.
    pub in_flight: usize,
    /// Whether tasks finish as soon as they run. Otherwise they run for ever.
    pub finish: bool,
}

/// A connected framework with its offers.
pub struct Launcher {
    /// For other calls.
    pub handle: Handle,
    events: EventStream,
    offers: BTreeMap<OfferId, Offer>,
    /// Offers beyond this number are declined for ever.
    offers_max: usize,
    next: usize,
    /// Whether tasks get DNS names.
    has_names: bool,
}

impl Launcher {
    /// Registers a framework that holds up to `offers_max` offers.
    ///
    /// # Errors
    /// No leader accepts it.
    pub async fn connect(
        masters: &[String],
        credentials: Option<Credentials>,
        name: &str,
        offers_max: usize,
    ) -> Result<Self, Failure> {
        let (handle, events) =
            Scheduler::connect_as(credentials, masters, info(name), Options::default()).await?;
        Ok(Self { handle, events, offers: BTreeMap::new(), offers_max, next: 0, has_names: false })
    }

    /// Registers a framework whose tasks are endpoints, a hundred for each name.
    ///
    /// # Errors
    /// No leader accepts it.
    pub async fn of_services(masters: &[String], credentials: Option<Credentials>) -> Result<Self, Failure> {
        let (handle, events) =
            Scheduler::standby_as(credentials, masters, info("apps"), Options::default()).await?;
        Ok(Self { handle, events, offers: BTreeMap::new(), offers_max: usize::MAX, next: 0, has_names: true })
    }

    /// Holds no more than this many offers from now on, and asks for them.
    ///
    /// # Errors
    /// The framework was ended.
    pub async fn hold(&mut self, offers_max: usize) -> Result<(), Failure> {
        self.offers_max = offers_max;
        let held = std::mem::take(&mut self.offers).into_keys();
        for some in Vec::from_iter(held).chunks(1_000) {
            self.handle.decline(some.to_vec(), Some(FOR_EVER)).await?;
        }
        Ok(self.handle.revive(Vec::new()).await?)
    }

    /// Runs a job. Returns, for each task, the time from its Accept until it was seen running (milliseconds).
    ///
    /// # Errors
    /// A task was refused or has failed, or the framework was ended.
    pub async fn run(&mut self, job: Job) -> Result<Vec<f64>, Failure> {
        let argv = if job.finish { vec![FINISHES.into()] } else { vec!["sleep".into(), "infinity".into()] };
        let spec =
            Arc::new(TaskSpec { argv, resources: Resources::parse(TASK_RESOURCES)?, ..TaskSpec::default() });
        let last_state = if job.finish { TaskState::Finished } else { TaskState::Running };
        let (mut unsent, mut done, first) = (job.tasks, 0, self.next);
        let (mut sent_at, mut times) = (Vec::with_capacity(job.tasks), Vec::with_capacity(job.tasks));
        let mut accepts = JoinSet::new();
        while done < job.tasks || !accepts.is_empty() {
            while unsent > 0
                && accepts.len() < job.in_flight
                && let Some((_, offer)) = self.offers.pop_last()
            {
                let fit = (offer.resources.cpus_milli() / TASK_CPUS_MILLI) as usize;
                let count = fit.min(job.per_accept).min(unsent);
                unsent -= count;
                sent_at.resize(sent_at.len() + count, Instant::now());
                let mut spec = spec.clone();
                if self.has_names {
                    Arc::make_mut(&mut spec).discovery.names =
                        names_of_path(&format!("/shop/service-{}", self.next / 100));
                }
                let launch = Launch { spec, tasks: self.name_tasks(count)? };
                // The rest of this offer is needed again unless the other offers can take the remaining tasks.
                let is_needed = count > 0 && unsent > self.offers.len().saturating_mul(job.per_accept);
                let filter = if is_needed { Duration::ZERO } else { FILTER };
                accepts.spawn(accept(self.handle.clone(), offer, launch, Some(filter)));
            }
            tokio::select! {
                biased;
                Some(accepted) = accepts.join_next() => unsent += accepted??,
                event = self.step() => {
                    let Some((number, state)) = event?.filter(|(number, _)| *number >= first) else { continue };
                    if state == TaskState::Running {
                        times.push(sent_at[number - first].elapsed().as_secs_f64() * 1e3);
                    }
                    done += usize::from(state == last_state);
                }
            }
        }
        Ok(times)
    }

    /// How many tasks the SDK knows.
    pub fn tasks(&self) -> usize {
        self.events.tasks().len()
    }

    fn name_tasks(&mut self, count: usize) -> Result<Vec<TaskLaunch>, Failure> {
        self.next += count;
        let task = |n: usize| {
            let task_id = TaskId::new(&format!("task-{n}"))?;
            Ok(TaskLaunch { task_id, name: String::new(), env: BTreeMap::new(), array: None })
        };
        (self.next - count..self.next).map(task).collect()
    }

    /// Handles one event. Returns the number and the state of a task, if it is an update. Cancel safe.
    async fn step(&mut self) -> Result<Option<(usize, TaskState)>, Failure> {
        match self.events.next().await? {
            Event::Offers(mut offers) => {
                let room = self.offers_max.saturating_sub(self.offers.len()).min(offers.len());
                self.decline(offers.drain(room..).map(|offer| offer.id).collect());
                self.offers.extend(offers.into_iter().map(|offer| (offer.id, offer)));
            }
            Event::Rescinded(ids) => ids.iter().for_each(|id| drop(self.offers.remove(id))),
            Event::Disconnected => self.offers.clear(),
            Event::Update(view) => {
                let state = view.status.state;
                if !matches!(state, TaskState::Staging | TaskState::Running | TaskState::Finished) {
                    return Err(format!("{} is {state}: {}", view.task, view.status.reason).into());
                }
                return Ok(Some((view.task.as_str().trim_start_matches("task-").parse()?, state)));
            }
            _ => {}
        }
        Ok(None)
    }

    fn decline(&self, offers: Vec<OfferId>) {
        for some in offers.chunks(1_000) {
            let (handle, some) = (self.handle.clone(), some.to_vec());
            tokio::spawn(async move { handle.decline(some, Some(FOR_EVER)).await });
        }
    }

    /// Handles events for a while.
    ///
    /// # Errors
    /// A task has failed, or the framework was ended.
    pub async fn idle(&mut self, time: Duration) -> Result<(), Failure> {
        let events = async {
            loop {
                self.step().await?;
            }
        };
        tokio::time::timeout(time, events).await.unwrap_or(Ok(()))
    }

    /// Handles events until the connection was lost and a new leader has made an offer.
    ///
    /// # Errors
    /// The framework was ended.
    pub async fn offered_again(&mut self) -> Result<(), Failure> {
        while self.events.next().await? != Event::Disconnected {}
        self.offers.clear();
        while self.offers.is_empty() {
            self.step().await?;
        }
        Ok(())
    }

    /// Gives up all offers, and then only watches its tasks, for ever.
    ///
    /// # Errors
    /// A task has failed, or the framework was ended.
    pub async fn retire(mut self) -> Result<(), Failure> {
        self.offers_max = 0;
        let handle = self.handle.clone();
        let held = std::mem::take(&mut self.offers).into_keys().collect();
        self.decline(held);
        tokio::try_join!(async { Ok(handle.suppress(Vec::new()).await?) }, self.idle(FOR_EVER)).map(drop)
    }
}

/// Returns how many tasks must be sent again, because the offer was rescinded meanwhile.
async fn accept(
    handle: Handle,
    offer: Offer,
    launch: Launch,
    filter: Option<Duration>,
) -> Result<usize, Failure> {
    let count = launch.tasks.len();
    if count == 0 {
        return Ok(handle.decline(vec![offer.id], filter).await.map(|()| 0)?);
    }
    match handle.launch(&offer, launch, filter).await {
        Ok(accepted) if accepted.tasks().all(|task| task.is_ok()) => Ok(0),
        Ok(accepted) => Err(format!("a task was refused: {accepted:?}").into()),
        Err(CallError::Refused(refused)) if refused.reason == "INVALID_OFFER" => Ok(count),
        Err(error) => Err(error.into()),
    }
}

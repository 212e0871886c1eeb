//! Problems, notifications and histories.
//!
//! One loop [finds](find) the problems, [tracks](tracker) them and queues [messages](subscriber). It stores all that in one
//! commit before it [delivers](deliver) any, so a failover loses none, and repeats at most the one under way.

mod deliver;
mod find;
pub(crate) mod history;
pub(crate) mod notes;
mod outage;
mod render;
mod stalls;
mod subscriber;
#[cfg(test)]
mod tests;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use deliver::check;
use futures_util::future::BoxFuture;
use proffer_client::RefusedKind;
use proffer_client::sealed::from_text;
use proffer_client::volumes::VolumeFilter;
use proffer_packages::plan::Survey;
use proffer_packages::plan::records::{State, Summary};
use proffer_records::problem::{Destination, Problem, Severity, kind};
use proffer_types::volume::VolumeState;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use crate::active::Term;
use crate::store::side::{pack, unpack};
use crate::store::{self, encode};
use crate::{Error, Services, now_ms};
use find::{Failures, Finder};
use history::{Histories, Item};
pub(crate) use notes::Note;
pub(crate) use outage::Outages;
use render::Origin;
use stalls::Stalls;
use subscriber::{Message, Subscriber};
use tracker::{Tracker, Turn};

const TRACKER: &str = "problems";
const DESTINATIONS: &str = "destination/";
pub(crate) const DESTINATIONS_MAX: usize = 200;
/// The time between two searches for problems. A search takes at most a fiftieth of it.
const PERIOD: Duration = Duration::from_secs(2);
/// Each agent and service lengthens it, because the leader visits them too.
const PERIOD_PER_OBJECT: Duration = Duration::from_micros(500);
const PERIOD_MAX: Duration = Duration::from_secs(10);
/// Notes are stored together.
const NOTES_DELAY: Duration = Duration::from_millis(200);
/// Of heartbeats and Alertmanager's repetitions, and the longest pause after a failed delivery.
const REPEAT_MS: u64 = 60_000;
const RETRY_MS: u64 = 2_000;
/// Objects that are examined before the event loop, which has the same thread, gets its turn.
const STRIDE: usize = 100;

/// What the monitor knows at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) problems: Vec<Problem>,
    pub(crate) destinations: Vec<Destination>,
    pub(crate) histories: Histories,
    /// The wanted, running and healthy pods of each package.
    pub(crate) packages: Vec<(String, [u32; 3])>,
}

enum Request {
    Note(Box<Note>),
    /// Replaces a destination, with its stored URL, or removes it.
    Set(String, Option<Box<(Destination, String)>>, oneshot::Sender<Result<(), Error>>),
    Test(String, oneshot::Sender<Result<(), String>>),
}

/// Reads and changes the monitor during one term. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    requests: mpsc::UnboundedSender<Request>,
}

/// The other end of a [`Client`].
pub(crate) struct Inbox {
    snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    requests: mpsc::UnboundedReceiver<Request>,
}

impl Client {
    pub(crate) fn new() -> (Self, Inbox) {
        let ((sender, snapshots), (requests, receiver)) = (watch::channel(None), mpsc::unbounded_channel());
        (Self { snapshots, requests }, Inbox { snapshots: sender, requests: receiver })
    }

    /// `None` until the stored state is read.
    pub(crate) fn latest(&self) -> Option<Arc<Snapshot>> {
        self.snapshots.borrow().clone()
    }

    pub(crate) async fn snapshot(&self) -> Result<Arc<Snapshot>, Error> {
        drop(self.snapshots.clone().wait_for(Option::is_some).await);
        self.latest().ok_or(Error::NotActive)
    }

    pub(crate) fn note(&self, notes: impl IntoIterator<Item = Note>) {
        // If the monitor has stopped, the term is about to end.
        notes.into_iter().for_each(|note| drop(self.requests.send(Request::Note(Box::new(note)))));
    }

    /// Returns once that is stored.
    pub(crate) async fn set(&self, name: &str, new: Option<(Destination, String)>) -> Result<(), Error> {
        let (sender, receipt) = oneshot::channel();
        drop(self.requests.send(Request::Set(name.into(), new.map(Box::new), sender)));
        receipt.await.map_err(|_| Error::NotActive)?
    }

    /// Sends a test message, and returns the result of its delivery.
    pub(crate) async fn test(&self, name: &str) -> Result<Result<(), String>, Error> {
        let (sender, receipt) = oneshot::channel();
        drop(self.requests.send(Request::Test(name.into(), sender)));
        receipt.await.map_err(|_| Error::NotActive)
    }
}

/// The deliveries to one destination during this term.
#[derive(Default)]
struct Link {
    /// Tells the result of a delivery from that of one to an earlier destination with this name.
    serial: u64,
    /// Once it is decrypted.
    url: Option<String>,
    is_busy: bool,
    error: Option<String>,
    failures: u32,
    retry_ms: u64,
    repeat_ms: u64,
}

/// The name and serial of a link, whether the message was from the outbox, and the result. `None` for a test.
type Delivered = Option<(String, u64, bool, Result<(), String>)>;

struct Monitor {
    term: Term,
    services: Services,
    tracker: Tracker,
    subscribers: BTreeMap<String, (Subscriber, Link)>,
    histories: Histories,
    failures: Failures,
    stalls: Stalls,
    packages: Vec<(String, [u32; 3])>,
    /// By the type and name of their object.
    notes: BTreeMap<(String, String), Vec<Item>>,
    /// The keys of the records that differ from the store's.
    unsaved: BTreeSet<String>,
    deliveries: JoinSet<Delivered>,
    serials: u64,
    tests: Vec<(String, oneshot::Sender<Result<(), String>>)>,
    /// Heartbeats stop while the masters do not respond.
    has_leader: bool,
}

fn decode<T: DeserializeOwned>(key: &str, stored: &[u8]) -> Option<T> {
    let read = unpack(key, stored).and_then(|value| store::decode(key, &value));
    read.inspect_err(|error| warn!(%error, "skipping a record of the monitor")).ok()
}

/// Runs until the state store is lost.
pub(crate) async fn run(term: Term, services: Services, inbox: Inbox) -> store::Error {
    let Err(error) = match Monitor::load(term, services).await {
        Ok(mut monitor) => Box::pin(monitor.serve(inbox)).await,
        Err(error) => Err(error),
    };
    error
}

impl Monitor {
    async fn load(term: Term, services: Services) -> Result<Box<Self>, store::Error> {
        let (mut tracker, mut subscribers, mut histories) =
            (Tracker::default(), BTreeMap::new(), Histories::default());
        for (key, value) in store::side::load(&term.store, store::side::MONITOR).await? {
            if let Some(name) = key.strip_prefix(DESTINATIONS) {
                subscribers.extend(decode(&key, &value).map(|it| (name.to_owned(), (it, Link::default()))));
            } else if key == TRACKER {
                tracker = decode(&key, &value).unwrap_or_default();
            } else if key.starts_with(history::PREFIX) {
                histories.load(key, &value);
            }
        }
        let (failures, packages, notes, unsaved, deliveries, serials, tests, has_leader) = Default::default();
        Ok(Box::new(Self {
            term,
            services,
            tracker,
            subscribers,
            histories,
            failures,
            stalls: Stalls::default(),
            packages,
            notes,
            unsaved,
            deliveries,
            serials,
            tests,
            has_leader,
        }))
    }

    async fn serve(&mut self, mut inbox: Inbox) -> Result<std::convert::Infallible, store::Error> {
        let (mut search_at, mut notes_at) = (Instant::now(), None);
        loop {
            let mut receipts = Vec::new();
            tokio::select! {
                () = sleep_until(notes_at.unwrap_or(search_at).min(search_at)) => {}
                Some(delivered) = self.deliveries.join_next() => self.on_delivered(delivered.ok().flatten()),
                Some(request) = inbox.requests.recv() => {
                    let is_note = matches!(request, Request::Note(_));
                    receipts.extend(self.on_request(request));
                    if is_note && Instant::now() < *notes_at.get_or_insert_with(|| Instant::now() + NOTES_DELAY) {
                        continue;
                    }
                }
            }
            while let Ok(request) = inbox.requests.try_recv() {
                receipts.extend(self.on_request(request));
            }
            if Instant::now() >= search_at {
                let took = Box::pin(self.search()).await;
                let view = self.services.view();
                let objects = view.actual.cluster().agents.len() + view.desired.tree().services().len();
                let period = (PERIOD + PERIOD_PER_OBJECT * objects as u32).max(took * 50);
                search_at = Instant::now() + period.min(PERIOD_MAX);
            }
            notes_at = None;
            self.record().await;
            let stored = match self.save().await {
                // A full store must not silence the notifications.
                Err(refusal @ store::Error::Refused(_)) => Err(Error::from(refusal)),
                other => Ok(other?),
            };
            inbox.snapshots.send_replace(Some(Arc::new(self.snapshot())));
            receipts.into_iter().for_each(|it| drop(it.send(stored.clone())));
            Box::pin(self.deliver()).await;
        }
    }

    fn note(&mut self, note: Note) {
        self.failures.add(&note);
        let entry = &note.item.entry;
        self.notes.entry((entry.subject.clone(), entry.object.clone())).or_default().push(note.item);
    }

    fn on_request(&mut self, request: Request) -> Option<oneshot::Sender<Result<(), Error>>> {
        match request {
            Request::Note(note) => self.note(*note),
            Request::Set(name, new, receipt) => {
                let old = self.subscribers.remove(&name).map(|(old, _)| old);
                if let Some((destination, url)) = new.map(|it| *it) {
                    // A corrected URL gets what is waiting, and the ends of what was reported.
                    let old = old.filter(|it| {
                        (&it.destination.role, it.destination.format)
                            == (&destination.role, destination.format)
                    });
                    self.serials += 1;
                    let link = Link { serial: self.serials, ..Link::default() };
                    self.subscribers.insert(
                        name.clone(),
                        (Subscriber { destination, url, ..old.unwrap_or_default() }, link),
                    );
                }
                self.unsaved.insert(format!("{DESTINATIONS}{name}"));
                return Some(receipt);
            }
            Request::Test(name, receipt) => self.tests.push((name, receipt)),
        }
        None
    }

    /// Updates the problems and the outboxes. Returns the time that it has computed for.
    async fn search(&mut self) -> Duration {
        let mut found = match proffer_client::problems::list(&self.term.admin, true).await {
            Ok(all) => Vec::from_iter(all.into_iter().map(Problem::from)),
            Err(error) if error.refused().is_some_and(|it| it.kind == RefusedKind::Unimplemented) => {
                Vec::new()
            }
            Err(error) => {
                debug!(%error, "cannot list the masters' problems");
                self.has_leader = false;
                return Duration::ZERO;
            }
        };
        self.has_leader = true;
        let unmeasured = Box::pin(self.unmeasured(&found)).await;
        found.extend(unmeasured);
        let (services, now, mut pace) = (&self.services, now_ms(), Pace::start());
        let (view, packages, jobs) =
            (services.view(), services.packages.snapshot(), services.jobs.snapshot());
        let finder = Finder::new(&view, now);
        for service in view.desired.tree().services().values() {
            found.extend(finder.service(service, &self.failures));
            pace.step().await;
        }
        self.packages.clear();
        for installation in packages.installations.values() {
            let detail = Survey::new(installation, &packages.actual, now).describe(&|it| view.agent_text(it));
            if let it @ Summary { state: State::Installed, .. } = &detail.summary {
                found.extend(finder.package(&detail, &self.failures));
                self.packages.push((it.name.clone(), [it.instances, it.running, it.healthy]));
            }
            pace.step().await;
        }
        let report = jobs.report(&view, now);
        let mut stalls = Box::pin(self.stalls.find(&report, &self.term.admin)).await;
        for entry in jobs.jobs.all() {
            found.extend(finder.job(&report, entry, stalls.remove(entry.id())));
            pace.step().await;
        }
        found.extend(services.backups.problems(now));
        found.extend(finder.projects());
        found.extend(finder.certificates().chain(finder.edge()).chain(self.failing_destinations()));
        found.extend(self.tracker.current().filter(|it| finder.is_absent_proxy(it)).cloned());

        if let Some(turns) = self.tracker.update(found, now) {
            turns.into_iter().for_each(|turn| self.note(notes::of_turn(turn, now)));
            self.unsaved.insert(TRACKER.into());
        }
        let outage = self.term.outages.take(now);
        if let Some((problem, until_ms)) = &outage {
            self.note(notes::of_turn(Turn::Worse(problem.clone()), problem.since_ms));
            self.note(notes::of_turn(Turn::Ended(problem.clone(), *until_ms), now));
        }
        // A drill must not page anybody, or keep the heartbeat of the real site alive.
        let is_drill = self.services.backups.is_drill();
        for (name, (subscriber, _)) in self.subscribers.iter_mut().filter(|_| !is_drill) {
            if outage.as_ref().is_some_and(|it| subscriber.report_past(it, now)) {
                self.unsaved.insert(format!("{DESTINATIONS}{name}"));
            }
            self.unsaved
                .extend(subscriber.review(&self.tracker, now).then(|| format!("{DESTINATIONS}{name}")));
        }
        self.failures.forget(now);
        self.unsaved.extend(self.histories.expire(STRIDE, now));
        pace.total()
    }

    /// The full volumes that the masters no longer list only because they have no measurement, as after a failover.
    async fn unmeasured(&self, found: &[Problem]) -> Vec<Problem> {
        let is_space = |it: &&Problem| it.kind == kind::VOLUME_SPACE;
        let listed = BTreeSet::from_iter(found.iter().filter(is_space).map(|it| &it.object));
        let gone = self.tracker.current().filter(is_space).filter(|it| !listed.contains(&it.object));
        let mut gone = Vec::from_iter(gone.cloned());
        if !gone.is_empty()
            && let Ok(all) = self.term.admin.volumes(&VolumeFilter::default()).await
        {
            let unknown =
                all.iter().filter(|it| it.state == VolumeState::Ready.name() && it.used_bytes.is_none());
            let unknown = BTreeSet::from_iter(unknown.map(|it| &it.name));
            gone.retain(|it| unknown.contains(&it.object));
        }
        gone
    }

    fn failing_destinations(&self) -> impl Iterator<Item = Problem> {
        self.subscribers.iter().filter_map(|(name, (subscriber, link))| {
            let cause = format!("The last delivery to {} has failed: {}", subscriber.destination.url, link.error.as_ref()?);
            let remedy = format!("Repair that server, or correct the URL with `proffer notify add {name} URL`. Deliveries are retried");
            let summary = format!("Notifications to {name} are not delivered");
            Some(Problem::new(kind::DESTINATION_FAILING, name, Severity::Warning, summary).because(&cause, &remedy))
        })
    }

    /// Moves the notes into the histories.
    async fn record(&mut self) {
        let (mut pace, now) = (Pace::start(), now_ms());
        for items in std::mem::take(&mut self.notes).into_values() {
            self.unsaved.extend(self.histories.add(items, now));
            pace.step().await;
        }
        self.unsaved.extend(self.histories.shrink());
    }

    async fn save(&mut self) -> Result<(), store::Error> {
        let value = |key: &String| match key.strip_prefix(DESTINATIONS) {
            Some(name) => self.subscribers.get(name).map(|(it, _)| pack(&encode(it))).unwrap_or_default(),
            None if key == TRACKER => pack(&encode(&self.tracker)),
            None => self.histories.stored(key),
        };
        if !self.unsaved.is_empty() {
            let records = self.unsaved.iter().map(|key| (key.clone(), value(key))).collect();
            Box::pin(store::side::commit(&self.term.store, store::side::MONITOR, records)).await?;
            self.unsaved.clear();
        }
        Ok(())
    }

    fn snapshot(&self) -> Snapshot {
        let destination = |(subscriber, link): &(Subscriber, Link)| {
            let mut it = subscriber.destination.clone();
            (it.ca, it.error, it.waiting) = (String::new(), link.error.clone(), subscriber.outbox.len());
            it
        };
        Snapshot {
            problems: self.tracker.current().cloned().collect(),
            destinations: self.subscribers.values().map(destination).collect(),
            histories: self.histories.clone(),
            packages: self.packages.clone(),
        }
    }

    /// Starts what is due. Each delivery is a task of its own, so a slow one delays nothing.
    async fn deliver(&mut self) {
        let (now, is_drill) = (now_ms(), self.services.backups.is_drill());
        for (name, (subscriber, link)) in &mut self.subscribers {
            let is_free = !link.is_busy && now >= link.retry_ms && !is_drill;
            let Some(message) =
                is_free.then(|| subscriber.next(self.has_leader && now >= link.repeat_ms, now)).flatten()
            else {
                continue;
            };
            let (name, serial, is_queued) = (name.clone(), link.serial, !subscriber.outbox.is_empty());
            let delivery = Box::pin(link.prepare(&self.term, subscriber, message)).await;
            link.is_busy = true;
            self.deliveries.spawn(async move { Some((name, serial, is_queued, delivery.await)) });
        }
        for (name, receipt) in std::mem::take(&mut self.tests) {
            let Some((subscriber, link)) = self.subscribers.get_mut(&name) else { continue };
            let mut problem =
                Problem::new("destination_test", name, Severity::Notice, "This is a test".into())
                    .because("An administrator has run `proffer notify test`", "Nothing is wrong");
            problem.since_ms = now;
            let message = Message { at_ms: now, started: vec![problem], ended: Vec::new() };
            let delivery = Box::pin(link.prepare(&self.term, subscriber, message)).await;
            self.deliveries.spawn(async move {
                drop(receipt.send(delivery.await));
                None
            });
        }
    }

    fn on_delivered(&mut self, delivered: Delivered) {
        let Some((name, serial, is_queued, result)) = delivered else { return };
        let Some((subscriber, link)) = self.subscribers.get_mut(&name).filter(|it| it.1.serial == serial)
        else {
            return;
        };
        link.is_busy = false;
        match result {
            Ok(()) if is_queued => {
                info!(destination = name, "sent a notification");
                subscriber.outbox.pop_front();
                self.unsaved.insert(format!("{DESTINATIONS}{name}"));
                (link.error, link.failures) = (None, 0);
            }
            Ok(()) => (link.error, link.failures, link.repeat_ms) = (None, 0, now_ms() + REPEAT_MS),
            Err(error) => {
                if link.error.as_ref() != Some(&error) {
                    warn!(destination = name, error, "cannot send a notification; retrying");
                }
                link.retry_ms = now_ms() + (RETRY_MS << link.failures.min(8)).min(REPEAT_MS);
                (link.error, link.failures) = (Some(error), link.failures.saturating_add(1));
            }
        }
    }
}

impl Link {
    /// The future sends the message.
    async fn prepare(
        &mut self,
        term: &Term,
        subscriber: &Subscriber,
        message: Message,
    ) -> BoxFuture<'static, Result<(), String>> {
        let url = match (&self.url, from_text(&subscriber.url)) {
            (Some(url), _) => Ok(url.clone()),
            (_, None) => Ok(subscriber.url.clone()),
            (_, Some(sealed)) => {
                term.handle.unseal(&sealed).await.map(|it| String::from_utf8_lossy(&it).into_owned())
            }
        };
        self.url = url.as_ref().ok().cloned();
        let (to, url) = (subscriber.destination.clone(), url.map_err(|error| error.to_string()));
        let origin = Origin { cluster: term.handle.identity().cluster.to_string(), name: to.name.clone() };
        Box::pin(async move { deliver::send(to, url?, origin, message).await })
    }
}

/// Shares the thread with the event loop, and measures its own part.
struct Pace {
    steps: usize,
    resumed: Instant,
    spent: Duration,
}

impl Pace {
    fn start() -> Self {
        Self { steps: 0, resumed: Instant::now(), spent: Duration::ZERO }
    }

    async fn step(&mut self) {
        self.steps += 1;
        if self.steps.is_multiple_of(STRIDE) {
            self.spent = self.total();
            yield_now().await;
            self.resumed = Instant::now();
        }
    }

    fn total(&self) -> Duration {
        self.spent + self.resumed.elapsed()
    }
}

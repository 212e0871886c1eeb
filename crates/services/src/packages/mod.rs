//! Runs installed packages beside the services. `proffer-packages` makes the decisions.
//!
//! Unlike the loop of the services, the [`engine`] waits for each of its calls and then reads the masters' state again.
//! It therefore never has to guess whether a reservation or volume exists. Each package has a role of its own, so the two
//! never compete for an offer.

mod engine;
mod launch;
mod secrets;
pub(crate) mod teardown;

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_client::roles::RoleRow;
use proffer_client::{Acknowledgement, EventStream, Offer, TaskView};
use proffer_packages::plan::{Actual, Installation, TaskName};
use tokio::sync::{mpsc, watch};

use crate::Error;
use crate::active::Term;
pub(crate) use engine::OUTPUT;

/// All installations and the cluster at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) installations: BTreeMap<String, Arc<Installation>>,
    pub(crate) actual: Actual,
}

type Change = crate::handle::Change<Snapshot, Installation>;

enum Message {
    Task(Box<TaskView>),
    /// To be sent once the facts of this package are stored.
    Acknowledge(String, Acknowledgement),
    /// The masters no longer have this task.
    Gone(Box<TaskView>),
    /// There is a new leader, which may have been restored from a backup.
    Synced,
    AgentsChanged,
    Offers(Vec<Offer>),
    Change(Change),
}

/// Reads and changes packages during one term. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Packages {
    snapshots: watch::Receiver<Arc<Snapshot>>,
    messages: mpsc::UnboundedSender<Message>,
    term: Term,
}

impl Packages {
    /// The current state. It includes every change that has returned.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshots.borrow())
    }

    /// Runs `change` on a fresh picture of the cluster, and returns its result once the installation is stored.
    pub(crate) async fn change<T: Send + 'static, E: Send + 'static>(
        &self,
        change: impl FnOnce(&Snapshot, u64) -> Result<(Option<Installation>, T), E> + Send + 'static,
    ) -> Result<Result<T, E>, Error> {
        let (run, receiver) = crate::handle::deferred(change);
        self.send(Message::Change(run));
        receiver.await.map_err(|_| Error::NotActive)?
    }

    /// The roles that have settings or hold anything.
    pub(crate) async fn roles(&self) -> Result<Vec<RoleRow>, proffer_client::admin::Error> {
        self.term.admin.roles().await
    }

    /// The agents and volumes as they are now.
    pub(crate) async fn cluster(&self) -> Result<proffer_cluster::Cluster, proffer_client::admin::Error> {
        Ok(crate::observe::list(&self.term.admin).await?.0)
    }

    fn send(&self, message: Message) {
        // If the engine has stopped, the term is about to end.
        drop(self.messages.send(message));
    }

    /// Loads the packages. The future runs them until a call fails in a way that ends the term.
    pub(crate) async fn start(
        term: &Term,
        tasks: &[TaskView],
    ) -> anyhow::Result<(Self, impl Future<Output = anyhow::Error> + use<>)> {
        let (engine, snapshots) = engine::Engine::load(term.clone(), tasks).await?;
        let (messages, inbox) = mpsc::unbounded_channel();
        Ok((Self { snapshots, messages, term: term.clone() }, engine.run(inbox)))
    }

    /// Takes the status in the stream's last event. The masters keep a deliberate end until it is stored, because the next active
    /// instance would take a task that has vanished for a crash, and promote a follower without `before_switchover`.
    pub(crate) fn on_update(&self, view: &TaskView, stream: &mut EventStream) {
        self.on_task(view);
        if view.status.state.is_terminal()
            && engine::is_shutdown(view.status.state, view.status.reason)
            && let Some(name) = TaskName::parse(view.task.as_str())
            && let Some(deferred) = stream.defer_acknowledgement()
        {
            self.send(Message::Acknowledge(name.package, deferred));
        }
    }

    fn on_task(&self, view: &TaskView) {
        if TaskName::parse(view.task.as_str()).is_some() {
            self.send(Message::Task(Box::new(view.clone())));
        }
    }

    pub(crate) fn on_synced(&self, changed: &[TaskView], gone: &[TaskView]) {
        self.send(Message::Synced);
        changed.iter().for_each(|view| self.on_task(view));
        gone.iter().for_each(|view| self.send(Message::Gone(Box::new(view.clone()))));
    }

    pub(crate) fn on_agents_changed(&self) {
        self.send(Message::AgentsChanged);
    }

    pub(crate) fn offer(&self, offers: Vec<Offer>) {
        if !offers.is_empty() {
            self.send(Message::Offers(offers));
        }
    }
}

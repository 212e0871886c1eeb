//! The interface between the event loop and the REST API.

use std::sync::Arc;

use proffer_client::Handle;
use proffer_deployments::{Actual, Desired, InstanceId, TaskId};
use proffer_marathon::{PathId, Service, Version};
use proffer_projects::Projects;
use proffer_types::checks::CheckResult;
use proffer_types::{AgentId, CellTag};
use tokio::sync::{Notify, broadcast, mpsc, oneshot, watch};

use crate::edge::EdgeStatus;
use crate::event::Event;
use crate::metrics::Metrics;
use crate::packages::Packages;
use crate::store;

/// The newest result of each check, by task.
pub(crate) type Checks = imbl::OrdMap<TaskId, Arc<[CheckResult]>>;
/// Tells the author of a change how its commit ended.
pub(crate) type Reply = Box<dyn FnOnce(Result<(), Error>) + Send>;
/// Computes what to store, if anything, from the current state and the time.
pub(crate) type Change<S = View, N = (Desired, Projects)> =
    Box<dyn FnOnce(&S, u64) -> (Option<N>, Reply) + Send>;
type Receipt<T> = oneshot::Receiver<Result<T, Error>>;

/// Wraps a change for the loop that owns the state. Its result arrives after the commit.
pub(crate) fn deferred<S, N, T: Send + 'static, E: Send + 'static>(
    change: impl FnOnce(&S, u64) -> Result<(Option<N>, T), E> + Send + 'static,
) -> (Change<S, N>, Receipt<Result<T, E>>) {
    let (sender, receiver) = oneshot::channel();
    let run: Change<S, N> = Box::new(move |state, now| {
        let (new, result) = match change(state, now) {
            Ok((new, value)) => (new, Ok(value)),
            Err(error) => (None, Err(error)),
        };
        (new, Box::new(move |stored| drop(sender.send(stored.map(|()| result)))))
    });
    (run, receiver)
}

/// Why a request was not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The term has ended. A change may or may not have been stored.
    #[error(
        "this instance of proffer-services is no longer active; check whether the request took effect, and retry"
    )]
    NotActive,
    /// The state store refused the request. Nothing has changed.
    #[error("{0}")]
    Storage(String),
    /// The previous release could not read the change after a rollback. Nothing has changed.
    #[error(
        "the cluster can still be rolled back to a release that does not support {0}; upgrade all masters, then run \
         `proffer admin finish-upgrade`"
    )]
    UpgradeUnfinished(&'static str),
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        match error {
            store::Error::Lost(_) => Self::NotActive,
            other => Self::Storage(other.to_string()),
        }
    }
}

/// The state of all services at one moment.
#[derive(Clone, Debug)]
pub struct View {
    pub desired: Desired,
    pub actual: Actual,
    pub edge: Arc<EdgeStatus>,
    /// The framework's id, as text.
    pub framework: String,
    /// Whether the cluster authenticates callers.
    pub secured: bool,
    /// When this instance became active.
    pub active_since_ms: u64,
    pub(crate) projects: Projects,
    pub(crate) cell: CellTag,
    pub(crate) checks: Checks,
}

impl View {
    /// An agent's id as the CLI prints it.
    pub fn agent_text(&self, agent: AgentId) -> String {
        agent.text(self.cell)
    }

    /// The newest result of each check of a task that has had one.
    pub fn checks(&self, task: &TaskId) -> &[CheckResult] {
        self.checks.get(task).map_or(&[], |results| results)
    }
}

/// Reads and changes services during one term as the active instance. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Services {
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) changes: mpsc::Sender<Change>,
    pub(crate) events: broadcast::Sender<Arc<Event>>,
    pub(crate) abdication: Arc<Notify>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) handle: Handle,
    pub(crate) packages: Packages,
    pub(crate) jobs: crate::jobs::Client,
    pub(crate) identities: Arc<store::projects::Identities>,
    pub(crate) locks: Arc<crate::api::projects::Locks>,
    pub(crate) leases: Arc<crate::api::projects::Leases>,
    /// Signals a new revision of a project.
    pub(crate) submitted: Arc<Notify>,
    pub(crate) certificate_retries: mpsc::Sender<crate::acme::Retry>,
    pub(crate) pushed: Arc<crate::pushed::Images>,
    pub(crate) monitor: crate::monitor::Client,
    pub(crate) backups: Arc<crate::backups::Backups>,
}

impl Services {
    /// The current state. It includes every change that has returned.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Runs `change` on the current state and the time, after all earlier changes. Returns its result once the new
    /// state is committed. It runs in the event loop, so parse input before.
    ///
    /// # Errors
    /// The state could not be stored.
    pub async fn change<T: Send + 'static, E: Send + 'static>(
        &self,
        change: impl FnOnce(&View, u64) -> Result<(Desired, T), E> + Send + 'static,
    ) -> Result<Result<T, E>, Error> {
        self.change_all(|view, now| {
            change(view, now).map(|(new, value)| ((new, view.projects.clone()), value))
        })
        .await
    }

    pub(crate) async fn change_projects<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Projects, &View, u64) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let changed = self.change_all(|view, now| {
            let mut projects = view.projects.clone();
            let value = change(&mut projects, view, now);
            Ok::<_, std::convert::Infallible>(((view.desired.clone(), projects), value))
        });
        let Ok(value) = changed.await?;
        Ok(value)
    }

    /// Changes services and projects in one commit.
    pub(crate) async fn change_all<T: Send + 'static, E: Send + 'static>(
        &self,
        change: impl FnOnce(&View, u64) -> Result<((Desired, Projects), T), E> + Send + 'static,
    ) -> Result<Result<T, E>, Error> {
        let (run, receiver) = deferred(|view, now| change(view, now).map(|(new, value)| (Some(new), value)));
        self.changes.send(run).await.map_err(|_| Error::NotActive)?;
        receiver.await.map_err(|_| Error::NotActive)?
    }

    /// The stored versions of a service, the current one first. Empty if there is no such service.
    ///
    /// # Errors
    /// They could not be read.
    pub async fn versions(&self, id: &PathId) -> Result<Vec<Arc<Service>>, Error> {
        let Some(current) = self.view().desired.tree().get(id).cloned() else { return Ok(Vec::new()) };
        let mut versions = store::services::history(&self.handle, id).await?;
        // A change may have been committed since the view was read.
        versions.retain(|earlier| earlier.version < current.version);
        versions.push(current);
        versions.reverse();
        Ok(versions)
    }

    /// One stored version of a service.
    ///
    /// # Errors
    /// It could not be read.
    pub async fn version(&self, id: &PathId, version: Version) -> Result<Option<Arc<Service>>, Error> {
        Ok(self.versions(id).await?.into_iter().find(|service| service.version == version))
    }

    /// Orders instances to be withdrawn from the edge proxy, killed and replaced.
    ///
    /// # Errors
    /// The order could not be stored.
    pub async fn kill(&self, instances: Vec<InstanceId>) -> Result<(), Error> {
        self.change(move |view, _| Ok((view.desired.kill(&instances), ()))).await?
    }

    /// Hands over to a standby, after a moment in which the reply to the request can be sent.
    pub fn abdicate(&self) {
        self.abdication.notify_one();
    }

    /// The events from now on. A receiver that lags has missed some.
    pub fn events(&self) -> broadcast::Receiver<Arc<Event>> {
        self.events.subscribe()
    }

    /// Sends an event to all receivers.
    pub fn publish(&self, event: Event) {
        drop(self.events.send(Arc::new(event)));
    }

    /// Returns when the term is over.
    pub async fn ended(&self) {
        self.changes.closed().await;
    }

    /// The metrics in the Prometheus text format.
    pub fn metrics(&self) -> String {
        self.metrics.text()
    }
}

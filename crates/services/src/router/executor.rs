//! The router as an executor: it gets tables as framework messages, so it needs no credentials.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proffer_client::executor::{self, Ended, Executor, ExecutorTask, Handle, Status};
use proffer_types::settings::EDGE_STOP_DELAY_MAX_MS;
use proffer_types::{LaunchId, TaskState};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::router::message::Assembly;
use crate::router::supervisor::Router;
use crate::router::{Report, Settings, Table};

/// An unchanged report is repeated this often, in case it was lost or the daemon is new.
const REPEAT: Duration = Duration::from_secs(2);
/// The end of the grace period, in which the listeners are closed and open connections finish.
pub(crate) const CLOSING: Duration = Duration::from_secs(12);
/// The stop delay can be raised while a router runs, and its grace period cannot.
pub(crate) const GRACE: Duration = CLOSING.saturating_add(Duration::from_millis(EDGE_STOP_DELAY_MAX_MS));

/// Runs a router until its task is killed.
///
/// # Errors
/// This process was not started as an executor, or the agent ends it.
pub async fn run() -> Result<(), Ended> {
    let edge = Edge::default();
    let stop = edge.stop.clone();
    // An agent that has just started, as for a shutdown, sends a signal instead of an event.
    let terminated = async {
        signal(SignalKind::terminate()).ok()?.recv().await;
        stop_within(&stop, GRACE);
        stop.closed().await;
        Some(())
    };
    tokio::select! {
        ended = executor::run(edge) => ended,
        Some(()) = terminated => Ok(()),
    }
}

/// Takes the daemon's messages from the agent and from the channel.
#[derive(Default)]
struct Inbox {
    assembly: Mutex<Assembly>,
    tables: watch::Sender<Option<Table>>,
}

impl Inbox {
    fn push(&self, message: &[u8]) {
        if let Some(table) = self.assembly.lock().unwrap_or_else(PoisonError::into_inner).push(message) {
            self.tables.send_replace(Some(table));
        }
    }
}

#[derive(Default)]
struct Edge {
    inbox: Arc<Inbox>,
    /// The end of the grace period, once the task is to end.
    stop: watch::Sender<Option<Instant>>,
    launch: Option<LaunchId>,
}

fn stop_within(stop: &watch::Sender<Option<Instant>>, grace: Duration) {
    let end = Instant::now() + grace;
    stop.send_modify(|known| *known = Some(known.unwrap_or(end).min(end)));
}

impl Executor for Edge {
    fn on_launch(&mut self, handle: &Handle, tasks: Vec<ExecutorTask>) {
        for task in tasks {
            let is_first = *self.launch.get_or_insert(task.launch) == task.launch;
            let (handle, inbox, stop) = (handle.clone(), self.inbox.clone(), self.stop.subscribe());
            tokio::spawn(async move {
                let failed = |message| Status { message, ..Status::new(TaskState::Failed) };
                let end = match serde_json::from_slice(&task.data) {
                    Ok(settings) if is_first => {
                        serve(&handle, task.launch, settings, inbox, stop).await;
                        Status::new(TaskState::Killed)
                    }
                    Ok(_) => failed("this executor already has a router".into()),
                    Err(error) => failed(format!("cannot read the router's settings: {error}")),
                };
                drop(handle.update(task.launch, end).await);
                if is_first {
                    handle.stop();
                }
            });
        }
    }

    fn on_kill(&mut self, _: &Handle, launch: LaunchId, grace: Duration) {
        if self.launch == Some(launch) {
            stop_within(&self.stop, grace);
        }
    }

    fn on_message(&mut self, _: &Handle, data: Vec<u8>) {
        self.inbox.push(&data);
    }

    fn on_shutdown(&mut self, handle: &Handle, grace: Duration) {
        stop_within(&self.stop, grace);
        if self.launch.is_none() {
            handle.stop();
        }
    }
}

async fn serve(
    handle: &Handle,
    launch: LaunchId,
    settings: Settings,
    inbox: Arc<Inbox>,
    mut stop: watch::Receiver<Option<Instant>>,
) {
    // Calls to the agent wait while it restarts, and must not hold up the supervision of HAProxy.
    let reports = watch::Sender::new(None);
    let reporter = tokio::spawn(report(handle.clone(), launch, reports.subscribe(), stop.clone()));
    // The working directory is the sandbox. Its absolute path may be too long for a Unix socket.
    let mut router = Router::new(settings, PathBuf::from("."));
    let (mut tables, latest) = (inbox.tables.subscribe(), reports.subscribe());
    tokio::spawn(super::relay::run(tables.clone(), router.channel.clone()));
    let respond = move |message: &[u8]| {
        inbox.push(message);
        latest.borrow().clone().map(Report::message).unwrap_or_default()
    };
    match tokio::net::UnixListener::bind(super::channel::SOCKET) {
        Ok(listener) => drop(tokio::spawn(router.channel.clone().serve(listener, respond))),
        Err(error) => tracing::warn!(%error, "this proxy will get no routes while its agent is stopped"),
    }
    let mut sent_at = Instant::now();
    let grace = loop {
        let end = *stop.borrow_and_update();
        if let Some(left) = end.map(|end| end.saturating_duration_since(Instant::now()))
            && (left <= CLOSING || router.leave().await)
        {
            break left.min(CLOSING);
        }
        let table = tables.borrow_and_update().clone();
        if let Some(table) = table {
            let report = Some(router.step(&table).await);
            if *reports.borrow() != report || sent_at.elapsed() >= REPEAT {
                reports.send_replace(report);
                sent_at = Instant::now();
            }
        }
        tokio::select! {
            () = router.pause() => {}
            Ok(()) = tables.changed() => {}
            Ok(()) = stop.changed() => {}
        }
    };
    reporter.abort();
    // The rest of the grace period is for the final status.
    router.stop(grace * 4 / 5).await;
}

/// Sends reports to the daemon, and shows the router's problem in the status of its task.
async fn report(
    handle: Handle,
    launch: LaunchId,
    mut reports: watch::Receiver<Option<Report>>,
    stop: watch::Receiver<Option<Instant>>,
) {
    drop(handle.update(launch, Status::new(TaskState::Running)).await);
    let mut shown = None;
    while reports.changed().await.is_ok() {
        let Some(report) = reports.borrow_and_update().clone() else { continue };
        let status = Status {
            healthy: Some(report.serving),
            message: report.problem.clone().unwrap_or_default(),
            ..Status::new(TaskState::Running)
        };
        drop(handle.send_message(report.message()).await);
        let is_stopping = stop.borrow().is_some();
        if !is_stopping && shown.replace(status.clone()).as_ref() != Some(&status) {
            drop(handle.update(launch, status).await);
        }
    }
}

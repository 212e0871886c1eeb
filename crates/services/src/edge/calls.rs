//! The calls that the edge proxy makes to the leader.

use std::sync::Arc;
use std::time::Duration;

use crate::router::Claims;
use proffer_client::{CallError, Expect, Handle, Offer, Plan, StateWrite, Step};
use proffer_types::{AgentId, TaskId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::{debug, warn};

use super::launch;
use crate::active::Outcome;

/// The start of the keys of claims in the state store.
const CLAIMS: &str = "edge:";
/// Most claims that are stored, so that they leave room for services. The others go by the age of the configuration.
const CLAIMS_MAX: usize = 20_000;
/// A claim has less than 2 KiB, so this many fit one call.
const CLAIMS_AT_ONCE: usize = 1_000;

#[derive(Debug)]
pub(crate) enum Call {
    Launch {
        offer: Box<Offer>,
        task: TaskId,
        launch: Step,
    },
    Kill(TaskId),
    /// Stop the executor of an agent that has no router.
    ShutDown {
        agent: AgentId,
    },
    /// Send a table to the router of an agent.
    Send {
        agent: AgentId,
        messages: Arc<Vec<Vec<u8>>>,
    },
    Store(Claims),
}

/// Reads the stored claims.
pub(crate) async fn load(handle: &Handle) -> Result<Claims, CallError> {
    let entries = handle.get_state(CLAIMS).await?.into_iter();
    Ok(entries
        .map(|entry| (entry.key[CLAIMS.len()..].to_owned(), String::from_utf8_lossy(&entry.value).into()))
        .collect())
}

/// Performs calls until the term ends. `stored` is what [`load`] returned.
pub(crate) async fn perform(
    handle: Handle,
    mut stored: Claims,
    mut calls: mpsc::UnboundedReceiver<Call>,
    outcomes: mpsc::UnboundedSender<Outcome>,
) {
    let mut sends = JoinSet::new();
    while let Some(call) = calls.recv().await {
        while sends.try_join_next().is_some() {}
        match call {
            Call::Launch { offer, task, launch } => {
                let plan = Plan::new(vec![offer.id]).then(launch);
                // Services may be waiting for the rest of the offer.
                let refusal = match handle.accept_plans(vec![plan], false, Some(Duration::ZERO)).await {
                    Ok(accepted) => {
                        accepted.tasks().find_map(|task| task.as_ref().err()).map(ToString::to_string)
                    }
                    Err(error) => Some(error.to_string()),
                };
                if let Some(cause) = refusal {
                    warn!(host = offer.hostname, cause, "cannot launch the edge proxy");
                    drop(outcomes.send(Outcome::RouterRefused { agent: offer.agent, task, cause }));
                }
            }
            // It is refused only if the task has ended already.
            Call::Kill(task) => drop(handle.kill(&task, None).await),
            // It is refused if there is no such executor.
            Call::ShutDown { agent } => {
                drop(handle.shutdown_executor(agent, &launch::executor_id()).await);
            }
            Call::Send { agent, messages } => drop(sends.spawn(send(handle.clone(), agent, messages))),
            Call::Store(claims) => {
                if let Err(error) = store(&handle, &mut stored, claims).await {
                    warn!(%error, "cannot store which services hold the virtual hosts and service ports");
                }
            }
        }
    }
}

async fn send(handle: Handle, agent: AgentId, messages: Arc<Vec<Vec<u8>>>) {
    for message in messages.iter() {
        if let Err(error) = handle.send_message(agent, &launch::executor_id(), message.clone()).await {
            return debug!(%error, "cannot send the routing table; it will be sent again");
        }
    }
}

async fn store(handle: &Handle, stored: &mut Claims, claims: Claims) -> Result<(), CallError> {
    let claims: Claims = claims.into_iter().take(CLAIMS_MAX).collect();
    let gone = stored.keys().filter(|key| !claims.contains_key(*key));
    let gone = gone.map(|key| StateWrite::delete(format!("{CLAIMS}{key}"), Expect::Any));
    let new = claims.iter().filter(|(key, holder)| stored.get(*key) != Some(holder));
    let new =
        new.map(|(key, holder)| StateWrite::put(format!("{CLAIMS}{key}"), holder.as_str(), Expect::Any));
    for writes in gone.chain(new).collect::<Vec<_>>().chunks(CLAIMS_AT_ONCE) {
        handle.put_state(writes.to_vec()).await?;
    }
    *stored = claims;
    Ok(())
}

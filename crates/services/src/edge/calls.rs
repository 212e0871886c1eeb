//! The calls that the edge proxy makes to the leader.

use std::sync::Arc;

use crate::router::{Channel, Claims};
use proffer_client::Handle;
use proffer_types::{AgentId, TaskId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::{debug, warn};

use super::launch;
use crate::active::{Outcome, Term};
use crate::offers::Accept;
use crate::store::{Error, Store};

const DIRECT_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(super::CONFIRM_MS);
/// The start of the keys of claims in the state store.
const CLAIMS: &str = "edge:";
/// Most claims that are stored, so that they leave room for services. The others go by the age of the configuration.
const CLAIMS_MAX: usize = 20_000;

#[derive(Debug)]
pub(crate) enum Call {
    /// Launch the router of an agent, whose host name is given.
    Launch(AgentId, String, TaskId, Accept<()>),
    /// Stop a router, with less than its own grace period if one is given.
    Kill(TaskId, Option<std::time::Duration>),
    /// Stop the executor of an agent that has no router.
    ShutDown {
        agent: AgentId,
    },
    /// Send a table to the router of an agent.
    Send {
        agent: AgentId,
        messages: Arc<Vec<Vec<u8>>>,
    },
    /// Send a table, or only ask for a report, without the agent.
    SendDirectly {
        agent: AgentId,
        address: std::net::IpAddr,
        channel: Channel,
        messages: Arc<Vec<Vec<u8>>>,
    },
    Store(Claims),
}

/// Reads the stored claims.
pub(crate) async fn load(store: &Store) -> Result<Claims, Error> {
    let entries = store.get_plain(CLAIMS).await?.into_iter();
    Ok(entries.map(|(claim, holder)| (claim, String::from_utf8_lossy(&holder).into())).collect())
}

/// Performs calls until the term ends. `stored` is what [`load`] returned.
pub(crate) async fn perform(term: Term, mut stored: Claims, mut calls: mpsc::UnboundedReceiver<Call>) {
    let (handle, mut sends) = (&term.handle, JoinSet::new());
    while let Some(call) = calls.recv().await {
        while sends.try_join_next().is_some() {}
        match call {
            Call::Launch(agent, host, task, accept) => {
                let refusal = match accept.send(handle).await {
                    Ok(results) => results.into_iter().find_map(|((), refusal)| Some(refusal?.message)),
                    Err(error) => Some(error.to_string()),
                };
                if let Some(cause) = refusal {
                    warn!(host, cause, "cannot launch the edge proxy");
                    term.report(Outcome::RouterRefused { agent, task, cause });
                }
            }
            // It is refused only if the task has ended already.
            Call::Kill(task, grace) => drop(handle.kill(&task, grace).await),
            // It is refused if there is no such executor.
            Call::ShutDown { agent } => {
                drop(handle.shutdown_executor(agent, &launch::executor_id()).await);
            }
            Call::Send { agent, messages } => drop(sends.spawn(send(handle.clone(), agent, messages))),
            Call::SendDirectly { agent, address, channel, messages } => {
                let term = term.clone();
                let exchange = async move {
                    for message in messages.iter() {
                        channel.exchange(address, message.clone()).await?;
                    }
                    term.report(Outcome::RouterReport(agent, channel.exchange(address, Vec::new()).await?));
                    std::io::Result::Ok(())
                };
                sends.spawn(async move {
                    if let Ok(Err(error)) = tokio::time::timeout(DIRECT_TIMEOUT, exchange).await {
                        debug!(%error, %address, "cannot reach an edge proxy without its agent");
                    }
                });
            }
            Call::Store(claims) => {
                if let Err(error) = save(&term.store, &mut stored, claims).await {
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

async fn save(store: &Store, stored: &mut Claims, claims: Claims) -> Result<(), Error> {
    let claims: Claims = claims.into_iter().take(CLAIMS_MAX).collect();
    let gone = stored.keys().filter(|key| !claims.contains_key(*key));
    let gone = gone.map(|key| (format!("{CLAIMS}{key}"), None));
    let new = claims.iter().filter(|(key, holder)| stored.get(*key) != Some(holder));
    let new = new.map(|(key, holder)| (format!("{CLAIMS}{key}"), Some(holder.clone().into_bytes())));
    store.put_plain(gone.chain(new).collect()).await?;
    *stored = claims;
    Ok(())
}

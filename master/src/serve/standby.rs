//! An agent's session with a master that does not lead yet.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::master_item::Item;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::frames::frame;
use super::pack::Outlet;
use super::watch::described;
use crate::driver::Leader;

/// Reports leaders until this master is elected. It then waits for one of `turns`, and asks the agent to resume.
/// `None` if the agent is gone, or if this master led from the start.
pub(super) async fn until_resumed(
    mut leader: watch::Receiver<Leader>,
    outlet: &Outlet<Bytes>,
    turns: &Arc<Semaphore>,
) -> Option<OwnedSemaphorePermit> {
    let send = |item| {
        let message = pb::MasterMessage { epoch: None, items: vec![pb::MasterItem { item: Some(item) }] };
        Box::pin(outlet.send(frame(&message), || true))
    };
    let mut told = leader.borrow().clone();
    send(Item::Leader(described(told.clone()))).await.ok()?;
    if told.is_self {
        return None;
    }
    loop {
        let (is_self, spread_ms) = leader
            .wait_for(|it| !it.address.is_empty() && *it != told)
            .await
            .map(|it| (it.is_self, it.spread_ms))
            .ok()?;
        // The new leader calls the agents at its own pace. A follower's report is for those without a standby session there.
        if !is_self {
            let delay_ms = 2 * spread_ms + getrandom::u64().unwrap_or(0) % (4 * spread_ms + 1);
            let _ = timeout(Duration::from_millis(delay_ms), leader.wait_for(|it| it.is_self)).await;
        }
        let turn = if is_self { Some(turns.clone().acquire_owned().await.ok()?) } else { None };
        let current = leader.borrow().clone();
        if !current.is_self {
            drop(turn);
            told = current;
            send(Item::Leader(described(told.clone()))).await.ok()?;
        } else if turn.is_some() {
            send(Item::Resume(described(current))).await.ok()?;
            return turn;
        }
    }
}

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
/// `None` if the agent is gone, or if this master led from the start. The only master then waits until there is another.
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
        // No follower would report a new master, and agents that keep asking cost more than their pings.
        if told.masters.len() == 1 {
            let _ = leader
                .wait_for(|it| !it.is_self || it.epoch != told.epoch || it.masters != told.masters)
                .await;
        }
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

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};
    use prost::Message;

    use super::*;

    #[tokio::test]
    async fn an_elected_master_calls_an_agent_only_in_its_turn() {
        let (elect, leader) = watch::channel(Leader::default());
        let ((outlet, mut messages), turns) = (Outlet::new(Arc::default()), Arc::new(Semaphore::new(0)));
        let mut standby = Box::pin(until_resumed(leader, &outlet, &turns));
        let mut step = || {
            let turn = standby.as_mut().now_or_never().flatten();
            let frame = messages.next().now_or_never().flatten().map(Result::unwrap);
            (turn, frame.and_then(|it| pb::MasterMessage::decode(&it[5..]).unwrap().items.remove(0).item))
        };
        assert!(matches!(step(), (None, Some(Item::Leader(_)))));
        elect.send_replace(Leader { address: "here".into(), is_self: true, ..Leader::default() });
        assert!(matches!(step(), (None, None)));
        turns.add_permits(1);
        let called = step();
        assert!(matches!(called, (Some(_), Some(Item::Resume(_)))));
        assert_eq!(turns.available_permits(), 0);
    }

    #[tokio::test]
    async fn the_only_master_keeps_the_stream_until_there_is_another() {
        let only = Leader { is_self: true, masters: vec!["here".into()], ..Leader::default() };
        let (change, leader) = watch::channel(only);
        let ((outlet, _messages), turns) = (Outlet::new(Arc::default()), Arc::new(Semaphore::new(1)));
        let mut standby = Box::pin(until_resumed(leader, &outlet, &turns));
        change.send_modify(|it| it.spread_ms += 1);
        assert!(standby.as_mut().now_or_never().is_none());
        change.send_modify(|it| it.masters.push("there".into()));
        assert!(matches!(standby.now_or_never(), Some(None)));
    }
}

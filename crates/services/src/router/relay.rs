//! Passes tables on to routers that have lost the daemon. An outdated route may lead to a port that another task has taken.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Channel, Table};

const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);

pub(super) async fn run(mut tables: watch::Receiver<Option<Table>>, own: Channel) {
    loop {
        // Dropping the set cancels the deliveries of the previous table.
        let (mut deliveries, mut messages) = (JoinSet::new(), None);
        if let Some(table) = &*tables.borrow_and_update() {
            let peers = table.options.iter().flat_map(|options| &options.relay_to);
            for (address, channel) in peers.filter(|(_, channel)| *channel != own) {
                let messages = messages.get_or_insert_with(|| Arc::new(table.messages()));
                deliveries.spawn(deliver(*address, channel.clone(), Arc::clone(messages)));
            }
        }
        if tables.changed().await.is_err() {
            return;
        }
    }
}

async fn deliver(address: IpAddr, channel: Channel, messages: Arc<Vec<Vec<u8>>>) {
    for message in messages.iter() {
        while !matches!(timeout(TIMEOUT, channel.exchange(address, message.clone())).await, Ok(Ok(_))) {
            sleep(RETRY).await;
        }
    }
}

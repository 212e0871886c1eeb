//! What agents are told of keys: whose masters to trust, and, while a running cluster is being secured, that they are to join.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use proffer_types::access::Protection;
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::master_item::Item;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;
use tracing::debug;

use crate::security::{Keeper, Proof, Security};

/// Agents that join at once: each is two entries of the log and some handshakes.
const ENROLMENTS_MAX: usize = 32;
/// How long one may take. Its token ends with that time.
const ENROLMENT: Duration = Duration::from_secs(30);
/// An agent that has not joined is asked again, with exponential backoff: it may have timed out, or run with `--no-enrol`.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(10 * 60);

/// Makes what agents are told of keys. Cheap to clone.
#[derive(Clone)]
pub(super) struct KeyNews {
    security: Security,
    keeper: Keeper,
    enrolments: Arc<Semaphore>,
}

/// The news for one agent.
struct Listener {
    news: KeyNews,
    encrypted: bool,
    /// The numbers of the CAs that it was last sent.
    told: Vec<u32>,
    /// The pause before the next enrolment. Zero until the agent was asked once.
    backoff: Duration,
    changes: watch::Receiver<u64>,
}

impl KeyNews {
    pub(super) fn new(security: Security, keeper: Keeper) -> Self {
        Self { security, keeper, enrolments: Arc::new(Semaphore::new(ENROLMENTS_MAX)) }
    }

    /// What an agent whose connection has proved this is to be told.
    pub(super) fn listen(&self, proof: &Proof) -> News {
        let encrypted = !matches!(proof, Proof::Plain);
        News::of(Listener {
            news: self.clone(),
            encrypted,
            told: Vec::new(),
            backoff: Duration::ZERO,
            changes: self.security.revisions(),
        })
    }
}

/// The wait for an agent's next item. It is kept between calls of [`News::next`], because an enrolment must not be cancelled.
pub(super) struct News(Pin<Box<dyn Future<Output = (Box<pb::MasterItem>, Listener)> + Send>>);

impl News {
    fn of(mut listener: Listener) -> Self {
        Self(Box::pin(async move { (listener.next().await, listener) }))
    }

    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Box<pb::MasterItem> {
        let (item, listener) = self.0.as_mut().await;
        *self = Self::of(listener);
        item
    }
}

impl Listener {
    /// The next thing to tell.
    async fn next(&mut self) -> Box<pb::MasterItem> {
        loop {
            self.changes.borrow_and_update();
            let current = self.news.security.current();
            if self.encrypted {
                let known = current.known.access.authorities();
                let numbers: Vec<u32> = known.iter().map(|authority| authority.number).collect();
                if !known.is_empty() && numbers != self.told {
                    self.told = numbers;
                    let certificates =
                        known.iter().map(|authority| authority.certificate.clone().into()).collect();
                    return item(Item::Authorities(pb::Authorities { certificates }));
                }
            } else if current.protection == Protection::Optional {
                // Boxed, because every session would otherwise hold room for it.
                if let Some(token) = Box::pin(self.enrolment()).await {
                    return item(Item::Enrol(pb::Enrol { token }));
                }
                continue;
            }
            // Otherwise each session would keep the accounts and keys as they were when it opened.
            drop(current);
            // The port outlives its connections.
            let _ = self.changes.changed().await;
        }
    }

    /// A token for this agent alone, when its turn has come.
    async fn enrolment(&mut self) -> Option<String> {
        sleep(self.backoff).await;
        let place = self.news.enrolments.clone().acquire_owned().await.ok()?;
        match self.news.keeper.enrolment_token(ENROLMENT).await {
            Ok(token) => {
                self.backoff = (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
                tokio::spawn(async move {
                    sleep(ENROLMENT / 10).await;
                    drop(place);
                });
                Some(token)
            }
            Err(error) => {
                // Usually a master that has no keys yet.
                debug!(%error, "an agent cannot be enrolled yet");
                drop(place);
                sleep(ENROLMENT / 10).await;
                None
            }
        }
    }
}

fn item(item: Item) -> Box<pb::MasterItem> {
    Box::new(pb::MasterItem { item: Some(item) })
}

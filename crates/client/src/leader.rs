//! Watches which master leads.
//!
//! The connections to a leader that is stopped, or cut off, stay open for a long time. The other masters have elected
//! the next one within a second, so one of them is asked to tell.

use std::time::Duration;

use proffer_types::Epoch;
use proffer_wire::admin::v1 as pb;
use proffer_wire::admin::v1::admin_service_client::AdminServiceClient;
use proffer_wire::common::v1 as common;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::credentials::{self, Credentials};
use crate::{channel, in_process};

/// Pauses before another master is asked: the first, and the longest. Each is random up to its length.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// The longest pause before a single master is asked again whether others have joined it. With many clients it is this
/// many times the spread that the master names.
const LONE_PAUSE: Duration = Duration::from_secs(5);
const LONE_SPREADS: u32 = 60;
/// How long a master may take to say what it knows.
const FIRST_ANSWER: Duration = Duration::from_secs(2);

/// A leading master.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leader {
    /// Its address for clients.
    pub address: String,
    /// Its leadership.
    pub epoch: Epoch,
    /// All masters, also those that joined the cluster after this client was told where masters are.
    pub masters: Vec<String>,
}

/// Reports the newest leadership that any master has told of, once there is one. Ends when nobody listens any more.
///
/// Must be called in a Tokio runtime.
pub fn watch_leader(masters: &[String]) -> watch::Receiver<Option<Leader>> {
    watch_leader_as(masters, || credentials::current().map_err(drop))
}

/// Like [`watch_leader`], with other credentials than this process's. They are asked for before each connection;
/// without an answer there is none.
pub fn watch_leader_as(
    masters: &[String],
    credentials: impl Fn() -> Result<Option<Credentials>, ()> + Send + Sync + 'static,
) -> watch::Receiver<Option<Leader>> {
    let (told, leader) = watch::channel(None);
    let masters = masters.to_vec();
    tokio::spawn(async move {
        tokio::select! {
            () = ask_in_turn(masters, &credentials, &told) => {}
            () = told.closed() => {}
        }
    });
    leader
}

type Source = dyn Fn() -> Result<Option<Credentials>, ()> + Send + Sync;

async fn ask_in_turn(given: Vec<String>, credentials: &Source, told: &watch::Sender<Option<Leader>>) {
    let mut masters = given.clone();
    let network = in_process::find(given.first().map_or("", String::as_str));
    let random = |n: u64| network.as_ref().map_or_else(|| random(n), |network| network.random() % n.max(1));
    // Not all clients ask the same master.
    let mut at = random(masters.len() as u64) as usize;
    let mut longest = PAUSES.0;
    loop {
        let mut spread = Duration::ZERO;
        if ask(&masters[at], credentials, told, &mut spread).await {
            longest = PAUSES.0;
        }
        if let Some(leader) = told.borrow().as_ref().filter(|leader| !leader.masters.is_empty()) {
            masters.clone_from(&leader.masters);
            masters.extend(given.iter().filter(|master| !leader.masters.contains(master)).cloned());
        }
        at = (at + 1) % masters.len();
        // A single master has nothing to tell but that it is not alone any more.
        let lone = masters.len() == 1;
        let pause = if lone { LONE_PAUSE.max(spread * LONE_SPREADS) } else { longest.max(spread) };
        sleep(Duration::from_millis(random(pause.as_millis() as u64 + 1))).await;
        longest = (longest * 2).min(PAUSES.1);
    }
}

/// Listens to one master until it leads itself or the connection ends. Returns whether it was of use.
async fn ask(
    master: &str,
    credentials: &Source,
    told: &watch::Sender<Option<Leader>>,
    spread: &mut Duration,
) -> bool {
    let Ok(credentials) = credentials() else { return false };
    let Ok(channel) = channel::idle(master, credentials.as_ref()).await else { return false };
    let mut client = AdminServiceClient::new(channel);
    let first = async {
        let mut stream = client.watch_leader(pb::WatchLeaderRequest {}).await?.into_inner();
        Ok::<_, tonic::Status>((stream.message().await?, stream))
    };
    let Ok(Ok((mut message, mut stream))) = timeout(FIRST_ANSWER, first).await else { return false };
    let mut useful = false;
    while let Some(pb::WatchLeaderResponse { leader, epoch, is_self, spread_ms, masters }) = message {
        *spread = Duration::from_millis(spread_ms);
        if let Some(common::Epoch { generation, term }) = epoch
            && let Ok(generation) = generation.try_into()
        {
            let epoch = Epoch { generation, term };
            told.send_if_modified(|known| {
                let news = known.as_ref().is_none_or(|known| {
                    known.epoch < epoch || known.epoch == epoch && known.masters != masters
                });
                if news {
                    *known = Some(Leader { address: leader, epoch, masters });
                }
                news
            });
        }
        if is_self {
            return useful;
        }
        useful = true;
        message = stream.message().await.unwrap_or_default();
    }
    useful
}

/// A random number below `n`. Without random numbers, clients only do the same at the same time.
fn random(n: u64) -> u64 {
    getrandom::u64().unwrap_or_default() % n.max(1)
}

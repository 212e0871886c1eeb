//! Watches which master leads, and keeps a connection to each master that can take over.
//!
//! The connections to a leader that is stopped, or cut off, stay open for a long time. The other masters have elected
//! the next one within a second, so they are watched. The next session then uses the connection of its master's watch,
//! and a new leader performs no TLS handshakes.

mod standby;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_types::Epoch;
use proffer_wire::admin::v1 as pb;
use proffer_wire::common::v1 as common;
use proffer_wire::status::Problem;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport;

use crate::channel::{self, Channel, Habits};
use crate::core::Failure;
use crate::credentials::{self, Credentials};
use crate::in_process::{self, Network};
#[doc(hidden)]
pub use standby::Standby;
use standby::{Reports, Slot};

/// Pauses before a master is watched again: the first, and the longest. Each is random up to its length.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// With many clients the pause is this multiple of the spread: the handshakes with a restarted master are not urgent.
const PAUSE_SPREADS: u32 = 4;
/// The longest pause before the leader is asked again for the list of masters. With many clients it is this many times
/// the spread.
const LEADER_PAUSE: Duration = Duration::from_secs(5);
const LEADER_SPREADS: u32 = 60;
/// How long a master may take to say what it knows.
const FIRST_ANSWER: Duration = Duration::from_secs(2);
/// How often a watch checks that its connection is still the one that a session would use.
const CHECK_EVERY: Duration = Duration::from_secs(30);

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
    Connections::watch(masters, channel::IDLE, None, credentials).leader()
}

/// One connection to each master, kept open by a watch of the leader. Cheap to clone.
///
/// A master authenticates the watch like any call, and closes the connection when its credentials are revoked.
#[doc(hidden)]
#[derive(Clone)]
pub struct Connections {
    pool: Arc<Pool>,
    leader: watch::Receiver<Option<Leader>>,
}

impl Connections {
    /// Watches until all clones and all receivers of [`leader`](Self::leader) are dropped. Connections come from the
    /// address `local`, if there is one. Must be called in a Tokio runtime.
    pub fn watch(
        masters: &[String],
        habits: Habits,
        local: Option<IpAddr>,
        credentials: impl Fn() -> Result<Option<Credentials>, ()> + Send + Sync + 'static,
    ) -> Self {
        Self::start(masters, habits, local, Box::new(credentials), false)
    }

    /// As [`watch`](Self::watch), but each watch of a follower is an agent's standby session.
    pub fn of_agent(
        masters: &[String],
        habits: Habits,
        local: Option<IpAddr>,
        credentials: impl Fn() -> Result<Option<Credentials>, ()> + Send + Sync + 'static,
    ) -> Self {
        Self::start(masters, habits, local, Box::new(credentials), true)
    }

    fn start(
        masters: &[String],
        habits: Habits,
        local: Option<IpAddr>,
        credentials: Box<Source>,
        is_agent: bool,
    ) -> Self {
        let (told, leader) = watch::channel(None);
        let pool = Arc::new(Pool {
            habits,
            local,
            credentials,
            is_agent,
            calls: watch::Sender::new(()),
            network: in_process::find(masters.first().map_or("", String::as_str)),
            open: Mutex::default(),
            told,
            news: watch::Sender::new(()),
            spread_ms: AtomicU64::new(0),
        });
        tokio::spawn(pool.clone().watch_all(masters.to_vec()));
        Self { pool, leader }
    }

    /// The newest leadership that any master has reported.
    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.clone()
    }

    /// The open connection to a master if it has these credentials, or else a new one.
    ///
    /// # Errors
    /// As [`channel::connect`].
    pub async fn connect(
        &self,
        master: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Channel, transport::Error> {
        Ok(self.pool.connect(master, credentials).await?.channel.clone())
    }

    /// Like [`connect`](Self::connect), but a new connection is opened by its first call.
    pub(crate) fn lazy(&self, master: &str, credentials: Option<&Credentials>) -> Result<Channel, Failure> {
        let connection = match self.pool.get(master, credentials) {
            Some(connection) => connection,
            None => self.pool.keep(master, credentials, channel::lazy(master, credentials)?),
        };
        Ok(connection.channel.clone())
    }

    /// The number of masters to which there is a connection.
    pub fn count(&self) -> usize {
        self.pool.open().len()
    }

    /// Stops using the connection to a master, because it has failed.
    pub fn forget(&self, master: &str) {
        self.pool.open().remove(master);
    }
}

impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.pool.open().keys()).finish()
    }
}

type Source = dyn Fn() -> Result<Option<Credentials>, ()> + Send + Sync;

struct Pool {
    habits: Habits,
    local: Option<IpAddr>,
    credentials: Box<Source>,
    network: Option<Arc<dyn Network>>,
    open: Mutex<BTreeMap<String, Arc<Connection>>>,
    told: watch::Sender<Option<Leader>>,
    /// Changes with `told`. The watches wait on this, so that they do not count as listeners of that.
    news: watch::Sender<()>,
    /// The time over which the masters want all their clients to spread reconnects.
    spread_ms: AtomicU64,
    is_agent: bool,
    /// Changes when a standby session is called or ends.
    calls: watch::Sender<()>,
}

struct Connection {
    standby: Mutex<Slot>,
    channel: Channel,
    credentials: Option<Credentials>,
}

impl Connection {
    /// A connection must not outlive the trust with which its master was verified, nor present a replaced token.
    fn has(&self, credentials: Option<&Credentials>) -> bool {
        match (&self.credentials, credentials) {
            (Some(own), Some(other)) => own.is_same(other),
            (own, other) => own.is_none() && other.is_none(),
        }
    }
}

/// How a watch of one master has ended.
enum Watched {
    /// The master leads. It is not watched meanwhile, which saves it a stream per client.
    Leads,
    Followed,
    Failed,
}

impl Pool {
    fn open(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Connection>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, master: &str, credentials: Option<&Credentials>) -> Option<Arc<Connection>> {
        self.open().get(master).filter(|open| open.has(credentials)).cloned()
    }

    /// Of two connections that were opened at the same time, the first is kept.
    fn keep(&self, master: &str, credentials: Option<&Credentials>, channel: Channel) -> Arc<Connection> {
        let new =
            Arc::new(Connection { channel, credentials: credentials.cloned(), standby: Mutex::default() });
        let mut open = self.open();
        let kept = open.entry(master.to_owned()).or_insert_with(|| new.clone());
        if !kept.has(credentials) {
            *kept = new;
        }
        kept.clone()
    }

    async fn connect(
        &self,
        master: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Arc<Connection>, transport::Error> {
        if let Some(open) = self.get(master, credentials) {
            return Ok(open);
        }
        let channel = Box::pin(channel::connect_from(self.local, master, &self.habits, credentials)).await?;
        Ok(self.keep(master, credentials, channel))
    }

    /// Runs a watch for each master that was given or is listed by the cluster.
    async fn watch_all(self: Arc<Self>, given: Vec<String>) {
        let (mut tasks, mut watches) = (JoinSet::new(), BTreeMap::new());
        let mut news = self.news.subscribe();
        loop {
            let listed = self.told.borrow().as_ref().map(|leader| leader.masters.clone()).unwrap_or_default();
            for master in given.iter().chain(&listed) {
                watches
                    .entry(master.clone())
                    .or_insert_with(|| tasks.spawn(self.clone().watch(master.clone())));
            }
            for (master, watch) in watches.extract_if(.., |at, _| !given.contains(at) && !listed.contains(at))
            {
                watch.abort();
                self.open().remove(&master);
            }
            tokio::select! {
                biased;
                () = self.told.closed() => return,
                _ = news.changed() => {}
                Some(_) = tasks.join_next() => {}
            }
        }
    }

    async fn watch(self: Arc<Self>, master: String) {
        let mut news = self.news.subscribe();
        let mut longest = PAUSES.0;
        loop {
            let watched = if self.is_redundant(&master) { None } else { Some(self.listen(&master).await) };
            if !matches!(watched, Some(Watched::Failed)) {
                longest = PAUSES.0;
            }
            if matches!(watched, None | Some(Watched::Leads)) {
                news.mark_unchanged();
                // Followers report changes of the list as well.
                let spreads = if self.open().len() > 1 { 10 * LEADER_SPREADS } else { LEADER_SPREADS };
                let pause = self.random(LEADER_PAUSE.max(self.spread() * spreads));
                let _ = timeout(pause, news.changed()).await;
            }
            sleep(self.random(longest.max(self.spread() * PAUSE_SPREADS))).await;
            longest = (longest * 2).min(PAUSES.1);
        }
    }

    /// Whether a connection to this address would be a second one to some master: a client may have been given other
    /// names for the masters than those that they list.
    fn is_redundant(&self, master: &str) -> bool {
        let (told, mut open) = (self.told.borrow(), self.open());
        let Some(leader) = told.as_ref().filter(|leader| !leader.masters.is_empty()) else { return false };
        if leader.address == master {
            return !open.is_empty() && !open.contains_key(master);
        }
        let is_alias = !leader.masters.iter().any(|listed| listed == master)
            && leader.masters.iter().any(|listed| open.contains_key(listed));
        if is_alias {
            open.remove(master);
        }
        is_alias
    }

    /// Listens to one master until it leads others, or its connection fails or is replaced.
    async fn listen(&self, master: &str) -> Watched {
        let Ok(credentials) = (self.credentials)() else { return Watched::Failed };
        let Ok(connection) = self.connect(master, credentials.as_ref()).await else { return Watched::Failed };
        let is_kept = |open: &Arc<Connection>| Arc::ptr_eq(open, &connection);
        let forget = || self.open().retain(|_, open| !is_kept(open));
        let first = async {
            let mut stream = Reports::open(self, &connection).await?;
            Ok::<_, tonic::Status>(stream.next().await.map(|message| (message, stream)))
        };
        let (mut message, mut stream) = match timeout(FIRST_ANSWER, Box::pin(first)).await {
            Ok(Ok(Some(first))) => first,
            // The master has not applied this agent's join yet.
            Ok(Err(status)) if matches!(Problem::from_status(&status), Problem::NotLeader { .. }) => {
                return Watched::Failed;
            }
            Ok(_) => {
                forget();
                return Watched::Failed;
            }
            // The master may only be busy. Pings close the connection if it is dead.
            Err(_) => return Watched::Failed,
        };
        loop {
            let (leads, is_alone) = (message.is_self, message.masters.len() == 1);
            self.hear(message);
            // The only master ends a standby session when another one is added. An earlier release ends it at once.
            if leads && !(is_alone && stream.is_standby()) {
                return Watched::Leads;
            }
            message = loop {
                match timeout(CHECK_EVERY, stream.next()).await {
                    Ok(Some(message)) => break message,
                    Ok(None) if leads => return Watched::Leads,
                    Ok(_) => {
                        forget();
                        return Watched::Followed;
                    }
                    Err(_) => {
                        let current =
                            (self.credentials)().ok().and_then(|now| self.get(master, now.as_ref()));
                        if self.is_redundant(master) || !current.as_ref().is_some_and(is_kept) {
                            return Watched::Followed;
                        }
                    }
                }
            };
        }
    }

    fn hear(&self, message: pb::WatchLeaderResponse) {
        let pb::WatchLeaderResponse { leader: address, epoch, spread_ms, masters, .. } = message;
        self.spread_ms.store(spread_ms, Ordering::Relaxed);
        let Some(common::Epoch { generation, term }) = epoch else { return };
        let Ok(generation) = generation.try_into() else { return };
        let epoch = Epoch { generation, term };
        let changed = self.told.send_if_modified(|known| {
            // A master that has just joined lists none until it has caught up.
            let is_news = known.as_ref().is_none_or(|known| {
                known.epoch < epoch || known.epoch == epoch && !masters.is_empty() && known.masters != masters
            });
            if is_news {
                *known = Some(Leader { address, epoch, masters });
            }
            is_news
        });
        if changed {
            self.news.send_replace(());
        }
    }

    fn spread(&self) -> Duration {
        Duration::from_millis(self.spread_ms.load(Ordering::Relaxed).min(u32::MAX.into()))
    }

    /// A random time up to `most`. Without random numbers, clients only do the same at the same time.
    fn random(&self, most: Duration) -> Duration {
        let random =
            self.network.as_ref().map_or_else(|| getrandom::u64().unwrap_or_default(), |it| it.random());
        Duration::from_millis(random % (most.as_millis() as u64 + 1))
    }
}

#[cfg(test)]
mod tests {
    use proffer_identity::authority::Key;
    use proffer_identity::token::{Kind, Token};
    use proffer_identity::{Credentials as KeyPair, Pin, Trust};

    use super::*;

    #[tokio::test]
    async fn a_connection_is_reused_only_with_the_same_identity_and_trust() {
        let (keys, master) = ([Key::generate(), Key::generate()], "master.invalid:1");
        let tokens = [(); 2].map(|()| Token::new(Kind::Account, Pin([1; 16])).text());
        let all = || {
            let node = |pin, key| Some(Credentials::node(Trust::pin(Pin([pin; 16])), &KeyPair::node(key)));
            let token = |text: &str| Credentials::token(text).ok();
            [
                None,
                node(1, &keys[0]),
                node(2, &keys[0]),
                node(1, &keys[1]),
                token(&tokens[0]),
                token(&tokens[1]),
            ]
        };
        let connections = Connections::watch(&[], channel::IDLE, None, || Err(()));
        for (n, opened) in all().iter().enumerate() {
            connections.lazy(master, opened.as_ref()).expect("an address");
            let reused = all().map(|asked| connections.pool.get(master, asked.as_ref()).is_some());
            assert_eq!(reused, std::array::from_fn(|other| other == n));
        }
    }
}

//! Automatic certificates: the active instance orders them through ACME's HTTP-01 challenge, and renews them.
//!
//! [`plan`] decides when, [`order`] talks to the authority, and the edge proxy serves the challenges and the results.

mod http;
mod keys;
mod order;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use proffer_client::{CallError, RefusedKind};
use proffer_types::canonical::digest;
use proffer_types::text::hex;
use tokio::sync::{OnceCell, mpsc, oneshot, watch};
use tracing::{debug, info, warn};

use crate::active::{Outcome, Term};
use crate::edge::settings::Certificate;
use crate::router::Pem;
use crate::{View, now_ms, store};
pub(crate) use keys::secret;
use order::Attempt;
use plan::{Book, Cause, Failure, Record, Validity};
pub(crate) use plan::{Outlook, Wanted};

/// The start of the keys of records in the state store.
const RECORDS: &str = "acme:";
const ORDERS_MAX: usize = 4;
const PERIOD: Duration = Duration::from_millis(500);
/// How often the rejected names are looked up.
const LOOKUP_PERIOD: Duration = Duration::from_secs(10);

/// A user's request to order for a host name now. The sender is dropped once the state shows that.
pub(crate) type Retry = (String, oneshot::Sender<Infallible>);

/// The cluster's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    /// Empty if no certificates are ordered.
    pub(crate) directory: String,
    pub(crate) email: Option<String>,
    pub(crate) ca: String,
    /// The host name of the masters.
    pub(crate) dashboard: Option<String>,
}

/// A certificate with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Issued {
    pub(crate) pem: Pem,
    pub(crate) certificate: Certificate,
}

impl Issued {
    fn parse(pem: Pem) -> Option<Self> {
        Some(Self { certificate: Certificate::parse(&pem.0)?, pem })
    }

    fn validity(&self) -> Validity {
        Validity { from_ms: self.certificate.starts_ms(), until_ms: self.certificate.expires_ms() }
    }
}

/// What the edge proxy is told, by host names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Automatic {
    pub(crate) issued: Arc<BTreeMap<String, Issued>>,
    pub(crate) outlooks: Arc<BTreeMap<String, Outlook>>,
    /// For whom each issued one was ordered.
    pub(crate) teams: Arc<BTreeMap<String, String>>,
}

#[derive(PartialEq)]
struct Published(Option<Pem>);

enum Done {
    Order(Box<Attempt>, Result<Issued, Failure>),
    Lookups(Vec<(String, BTreeSet<IpAddr>)>),
}

pub(crate) struct Worker {
    term: Term,
    book: Book,
    /// What the state store has.
    stored: BTreeMap<String, Record>,
    issued: Arc<BTreeMap<String, Issued>>,
    reported: Automatic,
    account_key: Rc<OnceCell<Pem>>,
    running: BTreeSet<String>,
    work: FuturesUnordered<LocalBoxFuture<'static, Done>>,
    is_looking_up: bool,
    /// The certificate that the masters have; `None` until this instance has stored one, or its absence.
    published: Option<Published>,
}

impl Worker {
    /// Reads the certificates. A routing table without them would take them from the proxies.
    pub(crate) async fn load(term: Term) -> anyhow::Result<(Self, Automatic)> {
        let entries = term.store.get_plain(RECORDS).await?.into_iter();
        // An unreadable record loses only its back-off.
        let stored = BTreeMap::from_iter(
            entries.map(|(host, it)| (host, serde_json::from_slice(&it).unwrap_or_default())),
        );
        let pems = match keys::read(&term, stored.keys().map(String::as_str)).await {
            // No key can have been stored with this account, and each order reports that.
            Err(error) if is_denied(&error) => BTreeMap::new(),
            pems => pems?,
        };
        let issued =
            BTreeMap::from_iter(pems.into_iter().filter_map(|(host, pem)| Some((host, Issued::parse(pem)?))));
        let validities = issued.iter().map(|(host, it)| (host.clone(), it.validity())).collect();
        let (book, issued) = (Book { records: stored.clone(), validities }, Arc::new(issued));
        let first =
            Automatic { issued: Arc::clone(&issued), teams: Arc::new(book.teams()), ..Automatic::default() };
        let (account_key, running, work, is_looking_up) = Default::default();
        Ok((
            Self {
                term,
                book,
                stored,
                issued,
                reported: first.clone(),
                account_key,
                running,
                work,
                is_looking_up,
                published: None,
            },
            first,
        ))
    }

    pub(crate) async fn run(
        mut self,
        mut views: watch::Receiver<Arc<View>>,
        mut retries: mpsc::Receiver<Retry>,
        backups: Arc<crate::backups::Backups>,
    ) -> Infallible {
        // The first view has no routes.
        drop(views.changed().await);
        let mut ticks = tokio::time::interval(PERIOD);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let mut receipt = None;
            tokio::select! {
                _ = ticks.tick() => {}
                Some(done) = self.work.next() => self.on_done(done),
                Some((host, sender)) = retries.recv() => {
                    self.book.retry(&host);
                    receipt = Some(sender);
                }
            }
            if let Err(error) = Box::pin(self.step(&views, !backups.is_drill())).await {
                debug!(
                    error = format!("{error:#}"),
                    "cannot store the state of the certificates; trying again"
                );
            }
            if receipt.is_some() {
                let is_shown = |view: &Arc<View>| view.edge.shows(&self.reported);
                drop(tokio::time::timeout(PERIOD, views.wait_for(is_shown)).await);
            }
        }
    }

    fn on_done(&mut self, done: Done) {
        let (attempt, result) = match done {
            Done::Order(attempt, result) => (attempt, result),
            Done::Lookups(all) => {
                self.is_looking_up = false;
                return all.into_iter().for_each(|(host, addresses)| self.book.resolved(&host, addresses));
            }
        };
        let Attempt { host, settings, is_placed, .. } = *attempt;
        self.running.remove(&host);
        self.term.report(Outcome::Challenge(host.clone(), None));
        match result {
            Ok(issued) => {
                info!(host, "obtained a certificate");
                self.book.succeed(&host, &settings.directory, issued.validity(), now_ms());
                Arc::make_mut(&mut self.issued).insert(host, issued);
            }
            Err(failure) => {
                warn!(host, cause = failure.message, "cannot obtain a certificate");
                self.book.fail(&host, failure, is_placed, now_ms());
            }
        }
    }

    async fn step(&mut self, views: &watch::Receiver<Arc<View>>, may_order: bool) -> anyhow::Result<()> {
        let (edge, now) = (Arc::clone(&views.borrow().edge), now_ms());
        let Some(settings) =
            edge.acme_settings().filter(|it| !it.directory.is_empty() || !self.stored.is_empty())
        else {
            return Ok(());
        };
        let (wanted, directory) = (edge.wanted(), settings.directory.as_str());
        let fingerprint = format!("{:.16}", hex(&digest(&(directory, (&settings.email, &settings.ca)))));
        let is_on = !directory.is_empty();
        let mut expired = self.book.follow(&wanted, is_on.then_some(&fingerprint), now);
        if !expired.is_empty() {
            let (expiring, validities) = (edge.expiring(), &self.book.validities);
            expired.retain(|host| {
                !expiring.contains(host.as_str()) || validities.get(host).is_none_or(|it| it.until_ms <= now)
            });
        }
        let (mut book, mut running, mut begun) = (self.book.clone(), self.running.clone(), Vec::new());
        while is_on
            && may_order
            && edge.is_serving()
            && running.len() < ORDERS_MAX
            && let Some(host) = book.next(&wanted, directory, &running, now)
        {
            book.begin(&host, directory, now);
            running.insert(host.clone());
            begun.push(host);
        }
        let dashboard =
            Published(settings.dashboard.as_ref().and_then(|host| Some(self.issued.get(host)?.pem.clone())));
        if self.published.as_ref() != Some(&dashboard) {
            match keys::publish(&self.term, dashboard.0.as_ref()).await {
                Ok(()) => self.published = Some(dashboard),
                Err(error) => {
                    debug!(error = format!("{error:#}"), "cannot give the masters their certificate")
                }
            }
        }
        // A new certificate must reach the proxies even while the store is unavailable.
        self.report(&wanted, directory, now);
        self.save(&book).await?;
        (self.book, self.running) = (book, running);
        for host in begun {
            let (term, views, account_key) = (self.term.clone(), views.clone(), Rc::clone(&self.account_key));
            let mut attempt = Box::new(Attempt {
                term,
                views,
                account_key,
                settings: settings.clone(),
                host,
                is_placed: false,
            });
            self.work.push(Box::pin(async move {
                let result = Box::pin(attempt.run()).await;
                Done::Order(attempt, result)
            }));
        }
        self.watch_dns(&wanted);
        for host in expired.iter().filter(|host| !self.running.contains(*host)) {
            match keys::delete(&self.term, host).await {
                Err(error) if !is_denied(&error) => return Err(error),
                _ => {}
            }
            self.book.records.remove(host);
            self.book.validities.remove(host);
            Arc::make_mut(&mut self.issued).remove(host);
        }
        Ok(())
    }

    fn report(&mut self, wanted: &Wanted, directory: &str, now: u64) {
        let mut outlooks =
            if directory.is_empty() { BTreeMap::new() } else { self.book.outlooks(wanted, directory, now) };
        for (_, outlook) in outlooks.iter_mut().filter(|(host, it)| it.is_due || self.running.contains(*host))
        {
            (outlook.is_due, outlook.next_order_ms) = (true, None);
        }
        let automatic = Automatic {
            issued: Arc::clone(&self.issued),
            outlooks: Arc::new(outlooks),
            teams: Arc::new(self.book.teams()),
        };
        if automatic != self.reported {
            self.reported = automatic.clone();
            self.term.report(Outcome::Certificates(automatic));
        }
    }

    async fn save(&mut self, book: &Book) -> Result<(), store::Error> {
        let gone =
            self.stored.keys().filter(|host| !book.records.contains_key(*host)).map(|host| (host, None));
        let changed = book.records.iter().filter(|(host, record)| self.stored.get(*host) != Some(record));
        let writes = gone.chain(changed.map(|(host, record)| (host, Some(store::encode(record)))));
        let writes = Vec::from_iter(writes.map(|(host, value)| (format!("{RECORDS}{host}"), value)));
        if !writes.is_empty() {
            self.term.store.put_plain(writes).await?;
            self.stored.clone_from(&book.records);
        }
        Ok(())
    }

    fn watch_dns(&mut self, wanted: &Wanted) {
        let rejected = self
            .book
            .records
            .iter()
            .filter(|(host, it)| it.cause() == Some(Cause::Rejected) && wanted.contains_key(*host));
        let hosts = Vec::from_iter(rejected.map(|(host, _)| host.clone()));
        if hosts.is_empty() || std::mem::replace(&mut self.is_looking_up, true) {
            return;
        }
        self.work.push(Box::pin(async {
            tokio::time::sleep(LOOKUP_PERIOD).await;
            let mut found = Vec::new();
            for host in hosts {
                let addresses = order::resolve(&host).await;
                found.push((host, addresses));
            }
            Done::Lookups(found)
        }));
    }
}

fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(CallError::Refused(it)) if it.kind == RefusedKind::Denied)
}

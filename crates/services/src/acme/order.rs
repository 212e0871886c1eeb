//! One order, from the account to the stored certificate.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Error, Identifier, Key, NewOrder, Order, Problem,
    RetryPolicy,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::{OnceCell, watch};
use tokio::time::{sleep, timeout};

use super::http::Client;
use super::plan::{Cause, Failure, HOUR_MS};
use super::{Issued, Settings, keys};
use crate::active::{Outcome, Term};
use crate::router::{Challenge, Pem};
use crate::{View, now_ms};

/// How long the proxies have to serve a challenge. One that has died is noticed well within it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.3).timeout(Duration::from_secs(90));
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// A certificate that is not stored would have to be issued again, which authorities limit.
const STORE_ATTEMPTS: u32 = 60;
const RATE_LIMIT_MAX_MS: u64 = 7 * 24 * HOUR_MS;
const MESSAGE_CHARS_MAX: usize = 400;

pub(super) struct Attempt {
    pub(super) term: Term,
    pub(super) views: watch::Receiver<Arc<View>>,
    pub(super) account_key: Rc<OnceCell<Pem>>,
    pub(super) settings: Settings,
    pub(super) host: String,
    /// Whether the authority has accepted the order.
    pub(super) is_placed: bool,
}

impl Attempt {
    pub(super) async fn run(&mut self) -> Result<Issued, Failure> {
        let (ca, mut retry_after_ms) = (self.settings.ca.clone(), None);
        let result = async {
            let client = tokio::task::spawn_blocking(move || Client::new(&ca)).await??;
            let issued = Box::pin(self.obtain(client.clone())).await;
            retry_after_ms = client.retry_after_ms();
            let issued = issued?;
            self.store(&issued.pem).await.context("cannot store the certificate")?;
            anyhow::Ok(issued)
        };
        match result.await {
            Ok(issued) => Ok(issued),
            Err(error) => Err(self.explain(&error, retry_after_ms).await),
        }
    }

    async fn account(&self, client: Client) -> anyhow::Result<Account> {
        let pem = self.account_key.get_or_try_init(|| keys::account(&self.term)).await?;
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem.0.as_bytes())?;
        let key = (Key::from_pkcs8_der(der.clone_key())?, der.into());
        // An authority returns the existing account of a key, so its URL need not be stored.
        let builder = Account::builder_with_http(Box::new(client));
        let (account, _) = builder.create_from_key(key, self.settings.directory.clone()).await?;
        if let Some(email) = &self.settings.email {
            account.update_contacts(&[&format!("mailto:{email}")]).await?;
        }
        Ok(account)
    }

    async fn obtain(&mut self, client: Client) -> anyhow::Result<Issued> {
        let account = self.account(client).await?;
        let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(self.host.clone())])).await?;
        self.is_placed = true;
        self.authorize(&mut order).await?;
        let ready = order.poll_ready(&POLLING).await;
        // The challenge has the precise reason, and the order often none.
        if !matches!(ready, Ok(instant_acme::OrderStatus::Ready))
            && let Some(authorization) = order.authorizations().next().await
            && let Some(problem) =
                authorization?.refresh().await?.challenges.iter().find_map(|it| it.error.clone())
        {
            return Err(Error::Api(problem).into());
        }
        ready?;
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLLING).await?;
        let issued = Issued::parse(Pem(format!("{}\n{key}", chain.trim_end())));
        issued
            .filter(|it| it.certificate.covers(&self.host))
            .context("the authority has sent no certificate for the name")
    }

    /// Has the authority validate the name, unless it still remembers an earlier validation.
    async fn authorize(&mut self, order: &mut Order) -> anyhow::Result<()> {
        let mut all = order.authorizations();
        let mut authorization = all.next().await.context("the order has no authorization")??;
        if authorization.status == AuthorizationStatus::Valid {
            return Ok(());
        }
        let mut challenge = authorization
            .challenge(ChallengeType::Http01)
            .context("the authority offers no HTTP-01 challenge")?;
        let own =
            Challenge::new(challenge.key_authorization().as_str()).context("the challenge is malformed")?;
        let token = own.token().to_owned();
        self.term.report(Outcome::Challenge(self.host.clone(), Some(own)));
        // The name may lead to a proxy that is starting. One that does not start in time must not block the order.
        let confirmed = self.views.wait_for(|view| {
            view.edge.challenge_obstacle(&token).is_none() && !view.edge.has_starting_proxy()
        });
        let is_late = timeout(CONFIRM_TIMEOUT, confirmed).await.is_err();
        if is_late && let Some(obstacle) = self.views.borrow().edge.challenge_obstacle(&token) {
            bail!(obstacle);
        }
        Ok(challenge.set_ready().await?)
    }

    async fn store(&self, pem: &Pem) -> anyhow::Result<()> {
        let mut result = Err(anyhow!("it was not tried"));
        for _ in 0..STORE_ATTEMPTS {
            result = keys::write(&self.term, &self.host, pem).await;
            if result.is_ok() {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        result
    }

    async fn explain(&self, error: &anyhow::Error, retry_after_ms: Option<u64>) -> Failure {
        let (cause, text) = match error.downcast_ref() {
            Some(Error::Api(problem)) => classify(problem, retry_after_ms, now_ms()),
            _ => (Cause::Unavailable, format!("{error:#}")),
        };
        let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        let mut message = String::from_iter(printable.take(MESSAGE_CHARS_MAX));
        let mut addresses = BTreeSet::new();
        if cause == Cause::Rejected && self.is_placed {
            addresses = resolve(&self.host).await;
            message += &dns_advice(&self.host, &addresses, &self.views.borrow().edge.addresses());
        }
        Failure { cause, message, addresses }
    }
}

/// The addresses of a host name, as this machine sees them.
pub(super) async fn resolve(host: &str) -> BTreeSet<IpAddr> {
    let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, 80))).await;
    found.into_iter().flatten().flatten().map(|it| it.ip()).take(16).collect()
}

pub(super) fn classify(problem: &Problem, retry_after_ms: Option<u64>, now: u64) -> (Cause, String) {
    let kind = problem.r#type.as_deref().and_then(|it| it.rsplit(':').next()).unwrap_or("error");
    let cause = match kind {
        "rateLimited" => Cause::RateLimited(now + retry_after_ms.unwrap_or(HOUR_MS).min(RATE_LIMIT_MAX_MS)),
        "serverInternal" | "badNonce" => Cause::Unavailable,
        _ if problem.status >= Some(500) => Cause::Unavailable,
        _ => Cause::Rejected,
    };
    (cause, format!("the authority reports {kind}: {}", problem.detail.as_deref().unwrap_or("no details")))
}

/// Only advice: behind NAT or a load balancer, the right addresses are not the proxies'.
pub(super) fn dns_advice(host: &str, found: &BTreeSet<IpAddr>, proxies: &BTreeSet<IpAddr>) -> String {
    let list = |all: Vec<&IpAddr>| Vec::from_iter(all.iter().take(8).map(ToString::to_string)).join(", ");
    let (others, own) = (Vec::from_iter(found.difference(proxies)), list(proxies.iter().collect()));
    if found.is_empty() {
        format!("; {host} has no DNS record: point it to the edge proxies ({own})")
    } else if others.is_empty() {
        "; check that the authority can reach port 80 of the edge proxies".into()
    } else {
        let has_ipv6 = others.iter().any(|it| it.is_ipv6());
        let aaaa = if has_ipv6 { "; authorities prefer an AAAA record, so correct or remove it" } else { "" };
        format!(
            "; {host} resolves to {}, which must lead to port 80 of the edge proxies ({own}){aaaa}",
            list(others)
        )
    }
}

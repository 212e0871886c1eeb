//! Signing in with identity providers. No master keeps an attempt: its client carries it, sealed, so it survives a failover.

mod decide;
mod renew;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_identity::keyring::DataKeys;
use proffer_identity::token::{Kind, Pin, Token};
use proffer_oidc::{
    Claims, Client, CodeRequest, DeviceRequest, Error, Issuer, Polled, Proof, unverified_issuer,
};
use proffer_records::text::clean;
use proffer_registry::{Access, Registry};
use proffer_types::access::provider::{Provider, ProviderOrder, Session};
use proffer_types::access::{AccessOrder, AccountToken, Network};
use proffer_types::event::Refused;
use proffer_types::record::Rights;
use proffer_types::{Caller, ErrorReason, Sight};
use proffer_wire::signin::v1 as pb;
use proffer_wire::status;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::driver::Handle;
use crate::security::{Keeper, Security};

/// What values are sealed for. No role has such a name, so no framework can unseal them.
pub(crate) const CLIENT_SECRET: &str = "//client-secret";
const REFRESH_TOKEN: &str = "//refresh-token";
const ATTEMPT: &str = "//sign-in";
const ATTEMPT_MS: u64 = 15 * 60 * 1_000;
/// How long authentication may take to reflect a committed token.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct SignIn {
    handle: Handle,
    security: Security,
    keeper: Keeper,
    issuers: Arc<Mutex<Issuers>>,
    /// Why each provider has failed to confirm a session, until it confirms one.
    failures: Arc<Mutex<BTreeMap<Arc<str>, String>>>,
}

/// By URL and CA certificates.
type Issuers = BTreeMap<(String, String), Arc<Issuer>>;

#[derive(Serialize, Deserialize)]
struct Attempt {
    provider: String,
    issuer: String,
    /// A task on another port of the same host can set a browser's cookies, and must not sign it in as somebody else.
    from: IpAddr,
    until_ms: u64,
    /// For the dashboard, the page that was asked for.
    page: Option<String>,
    flow: Flow,
}

#[derive(Serialize, Deserialize)]
enum Flow {
    Code(CodeRequest),
    Device(DeviceRequest),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn refused(why: impl Into<String>) -> Status {
    failed(Error::Refused(why.into()))
}

/// The text may quote a provider or a token.
pub(crate) fn failed(error: Error) -> Status {
    let text = format!("{:.1000}", clean(&error.to_string()));
    match error {
        Error::Provider(_) => {
            status::status(Code::FailedPrecondition, ErrorReason::ProviderFailed, text, &[])
        }
        Error::Refused(_) => status::status(Code::Unauthenticated, ErrorReason::SignInRefused, text, &[]),
    }
}

fn for_people<'a>(access: &'a Access, name: &str) -> Result<&'a Provider, Status> {
    let all = Vec::from_iter(access.providers().iter().filter(|it| !it.for_pipelines));
    if let [one] = Vec::from_iter(all.iter().filter(|it| name.is_empty() || *it.name == *name))[..] {
        return Ok(one);
    }
    let reason = match Vec::from_iter(all.iter().map(|it| &*it.name)).join(", ") {
        names if names.is_empty() => {
            "this cluster has no identity provider for people: an administrator adds one with `proffer auth provider add`".into()
        }
        names => format!("choose one of the identity providers {names} with --provider"),
    };
    Err(status::refused(&Refused::NotNow { reason }))
}

impl SignIn {
    pub(crate) fn start(handle: Handle, security: Security, keeper: Keeper) -> Self {
        let this = Self { handle, security, keeper, issuers: Arc::default(), failures: Arc::default() };
        tokio::spawn(this.clone().keep_renewing());
        this
    }

    /// Fails on a follower.
    async fn state(&self) -> Result<Registry, Status> {
        Ok(self.handle.state().await.map_err(|it| status::refused(&it))?.registry)
    }

    fn keys(&self) -> Result<DataKeys, Status> {
        let failed = |why: String| status::status(Code::FailedPrecondition, ErrorReason::Keys, why, &[]);
        self.keeper.own_data_keys().map_err(|why| failed(why.to_string()))
    }

    pub(crate) fn failures(&self) -> BTreeMap<Arc<str>, String> {
        lock(&self.failures).clone()
    }

    pub(crate) async fn issuer(&self, provider: &Provider) -> Result<Arc<Issuer>, Error> {
        let key = (provider.issuer.clone(), provider.ca.clone());
        if let Some(known) = lock(&self.issuers).get(&key) {
            return Ok(known.clone());
        }
        let issuer = Arc::new(Issuer::new(&provider.issuer, &provider.ca).await?);
        let (current, mut issuers) = (self.security.current(), lock(&self.issuers));
        issuers.retain(|(url, ca), _| {
            current.known.access.providers().iter().any(|it| (&it.issuer, &it.ca) == (url, ca))
        });
        Ok(issuers.entry(key).or_insert(issuer).clone())
    }

    async fn client(&self, provider: &Provider, keys: &DataKeys) -> Result<Client, Error> {
        let secret = Some(&provider.client_secret)
            .filter(|it| !it.is_empty())
            .map(|it| open_text(keys, CLIENT_SECRET, it));
        Ok(Client {
            issuer: self.issuer(provider).await?,
            id: provider.audience.clone(),
            secret: secret.transpose()?,
            scopes: provider.scopes.clone(),
            needed: decide::needed(provider),
        })
    }

    /// Works on followers too. Without `redirect`, it begins the device flow. `page` is for the dashboard.
    pub(crate) async fn begin(
        &self,
        provider: &str,
        redirect: Option<&str>,
        page: Option<String>,
        from: IpAddr,
    ) -> Result<pb::BeginSignInResponse, Status> {
        let current = self.security.current();
        let (provider, keys) = (for_people(&current.known.access, provider)?, self.keys()?);
        let (client, mut response) =
            (self.client(provider, &keys).await.map_err(failed)?, pb::BeginSignInResponse::default());
        let flow = if let Some(redirect) = redirect {
            let (url, request) = client.begin_code(redirect).await.map_err(failed)?;
            response.url = url;
            Flow::Code(request)
        } else {
            let Some(request) = client.begin_device().await.map_err(failed)? else { return Ok(response) };
            (response.url, response.user_code) = (request.url(), request.user_code().into());
            response.interval_ms = request.interval().as_millis() as u64;
            Flow::Device(request)
        };
        let (until_ms, issuer) = (current.known.now().wall_ms + ATTEMPT_MS, provider.issuer.clone());
        let attempt = Attempt { provider: provider.name.to_string(), issuer, from, until_ms, page, flow };
        let attempt = serde_json::to_vec(&attempt).expect("its keys are strings");
        Ok(pb::BeginSignInResponse {
            attempt: URL_SAFE_NO_PAD.encode(keys.seal(ATTEMPT, &attempt)),
            ..response
        })
    }

    /// Also returns the `page` of [`begin`](Self::begin).
    pub(crate) async fn finish(
        &self,
        attempt: &str,
        query: &str,
        from: IpAddr,
    ) -> Result<(pb::FinishSignInResponse, Option<String>), Status> {
        // First, because a code works only once.
        let (registry, keys) = (self.state().await?, self.keys()?);
        let attempt = URL_SAFE_NO_PAD.decode(attempt).ok().and_then(|it| keys.open(ATTEMPT, &it));
        let attempt = attempt.and_then(|it| serde_json::from_slice::<Attempt>(&it).ok());
        let attempt = attempt.filter(|it| it.until_ms > self.security.current().known.now().wall_ms);
        let attempt = attempt.ok_or_else(|| {
            refused(
                "this sign-in has expired, or was begun in another browser or at another URL: begin again",
            )
        })?;
        if attempt.from.to_canonical() != from.to_canonical() {
            return Err(refused("this sign-in was begun from another IP address: begin again"));
        }
        let provider = for_people(registry.access(), &attempt.provider)?;
        if provider.issuer != attempt.issuer {
            return Err(refused("the provider has changed: begin again"));
        }
        let client = self.client(provider, &keys).await.map_err(failed)?;
        let proof = match attempt.flow {
            Flow::Code(request) => client.finish_code(request, query).await.map_err(failed)?,
            Flow::Device(request) => match client.poll_device(&request).await.map_err(failed)? {
                Polled::Approved(proof) => proof,
                Polled::Pending(time) => {
                    return Ok((
                        pb::FinishSignInResponse { session: None, interval_ms: time.as_millis() as u64 },
                        None,
                    ));
                }
            },
        };
        let Proof { subject, claims, refresh } = proof;
        let refresh = refresh.map(|it| keys.seal(REFRESH_TOKEN, it.as_bytes())).unwrap_or_default();
        let session =
            self.admit(provider, &subject, &claims, refresh, attempt.page.as_ref().map(|_| from)).await?;
        Ok((pb::FinishSignInResponse { session: Some(session), interval_ms: 0 }, attempt.page))
    }

    /// Exchanges a pipeline's identity token.
    pub(crate) async fn exchange(&self, token: &str) -> Result<pb::Session, Status> {
        let registry = self.state().await?;
        let issuer = unverified_issuer(token)
            .ok_or_else(|| refused("the identity token is not a JWT with an issuer"))?;
        let mut failure = refused(format!(
            "no provider for pipelines has the issuer {issuer}: see `proffer auth provider list`"
        ));
        // Providers with the same issuer differ in their audiences.
        for provider in
            registry.access().providers().iter().filter(|it| it.for_pipelines && it.issuer == issuer)
        {
            match self.issuer(provider).await.map_err(failed)?.verify(token, &provider.audience, None).await {
                Ok(claims) => {
                    return self
                        .admit(provider, &claims.text("sub").unwrap_or_default(), &claims, Vec::new(), None)
                        .await;
                }
                Err(error) => failure = failed(error),
            }
        }
        Err(failure)
    }

    /// A `browser`'s token is valid only from its address.
    async fn admit(
        &self,
        provider: &Provider,
        subject: &str,
        claims: &Claims,
        refresh: Vec<u8>,
        browser: Option<IpAddr>,
    ) -> Result<pb::Session, Status> {
        self.security.check_audit().await?;
        let (registry, now) = (self.state().await?, self.security.current().known.now());
        let identity = decide::identity(provider, subject, claims).map_err(refused)?;
        let account = decide::account_name(registry.access(), provider, &identity, claims);
        let authority = registry.access().authorities().last();
        let pin = authority
            .and_then(|it| Pin::of(&it.certificate.as_slice().into()))
            .ok_or_else(|| refused("the cluster has no CA"))?;
        let (token, has_refresh) = (Token::new(Kind::Account, pin), !refresh.is_empty());
        let mut session = Session { refresh, confirmed: now, ends: now.plus_ms(provider.session_ms) };
        if !has_refresh && !provider.for_pipelines {
            session.ends = session.lease();
        }
        let (id, until_ms) = (token.id(), session.ends.wall_ms);
        let stored = AccountToken {
            id,
            secret: token.secret_hash(),
            until: Some(if has_refresh { session.lease() } else { session.ends }),
            from: browser.and_then(|from| Network::parse(&from.to_string())).into_iter().collect(),
            browser: browser.is_some(),
            session: Some(session),
        };
        let (issuer, proof) = (provider.issuer.clone(), decide::proof(subject, claims));
        let order =
            ProviderOrder::SignIn { account: account.clone(), issuer, identity, token: stored, proof };
        let anonymous = Sight::new(Caller::anonymous(), Rights::Nobody);
        self.handle
            .change_access(anonymous, AccessOrder::Provider(Box::new(order)))
            .await
            .map_err(|it| status::refused(&it))?;
        let _ = timeout(
            PUBLISH_TIMEOUT,
            self.security.until(move |access| access.account_of_token(id).is_some()),
        )
        .await;
        Ok(pb::Session { account: account.to_string(), token: token.text().to_string(), until_ms })
    }
}

fn open_text(keys: &DataKeys, purpose: &str, sealed: &[u8]) -> Result<String, Error> {
    let plain = keys
        .open(purpose, sealed)
        .ok_or_else(|| Error::Provider("cannot decrypt a secret of this provider: add it again".into()))?;
    Ok(String::from_utf8_lossy(&plain).into_owned())
}

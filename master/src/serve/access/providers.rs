//! The sign-in service, and the checks of a provider's settings and rules.

use std::sync::Arc;

use futures_util::future::join_all;
use proffer_oidc::Issuer;
use proffer_registry::Registry;
use proffer_types::access::AccessOrder;
use proffer_types::access::provider::{
    PROVIDERS_MAX, Provider, ProviderOrder, REPOSITORY_CLAIMS, RULES_MAX, Rule,
};
use proffer_types::command::Rejection;
use proffer_types::event::Refused;
use proffer_types::record::Rights;
use proffer_types::{Action, ErrorReason, Object, level};
use proffer_wire::rows::ReadOptions;
use proffer_wire::signin::v1 as pb;
use proffer_wire::signin::v1::change_provider_request::Order;
use proffer_wire::signin::v1::sign_in_service_server::SignInService;
use proffer_wire::{from_proto, status};
use tonic::{Code, Request, Response, Status};
use url::Url;

use super::{Access, invalid, orders, refused};
use crate::security::{KeyRefusal, Proof};
use crate::serve::{Connection, connection};
use crate::sign_in::{CLIENT_SECRET, SignIn, failed};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The rest of the lease is left for retries.
const RECHECK_MS_MAX: u64 = 5 * MINUTE_MS;
const TEXT_BYTES_MAX: usize = 1_000;
const CA_BYTES_MAX: usize = 64 << 10;
const CLAIMS_MAX: usize = 8;

pub(crate) struct Providers {
    pub(crate) access: Access,
    pub(crate) sign_in: SignIn,
}

fn not_now(reason: String) -> Status {
    status::refused(&Refused::NotNow { reason })
}

fn encrypted<T>(request: &Request<T>) -> Result<Connection, Status> {
    let connection = connection(request)?;
    match (connection.rights(), connection.proof()) {
        (Rights::Open, _) => Err(refused(KeyRefusal::Open)),
        (_, Proof::Plain) => Err(status::status(
            Code::Unauthenticated,
            ErrorReason::TlsRequired,
            "signing in requires TLS".into(),
            &[],
        )),
        _ => Ok(connection),
    }
}

fn check_text(field: &str, text: &str) -> Result<(), Status> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(invalid(
            field,
            format!("must have 1 to {TEXT_BYTES_MAX} bytes, and no control character"),
        ));
    }
    Ok(())
}

fn rule(provider: &Provider, given: pb::Rule) -> Result<Rule, Status> {
    if given.claims.is_empty() || given.claims.len() > CLAIMS_MAX {
        return Err(invalid("claims", format!("a rule needs 1 to {CLAIMS_MAX}")));
    }
    given
        .claims
        .iter()
        .flat_map(|(name, value)| [name, value])
        .try_for_each(|text| check_text("claims", text))?;
    if provider.for_pipelines && !REPOSITORY_CLAIMS.iter().any(|name| given.claims.contains_key(*name)) {
        let names = REPOSITORY_CLAIMS.join(", ");
        return Err(invalid(
            "claims",
            format!("anybody's pipeline could match: a rule needs one of {names}"),
        ));
    }
    Ok(Rule { claims: given.claims, grant: orders::grant(given.grant)? })
}

/// Checks what needs no request, and fills in the defaults.
fn settings(name: &str, given: &pb::Settings) -> Result<Provider, Status> {
    let is_plain = name.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-');
    if !is_plain || !name.starts_with(|it: char| it.is_ascii_lowercase()) || name.len() > 32 {
        return Err(invalid("name", "must have 1 to 32 of a-z, 0-9 and -, and begin with a letter"));
    }
    check_text("issuer", &given.issuer)?;
    if !Url::parse(&given.issuer).is_ok_and(|url| url.has_host() && url.query().is_none()) {
        return Err(invalid("issuer", "must be a URL such as https://id.example.com/realms/main"));
    }
    check_text("audience", &given.audience)?;
    let scopes = Vec::from_iter(given.scopes.iter().flat_map(|it| it.split_whitespace()).map(String::from));
    check_text("scopes", &format!("openid {}", scopes.join(" ")))?;
    if given.client_secret.len() > TEXT_BYTES_MAX {
        return Err(invalid("client_secret", format!("has more than {TEXT_BYTES_MAX} bytes")));
    }
    if given.ca.len() > CA_BYTES_MAX
        || !(given.ca.is_empty() || given.ca.contains("BEGIN CERTIFICATE"))
        || given.ca.contains("PRIVATE KEY")
    {
        return Err(invalid("ca", "must be PEM certificates of at most 64 KiB, without a private key"));
    }
    let dashboard = match Url::parse(&given.dashboard) {
        _ if given.dashboard.is_empty() => String::new(),
        Ok(url) if url.scheme() == "https" && ["/", "/ui", "/ui/"].contains(&url.path()) => {
            url.origin().ascii_serialization()
        }
        _ => return Err(invalid("dashboard", "must be a URL such as https://proffer.example.com:5050")),
    };
    let (usual, longest) = if given.for_pipelines { (1, 12) } else { (12, 30 * 24) };
    if given.session_ms > longest * HOUR_MS {
        return Err(invalid("session", format!("may be at most {longest} hours")));
    }
    if given.recheck_ms > RECHECK_MS_MAX {
        return Err(invalid("recheck", "may be at most 5 minutes"));
    }
    let or = |given: u64, default: u64| if given == 0 { default } else { given };
    Ok(Provider {
        name: name.into(),
        audience: given.audience.clone(),
        for_pipelines: given.for_pipelines,
        ca: given.ca.clone(),
        scopes,
        dashboard,
        session_ms: or(given.session_ms, usual * HOUR_MS),
        recheck_ms: or(given.recheck_ms, RECHECK_MS_MAX),
        ..Provider::default()
    })
}

impl Providers {
    async fn put(&self, registry: &Registry, name: &str, given: &pb::Settings) -> Result<Provider, Status> {
        let mut provider = settings(name, given)?;
        provider.issuer =
            Issuer::new(&given.issuer, &given.ca).await.map_err(failed)?.check().await.map_err(failed)?;
        let all = registry.access().providers();
        match registry.access().provider(name) {
            Some(known) if !known.has_same_subjects(&provider) => {
                let users = if known.for_pipelines { "pipelines" } else { "people" };
                return Err(not_now(format!(
                    "{name} is {} for {users}, and its rules and accounts do not apply to another: first run `proffer auth provider remove {name}`",
                    known.issuer
                )));
            }
            None if all.len() >= PROVIDERS_MAX => {
                return Err(not_now(format!("a cluster has at most {PROVIDERS_MAX} providers")));
            }
            _ => {}
        }
        if let Some(other) = all.iter().find(|it| {
            *it.name != *name && (&it.issuer, &it.audience) == (&provider.issuer, &provider.audience)
        }) {
            return Err(not_now(format!(
                "the provider {} has the same issuer and audience: add rules to it instead",
                other.name
            )));
        }
        let keys = self.access.keeper.sealing_keys(registry).await.map_err(refused)?;
        let keys =
            keys.ok_or_else(|| not_now("not every master has keys yet: finish securing the cluster".into()))?;
        if !given.client_secret.is_empty() {
            provider.client_secret = keys.seal(CLIENT_SECRET, given.client_secret.as_bytes());
        }
        Ok(provider)
    }

    async fn order(&self, registry: &Registry, name: &str, order: Order) -> Result<ProviderOrder, Status> {
        let text = || format!("there is no provider {name:.100}: `proffer auth provider list` shows them");
        let known = registry
            .access()
            .provider(name)
            .ok_or_else(|| status::status(Code::NotFound, ErrorReason::NotFound, text(), &[]));
        let provider: Arc<str> = name.into();
        Ok(match order {
            Order::Put(given) => ProviderOrder::Put(Box::pin(self.put(registry, name, &given)).await?),
            Order::Remove(true) => known.map(|_| ProviderOrder::Remove { provider })?,
            Order::Remove(false) => return Err(invalid("remove", "must be true")),
            Order::Grant(_) if known.as_ref().is_ok_and(|it| it.rules.len() >= RULES_MAX) => {
                return Err(not_now(format!("a provider has at most {RULES_MAX} rules")));
            }
            Order::Grant(given) => {
                ProviderOrder::SetRule { provider, rule: rule(known?, given)?, present: true }
            }
            Order::Withdraw(given) => {
                ProviderOrder::SetRule { provider, rule: rule(known?, given)?, present: false }
            }
        })
    }

    async fn describe(&self, registry: &Registry, provider: &Provider) -> pb::Provider {
        let checked = async { self.sign_in.issuer(provider).await?.check().await }.await;
        let problem =
            checked.err().map(|it| it.to_string()).or_else(|| self.sign_in.failures().remove(&provider.name));
        let (now, tokens) =
            (self.access.security.current().known.now(), registry.access().accounts_of(&provider.name));
        let valid =
            tokens.flat_map(|it| &it.tokens).filter(|it| it.until.is_some_and(|until| !until.has_come(now)));
        let rule = |it: &Rule| pb::Rule {
            claims: it.claims.clone(),
            grant: Some(super::pb::Grant::from_record(&it.grant)),
        };
        pb::Provider {
            name: provider.name.to_string(),
            settings: Some(pb::Settings {
                issuer: provider.issuer.clone(),
                audience: provider.audience.clone(),
                for_pipelines: provider.for_pipelines,
                client_secret: String::new(),
                ca: provider.ca.clone(),
                scopes: provider.scopes.clone(),
                dashboard: provider.dashboard.clone(),
                session_ms: provider.session_ms,
                recheck_ms: provider.recheck_ms,
            }),
            rules: provider.rules.iter().map(rule).collect(),
            sessions: valid.count() as u32,
            problem: problem.unwrap_or_default(),
        }
    }

    async fn state(&self) -> Result<Registry, Status> {
        Ok(self.access.handle.state().await.map_err(|it| status::refused(&it))?.registry)
    }
}

#[tonic::async_trait]
impl SignInService for Providers {
    async fn begin_sign_in(
        &self,
        request: Request<pb::BeginSignInRequest>,
    ) -> Result<Response<pb::BeginSignInResponse>, Status> {
        let (from, request) = (encrypted(&request)?.from, request.into_inner());
        // The leader surely knows every provider.
        self.state().await?;
        let port = u16::try_from(request.port).map_err(|_| invalid("port", "is above 65535"))?;
        let redirect = (port > 0).then(|| format!("http://127.0.0.1:{port}/callback"));
        Box::pin(self.sign_in.begin(&request.provider, redirect.as_deref(), None, from))
            .await
            .map(Response::new)
    }

    async fn finish_sign_in(
        &self,
        request: Request<pb::FinishSignInRequest>,
    ) -> Result<Response<pb::FinishSignInResponse>, Status> {
        let (from, request) = (encrypted(&request)?.from, request.into_inner());
        if request.attempt.is_empty() {
            return Err(invalid("attempt", "it is missing"));
        }
        Ok(Response::new(Box::pin(self.sign_in.finish(&request.attempt, &request.query, from)).await?.0))
    }

    async fn exchange_token(
        &self,
        request: Request<pb::ExchangeTokenRequest>,
    ) -> Result<Response<pb::ExchangeTokenResponse>, Status> {
        encrypted(&request)?;
        if request.get_ref().id_token.is_empty() {
            return Err(invalid("id_token", "it is missing"));
        }
        let session = Box::pin(self.sign_in.exchange(request.get_ref().id_token.trim())).await?;
        Ok(Response::new(pb::ExchangeTokenResponse { session: Some(session) }))
    }

    async fn change_provider(
        &self,
        request: Request<pb::ChangeProviderRequest>,
    ) -> Result<Response<pb::ChangeProviderResponse>, Status> {
        let (connection, request) = (encrypted(&request)?, request.into_inner());
        // A rule for a small role too: only the whole cluster's administrators decide who gets in.
        connection.may(Action::ChangeAccess, Object::Cluster)?;
        let call = from_proto::admin_call(request.call).map_err(|error| status::malformed(&error))?;
        let registry = self.state().await?;
        if registry.level() < level::V0_6 {
            return Err(status::rejected(Rejection::UpgradeUnfinished));
        }
        if let Some(answer) = registry.admin_answer(call.request) {
            return answer
                .rejected
                .map_or(Ok(Response::new(pb::ChangeProviderResponse {})), |it| Err(status::rejected(it)));
        }
        self.access.security.check_audit().await?;
        let order = self
            .order(&registry, &request.name, request.order.ok_or_else(|| invalid("order", "it is missing"))?)
            .await?;
        let index =
            self.access.order(connection.sight(), call, AccessOrder::Provider(Box::new(order))).await?;
        self.access.view(connection.sight(), ReadOptions { min_index: index, linearizable: true }).await?;
        Ok(Response::new(pb::ChangeProviderResponse {}))
    }

    async fn list_providers(
        &self,
        request: Request<pb::ListProvidersRequest>,
    ) -> Result<Response<pb::ListProvidersResponse>, Status> {
        connection(&request)?.may(Action::ChangeAccess, Object::Cluster)?;
        let registry = self.state().await?;
        let providers =
            join_all(registry.access().providers().iter().map(|it| self.describe(&registry, it))).await;
        Ok(Response::new(pb::ListProvidersResponse { providers }))
    }
}

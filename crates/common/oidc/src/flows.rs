//! How people sign in: with an authorization code and PKCE, or with a device code. A refresh token confirms them later.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openidconnect::core::{
    CoreAuthPrompt, CoreAuthenticationFlow, CoreClient, CoreDeviceAuthorizationResponse, CoreGenderClaim,
    CoreTokenResponse,
};
use openidconnect::{
    AdditionalClaims, AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointNotSet,
    EndpointSet, ErrorResponse, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RefreshToken, RequestTokenError, Scope, SubjectIdentifier, TokenResponse, UserInfoClaims,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::issuer::Metadata;
use crate::{Claims, Error, Issuer, describe};

const OFFLINE: &str = "offline_access";
/// Those that the provider supports are requested by default.
const SCOPES: [&str; 4] = ["profile", "email", "groups", OFFLINE];

/// The masters' registration with a provider.
pub struct Client {
    pub issuer: Arc<Issuer>,
    pub id: String,
    pub secret: Option<String>,
    /// Empty for the default.
    pub scopes: Vec<String>,
    /// The claims that decide about rights. If the token lacks one, a failure of the userinfo endpoint is an error.
    pub needed: BTreeSet<String>,
}

/// What must be kept secret until the browser returns with a code.
#[derive(Serialize, Deserialize)]
pub struct CodeRequest {
    redirect: RedirectUrl,
    state: String,
    nonce: String,
    verifier: String,
}

/// What must be kept secret while a person approves a device.
#[derive(Serialize, Deserialize)]
pub struct DeviceRequest(CoreDeviceAuthorizationResponse);

/// Who has signed in.
pub struct Proof {
    pub subject: String,
    pub claims: Claims,
    pub refresh: Option<String>,
}

/// The state of a [`DeviceRequest`].
pub enum Polled {
    Approved(Proof),
    /// Poll again after this time.
    Pending(Duration),
}

#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims {
    #[serde(flatten)]
    all: Map<String, Value>,
}

impl AdditionalClaims for OtherClaims {}

impl DeviceRequest {
    /// The page that the person opens.
    pub fn url(&self) -> String {
        self.0
            .verification_uri_complete()
            .map_or_else(|| self.0.verification_uri().to_string(), |it| it.secret().clone())
    }

    pub fn user_code(&self) -> &str {
        self.0.user_code().secret()
    }

    pub fn interval(&self) -> Duration {
        self.0.interval()
    }
}

fn endpoint<T: Clone>(url: Option<&T>, name: &str) -> Result<T, Error> {
    url.cloned().ok_or_else(|| Error::Provider(format!("the provider has no {name} endpoint")))
}

fn failure<T: ErrorResponse + 'static>(error: RequestTokenError<Error, T>) -> Error {
    match error {
        RequestTokenError::Request(error) => error,
        RequestTokenError::ServerResponse(response) => {
            let text = format!("the provider responds: {response}");
            // Other errors, such as an expired client secret, must not end everybody's sessions.
            let code = serde_json::to_value(&response).unwrap_or_default();
            let is_final =
                ["invalid_grant", "access_denied", "expired_token"].iter().any(|it| code["error"] == *it);
            if is_final { Error::Refused(text) } else { Error::Provider(text) }
        }
        other => Error::Provider(describe(&other)),
    }
}

impl Client {
    fn core(
        &self,
        metadata: &Metadata,
    ) -> Result<CoreClient<EndpointNotSet, EndpointNotSet, EndpointNotSet, EndpointNotSet, EndpointSet>, Error>
    {
        let mut client =
            CoreClient::new(ClientId::new(self.id.clone()), metadata.issuer.clone(), metadata.keys.clone());
        if let Some(secret) = &self.secret {
            client = client.set_client_secret(ClientSecret::new(secret.clone()));
        }
        let methods = &metadata.token_endpoint_auth_methods_supported;
        if !methods.is_empty() && !methods.iter().any(|it| it == "client_secret_basic") {
            client = client.set_auth_type(AuthType::RequestBody);
        }
        Ok(client.set_token_uri(endpoint(metadata.token_endpoint.as_ref(), "token")?))
    }

    fn scopes(&self, metadata: &Metadata) -> Vec<Scope> {
        let usual = metadata
            .scopes_supported
            .iter()
            .filter(|it| self.scopes.is_empty() && SCOPES.contains(&it.as_str()));
        self.scopes.iter().filter(|it| *it != "openid").chain(usual).cloned().map(Scope::new).collect()
    }

    /// Returns the page to send the browser to. It returns to `redirect`.
    pub async fn begin_code(&self, redirect: &str) -> Result<(String, CodeRequest), Error> {
        // Otherwise the browser would wait for a provider that is down.
        self.issuer.check().await?;
        let metadata = self.issuer.cached().await?;
        let redirect = RedirectUrl::new(redirect.into())
            .map_err(|_| Error::Refused(format!("{redirect} is not a URL")))?;
        let client = self.core(&metadata)?.set_redirect_uri(redirect.clone());
        let client =
            client.set_auth_uri(endpoint(metadata.authorization_endpoint.as_ref(), "authorization")?);
        let ((challenge, verifier), scopes) =
            (PkceCodeChallenge::new_random_sha256(), self.scopes(&metadata));
        let is_offline = scopes.iter().any(|it| **it == OFFLINE);
        let request = client.authorize_url(
            CoreAuthenticationFlow::AuthorizationCode,
            CsrfToken::new_random,
            Nonce::new_random,
        );
        let request = request.add_scopes(scopes).set_pkce_challenge(challenge);
        // By the standard, a refresh token needs this prompt. Google has a parameter instead of the scope, and at Entra ID the
        // prompt would bypass an administrator's consent.
        let request = match metadata.issuer.url().host_str() {
            Some("accounts.google.com") => {
                request.add_prompt(CoreAuthPrompt::Consent).add_extra_param("access_type", "offline")
            }
            Some(host) if is_offline && !host.starts_with("login.microsoftonline.") => {
                request.add_prompt(CoreAuthPrompt::Consent)
            }
            _ => request,
        };
        let (url, state, nonce) = request.url();
        let (state, nonce, verifier) =
            (state.secret().clone(), nonce.secret().clone(), verifier.secret().clone());
        Ok((url.into(), CodeRequest { redirect, state, nonce, verifier }))
    }

    /// `query` is that of the URL to which the browser has returned.
    pub async fn finish_code(&self, request: CodeRequest, query: &str) -> Result<Proof, Error> {
        let parameter = |name: &str| {
            openidconnect::url::form_urlencoded::parse(query.as_bytes())
                .find(|(key, _)| key == name)
                .map(|it| it.1.into_owned())
        };
        let refused = |why: &str| Err(Error::Refused(why.into()));
        if parameter("state").map(Nonce::new) != Some(Nonce::new(request.state)) {
            return refused("the response's state belongs to another sign-in");
        }
        if let Some(error) = parameter("error") {
            let description = parameter("error_description").map(|it| format!(": {it}")).unwrap_or_default();
            return refused(&format!("the provider responds: {error}{description}"));
        }
        let metadata = self.issuer.cached().await?;
        if parameter("iss")
            .map_or(metadata.authorization_response_iss_parameter_supported, |it| it != *metadata.issuer)
        {
            return refused("the response comes from another issuer");
        }
        let Some(code) = parameter("code") else { return refused("the response has no code") };
        let client = self.core(&metadata)?.set_redirect_uri(request.redirect);
        let exchange = client
            .exchange_code(AuthorizationCode::new(code))
            .set_pkce_verifier(PkceCodeVerifier::new(request.verifier));
        let tokens = exchange.request_async(&self.issuer.http).await.map_err(failure)?;
        self.proof(&tokens, Some(&request.nonce), None).await
    }

    /// `None` if the provider has no device flow, or does not allow it for this client.
    pub async fn begin_device(&self) -> Result<Option<DeviceRequest>, Error> {
        let metadata = self.issuer.cached().await?;
        let Some(url) = metadata.device_authorization_endpoint.clone() else { return Ok(None) };
        let client = self.core(&metadata)?.set_device_authorization_url(url);
        match client
            .exchange_device_code()
            .add_scopes(self.scopes(&metadata))
            .request_async(&self.issuer.http)
            .await
        {
            Err(RequestTokenError::ServerResponse(it)) if it.error().as_ref() != "invalid_client" => Ok(None),
            response => Ok(Some(DeviceRequest(response.map_err(failure)?))),
        }
    }

    /// Asks once.
    pub async fn poll_device(&self, request: &DeviceRequest) -> Result<Polled, Error> {
        let client = self.core(&*self.issuer.cached().await?)?;
        // The library polls until the end. It is stopped when it first wants to sleep.
        let (sleeps, mut sleep) = tokio::sync::mpsc::unbounded_channel();
        let pause = move |time| {
            let _ = sleeps.send(time);
            std::future::pending()
        };
        let polls =
            client.exchange_device_access_token(&request.0).request_async(&self.issuer.http, pause, None);
        let tokens = tokio::select! {
            tokens = polls => tokens.map_err(failure)?,
            Some(time) = sleep.recv() => return Ok(Polled::Pending(time)),
        };
        self.proof(&tokens, None, None).await.map(Polled::Approved)
    }

    /// Asks for somebody's current claims. A provider may have replaced `refresh` even if this fails.
    pub async fn refresh(&self, refresh: &mut String, subject: &str) -> Result<Claims, Error> {
        let (client, token) = (self.core(&*self.issuer.cached().await?)?, RefreshToken::new(refresh.clone()));
        // The token may work only once, so giving up on a slow response would end the session.
        let http = self.issuer.http.patient();
        let tokens = client.exchange_refresh_token(&token).request_async(&http).await.map_err(failure)?;
        refresh.clone_from(tokens.refresh_token().unwrap_or(&token).secret());
        // The provider has vouched for the person, so a token that fails is its fault, or that of a clock.
        let proof = self.proof(&tokens, None, Some(subject)).await;
        proof.map(|it| it.claims).map_err(|error| Error::Provider(error.to_string()))
    }

    async fn proof(
        &self,
        tokens: &CoreTokenResponse,
        nonce: Option<&str>,
        known: Option<&str>,
    ) -> Result<Proof, Error> {
        let mut claims = match tokens.id_token() {
            Some(token) => self.issuer.verify(&token.to_string(), &self.id, nonce).await?,
            None => Claims::default(),
        };
        let subject = claims.text("sub").or_else(|| known.map(Into::into));
        let subject =
            subject.ok_or_else(|| Error::Provider("the provider has sent no identity token".into()))?;
        if known.is_some_and(|known| known != subject) {
            return Err(Error::Refused("the identity token has another subject".into()));
        }
        match self.userinfo(tokens, &subject).await {
            Ok(more) => claims.0.extend(more),
            Err(error) if self.needed.iter().any(|name| claims.values(name).is_empty()) => return Err(error),
            Err(_) => {}
        }
        Ok(Proof { subject, claims, refresh: tokens.refresh_token().map(|it| it.secret().clone()) })
    }

    /// Some providers have groups only here, and others only in the token.
    async fn userinfo(&self, tokens: &CoreTokenResponse, subject: &str) -> Result<Map<String, Value>, Error> {
        let metadata = self.issuer.cached().await?;
        let Some(url) = metadata.userinfo_endpoint.clone() else { return Ok(Map::new()) };
        let client = self.core(&metadata)?.set_user_info_url(url);
        let request =
            client.user_info(tokens.access_token().clone(), Some(SubjectIdentifier::new(subject.into())));
        let claims: UserInfoClaims<OtherClaims, CoreGenderClaim> = (request
            .request_async(&self.issuer.http)
            .await)
            .map_err(|error| Error::Provider(format!("the userinfo endpoint fails: {}", describe(&error))))?;
        Ok(serde_json::to_value(claims).and_then(serde_json::from_value).unwrap_or_default())
    }
}

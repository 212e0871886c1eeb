//! A provider's endpoints and keys, and the verification of its tokens.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openidconnect::core::{
    CoreIdToken, CoreIdTokenVerifier, CoreJsonWebKeySet, CoreJwsSigningAlgorithm as Algorithm,
};
use openidconnect::{
    AuthUrl, ClaimsVerificationError, ClientId, DeviceAuthorizationUrl, IssuerUrl, Nonce,
    SignatureVerificationError, TokenUrl, UserInfoUrl,
};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::http::Http;
use crate::{Claims, Error, describe};

const DISCOVERY: &str = "/.well-known/openid-configuration";
/// How long a key that the provider has withdrawn is still accepted.
const CACHE_TIME: Duration = Duration::from_secs(5 * 60);
/// Anybody can send a token with an unknown key, and each causes a download.
const DOWNLOAD_PAUSE: Duration = Duration::from_secs(1);
/// How far the provider's clock may differ.
const SKEW_S: f64 = 60.0;
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RsaSsaPkcs1V15Sha256,
    Algorithm::RsaSsaPkcs1V15Sha384,
    Algorithm::RsaSsaPkcs1V15Sha512,
    Algorithm::RsaSsaPssSha256,
    Algorithm::RsaSsaPssSha384,
    Algorithm::RsaSsaPssSha512,
    Algorithm::EcdsaP256Sha256,
    Algorithm::EcdsaP384Sha384,
    Algorithm::EdDsa,
];

/// The library's own type requires endpoints that CI services lack.
#[derive(Deserialize)]
pub(crate) struct Metadata {
    pub(crate) issuer: IssuerUrl,
    jwks_uri: String,
    pub(crate) authorization_endpoint: Option<AuthUrl>,
    pub(crate) token_endpoint: Option<TokenUrl>,
    pub(crate) userinfo_endpoint: Option<UserInfoUrl>,
    pub(crate) device_authorization_endpoint: Option<DeviceAuthorizationUrl>,
    #[serde(default)]
    pub(crate) scopes_supported: Vec<String>,
    #[serde(default)]
    pub(crate) token_endpoint_auth_methods_supported: Vec<String>,
    #[serde(default)]
    pub(crate) authorization_response_iss_parameter_supported: bool,
    #[serde(skip)]
    pub(crate) keys: CoreJsonWebKeySet,
}

struct Download {
    began: Instant,
    ended: Instant,
    result: Result<Arc<Metadata>, Error>,
}

/// A provider, with a cache of its keys.
pub struct Issuer {
    url: String,
    pub(crate) http: Http,
    last: Mutex<Option<Download>>,
}

/// The issuer that a token claims to be from.
pub fn unverified_issuer(token: &str) -> Option<String> {
    Claims::decode(token)?.text("iss")
}

impl Issuer {
    /// `ca` has PEM certificates that are trusted besides the machine's.
    pub async fn new(url: &str, ca: &str) -> Result<Self, Error> {
        let url = url.strip_suffix(DISCOVERY).unwrap_or(url).trim_end_matches('/').to_owned();
        Ok(Self { url, http: Http::new(ca.to_owned()).await?, last: Mutex::default() })
    }

    /// Asks the provider now, and returns its URL as its tokens spell it.
    pub async fn check(&self) -> Result<String, Error> {
        Ok(self.metadata(Duration::ZERO).await?.issuer.to_string())
    }

    pub(crate) async fn cached(&self) -> Result<Arc<Metadata>, Error> {
        self.metadata(CACHE_TIME).await
    }

    /// Concurrent callers share one download.
    async fn metadata(&self, age: Duration) -> Result<Arc<Metadata>, Error> {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        if let Some(last) = &*last {
            if if last.result.is_ok() { last.began + age >= asked } else { last.ended >= asked } {
                return last.result.clone();
            }
            sleep_until(last.began + DOWNLOAD_PAUSE).await;
        }
        let (began, result) = (Instant::now(), self.download().await);
        last.insert(Download { began, ended: Instant::now(), result }).result.clone()
    }

    async fn download(&self) -> Result<Arc<Metadata>, Error> {
        let metadata: Metadata = self.http.get(&format!("{}{DISCOVERY}", self.url)).await?;
        if metadata.issuer.trim_end_matches('/') != self.url {
            return Err(Error::Provider(format!(
                "{} calls itself {}: use that as the issuer",
                self.url, *metadata.issuer
            )));
        }
        Ok(Arc::new(Metadata { keys: self.http.get(&metadata.jwks_uri).await?, ..metadata }))
    }

    /// Checks an identity token's signature, issuer, audience and dates, and its nonce if one was sent.
    pub async fn verify(&self, token: &str, audience: &str, nonce: Option<&str>) -> Result<Claims, Error> {
        let refused = |why: String| Error::Refused(format!("the identity token is refused: {why}"));
        let parsed: CoreIdToken = token
            .parse()
            .map_err(|_| refused("it is not a signed JWT with the claims iss, sub, iat and exp".into()))?;
        let check = |metadata: &Metadata| {
            let verifier = CoreIdTokenVerifier::new_public_client(
                ClientId::new(audience.into()),
                metadata.issuer.clone(),
                metadata.keys.clone(),
            )
            .set_allowed_algs(ALGORITHMS)
            // Both are checked below, with `azp` and with a message about the clocks.
            .set_other_audience_verifier_fn(|_| true)
            .set_time_fn(|| UNIX_EPOCH.into());
            let has_nonce = |found: Option<&Nonce>| match nonce {
                Some(sent) if found != Some(&Nonce::new(sent.into())) => {
                    Err("it belongs to another sign-in".into())
                }
                _ => Ok(()),
            };
            parsed.claims(&verifier, has_nonce).map(drop)
        };
        let checked = match check(&*self.cached().await?) {
            // The provider may have rotated its keys, also without changing their id.
            Err(ClaimsVerificationError::SignatureVerification(
                SignatureVerificationError::NoMatchingKey | SignatureVerificationError::CryptoError(_),
            )) => check(&*self.metadata(Duration::ZERO).await?),
            checked => checked,
        };
        checked.map_err(|error| refused(describe(&error)))?;
        let claims = Claims::decode(token).ok_or_else(|| refused("its claims cannot be parsed".into()))?;
        if claims.values("aud").len() > 1 && claims.text("azp").as_deref() != Some(audience) {
            return Err(refused("it has several audiences, and was issued to another one".into()));
        }
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        check_dates(&claims, now_s).map_err(refused)?;
        Ok(claims)
    }
}

fn check_dates(claims: &Claims, now_s: f64) -> Result<(), String> {
    let ahead = |name| claims.0.get(name).and_then(serde_json::Value::as_f64).map(|seconds| seconds - now_s);
    let expires = ahead("exp").ok_or("its expiry is not a number")?;
    let begins = ahead("iat").into_iter().chain(ahead("nbf")).fold(0.0, f64::max);
    if expires < -SKEW_S {
        return Err(format!(
            "it expired {:.0} s ago. If it is new, the clock of the leading master or of the provider is wrong",
            -expires
        ));
    }
    if begins > SKEW_S {
        return Err(format!(
            "it is valid only in {begins:.0} s. The clock of the leading master or of the provider is wrong"
        ));
    }
    Ok(())
}

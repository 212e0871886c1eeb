//! Who this process is to the masters, and which masters it believes.
//!
//! With credentials every connection to a master is encrypted, and nothing is ever said in plaintext: whoever answers
//! so could otherwise read the token. Without them connections are plaintext.
//!
//! A program needs none of this if the variable `PROFFER_TOKEN` has its token.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, PoisonError, RwLock};

use proffer_identity::client::Client;
use proffer_identity::token::{Kind, Token};
use proffer_identity::{Pin, Trust};
use tonic::codegen::http::HeaderValue;

use crate::in_process::{self, Network};

pub use proffer_identity::keep_memory_private;
pub use proffer_identity::token::TokenError;

/// The variable that has a program's token.
pub const TOKEN_VARIABLE: &str = "PROFFER_TOKEN";

/// The header by which a master says from where a call has come that it passes on. Nobody else is believed.
pub const RELAYED_FROM: &str = "proffer-forwarded";

/// What was given to [`set`]; `None` before that.
static GIVEN: RwLock<Option<Option<Credentials>>> = RwLock::new(None);

/// Proves to masters who this is, and tells which masters to believe. Cheap to clone.
#[derive(Clone)]
pub struct Credentials {
    tls: Client,
    key: Option<Arc<proffer_identity::Credentials>>,
    /// The header that shows the token.
    bearer: Option<HeaderValue>,
    relayed_from: Option<HeaderValue>,
    /// Replaces TCP and TLS if the cluster is simulated.
    network: Option<Arc<dyn Network>>,
}

impl Credentials {
    /// The token of a person or a program (`pft_…`). It also says which masters to believe.
    ///
    /// # Errors
    /// If it is no such token. The error does not contain the text.
    pub fn token(text: &str) -> Result<Self, TokenError> {
        let token = Token::parse_as(Kind::Account, text)?;
        let bearer = format!("Bearer {}", token.text());
        let mut bearer = HeaderValue::try_from(bearer).expect("tokens are letters, digits and `_`");
        // Keeps it out of what is printed, and out of HTTP/2's compression tables.
        bearer.set_sensitive(true);
        Ok(Self {
            tls: Client::new(Trust::pin(token.pin())),
            key: None,
            bearer: Some(bearer),
            relayed_from: None,
            network: None,
        })
    }

    /// For somebody who has yet to sign in.
    pub(crate) fn anonymous(pin: Pin) -> Self {
        Self { tls: Client::new(Trust::pin(pin)), key: None, bearer: None, relayed_from: None, network: None }
    }

    /// The key of a node, or of a master for root on its machine.
    pub fn node(trust: Trust, key: &Arc<proffer_identity::Credentials>) -> Self {
        let (tls, key) = (Client::node(trust, key), Some(Arc::clone(key)));
        Self { tls, key, bearer: None, relayed_from: None, network: None }
    }

    /// What connects to `masters` if they are simulated in this process.
    pub(crate) fn simulated(masters: &[String]) -> Option<Self> {
        let network = Some(in_process::find(masters.first()?)?);
        let tls = Client::new(Trust::pin(Pin([0; 16])));
        Some(Self { tls, key: None, bearer: None, relayed_from: None, network })
    }

    pub(crate) fn network(&self) -> Option<&Arc<dyn Network>> {
        self.network.as_ref()
    }

    /// For a master that passes on what somebody with this token has asked it for, from this address. Calls count as that
    /// one's.
    ///
    /// # Errors
    /// If it is no such token.
    pub fn relaying(
        trust: Trust,
        key: &Arc<proffer_identity::Credentials>,
        token: &str,
        from: IpAddr,
    ) -> Result<Self, TokenError> {
        let address = HeaderValue::try_from(from.to_string()).expect("an address is plain text");
        let Self { bearer, .. } = Self::token(token)?;
        Ok(Self { bearer, relayed_from: Some(address), ..Self::node(trust, key) })
    }

    /// Believes these masters instead.
    #[must_use]
    pub fn trusting(self, trust: Trust) -> Self {
        let tls = match &self.key {
            Some(key) => Client::node(trust, key),
            None => Client::new(trust),
        };
        Self { tls, ..self }
    }

    /// Whether both present the same identity, and trust the same masters.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let key = |it: &Self| it.key.as_ref().map(|key| key.public_hash());
        (self.tls.trust(), &self.bearer, &self.relayed_from)
            == (other.tls.trust(), &other.bearer, &other.relayed_from)
            && key(self) == key(other)
    }

    pub(crate) fn tls(&self) -> &Client {
        &self.tls
    }

    pub(crate) fn relayed_from(&self) -> Option<&HeaderValue> {
        self.relayed_from.as_ref()
    }

    pub(crate) fn bearer(&self) -> Option<&HeaderValue> {
        self.bearer.as_ref()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.key.is_some() { "Credentials(key)" } else { "Credentials(token)" })
    }
}

/// These credentials, or else [`current`].
pub(crate) fn or_own(given: Option<&Credentials>) -> Result<Option<Credentials>, TokenError> {
    given.map_or_else(current, |given| Ok(Some(given.clone())))
}

/// Sets what all new connections of this process use. `None` is plaintext, whatever `PROFFER_TOKEN` says.
///
/// Connections that are open stay as they are: do this before the first one.
pub fn set(credentials: Option<Credentials>) {
    *GIVEN.write().unwrap_or_else(PoisonError::into_inner) = Some(credentials);
}

/// What was set; before that, the token in `PROFFER_TOKEN`, if there is one.
///
/// # Errors
/// If that variable has something else.
pub fn current() -> Result<Option<Credentials>, TokenError> {
    if let Some(given) = &*GIVEN.read().unwrap_or_else(PoisonError::into_inner) {
        return Ok(given.clone());
    }
    match std::env::var_os(TOKEN_VARIABLE) {
        Some(text) if !text.is_empty() => Credentials::token(&text.to_string_lossy()).map(Some),
        _ => Ok(None),
    }
}

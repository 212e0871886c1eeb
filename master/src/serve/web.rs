//! The master as the web application sees it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proffer_broker::Standing;
use proffer_identity::token::{Kind, Pin, Token};
use proffer_identity::{Credentials, Trust};
use proffer_types::access::{AccessOrder, AccountToken, Network, Protection};
use proffer_types::event::Refused;
use proffer_types::maintenance::Moment;
use proffer_types::record::{Grant, Rights};
use proffer_types::{Action, Caller, ErrorReason, FrameworkId, Object, Sight};
use proffer_web::proxy::{Answer, Base};
use proffer_web::{Budget, Client, Master, SignedIn};
use proffer_wire::proxy::v1::HttpRequest;
use proffer_wire::status;
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::{Code, Status, async_trait};

use super::body::Held;
use super::proxy::Proxy;
use super::{Connection, Gate, Rpc};
use crate::driver::{Handle, View};
use crate::events::Feed;
use crate::metrics;
use crate::security::{Proof, Security};
use crate::seen::Seen;

/// How long a browser stays signed in.
const SESSION_MS: u64 = 12 * 60 * 60 * 1_000;
/// How long this master may take to use what it has in its log.
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct Backend {
    pub(super) handle: Handle,
    pub(super) security: Security,
    pub(super) gate: Gate,
    pub(super) proxy: Proxy,
    pub(super) metrics: metrics::Page,
    pub(super) sign_in: crate::sign_in::SignIn,
    pub(super) audit: Option<crate::audit::Audit>,
}

impl Backend {
    pub(super) fn client(self: &Arc<Self>, connection: Connection) -> proffer_web::Connection {
        Arc::new(WebClient { backend: self.clone(), connection })
    }
}

#[async_trait]
impl Master for Backend {
    fn has_name(&self, name: &str) -> bool {
        self.security.site().is_automatic(name)
    }

    async fn seen(&self, sight: Sight) -> Result<Seen, Refused> {
        self.handle.seen(sight).await
    }

    async fn view(&self, sight: Sight) -> Result<View, Refused> {
        self.handle.view(sight, false, 0).await
    }

    async fn replica(&self) -> Option<Seen> {
        self.handle.registry(Sight::master()).await
    }

    async fn standings(&self, framework: FrameworkId) -> Result<Vec<Standing>, Refused> {
        self.handle.standings(framework).await
    }

    fn feed(&self) -> &Feed {
        self.handle.feed()
    }

    async fn metrics(&self, sight: Sight) -> Option<Bytes> {
        self.metrics.text(&self.handle, sight).await
    }

    fn itself(self: Arc<Self>) -> proffer_web::Connection {
        // A master's own rights do not include asking agents.
        let rights = Rights::Granted(Grant::parse("viewer:/").into_iter().collect());
        self.client(Connection::of(Sight::new(Caller::master(), rights)))
    }

    fn leader(&self) -> String {
        self.handle.leader().borrow().address.clone()
    }

    fn tls(&self) -> Option<(Trust, Arc<Credentials>)> {
        self.security.current().tls.as_ref().map(|tls| (tls.trust.clone(), tls.credentials.clone()))
    }

    fn requires_tls(&self) -> bool {
        self.security.current().protection == Protection::Required
    }

    fn providers(&self) -> Vec<(String, String)> {
        let current = self.security.current();
        let for_people = current.known.access.providers().iter().filter(|it| !it.for_pipelines);
        for_people.map(|it| (it.name.to_string(), it.dashboard.clone())).collect()
    }

    async fn begin_sign_in(
        &self,
        provider: &str,
        redirect: &str,
        page: String,
        from: IpAddr,
    ) -> Result<(String, String), Status> {
        let begun = Box::pin(self.sign_in.begin(provider, Some(redirect), Some(page), from)).await?;
        Ok((begun.url, begun.attempt))
    }

    async fn finish_sign_in(
        &self,
        attempt: &str,
        query: &str,
        from: IpAddr,
    ) -> Result<(String, String), Status> {
        let finished = Box::pin(self.sign_in.finish(attempt, query, from)).await;
        if let (Err(status), Some(audit)) = (&finished, &self.audit)
            && status.code() == Code::Unauthenticated
        {
            audit.refused(
                &Caller::anonymous(),
                Action::Join,
                &format!("sign-in from {from}"),
                status.message(),
            );
        }
        let (response, page) = finished?;
        let signed_in = response.session.map(|session| session.token).zip(page);
        signed_in.ok_or_else(|| Status::unauthenticated("this sign-in was not begun in a browser"))
    }

    async fn sign_in(&self, token: &str, from: IpAddr) -> Result<SignedIn, Status> {
        let party = match self.security.identify(&Proof::Encrypted, Some(token), from) {
            Ok(party) => party,
            Err(refusal) => return Ok(SignedIn::Rejected(refusal.to_string())),
        };
        if party.is_services() {
            // A session would outlive the master that the token belongs to.
            return Ok(SignedIn::Rejected(
                "the token of proffer-services cannot sign in: use your own".into(),
            ));
        }
        let Some((_, until)) = party.token() else { return Ok(SignedIn::Unneeded) };
        let current = self.security.current();
        let authority = current.known.access.authorities().last();
        let pin = authority.and_then(|authority| Pin::of(&authority.certificate.as_slice().into()));
        let text = "this master has not loaded the cluster's keys yet";
        let pin =
            pin.ok_or_else(|| status::status(Code::Unavailable, ErrorReason::Keys, text.into(), &[]))?;
        let token = Token::new(Kind::Account, pin);
        let (account, id) = (party.caller.principal.clone(), token.id());
        let order =
            AccessOrder::AddToken { account, token: session(&token, until, from, current.known.now()) };
        self.security.check_audit().await?;
        let added = self.handle.change_access(Sight::new(party.caller, party.rights), order).await;
        added.map_err(|refused| status::refused(&refused))?;
        let _ =
            timeout(PATIENCE, self.security.until(move |access| access.account_of_token(id).is_some())).await;
        Ok(SignedIn::Session(token.text().to_string()))
    }
}

/// What the log has of a session. It ends no later than the token with which it was begun.
fn session(token: &Token, until: Option<Moment>, from: IpAddr, now: Moment) -> AccountToken {
    let longest = now.plus_ms(SESSION_MS);
    let until = until.map_or(longest, |end| Moment {
        at: end.at.min(longest.at),
        wall_ms: end.wall_ms.min(longest.wall_ms),
    });
    let bits = if from.to_canonical().is_ipv4() { 32 } else { 128 };
    AccountToken {
        id: token.id(),
        secret: token.secret_hash(),
        until: Some(until),
        from: Network::new(from, bits).into_iter().collect(),
        browser: true,
        session: None,
    }
}

struct WebClient {
    backend: Arc<Backend>,
    connection: Connection,
}

#[async_trait]
impl Client for WebClient {
    fn sight(&self) -> Sight {
        self.connection.sight()
    }

    fn may(&self, action: Action, object: Object<'_>) -> Result<(), Status> {
        self.connection.may(action, object)
    }

    fn admit(&self, rpc: Rpc) -> Result<Box<dyn Send + Sync>, Status> {
        Ok(Box::new(self.backend.gate.admit(rpc, &self.connection)?))
    }

    fn is_encrypted(&self) -> bool {
        !matches!(self.connection.proof(), Proof::Plain)
    }

    fn from(&self) -> IpAddr {
        self.connection.from
    }

    fn hang_up(&self) -> Arc<Notify> {
        self.connection.hang_up()
    }

    fn budget(&self) -> Budget {
        let mut held = Held::new(self.connection.budget.clone());
        Box::new(move |bytes| held.add(bytes))
    }

    fn identify(&self, request: &mut http::Extensions) {
        request.insert(self.connection.clone());
    }

    async fn sign_out(&self) -> Result<(), Refused> {
        let Backend { handle, security, .. } = &*self.backend;
        let registry = handle.state().await?.registry;
        // Another token may have been put into the cookie by hand. It stays valid for its other uses.
        let shown = self.connection.token.and_then(|id| registry.access().account_of_token(id));
        let Some(id) = shown.filter(|(_, token)| token.browser).map(|(_, token)| token.id) else {
            return Ok(());
        };
        handle.change_access(self.sight(), AccessOrder::RevokeToken { token: id }).await?;
        let _ = timeout(PATIENCE, security.until(move |access| access.account_of_token(id).is_none())).await;
        Ok(())
    }

    async fn call_framework(
        &self,
        from: IpAddr,
        name: &str,
        request: HttpRequest,
        base: Base,
        wait: Duration,
    ) -> Result<Answer, Status> {
        let connection = Connection { from, ..self.connection.clone() };
        self.backend.proxy.request(&connection, name, request, base, wait).await
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::ClusterTime;

    use super::*;

    #[test]
    fn a_session_ends_after_hours_or_with_its_token() {
        let token = Token::new(Kind::Account, Pin([0; 16]));
        let now = Moment { at: ClusterTime(1_000), wall_ms: 5_000 };
        let from: IpAddr = "10.0.0.7".parse().unwrap();
        let lasting = session(&token, None, from, now);
        assert_eq!(lasting.until, Some(now.plus_ms(12 * 60 * 60 * 1_000)));
        assert!(lasting.browser && token.has_secret(&lasting.secret));
        let counts = |address: &str| lasting.from.iter().any(|net| net.contains(address.parse().unwrap()));
        assert!(counts("10.0.0.7") && !counts("10.0.0.8") && lasting.from.len() == 1);
        let end = now.plus_ms(60_000);
        assert_eq!(session(&token, Some(end), from, now).until, Some(end));
        let v6 = session(&token, None, "fd00::7".parse().unwrap(), now);
        assert!(!v6.from[0].contains("fd00::8".parse().unwrap()));
    }
}

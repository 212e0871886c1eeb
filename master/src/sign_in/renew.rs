//! The leader asks the providers to confirm their sessions, so that a person's grants follow their groups.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use proffer_oidc::Error;
use proffer_types::Sight;
use proffer_types::access::provider::{Identity, Provider, ProviderOrder, Session};
use proffer_types::access::{AccessOrder, TokenId};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{REFRESH_TOKEN, SignIn, decide, lock, open_text};

const TICK: Duration = Duration::from_secs(1);
/// How long a provider that has failed is left alone, unless its sessions are confirmed more often.
const RETRY_MS: u64 = 30_000;
const CONCURRENT: usize = 8;

impl SignIn {
    /// Each provider has a task of its own, so that one that hangs delays no other's sessions. Never returns.
    pub(super) async fn keep_renewing(self) {
        let (mut rounds, mut changes) = (BTreeMap::new(), self.security.changes());
        loop {
            let current = self.security.current();
            let providers =
                Vec::from_iter(current.known.access.providers().iter().filter(|it| !it.for_pipelines));
            lock(&self.failures).retain(|name, _| current.known.access.provider(name).is_some());
            rounds.retain(|_, round: &mut tokio::task::JoinHandle<()>| !round.is_finished());
            for provider in providers.iter().filter(|_| self.handle.leader().borrow().is_self) {
                let round = || tokio::spawn(self.clone().renew_due((*provider).clone()));
                rounds.entry(provider.name.clone()).or_insert_with(round);
            }
            if !providers.is_empty() {
                sleep(TICK).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn renew_due(self, provider: Provider) {
        // Authentication's copy of the state may lag, and a refresh token may work only once.
        let Ok(registry) = self.state().await else { return };
        let (now, began) = (self.security.current().known.now(), Instant::now());
        let (mut due, mut has_sessions) = (Vec::new(), false);
        for account in registry.access().accounts_of(&provider.name) {
            let sessions = account
                .tokens
                .iter()
                .filter_map(|it| Some((it.id, account.identity.as_ref()?, it.session.as_ref()?)));
            for (id, identity, session) in
                sessions.filter(|(_, _, it)| !it.refresh.is_empty() && !it.ends.has_come(now))
            {
                has_sessions = true;
                if session.confirmed.plus_ms(provider.recheck_ms).has_come(now) {
                    due.push(self.renew(&provider, id, identity, session));
                }
            }
        }
        if due.is_empty() && has_sessions {
            return;
        }
        let results: Vec<_> = futures_util::stream::iter(due).buffer_unordered(CONCURRENT).collect().await;
        let Some(error) = results.into_iter().find_map(Result::err) else {
            lock(&self.failures).remove(&provider.name);
            return;
        };
        if lock(&self.failures).insert(provider.name.clone(), error.clone()).is_none() {
            warn!(provider = &*provider.name, error, "cannot confirm sessions");
        }
        tokio::time::sleep_until(began + Duration::from_millis(RETRY_MS.min(provider.recheck_ms))).await;
    }

    async fn renew(
        &self,
        provider: &Provider,
        token: TokenId,
        identity: &Identity,
        session: &Session,
    ) -> Result<(), String> {
        let keys = self.keys().map_err(|it| it.message().to_owned())?;
        let client = self.client(provider, &keys).await.map_err(|it| it.to_string())?;
        let before = open_text(&keys, REFRESH_TOKEN, &session.refresh).map_err(|it| it.to_string())?;
        let (mut refresh, asked) = (before.clone(), self.security.current().known.now());
        let result = client.refresh(&mut refresh, &identity.subject).await;
        let renewal = |matched, confirmed| {
            let refresh = keys.seal(REFRESH_TOKEN, refresh.as_bytes());
            AccessOrder::Provider(Box::new(ProviderOrder::Renew { token, matched, refresh, confirmed }))
        };
        let (order, outcome) = match result {
            Ok(claims) => (renewal(Some(decide::matched(provider, &claims)), asked), Ok(())),
            Err(Error::Refused(why)) => {
                info!(%token, why, "the provider has ended a session");
                (AccessOrder::RevokeToken { token }, Ok(()))
            }
            Err(Error::Provider(why)) if refresh != before => (renewal(None, session.confirmed), Err(why)),
            Err(Error::Provider(why)) => return Err(why),
        };
        // It fails if the session has been revoked, or another master leads.
        let _ = self.handle.change_access(Sight::master(), order).await;
        outcome
    }
}

//! What was shown on a connection, so that it ends with the right to use it.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proffer_types::CallerKind;
use tokio::sync::watch;

use super::{Party, Security};

/// How often the end of tokens is looked at. A change of rights is noticed at once.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// More accounts on one connection are those of a master that passes on what browsers ask. That closes none of them for the
/// others: each call is looked at by itself.
const PARTIES_MAX: usize = 16;

/// The parties whose calls came on one connection. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Used {
    parties: Arc<Mutex<Vec<Party>>>,
    has_any: watch::Sender<bool>,
}

impl Used {
    /// Notes who has made a call.
    pub(crate) fn note(&self, party: &Party) {
        if party.caller.kind == CallerKind::Anonymous {
            return;
        }
        let mut parties = self.parties.lock().unwrap_or_else(PoisonError::into_inner);
        // A later revision of an account takes the place of none: what began under the earlier one ends with it.
        if !parties.iter().any(|known| known.is_same(party)) && parties.len() < PARTIES_MAX {
            parties.push(party.clone());
        }
        drop(parties);
        self.has_any.send_if_modified(|has_any| !std::mem::replace(has_any, true));
    }

    /// Returns when somebody has proved who he is.
    pub(crate) async fn proven(&self) {
        // The sender is here, so that this does not fail.
        let _ = self.has_any.subscribe().wait_for(|has_any| *has_any).await;
    }

    /// Returns when one of them has lost a right, or its token has ended: what is open on the connection, such as a terminal,
    /// ends with it. The client connects again and gets what is left.
    pub(crate) async fn lost(self, security: &Security) {
        // Most connections of a cluster without keys never come further.
        self.proven().await;
        let mut changes = security.revisions();
        loop {
            let (all_stand, may_expire) = {
                let parties = self.parties.lock().unwrap_or_else(PoisonError::into_inner);
                // Who else has come is not known any more.
                let all_stand =
                    parties.len() < PARTIES_MAX && parties.iter().all(|party| security.stands(party));
                // An agent's key does not expire, and its connection accepts no token.
                (all_stand, parties.iter().all(|party| party.caller.kind != CallerKind::Agent))
            };
            if !all_stand {
                return;
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return std::future::pending().await },
                () = tokio::time::sleep(LOOK_EVERY), if may_expire => {}
            }
        }
    }
}

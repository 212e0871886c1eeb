//! Subscription by name, and the lease of the active instance.
//!
//! A stream stays open while its process is frozen or cut off, so an open stream does not show that an instance is
//! active. The lease does. An expired lease has no effect until a standby asks to take over.

use proffer_registry::Registry;
use proffer_types::call::ReplyId;
use proffer_types::command::{Command, Rejection};
use proffer_types::event::Refused;
use proffer_types::{Caller, FrameworkId, level, limits};

use crate::frameworks::Subscribe;
use crate::{Broker, Then, Waiting};

/// How long a lease must stay expired after a standby first finds it so (milliseconds). If the leader itself was
/// paused, the renewal is waiting in its queue.
const CONFIRM_MS: u64 = 400;

/// The lease of a framework's active instance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    renewed_at: u64,
    found_expired_at: Option<u64>,
}

impl Broker {
    pub(crate) fn renew_lease(&mut self, framework: FrameworkId) {
        self.leases.insert(framework, Lease { renewed_at: self.now, found_expired_at: None });
    }

    /// Proposes a claim unless it is certain to be rejected, which keeps waiting standbys out of the log.
    pub(crate) fn subscribe_by_name(
        &mut self,
        registry: &Registry,
        caller: Caller,
        reply: Option<ReplyId>,
        ask: Subscribe,
    ) -> Result<(), Refused> {
        let Subscribe { connection, origin, info, suppressed, .. } = ask;
        if registry.level() < level::V0_3 {
            return Err(Refused::Rejected(Rejection::UpgradeUnfinished));
        }
        let known = registry.claimable(&caller, &info.name).map_err(Refused::Rejected)?;
        let framework = known.map(|record| record.id);
        let expired = known.and_then(|record| registry.blocking_session(record, &caller, origin));
        if expired.is_some() && !framework.is_some_and(|framework| self.lease_has_expired(framework)) {
            return Err(Refused::Rejected(Rejection::FrameworkActive));
        }
        let then = Then::Subscribe { framework, origin, connection, suppressed };
        let waiting = Waiting { replies: reply.into_iter().collect(), then };
        self.propose(caller, Command::ClaimName { origin, info, expired }, waiting);
        Ok(())
    }

    fn lease_has_expired(&mut self, framework: FrameworkId) -> bool {
        let now = self.now;
        let lease = self.leases.entry(framework).or_insert(Lease { renewed_at: now, found_expired_at: None });
        lease.renewed_at + limits::LEASE_MS <= now
            && *lease.found_expired_at.get_or_insert(now) + CONFIRM_MS <= now
    }
}

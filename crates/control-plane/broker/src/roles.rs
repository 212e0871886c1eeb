//! Suppress and Revive. They change only the leader's memory, so there is no log entry whose index could order them.
//! Their sequence numbers do: a call that arrives late, or once more, never undoes a later one.

use std::collections::BTreeMap;

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::command::{CallId, Rejection};
use proffer_types::event::Refused;
use proffer_types::{FrameworkId, Role, SessionId};

use crate::Broker;

/// What a Subscribe says about the roles without offers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suppressed {
    pub(crate) roles: Vec<Role>,
    /// `roles` includes the effect of every Suppress and Revive up to this `seq`; 0 if unknown.
    pub(crate) last_seq: u64,
}

/// The newest Suppress or Revive of a session in each role.
#[derive(Debug, Default)]
pub(crate) struct RoleCalls {
    session: SessionId,
    /// Calls up to this `seq` are included in what the framework said when it subscribed.
    subscribed_at: u64,
    newest: BTreeMap<Role, Newest>,
}

impl RoleCalls {
    fn of(&mut self, session: SessionId) -> &mut Self {
        if self.session != session {
            *self = Self { session, ..Self::default() };
        }
        self
    }
}

#[derive(Clone, Copy, Debug)]
struct Newest {
    seq: u64,
    content: u64,
}

impl Broker {
    pub(crate) fn suppress(
        &mut self,
        registry: &Registry,
        call: &CallId,
        roles: Vec<Role>,
    ) -> Result<(), Refused> {
        if let Some(roles) = self.roles_to_change(registry, call, roles)? {
            self.tell(Event::Suppressed { framework: call.framework, roles });
        }
        Ok(())
    }

    pub(crate) fn revive(
        &mut self,
        registry: &Registry,
        call: &CallId,
        roles: Vec<Role>,
    ) -> Result<(), Refused> {
        if let Some(roles) = self.roles_to_change(registry, call, roles)? {
            self.tell(Event::Revived { framework: call.framework, roles });
            self.try_again(call.framework);
        }
        Ok(())
    }

    /// The roles in which a framework gets no offers because it asked for none.
    pub fn suppressed_roles(&self, framework: FrameworkId) -> Vec<Role> {
        let standings = self.allocator.explain(framework).unwrap_or_default();
        standings.into_iter().filter(|s| s.suppressed_since_ms.is_some()).map(|s| s.role).collect()
    }

    /// The roles without offers of a framework that subscribes. In a role with a call that is newer than the Subscribe,
    /// the effect of that call stays.
    pub(crate) fn suppressed_on_subscribe(
        &mut self,
        framework: FrameworkId,
        session: SessionId,
        roles: &[Role],
        said: &Suppressed,
    ) -> Vec<Role> {
        let before = self.suppressed_roles(framework);
        let calls = self.role_calls.entry(framework).or_default().of(session);
        calls.subscribed_at = calls.subscribed_at.max(said.last_seq);
        if said.last_seq > 0 {
            calls.newest.retain(|_, newest| newest.seq > said.last_seq);
        } else {
            calls.newest.clear();
        }
        let suppressed = |role: &&Role| {
            let list = if calls.newest.contains_key(role) { &before } else { &said.roles };
            list.contains(role)
        };
        roles.iter().filter(suppressed).cloned().collect()
    }

    /// The roles in which no later call has taken effect; `None` if there are none. An empty list means all roles, here
    /// as in the call.
    fn roles_to_change(
        &mut self,
        registry: &Registry,
        call: &CallId,
        roles: Vec<Role>,
    ) -> Result<Option<Vec<Role>>, Refused> {
        self.check_session(registry, call.framework, call.session)?;
        let known = registry.framework(call.framework).map(|f| f.info.roles.as_slice()).unwrap_or_default();
        if let Some(i) = roles.iter().position(|role| !known.contains(role)) {
            return Err(Refused::Invalid {
                field: format!("roles[{i}]"),
                reason: format!("the framework is not in role `{}`", roles[i]),
            });
        }
        if call.seq == 0 {
            return Ok(Some(roles));
        }
        // The client has the answer already, perhaps from an earlier leader.
        if call.seq < registry.done_below(call.session) {
            return Err(Refused::Rejected(Rejection::Stale));
        }
        let calls = self.role_calls.entry(call.framework).or_default().of(call.session);
        if calls.newest.values().any(|newest| newest.seq == call.seq && newest.content != call.content) {
            return Err(Refused::Rejected(Rejection::ContentDiffers));
        }
        calls.newest.retain(|role, _| known.contains(role));
        let mut roles = if roles.is_empty() { known.to_vec() } else { roles };
        roles.retain(|role| {
            calls.newest.get(role).map_or(calls.subscribed_at, |newest| newest.seq) < call.seq
        });
        let newest = Newest { seq: call.seq, content: call.content };
        calls.newest.extend(roles.iter().map(|role| (role.clone(), newest)));
        Ok((!roles.is_empty()).then_some(roles))
    }
}

//! The master as the Mesos adapter sees it.

use proffer_mesos::{Driver, Events, Item};
use proffer_types::call::{Call, ConnectionId};
use proffer_types::event::{Refused, Reply, StreamEnd};
use proffer_types::{Action, Sight};
use tonic::async_trait;

use super::pack::ITEMS_MAX;
use crate::audit::Audit;
use crate::driver::{FrameworkItem, FrameworkStream, Handle};
use crate::seen::Seen;

pub(super) struct Backend {
    pub(super) handle: Handle,
    pub(super) audit: Option<Audit>,
}

#[async_trait]
impl Driver for Backend {
    fn check_leader(&self) -> Result<(), Refused> {
        let leader = self.handle.leader();
        let leader = leader.borrow();
        match leader.is_self {
            true => Ok(()),
            false => {
                Err(Refused::NotLeader { leader: Some(leader.address.clone()).filter(|a| !a.is_empty()) })
            }
        }
    }

    async fn call(&self, sight: Sight, call: Call) -> Result<Reply, Refused> {
        self.handle.call(sight, call).await
    }

    fn open(&self) -> (ConnectionId, Box<dyn Events>) {
        let (connection, stream) = self.handle.open_framework();
        (connection, Box::new(stream))
    }

    fn count_refusal(&self, field: &'static str) {
        self.handle.meter().mesos_field_refused(field);
    }

    fn audit_refusal(&self, sight: &Sight, action: Action, object: &str, why: &str) {
        if let Some(audit) = &self.audit {
            audit.refused(sight.caller(), action, object, why);
        }
    }
}

#[async_trait]
impl Events for FrameworkStream {
    async fn next(&mut self) -> Result<Vec<Item>, StreamEnd> {
        let item = |item| match item {
            FrameworkItem::Open { framework, session, state, .. } => {
                Item::Open { framework, session, state: Box::new(Seen::new(state.registry, Sight::master())) }
            }
            FrameworkItem::Tasks { state, .. } => {
                Item::Tasks(Box::new(Seen::new(state.registry, Sight::master())))
            }
            FrameworkItem::Event(event) => Item::Event(event),
        };
        Ok(FrameworkStream::next(self, ITEMS_MAX).await?.into_iter().map(item).collect())
    }

    fn has_ended(&self) -> bool {
        self.ended().is_some()
    }
}

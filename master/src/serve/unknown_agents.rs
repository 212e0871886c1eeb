//! Agents that joined a secured cluster after the backup from which it was restored.
//!
//! Their keys are unknown, so they cannot be told from untrusted clients, and get no session. The leader records them all the
//! same, which blocks the creation of volumes: an empty one must not take the name of one that they hold.

use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use proffer_records::text::clean;
use proffer_types::access::{AccessOrder, KeyId, UnknownAgent};
use proffer_types::event::{AgentReport, Hello};
use proffer_types::record::Rights;
use proffer_types::{ErrorReason, Sight, features};
use proffer_wire::agent::v1 as pb;
use proffer_wire::{from_proto, status};
use tokio::time::timeout;
use tonic::codec::BufferSettings;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstDecoder;
use tracing::warn;

use super::body::Limited;
use super::{Connection, Rpc, Server};
use crate::security::Proof;

/// An agent sends its hello at once, and waits 5 s for the response.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
const HELLO_BYTES_MAX: usize = 1 << 20;
/// The longest DNS name.
const HOSTNAME_CHARS_MAX: usize = 253;

impl Server {
    /// Records a denied caller that may be such an agent, and returns its refusal. `None` for any other caller.
    pub(super) async fn reject_unknown_agent(
        &self,
        rpc: Rpc,
        request: Request<Incoming>,
        connection: &Connection,
    ) -> Option<Status> {
        let (Rpc::Session, Proof::Key { id: key, .. }, Rights::Nobody) =
            (rpc, connection.proof(), connection.rights())
        else {
            return None;
        };
        // Spares the driver on clusters that were never restored.
        self.security.current().known.access.unknown_agents()?;
        let registry = self.backend.handle.state().await.ok()?.registry;
        registry.access().unknown_agents()?;
        if registry.access().would_note(*key) {
            let body = Limited::new(request.into_body(), rpc, connection.budget.clone());
            let hello = timeout(HELLO_TIMEOUT, read_hello(body)).await.ok()??;
            let was_member = hello.agent.is_some() && hello.cluster == registry.cluster();
            if was_member && hello.info.features.contains(features::PERSISTENT_VOLUMES) {
                self.note_unknown_agent(*key, &hello, connection).await;
            }
        }
        let text = "this agent's key is unknown, and the masters were restored from a backup. If it joined after that \
                    backup, run `proffer join` on it again, which keeps its volumes";
        Some(status::status(Code::Unauthenticated, ErrorReason::TokenRequired, text.into(), &[]))
    }

    async fn note_unknown_agent(&self, key: KeyId, hello: &Hello, connection: &Connection) {
        let hostname: String = clean(&hello.info.hostname).chars().take(HOSTNAME_CHARS_MAX).collect();
        let address = connection.from().to_string();
        let agent = UnknownAgent { key, hostname: hostname.clone(), address: address.clone() };
        // After a failure, the agent's next attempt is recorded.
        if self
            .backend
            .handle
            .change_access(Sight::master(), AccessOrder::NoteUnknownAgent(agent))
            .await
            .is_ok()
        {
            warn!(
                hostname,
                address,
                "an agent that the backup lacks blocks the creation of volumes: run `proffer join` on it, or \
                 `proffer admin finish-restore`"
            );
        }
    }
}

async fn read_hello(body: Limited) -> Option<Box<Hello>> {
    let decoder = ProstDecoder::<pb::AgentMessage>::new(BufferSettings::default());
    let mut messages = Streaming::new_request(decoder, body, None, Some(HELLO_BYTES_MAX));
    let message = from_proto::agent_message(messages.message().await.ok()??).ok()?;
    match message.reports.into_iter().next()? {
        AgentReport::Hello(hello) => Some(hello),
        _ => None,
    }
}

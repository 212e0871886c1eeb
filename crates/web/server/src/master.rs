//! What the web application needs from its master, besides the gRPC admin service.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proffer_broker::Standing;
use proffer_identity::{Credentials, Trust};
use proffer_queries::View;
use proffer_queries::events::Feed;
use proffer_queries::seen::Seen;
use proffer_types::event::Refused;
use proffer_types::{Action, FrameworkId, Object, Sight};
use proffer_wire::operations::Rpc;
use proffer_wire::proxy::v1::HttpRequest;
use tokio::sync::Notify;
use tonic::{Status, async_trait};

use crate::proxy::{Answer, Base};

/// The master that this process is. On a follower, what only the leader knows fails with [`Refused::NotLeader`].
#[async_trait]
pub trait Master: Send + Sync {
    /// What a caller sees of the replicated state.
    async fn seen(&self, sight: Sight) -> Result<Seen, Refused>;
    /// The same with offers and connections, which costs more.
    async fn view(&self, sight: Sight) -> Result<View, Refused>;
    /// This master's copy of the state, also on a follower. `None` during shutdown.
    async fn replica(&self) -> Option<Seen>;
    /// How the allocator ranks a framework in each of its roles.
    async fn standings(&self, framework: FrameworkId) -> Result<Vec<Standing>, Refused>;
    /// The recent events, also on a follower.
    fn feed(&self) -> &Feed;
    /// This master's metrics in the Prometheus text format. `None` during shutdown.
    async fn metrics(&self, sight: Sight) -> Option<Bytes>;
    /// This master as a caller, for the work that it does in the background.
    fn itself(self: Arc<Self>) -> Connection;
    /// The leader's address, or an empty string.
    fn leader(&self) -> String;
    /// What this master needs to connect to another one over TLS, once it has keys.
    fn tls(&self) -> Option<(Trust, Arc<Credentials>)>;
    /// Whether the cluster rejects plaintext.
    fn requires_tls(&self) -> bool;
    /// Whether an administrator has given the masters this host name, and they have its certificate.
    fn has_name(&self, _name: &str) -> bool {
        false
    }
    /// The identity providers for people, each with the dashboard's origin if it has one.
    fn providers(&self) -> Vec<(String, String)>;
    /// Returns the provider's page, and an attempt that the browser keeps until it returns to `redirect`. Works on followers.
    async fn begin_sign_in(
        &self,
        provider: &str,
        redirect: &str,
        page: String,
        from: IpAddr,
    ) -> Result<(String, String), Status>;
    /// Returns the session's token, and the `page` with which the attempt began.
    async fn finish_sign_in(
        &self,
        attempt: &str,
        query: &str,
        from: IpAddr,
    ) -> Result<(String, String), Status>;
    /// Exchanges a token for a session that is valid only from the browser's address.
    async fn sign_in(&self, token: &str, from: IpAddr) -> Result<SignedIn, Status>;
}

/// The result of signing in.
pub enum SignedIn {
    /// The session's token.
    Session(String),
    /// The caller needs no session.
    Unneeded,
    /// The token was rejected for this reason.
    Rejected(String),
}

/// A request's connection, with the identity of its caller.
pub type Connection = Arc<dyn Client>;

/// Adds bytes to a memory budget, until it is dropped. Fails if they exceed it.
pub type Budget = Box<dyn FnMut(usize) -> Result<(), Status> + Send>;

/// See [`Connection`].
#[async_trait]
pub trait Client: Send + Sync {
    /// The caller and their permissions.
    fn sight(&self) -> Sight;
    /// Checks a permission.
    fn may(&self, action: Action, object: Object<'_>) -> Result<(), Status>;
    /// Checks the permission for a call, and counts it towards the concurrency limits until the result is dropped.
    fn admit(&self, rpc: Rpc) -> Result<Box<dyn Send + Sync>, Status>;
    /// Whether the request came over TLS.
    fn is_encrypted(&self) -> bool;
    /// The caller's address, also if another master forwarded the request.
    fn from(&self) -> IpAddr;
    /// Closes the connection when notified.
    fn hang_up(&self) -> Arc<Notify>;
    /// The budget for a request's body.
    fn budget(&self) -> Budget;
    /// Makes an in-process gRPC request this caller's.
    fn identify(&self, request: &mut http::Extensions);
    /// Revokes the caller's session, if they have one.
    async fn sign_out(&self) -> Result<(), Refused>;
    /// Sends a request from the address `from` to the framework with this name, and waits up to `wait` for it to connect.
    async fn call_framework(
        &self,
        from: IpAddr,
        name: &str,
        request: HttpRequest,
        base: Base,
        wait: Duration,
    ) -> Result<Answer, Status>;
}

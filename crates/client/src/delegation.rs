//! Orders that `proffer-services` gives for the authors of projects.

pub use proffer_wire::delegation::v1::delegate_request::Order;
use proffer_wire::delegation::v1::delegation_service_client::DelegationServiceClient;
use proffer_wire::delegation::v1::{DelegateRequest, DelegateResponse};
use proffer_wire::proxy::v1::Principal;
use proffer_wire::to_proto;

use crate::admin::{AdminClient, Error};

/// # Errors
/// If the leader refuses it, or there is none.
pub async fn delegate(
    client: &AdminClient,
    author: Option<Principal>,
    order: Option<Order>,
) -> Result<DelegateResponse, Error> {
    const WHAT: &str = "deploy a project";
    let is_read = matches!(order, None | Some(Order::ListSecrets(_)));
    let call = if is_read { None } else { Some(to_proto::admin_call(client.new_call().await?)) };
    let request = DelegateRequest { call, author, order };
    let send = |channel| {
        let request = request.clone();
        async move { DelegationServiceClient::new(channel).delegate(request).await }
    };
    if is_read { client.ask_any(WHAT, send).await } else { client.ask_change(WHAT, send).await }
}

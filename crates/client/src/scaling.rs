//! Grows and shrinks the cluster through the provider that is configured on the masters.

use proffer_wire::scaling::v1::GetScalingRequest;
use proffer_wire::scaling::v1::scaling_service_client::ScalingServiceClient;
pub use proffer_wire::scaling::v1::{Machine, ScaleClusterRequest, Scaling};

use crate::admin::{AdminClient, Error};

/// Starts to scale. It is idempotent, and must be repeated if [`state`] shows that a new leader does not know the target.
///
/// # Errors
/// If the leader refuses it, or there is none.
pub async fn scale(client: &AdminClient, request: ScaleClusterRequest) -> Result<Scaling, Error> {
    let call = async |channel| ScalingServiceClient::new(channel).scale_cluster(request).await;
    Ok(client.ask_any("scale the cluster", call).await?.scaling.unwrap_or_default())
}

/// Reads the progress of the leader's current or last operation.
///
/// # Errors
/// If the leader refuses it, or there is none.
pub async fn state(client: &AdminClient) -> Result<Scaling, Error> {
    let call = async |channel| ScalingServiceClient::new(channel).get_scaling(GetScalingRequest {}).await;
    Ok(client.ask_any("read the state of scaling", call).await?.scaling.unwrap_or_default())
}

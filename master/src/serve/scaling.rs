//! The scaling service.

use proffer_types::{Action, Object};
use proffer_wire::scaling::v1 as pb;
use proffer_wire::scaling::v1::scaling_service_server::ScalingService;
use tonic::{Request, Response, Status};

use super::connection;
use crate::scaling::Scaler;
use crate::security::Security;

/// Serves the scaling service.
pub(super) struct Scaling {
    pub(super) scaler: Scaler,
    pub(super) security: Security,
}

#[tonic::async_trait]
impl ScalingService for Scaling {
    async fn scale_cluster(
        &self,
        request: Request<pb::ScaleClusterRequest>,
    ) -> Result<Response<pb::ScaleClusterResponse>, Status> {
        let connection = connection(&request)?;
        connection.may(Action::ChangeAccess, Object::Cluster)?;
        self.security.check_audit().await?;
        self.scaler.scale(connection.sight(), request.into_inner()).await?;
        Ok(Response::new(pb::ScaleClusterResponse { scaling: Some(self.scaler.state().await?) }))
    }

    async fn get_scaling(
        &self,
        request: Request<pb::GetScalingRequest>,
    ) -> Result<Response<pb::GetScalingResponse>, Status> {
        let connection = connection(&request)?;
        let mut scaling = self.scaler.state().await?;
        // The error quotes the provider, which may print details of the cloud account.
        if !scaling.error.is_empty() && connection.may(Action::ChangeAccess, Object::Cluster).is_err() {
            scaling.error = "only administrators can see the cause".into();
        }
        Ok(Response::new(pb::GetScalingResponse { scaling: Some(scaling) }))
    }
}

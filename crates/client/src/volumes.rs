//! Persistent volumes and reservations. Volumes are changed with [`AdminClient::order`]:
//!
//! ```no_run
//! # async fn example(admin: proffer_client::AdminClient) -> Result<(), proffer_client::admin::Error> {
//! use proffer_client::orders::CreateVolumeRequest;
//!
//! admin.order(CreateVolumeRequest { name: "db/pg".into(), size_bytes: 10 << 30, ..Default::default() }).await?;
//! println!("{}", admin.volume("db/pg").await?.state);
//! # Ok(())
//! # }
//! ```

use proffer_types::claim::MoveStep;
use proffer_types::volume::Labels;
use proffer_types::{AgentId, FrameworkId, Resources, Role};
use proffer_wire::admin::v1 as pb;
use proffer_wire::to_proto;

use crate::admin::{AdminClient, Error, fresh};

pub use pb::{Reservation, Volume, VolumeMove, VolumeUser};

/// Which volumes or reservations to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeFilter {
    /// Only of this role and its sub-roles.
    pub role: Option<Role>,
    /// Only on this agent.
    pub agent: Option<AgentId>,
    /// Only those that this framework created.
    pub framework: Option<FrameworkId>,
}

impl VolumeFilter {
    fn fields(&self) -> (String, u64, u64) {
        let role = self.role.as_ref().map(Role::to_string).unwrap_or_default();
        (role, self.agent.unwrap_or_default().0, self.framework.unwrap_or_default().0)
    }
}

impl AdminClient {
    /// Lists the volumes that the caller may view, by name. A name occurs again for an unclaimed copy on another agent.
    pub async fn volumes(&self, filter: &VolumeFilter) -> Result<Vec<Volume>, Error> {
        Ok(self.volumes_with_moves(filter).await?.into_iter().map(|(volume, _)| volume).collect())
    }

    /// The same, with the moves of those that have any.
    #[doc(hidden)]
    pub async fn volumes_with_moves(
        &self,
        filter: &VolumeFilter,
    ) -> Result<Vec<(Volume, Option<VolumeMove>)>, Error> {
        let what = "list volumes";
        let volumes = self.pages(what, async |token| {
            let ((role, agent_id, framework_id), page) = (filter.fields(), Some(pb::Page { size: 0, token }));
            let request = pb::ListVolumesRequest { read: fresh(), page, role, agent_id, framework_id };
            let answer = self.ask(what, async |mut c| c.list_volumes(request.clone()).await).await?;
            let moves = Vec::from_iter(answer.volumes.iter().map(|it| answer.moves.get(&it.uid).copied()));
            Ok((answer.view, answer.volumes.into_iter().zip(moves).collect(), answer.next))
        });
        let mut volumes: Vec<(Volume, _)> = volumes.await?;
        volumes.sort_by(|a, b| a.0.name.cmp(&b.0.name));
        Ok(volumes)
    }

    /// Returns the volume `ROLE/NAME`. One that the caller may not view is not found.
    pub async fn volume(&self, name: &str) -> Result<Volume, Error> {
        let what = "read a volume";
        let request = pb::GetVolumeRequest { read: fresh(), name: name.into() };
        let answer = self.ask(what, async |mut c| c.get_volume(request.clone()).await).await?;
        self.seen_in(what, answer.view)?;
        Ok(answer.volume.unwrap_or_default())
    }

    /// Takes a step of moving a volume.
    #[doc(hidden)]
    pub async fn move_volume(&self, name: &str, step: &MoveStep) -> Result<(), Error> {
        let mut request = pb::MoveVolumeRequest::default();
        (request.name, request.step) = (name.into(), Some(to_proto::move_step(step)));
        self.order(request).await
    }

    /// Lists the static and dynamic reservations that the caller may view, by agent.
    pub async fn reservations(&self, filter: &VolumeFilter) -> Result<Vec<Reservation>, Error> {
        let what = "list reservations";
        self.pages(what, async |token| {
            let ((role, agent_id, framework_id), page) = (filter.fields(), Some(pb::Page { size: 0, token }));
            let request = pb::ListReservationsRequest { read: fresh(), page, role, agent_id, framework_id };
            let answer = self.ask(what, async |mut c| c.list_reservations(request.clone()).await).await?;
            Ok((answer.view, answer.reservations, answer.next))
        })
        .await
    }

    /// Reserves free resources of an agent for a role.
    pub async fn reserve(
        &self,
        agent: AgentId,
        role: &Role,
        resources: &Resources,
        labels: Labels,
    ) -> Result<(), Error> {
        let (role, resources) = (role.to_string(), to_proto::resources(resources));
        self.order(pb::AddReservationRequest { call: None, agent_id: agent.0, role, resources, labels }).await
    }

    /// Unreserves part of the dynamic reservation with exactly these labels, or all of it if `resources` is empty.
    pub async fn unreserve(
        &self,
        agent: AgentId,
        role: &Role,
        resources: &Resources,
        labels: Labels,
    ) -> Result<(), Error> {
        let (role, resources) = (role.to_string(), to_proto::resources(resources));
        self.order(pb::RemoveReservationRequest { call: None, agent_id: agent.0, role, resources, labels })
            .await
    }
}

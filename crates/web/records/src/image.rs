//! Images on agents' disks.

use proffer_wire::admin::v1 as pb;
use serde::Serialize;
use utoipa::ToSchema;

use crate::text;

/// An image that an agent has.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Image {
    pub agent_id: String,
    pub digest: String,
    /// The names by which it was asked for.
    pub names: Vec<String>,
    pub size: u64,
    /// What would be free without it.
    pub own_size: u64,
    /// How many tasks have it.
    pub tasks: u32,
    pub used_at: String,
    #[serde(skip)]
    #[schema(ignore)]
    pub used_ms: u64,
}

impl Image {
    pub fn new(image: pb::Image, agent_id: String) -> Self {
        Self {
            agent_id,
            digest: image.digest,
            names: image.names,
            size: image.bytes,
            own_size: image.own_bytes,
            tasks: image.tasks,
            used_at: text::time(image.used_wall_ms),
            used_ms: image.used_wall_ms,
        }
    }
}

//! What `proffer run` and `POST /api/v1/tasks` share: how options become a task spec, and which tasks an offer is used for.

mod demand;
pub mod parse;
pub mod persistent;
pub mod plan;
mod request;
mod volume;

pub use demand::Placement;
pub use proffer_wire::spec_text;
pub use request::{Invalid, Request};

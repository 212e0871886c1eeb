//! Marathon's JSON: apps, groups and pods, parsed, normalized and validated. No I/O.

mod app;
mod common;
mod constraint;
mod decimal;
mod docker;
mod id;
mod invalid;
pub mod limits;
mod pod;
mod spec;
pub mod status;
mod tree;
mod version;

pub use app::*;
pub use common::*;
pub use constraint::{Constraint, Operator};
pub use decimal::Decimal;
pub use docker::{DockerOptions, Ulimit};
pub use id::PathId;
pub use invalid::{Invalid, InvalidKind, Problem, Warning};
pub use pod::*;
pub use spec::{DeployPolicy, Port, Resources, Spec};
pub use tree::{Group, Service, Tree};
pub use version::Version;

//! Backups as restic repositories: their layout in a target, and the restic program. Every call blocks.

mod commands;
mod program;
mod record;
mod target;

pub use commands::{Input, Snapshot, Summary};
pub use program::{Error, INSTALL, Progress, Repository, version};
pub use record::{CLAIMS_HOST, Kind, RECORDS_HOST, Record, STATE_FILE, VolumeFacts, tag};
pub use target::{CLUSTER, Target, repository_name};

//! An agent's persistent volumes.
//!
//! The [`Ledger`] compares the leader's records with what the disks hold, and decides. It does no I/O. The [`Store`] performs
//! its jobs, and decides nothing.
//!
//! Two rules protect the data. A volume is deleted only for a record with the goal `DESTROY` and the same name and uid. An empty
//! directory is made only for the goal `CREATE`, and only if no volume has that name.

mod decide;
mod disk;
mod ledger;
mod store;

use proffer_types::text::hex;
use proffer_types::volume::VolumeInfo;
use sha2::{Digest, Sha256};

pub use decide::{Held, Inventory, Job, Step, decide};
pub use disk::{Error, ExtraDisk};
pub use ledger::{Access, Ledger, Transfer};
pub use store::{Scratch, Staged, Store};

/// Identifies a volume on a disk. Uids alone would not, because a disk may have been in another cluster.
fn key(volume: &VolumeInfo) -> u64 {
    let digest = Sha256::digest(format!("{}#{}", volume.name, volume.uid));
    u64::from_be_bytes(digest[..8].try_into().expect("8 of 32 bytes"))
}

/// The name of a volume's directory. It begins with the volume's name, for operators.
fn directory_name(volume: &VolumeInfo) -> String {
    format!("{}.{}", volume.name.name(), hex(&key(volume).to_be_bytes()))
}

/// The volume's name without its role, and its key.
fn parse_directory_name(directory: &str) -> Option<(&str, u64)> {
    let (name, key) = directory.rsplit_once('.').filter(|(_, key)| key.len() == 16)?;
    Some((name, u64::from_str_radix(key, 16).ok()?))
}

//! Durable storage: an append log, small files that are replaced atomically, and snapshots.
//!
//! A log is not opened, and none of its bytes is changed, if an acknowledged record is damaged or if a record has a
//! kind or version that the caller does not know. Only a torn tail that was never acknowledged is cut off.
//!
//! - [`Log`]: preallocated segments of records with checksums. A batch of records is one write ([`Log::append`]).
//! - [`write_sealed`] and [`read_sealed`]: a small file with a checksum, replaced as a whole or not at all.
//! - [`SnapshotStore`]: segments named by their hash, and the manifest that lists those of the current snapshot.
//! - [`Disk`]: the file operations used by all of these, on the host's file system ([`FsDisk`]) or simulated
//!   ([`SimDisk`], with crashes, torn writes, I/O errors and flipped bits).
//!
//! Linux reports a failed fsync once and then treats the data as written: a later fsync succeeds although the data is
//! not on the disk. So nothing here is synced a second time after a failure. It is written again, by the next process if
//! need be.

mod disk;
mod error;
mod file;
mod log;
mod segment;
mod sim;
mod snapshot;

pub use disk::{Disk, File, FsDisk};
pub use error::Error;
pub use file::{read_sealed, sync_names, write_atomic, write_sealed};
pub use log::{Log, NewRecord, Options, Record, SyncPolicy};
pub use sim::{Fault, SimDisk};
pub use snapshot::{Hash, Manifest, SegmentRef, SnapshotStore, hash_of};

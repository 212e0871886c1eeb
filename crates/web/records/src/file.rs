//! Files in sandboxes.

use proffer_wire::admin::v1::{FileEntry, FileKind};
use serde::Serialize;
use utoipa::ToSchema;

use crate::text;

/// A file in a sandbox.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct File {
    /// With what is no text written as `\xNN`.
    pub name: String,
    pub kind: &'static str,
    pub size: u64,
    pub mode: String,
    pub uid: u32,
    pub gid: u32,
    pub modified_at: String,
    #[serde(skip)]
    #[schema(ignore)]
    pub modified_ms: u64,
}

impl From<FileEntry> for File {
    fn from(entry: FileEntry) -> Self {
        Self {
            name: shown(&entry.name),
            kind: match entry.kind() {
                FileKind::Regular => "file",
                FileKind::Directory => "directory",
                FileKind::Symlink => "symlink",
                FileKind::Other | FileKind::Unspecified => "other",
            },
            size: entry.size,
            mode: format!("{:04o}", entry.mode),
            uid: entry.uid,
            gid: entry.gid,
            modified_at: text::time(entry.modified_ms),
            modified_ms: entry.modified_ms,
        }
    }
}

/// A file's name as text: bytes that are not UTF-8 are written as `\xNN`.
pub fn shown(name: &[u8]) -> String {
    let mut shown = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        shown.push_str(chunk.valid());
        chunk.invalid().iter().for_each(|byte| shown.push_str(&format!("\\x{byte:02x}")));
    }
    shown
}

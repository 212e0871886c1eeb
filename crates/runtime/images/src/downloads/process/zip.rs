//! Unpacks zip archives.

use std::fs::File;
use std::io::{BufReader, Read};

use zip::read::ZipFile;
use zip::{System, ZipArchive};

use super::super::message::{Failure, Report};
use super::tree::{Tree, parts, refused};
use crate::unpack::{Limits, Refusal};

const PIECE_BYTES: usize = 256 << 10;
/// The kernel's limit for a link.
const LINK_BYTES_MAX: u64 = 4096;

/// Unpacks the archive below `base`.
pub(super) fn unpack(
    file: File,
    bytes: u64,
    base: &[Vec<u8>],
    tree: &mut Tree<'_, '_>,
) -> Result<(), Failure> {
    let damaged =
        |error: &dyn std::fmt::Display| Failure::Archive(Refusal::Damaged(error.to_string()).to_string());
    let mut archive = ZipArchive::new(BufReader::new(file)).map_err(|error| damaged(&error))?;
    // Entries may overlap, so that a small archive can have any number of them. All of them count together.
    let bytes_max = Limits::default().bytes_max(bytes);
    let mut unpacked = 0;
    let mut piece = vec![0; PIECE_BYTES];
    for index in 0..archive.len() {
        let mut entry = archive.by_index(index).map_err(|error| damaged(&error))?;
        let path = path(&entry, base)?;
        let mode = entry.unix_mode().unwrap_or(0o644);
        if entry.is_dir() {
            tree.directory(&path, entry.unix_mode().unwrap_or(0o755))?;
            continue;
        }
        if entry.is_symlink() {
            let mut target = Vec::new();
            let read = entry.by_ref().take(LINK_BYTES_MAX).read_to_end(&mut target);
            read.map_err(|error| damaged(&error))?;
            tree.symbolic_link(&path, &target)?;
            continue;
        }
        let to = tree.file(&path)?;
        let mut at = 0;
        loop {
            let read = entry.read(&mut piece).map_err(|error| damaged(&error))?;
            if read == 0 {
                break;
            }
            unpacked += read as u64;
            if unpacked > bytes_max {
                return Err(Failure::Archive(Refusal::Bytes(bytes_max).to_string()));
            }
            tree.write(&to, &piece[..read], at)?;
            at += read as u64;
            tree.reporter.tell(&Report::Bytes(unpacked));
        }
        // Times in zip archives are those of an unknown time zone.
        tree.finish(&to, mode, None)?;
    }
    Ok(())
}

fn path<R: Read>(entry: &ZipFile<'_, R>, base: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, Failure> {
    let name = entry.name().map_err(|error| Failure::Archive(error.to_string()))?;
    // What some programs for Windows write.
    let name = if entry.system() == System::Dos { name.replace('\\', "/") } else { name.into_owned() };
    let parts = parts(name.as_bytes())
        .map_err(|why| Failure::Archive(Refusal::entry(name.as_bytes(), why).to_string()))?;
    let path = [base, &parts].concat();
    if entry.encrypted() { Err(refused(&path, "is encrypted")) } else { Ok(path) }
}

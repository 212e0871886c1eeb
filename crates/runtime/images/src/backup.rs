//! Writes a volume's directory as a tar archive in POSIX (pax) format.
//!
//! Root reads what a task has made, and the task may still be running. So each name is opened relative to its directory, no
//! link is followed, and an entry is described by what was opened. `tar::Builder` does neither, and writes a damaged archive if
//! a file shrinks. Sockets and devices are left out.

use std::collections::{BTreeSet, HashMap};
use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, SeekFrom, Stat};
use rustix::io::Errno;
use sha2::{Digest, Sha256};
use tar::{EntryType, Header};

use crate::unpack::{Attributes, DEPTH_MAX, EXTENTS_MAX, PATH_BYTES_MAX, attributes};

const BLOCK: usize = 512;
const HASHED_BYTES: u64 = 64 << 10;
const HASHED_PER_FLUSH: u64 = 4_096;
/// Of the paths that are remembered until all other names of their files have been seen.
const LINK_BYTES_MAX: usize = 256 << 20;
/// What remembering a path takes besides its bytes.
const LINK_OVERHEAD: usize = 64;

/// What an archive holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Files, directories and links.
    pub files: u64,
    /// The lengths of the files.
    pub bytes: u64,
}

impl Totals {
    pub(crate) fn count(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// Why a backup is incomplete.
#[derive(Debug, thiserror::Error)]
#[error("cannot back up {path:?}: {source}")]
pub struct BackupError {
    path: String,
    source: io::Error,
}

/// Writes everything in `root` to `output`. The archive begins with `comment`, which tar programs ignore.
///
/// # Errors
/// If a file cannot be read or `output` fails. Also for a tree that [`restore`](crate::restore) would refuse.
pub fn back_up(root: OwnedFd, comment: &str, output: impl Write) -> Result<Totals, BackupError> {
    pack(&root, comment, output, false)
}

/// Writes the names, owners, modes, attributes and checksums of everything in `root`. The result does not depend on the file
/// system's order of names, its holes or the precision of its times.
///
/// # Errors
/// As for [`back_up`], and if a file has an ACL, which a copy would lack.
pub fn manifest(root: OwnedFd, output: impl Write) -> Result<Totals, BackupError> {
    pack(&root, "", output, true)
}

fn pack(root: &OwnedFd, comment: &str, output: impl Write, is_manifest: bool) -> Result<Totals, BackupError> {
    let (links, totals) = (HashMap::new(), Totals::default());
    let mut packer =
        Packer { output, path: b".".to_vec(), links, link_bytes: 0, totals, is_manifest, hashed: 0 };
    match packer.all(root, comment) {
        Ok(()) => Ok(packer.totals),
        Err(source) => Err(BackupError {
            path: String::from_utf8_lossy(&packer.path).chars().take(200).collect(),
            source,
        }),
    }
}

struct Packer<W> {
    output: W,
    /// Of the current entry.
    path: Vec<u8>,
    /// By device and inode: the first name of a file that has several, and how many are still to come.
    links: HashMap<(u64, u64), (Vec<u8>, u64)>,
    link_bytes: usize,
    totals: Totals,
    is_manifest: bool,
    /// The number of blocks in the manifest's checksums.
    hashed: u64,
}

impl<W: Write> Packer<W> {
    fn all(&mut self, root: &OwnedFd, comment: &str) -> io::Result<()> {
        self.extension(EntryType::XGlobalHeader, &record(b"comment", comment.as_bytes()))?;
        self.directory(root, 0)?;
        self.output.write_all(&[0; 2 * BLOCK])?;
        self.output.flush()
    }

    fn directory(&mut self, directory: &OwnedFd, depth: u16) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("it is nested in more than {DEPTH_MAX} directories")));
        }
        self.path.push(b'/');
        let records = attribute_records(&attributes(directory)?);
        self.header(EntryType::Directory, &rustix::fs::fstat(directory)?, 0, records)?;
        self.totals.count(0);
        let length = self.path.len();
        let (mut entries, mut sorted) = (Dir::read_from(directory)?.fuse(), Vec::new());
        if self.is_manifest {
            refuse_acl(directory)?;
            sorted = entries.by_ref().collect::<Result<_, _>>()?;
            sorted.sort_unstable_by(|a, b| a.file_name().cmp(b.file_name()));
        }
        for entry in sorted.into_iter().map(Ok).chain(entries) {
            let entry = entry?;
            let name = entry.file_name();
            if !matches!(name.to_bytes(), b"." | b"..") {
                self.path.extend_from_slice(name.to_bytes());
                self.entry(directory.as_fd(), name, depth)?;
                self.path.truncate(length);
            }
        }
        Ok(())
    }

    fn entry(&mut self, parent: BorrowedFd<'_>, name: &CStr, depth: u16) -> io::Result<()> {
        // A directory gets a slash.
        if self.path.len() + 1 >= PATH_BYTES_MAX {
            return Err(io::Error::other(format!("its path is longer than {PATH_BYTES_MAX} bytes")));
        }
        let Some(stat) = unless_gone(rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW))? else {
            return Ok(());
        };
        let kind = FileType::from_raw_mode(stat.st_mode);
        match kind {
            FileType::Directory | FileType::RegularFile => {
                // It may have become a FIFO, which would block.
                let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOATIME | OFlags::CLOEXEC;
                let Some(opened) = unless_gone(rustix::fs::openat(parent, name, flags, Mode::empty()))?
                else {
                    return Ok(());
                };
                let stat = rustix::fs::fstat(&opened)?;
                match FileType::from_raw_mode(stat.st_mode) {
                    FileType::Directory => self.directory(&opened, depth + 1),
                    FileType::RegularFile => self.file(opened.into(), &stat),
                    _ => Ok(()),
                }
            }
            FileType::Symlink => {
                let Some(target) = unless_gone(rustix::fs::readlinkat(parent, name, Vec::new()))? else {
                    return Ok(());
                };
                self.totals.count(0);
                self.link(EntryType::Symlink, &stat, target.as_bytes())
            }
            FileType::Fifo => {
                self.totals.count(0);
                self.header(EntryType::Fifo, &stat, 0, Vec::new())
            }
            _ => Ok(()),
        }
    }

    fn file(&mut self, mut file: File, stat: &Stat) -> io::Result<()> {
        if let Some(first) = self.earlier_name(stat)? {
            self.totals.count(0);
            return self.link(EntryType::Link, stat, &first);
        }
        let bytes = stat.st_size.cast_unsigned();
        self.totals.count(bytes);
        let mut records = attribute_records(&attributes(&file)?);
        if self.is_manifest {
            self.header(EntryType::Regular, stat, bytes, records)?;
            return self.checksum(&file, stat);
        }
        let (mut extents, mut map) = (vec![(0, bytes)], Vec::new());
        if let Some(sparse) = sparse_extents(&file, stat)? {
            // GNU's format 1.0: the data begins with a list of the extents.
            records.extend(record(b"GNU.sparse.major", b"1"));
            records.extend(record(b"GNU.sparse.minor", b"0"));
            records.extend(record(b"GNU.sparse.name", &self.path));
            records.extend(record(b"GNU.sparse.realsize", bytes.to_string().as_bytes()));
            writeln!(map, "{}", sparse.len())?;
            sparse.iter().try_for_each(|(offset, length)| writeln!(map, "{offset}\n{length}"))?;
            map.resize(map.len().next_multiple_of(BLOCK), 0);
            extents = sparse;
        }
        let stored = map.len() as u64 + extents.iter().map(|(_, length)| length).sum::<u64>();
        self.header(EntryType::Regular, stat, stored, records)?;
        self.output.write_all(&map)?;
        for (offset, length) in extents {
            file.seek(io::SeekFrom::Start(offset))?;
            // Zeroes stand in for what a running task has truncated meanwhile.
            io::copy(&mut (&file).chain(io::repeat(0)).take(length), &mut self.output)?;
        }
        self.pad(stored)
    }

    /// Hashes the blocks that are not all zeroes, with their offsets.
    fn checksum(&mut self, file: &File, stat: &Stat) -> io::Result<()> {
        refuse_acl(file)?;
        // What counts is on the disk, not in the cache.
        _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
        let bytes = stat.st_size.cast_unsigned();
        let (mut hasher, mut at) = (Sha256::new(), 0);
        let mut buffer = vec![0; bytes.min(HASHED_BYTES) as usize];
        for (offset, length) in sparse_extents(file, stat)?.unwrap_or_else(|| vec![(0, bytes)]) {
            at = at.max(offset - offset % HASHED_BYTES);
            while at < offset + length {
                let block = &mut buffer[..(bytes - at).min(HASHED_BYTES) as usize];
                file.read_exact_at(block, at)?;
                if block.iter().any(|byte| *byte != 0) {
                    hasher.update(at.to_le_bytes());
                    hasher.update(&block);
                    self.hashed += 1;
                    // So that a reader that has left is noticed.
                    if self.hashed.is_multiple_of(HASHED_PER_FLUSH) {
                        self.output.write_all(&hasher.finalize_reset())?;
                        self.output.flush()?;
                    }
                }
                at += HASHED_BYTES;
            }
        }
        self.output.write_all(&hasher.finalize())
    }

    /// The name under which a file with several hard links is in the archive already.
    #[allow(clippy::useless_conversion, reason = "the type of st_nlink depends on the architecture")]
    fn earlier_name(&mut self, stat: &Stat) -> io::Result<Option<Vec<u8>>> {
        let (key, names) = ((stat.st_dev, stat.st_ino), u64::from(stat.st_nlink));
        if names < 2 {
            return Ok(None);
        }
        let Some((first, left)) = self.links.get_mut(&key) else {
            self.link_bytes += self.path.len() + LINK_OVERHEAD;
            if self.link_bytes > LINK_BYTES_MAX {
                return Err(io::Error::other("the volume has too many files with several hard links"));
            }
            self.links.insert(key, (self.path.clone(), names - 1));
            return Ok(None);
        };
        let first = first.clone();
        *left -= 1;
        if *left == 0 {
            self.links.remove(&key);
            self.link_bytes -= first.len() + LINK_OVERHEAD;
        }
        Ok(Some(first))
    }

    fn link(&mut self, kind: EntryType, stat: &Stat, target: &[u8]) -> io::Result<()> {
        self.header_with(kind, stat, 0, record(b"linkpath", target), target)
    }

    fn header(&mut self, kind: EntryType, stat: &Stat, bytes: u64, records: Vec<u8>) -> io::Result<()> {
        self.header_with(kind, stat, bytes, records, b"")
    }

    /// Every entry has a pax header, since only that holds the nanoseconds of its time.
    fn header_with(
        &mut self,
        kind: EntryType,
        stat: &Stat,
        bytes: u64,
        more: Vec<u8>,
        target: &[u8],
    ) -> io::Result<()> {
        if self.is_manifest {
            let facts = format!("{kind:?} {:o} {} {} {bytes}", stat.st_mode, stat.st_uid, stat.st_gid);
            return self.output.write_all(&[record(facts.as_bytes(), &self.path), more].concat());
        }
        let nanoseconds = i128::from(stat.st_mtime) * 1_000_000_000 + i128::from(stat.st_mtime_nsec);
        let (sign, size) = (if nanoseconds < 0 { "-" } else { "" }, nanoseconds.unsigned_abs());
        let mtime = format!("{sign}{}.{:09}", size / 1_000_000_000, size % 1_000_000_000);
        let records = [record(b"path", &self.path), record(b"mtime", mtime.as_bytes()), more].concat();
        self.extension(EntryType::XHeader, &records)?;
        let mut header = plain_header(kind, &self.path, bytes);
        copy_start(&mut header.as_old_mut().linkname, target);
        header.set_mode(stat.st_mode & 0o7777);
        header.set_uid(stat.st_uid.into());
        header.set_gid(stat.st_gid.into());
        header.set_mtime(stat.st_mtime.max(0).cast_unsigned());
        header.set_cksum();
        self.output.write_all(header.as_bytes())
    }

    fn extension(&mut self, kind: EntryType, records: &[u8]) -> io::Result<()> {
        let mut header = plain_header(kind, b"PaxHeader", records.len() as u64);
        header.set_cksum();
        self.output.write_all(header.as_bytes())?;
        self.output.write_all(records)?;
        self.pad(records.len() as u64)
    }

    fn pad(&mut self, bytes: u64) -> io::Result<()> {
        self.output.write_all(&[0; BLOCK][..(bytes.wrapping_neg() % BLOCK as u64) as usize])
    }
}

fn refuse_acl(file: impl AsFd) -> io::Result<()> {
    let has = |name| rustix::fs::fgetxattr(&file, name, &mut [0u8; 0][..]).is_ok();
    match has("system.posix_acl_access") || has("system.posix_acl_default") {
        true => Err(io::Error::other("it has an ACL, which a copy would lack; remove it with `setfacl -b`")),
        false => Ok(()),
    }
}

fn plain_header(kind: EntryType, path: &[u8], bytes: u64) -> Header {
    let mut header = Header::new_ustar();
    copy_start(&mut header.as_old_mut().name, path);
    header.set_entry_type(kind);
    header.set_size(bytes);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// The pax header has the whole name.
fn copy_start(field: &mut [u8], name: &[u8]) {
    let length = name.len().min(field.len());
    field[..length].copy_from_slice(&name[..length]);
}

/// `LENGTH KEY=VALUE\n`, where the length includes its own digits.
fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + 3;
    let digits = |number: usize| number.to_string().len();
    let length = rest + digits(rest + digits(rest));
    [format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat()
}

fn attribute_records(attributes: &Attributes) -> Vec<u8> {
    // A key ends at its first `=`.
    let usable = BTreeSet::from_iter(attributes.iter().filter(|(name, _)| !name.contains(&b'=')));
    usable
        .into_iter()
        .flat_map(|(name, value)| record(&[b"SCHILY.xattr.", &name[..]].concat(), value))
        .collect()
}

/// The offsets and lengths of a file's data, if it has holes.
fn sparse_extents(file: &File, stat: &Stat) -> io::Result<Option<Vec<(u64, u64)>>> {
    let bytes = stat.st_size.cast_unsigned();
    if stat.st_blocks.saturating_mul(512) >= stat.st_size {
        return Ok(None);
    }
    let (mut extents, mut at) = (Vec::new(), 0);
    while at < bytes {
        let start = match rustix::fs::seek(file, SeekFrom::Data(at)) {
            Ok(start) if start < bytes => start,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(errno) => return Err(errno.into()),
        };
        at = match rustix::fs::seek(file, SeekFrom::Hole(start)) {
            Ok(end) if end > start && extents.len() + 2 < EXTENTS_MAX => end.min(bytes),
            // The rest is stored with its holes.
            Ok(_) | Err(Errno::NXIO) => bytes,
            Err(errno) => return Err(errno.into()),
        };
        extents.push((start, at - start));
    }
    // GNU tar takes the file's length from the last extent.
    extents.push((bytes, 0));
    Ok(Some(extents))
}

/// `None` for what a running task has removed, or replaced by something of another kind.
fn unless_gone<T>(result: Result<T, Errno>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(Errno::NOENT | Errno::LOOP | Errno::NXIO | Errno::INVAL) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

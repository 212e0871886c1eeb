//! The files, secrets and volumes of a container that are not part of an image's root: all of them without an image, and
//! those in the sandbox with one.
//!
//! This runs after the downloads, and before any code of the task. An archive may have left symbolic links in the sandbox,
//! so none is followed there.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use proffer_launcher::{RootMount, detached_mount, is_graft_target};
use proffer_types::container::{File, SANDBOX_DIR, absolute};
use proffer_wire::supervisor::v1::Graft;
use proffer_wire::supervisor::v1::graft::Missing;
use rustix::fs::{
    AtFlags, CWD, FileType, Gid, Mode, OFlags, Uid, chmodat, chownat, fchmod, fchown, fstat, mkdirat, openat,
    unlinkat,
};
use rustix::io::Errno;

use super::attach::{Attachments, root_error};
use super::user::Account;
use super::volumes::Own;
use crate::{ContainerSpec, Error, Users};

/// A launch's sandbox, seen from the host.
pub(super) struct Sandbox {
    pub(super) dir: PathBuf,
    /// Who owns what is created in it.
    pub(super) account: Account,
}

impl Sandbox {
    /// Opens `path`, after creating it as an empty file or directory if it is missing.
    pub(super) fn provide(&self, path: &Path, is_directory: bool) -> Result<OwnedFd, Errno> {
        let mut names = path.iter().filter(|name| *name != ".").peekable();
        let mut at = open(CWD, self.dir.as_os_str())?;
        while let Some(name) = names.next() {
            if name == ".." || name == "/" {
                return Err(Errno::XDEV);
            }
            at = match open(&at, name) {
                Err(Errno::NOENT) => {
                    let Account { uid, gid } = self.account;
                    if is_directory || names.peek().is_some() {
                        mkdirat(&at, name, Mode::empty())?;
                        chmodat(&at, name, Mode::from_raw_mode(0o755), AtFlags::empty())?;
                        let (uid, gid) = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
                        chownat(&at, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
                    } else {
                        write(&at, name, &[], 0o644, (uid, gid))?;
                    }
                    open(&at, name)?
                }
                found => found?,
            };
            if kind_of(&at)? == FileType::Symlink {
                return Err(Errno::LOOP);
            }
        }
        Ok(at)
    }

    fn write(&self, path: &Path, file: &File) -> Result<(), Errno> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::ISDIR)?;
        let owner = file.owner.unwrap_or((self.account.uid, self.account.gid));
        write(&self.provide(parent, true)?, name, &file.content, file.mode, owner)
    }
}

/// Writes the files that belong in the sandbox, and makes a detached mount of everything else. `private` is a directory of
/// the launch that the task cannot reach, and `address` its address in a bridge network.
pub(super) fn make(
    spec: &ContainerSpec,
    own: &Own<'_>,
    private: &Path,
    address: Option<Ipv4Addr>,
    attachments: &mut Attachments,
) -> Result<Vec<(Graft, OwnedFd)>, Error> {
    let (elsewhere, in_sandbox): (Vec<&File>, Vec<&File>) =
        spec.mounted.files.iter().partition(|file| file.path.starts_with('/'));
    // First, because a volume may show one of them.
    for file in in_sandbox {
        own.sandbox.write(Path::new(&file.path), file).map_err(path_error("container.files", &file.path))?;
    }
    let mounts = attachments.mounts(&spec.mounted.secrets, &spec.mounted.volumes, own)?;
    let targets: Vec<PathBuf> = mounts.iter().map(|mount| absolute(&mount.target)).collect();
    let mut grafts: Vec<(PathBuf, OwnedFd)> = Vec::new();
    let is_replaced = |file: &&File| {
        let path = Path::new(&file.path);
        spec.mounted.files.iter().any(|own| Path::new(&own.path) == path)
            || targets.iter().any(|target| path.starts_with(target))
    };
    let of_node = spec.node_files.iter().filter(|file| spec.image.is_none() && !is_replaced(file));
    let of_node: Vec<File> = of_node.map(|file| with_own_name(file, spec, address)).collect();
    for (index, file) in elsewhere.into_iter().chain(&of_node).enumerate() {
        let written =
            write_private(private, index, file, own).map_err(path_error("container.files", &file.path))?;
        grafts.push((absolute(&file.path), detached_mount(written.as_fd(), true, None).map_err(root_error)?));
    }
    grafts.extend(targets.into_iter().zip(detach(mounts, own, attachments)?));
    grafts.iter_mut().for_each(|(target, _)| *target = without_usual_links(target));
    // A mount inside a volume comes after that volume.
    grafts.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut placed: Vec<(Graft, OwnedFd)> = Vec::with_capacity(grafts.len());
    for (target, mount) in grafts {
        let is_nested = placed.iter().any(|(outer, _)| target.starts_with(&outer.target));
        placed.push((graft(&target, &mount, is_nested, own.sandbox)?, mount));
    }
    Ok(placed)
}

fn detach(
    mounts: Vec<RootMount>,
    own: &Own<'_>,
    attachments: &mut Attachments,
) -> Result<Vec<OwnedFd>, Error> {
    if mounts.is_empty() {
        return Ok(Vec::new());
    }
    attachments.roots()?.detach(mounts, own.ids).map_err(root_error)
}

/// Decides who creates a mount point, and does so if it is in the sandbox.
fn graft(path: &Path, mount: &OwnedFd, is_nested: bool, sandbox: &Sandbox) -> Result<Graft, Error> {
    let target = path.to_string_lossy().into_owned();
    let failed = path_error("container.volumes", &target);
    if !is_graft_target(&target) {
        return Err(failed(Errno::BUSY));
    }
    let missing = match path.strip_prefix(SANDBOX_DIR) {
        // Nothing is created in a volume: its files may be the node's.
        _ if is_nested => Missing::Refuse,
        // The launcher is the host's root, who cannot create files through an idmapped mount.
        Ok(below) => {
            let made = kind_of(mount).and_then(|kind| sandbox.provide(below, kind == FileType::Directory));
            made.map(|_| Missing::Refuse).map_err(failed)?
        }
        Err(_) if path.starts_with("/tmp") => Missing::Create,
        Err(_) => Missing::Shadow,
    };
    Ok(Graft { target, missing: missing.into() })
}

/// Resolves the links that distributions have, such as /lib and /var/run. The launcher follows none.
fn without_usual_links(path: &Path) -> PathBuf {
    let depth = if path.starts_with("/var/run") { 3 } else { 2 };
    let (link, rest): (PathBuf, PathBuf) =
        (path.iter().take(depth).collect(), path.iter().skip(depth).collect());
    match link.is_symlink().then(|| fs::canonicalize(&link)) {
        Some(Ok(real)) if real.is_dir() => real.join(rest).components().collect(),
        _ => path.to_owned(),
    }
}

/// In a bridge network, the container's own host name resolves to its address.
fn with_own_name(file: &File, spec: &ContainerSpec, address: Option<Ipv4Addr>) -> File {
    let (mut file, name) = (file.clone(), &spec.container.hostname);
    if let Some(address) = address.filter(|_| file.path == "/etc/hosts" && !name.is_empty()) {
        file.content.extend(format!("{address} {name}\n").bytes());
    }
    file
}

fn write_private(dir: &Path, index: usize, file: &File, own: &Own<'_>) -> Result<OwnedFd, Errno> {
    let (uid, gid) = file.owner.unwrap_or((own.sandbox.account.uid, own.sandbox.account.gid));
    let on_host = |id: u32| match own.ids {
        None => Ok(id),
        Some(ids) => (id < Users::RANGE).then(|| ids.first + id).ok_or(Errno::OVERFLOW),
    };
    let (dir, name) = (open(CWD, dir.as_os_str())?, format!("file.{index}"));
    write(&dir, name.as_ref(), &file.content, file.mode, (on_host(uid)?, on_host(gid)?))?;
    // A descriptor that is open for writing would keep the mount from becoming read-only.
    open(&dir, name.as_ref())
}

/// Creates a file. It replaces a file or link of that name, which a download or an earlier attempt has left.
fn write(
    dir: &OwnedFd,
    name: &OsStr,
    content: &[u8],
    mode: u32,
    (uid, gid): (u32, u32),
) -> Result<(), Errno> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(errno) => return Err(errno),
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = openat(dir, name, flags, Mode::empty())?;
    fchown(&file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
    fchmod(&file, Mode::from_raw_mode(mode & 0o777))?;
    fs::File::from(file).write_all(content).map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

fn open(dir: impl AsFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    openat(dir, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

fn kind_of(file: &OwnedFd) -> Result<FileType, Errno> {
    Ok(FileType::from_raw_mode(fstat(file)?.st_mode))
}

/// Tells a path that a task has chosen badly from a fault of the node.
pub(super) fn path_error(field: &'static str, path: &str) -> impl Fn(Errno) -> Error + use<> {
    let path = path.to_owned();
    move |errno| {
        let why = match errno {
            Errno::BUSY => "/proc, /sys, /dev and /mnt/proffer are reserved, and nothing can cover / or /mnt",
            Errno::LOOP => {
                "it leads through a symbolic link in the sandbox; give the path that the link points to"
            }
            Errno::XDEV => "it leads out of the sandbox",
            Errno::NOTDIR => "a file is where this path needs a directory; choose another path",
            Errno::ISDIR => "a directory is there; name a file in it",
            Errno::NAMETOOLONG => "it has a component longer than 255 bytes",
            Errno::OVERFLOW => "its owner is not among the 65,536 ids of the task's user namespace",
            Errno::DQUOT => "it exceeds the task's disk limit; give it more disk (--disk)",
            _ => return Error::System { operation: "create the container's files", source: errno.into() },
        };
        Error::Refused { field: field.into(), why: format!("{path}: {why}") }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_link_in_a_sandbox_is_followed() {
        let top = tempfile::tempdir().expect("a directory");
        let (dir, outside) = (top.path().join("sandbox"), top.path().join("outside"));
        fs::create_dir(&dir).and_then(|()| fs::create_dir(&outside)).expect("directories");
        symlink(&outside, dir.join("out")).expect("a link");
        symlink(outside.join("file"), dir.join("file")).expect("a link");
        let account =
            Account { uid: rustix::process::geteuid().as_raw(), gid: rustix::process::getegid().as_raw() };
        let sandbox = Sandbox { dir: dir.clone(), account };
        let file = File { path: String::new(), content: b"new".to_vec(), mode: 0o600, owner: None };

        for path in ["out", "out/a", "file"] {
            assert_eq!(sandbox.provide(Path::new(path), true).err(), Some(Errno::LOOP), "{path}");
        }
        assert_eq!(sandbox.provide(Path::new("../outside"), true).err(), Some(Errno::XDEV));
        assert_eq!(sandbox.write(Path::new("out/a"), &file), Err(Errno::LOOP));
        for path in ["file", "a/b/c"] {
            assert_eq!(sandbox.write(Path::new(path), &file), Ok(()));
            assert_eq!(fs::read(dir.join(path)).expect("written"), b"new");
        }
        assert_eq!(fs::read_dir(&outside).expect("a directory").count(), 0);
    }
}

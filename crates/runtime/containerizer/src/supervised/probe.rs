//! Finds out how this node can mount images, by mounting one. Distributions backport features, so a version says little.

use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs};

use proffer_launcher::{IdRange, Owners, RootSpec, RootUpper, Roots, beneath, supports_idmap};
use rustix::fs::OFlags;

use crate::Users;
use crate::error::chain;

const PREFIX: &str = "proffer-probe.";
/// A directory of this age was left by a probe that was killed.
const ABANDONED: Duration = Duration::from_secs(600);

/// How an image's files come to belong to a container's range of ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageMounts {
    /// By idmapped layers.
    Idmapped,
    /// By a layer with a copy of each file's metadata.
    Chown,
}

impl fmt::Display for ImageMounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Idmapped => "idmapped",
            Self::Chown => "chown",
        })
    }
}

/// The best method that works in `work_dir`, or the `forced` one. Blocks, needs root, and is safe beside a running agent.
///
/// # Errors
/// The cause, and after a semicolon the remedy.
pub fn probe_images(
    work_dir: &Path,
    users: &Users,
    forced: Option<ImageMounts>,
) -> Result<ImageMounts, String> {
    if let Some(error) = super::user_namespaces_unavailable(users) {
        return Err(format!(
            "user namespaces are not available ({}); raise the sysctl user.max_user_namespaces",
            chain(&error)
        ));
    }
    let is_full =
        |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    let attempt = |method| try_mount(work_dir, first_range(users), method).map(|()| method);
    let found = match attempt(forced.unwrap_or(ImageMounts::Idmapped)) {
        Err(error) if forced.is_none() && !is_full(&error) => attempt(ImageMounts::Chown),
        found => found,
    };
    found.map_err(|error| {
        const MOVE: &str = "put the agent's work-dir on ext4, XFS or btrfs";
        let kind = rustix::fs::statfs(work_dir).map(|it| i128::from(it.f_type));
        let has_overlayfs =
            fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("\toverlay\n"));
        if is_full(&error) || crate::lack_of_room(work_dir).is_some() {
            "the disk of the work directory is full; free space on it".to_owned()
        } else if kind == Ok(libc::OVERLAYFS_SUPER_MAGIC.into()) {
            format!(
                "the work directory is on overlayfs, which cannot hold a container's writable layer; {MOVE}"
            )
        } else if !has_overlayfs {
            "the kernel has no overlayfs; run `modprobe overlay`".to_owned()
        } else {
            let remedy = if forced.is_some() { "set image-mounts to auto" } else { MOVE };
            format!("a test image cannot be mounted ({error}); {remedy}")
        }
    })
}

/// Whether the kernel refuses idmapped mounts of a directory.
pub fn lacks_idmap(dir: &Path, users: &Users) -> bool {
    first_range(users).and_then(|ids| supports_idmap(dir, ids)) == Some(false)
}

fn first_range(users: &Users) -> Option<IdRange> {
    (users.ranges > 0).then(|| IdRange { first: users.first(0), count: Users::RANGE })
}

fn try_mount(work_dir: &Path, ids: Option<IdRange>, method: ImageMounts) -> io::Result<()> {
    let (images, launches) = (Scratch::new(work_dir, "images")?, Scratch::new(work_dir, "layers")?);
    let layers = vec![images.0.join("layer")];
    fs::create_dir(&layers[0])?;
    fs::write(layers[0].join("file"), "image")?;
    let roots = Roots::new(&images.0, &launches.0)?;
    let owners = match ids.filter(|_| method == ImageMounts::Chown) {
        Some(ids) => roots.make_owners(layers.clone(), ids, &launches.0.join("owners"), &|| false)?,
        None => Owners::Idmapped,
    };
    let upper = Some(RootUpper::own(launches.0.clone()));
    let root = roots.make(RootSpec { layers, upper, ids, owners, ..RootSpec::default() })?;
    let mut file = fs::File::from(beneath::open(&root, "file", OFlags::RDWR)?);
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    file.write_all(b"task")?;
    if text != "image" || file.metadata()?.uid() != ids.map_or(0, |ids| ids.first) {
        return Err(io::Error::other("its file has the wrong content or owner"));
    }
    Ok(())
}

/// A directory of one attempt.
struct Scratch(PathBuf);

impl Scratch {
    /// In that part of the work directory if it exists, because it may be a disk of its own.
    fn new(work_dir: &Path, part: &str) -> io::Result<Self> {
        let parent = fs::canonicalize(work_dir.join(part)).or_else(|_| fs::canonicalize(work_dir))?;
        let is_abandoned = |entry: &fs::DirEntry| {
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            entry.file_name().to_string_lossy().starts_with(PREFIX) && age() > Some(ABANDONED)
        };
        fs::read_dir(&parent)?.flatten().filter(is_abandoned).for_each(|entry| drop(Self(entry.path())));
        let dir =
            parent.join(format!("{PREFIX}{:016x}", getrandom::u64().expect("the kernel has random numbers")));
        fs::DirBuilder::new().mode(0o700).create(&dir)?;
        Ok(Self(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

//! Creates the mount points of mounts that lie inside a task's own volumes. Host directories are never changed.

use std::os::fd::OwnedFd;
use std::path::Path;

use proffer_launcher::{RootMount, RootSource, beneath};
use rustix::fs::{FileType, OFlags, fstat};
use rustix::io::Errno;

use super::grafts::path_error;
use super::volumes::Own;
use crate::{Error, Volume, VolumeFiles};

/// `mounts` are sorted by target.
pub(super) fn provide(mounts: &[RootMount], volumes: &[Volume], own: &Own<'_>) -> Result<(), Error> {
    for (index, inner) in mounts.iter().enumerate() {
        let Some(outer) = mounts[..index].iter().rfind(|it| inner.target.starts_with(&it.target)) else {
            continue;
        };
        let volume =
            volumes.iter().find(|it| Path::new(&it.path) == outer.target && outer.target != inner.target);
        let (Some(volume), Ok(below)) = (volume, inner.target.strip_prefix(&outer.target)) else { continue };
        let failed = path_error("container.volumes", &inner.target.to_string_lossy());
        let is_directory = is_directory(&inner.source).map_err(&failed)?;
        match (&volume.files, &outer.source) {
            (VolumeFiles::Sandbox(source), _) if !volume.writable => {
                own.sandbox.provide(&source.join(below), is_directory).map_err(failed)?;
            }
            (VolumeFiles::Persistent { .. }, RootSource::Path(dir))
                if own.options.contains_key(&volume.path) =>
            {
                in_volume(dir, below, is_directory).map_err(failed)?;
            }

            _ => {}
        }
    }
    Ok(())
}

fn is_directory(source: &RootSource) -> Result<bool, Errno> {
    Ok(match source {
        RootSource::Memory { .. } | RootSource::Tmpfs { .. } => true,
        RootSource::File(_) => false,
        RootSource::Path(fd) | RootSource::Shared(fd) | RootSource::Mount(fd) => {
            FileType::from_raw_mode(fstat(fd)?.st_mode) == FileType::Directory
        }
    })
}

fn in_volume(volume: &OwnedFd, path: &Path, is_directory: bool) -> Result<(), Errno> {
    let Some((parent, name)) = path.parent().zip(path.file_name()).filter(|_| !is_directory) else {
        return beneath::directory(volume, path, 0o755).map(drop);
    };
    match beneath::open(beneath::directory(volume, parent, 0o755)?, name, OFlags::CREATE | OFlags::EXCL) {
        Ok(file) => beneath::set_owner_and_mode(file, (0, 0), 0o644),
        Err(Errno::EXIST) => Ok(()),
        Err(errno) => Err(errno),
    }
}

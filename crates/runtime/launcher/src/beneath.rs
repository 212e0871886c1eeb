//! Paths in a directory that running tasks can change. No symbolic link is followed, and only descriptors are modified.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Gid, Mode, OFlags, ResolveFlags, Uid, fchmod, fchown, fstat, mkdirat};
use rustix::io::Errno;

/// Opens `path`, or `dir` itself if it is empty.
pub fn open(dir: impl AsFd, path: impl AsRef<Path>, flags: OFlags) -> Result<OwnedFd, Errno> {
    let path = Some(path.as_ref()).filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    crate::open_confined(dir, path, flags, ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS)
}

/// Opens a directory. Missing ones on the way are created with `mode`, and with the owner of their parent.
pub fn directory(dir: impl AsFd, path: impl AsRef<Path>, mode: u32) -> Result<OwnedFd, Errno> {
    let mut parent = open(dir, "", OFlags::DIRECTORY)?;
    for name in path.as_ref() {
        parent = match mkdirat(&parent, name, Mode::RWXU) {
            Ok(()) => {
                let (made, above) = (open(&parent, name, OFlags::DIRECTORY)?, fstat(&parent)?);
                set_owner_and_mode(&made, (above.st_uid, above.st_gid), mode)?;
                made
            }
            Err(Errno::EXIST) => open(&parent, name, OFlags::DIRECTORY)?,
            Err(errno) => return Err(errno),
        };
    }
    Ok(parent)
}

/// The owner comes first, because changing it clears the set-user-ID bit.
pub fn set_owner_and_mode(file: impl AsFd, (uid, gid): (u32, u32), mode: u32) -> Result<(), Errno> {
    fchown(&file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
    fchmod(&file, Mode::from_raw_mode(mode & 0o7777))
}

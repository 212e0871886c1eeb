//! Extended attributes: which of a layer's are kept, and overlayfs' own.

use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fsetxattr};
use rustix::io::Errno;

/// Says to overlayfs that nothing of lower layers shows through a directory.
pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";
/// The kernel's limit for one value.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// Names and values.
pub(crate) type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

/// Whether an attribute belongs to the image's programs, and not to the machine or to overlayfs.
fn is_kept(name: &[u8]) -> bool {
    let user = name.starts_with(b"user.") && !name.starts_with(b"user.overlay.");
    (user || name == b"security.capability") && !name.contains(&0)
}

/// Sets those of an entry's attributes that are kept.
pub(super) fn set(file: BorrowedFd<'_>, attributes: &[(Vec<u8>, Vec<u8>)]) -> Result<(), Errno> {
    for (name, value) in attributes.iter().filter(|(name, _)| is_kept(name)) {
        match fsetxattr(file, name.as_slice(), value, XattrFlags::empty()) {
            // A file system without them has nothing to say; Docker goes on as well.
            Ok(()) | Err(Errno::OPNOTSUPP) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

pub(super) fn set_opaque(directory: BorrowedFd<'_>) -> Result<(), Errno> {
    fsetxattr(directory, OPAQUE, b"y", XattrFlags::empty())
}

/// Reads the attributes of an unpacked file that are kept, sorted.
pub(crate) fn attributes(file: impl AsFd) -> Result<Attributes, Errno> {
    let mut names = vec![0; VALUE_BYTES_MAX];
    let length = match flistxattr(&file, &mut names) {
        Err(Errno::OPNOTSUPP) => 0,
        length => length?,
    };
    let names = names[..length].split(|byte| *byte == 0).filter(|name| is_kept(name));
    let mut found = Vec::new();
    for name in names {
        let mut value = vec![0; VALUE_BYTES_MAX];
        let length = fgetxattr(&file, name, &mut value)?;
        value.truncate(length);
        found.push((name.to_vec(), value));
    }
    found.sort();
    Ok(found)
}

//! The template for containers that have a root of their own: its mounts without the host's files.

use std::ffi::CStr;
use std::fs;

use crate::error::{Error, Step};
use crate::spawn::errno_of;
use crate::sys;

/// A directory that is here and in the container's root, where what is mounted here is moved.
pub(crate) struct Place {
    pub(crate) path: &'static CStr,
    /// The same below a root.
    pub(crate) below: &'static CStr,
}

/// What every root must have. /mnt itself is the image's own.
pub(crate) const PLACES: [Place; 4] = [
    Place { path: c"/proc", below: c"proc" },
    Place { path: c"/sys", below: c"sys" },
    Place { path: c"/dev", below: c"dev" },
    Place { path: c"/mnt/proffer", below: c"mnt/proffer" },
];
/// A root may have its own.
pub(crate) const TMP: Place = Place { path: c"/tmp", below: c"tmp" };

/// Makes another mount namespace, in which the template's mounts lie in an empty root, and enters it.
pub(crate) fn leave_host_files() -> Result<(), Error> {
    // SAFETY: integers only.
    sys::check_int(unsafe { libc::unshare(libc::CLONE_NEWNS) })
        .map_err(|errno| Error::new(Step::TemplateUnshare, errno))?;
    let at = |place: &'static str| move |errno| Error::at(Step::TemplateMount, place, errno);
    let quiet = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    let tmpfs = Some(c"tmpfs");
    sys::mount(tmpfs, c"/tmp", tmpfs, quiet, Some(c"mode=0755,size=64k")).map_err(at("/tmp"))?;
    for place in ["proc", "sys", "dev", "mnt/proffer", "tmp", "run"] {
        fs::create_dir_all(format!("/tmp/{place}")).map_err(|error| at(place)(errno_of(&error)))?;
    }
    sys::mount(None, c"/tmp", None, libc::MS_REMOUNT | libc::MS_RDONLY | quiet, None).map_err(at("/tmp"))?;
    let move_to = |from, to| sys::mount(Some(from), to, None, libc::MS_MOVE, None);
    move_to(c"/sys", c"/tmp/sys").map_err(at("/sys"))?;
    move_to(c"/dev", c"/tmp/dev").map_err(at("/dev"))?;
    move_to(c"/run", c"/tmp/run").map_err(at("/run"))?;
    sys::mount(Some(c"/mnt/proffer"), c"/tmp/mnt/proffer", None, libc::MS_BIND, None).map_err(at("/mnt"))?;
    sys::pivot_into(c"/tmp").map_err(|errno| Error::new(Step::TemplatePivot, errno))
}

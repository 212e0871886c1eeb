//! Limits by project quotas, which ext4, xfs and others have.
//!
//! Each file belongs to a project, a number. What is made in a directory that passes its project on belongs to the same,
//! and nothing can be renamed or linked into such a directory from another project.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use crate::quota::limiter::Limiter;
use crate::quota::{Error, open, room, sys};

pub(crate) struct Projects(OwnedFd);

impl Projects {
    /// `work` is any directory of the disk.
    pub(crate) fn new(work: OwnedFd) -> Self {
        Self(work)
    }
}

impl Limiter for Projects {
    fn is_free(&self, number: u32) -> Result<bool, Error> {
        let project =
            sys::project(self.0.as_fd(), number).map_err(Error::kernel("read the quota of a project"))?;
        Ok(project == sys::Project::default())
    }

    fn add(&self, number: u32, dirs: &[&Path]) -> Result<(), Error> {
        dirs.iter().try_for_each(|dir| enter(number, dir))
    }

    fn limit(&self, number: u32, bytes: u64) -> Result<(), Error> {
        // 0 would be no limit.
        let (bytes, files) = (bytes.max(1), room::files(self.0.as_fd(), bytes)?);
        sys::limit_project(self.0.as_fd(), number, bytes, files).map_err(Error::kernel("limit a project"))
    }

    fn usage(&self, number: u32) -> Result<u64, Error> {
        let project =
            sys::project(self.0.as_fd(), number).map_err(Error::kernel("read the quota of a project"))?;
        Ok(project.bytes)
    }

    fn end(&self, number: u32) -> Result<bool, Error> {
        let project =
            sys::project(self.0.as_fd(), number).map_err(Error::kernel("read the quota of a project"))?;
        if project.bytes > 0 || project.files > 0 {
            return Ok(false);
        }
        sys::limit_project(self.0.as_fd(), number, 0, 0)
            .map_err(Error::kernel("remove the limit of a project"))?;
        Ok(true)
    }
}

/// Puts an empty directory into a project.
fn enter(number: u32, path: &Path) -> Result<(), Error> {
    let dir = open(path)?;
    if sys::project_of(dir.as_fd()).map_err(Error::path("read the project of", path))? == (number, true) {
        return Ok(());
    }
    let mut entries = std::fs::read_dir(path).map_err(Error::path("read directory", path))?;
    if entries.next().is_some() {
        return Err(Error::NotEmpty(path.to_owned()));
    }
    sys::enter_project(dir.as_fd(), number).map_err(Error::path("change the project of", path))
}

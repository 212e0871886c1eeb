//! Further settings of a container.

use proffer_types::record::{MountOptions, RunOptions};

use crate::common::v1 as pb;
use crate::malformed::{Path, Problems};

pub(super) fn run_options(
    given: Option<pb::RunOptions>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<RunOptions> {
    let pb::RunOptions { read_only_root, mounts, extra_hosts, sysctls, architecture, tolerated_failures } =
        given.unwrap_or_default();
    let mount = |pb::MountOptions { subpath, copy_from_image, mode, uid, gid, noexec }| MountOptions {
        subpath,
        copy_from_image,
        mode,
        uid,
        gid,
        noexec,
    };
    let options = RunOptions {
        read_only_root,
        mounts: mounts.into_iter().map(|(path, given)| (path, mount(given))).collect(),
        extra_hosts: extra_hosts.into_iter().map(|host| (host.name, host.address)).collect(),
        sysctls,
        architecture,
        tolerated_failures,
    };
    match options.check() {
        Ok(()) => Some(options),
        Err(why) => problems.invalid(at.field("run_options"), why),
    }
}

//! Further settings of a container.

use proffer_types::record::{MountOptions, RunOptions};

use crate::common::v1 as pb;

pub(super) fn run_options(options: &RunOptions) -> Option<pb::RunOptions> {
    let RunOptions { read_only_root, mounts, extra_hosts, sysctls, architecture, tolerated_failures } =
        (*options != RunOptions::default()).then(|| options.clone())?;
    let mount = |MountOptions { subpath, copy_from_image, mode, uid, gid, noexec }| pb::MountOptions {
        subpath,
        copy_from_image,
        mode,
        uid,
        gid,
        noexec,
    };
    Some(pb::RunOptions {
        read_only_root,
        mounts: mounts.into_iter().map(|(path, own)| (path, mount(own))).collect(),
        extra_hosts: extra_hosts.into_iter().map(|(name, address)| pb::ExtraHost { name, address }).collect(),
        sysctls,
        architecture,
        tolerated_failures,
    })
}

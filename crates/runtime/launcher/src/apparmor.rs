//! Keeps the host's AppArmor profiles off the programs of images.
//!
//! When an unconfined process executes a file, AppArmor attaches the profile for that path, also within another root. It
//! searches only the process's own policy namespace, so these containers enter an empty one. Unlike a permissive profile,
//! that needs no parser, and does not depend on the kernel's policy version.

use std::ffi::{CStr, OsStr};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use crate::request::{Isolation, Request};

const NAMESPACE: &str = "/sys/kernel/security/apparmor/policy/namespaces/proffer";
const LABEL: &CStr = c"/proc/self/attr/apparmor/current";

/// Creates the namespace, and returns whether it exists. If this process has a profile, its containers keep that.
pub(crate) fn prepare() -> bool {
    fs::read(OsStr::from_bytes(LABEL.to_bytes())).is_ok_and(|label| label == b"unconfined\n")
        && (fs::create_dir(NAMESPACE).is_ok() || Path::new(NAMESPACE).is_dir())
}

/// Privileged containers stay outside, as in Docker: the profiles that they load would attach to all others.
pub(crate) fn applies_to(request: &Request<'_>) -> bool {
    matches!(request.isolation, Isolation::Linux(template) if template.has_apparmor)
        && request.root.is_some()
        && !request.privileges.unconfined
}

/// Needs the host's /proc and its root user, and does not allocate. A failure only leaves the host's profiles in force.
pub(crate) fn enter() {
    if let Ok(label) = rustix::fs::open(LABEL, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty()) {
        let _ = rustix::io::write(label, b"changeprofile :proffer:unconfined");
    }
}

//! Kernel parameters of a container's network.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::{fs, thread};

use nix::sched::{CloneFlags, setns};

use crate::Error;

/// `/proc/sys/net` shows the namespace of the calling thread, so a thread of its own enters `network`.
pub(super) fn apply(network: &OwnedFd, sysctls: &BTreeMap<String, String>) -> Result<(), Error> {
    if sysctls.is_empty() {
        return Ok(());
    }
    let failed = |source| Error::System { operation: "enter the container's network", source };
    let write = || {
        setns(network, CloneFlags::CLONE_NEWNET).map_err(|errno| failed(errno.into()))?;
        sysctls.iter().try_for_each(|(name, value)| {
            fs::write(format!("/proc/sys/{}", name.replace('.', "/")), value).map_err(|error| {
                Error::Refused {
                    field: "run_options.sysctls".into(),
                    why: format!("{name}={value}: {error}"),
                }
            })
        })
    };
    thread::scope(|scope| {
        thread::Builder::new()
            .spawn_scoped(scope, write)
            .map_err(failed)?
            .join()
            .expect("writing does not panic")
    })
}

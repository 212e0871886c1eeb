//! Runs executors that were written for Mesos.
//!
//! The container of such an executor starts this binary as a *relay*. The relay starts the executor as its child and serves
//! Mesos's executor API to it on a loopback port. To the agent it is an ordinary executor, so it outlives the agent.

mod details;
mod endpoints;
mod peer;
mod process;
mod relay;
mod serve;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use proffer_containerizer::{ContainerSpec, Isolation, Volume, VolumeFiles};
use proffer_types::container::SANDBOX_DIR;
use proffer_types::record::LaunchOrder;

use crate::core::{Core, is_mesos_executor};
pub use process::relay_process;

const ARGUMENT: &str = "--relay-mesos-executor";
/// Where a container has the relay's files, in its sandbox.
const DIR: &str = ".mesos-relay";
const PROGRAM: &str = "proffer-agent";
const LOADER: &str = "ld.so";

/// Puts the relay in front of the command of a Mesos executor. Other containers stay as they are.
pub(crate) fn with_relay(core: &Core, order: &LaunchOrder, mut spec: ContainerSpec) -> ContainerSpec {
    if !is_mesos_executor(order) {
        return spec;
    }
    let dir = format!("{SANDBOX_DIR}/{DIR}");
    let mut argv = Vec::new();
    if core.info().isolation == Isolation::Linux.name() {
        let mut files = vec![(PROGRAM.to_owned(), installed_program())];
        // An image may have another C library, or none.
        if spec.image.is_some() && !LIBRARIES.is_empty() {
            files.extend(LIBRARIES.iter().cloned());
            argv.extend([format!("{dir}/{LOADER}"), "--library-path".into(), dir.clone()]);
        }
        spec.mounted.volumes.extend(files.into_iter().map(|(name, path)| Volume {
            path: format!("{DIR}/{name}"),
            files: VolumeFiles::Trusted(path),
            writable: false,
        }));
        argv.push(format!("{dir}/{PROGRAM}"));
    } else {
        argv.push(installed_program().to_string_lossy().into_owned());
    }
    argv.extend([ARGUMENT.into(), core.registration_ms().to_string(), peer::user_namespace()]);
    spec.argv.splice(..0, argv);
    // The relay reaps no orphans.
    spec.container.no_init = false;
    spec
}

/// The path of this binary, or of the one that an upgrade has put in its place.
fn installed_program() -> PathBuf {
    let path = std::env::current_exe().unwrap_or_default();
    path.to_str().and_then(|text| text.strip_suffix(" (deleted)")).map_or_else(|| path.clone(), PathBuf::from)
}

/// The dynamic loader and the shared libraries of this binary, each with the name under which it is looked up.
static LIBRARIES: LazyLock<Vec<(String, PathBuf)>> = LazyLock::new(|| {
    // As ldd(1) does. A static binary prints its version instead.
    let listed = Command::new("/proc/self/exe").arg("--version").env("LD_TRACE_LOADED_OBJECTS", "1").output();
    let listed =
        listed.inspect_err(|error| tracing::warn!(%error, "cannot list the agent's shared libraries"));
    listed.map(|listed| libraries(&String::from_utf8_lossy(&listed.stdout))).unwrap_or_default()
});

fn libraries(listing: &str) -> Vec<(String, PathBuf)> {
    let library = |line: &str| {
        let (line, _address) = line.trim().rsplit_once(" (0x")?;
        let (name, path) = line.split_once(" => ").unwrap_or((line, line));
        let name = match name.rsplit_once('/') {
            None => name,
            Some((_, file)) if file.starts_with("ld") => LOADER,
            // It was preloaded.
            Some(_) => return None,
        };
        Path::new(path).is_absolute().then(|| (name.to_owned(), path.into()))
    };
    listing.lines().filter_map(library).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_named_as_the_loader_looks_them_up() {
        let listing = "\tlinux-vdso.so.1 (0x00007f01)\n\t/opt/hook.so (0x00007f02)\n\
                       \tlibc.so.6 => /lib64/libc.so.6 (0x00007f03)\n\t/lib64/ld-linux-x86-64.so.2 (0x00007f04)\n";
        let expected = [("libc.so.6", "/lib64/libc.so.6"), (LOADER, "/lib64/ld-linux-x86-64.so.2")];
        assert_eq!(libraries(listing), expected.map(|(name, path)| (name.to_owned(), path.into())));
        assert_eq!(libraries("proffer-agent 0.3.0\n"), []);
    }
}

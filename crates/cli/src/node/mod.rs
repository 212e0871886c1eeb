//! This machine as a node of a cluster: its addresses, settings and daemons.

pub(crate) mod address;
pub(crate) mod allow;
pub(crate) mod checks;
pub(crate) mod http;
pub(crate) mod install;
pub(crate) mod linux;
pub(crate) mod pool;
pub(crate) mod root;
pub(crate) mod service;
pub(crate) mod services;
pub(crate) mod settings;
pub(crate) mod staged;
pub(crate) mod stop;

use std::fmt::Display;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::Path;
use std::time::Duration;

use proffer_client::admin;
use proffer_support::used_dirs::Missing;
use proffer_types::ErrorReason;

use crate::args::access::Places;
use crate::fail::{Code, Failure};
use crate::render::{Out, tell};

/// A step that takes longer than this is announced.
const PROGRESS_AFTER: Duration = Duration::from_secs(2);

/// Runs a step, and says what it is if it takes a while.
pub(crate) async fn with_progress<T>(out: &Out, what: &str, step: impl Future<Output = T>) -> T {
    let mut step = std::pin::pin!(step);
    if let Ok(result) = tokio::time::timeout(PROGRESS_AFTER, &mut step).await {
        return result;
    }
    if !out.is_quiet() {
        tell!("{what} …");
    }
    step.await
}

/// Whether the masters refused a call because this machine's key was revoked.
pub(crate) fn is_revoked(error: &admin::Error) -> bool {
    error.refused().is_some_and(|refused| match ErrorReason::from_name(&refused.reason) {
        Some(ErrorReason::NodeRevoked) => true,
        // A member that missed a CA rotation gets the same reason, and other advice.
        Some(ErrorReason::KeyRevoked) => {
            ["was revoked", "proffer reset"].iter().any(|words| refused.message.contains(words))
        }
        _ => false,
    })
}

/// `cannot OPERATION PATH: WHY`
pub(crate) fn failed(operation: &str, path: &Path, why: &dyn Display) -> Failure {
    Failure::new(Code::Failed, format!("cannot {operation} {}: {why}", path.display()))
}

/// A daemon's directory is empty, although it was not.
pub(crate) fn missing_data(Missing { cause, remedy }: Missing) -> Failure {
    Failure::new(Code::Conflict, cause).next(remedy)
}

/// Refuses what only root can do. Whoever names other directories knows whose they are.
pub(crate) fn needs_root(places: &Places, verb: &str) -> Result<(), Failure> {
    if nix::unistd::geteuid().is_root() || places.config_dir != Path::new(Places::CONFIG_DIR) {
        return Ok(());
    }
    let what = format!("`proffer {verb}` changes this machine's settings and services: it needs root");
    Err(Failure::new(Code::Denied, what).next(format!("run it again as `sudo proffer {verb} …`")))
}

/// A port on all addresses, of the family of `like` at least.
pub(crate) fn everywhere(like: IpAddr, port: u16) -> SocketAddr {
    let any: IpAddr =
        if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    SocketAddr::new(any, port)
}

/// Makes the directory of a master's keys where the packages have made that of its data: the master is not root, and could
/// not make one beside it.
pub(crate) fn make_keys_dir(data_dir: &Path, keys_dir: &Path) -> Result<(), Failure> {
    if !data_dir.is_dir() || keys_dir.exists() {
        return Ok(());
    }
    let made = fs::DirBuilder::new().mode(0o700).create(keys_dir);
    made.map_err(|error| failed("create", keys_dir, &error))?;
    give_to_owner_of(data_dir, keys_dir)
}

/// Gives a master's keys to the user that the master runs as: the owner of its data.
pub(crate) fn give_to_owner_of(data_dir: &Path, keys_dir: &Path) -> Result<(), Failure> {
    let Ok(owner) = fs::metadata(data_dir) else { return Ok(()) };
    let entries = fs::read_dir(keys_dir).map_err(|error| failed("read", keys_dir, &error))?;
    let files = entries.flatten().map(|entry| entry.path());
    files.chain([keys_dir.to_owned()]).try_for_each(|path| {
        chown(&path, Some(owner.uid()), Some(owner.gid()))
            .map_err(|error| failed("change the owner of", &path, &error))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_belong_to_whom_the_data_does() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, keys) = (dir.path().join("master"), dir.path().join("master-keys"));
        make_keys_dir(&data, &keys).expect("nothing to do");
        assert!(!keys.exists(), "the master makes both itself");
        fs::create_dir(&data).expect("made");
        let owner = if nix::unistd::geteuid().is_root() { 65_534 } else { nix::unistd::geteuid().as_raw() };
        chown(&data, Some(owner), None).expect("ours");
        make_keys_dir(&data, &keys).expect("made");
        let made = fs::metadata(&keys).expect("there");
        assert_eq!((made.uid(), made.mode() & 0o777), (owner, 0o700));
    }
}

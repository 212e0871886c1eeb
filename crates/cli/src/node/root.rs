//! Root on a master's machine: it has the master's own key, and needs no token.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use proffer_client::credentials::{Credentials, TOKEN_VARIABLE};
use proffer_identity::keyring::{self, Keyring};

use super::settings::Master;
use crate::fail::{Code, Failure};
use crate::render::tell;

/// What `proffer` uses if nobody says otherwise.
#[derive(Clone, Debug)]
pub(crate) struct Root {
    pub(crate) master: SocketAddr,
    pub(crate) credentials: Credentials,
}

/// The key of this machine's master, if it may be read and no token is set. `asked` are the masters that were named: with
/// another cluster's, a key of this one is of no use.
pub(crate) fn find(config_dir: &Path, asked: Option<&[String]>) -> Option<Root> {
    if std::env::var_os(TOKEN_VARIABLE).is_some_and(|token| !token.is_empty()) {
        return None;
    }
    let master = Master::read(config_dir).ok()??;
    let is_own = |address: &String| *address == master.advertise || *address == master.local.to_string();
    if asked.is_some_and(|asked| !asked.iter().any(is_own)) {
        return None;
    }
    let keyring = match Keyring::open(&master.keys_dir) {
        Ok(keyring) => keyring?,
        // Whoever may not read them is not root here.
        Err(keyring::Error::Io { .. }) => return None,
        Err(error) => {
            tell!("proffer: the keys of this machine's master are not used: {error}");
            return None;
        }
    };
    match credentials(&keyring) {
        Ok(credentials) => Some(Root { master: master.local, credentials }),
        Err(failure) => {
            tell!("{failure}");
            None
        }
    }
}

/// A master's credentials, as administrator of its cluster.
pub(crate) fn credentials(keyring: &Keyring) -> Result<Credentials, Failure> {
    let own = keyring.credentials(&[], SystemTime::now()).map_err(unusable)?;
    Ok(Credentials::node(keyring.trust(), &own))
}

/// The keys of this machine's master.
pub(crate) fn keyring(config_dir: &Path) -> Result<(Keyring, PathBuf), Failure> {
    let next = "run this as root on a master: sudo proffer …";
    let none = || Failure::new(Code::NotFound, "this machine has no secured master").next(next);
    let master = Master::read(config_dir)?.ok_or_else(none)?;
    match Keyring::open(&master.keys_dir) {
        Ok(keyring) => Ok((keyring.ok_or_else(none)?, master.keys_dir)),
        Err(keyring::Error::Io { path, why }) if why.kind() == std::io::ErrorKind::PermissionDenied => {
            Err(Failure::new(Code::Denied, format!("cannot read {}: {why}", path.display())).next(next))
        }
        Err(error) => Err(unusable(error)),
    }
}

/// Keys that are there and cannot be used.
pub(crate) fn unusable(error: keyring::Error) -> Failure {
    Failure::new(Code::Failed, format!("the keys of this machine's master cannot be used: {error}"))
}

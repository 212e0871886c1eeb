//! What `proffer-services` needs from the master on its machine: the masters' addresses, a token and an account.
//!
//! The token is derived from the cluster key and this master's key, and is valid while neither is replaced or revoked.
//! So it needs no care when a master is removed, keys are rotated, or the cluster is restored.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_identity::token::{Pin, Token};
use proffer_registry::Registry;
use proffer_types::access::{AccessOrder, NodeRole, Policy, Protection, SERVICES_ACCOUNT, Subtree};
use proffer_types::record::Grant;
use proffer_types::{CallerKind, Sight, level};
use tracing::{debug, warn};

use super::{Current, Party, Security, Stranger};
use crate::driver::Handle;

const TOKEN_FILE: &str = "token";
/// In the format of systemd's `EnvironmentFile=`.
pub(crate) const MASTERS_FILE: &str = "masters.env";
/// The name by which the daemon subscribes.
const FRAMEWORK: &str = "marathon";
/// The directory may be created, and the leader may change, without a change of access.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The party of a services daemon's token; `None` if it is not the token of a current master.
pub(super) fn identify(current: &Current, token: Option<&str>) -> Option<Result<Party, Stranger>> {
    let (tls, access) = (current.tls.as_ref()?, &current.known.access);
    let shown = Token::parse(token?).ok()?;
    let master = access.nodes().filter(|node| matches!(node.role, NodeRole::Master(_))).find(|node| {
        let expected = Token::of_services(&tls.cluster_key, node.key, shown.pin());
        !node.revoked && expected.id() == shown.id() && shown.has_secret(&expected.secret_hash())
    })?;
    Some(Party::services(access, master.key, tls.signer))
}

/// Tells the daemon where the masters are. Must precede this master's readiness, which its unit waits for.
pub(crate) fn write_masters(dir: &Path, masters: &[String]) {
    let text = format!("PROFFER_MASTERS={}\n", masters.join(","));
    if dir.is_dir()
        && let Err(error) = update(&dir.join(MASTERS_FILE), Some(&text))
    {
        warn!(%error, dir = %dir.display(), "cannot write the masters' addresses for proffer-services");
    }
}

/// Keeps the token in `dir` and the account up to date while that directory exists.
pub(crate) async fn keep(dir: PathBuf, security: Security, handle: Handle) {
    let mut changes = security.changes();
    let mut has_failed = false;
    loop {
        let (dir, token) = (dir.clone(), own_token(&security.current()));
        // This thread serves all requests, and must not wait for a disk.
        let write = move || dir.is_dir().then(|| update(&dir.join(TOKEN_FILE), token.as_deref()));
        if let Ok(Some(written)) = tokio::task::spawn_blocking(write).await {
            if let Some(error) = written.as_ref().err().filter(|_| !has_failed) {
                warn!(%error, "cannot write the token of proffer-services; retrying");
            }
            has_failed = written.is_err();
            provide_account(&security, &handle).await;
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(CHECK_PERIOD) => {}
        }
    }
}

/// `None` while this master has no keys, and the daemon must use plaintext.
fn own_token(current: &Current) -> Option<String> {
    let tls = current.tls.as_ref()?;
    let pin = Pin::of(tls.authorities.last()?)?;
    Some(Token::of_services(&tls.cluster_key, tls.key, pin).text() + "\n")
}

async fn provide_account(security: &Security, handle: &Handle) {
    let leads = handle.leader().borrow().is_self;
    if !leads || security.current().known.access.protection() == Protection::Off {
        return;
    }
    let Some(seen) = handle.registry(Sight::master()).await else { return };
    for order in seen.whole().map(missing).unwrap_or_default() {
        if let Err(error) = handle.change_access(Sight::master(), order).await {
            debug!(%error, "cannot set up the account of proffer-services yet");
            return;
        }
    }
}

/// The orders after which the account exists and owns the daemon's framework.
fn missing(registry: &Registry) -> Vec<AccessOrder> {
    if registry.level() < level::V0_3 {
        return Vec::new();
    }
    // The daemon checks each caller's own permissions, so it must have every role, user and permission that a caller can have.
    let grants = [
        Grant::new(Policy::Viewer, Subtree::All, Vec::new()),
        Grant::new(Policy::Framework, Subtree::All, vec![Grant::ANY_USER.to_owned()]),
    ];
    let account = registry.access().account(SERVICES_ACCOUNT);
    let lacks = |grant: &Grant| account.is_none_or(|account| !account.grants.contains(grant));
    let mut orders = Vec::new();
    if grants.iter().any(lacks) {
        // An administrator of one role may have created an account of this name. Its tokens must not gain all roles.
        let tokens = account.iter().flat_map(|account| &account.tokens);
        orders.extend(tokens.map(|token| AccessOrder::RevokeToken { token: token.id }));
        orders.extend(grants.map(|grant| AccessOrder::Grant { account: SERVICES_ACCOUNT.into(), grant }));
    }
    let framework = registry.name_owner(FRAMEWORK).and_then(|id| registry.framework(id));
    // It dates from before the cluster was secured.
    let unowned =
        framework.filter(|known| known.owner.kind == CallerKind::Anonymous && known.given_to.is_none());
    orders.extend(
        unowned.map(|known| AccessOrder::GiveFramework {
            framework: known.id,
            account: SERVICES_ACCOUNT.into(),
        }),
    );
    orders
}

/// Replaces a file atomically if its content differs, or removes it. The directory's group may read it.
fn update(path: &Path, content: Option<&str>) -> io::Result<()> {
    let remove = |path: &Path| match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    let Some(content) = content else { return remove(path) };
    if fs::read(path).is_ok_and(|old| old == content.as_bytes()) {
        return Ok(());
    }
    let new = path.with_extension("new");
    remove(&new)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(content.as_bytes())?;
    // Not through the mode above, which the unit's umask would narrow.
    file.set_permissions(Permissions::from_mode(0o640))?;
    fs::rename(&new, path)
}

//! The directories of a master that root restores or recovers, but which runs as another user.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::unistd::{User, geteuid};

use crate::config::Config;

/// The user of the systemd unit.
const USER: &str = "proffer";
/// The names of a master's own files, in its data directory and beside its keys.
const OWN: [&str; 7] =
    ["identity", "log", "snapshot", "lock", "required", "recovery-key-shown", "unused.json"];
/// The same for files that are numbered.
const OWN_PREFIXES: [&str; 3] = [crate::audit::FILE, "keyring.", super::BEFORE];

/// Directories that were created, the outermost first.
#[derive(Default)]
pub(super) struct Created(Vec<PathBuf>);

impl Created {
    /// Creates a private directory if it is missing. Parents that are created stay searchable, whatever the umask is.
    pub(super) fn create(&mut self, dir: &Path) -> anyhow::Result<()> {
        let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
        let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
        for path in missing.into_iter().rev() {
            let context = || format!("cannot create {}", path.display());
            fs::create_dir(path).with_context(context)?;
            self.0.push(path.to_owned());
            let mode = if path == dir { 0o700 } else { 0o755 };
            fs::set_permissions(path, Permissions::from_mode(mode)).with_context(context)?;
        }
        Ok(())
    }

    /// Removes them again. A directory stays if something else has appeared in it.
    pub(super) fn remove(self) {
        for dir in self.0.iter().rev() {
            let _ = fs::remove_dir(dir);
        }
    }
}

/// Hands the master's files to the user that it runs as: the owner of its directories, or else the user of the systemd unit.
/// Does nothing unless this process is root.
pub(super) fn hand_over(config: &Config) -> anyhow::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let dirs = [&config.data_dir, &config.keys_dir];
    let mut owners = dirs.iter().filter_map(|dir| fs::metadata(dir).ok()).map(|dir| (dir.uid(), dir.gid()));
    let of_unit = || User::from_name(USER).ok().flatten().map(|user| (user.uid.as_raw(), user.gid.as_raw()));
    let Some(owner) = owners.find(|(uid, _)| *uid != 0).or_else(of_unit) else { return Ok(()) };
    for dir in dirs.into_iter().filter(|dir| dir.is_dir()) {
        give_dir(dir, owner).with_context(|| {
            format!(
                "cannot change the owner of {0}: run `chown -R {1}:{2} {0}`",
                dir.display(),
                owner.0,
                owner.1
            )
        })?;
    }
    Ok(())
}

/// Gives files that root has created in a data directory to the directory's owner.
pub(super) fn keep_owner(dir: &Path) -> io::Result<()> {
    let owner = fs::metadata(dir)?;
    if geteuid().is_root() && owner.uid() != 0 { give_dir(dir, (owner.uid(), owner.gid())) } else { Ok(()) }
}

/// A mistyped --data-dir may name a shared directory: then only the master's own files change hands.
fn give_dir(dir: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    let mut is_shared = false;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if OWN.contains(&name.as_str()) || OWN_PREFIXES.iter().any(|own| name.starts_with(own)) {
            give_tree(&entry.path(), (uid, gid))?;
        } else {
            is_shared |= name != "lost+found";
        }
    }
    if is_shared { Ok(()) } else { chown(dir, Some(uid), Some(gid)) }
}

/// Follows no symbolic links.
fn give_tree(path: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give_tree(&entry?.path(), (uid, gid)))?;
    }
    // An append-only audit log cannot change its owner, not even to the same one.
    if found.uid() == uid { Ok(()) } else { lchown(path, Some(uid), Some(gid)) }
}

//! The `proffer-services` beside this machine's master.
//!
//! With systemd there is nothing to do, because the master's unit starts and stops it. Otherwise `init` and `join` start
//! it with the master. It has no lock of its own, so it inherits one, by which `reset` finds it.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use super::service::{command, is_systemd, spawn, systemctl};
use super::settings::Master;
use super::{failed, stop};
use crate::args::access::Places;
use crate::fail::Failure;
use crate::render::tell;

/// The files in its directory. The master writes the first two.
const FILES: [&str; 3] = ["token", "masters.env", "lock"];

/// Creates the directory into which the master writes the token. To be called before the master is started here.
pub(crate) fn prepare(master: &Master, places: &Places) -> Result<(), Failure> {
    if is_systemd(places) {
        return Ok(());
    }
    let dir = &master.services_dir;
    let parent = fs::create_dir_all(dir.parent().unwrap_or(dir));
    if dir.is_dir() {
        return Ok(());
    }
    parent
        .and_then(|()| fs::DirBuilder::new().mode(0o700).create(dir))
        .map_err(|error| failed("create", dir, &error))
}

/// Starts it, unless it runs. An operator who starts the master by other means starts this daemon too, and has no directory.
///
/// A failure is only reported: the master works without it, and the next `init` or `join` tries again.
pub(crate) fn start(master: &Master, places: &Places) {
    if is_systemd(places) || !master.services_dir.is_dir() {
        return;
    }
    if let Err(failure) = start_process(master, places) {
        tell!("{failure}\n  services are not available until proffer-services runs on a master");
    }
}

/// Restarts it if systemd runs it. Its unit may be masked.
pub(crate) fn restart_unit(places: &Places) {
    if is_systemd(places) {
        let _ = systemctl(&["try-restart"], "services");
    }
}

fn start_process(master: &Master, places: &Places) -> Result<(), Failure> {
    let path = master.services_dir.join("lock");
    let lock = File::options().create(true).append(true).read(true).open(&path);
    let lock = lock.map_err(|error| failed("open", &path, &error))?;
    if lock.try_lock().is_err() {
        return Ok(());
    }
    let settings = places.config_dir.join("services.toml");
    let mut command = command("services");
    command.arg("--config").arg(if settings.exists() { settings } else { "/dev/null".into() });
    command.arg("--masters").arg([&[master.local.to_string()], &master.peers[..]].concat().join(","));
    command.arg("--token-file").arg(master.services_dir.join("token")).stdin(lock);
    spawn(command, &places.log_dir.join("services.log")).map(drop)
}

/// Stops it, and deletes its token. The master must be stopped, or it would write the token again.
pub(crate) async fn reset(dir: &Path) -> Result<(), Failure> {
    stop::stop_process("proffer-services", dir).await?;
    for path in FILES.map(|name| dir.join(name)) {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed("remove", &path, &error)),
            _ => {}
        }
    }
    Ok(())
}

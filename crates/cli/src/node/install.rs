//! Installs proffer for systemd where no package has, as after `cargo install`.
//!
//! The programs are copied, because the master's sandbox hides home directories, and because root must not start what a
//! user can replace. Every file goes where the packages have it, so a later package overwrites it and is never shadowed.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::service::{has_systemd, is_systemd, systemctl, tool, unit};
use super::{failed, stop};
use crate::args::access::Places;
use crate::args::reset::Daemon;
use crate::cmd::dev::programs;
use crate::fail::{Code, Failure};
use crate::render::{Out, tell};

const BIN: &str = "/usr/bin";
const LIB: &str = "/usr/lib";
const PROGRAMS: [&str; 5] =
    ["proffer-executor", "proffer-services", "proffer-master", "proffer-agent", "proffer"];
const DAEMONS: [Daemon; 2] = [Daemon::Master, Daemon::Agent];
/// Ends each file, until a package overwrites it.
const MARK: &str = "# Installed without a package. `proffer admin install` replaces this file.\n";

macro_rules! deploy {
    ($name:literal) => {
        include_str!(concat!("../../../../deploy/", $name))
    };
}

/// Paths below [`LIB`], with their contents.
const SETUP: [(&str, &str); 3] = [
    ("sysusers.d/proffer.conf", deploy!("sysusers.conf")),
    ("tmpfiles.d/proffer.conf", deploy!("tmpfiles.conf")),
    ("systemd/system-generators/proffer-mounts", deploy!("proffer-mounts")),
];
/// These are written last, so an interrupted installation lacks one.
const UNITS: [(&str, &str); 4] = [
    ("systemd/system/proffer-tasks.service", deploy!("proffer-tasks.service")),
    ("systemd/system/proffer-services.service", deploy!("proffer-services.service")),
    ("systemd/system/proffer-master.service", deploy!("proffer-master.service")),
    ("systemd/system/proffer-agent.service", deploy!("proffer-agent.service")),
];

/// Whether a package or an administrator has installed units.
fn is_foreign() -> bool {
    let files = UNITS.iter().filter_map(|(path, _)| fs::read_to_string(Path::new(LIB).join(path)).ok());
    let mut files = files.peekable();
    match files.peek() {
        Some(_) => files.any(|text| !text.contains(MARK)),
        None => DAEMONS.into_iter().any(|daemon| unit(daemon).is_some()),
    }
}

/// Whether `init` and `join` install. They never upgrade a node that is in use.
pub(super) fn is_due(places: &Places) -> bool {
    let is_in_use = UNITS.iter().all(|(path, _)| Path::new(LIB).join(path).exists())
        && DAEMONS.iter().any(|daemon| daemon.settings(places).exists());
    is_systemd(places) && !is_in_use && !is_foreign()
}

/// The directory with the programs to install.
pub(super) fn source() -> Result<PathBuf, Failure> {
    programs::beside(PROGRAMS.into_iter())
}

/// Installs if that is due, for the daemon with the state directory `dir`.
pub(crate) fn ensure(places: &Places, dir: &Path, out: &Out) -> Result<(), Failure> {
    if !is_due(places) {
        return Ok(());
    }
    if stop::is_running(dir) {
        let what = format!("a daemon that systemd has not started uses {}", dir.display());
        return Err(Failure::new(Code::Conflict, what)
            .next("stop it, or name its settings with a --config-dir other than /etc/proffer"));
    }
    install()?;
    if !out.is_quiet() {
        tell!("installed the programs in {BIN}, with their systemd units and users");
    }
    Ok(())
}

/// `proffer admin install`
pub(crate) fn upgrade(out: &Out) -> Result<(), Failure> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::new(Code::Denied, "`proffer admin install` needs root").next("run it with sudo"));
    }
    if !has_systemd() {
        return Err(Failure::new(Code::Conflict, "systemd is not running").next(
            "nothing needs installing: `proffer init` and `proffer join` start the daemons themselves",
        ));
    }
    if is_foreign() {
        return Err(Failure::new(
            Code::Conflict,
            "proffer's units were installed from a package, a tarball or by hand",
        )
        .next("upgrade in the same way; nothing was changed"));
    }
    install()?;
    DAEMONS.iter().try_for_each(|daemon| systemctl(&["try-restart"], daemon.name()))?;
    let version = env!("CARGO_PKG_VERSION");
    let text = format!("installed proffer {version} in {BIN}, and restarted the daemons that were running");
    out.said(&serde_json::json!({ "installed": version }), &text)
}

fn install() -> Result<(), Failure> {
    let source = source()?;
    // All are copied before one is replaced, so that a full disk does not leave two versions.
    let mut copies = Vec::new();
    for name in PROGRAMS.iter().filter(|_| source != Path::new(BIN)) {
        let from = source.join(name);
        let file = fs::File::open(&from).map_err(|error| failed("read", &from, &error))?;
        copies.push(Replacement::write(Path::new(BIN).join(name), file, 0o755)?);
    }
    copies.into_iter().try_for_each(Replacement::commit)?;
    let write = |(path, text): (&str, &str)| {
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        Replacement::write(Path::new(LIB).join(path), format!("{text}\n{MARK}").as_bytes(), mode)?.commit()
    };
    SETUP.into_iter().try_for_each(write)?;
    tool("systemd-sysusers", &["proffer.conf"])?;
    tool("systemd-tmpfiles", &["--create", "proffer.conf"])?;
    UNITS.into_iter().try_for_each(write)?;
    tool("systemctl", &["daemon-reload"]).map(drop)
}

/// The next contents of a file. They have a fixed name, so a retry overwrites what an interruption has left.
struct Replacement {
    path: PathBuf,
    new: PathBuf,
}

impl Replacement {
    fn write(path: PathBuf, mut contents: impl Read, mode: u32) -> Result<Self, Failure> {
        let new = path.with_file_name(format!(".{}.new", path.file_name().unwrap_or_default().display()));
        let this = Self { path, new };
        let mut write = || {
            fs::create_dir_all(this.path.parent().expect("a file is in a directory"))?;
            let mut file =
                fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&this.new)?;
            io::copy(&mut contents, &mut file)?;
            file.set_permissions(fs::Permissions::from_mode(mode))?;
            file.sync_all()
        };
        write().map_err(|error| {
            failed("install", &this.path, &error).next("/usr must be writable and have room")
        })?;
        Ok(this)
    }

    fn commit(self) -> Result<(), Failure> {
        fs::rename(&self.new, &self.path).map_err(|error| failed("install", &self.path, &error))
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.new);
    }
}

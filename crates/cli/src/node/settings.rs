//! The settings files of this machine's daemons, as far as `init` and `join` write and read them.

use std::fs;
use std::io::{ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use proffer_identity::keyring::services_dir_of;
use proffer_support::used_dirs;
use toml::{Table, Value};

use super::failed;
use crate::fail::Failure;
use crate::parse;

/// The defaults of `proffer-master` and `proffer-agent`.
pub(crate) const MASTER_PORT: u16 = 5050;
pub(crate) const DATA_DIR: &str = "/var/lib/proffer/master";
pub(crate) const WORK_DIR: &str = "/var/lib/proffer/agent";
pub(crate) const RUNTIME_DIR: &str = "/run/proffer";
pub(super) const AGENT_LISTENS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5051);

/// A settings file.
#[derive(Debug)]
pub(crate) struct File {
    table: Table,
}

impl File {
    /// `None` if there is none.
    pub(crate) fn read(path: &Path) -> Result<Option<Self>, Failure> {
        let text = match fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("read", path, &error)),
        };
        let table = text.parse::<Table>().map_err(|error| failed("read", path, &error))?;
        // The daemons take both spellings.
        let table = table.into_iter().map(|(key, value)| (key.replace('_', "-"), value)).collect();
        Ok(Some(Self { table }))
    }

    /// Writes a file that is not there yet, whole or not at all.
    pub(crate) fn write(path: &Path, verb: &str, settings: &[(&str, Value)]) -> Result<(), Failure> {
        let dir = path.parent().expect("a file is in a directory");
        fs::create_dir_all(dir).map_err(|error| failed("create", dir, &error))?;
        let daemon = path.file_stem().unwrap_or_default().to_string_lossy();
        // The version tells the daemon that `used_dirs` has a record of every earlier start.
        let version = env!("CARGO_PKG_VERSION");
        let mut text = format!(
            "# Written by `proffer {verb}` {version}. `man proffer-{daemon}` explains all settings.\n"
        );
        for (key, value) in settings {
            text.push_str(&format!("{key} = {value}\n"));
        }
        let mut new = tempfile::NamedTempFile::new_in(dir).map_err(|error| failed("write", path, &error))?;
        new.write_all(text.as_bytes())
            .and_then(|()| new.as_file().set_permissions(fs::Permissions::from_mode(0o644)))
            .and_then(|()| new.as_file().sync_all())
            .map_err(|error| failed("write", path, &error))?;
        new.persist_noclobber(path).map_err(|error| failed("write", path, &error.error))?;
        Self::forget_dirs(path)
    }

    fn forget_dirs(path: &Path) -> Result<(), Failure> {
        used_dirs::forget(path).map_err(|error| failed("clear the used directories of", path, &error))
    }

    /// Where `reset` keeps the settings file `path`.
    pub(crate) fn retired(path: &Path) -> PathBuf {
        path.with_extension("toml.reset")
    }

    /// Renames a settings file, so that its daemon does not start. Returns the new name; `None` if there is no such file.
    pub(crate) fn retire(path: &Path) -> Result<Option<PathBuf>, Failure> {
        Self::forget_dirs(path)?;
        let to = Self::retired(path);
        match fs::rename(path, &to) {
            Ok(()) => Ok(Some(to)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("rename", path, &error)),
        }
    }

    /// Adds this file's settings to new ones, except those that these have and the `dropped` ones.
    pub(crate) fn carry_over<'a>(&'a self, settings: &mut Vec<(&'a str, Value)>, dropped: &[&str]) {
        for (key, value) in &self.table {
            if !dropped.contains(&key.as_str()) && settings.iter().all(|(known, _)| *known != key.as_str()) {
                settings.push((key.as_str(), value.clone()));
            }
        }
    }

    pub(crate) fn text(&self, key: &str) -> Option<String> {
        match self.table.get(key)? {
            Value::String(text) => Some(text.clone()),
            Value::Array(items) => Some(items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")),
            other => Some(other.to_string()),
        }
    }

    pub(crate) fn dir(&self, key: &str) -> Option<PathBuf> {
        self.text(key).map(PathBuf::from)
    }

    /// Where the daemon listens, as seen from this machine.
    pub(super) fn local(&self, default: SocketAddr) -> SocketAddr {
        let listen = self.text("listen").map(|text| {
            let text = text.trim().trim_start_matches("http://").trim_end_matches('/').to_owned();
            text.parse().ok().or_else(|| Some(SocketAddr::new(text.parse().ok()?, default.port())))
        });
        let mut listen = listen.flatten().unwrap_or(default);
        match listen.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => listen.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(ip) if ip.is_unspecified() => listen.set_ip(Ipv6Addr::LOCALHOST.into()),
            IpAddr::V4(_) | IpAddr::V6(_) => {}
        }
        listen
    }
}

/// This machine's master, by its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Master {
    pub(crate) id: u64,
    /// Where this machine reaches it.
    pub(crate) local: SocketAddr,
    /// Where others do.
    pub(crate) advertise: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) keys_dir: PathBuf,
    /// Where it writes the token of `proffer-services`.
    pub(crate) services_dir: PathBuf,
    /// The addresses of the masters that it was told of.
    pub(crate) peers: Vec<String>,
}

impl Master {
    /// `None` if this machine has no master.
    pub(crate) fn read(config_dir: &Path) -> Result<Option<Self>, Failure> {
        Ok(File::read(&config_dir.join("master.toml"))?.map(|file| Self::of(&file)))
    }

    fn of(file: &File) -> Self {
        let local = file.local(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), MASTER_PORT));
        let data_dir = file.dir("data-dir").unwrap_or_else(|| DATA_DIR.into());
        let peers = file.text("peers").unwrap_or_default();
        Self {
            id: file.text("id").and_then(|id| id.parse().ok()).unwrap_or(1),
            local,
            advertise: file.text("advertise").unwrap_or_else(|| local.to_string()),
            keys_dir: file.dir("keys-dir").unwrap_or_else(|| keys_beside(&data_dir)),
            services_dir: file.dir("services-dir").unwrap_or_else(|| services_dir_of(&data_dir)),
            peers: peers
                .split(',')
                .filter_map(|peer| Some(peer.split_once('=')?.1.trim().to_owned()))
                .collect(),
            data_dir,
        }
    }
}

/// Where a master's keys are unless its settings say otherwise: beside its data, so that a copy of the data has no keys.
pub(crate) fn keys_beside(data_dir: &Path) -> PathBuf {
    proffer_identity::keyring::dir_of(data_dir)
}

/// Whether a master's data directory has a log, which it gets when the master becomes a member.
pub(crate) fn has_state(data_dir: &Path) -> bool {
    data_dir.join("log").try_exists().unwrap_or(true)
}

/// This machine's agent, by its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Agent {
    /// Where it says how it is.
    pub(crate) local: SocketAddr,
    pub(crate) work_dir: PathBuf,
    pub(crate) runtime_dir: PathBuf,
    pub(crate) masters: Vec<String>,
}

impl Agent {
    /// `None` if this machine has no agent.
    pub(crate) fn read(config_dir: &Path) -> Result<Option<Self>, Failure> {
        Ok(File::read(&config_dir.join("agent.toml"))?.map(|file| Self {
            local: file.local(AGENT_LISTENS),
            work_dir: file.dir("work-dir").unwrap_or_else(|| WORK_DIR.into()),
            runtime_dir: file.dir("runtime-dir").unwrap_or_else(|| RUNTIME_DIR.into()),
            masters: file
                .text("masters")
                .and_then(|text| parse::masters(&text).ok())
                .map(|list| list.0)
                .unwrap_or_default(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(text: &str) -> Master {
        Master::of(&File { table: text.parse().expect("TOML") })
    }

    #[test]
    fn a_master_is_found_by_its_settings() {
        let default = master("");
        assert_eq!((default.id, default.local.to_string()), (1, "127.0.0.1:5050".into()));
        assert_eq!(default.keys_dir, Path::new("/var/lib/proffer/master-keys"));
        let other = master("id = 3\nlisten = \"0.0.0.0:6000\"\nadvertise = \"m3:6000\"\ndata-dir = \"/d\"\n");
        assert_eq!((other.id, other.local.to_string()), (3, "127.0.0.1:6000".into()));
        assert_eq!((other.advertise.as_str(), other.keys_dir), ("m3:6000", "/d-keys".into()));
        assert_eq!(master("listen = \"[::]:1\"").local.to_string(), "[::1]:1");
        assert_eq!(master("listen = \"10.0.0.1\"\nkeys-dir = \"/k\"").local.to_string(), "10.0.0.1:5050");
    }

    #[test]
    fn a_file_is_written_once_and_reads_back() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("etc/master.toml");
        assert!(File::read(&path).expect("no error").is_none());
        let settings =
            [("id", Value::from(2)), ("advertise", Value::from("a\"b")), ("secure", Value::from(true))];
        File::write(&path, "init", &settings).expect("written");
        let file = File::read(&path).expect("readable").expect("there");
        assert_eq!(
            ["id", "advertise", "secure", "listen"].map(|key| file.text(key)),
            [Some("2".into()), Some("a\"b".into()), Some("true".into()), None]
        );
        let before = fs::read_to_string(&path).expect("text");
        File::write(&path, "join", &[]).expect_err("it is the operator's now");
        assert_eq!(fs::read_to_string(&path).expect("text"), before);
        assert_eq!(
            fs::read_dir(path.parent().expect("etc")).expect("a directory").count(),
            1,
            "nothing is left over"
        );
    }
}

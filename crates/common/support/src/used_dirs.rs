//! Evidence that a daemon has used a directory, which tells a missing disk from a first start.
//!
//! The record is beside the configuration file, because every state directory may be on the disk that is missing. It is
//! written in place: a packaged master owns the file, but not its directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// An operator creates this file in an empty directory to confirm that its content is lost. It permits one start.
const START_AFRESH: &str = "start-afresh";
/// Releases before 0.6 kept no record. They began a configuration file like this, and then started its daemon.
const OLD_HEADERS: [&str; 2] = ["# Written by `proffer init`. ", "# Written by `proffer join`. "];

/// The directory with a daemon's identity.
#[derive(Debug)]
pub struct StateDir<'a> {
    config: &'a Path,
    dir: &'a Path,
    daemon: String,
    /// It counts as empty without any of these.
    contents: &'static [&'static str],
    /// What a deliberate new start needs besides.
    caveat: String,
}

/// A directory is empty, although its daemon has run before.
#[derive(Debug, thiserror::Error)]
#[error("{cause}: {remedy}")]
pub struct Missing {
    /// The directory and the evidence.
    pub cause: String,
    /// What the operator can do.
    pub remedy: String,
}

impl<'a> StateDir<'a> {
    /// The data directory of the master with this configuration file.
    pub fn of_master(config: &'a Path, dir: &'a Path, id: u64) -> Self {
        let caveat = format!(
            "replace this master (`proffer join … --replace {id}`), or restore a backup if no other one is left (`proffer \
             admin snapshot restore`). To give up its cluster instead,"
        );
        Self { config, dir, daemon: format!("master {id}"), contents: &["identity"], caveat }
    }

    /// The work directory of the agent with this configuration file. Deleting only `identity` is deliberate, as in a clone.
    pub fn of_agent(config: &'a Path, dir: &'a Path) -> Self {
        let caveat =
            "the node must become a new agent, and join a secured cluster again. To allow that,".into();
        Self { config, dir, daemon: "the agent".into(), contents: &["identity", "reserve", "keys"], caveat }
    }

    /// Checks that the daemon may start. `traces` are files elsewhere that only an earlier run can have created.
    ///
    /// # Errors
    /// The directory is empty, and there is evidence that it was not.
    pub fn check(&self, traces: impl IntoIterator<Item = PathBuf>) -> Result<(), Missing> {
        let consent = self.dir.join(START_AFRESH);
        if !self.is_empty() || consent.exists() {
            return Ok(());
        }
        let config = if self.config.is_file() { read(self.config) } else { String::new() };
        let is_old = OLD_HEADERS.iter().any(|header| config.starts_with(header));
        let recorded = self.is_recorded().then(|| record_of(self.config));
        let mut all = recorded.into_iter().chain(traces).chain(is_old.then(|| self.config.to_owned()));
        match all.find(|path| path.exists()) {
            Some(evidence) => Err(self.missing(&evidence, &format!("create the file {}", consent.display()))),
            None => Ok(()),
        }
    }

    /// Checks that a master with keys in `keys_dir` would not found another cluster.
    ///
    /// # Errors
    /// The directory is empty.
    pub fn check_with_keys(&self, keys_dir: &Path) -> Result<(), Missing> {
        match self.is_empty() {
            true => Err(self.missing(keys_dir, "delete its keys with `proffer reset --only master --force`")),
            false => Ok(()),
        }
    }

    /// Records that the directory has the daemon's identity. A read-only configuration must not prevent the start.
    pub fn record(&self) {
        let _ = fs::remove_file(self.dir.join(START_AFRESH));
        if !self.config.is_file() || self.is_recorded() {
            return;
        }
        let path = record_of(self.config);
        let append = || {
            let mut file = File::options().create(true).append(true).open(&path)?;
            file.write_all(format!("{}\n", self.line()).as_bytes())?;
            file.sync_all()
        };
        if let Err(error) = append() {
            tracing::warn!(
                %error,
                path = %path.display(),
                "cannot record the state directory, so a start without its disk may go unnoticed: make this file writable"
            );
        }
    }

    fn is_empty(&self) -> bool {
        self.contents.iter().all(|name| matches!(self.dir.join(name).try_exists(), Ok(false)))
    }

    fn line(&self) -> String {
        format!("{} has used {}", self.daemon, self.dir.components().collect::<PathBuf>().display())
    }

    fn is_recorded(&self) -> bool {
        read(&record_of(self.config)).lines().any(|line| line == self.line())
    }

    fn missing(&self, evidence: &Path, afresh: &str) -> Missing {
        let (dir, evidence, Self { daemon, caveat, .. }) = (self.dir.display(), evidence.display(), self);
        Missing {
            cause: format!("{dir} has no data, but {evidence} shows that {daemon} has run on this machine"),
            remedy: format!("mount its disk; nothing was changed. If the data is lost, {caveat} {afresh}"),
        }
    }
}

/// Clears the record that belongs to a configuration file.
///
/// # Errors
/// It cannot be written.
pub fn forget(config: &Path) -> io::Result<()> {
    match File::options().write(true).truncate(true).open(record_of(config)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        opened => opened?.sync_all(),
    }
}

fn record_of(config: &Path) -> PathBuf {
    config.with_extension("used")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

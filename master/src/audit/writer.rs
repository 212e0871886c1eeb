//! The file of the audit log. Lines that the disk does not take are kept, and written as soon as it does.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use proffer_records::{AuditLine, audit_hash};
use tracing::{error, info};

use super::{FILE, Message};

/// A file of this size is set aside, and a new one begins with its last hash.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Files that are kept, the current one among them: 1 GiB.
const FILES_MAX: usize = 16;
/// The most that is kept while the file cannot be written. Later entries become a gap.
const PENDING_BYTES_MAX: usize = 8 << 20;
/// With less free space than this, a change might be committed and its line not fit.
const FREE_BYTES_MIN: u64 = 64 << 10;
const RETRY_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Writer {
    dir: PathBuf,
    file: File,
    /// The size of the file.
    bytes: u64,
    /// What is not in the file yet; it may start in the middle of a line.
    pending: Vec<u8>,
    /// The hash of the last line.
    prev: String,
    /// The entry of the last line.
    seen: u64,
    /// The last entry for whose line there was no room in `pending`.
    dropped: Option<u64>,
    /// The last attempt to write has failed.
    is_failing: bool,
}

impl Writer {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        let mut text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        let whole = text.rfind('\n').map_or(0, |end| end + 1);
        if whole < text.len() {
            // The end of a line that a crash has cut off. Its entry is applied again.
            text.truncate(whole);
            OpenOptions::new().write(true).open(&path)?.set_len(whole as u64)?;
        }
        let prev = text.lines().last().map(audit_hash).unwrap_or_default();
        let seen = |line: &str| serde_json::from_str::<AuditLine>(line).ok().map(|line| line.index);
        let seen = text.lines().rev().filter_map(seen).find(|index| *index > 0).unwrap_or(0);
        let (file, bytes) = (append_to(dir)?, text.len() as u64);
        Ok(Self {
            dir: dir.to_owned(),
            file,
            bytes,
            pending: Vec::new(),
            prev,
            seen,
            dropped: None,
            is_failing: false,
        })
    }

    pub(super) fn run(mut self, waiting: &Receiver<Message>) {
        loop {
            let next = match self.is_failing {
                true => waiting.recv_timeout(RETRY_EVERY),
                false => waiting.recv().map_err(RecvTimeoutError::from),
            };
            match next {
                Ok(message) => self.take(message),
                Err(RecvTimeoutError::Timeout) => drop(self.store()),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn take(&mut self, message: Message) {
        match message {
            Message::Applied(lines) => {
                for line in lines {
                    if self.dropped.is_some() || self.pending.len() >= PENDING_BYTES_MAX {
                        self.dropped = Some(line.index);
                    } else if line.index > self.seen {
                        // After a start, entries that were seen before are applied again.
                        self.seen = line.index;
                        self.add(line);
                    }
                }
            }
            Message::Gap { index } => {
                self.add_gap(index, "some of these entries came as a snapshot: other masters have them");
            }
            // Anyone can cause these, so they must not take the room of changes.
            Message::Local(_) if self.pending.len() >= PENDING_BYTES_MAX / 2 => {}
            Message::Local(line) => self.add(line),
            Message::Flush(done) => {
                let _ = done.send(());
                return;
            }
            Message::Check(done) => {
                let result = self.store().and_then(|()| self.check_space());
                let _ =
                    done.send(result.map_err(|error| format!("{}: {error}", self.dir.join(FILE).display())));
                return;
            }
        }
        // A failure is logged, and retried.
        let _ = self.store();
    }

    fn add(&mut self, mut line: AuditLine) {
        line.prev.clone_from(&self.prev);
        let text = line.text();
        self.pending.extend(text.bytes().chain(*b"\n"));
        self.prev = audit_hash(&text);
    }

    fn add_gap(&mut self, index: u64, why: &str) {
        let object = format!("{}-{index}", self.seen + 1);
        self.seen = self.seen.max(index);
        self.add(AuditLine {
            index,
            action: "gap".into(),
            object,
            verdict: why.into(),
            ..AuditLine::default()
        });
    }

    /// Brings the file up to date.
    fn store(&mut self) -> io::Result<()> {
        let result = self.write_pending();
        let dir = self.dir.display();
        match (&result, self.is_failing) {
            (Err(error), false) => {
                error!(%error, %dir, "cannot write the audit log: access changes are refused")
            }
            (Ok(()), true) => info!(%dir, "the audit log is written again"),
            _ => {}
        }
        self.is_failing = result.is_err();
        result
    }

    fn write_pending(&mut self) -> io::Result<()> {
        // An open file goes on taking lines after it was deleted or replaced, or has lost its permissions.
        let (named, own) = (append_to(&self.dir)?, self.file.metadata()?);
        let found = named.metadata()?;
        if (found.dev(), found.ino()) != (own.dev(), own.ino()) {
            (self.file, self.bytes) = (named, found.len());
        }
        if self.pending.is_empty() && !self.is_failing {
            return Ok(());
        }
        while !self.pending.is_empty() {
            let written = match self.file.write(&self.pending) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                written => written?,
            };
            self.pending.drain(..written);
            self.bytes += written as u64;
            if let Some(index) = self.dropped.take_if(|_| self.pending.is_empty()) {
                self.add_gap(index, "this file could not be written: other masters have these entries");
            }
        }
        self.file.sync_data()?;
        if self.bytes >= FILE_BYTES_MAX { self.turn_over() } else { Ok(()) }
    }

    fn check_space(&self) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.file)?;
        let blocks = if rustix::process::geteuid().is_root() { disk.f_bfree } else { disk.f_bavail };
        // Some file systems report no size at all.
        match disk.f_blocks > 0 && blocks.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
            true => Err(rustix::io::Errno::NOSPC.into()),
            false => Ok(()),
        }
    }

    fn turn_over(&mut self) -> io::Result<()> {
        let old = |n: usize| self.dir.join(format!("{FILE}.{n}"));
        // Only up to the first free number: a retry must not push the older files further.
        let free = (1..FILES_MAX - 1).find(|n| !old(*n).exists()).unwrap_or(FILES_MAX - 1);
        for n in (1..free).rev() {
            fs::rename(old(n), old(n + 1))?;
        }
        fs::rename(self.dir.join(FILE), old(1))?;
        (self.file, self.bytes) = (append_to(&self.dir)?, 0);
        Ok(())
    }
}

fn append_to(dir: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(dir.join(FILE))
}

#[cfg(test)]
mod tests {
    use proffer_records::verify_audit;

    use super::*;

    fn applied(index: u64) -> Message {
        Message::Applied(vec![AuditLine { index, action: "task.kill".into(), ..AuditLine::default() }])
    }

    fn text(dir: &Path, name: &str) -> String {
        fs::read_to_string(dir.join(name)).expect("a log")
    }

    #[test]
    fn a_full_file_is_set_aside_and_the_chain_goes_on() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut writer = Writer::open(dir.path()).expect("open");
        writer.bytes = FILE_BYTES_MAX;
        writer.take(applied(1));
        writer.take(applied(2));
        let (old, new) = (text(dir.path(), "audit.jsonl.1"), text(dir.path(), FILE));
        assert_eq!((old.lines().count(), verify_audit([("both", &*(old.clone() + &new))])), (1, Ok(2)));
    }

    #[test]
    fn lines_wait_until_the_file_can_be_written_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, aside) = (dir.path().join(FILE), dir.path().join("aside"));
        let mut writer = Writer::open(dir.path()).expect("open");
        writer.take(applied(1));
        fs::rename(&path, &aside).expect("ours");
        fs::create_dir(&path).expect("ours");
        writer.take(applied(2));
        // More than there is room for.
        let large = AuditLine { index: 3, object: "x".repeat(PENDING_BYTES_MAX), ..AuditLine::default() };
        writer.take(Message::Applied(vec![large]));
        writer.take(applied(4));
        assert!(writer.store().is_err());
        fs::remove_dir(&path).expect("ours");
        fs::rename(&aside, &path).expect("ours");
        writer.store().expect("written");
        let log = text(dir.path(), FILE);
        assert_eq!(verify_audit([("log", &*log)]), Ok(4));
        assert!(log.lines().last().is_some_and(|line| line.contains("\"gap\"") && line.contains("4-4")));
    }
}

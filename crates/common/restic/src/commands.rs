//! restic's commands. Those that only read take no lock, so they work on a target that is read-only.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, Write};
use std::path::Path;
use std::process::ChildStdout;
use std::sync::atomic::Ordering;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::program::{Call, discard};
use crate::{Error, RECORDS_HOST, Record, Repository};

/// restic tries each key of a repository in turn, which takes half a second, and gives up after 20.
const KEYS_KEPT: usize = 3;
const IDS_AT_ONCE: usize = 5_000;

/// What a backup reads.
#[derive(Clone, Copy)]
pub enum Input<'a> {
    /// These entries of a directory. Files with the size and times of those in `parent` are not read.
    Files { dir: &'a Path, names: &'a [&'a str], parent: Option<&'a str>, ignore_inodes: bool },
    /// One file with this name.
    Stream { name: &'a str, from: &'a File },
}

/// A line of progress, or the result of a backup.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub snapshot_id: String,
    pub data_added_packed: u64,
    pub total_files_processed: u64,
    pub total_bytes_processed: u64,
    /// Why some files could not be read.
    #[serde(skip)]
    pub incomplete: Option<String>,
    #[serde(alias = "bytes_restored")]
    bytes_done: u64,
    total_bytes: u64,
}

/// As `restic snapshots` lists it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    pub id: String,
    pub hostname: String,
    pub tags: Vec<String>,
    pub summary: Summary,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    id: String,
    created: String,
    current: bool,
    path: String,
    modifier: String,
}

fn json<T: DeserializeOwned>(output: ChildStdout) -> Result<T, Error> {
    serde_json::from_reader(BufReader::new(output))
        .map_err(|error| Error::Failed(format!("cannot read restic's output: {error}")))
}

fn lines<T: DeserializeOwned>(output: ChildStdout) -> impl Iterator<Item = T> {
    BufReader::new(output)
        .split(b'\n')
        .map_while(Result::ok)
        .filter_map(|line| serde_json::from_slice(&line).ok())
}

/// Keeps what restic gets as a file out of the file system and of its arguments.
fn in_memory(content: &[u8]) -> std::io::Result<File> {
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(content)?;
    Ok(std::os::fd::OwnedFd::from(reader).into())
}

/// An id from a record must not become an option.
fn checked(id: &str) -> Result<&str, Error> {
    let is_id = id.len() >= 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_id { Ok(id) } else { Err(Error::Failed("a snapshot's id is malformed".into())) }
}

impl Repository {
    fn plain(&self, args: &[&str]) -> Result<(), Error> {
        self.run(Call { args, ..Call::default() }, discard).map(drop)
    }

    fn with_progress(&self, call: Call<'_>) -> Result<Summary, Error> {
        let report = |line: &Summary| {
            self.progress
                .done_bytes
                .store(line.bytes_done.max(line.total_bytes_processed), Ordering::Relaxed);
            self.progress
                .total_bytes
                .store(line.total_bytes.max(line.total_bytes_processed), Ordering::Relaxed);
        };
        let (last, incomplete) = self.run(call, |output| Ok(lines(output).inspect(report).last()))?;
        Ok(Summary { incomplete, ..last.unwrap_or_default() })
    }

    /// The repository's id. This takes a lock, and so shows that the target can be written.
    pub fn id(&self) -> Result<String, Error> {
        Ok(self.run(Call { args: &["cat", "config"], ..Call::default() }, json::<Entry>)?.0.id)
    }

    pub fn create(&self) -> Result<(), Error> {
        self.plain(&["init"])
    }

    /// Lets another password open the repository, and removes the oldest ones.
    pub fn add_password(&self, password: &str) -> Result<(), Error> {
        let (args, stdin) =
            (["key", "add", "--new-password-file", "/dev/stdin"], in_memory(password.as_bytes())?);
        self.run(Call { args: &args, stdin: Some(&stdin), dir: None }, discard)?;
        let (mut keys, _) =
            self.run(Call { args: &["key", "list"], ..Call::default() }, json::<Vec<Entry>>)?;
        keys.sort_by(|a, b| b.created.cmp(&a.created));
        let mut oldest = keys.iter().skip(KEYS_KEPT).filter(|key| !key.current);
        oldest.try_for_each(|key| self.plain(&["key", "remove", checked(&key.id)?]))
    }

    /// The snapshots with a host name, or all, and why others could not be read.
    pub fn snapshots(&self, host: Option<&str>) -> Result<(Vec<Snapshot>, Option<String>), Error> {
        let host = host.map(|host| format!("--host={host}"));
        let args = Vec::from_iter(["snapshots", "--no-lock"].into_iter().chain(host.as_deref()));
        self.run(Call { args: &args, ..Call::default() }, json)
    }

    /// Stores a snapshot. Its tag `proffer` lets retention delete it.
    pub fn back_up(&self, host: &str, tags: &[String], input: Input<'_>) -> Result<Summary, Error> {
        let mut options = vec![format!("--host={host}"), "--tag=proffer".into()];
        options.extend(tags.iter().map(|tag| format!("--tag={tag}")));
        let call = match input {
            Input::Files { dir, names, parent, ignore_inodes } => {
                let parent = parent.map(checked).transpose()?;
                options.push(parent.map_or_else(|| "--force".into(), |id| format!("--parent={id}")));
                options.extend(ignore_inodes.then(|| "--ignore-inode".into()));
                options.extend(["--"].iter().chain(names).map(|name| (*name).to_owned()));
                Call { dir: Some(dir), ..Call::default() }
            }
            Input::Stream { name, from } => {
                options.extend(["--force".into(), "--stdin".into(), format!("--stdin-filename={name}")]);
                Call { stdin: Some(from), ..Call::default() }
            }
        };
        let args = Vec::from_iter(["backup"].into_iter().chain(options.iter().map(String::as_str)));
        let summary = self.with_progress(Call { args: &args, ..call })?;
        checked(&summary.snapshot_id)?;
        Ok(summary)
    }

    /// Stores a whole file as a snapshot.
    pub fn back_up_file(
        &self,
        host: &str,
        tags: &[String],
        name: &str,
        mut file: &File,
    ) -> Result<Summary, Error> {
        file.rewind()?;
        self.back_up(host, tags, Input::Stream { name, from: file })
    }

    /// Stores a small text as a snapshot.
    pub fn back_up_text(&self, host: &str, tags: &[String], name: &str, text: &str) -> Result<(), Error> {
        self.back_up(host, tags, Input::Stream { name, from: &in_memory(text.as_bytes())? }).map(drop)
    }

    /// Marks a backup as complete.
    pub fn commit(&self, record: &Record) -> Result<(), Error> {
        self.back_up_text(RECORDS_HOST, &record.tags(), "record.json", &record.json())
    }

    /// Calls `each` with the paths that are new in `to`, or have another content.
    pub fn changes(&self, from: &str, to: &str, mut each: impl FnMut(&str) + Send) -> Result<(), Error> {
        let call = Call { args: &["diff", "--no-lock", checked(from)?, checked(to)?], ..Call::default() };
        let (is_whole, warning) = self.run(call, |output| {
            let mut last = None;
            for change in lines::<Entry>(output) {
                if change.modifier.contains(['+', 'M', 'T', '?']) {
                    each(&change.path);
                }
                last = Some(change);
            }
            // The statistics come last.
            Ok(last.is_some_and(|it| it.path.is_empty()))
        })?;
        match warning {
            None if is_whole => Ok(()),
            why => Err(Error::Failed(format!("cannot compare two snapshots: {}", why.unwrap_or_default()))),
        }
    }

    /// Restores a snapshot into a directory. What an interrupted run has left there is checked and kept.
    pub fn restore(&self, id: &str, dir: &Path) -> Result<(), Error> {
        let args = ["restore", "--no-lock", "--sparse", "--target=.", checked(id)?];
        self.with_progress(Call { args: &args, dir: Some(dir), stdin: None }).map(drop)
    }

    /// Passes one file of a snapshot to `read`.
    pub fn dump<T: Send>(
        &self,
        id: &str,
        name: &str,
        mut read: impl FnMut(Box<dyn Read + Send>) -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        let call =
            Call { args: &["dump", "--no-lock", checked(id)?, &format!("/{name}")], ..Call::default() };
        Ok(self.run(call, |output| read(Box::new(output)))?.0)
    }

    pub fn forget(&self, ids: &[String]) -> Result<(), Error> {
        ids.chunks(IDS_AT_ONCE).try_for_each(|some| {
            let ids = some.iter().map(|id| checked(id));
            self.plain(&[Ok("forget")].into_iter().chain(ids).collect::<Result<Vec<_>, _>>()?)
        })
    }

    /// Also removes the locks of other machines, whose restic must have ended.
    pub fn remove_all_locks(&self) -> Result<(), Error> {
        self.plain(&["unlock", "--remove-all"])
    }

    /// Deletes the data that no snapshot needs. Nothing else can write to the repository meanwhile.
    pub fn prune(&self) -> Result<(), Error> {
        self.plain(&["prune"])
    }
}

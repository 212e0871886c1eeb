//! The volumes of one disk.
//!
//! ```text
//! <work-dir>/volumes/ or <extra disk>/proffer-volumes/     only root may enter
//!   NAME.KEY/volume.json     name, uid, size and labels
//!   NAME.KEY/data/           what tasks mount
//!   .new-NAME.KEY/           being created or restored; appears under its name when it is complete and synced
//!   .new-scratch-N/          a backup's or a verification's temporary files
//!   .gone-NAME.KEY/          destroyed, and being deleted
//!   .quotas/                 the records of `quota`
//! ```

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::quota::{Kind, Quotas, is_mount_point, remove_tree};
use proffer_types::volume::{Labels, VolumeInfo};
use rustix::fs::CWD;
use serde::{Deserialize, Serialize};

use crate::volumes::{directory_name, key};

pub(crate) const DATA: &str = "data";
pub(crate) const NEW: &str = ".new-";
pub(crate) const GONE: &str = ".gone-";
/// In a staged volume: names the backup whose restore may continue there.
pub(crate) const RESUME: &str = "resume";
const RECORD: &str = "volume.json";
const QUOTAS: &str = ".quotas";

/// A disk for volumes besides the work directory's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtraDisk {
    /// Its name in offers and volumes.
    pub name: String,
    /// Where it is mounted.
    pub dir: PathBuf,
    /// How much of it is offered; all of it if absent.
    pub bytes: Option<u64>,
}

impl ExtraDisk {
    /// The directory of one of its volumes, if it has any.
    pub fn any_volume(&self) -> Option<PathBuf> {
        let entries = fs::read_dir(Disk::volumes_dir(&self.name, &self.dir)).ok()?;
        entries.flatten().map(|entry| entry.path()).find(|dir| dir.join(DATA).is_dir())
    }
}

/// Why something was not done to a volume.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Its disk is not mounted, or not declared.
    #[error("{0}")]
    Unavailable(String),
    /// A restore would replace files.
    #[error(
        "the volume has data, and a restore never replaces any: restore under another name, or destroy it first"
    )]
    NotEmpty,
    /// A file or directory could not be used.
    #[error("cannot {0} {path}: {2}", path = .1.display())]
    Path(&'static str, PathBuf, io::Error),
    /// The file system has quotas, and refused one.
    #[error("cannot limit the volume's size: {}", with_cause(.0))]
    Limit(crate::quota::Error),
}

fn with_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

/// For `map_err`.
pub(crate) fn at<E: Into<io::Error>>(operation: &'static str, path: &Path) -> impl FnOnce(E) -> Error {
    move |error| Error::Path(operation, path.to_owned(), error.into())
}

#[derive(Serialize, Deserialize)]
struct Record {
    name: String,
    uid: u64,
    bytes: u64,
    shared: bool,
    labels: Labels,
}

/// A disk that can be used now.
pub(crate) struct Disk {
    pub(crate) name: String,
    /// The directory of all its volumes, which may not exist yet.
    pub(crate) dir: PathBuf,
    /// Keeps it from being unmounted, after which paths would lead to the directory underneath.
    mount: File,
}

impl Disk {
    pub(crate) fn volumes_dir(name: &str, top: &Path) -> PathBuf {
        top.join(if name.is_empty() { "volumes" } else { "proffer-volumes" })
    }

    /// `top` is the work directory if the name is empty, and otherwise must be a mount point.
    pub(crate) fn open(name: &str, top: &Path) -> Result<Self, Error> {
        let mount = match File::open(top) {
            opened if name.is_empty() => opened.map_err(at("open", top))?,
            Ok(dir) if is_mount_point(&dir) => dir,
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(at("open", top)(error)),
            _ => {
                return Err(Error::Unavailable(format!(
                    "disk {name} is unavailable: nothing is mounted at {}; mount it, and restart the agent",
                    top.display()
                )));
            }
        };
        Ok(Self { name: name.to_owned(), dir: Self::volumes_dir(name, top), mount })
    }

    /// The names in the directory of volumes.
    pub(crate) fn entries(&self) -> Result<Vec<String>, Error> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(at("read", &self.dir))?,
        };
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut names = names.collect::<io::Result<Vec<_>>>().map_err(at("read", &self.dir))?;
        names.sort();
        Ok(names)
    }

    /// `None` if the file system cannot limit directories.
    pub(crate) fn quotas(&self) -> Result<Option<Quotas>, Error> {
        if matches!(Kind::of(&self.dir).map_err(Error::Limit)?, Kind::Nothing(_)) {
            return Ok(None);
        }
        Quotas::open(&self.dir, &self.dir.join(QUOTAS)).map(Some).map_err(Error::Limit)
    }

    /// The volume in a directory; `None` if only its record is left.
    pub(crate) fn read(&self, directory: &str) -> Result<Option<VolumeInfo>, Error> {
        let (path, data) = (self.dir.join(directory).join(RECORD), self.dir.join(directory).join(DATA));
        match fs::symlink_metadata(&data) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Ok(found) if !found.is_dir() => return Err(at("open", &data)(ErrorKind::NotADirectory)),
            Err(error) => return Err(at("open", &data)(error)),
            Ok(_) => {}
        }
        let text = fs::read(&path).map_err(at("read", &path))?;
        let Record { name, uid, bytes, shared, labels } =
            serde_json::from_slice(&text).map_err(at("read", &path))?;
        let info =
            name.parse().map(|name| VolumeInfo { name, uid, bytes, disk: self.name.clone(), shared, labels });
        let info = info.ok().filter(|info| directory_name(info) == directory);
        info.map(Some).ok_or_else(|| at("use", &path)(io::Error::other("it describes another volume")))
    }

    /// Creates the directory of all its volumes.
    pub(crate) fn prepare(&self) -> Result<(), Error> {
        // Tasks may leave set-user-ID programs in a volume.
        match DirBuilder::new().mode(0o700).create(&self.dir) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                fs::set_permissions(&self.dir, Permissions::from_mode(0o700))
                    .map_err(at("protect", &self.dir))?;
            }
            made => made.map_err(at("create", &self.dir))?,
        }
        self.mount.sync_all().map_err(at("sync the parent of", &self.dir))
    }

    /// Makes an empty volume under a temporary name.
    pub(crate) fn stage(&self, volume: &VolumeInfo) -> Result<(), Error> {
        self.prepare()?;
        let dir = self.staging(volume);
        let data = dir.join(DATA);
        DirBuilder::new().mode(0o700).create(&dir).map_err(at("create", &dir))?;
        // The users of a shared volume may differ.
        let mode = Permissions::from_mode(if volume.shared { 0o777 } else { 0o755 });
        fs::create_dir(&data).and_then(|()| fs::set_permissions(&data, mode)).map_err(at("create", &data))?;
        if let Some(quotas) = self.quotas()? {
            quotas.limit(key(volume), &[&data], volume.bytes).map_err(Error::Limit)?;
            sync(&self.dir.join(QUOTAS))?;
        }
        sync(&data)?;
        write_record(&dir, volume)
    }

    pub(crate) fn staging(&self, volume: &VolumeInfo) -> PathBuf {
        self.dir.join(format!("{NEW}{}", directory_name(volume)))
    }

    /// Gives a staged volume its name. With `over_empty`, its data may take the place of that volume's empty directory.
    pub(crate) fn commit(&self, volume: &VolumeInfo, over_empty: bool) -> Result<(), Error> {
        let (mut from, mut to) = (self.staging(volume), self.dir.join(directory_name(volume)));
        if over_empty && to.exists() {
            (from, to) = (from.join(DATA), to.join(DATA));
            // The kernel refuses unless it is empty. Btrfs renames nothing over a subvolume.
            fs::remove_dir(&to).map_err(|error| match error.kind() {
                ErrorKind::DirectoryNotEmpty => Error::NotEmpty,
                _ => at("replace", &to)(error),
            })?;
        }
        crate::rename::to_new(CWD, &from, CWD, &to).map_err(at("create", &to))?;
        sync(to.parent().expect("it is in a directory"))
    }

    /// Exchanges a volume's data with the staged data in one step.
    pub(crate) fn exchange(&self, volume: &VolumeInfo) -> Result<(), Error> {
        let (from, dir) = (self.staging(volume).join(DATA), self.dir.join(directory_name(volume)));
        rustix::fs::renameat_with(CWD, &from, CWD, dir.join(DATA), rustix::fs::RenameFlags::EXCHANGE)
            .map_err(at("replace", &dir))?;
        sync(&dir)
    }

    pub(crate) fn grow(&self, volume: &VolumeInfo) -> Result<(), Error> {
        if let Some(quotas) = self.quotas()?.filter(|quotas| quotas.usage(key(volume)).is_some()) {
            quotas.limit(key(volume), &[], volume.bytes).map_err(Error::Limit)?;
        }
        write_record(&self.dir.join(directory_name(volume)), volume)
    }

    /// Renames first, so that a crash cannot leave a volume with a part of its files.
    pub(crate) fn destroy(&self, volume: &VolumeInfo) -> Result<(), Error> {
        let name = directory_name(volume);
        let (dir, gone) = (self.dir.join(&name), format!("{GONE}{name}"));
        match fs::rename(&dir, self.dir.join(&gone)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            renamed => renamed.map_err(at("rename", &dir)).and_then(|()| sync(&self.dir))?,
        }
        self.remove(&gone).and_then(|()| self.remove(&format!("{NEW}{name}")))
    }

    /// Deletes a directory that is not, or no longer, a volume.
    pub(crate) fn remove(&self, name: &str) -> Result<(), Error> {
        let dir = self.dir.join(name);
        refuse_mounts(&dir)?;
        // Apart, because deep directories are moved to the top, and cannot leave a subvolume.
        remove_tree(&dir, DATA).and_then(|()| remove_tree(&self.dir, name)).map_err(at("delete", &dir))
    }
}

/// What an operator has mounted in a volume is not its data.
fn refuse_mounts(dir: &Path) -> Result<(), Error> {
    let table = Path::new("/proc/thread-self/mountinfo");
    let mounts = fs::read(table).map_err(at("read", table))?;
    // The directory's name is unique, and has no character that the table escapes.
    let part = format!("/{}/", dir.file_name().unwrap_or_default().display());
    let mounts = String::from_utf8_lossy(&mounts);
    match mounts.lines().filter_map(|line| line.split(' ').nth(4)).find(|point| point.contains(&part)) {
        Some(point) => Err(at("delete", dir)(io::Error::other(format!("unmount {point} first")))),
        None => Ok(()),
    }
}

fn write_record(dir: &Path, volume: &VolumeInfo) -> Result<(), Error> {
    let VolumeInfo { name, uid, bytes, shared, labels, disk: _ } = volume.clone();
    let record = Record { name: name.to_string(), uid, bytes, shared, labels };
    let text = serde_json::to_string_pretty(&record).expect("its keys are text") + "\n";
    let (new, path) = (dir.join("volume.json.new"), dir.join(RECORD));
    let write = || {
        let mut file = File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &path)
    };
    write().map_err(at("write", &path))?;
    sync(dir)
}

fn sync(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(at("sync", dir))
}

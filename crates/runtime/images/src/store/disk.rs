//! A store's directory.
//!
//! ```text
//! lock              held by the process that has the store open
//! images/DIGEST     an image: its layers, how to start it, its names. Its time is when the image was last used
//! layers/DIGEST/    an unpacked layer: its `tree`, `about` it, and `durable` once it is that
//! parts/DIGEST      what is there of a layer that is being downloaded
//! holds/KEY         a link whose text is the digest of an image, in base64; elsewhere, if the caller says so
//! scratch/N/        what is being made
//! ```
//!
//! Everything appears under its name by a rename, and whole. So a process that ends leaves nothing half made outside of
//! `scratch` and `parts`; the former is emptied when the store is opened, and the latter's content is verified when its
//! download goes on.
//!
//! A machine that ends can lose what its kernel had not yet written. Nobody waits for that: layers become durable in the
//! background ([`durable`](super::durable)), and those that were not are removed after the next boot.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use rustix::fs::CWD;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::digest::Digest;
use crate::image::Texts;
use crate::unpack::{Target, Unpacked, disk_bytes, free_bytes};
use crate::{Error, fault, lock};

const IMAGES: &str = "images";
const LAYERS: &str = "layers";
const PARTS: &str = "parts";
const HOLDS: &str = "holds";
const SCRATCH: &str = "scratch";
/// Files of a layer.
const ABOUT: &str = "about";
pub(super) const DURABLE: &str = "durable";
const DIRECTORIES: [&str; 5] = [IMAGES, LAYERS, PARTS, HOLDS, SCRATCH];

/// The directory of a store.
#[derive(Debug)]
pub(super) struct Disk {
    dir: PathBuf,
    /// Bytes that pulls leave free.
    reserve: u64,
    /// Tells boots of the machine apart.
    boot: String,
    pub(super) scratches: AtomicU64,
    /// Where new holds are.
    holds: PathBuf,
    _lock: File,
}

/// What the store knows of an image.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// As which it was pulled.
    pub(super) names: BTreeSet<String>,
    /// Digests of indexes that led to it.
    #[serde(default)]
    pub(super) indexes: BTreeSet<Digest>,
    /// Whether a registry served it without credentials. Recorded only in a scoped store, like `roles`.
    #[serde(default)]
    pub(super) public: bool,
    /// The roles whose credentials a registry accepted for it.
    #[serde(default)]
    pub(super) roles: BTreeSet<String>,
    /// Lowest first.
    pub(super) layers: Vec<Digest>,
    pub(super) config: Config,
    /// Read from it since this process has the store open.
    #[serde(skip)]
    pub(super) texts: Arc<Texts>,
}

/// What is found when a store is opened.
pub(super) struct Found {
    pub(super) images: Vec<(Digest, Record)>,
    /// With what their trees take on the disk, if they are durable.
    pub(super) layers: Vec<(Digest, Option<u64>)>,
    pub(super) holds: Vec<(String, Digest)>,
}

/// A directory for something that is being made. It is removed with all that is still in it.
#[derive(Debug)]
pub(crate) struct Scratch(pub(super) PathBuf);

impl Scratch {
    /// What it takes on the disk.
    pub(super) fn bytes(&self) -> Result<u64, Error> {
        bytes_in(&self.0)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot remove a scratch directory; it stays until the next start");
        }
    }
}

impl Disk {
    /// Opens or creates the directory, takes its lock, and removes what an earlier process did not finish.
    pub(super) fn open(
        dir: &Path,
        holds: Option<&Path>,
        reserve: u64,
        boot: String,
        patience: Duration,
    ) -> Result<(Self, Found), Error> {
        // The layers' setuid programs are for containers, not for this machine's users.
        let create = |dir: &Path| {
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
            created.and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(0o700)))
        };
        let lock = lock::take(dir, patience)?;
        for name in DIRECTORIES {
            let path = dir.join(name);
            create(&path).map_err(|source| Error::path("create directory", &path, source))?;
        }
        let holds = holds.map_or_else(|| dir.join(HOLDS), Path::to_owned);
        create(&holds).map_err(|source| Error::path("create directory", &holds, source))?;
        let scratches = AtomicU64::new(0);
        let disk = Self { dir: dir.to_owned(), reserve, boot, scratches, holds, _lock: lock };
        for (_, path) in disk.names(SCRATCH)? {
            remove(&path).map_err(|source| Error::path("remove", &path, source))?;
        }
        let found = disk.read()?;
        Ok((disk, found))
    }

    fn read(&self) -> Result<Found, Error> {
        let mut found = Found { images: Vec::new(), layers: Vec::new(), holds: Vec::new() };
        for (name, path) in self.names(LAYERS)? {
            let durable = fs::read_to_string(path.join(DURABLE)).ok().and_then(|bytes| bytes.parse().ok());
            let about = fs::read(path.join(ABOUT)).unwrap_or_default();
            let from_now = about.split(|byte| *byte == 0).next() == Some(self.boot.as_bytes());
            match Digest::from_hex(&name) {
                Ok(digest) if durable.is_some() || from_now => found.layers.push((digest, durable)),
                _ => self.discard(&path)?,
            }
        }
        for (name, path) in self.names(IMAGES)? {
            let record = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
            let there = |record: &Record| {
                record.layers.iter().all(|layer| found.layers.iter().any(|(known, _)| known == layer))
            };
            match (Digest::from_hex(&name), record) {
                (Ok(digest), Some(record)) if there(&record) => found.images.push((digest, record)),
                _ => self.discard(&path)?,
            }
        }
        let mut holds = self.names(HOLDS)?;
        if self.holds != self.dir.join(HOLDS) {
            holds.extend(names_in(&self.holds)?);
        }
        for (name, path) in holds {
            let target = fs::read_link(&path).ok();
            match target.and_then(|target| held(target.to_str()?)) {
                Some(digest) => found.holds.push((name, digest)),
                None => self.discard(&path)?,
            }
        }
        Ok(found)
    }

    fn discard(&self, path: &Path) -> Result<(), Error> {
        tracing::info!(path = %path.display(), "removed an incomplete entry from the image store");
        remove(path).map_err(|source| Error::path("remove", path, source))
    }

    fn names(&self, directory: &str) -> Result<Vec<(String, PathBuf)>, Error> {
        names_in(&self.dir.join(directory))
    }

    /// The directory with a layer's files.
    pub(super) fn tree(&self, layer: Digest) -> PathBuf {
        self.dir.join(LAYERS).join(layer.hex()).join("tree")
    }

    pub(super) fn part(&self, blob: Digest) -> PathBuf {
        self.dir.join(PARTS).join(blob.hex())
    }

    pub(super) fn parts(&self) -> Result<Vec<PathBuf>, Error> {
        Ok(self.names(PARTS)?.into_iter().map(|(_, path)| path).collect())
    }

    /// Makes a new directory for something unfinished.
    pub(super) fn scratch(&self) -> Result<Scratch, Error> {
        let number = self.scratches.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(SCRATCH).join(number.to_string());
        let created = fs::DirBuilder::new().mode(0o700).create(&path);
        created.map_err(|source| Error::path("create directory", &path, source))?;
        Ok(Scratch(path))
    }

    /// Makes the directories into which an archive is unpacked.
    pub(super) fn target(&self, scratch: &Scratch) -> Result<Target, Error> {
        let make = |name: &str, mode: u32| -> Result<OwnedFd, Error> {
            let path = scratch.0.join(name);
            let made = fs::create_dir(&path)
                .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(mode)));
            let made = made.and_then(|()| File::open(&path));
            made.map(OwnedFd::from).map_err(|source| Error::path("create directory", &path, source))
        };
        Ok(Target { root: make("tree", 0o755)?, trash: make("trash", 0o700)?, reserve: self.reserve })
    }

    /// Writes down what is known of an unpacked layer.
    pub(super) fn describe_layer(&self, scratch: &Scratch, unpacked: &Unpacked) -> Result<(), Error> {
        let trash = scratch.0.join("trash");
        remove(&trash).map_err(|source| Error::path("remove", &trash, source))?;
        let mut about = self.boot.clone().into_bytes();
        unpacked.implied.iter().for_each(|path| about.extend([b"\0", path.as_slice()].concat()));
        let path = scratch.0.join(ABOUT);
        fs::write(&path, &about).map_err(|source| Error::path("write", &path, source))?;
        fault::step("layer ready");
        Ok(())
    }

    /// Gives a layer its place. If the same one has it already, nothing changes.
    pub(super) fn place_layer(&self, scratch: &Scratch, layer: Digest) -> Result<(), Error> {
        let place = self.dir.join(LAYERS).join(layer.hex());
        match fs::rename(&scratch.0, &place) {
            Err(error) if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists) => {
            }
            renamed => renamed.map_err(|source| Error::path("rename a layer to", &place, source))?,
        }
        fault::step("layer renamed");
        Ok(())
    }

    /// Opens a layer's directory, to make it durable.
    pub(super) fn layer(&self, layer: Digest) -> io::Result<File> {
        File::open(self.dir.join(LAYERS).join(layer.hex()))
    }

    /// Directories of a layer of which its archive says nothing.
    pub(super) fn implied(&self, layer: Digest) -> Result<Vec<Vec<u8>>, Error> {
        let path = self.dir.join(LAYERS).join(layer.hex()).join(ABOUT);
        let about = fs::read(&path).map_err(|source| Error::path("read", &path, source))?;
        Ok(about.split(|byte| *byte == 0).skip(1).map(<[u8]>::to_vec).collect())
    }

    pub(super) fn write_image(&self, image: Digest, record: &Record) -> Result<(), Error> {
        let scratch = self.scratch()?;
        let new = scratch.0.join("image");
        let bytes = serde_json::to_vec(record).expect("strings and lists");
        fs::write(&new, &bytes).map_err(|source| Error::path("write", &new, source))?;
        fault::step("image written");
        let place = self.image(image);
        fs::rename(&new, &place).map_err(|source| Error::path("rename an image to", &place, source))?;
        fault::step("image renamed");
        Ok(())
    }

    fn image(&self, image: Digest) -> PathBuf {
        self.dir.join(IMAGES).join(image.hex())
    }

    /// Notes that an image is used now.
    pub(super) fn touch(&self, image: Digest) {
        let touched = File::open(self.image(image)).and_then(|file| file.set_modified(SystemTime::now()));
        if let Err(error) = touched {
            tracing::warn!(%error, %image, "cannot record when an image was last used");
        }
    }

    /// When an image was last used.
    pub(super) fn used(&self, image: Digest) -> Result<SystemTime, Error> {
        modified(&self.image(image))
    }

    pub(super) fn layer_used(&self, layer: Digest) -> Result<SystemTime, Error> {
        modified(&self.dir.join(LAYERS).join(layer.hex()))
    }

    pub(super) fn remove_image(&self, image: Digest) -> Result<(), Error> {
        let path = self.image(image);
        fs::remove_file(&path).map_err(|source| Error::path("remove", &path, source))?;
        fault::step("image removed");
        Ok(())
    }

    /// Takes a layer out of the store. Its files go when the result is dropped, which can take a while.
    pub(super) fn remove_layer(&self, layer: Digest) -> Result<Scratch, Error> {
        let scratch = self.scratch()?;
        let path = self.dir.join(LAYERS).join(layer.hex());
        fs::rename(&path, scratch.0.join("layer")).map_err(|source| Error::path("remove", &path, source))?;
        fault::step("layer removed");
        Ok(scratch)
    }

    /// The text of a symbolic link is there at once and whole, unlike a file's. Up to 59 bytes of it need no block of the
    /// disk.
    pub(super) fn hold(&self, key: &str, image: Digest) -> Result<(), Error> {
        let path = self.holds.join(key);
        let text = BASE64.encode(image.bytes());
        let made = match symlink(&text, &path) {
            // Somebody has emptied the place, which may lie in /run.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                fs::create_dir_all(&self.holds).and_then(|()| symlink(&text, &path))
            }
            made => made,
        };
        made.map_err(|source| Error::path("create", &path, source))?;
        fault::step("held");
        Ok(())
    }

    pub(super) fn has_hold(&self, key: &str) -> bool {
        self.holds.join(key).is_symlink() || self.dir.join(HOLDS).join(key).is_symlink()
    }

    pub(super) fn release(&self, key: &str) -> Result<(), Error> {
        let path = self.holds.join(key);
        let removed = match fs::remove_file(&path) {
            // It is from before holds had another place, or somebody else has removed it.
            Err(error) if error.kind() == ErrorKind::NotFound => remove(&self.dir.join(HOLDS).join(key)),
            removed => removed,
        };
        removed.map_err(|source| Error::path("remove", &path, source))
    }

    /// What a layer's files take on the disk.
    pub(super) fn tree_bytes(&self, layer: Digest) -> Result<u64, Error> {
        bytes_in(&self.tree(layer))
    }

    /// What the store takes on the disk without the trees of `layers`, which are known.
    pub(super) fn bytes_beside(&self, layers: impl Iterator<Item = Digest>) -> Result<u64, Error> {
        let failed = |source, path: &Path| Error::path("stat", path, source);
        let mut bytes = 0;
        for name in [IMAGES, PARTS, HOLDS, SCRATCH] {
            bytes += bytes_in(&self.dir.join(name))?;
        }
        let layers = layers.map(|layer| self.dir.join(LAYERS).join(layer.hex()));
        let files = layers.flat_map(|layer| [layer.join(ABOUT), layer.join(DURABLE), layer]);
        for path in files.chain([
            self.dir.clone(),
            self.dir.join("lock"),
            self.dir.join(super::tags::FILE),
            self.dir.join(LAYERS),
        ]) {
            bytes += match fs::symlink_metadata(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => 0,
                metadata => metadata.map_err(|source| failed(source, &path))?.blocks() * 512,
            };
        }
        Ok(bytes)
    }

    pub(super) fn free_bytes(&self) -> Result<u64, Error> {
        let disk = rustix::fs::statvfs(&self.dir);
        let disk = disk.map_err(|errno| Error::path("read the free space of", &self.dir, errno))?;
        Ok(free_bytes(&disk))
    }

    /// # Errors
    /// If `bytes` more would leave too little room.
    pub(super) fn check_room(&self, bytes: u64) -> Result<(), Error> {
        let free = self.free_bytes()?;
        if free < self.reserve.saturating_add(bytes) { Err(self.full(free)) } else { Ok(()) }
    }

    pub(super) fn full(&self, free: u64) -> Error {
        Error::Full { path: self.dir.clone(), free, reserve: self.reserve }
    }
}

/// Reads the text of a hold: a digest in base64, or as it is written everywhere else.
fn held(text: &str) -> Option<Digest> {
    let short = || <[u8; 32]>::try_from(BASE64.decode(text).ok()?).ok().map(Digest::from);
    text.parse().ok().or_else(short)
}

fn names_in(dir: &Path) -> Result<Vec<(String, PathBuf)>, Error> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(|source| Error::path("read directory", dir, source))?;
    let name = |entry: &fs::DirEntry| (entry.file_name().to_string_lossy().into_owned(), entry.path());
    Ok(entries.iter().map(name).collect())
}

fn bytes_in(directory: &Path) -> Result<u64, Error> {
    disk_bytes(CWD, directory).map_err(|source| Error::path("stat", directory, source))
}

fn modified(path: &Path) -> Result<SystemTime, Error> {
    let modified = fs::symlink_metadata(path).and_then(|metadata| metadata.modified());
    modified.map_err(|source| Error::path("stat", path, source))
}

/// Removes a file, a link or a directory. What is not there is no error.
fn remove(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => match fs::remove_dir_all(path) {
            // A layer was marked as durable in this moment. That happens once.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => fs::remove_dir_all(path),
            removed => removed,
        },
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

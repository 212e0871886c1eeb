//! An image that is there.

use std::collections::HashMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::merged::Merged;
use crate::unpack::container_id;
use crate::{Config, Digest, Error, User};

/// Of the image's list of users, and of other files that are read here.
const TEXT_BYTES_MAX: usize = 4 << 20;
const USERS: &str = "/etc/passwd";
const GROUPS: &str = "/etc/group";
/// Up to this length a text is kept for the next container of the image.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// How many texts of an image are kept.
const KEPT_MAX: usize = 16;

/// An image whose layers are on the disk.
///
/// Hold it while it is used: the layers of an image that nobody holds can be removed at any time.
#[derive(Clone, Debug)]
pub struct Image {
    /// Of its manifest.
    pub digest: Digest,
    /// The directories that overlayfs joins, lowest first. They are shared with other images: never write to one.
    pub layers: Vec<PathBuf>,
    pub config: Config,
    pub(crate) texts: Arc<Texts>,
}

/// Texts that were read from an image. They are the same for ever.
#[derive(Debug, Default)]
pub(crate) struct Texts(Mutex<HashMap<PathBuf, Arc<str>>>);

impl Texts {
    fn get(&self, path: &Path) -> Option<Arc<str>> {
        self.0.lock().expect("no panic inside").get(path).cloned()
    }

    fn keep(&self, path: &Path, text: &Arc<str>) {
        let mut texts = self.0.lock().expect("no panic inside");
        if text.len() <= KEPT_BYTES_MAX && texts.len() < KEPT_MAX {
            texts.insert(path.to_owned(), text.clone());
        }
    }
}

impl Image {
    /// Finds a user as [`User::find`] does, with the lists that a container of this image would see. Blocks.
    ///
    /// Supplementary groups above 65535 become 65534, as the owners of its files do.
    ///
    /// # Errors
    /// If there is no such user or group.
    pub fn user(&self, text: &str) -> Result<User, Error> {
        let list = |path: &str| self.text(Path::new(path));
        let found = User::find(text, &list(USERS)?, &list(GROUPS)?);
        let mut user = found.map_err(|why| Error::document(&self.digest.to_string(), why.to_string()))?;
        user.groups.iter_mut().for_each(|id| *id = container_id(*id));
        user.groups.dedup();
        Ok(user)
    }

    /// Whether its lists of users and groups are in memory, so that they need not be read from the disk again.
    pub fn is_read(&self) -> bool {
        [USERS, GROUPS].iter().all(|list| self.texts.get(Path::new(list)).is_some())
    }

    /// Reads a small text file as a container of this image would see it; empty if there is none. Blocks.
    ///
    /// # Errors
    /// If it is no file, or longer than 4 MiB.
    pub fn text(&self, path: &Path) -> Result<Arc<str>, Error> {
        if let Some(text) = self.texts.get(path) {
            return Ok(text);
        }
        let text = String::from_utf8_lossy(&self.read(path)?).into();
        self.texts.keep(path, &text);
        Ok(text)
    }

    /// As [`text`](Self::text), for any bytes, and always from the disk.
    ///
    /// # Errors
    /// As those of [`text`](Self::text).
    pub fn read(&self, path: &Path) -> Result<Vec<u8>, Error> {
        let mut text = Vec::new();
        if let Some(file) = Merged::open(&self.layers)?.file(path)? {
            let read = file.take(TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut text);
            read.map_err(|source| Error::path("read the image's", path, source))?;
        }
        if text.len() > TEXT_BYTES_MAX {
            let why = format!("its {} is longer than 4 MiB", path.display());
            return Err(Error::document(&self.digest.to_string(), why));
        }
        Ok(text)
    }
}

//! Images on this machine: layout directories by the image specification, and archives of them or of `docker save`.
//!
//! An archive is first unpacked into the store's scratch directory, as carefully as a layer, and then read like a
//! directory. Nothing in it is opened by a path that leads out of it.

use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::digest::Digest;
use crate::document::{Blob, DOCUMENT_BYTES_MAX, Descriptor, Index, choose, diff_ids, nullable};
use crate::error::{Error, printable};
use crate::platform::Machine;
use crate::reference::{Kind, Reference};
use crate::rooted;
use crate::store::Scratch;
use crate::unpack::Section;

/// Where an index keeps the tag of each image.
const TAG: &str = "org.opencontainers.image.ref.name";

/// Opens an archive, and gives its length.
pub(crate) fn open_archive(path: &Path) -> Result<(File, u64), Error> {
    // A fifo would wait for a writer.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file =
        rustix::fs::open(path, flags, Mode::empty()).map_err(|errno| Error::path("open", path, errno))?;
    let file = File::from(file);
    let metadata = file.metadata().map_err(|source| Error::path("open", path, source))?;
    if !metadata.is_file() {
        return Err(Error::document(&path.display().to_string(), "it is not a file"));
    }
    Ok((file, metadata.len()))
}

/// An opened directory with images.
pub(crate) struct Local {
    /// For error messages.
    name: String,
    root: OwnedFd,
    /// The manifest of an archive by `docker save`, which has none of its own, and its files by their digests.
    docker: Option<Docker>,
    first: Digest,
    /// Where an archive was unpacked. It goes with this.
    scratch: Option<Scratch>,
}

struct Docker {
    manifest: Vec<u8>,
    files: Vec<(Digest, String)>,
}

/// An image in `manifest.json` of `docker save`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    #[serde(default, deserialize_with = "nullable")]
    layers: Vec<String>,
}

impl Local {
    /// Opens a layout directory, or the directory to which an archive was unpacked.
    pub(crate) fn open(
        kind: Kind,
        path: &Path,
        tag: Option<&str>,
        name: String,
        scratch: Option<Scratch>,
    ) -> Result<Self, Error> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root =
            rustix::fs::open(path, flags, Mode::empty()).map_err(|errno| Error::path("open", path, errno))?;
        let mut local = Self { name, root, docker: None, first: Digest::of(b""), scratch };
        if kind == Kind::DockerArchive {
            let docker = local.docker(tag)?;
            local.first = Digest::of(&docker.manifest);
            local.docker = Some(docker);
        } else {
            local.first = local.tagged(tag)?;
        }
        Ok(local)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether an archive was unpacked for this.
    pub(crate) fn is_unpacked(&self) -> bool {
        self.scratch.is_some()
    }

    /// The digest of the manifest or index with the tag.
    pub(crate) fn first(&self) -> Digest {
        self.first
    }

    pub(crate) fn document(&self, digest: Digest) -> Result<Vec<u8>, Error> {
        match &self.docker {
            Some(docker) if digest == self.first => Ok(docker.manifest.clone()),
            _ => self.read(&self.path_of(digest)),
        }
    }

    pub(crate) fn layer(&self, blob: Blob) -> Result<Section, Error> {
        let path = self.path_of(blob.digest);
        let (file, bytes) = self.file(&path)?;
        if bytes != blob.bytes {
            let what = format!("{path} in {}", self.name);
            return Err(Error::Length { what, expected: blob.bytes, found: bytes });
        }
        Ok(Section::new(Arc::new(file), 0, bytes))
    }

    fn path_of(&self, digest: Digest) -> String {
        let docker = self.docker.iter().flat_map(|docker| &docker.files).find(|(known, _)| *known == digest);
        docker.map_or_else(|| format!("blobs/sha256/{}", digest.hex()), |(_, path)| path.clone())
    }

    fn file(&self, path: &str) -> Result<(File, u64), Error> {
        // A fifo would wait for a writer.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK;
        let shown = Path::new(&self.name).join(path);
        let file =
            rooted::open(&self.root, path, flags).map_err(|errno| Error::path("open", &shown, errno))?;
        let file = File::from(file);
        let metadata = file.metadata().map_err(|source| Error::path("open", &shown, source))?;
        if !metadata.is_file() {
            return Err(Error::document(&self.name, format!("{path} is not a file")));
        }
        Ok((file, metadata.len()))
    }

    fn read(&self, path: &str) -> Result<Vec<u8>, Error> {
        let (file, _) = self.file(path)?;
        let mut bytes = Vec::new();
        let read = file.take(DOCUMENT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
        read.map_err(|source| Error::path("read", &Path::new(&self.name).join(path), source))?;
        if bytes.len() > DOCUMENT_BYTES_MAX {
            return Err(Error::document(&self.name, format!("{path} is longer than 4 MiB")));
        }
        Ok(bytes)
    }

    /// Reads JSON. The error names no content: the file may be somebody else's.
    fn parse<T: for<'a> Deserialize<'a>>(&self, path: &str) -> Result<T, Error> {
        serde_json::from_slice(&self.read(path)?).map_err(|error| {
            Error::document(&self.name, format!("{path}, line {}, cannot be read", error.line()))
        })
    }

    fn tagged(&self, tag: Option<&str>) -> Result<Digest, Error> {
        let index: Index = self.parse("index.json")?;
        let mut entries: Vec<Descriptor> = index.manifests.into_iter().filter(Descriptor::is_image).collect();
        let tags: Vec<Option<String>> =
            entries.iter().map(|entry| entry.annotation(TAG).map(str::to_owned)).collect();
        if tag.is_some() {
            entries.retain(|entry| entry.annotation(TAG) == tag);
        }
        // One image may have several entries: one for each of its tags, or one for each platform.
        if let Some(first) = entries.first() {
            let is_variant =
                |entry: &Descriptor| entry.has_platform() && entry.annotation(TAG) == first.annotation(TAG);
            if entries.len() > 1 && entries.iter().all(is_variant) {
                return Ok(choose(&self.name, &entries, &Machine::HERE)?.digest);
            }
            if tag.is_some() || entries.iter().all(|entry| entry.digest == first.digest) {
                return Ok(Blob::new(&self.name, first)?.digest);
            }
        }
        Err(self.no_image(tag, tags.into_iter().flatten()))
    }

    fn docker(&self, tag: Option<&str>) -> Result<Docker, Error> {
        let mut saved: Vec<Saved> = self.parse("manifest.json")?;
        let tags: Vec<Vec<String>> =
            saved.iter().map(|image| image.repo_tags.clone().unwrap_or_default()).collect();
        let full = |name: &str| name.parse::<Reference>().ok();
        let same = |wanted: &str, tag: &str| {
            wanted == tag || full(wanted).is_some_and(|name| Some(name) == full(tag))
        };
        let chosen = match tag {
            Some(wanted) => tags.iter().position(|tags| tags.iter().any(|tag| same(wanted, tag))),
            None => (tags.len() == 1).then_some(0),
        };
        let chosen = chosen.ok_or_else(|| self.no_image(tag, tags.into_iter().flatten()))?;
        let image = saved.swap_remove(chosen);

        let config = self.read(&image.config)?;
        let read: Value = serde_json::from_slice(&config)
            .map_err(|_| Error::document(&self.name, format!("{} cannot be read", image.config)))?;
        let digests = diff_ids(&self.name, &read)?;
        if digests.len() != image.layers.len() {
            return Err(Error::document(
                &self.name,
                "manifest.json and the configuration have different layers",
            ));
        }
        let mut files: Vec<(Digest, String)> = digests.into_iter().zip(image.layers).collect();
        let mut layers = Vec::new();
        for (digest, path) in &files {
            let (_, bytes) = self.file(path)?;
            let media_type = "application/vnd.oci.image.layer.v1.tar";
            layers.push(json!({ "mediaType": media_type, "digest": digest, "size": bytes }));
        }
        let digest = Digest::of(&config);
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": {
                "mediaType": "application/vnd.oci.image.config.v1+json",
                "digest": digest,
                "size": config.len(),
            },
            "layers": layers,
        });
        files.push((digest, image.config));
        Ok(Docker { manifest: manifest.to_string().into_bytes(), files })
    }

    /// The error for a tag that no image has, or for a missing tag where there are several images.
    fn no_image(&self, wanted: Option<&str>, tags: impl Iterator<Item = String>) -> Error {
        let known: Vec<String> = tags.map(|tag| printable(&tag)).collect();
        let known = if known.is_empty() { "none with a tag".to_owned() } else { known.join(", ") };
        let why = match wanted {
            Some(wanted) => format!("there is no image {wanted}; there are: {known}"),
            None => format!("there is not exactly one image; add `:` and the tag of one of: {known}"),
        };
        Error::document(&self.name, why)
    }
}

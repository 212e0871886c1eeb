//! Indexes, manifests and configurations: what of them is used here, and what is refused.

use std::sync::Arc;

use oci_spec::image::{Descriptor, ImageConfiguration, ImageIndex, ImageManifest};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::config::Config;
use crate::digest::Digest;
use crate::error::{Error, printable};

/// The distribution specification lets registries refuse longer ones.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// Docker refuses images with more, so nobody has them.
const LAYERS_MAX: usize = 127;

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
/// What a registry is asked for.
pub(crate) const ACCEPTED: [&str; 4] = [MANIFEST, INDEX, DOCKER_MANIFEST, DOCKER_INDEX];

const CONFIGS: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];
/// How a layer is compressed is seen in its first bytes. Some tools name it wrongly.
const LAYERS: [&str; 10] = [
    "application/vnd.oci.image.layer.v1.tar",
    "application/vnd.oci.image.layer.v1.tar+gzip",
    "application/vnd.oci.image.layer.v1.tar+zstd",
    "application/vnd.oci.image.layer.nondistributable.v1.tar",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd",
    "application/vnd.docker.image.rootfs.diff.tar",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
    "application/vnd.docker.image.rootfs.diff.tar.zstd",
    "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip",
];

/// What a tag or a digest leads to.
pub(crate) enum Document {
    /// Images for several machines.
    Index(Box<ImageIndex>),
    Manifest(Manifest),
}

/// An image's parts.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    pub(crate) config: Blob,
    pub(crate) layers: Vec<Blob>,
}

/// A blob, as a manifest names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Blob {
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
}

/// A manifest or index, with the media type that its source gives it.
#[derive(Clone)]
pub(crate) struct Fetched {
    pub(crate) bytes: Arc<Vec<u8>>,
    pub(crate) media_type: Option<String>,
}

/// What can run here.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    /// As in Go: `amd64`, `arm64`.
    pub(crate) architecture: &'static str,
}

impl Machine {
    pub(crate) const HERE: Self = Self {
        architecture: match std::env::consts::ARCH.as_bytes() {
            b"x86_64" => "amd64",
            b"aarch64" => "arm64",
            _ => std::env::consts::ARCH,
        },
    };

    /// The variant is that of the instructions which every such processor has.
    fn runs(&self, os: &str, architecture: &str, variant: Option<&str>) -> bool {
        let basic = match self.architecture {
            "amd64" => "v1",
            "arm64" => "v8",
            _ => "",
        };
        os == "linux"
            && architecture == self.architecture
            && variant.is_none_or(|v| v.is_empty() || v == basic)
    }

    fn name(&self) -> String {
        format!("linux/{}", self.architecture)
    }
}

/// The fields that say what a document is.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    media_type: Option<String>,
    schema_version: u32,
    manifests: Option<IgnoredAny>,
    layers: Option<IgnoredAny>,
}

impl Document {
    /// Reads a document. `said` is the media type by which others know it.
    pub(crate) fn parse(what: &str, bytes: &[u8], said: Option<&str>) -> Result<Self, Error> {
        let head: Head = parse(what, bytes)?;
        let media_type = head.media_type.as_deref().or_else(|| said.filter(|said| ACCEPTED.contains(said)));
        // A document that is both would be one image to us and another one to others.
        let is_index = match (head.manifests.is_some(), head.layers.is_some()) {
            (true, false) => true,
            (false, true) => false,
            (true, true) => return Err(Error::document(what, "it is both an index and a manifest")),
            (false, false) if head.schema_version == 1 => {
                return Err(Error::document(
                    what,
                    "it uses manifest schema 1 (Docker before 1.10); rebuild it",
                ));
            }
            (false, false) => return Err(wrong_type(what, media_type.or(said))),
        };
        let fits = match media_type {
            Some(INDEX | DOCKER_INDEX) => is_index,
            Some(MANIFEST | DOCKER_MANIFEST) => !is_index,
            Some(_) => false,
            None => true,
        };
        if !fits {
            return Err(wrong_type(what, media_type));
        }
        if is_index {
            return parse(what, bytes).map(|index| Self::Index(Box::new(index)));
        }
        Manifest::new(what, &parse(what, bytes)?).map(Self::Manifest)
    }
}

fn wrong_type(what: &str, found: Option<&str>) -> Error {
    Error::MediaType { what: what.to_owned(), found: found.unwrap_or("none").to_owned() }
}

fn parse<'a, T: Deserialize<'a>>(what: &str, bytes: &'a [u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|error| Error::document(what, printable(&error.to_string())))
}

impl Manifest {
    fn new(what: &str, manifest: &ImageManifest) -> Result<Self, Error> {
        let config_type = manifest.config().media_type().to_string();
        if !CONFIGS.contains(&config_type.as_str()) {
            let what = format!("{what} is not a container image: its configuration");
            return Err(Error::MediaType { what, found: config_type });
        }
        let layers = manifest.layers();
        if layers.len() > LAYERS_MAX {
            let why = format!("it has {} layers, and at most {LAYERS_MAX} are supported", layers.len());
            return Err(Error::document(what, why));
        }
        let strange = layers.iter().find(|layer| !LAYERS.contains(&layer.media_type().to_string().as_str()));
        if let Some(layer) = strange {
            let what = format!("{what}: layer {}", layer.digest());
            return Err(Error::MediaType { what, found: layer.media_type().to_string() });
        }
        let layers = layers.iter().map(|layer| Blob::new(what, layer)).collect::<Result<_, _>>()?;
        Ok(Self { config: Blob::new(what, manifest.config())?, layers })
    }
}

impl Blob {
    pub(crate) fn new(what: &str, descriptor: &Descriptor) -> Result<Self, Error> {
        let digest = descriptor.digest().as_ref().parse::<Digest>();
        let digest = digest.map_err(|error| Error::document(what, error.to_string()))?;
        Ok(Self { digest, bytes: descriptor.size() })
    }
}

/// Chooses the image of an index that runs on this machine.
pub(crate) fn choose(what: &str, index: &ImageIndex, machine: &Machine) -> Result<Blob, Error> {
    let fits = |entry: &&Descriptor| match entry.platform() {
        Some(platform) => machine.runs(
            &platform.os().to_string(),
            &platform.architecture().to_string(),
            platform.variant().as_deref(),
        ),
        // Tools leave it out of an index with a single image. Its configuration says for what that is.
        None => index.manifests().len() == 1,
    };
    if let Some(entry) = index.manifests().iter().find(fits) {
        return Blob::new(what, entry);
    }
    // Attestations are listed as images for no machine.
    let platforms = index.manifests().iter().filter_map(|entry| entry.platform().as_ref());
    let mut offered: Vec<String> = platforms
        .filter(|platform| platform.os().to_string() != "unknown")
        .map(|platform| match platform.variant() {
            Some(variant) => format!("{}/{}/{variant}", platform.os(), platform.architecture()),
            None => format!("{}/{}", platform.os(), platform.architecture()),
        })
        .map(|platform| printable(&platform))
        .collect();
    offered.dedup();
    if offered.is_empty() {
        return Err(Error::document(what, "the index does not specify the platforms of its images"));
    }
    Err(Error::Platform { what: what.to_owned(), wanted: machine.name(), offered })
}

/// Reads the configuration of an image: how to start it, and the digests of its unpacked layers, lowest first.
pub(crate) fn configuration(
    what: &str,
    bytes: &[u8],
    manifest: &Manifest,
    machine: &Machine,
) -> Result<(Config, Vec<Digest>), Error> {
    let read: ImageConfiguration = parse(what, bytes)?;
    let (os, architecture) = (read.os().to_string(), read.architecture().to_string());
    if !machine.runs(&os, &architecture, read.variant().as_deref()) {
        let offered = vec![printable(&format!("{os}/{architecture}"))];
        return Err(Error::Platform { what: what.to_owned(), wanted: machine.name(), offered });
    }
    let digests = read.rootfs().diff_ids().iter().map(|text| text.parse::<Digest>());
    let digests: Vec<Digest> =
        digests.collect::<Result<_, _>>().map_err(|e| Error::document(what, e.to_string()))?;
    if digests.len() != manifest.layers.len() {
        let why = format!(
            "the manifest lists {} layers and the configuration {}",
            manifest.layers.len(),
            digests.len()
        );
        return Err(Error::document(what, why));
    }
    Ok((Config::new(read.config().clone().unwrap_or_default()), digests))
}

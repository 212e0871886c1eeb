//! Indexes, manifests and configurations: what of them is used here, and what is refused.
//!
//! Only the fields that are used are parsed. Build tools omit fields that the specification requires and write `null` for empty
//! lists, and Docker runs such images.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::config::Config;
use crate::digest::Digest;
use crate::error::{Error, printable};
use crate::platform::{Machine, Platform};

/// The distribution specification lets registries refuse longer ones.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// What a root may have, less the layer that [`implied`](crate::implied) may add.
const LAYERS_MAX: usize = proffer_launcher::LAYERS_MAX - 1;

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
/// What a registry is asked for.
pub(crate) const ACCEPTED: [&str; 4] = [MANIFEST, INDEX, DOCKER_MANIFEST, DOCKER_INDEX];

/// Docker 1.10 wrote the last one.
const CONFIGS: [&str; 3] = [
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
    "application/octet-stream",
];
/// How a layer is compressed is seen in its first bytes. Some tools name it wrongly.
const LAYERS: [&str; 11] = [
    "application/vnd.oci.image.layer.v1.tar",
    "application/vnd.oci.image.layer.v1.tar+gzip",
    "application/vnd.oci.image.layer.v1.tar+zstd",
    "application/vnd.oci.image.layer.nondistributable.v1.tar",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd",
    "application/vnd.docker.image.rootfs.diff.tar",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
    "application/vnd.docker.image.rootfs.diff.tar.zstd",
    "application/vnd.docker.image.rootfs.foreign.diff.tar",
    "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip",
];

/// What a tag or a digest leads to.
pub(crate) enum Document {
    /// Images for several machines.
    Index(Index),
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

/// A list of images.
#[derive(Deserialize)]
pub(crate) struct Index {
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) manifests: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct ImageManifest {
    config: Descriptor,
    #[serde(default, deserialize_with = "nullable")]
    layers: Vec<Descriptor>,
}

/// An entry of an index or a manifest.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    #[serde(default, deserialize_with = "nullable")]
    media_type: String,
    pub(crate) digest: String,
    #[serde(default)]
    size: u64,
    #[serde(default, deserialize_with = "nullable")]
    platform: Platform,
    #[serde(default, deserialize_with = "nullable")]
    artifact_type: String,
    #[serde(default, deserialize_with = "nullable")]
    annotations: BTreeMap<String, Value>,
}

impl Descriptor {
    pub(crate) fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations.get(name)?.as_str()
    }

    pub(crate) fn has_platform(&self) -> bool {
        !self.platform.is_unspecified()
    }

    /// Whether it is an image, and not an attestation, a signature or another artifact that is listed beside images.
    pub(crate) fn is_image(&self) -> bool {
        self.annotation("vnd.docker.reference.type").is_none()
            && !self.platform.is_unknown()
            && is_one_of(&self.artifact_type, &CONFIGS)
    }
}

/// Whether a media type is one of these, or omitted.
fn is_one_of(media_type: &str, known: &[&str]) -> bool {
    media_type.is_empty() || known.contains(&media_type)
}

/// Reads `null` as the default value. Go writes it for empty lists and maps.
pub(crate) fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// A field of an object, or null. Go ignores the case of names, so some images rely on that.
pub(crate) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let similar = || object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    object.get(name).or_else(|| Some(similar()?.1)).unwrap_or(&Value::Null)
}

/// The fields that say what a document is.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    media_type: Option<String>,
    schema_version: Option<u32>,
    config: Option<IgnoredAny>,
    manifests: Option<IgnoredAny>,
    layers: Option<IgnoredAny>,
}

impl Document {
    /// Reads a document. `said` is the media type by which others know it.
    pub(crate) fn parse(what: &str, bytes: &[u8], said: Option<&str>) -> Result<Self, Error> {
        let head: Head = parse(what, bytes)?;
        let media_type = head
            .media_type
            .as_deref()
            .filter(|own| !own.is_empty())
            .or_else(|| said.filter(|said| ACCEPTED.contains(said)));
        // A document that is both would be one image to us and another one to others.
        let is_index = match (head.manifests.is_some(), head.layers.is_some()) {
            (true, false) => true,
            (false, true) => false,
            (true, true) => return Err(Error::document(what, "it is both an index and a manifest")),
            (false, false) if head.schema_version == Some(1) => {
                return Err(Error::document(
                    what,
                    "it uses manifest schema 1 (Docker before 1.10); rebuild it",
                ));
            }
            (false, false) if head.config.is_some() => false,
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
            return parse(what, bytes).map(Self::Index);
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
        let config_type = manifest.config.media_type.clone();
        if !is_one_of(&config_type, &CONFIGS) {
            let what = format!("{what} is not a container image: its configuration");
            return Err(Error::MediaType { what, found: config_type });
        }
        let layers = &manifest.layers;
        if layers.len() > LAYERS_MAX {
            let why = format!("it has {} layers, and at most {LAYERS_MAX} are supported", layers.len());
            return Err(Error::document(what, why));
        }
        let strange = layers.iter().find(|layer| !is_one_of(&layer.media_type, &LAYERS));
        if let Some(layer) = strange {
            let what = format!("{what}: layer {}", printable(&layer.digest));
            return Err(Error::MediaType { what, found: layer.media_type.clone() });
        }
        let layers = layers.iter().map(|layer| Blob::new(what, layer)).collect::<Result<_, _>>()?;
        Ok(Self { config: Blob::new(what, &manifest.config)?, layers })
    }
}

impl Blob {
    pub(crate) fn new(what: &str, descriptor: &Descriptor) -> Result<Self, Error> {
        let digest = descriptor.digest.parse::<Digest>();
        let digest = digest.map_err(|error| Error::document(what, error.to_string()))?;
        Ok(Self { digest, bytes: descriptor.size })
    }
}

/// Chooses the image that fits this machine best among the entries of an index.
pub(crate) fn choose(what: &str, entries: &[Descriptor], machine: &Machine) -> Result<Blob, Error> {
    let images = || entries.iter().filter(|entry| entry.is_image());
    let ranked = images().filter_map(|entry| Some((machine.rank(&entry.platform)?, entry)));
    if let Some((_, entry)) = ranked.min_by_key(|(rank, _)| *rank) {
        return Blob::new(what, entry);
    }
    let mut offered: Vec<String> = images().map(|entry| entry.platform.name()).collect();
    offered.dedup();
    if offered.is_empty() {
        return Err(Error::document(what, "the index lists no container image"));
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
    let read: Value = parse(what, bytes)?;
    let text = |name| field(&read, name).as_str().map(str::to_owned);
    let platform = Platform { os: text("os"), architecture: text("architecture"), variant: text("variant") };
    if machine.rank(&platform).is_none() {
        let offered = vec![platform.name()];
        return Err(Error::Platform { what: what.to_owned(), wanted: machine.name(), offered });
    }
    let digests = diff_ids(what, &read)?;
    if digests.len() != manifest.layers.len() {
        let why = format!(
            "the manifest lists {} layers and the configuration {}",
            manifest.layers.len(),
            digests.len()
        );
        return Err(Error::document(what, why));
    }
    let invalid =
        |name| Error::document(what, format!("the field {name} of its configuration has the wrong type"));
    Ok((Config::new(field(&read, "config")).map_err(invalid)?, digests))
}

/// The digests of the unpacked layers that a configuration lists, lowest first.
pub(crate) fn diff_ids(what: &str, configuration: &Value) -> Result<Vec<Digest>, Error> {
    let listed = field(field(configuration, "rootfs"), "diff_ids").as_array().into_iter().flatten();
    let digests = listed.map(|text| text.as_str().unwrap_or_default().parse::<Digest>());
    digests.collect::<Result<_, _>>().map_err(|error| Error::document(what, error.to_string()))
}

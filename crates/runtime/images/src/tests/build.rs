//! Builds layers, images and layouts.

use std::io::Write;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use tar::{EntryType, Header};

use crate::Digest;
use crate::platform::Machine;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// A tar archive. Names are written as they are given, also those that no honest tool writes.
pub(crate) struct Archive(tar::Builder<Vec<u8>>);

/// A layer as a registry has it.
#[derive(Clone)]
pub(crate) struct Blob {
    pub(crate) bytes: Vec<u8>,
    /// The digest of the uncompressed archive.
    pub(crate) diff: Digest,
    pub(crate) media_type: &'static str,
}

/// An image's parts. Tests change them.
#[derive(Clone)]
pub(crate) struct ImageParts {
    pub(crate) layers: Vec<Blob>,
    pub(crate) config: Value,
}

impl Archive {
    pub(crate) fn new() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    pub(crate) fn entry(
        mut self,
        kind: EntryType,
        name: &str,
        link: &str,
        data: &[u8],
        change: impl FnOnce(&mut Header),
    ) -> Self {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_size(data.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_700_000_000);
        change(&mut header);
        header.set_cksum();
        self.0.append(&header, data).expect("memory");
        self
    }

    pub(crate) fn file(self, name: &str, content: &str) -> Self {
        self.entry(EntryType::Regular, name, "", content.as_bytes(), |_| ())
    }

    pub(crate) fn directory(self, name: &str, mode: u32) -> Self {
        self.entry(EntryType::Directory, name, "", &[], |header| header.set_mode(mode))
    }

    pub(crate) fn link(self, kind: EntryType, name: &str, target: &str) -> Self {
        self.entry(kind, name, target, &[], |_| ())
    }

    /// Puts extensions before the next entry.
    pub(crate) fn extensions(mut self, records: &[(&str, &[u8])]) -> Self {
        self.0.append_pax_extensions(records.iter().copied()).expect("memory");
        self
    }

    pub(crate) fn bytes(self) -> Vec<u8> {
        self.0.into_inner().expect("memory")
    }

    pub(crate) fn gzip(self) -> Blob {
        let bytes = self.bytes();
        Blob {
            diff: Digest::of(&bytes),
            bytes: gzip(&bytes),
            media_type: "application/vnd.oci.image.layer.v1.tar+gzip",
        }
    }

    pub(crate) fn zstd(self) -> Blob {
        let bytes = self.bytes();
        let compressed = zstd::encode_all(bytes.as_slice(), 1).expect("memory");
        Blob {
            diff: Digest::of(&bytes),
            bytes: compressed,
            media_type: "application/vnd.oci.image.layer.v1.tar+zstd",
        }
    }

    pub(crate) fn plain(self) -> Blob {
        let bytes = self.bytes();
        Blob { diff: Digest::of(&bytes), bytes, media_type: "application/vnd.oci.image.layer.v1.tar" }
    }
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

/// Text that does not shrink to nothing.
pub(crate) fn noise(bytes: usize) -> String {
    let mut state = 88_172_645_463_325_252_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(b'0' + u8::try_from(state % 64).expect("below 64"))
    };
    (0..bytes).map(|_| next()).collect()
}

impl Blob {
    pub(crate) fn digest(&self) -> Digest {
        Digest::of(&self.bytes)
    }
}

impl ImageParts {
    pub(crate) fn new(layers: Vec<Blob>) -> Self {
        let config = json!({
            "architecture": Machine::HERE.architecture,
            "os": "linux",
            "config": { "Cmd": ["server"], "User": "redis", "Env": ["A=1"], "Volumes": null },
            "rootfs": { "type": "layers", "diff_ids": layers.iter().map(|layer| layer.diff).collect::<Vec<_>>() },
        });
        Self { layers, config }
    }

    pub(crate) fn config_bytes(&self) -> Vec<u8> {
        self.config.to_string().into_bytes()
    }

    pub(crate) fn manifest_value(&self) -> Value {
        let config = self.config_bytes();
        let layers = self.layers.iter().map(|layer| {
            json!({ "mediaType": layer.media_type, "digest": layer.digest(), "size": layer.bytes.len() })
        });
        json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": {
                "mediaType": "application/vnd.oci.image.config.v1+json",
                "digest": Digest::of(&config),
                "size": config.len(),
            },
            "layers": layers.collect::<Vec<_>>(),
        })
    }

    pub(crate) fn manifest(&self) -> Vec<u8> {
        self.manifest_value().to_string().into_bytes()
    }

    pub(crate) fn digest(&self) -> Digest {
        Digest::of(&self.manifest())
    }

    /// Everything but the manifest.
    pub(crate) fn blobs(&self) -> Vec<Vec<u8>> {
        self.layers.iter().map(|layer| layer.bytes.clone()).chain([self.config_bytes()]).collect()
    }

    /// An entry for an index.
    pub(crate) fn entry(&self, architecture: Option<&str>, tag: Option<&str>) -> Value {
        let manifest = self.manifest();
        let mut entry =
            json!({ "mediaType": MANIFEST, "digest": Digest::of(&manifest), "size": manifest.len() });
        if let Some(architecture) = architecture {
            entry["platform"] = json!({ "os": "linux", "architecture": architecture });
        }
        if let Some(tag) = tag {
            entry["annotations"] = json!({ "org.opencontainers.image.ref.name": tag });
        }
        entry
    }

    /// Writes the image into a layout directory.
    pub(crate) fn write(&self, layout: &Path) {
        let blobs = layout.join("blobs/sha256");
        std::fs::create_dir_all(&blobs).expect("a directory");
        for blob in self.blobs().into_iter().chain([self.manifest()]) {
            std::fs::write(blobs.join(Digest::of(&blob).hex()), blob).expect("a file");
        }
    }
}

pub(crate) fn index(entries: &[Value]) -> Vec<u8> {
    let media_type = "application/vnd.oci.image.index.v1+json";
    json!({ "schemaVersion": 2, "mediaType": media_type, "manifests": entries }).to_string().into_bytes()
}

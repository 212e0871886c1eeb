//! The node's WireGuard keys. They are kept in the runtime directory: they outlive the agent, as its devices do, but not a boot.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use proffer_containerizer::overlay::KeyPair;
use proffer_types::network::encryption::{Encryption, PublicKeys};

pub(crate) fn file(runtime_dir: &Path) -> PathBuf {
    runtime_dir.join("network-keys")
}

pub(crate) struct Keys {
    file: PathBuf,
    /// By generation.
    pub(super) pairs: BTreeMap<u64, KeyPair>,
    is_saved: bool,
}

impl Keys {
    /// Without a readable file the node gets new keys, which the masters distribute.
    pub(crate) fn load(runtime_dir: &Path) -> Self {
        let file = file(runtime_dir);
        let stored: BTreeMap<u64, [u8; 32]> =
            fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
        let pairs = stored.into_iter().map(|(generation, key)| (generation, KeyPair::new(key))).collect();
        Self { file, pairs, is_saved: true }
    }

    pub(crate) fn public(&self) -> PublicKeys {
        self.pairs.iter().map(|(generation, pair)| (*generation, pair.public)).collect()
    }

    /// Creates the keys that `state` needs, and forgets the others.
    pub(super) fn update(&mut self, state: &Encryption) {
        let wanted = Vec::from_iter(state.meshes());
        let is_changed =
            wanted.len() != self.pairs.len() || !wanted.iter().all(|it| self.pairs.contains_key(it));
        self.pairs.retain(|generation, _| wanted.contains(generation));
        for generation in wanted {
            self.pairs.entry(generation).or_insert_with(|| {
                let mut private = [0; 32];
                getrandom::fill(&mut private).expect("the kernel provides random bytes");
                KeyPair::new(private)
            });
        }
        if is_changed || !self.is_saved {
            let saved = self.save();
            if let (Err(error), true) = (&saved, self.is_saved) {
                let file = self.file.display();
                tracing::warn!(%error, %file, "cannot save the node's keys: a restart of the agent would interrupt named networks");
            }
            self.is_saved = saved.is_ok();
        }
    }

    fn save(&self) -> io::Result<()> {
        if self.pairs.is_empty() {
            return if self.file.exists() { fs::remove_file(&self.file) } else { Ok(()) };
        }
        let private = BTreeMap::from_iter(self.pairs.iter().map(|(generation, it)| (generation, it.private)));
        let next = self.file.with_extension("new");
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&next)?;
        file.write_all(&serde_json::to_vec(&private)?)?;
        fs::rename(next, &self.file)
    }
}

//! The keys with which a restored or recovered master serves a secured cluster.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use proffer_identity::authority::Key;
use proffer_identity::keyring::{self, Keyring, open_authority};
use proffer_identity::seal::{ClusterKey, Context};
use proffer_records::text::clean;
use proffer_registry::Registry;
use proffer_types::access::{KeyId, NodeRole, Protection, Secret};
use proffer_types::{ClusterId, MasterId};

use crate::config::Config;

/// The most that is read of a file with recovery keys.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The most secrets that an error names.
const NAMED_MAX: usize = 10;

/// Where the recovery key comes from.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct KeyOptions {
    /// A file with the output of `proffer auth recovery-key`, or `-` for standard input; may be repeated. Required for a
    /// secured cluster, unless its keys are still on this machine
    #[arg(long, value_name = "PATH")]
    pub recovery_key_file: Vec<PathBuf>,
    /// Delete secrets that none of the keys decrypts, instead of failing
    #[arg(long)]
    pub drop_unreadable_secrets: bool,
}

/// Reads all recovery keys in these files.
pub(super) fn read(paths: &[PathBuf]) -> anyhow::Result<Vec<ClusterKey>> {
    let mut keys = Vec::new();
    for path in paths {
        let mut bytes = Vec::new();
        let (name, read) = if path == Path::new("-") {
            ("standard input".to_owned(), io::stdin().lock().take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        } else {
            let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
            (path.display().to_string(), read)
        };
        // The error must not repeat a key.
        if read.is_err() && name.to_ascii_lowercase().starts_with("pfk_") {
            bail!(
                "--recovery-key-file takes the path of a file, not the key: save the key in a file, or pass `-` and pipe it in"
            );
        }
        read.with_context(|| format!("cannot read the recovery key from {name}"))?;
        keys.extend(ClusterKey::find_all(&bytes).with_context(|| format!("cannot use {name}"))?);
    }
    Ok(keys)
}

/// The numbers of the cluster keys that a state needs. There are two while secrets are re-encrypted after a rotation.
pub(super) fn needed(registry: &Registry) -> BTreeSet<u32> {
    let access = registry.access();
    let signer = access.authorities().last().map(|authority| authority.sealed_with);
    signer
        .into_iter()
        .chain(
            access
                .secrets()
                .map(|secret| secret.sealed_with)
                .filter(|key| *key != proffer_types::access::Secret::UNENCRYPTED),
        )
        .collect()
}

/// The error for a cluster key that is not among `keys`.
pub(super) fn missing(cluster: ClusterId, number: u32, keys: &[ClusterKey]) -> anyhow::Error {
    let numbers: BTreeSet<u32> = keys.iter().map(ClusterKey::number).collect();
    let why = match numbers.last() {
        None => "none was given, and this machine does not have it".to_owned(),
        Some(_) if numbers.contains(&number) => "the key belongs to another cluster".to_owned(),
        Some(found) => format!(
            "found only key {found}. Every `rotate-key` and `master remove --stolen` creates a new key, and a backup needs \
             the one that was in use when it was saved"
        ),
    };
    anyhow::anyhow!(
        "cluster {cluster} is secured and needs its recovery key {number} (pfk_{number}_…): {why}. Pass the saved output of \
         `proffer auth recovery-key` with --recovery-key-file PATH"
    )
}

/// The keys that the operator has given, and those on this machine.
pub(super) struct Candidates {
    given: Vec<ClusterKey>,
    /// All cluster keys in this machine's keyring.
    own: Vec<ClusterKey>,
    /// That keyring, if it belongs to the cluster.
    local: Option<Keyring>,
    is_unusable: bool,
}

impl Candidates {
    /// Call it only once: it may read standard input.
    pub(super) fn read(config: &Config, cluster: ClusterId, options: &KeyOptions) -> anyhow::Result<Self> {
        let given = read(&options.recovery_key_file)?;
        let (local, is_unusable) = match Keyring::open(&config.keys_dir) {
            Ok(local) => (local, false),
            Err(error) if given.is_empty() => {
                bail!(
                    "cannot use this machine's keys: {error}. Pass the recovery key with --recovery-key-file PATH"
                )
            }
            Err(_) => (None, true),
        };
        let own = local.iter().flat_map(|local| local.other_keys.iter().chain([&local.cluster_key]));
        let own: Vec<ClusterKey> = own.cloned().collect();
        let local = local.filter(|local| local.cluster == cluster);
        Ok(Self { given, own, local, is_unusable })
    }

    pub(super) fn all(&self) -> Vec<ClusterKey> {
        self.given.iter().chain(self.own.iter().filter(|_| self.local.is_some())).cloned().collect()
    }
}

/// The keys that decrypt a state.
pub(super) struct Unlocked {
    current: ClusterKey,
    previous: Vec<ClusterKey>,
    /// The secrets that none of them decrypts.
    unreadable: Vec<Secret>,
}

impl Unlocked {
    /// Picks them among `keys`. The state must be of a secured cluster.
    pub(super) fn find(registry: &Registry, keys: &[ClusterKey]) -> anyhow::Result<Self> {
        let (access, cluster) = (registry.access(), registry.cluster().unwrap_or_default());
        let signer = access.authorities().last().context("the cluster is not secured")?;
        let current = keys.iter().find(|key| open_authority(cluster, key, signer).is_ok());
        let current = current.ok_or_else(|| missing(cluster, signer.sealed_with, keys))?;
        let mut unlocked = Self { current: current.clone(), previous: Vec::new(), unreadable: Vec::new() };
        for secret in access.secrets() {
            let name = format!("{}/{}", secret.role, secret.name);
            let context = Context { cluster, kind: "secret", name: &name, version: 0 };
            match keys.iter().find(|key| key.open(&context, &secret.sealed).is_ok()) {
                Some(key) if unlocked.uses(key) => {}
                Some(key) => unlocked.previous.push(key.clone()),
                None => unlocked.unreadable.push(secret.clone()),
            }
        }
        Ok(unlocked)
    }

    fn uses(&self, key: &ClusterKey) -> bool {
        self.previous.iter().chain([&self.current]).any(|own| own.bytes() == key.bytes())
    }

    /// Fails unless every secret can be decrypted.
    pub(super) fn check_secrets(&self) -> anyhow::Result<()> {
        let Some(first) = self.unreadable.first() else { return Ok(()) };
        bail!(
            "these secrets are still encrypted with recovery key {0} (pfk_{0}_…), because a key rotation was in progress: {1}. \
             Pass that key too, with another --recovery-key-file, or restore without them with --drop-unreadable-secrets",
            first.sealed_with,
            names(&self.unreadable, NAMED_MAX)
        )
    }
}

fn names(secrets: &[Secret], most: usize) -> String {
    let name = |secret: &Secret| clean(&format!("{}/{}", secret.role, secret.name));
    let list = secrets.iter().take(most).map(name).collect::<Vec<_>>().join(", ");
    if secrets.len() > most { format!("{list} and {} more", secrets.len() - most) } else { list }
}

/// A keyring that is not written yet.
pub(super) struct Prepared {
    keyring: Keyring,
    unreadable: Vec<Secret>,
    requires_tls: bool,
    /// The operator has shown a copy of the current cluster key.
    is_copied: bool,
    /// The machine has a keyring with keys that this one lacks, and which other backups may need.
    displaces: bool,
}

impl Prepared {
    /// Builds the master's keyring from the given keys and those on this machine, without writing anything. `None` if the
    /// cluster is not secured.
    pub(super) fn new(
        config: &Config,
        registry: &Registry,
        options: &KeyOptions,
        candidates: Option<Candidates>,
    ) -> anyhow::Result<Option<Self>> {
        let (access, cluster) = (registry.access(), registry.cluster().unwrap_or_default());
        if access.authorities().is_empty() {
            return Ok(None);
        }
        let candidates = candidates.map_or_else(|| Candidates::read(config, cluster, options), Ok)?;
        let unlocked = Unlocked::find(registry, &candidates.all())?;
        let Candidates { given, own, local, is_unusable } = candidates;
        if !given.is_empty() && !given.iter().any(|key| unlocked.uses(key)) {
            // The machine's own keys would do, but the operator must learn that the saved one would not.
            Unlocked::find(registry, &given)?;
        }
        if !options.drop_unreadable_secrets {
            unlocked.check_secrets()?;
        }
        let master = MasterId(config.id);
        let is_valid = |key: &Key| {
            let node = access.node(KeyId(key.public_hash()));
            node.is_some_and(|node| node.role == NodeRole::Master(master) && !node.revoked)
        };
        let key = local.map(|local| local.key).filter(is_valid).unwrap_or_else(Key::generate);
        let displaces = is_unusable || own.iter().any(|key| !unlocked.uses(key));
        let is_copied = given.iter().any(|key| key.bytes() == unlocked.current.bytes());
        let keyring = Keyring {
            cluster,
            master,
            cluster_key: unlocked.current,
            other_keys: unlocked.previous,
            key,
            authorities: access.authorities().to_vec(),
            master_authority: access.master_authority(),
        };
        let requires_tls = access.protection() == Protection::Required;
        Ok(Some(Self { keyring, unreadable: unlocked.unreadable, requires_tls, is_copied, displaces }))
    }

    /// Makes a recovered state fit these keys.
    pub(super) fn register(&self, config: &Config, registry: &mut Registry) {
        let name = config.names().into_iter().next().unwrap_or_default();
        registry.register_master_key(self.keyring.master, KeyId(self.keyring.key.public_hash()), name);
        for secret in &self.unreadable {
            registry.drop_secret(&secret.role, &secret.name);
        }
    }

    /// Writes the keyring, or leaves the directory as it was. Returns what to tell the operator.
    pub(super) fn install(&self, dir: &Path) -> anyhow::Result<String> {
        let kept = self.displaces.then(|| keyring::keep_copy(dir)).transpose()?;
        if let Err(error) = self.keyring.save(dir) {
            if let Some(kept) = kept {
                let _ = fs::remove_file(kept);
            }
            return Err(error.into());
        }
        // Neither is needed to serve: the master writes the first again when it has read its state.
        if self.requires_tls {
            let _ = keyring::require_encryption(dir);
        }
        if self.is_copied {
            let _ = self.keyring.note_copied(dir);
        }
        let mut report = format!("The master's keys are in {}.", dir.display());
        if let Some(kept) = kept {
            report += &format!(" The keys that were there before are in {}.", kept.display());
        }
        if !self.unreadable.is_empty() {
            report += &format!("\nDeleted the unreadable secrets {}.", names(&self.unreadable, usize::MAX));
        }
        Ok(format!(
            "{report}\nThe keys of all other masters are revoked. If their disks may be in untrusted hands, run `proffer \
             auth rotate-key` once this master runs, and change the secrets.\n"
        ))
    }
}

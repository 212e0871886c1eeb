//! What a master knows besides the log, in a directory of its own: a copy of the data directory does not have it.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use proffer_types::access::Authority as Record;
use proffer_types::{ClusterId, MasterId};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::authority::{Authority, Cross, Key};
use crate::seal::{ClusterKey, Context, OpenError};
use crate::{Credentials, Trust};

/// The one file in the directory. Everything changes together.
const FILE: &str = "keyring.json";

/// Keys that were made but never used.
const UNUSED: &str = "unused.json";

/// There once the cluster refuses plaintext. A master that starts must not accept it until it has read its log.
const REQUIRED: &str = "required";

/// The number of the last cluster key of which an operator has a copy.
const COPIED: &str = "recovery-key-shown";

/// The sealed part of an authority's record is its key, after the data keys of earlier cluster keys. Each of those is this
/// byte, which starts no DER key, its number and its bytes. They so change atomically with the cluster key.
const DATA_KEY: u8 = 0;

/// Notes that plaintext is refused, for the next start.
///
/// # Errors
/// If the disk does not take it.
pub fn require_encryption(dir: &Path) -> Result<(), Error> {
    let path = dir.join(REQUIRED);
    write_private(dir, &path, b"").map_err(|why| Error::Io { path, why })
}

/// Puts the keys of a directory where nobody looks for them.
///
/// # Errors
/// If the disk does not take it.
pub fn set_aside(dir: &Path) -> Result<(), Error> {
    let path = dir.join(FILE);
    fs::rename(&path, dir.join(UNUSED)).map_err(|why| Error::Io { path, why })
}

/// Keeps the keys of a directory under a second name, which is returned, before they are replaced.
///
/// # Errors
/// If the disk does not take it.
pub fn keep_copy(dir: &Path) -> Result<PathBuf, Error> {
    let mut names = (1_u64..).map(|number| dir.join(format!("keyring.replaced-{number}.json")));
    let path = names.find(|path| !path.exists()).expect("names never run out");
    match fs::hard_link(dir.join(FILE), &path) {
        Ok(()) => Ok(path),
        Err(why) => Err(Error::Io { path, why }),
    }
}

/// Whether plaintext was refused before.
pub fn is_encryption_required(dir: &Path) -> bool {
    dir.join(REQUIRED).exists()
}

/// The directory of a master's keys that belongs to this data directory: beside it, so that a copy of the one has not the
/// other.
pub fn dir_of(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.file_name().unwrap_or_default().to_owned();
    name.push("-keys");
    data_dir.with_file_name(name)
}

/// Where a master with this data directory writes the token of `proffer-services`, unless its settings say otherwise.
pub fn services_dir_of(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.file_name().unwrap_or_default().to_owned();
    name.push("-services");
    data_dir.with_file_name(name)
}

/// A master's keys.
#[derive(Debug)]
pub struct Keyring {
    pub cluster: ClusterId,
    pub master: MasterId,
    /// Seals what goes into the log.
    pub cluster_key: ClusterKey,
    /// Former cluster keys, while something is sealed with them, and next ones, of which the log may say that they count.
    pub other_keys: Vec<ClusterKey>,
    /// Its own.
    pub key: Key,
    /// The cluster's authorities, by number. Their keys are sealed.
    pub authorities: Vec<Record>,
    /// Masters believe each other only by authorities from this number on.
    pub master_authority: u32,
}

/// Why keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {why}", path.display())]
    Io { path: PathBuf, why: io::Error },
    #[error("{} is readable by other users: run `chmod 600` on it, and treat the keys as stolen if untrusted users had access to this machine", .0.display())]
    Readable(PathBuf),
    #[error("{}: {why}", path.display())]
    Broken { path: PathBuf, why: String },
    #[error("cannot decrypt the key of CA {number}: {why}")]
    Sealed { number: u32, why: String },
    #[error(
        "the keys belong to cluster {keys}, but the data directory to cluster {data}, so the keys are left as they are: mount \
         the right disk and restart the master. If the keys of this data are lost, run `proffer admin recover \
         --recovery-key-file FILE`"
    )]
    OtherCluster { keys: ClusterId, data: ClusterId },
    #[error("the keyring has no CA")]
    Empty,
    #[error(transparent)]
    Certificate(#[from] crate::authority::Error),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    version: u32,
    cluster: String,
    master: u64,
    cluster_key: String,
    key: String,
    authorities: Vec<StoredAuthority>,
    // Absent in files of most clusters, so that earlier programs read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    other_keys: Vec<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    master_authority: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredAuthority {
    number: u32,
    certificate: String,
    cross: String,
    key: String,
    sealed_with: u32,
}

impl Keyring {
    /// The keys of a master as it gets them.
    pub fn new(
        cluster: ClusterId,
        master: MasterId,
        cluster_key: ClusterKey,
        key: Key,
        authority: Record,
    ) -> Self {
        let authorities = vec![authority];
        Self { cluster, master, cluster_key, other_keys: Vec::new(), key, authorities, master_authority: 0 }
    }

    /// Reads the keys of a directory; `None` if there are none.
    ///
    /// # Errors
    /// They are damaged, or others can read them.
    pub fn open(dir: &Path) -> Result<Option<Self>, Error> {
        let path = dir.join(FILE);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(why) => return Err(Error::Io { path, why }),
        };
        let mode = fs::metadata(&path).map_err(|why| Error::Io { path: path.clone(), why })?.mode();
        if mode & 0o077 != 0 {
            return Err(Error::Readable(path));
        }
        Self::parse(&text).map(Some).map_err(|why| Error::Broken { path, why })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let stored: Stored = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if stored.version != 1 {
            return Err(format!("keyring version {} is not supported by this release", stored.version));
        }
        let authority = |stored: StoredAuthority| {
            Ok::<_, String>(Record {
                number: stored.number,
                certificate: from_hex(&stored.certificate)?,
                cross: from_hex(&stored.cross)?,
                key: from_hex(&stored.key)?,
                sealed_with: stored.sealed_with,
            })
        };
        Ok(Self {
            cluster: stored.cluster.parse().map_err(|error| format!("cluster: {error}"))?,
            master: MasterId(stored.master),
            cluster_key: cluster_key(&stored.cluster_key)?,
            other_keys: stored.other_keys.iter().map(|text| cluster_key(text)).collect::<Result<_, _>>()?,
            key: Key::from_pem(&stored.key).map_err(|error| error.to_string())?,
            authorities: stored.authorities.into_iter().map(authority).collect::<Result<_, _>>()?,
            master_authority: stored.master_authority,
        })
    }

    /// Writes the keys, whole or not at all, for this user's eyes only.
    ///
    /// # Errors
    /// If the disk does not take them.
    pub fn save(&self, dir: &Path) -> Result<(), Error> {
        let stored = Stored {
            version: 1,
            cluster: self.cluster.to_string(),
            master: self.master.0,
            cluster_key: self.cluster_key.text().to_string(),
            key: self.key.pem().to_string(),
            authorities: self.authorities.iter().map(stored_authority).collect(),
            other_keys: self.other_keys.iter().map(|key| key.text().to_string()).collect(),
            master_authority: self.master_authority,
        };
        let text = serde_json::to_string_pretty(&stored).expect("texts and numbers");
        let path = dir.join(FILE);
        write_private(dir, &path, text.as_bytes()).map_err(|why| Error::Io { path, why })
    }

    /// Notes in the keys' directory that an operator has a copy of the current cluster key.
    ///
    /// # Errors
    /// If the disk does not take it.
    pub fn note_copied(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(COPIED);
        fs::write(&path, self.cluster_key.number().to_string()).map_err(|why| Error::Io { path, why })
    }

    /// Whether an operator has a copy of the current cluster key.
    pub fn was_copied(&self, dir: &Path) -> bool {
        let copied = fs::read_to_string(dir.join(COPIED)).ok();
        copied.and_then(|number| number.trim().parse().ok()) == Some(self.cluster_key.number())
    }

    /// Checks that the log of the cluster `data` may change these keys.
    ///
    /// # Errors
    /// They are another cluster's, and may be the only copy.
    pub fn check_cluster(&self, data: ClusterId) -> Result<(), Error> {
        if self.cluster == data { Ok(()) } else { Err(Error::OtherCluster { keys: self.cluster, data }) }
    }

    /// Whether another master has won a race to begin: the log has another first authority than these keys, which were
    /// never of use.
    pub fn has_lost(&self, authorities: &[Record]) -> bool {
        let [own] = &self.authorities[..] else { return false };
        let other = |known: &Record| known.number == own.number && known.certificate != own.certificate;
        own.number == 1 && self.other_keys.is_empty() && authorities.iter().any(other)
    }

    /// The authority that signs now.
    ///
    /// # Errors
    /// Its key cannot be opened.
    pub fn signer(&self) -> Result<Authority, Error> {
        let record = self.authorities.last().ok_or(Error::Empty)?;
        open_authority(self.cluster, &self.cluster_key, record)
    }

    /// The next authority, signed by the current one and sealed with `key`. With `keeps_data_key`, values sealed under the
    /// current cluster key stay readable; releases before 0.4 cannot read such a record.
    ///
    /// # Errors
    /// The current authority's key cannot be opened.
    pub fn successor(
        &self,
        key: &ClusterKey,
        keeps_data_key: bool,
        now: SystemTime,
    ) -> Result<Record, Error> {
        let record = self.authorities.last().ok_or(Error::Empty)?;
        let (signer, mut data_keys) = open_record(self.cluster, &self.cluster_key, record)?;
        data_keys.extend(keeps_data_key.then(|| self.cluster_key.data_key()));
        let next = Authority::new(self.cluster, signer.number() + 1, now)?;
        let cross = signer.cross_sign(&next, now)?;
        Ok(seal_record(&next, Some(&cross), key, self.cluster, &data_keys))
    }

    /// The keys for frameworks' values.
    ///
    /// # Errors
    /// The current authority's key cannot be opened.
    pub fn data_keys(&self) -> Result<DataKeys, Error> {
        let record = self.authorities.last().ok_or(Error::Empty)?;
        let (_, earlier) = open_record(self.cluster, &self.cluster_key, record)?;
        Ok(DataKeys { cluster: self.cluster, current: self.cluster_key.data_key(), earlier })
    }

    /// Takes up what the log says of authorities; whether that was different.
    pub fn learn(&mut self, authorities: &[Record], master_authority: u32) -> bool {
        let news = self.authorities != authorities || self.master_authority != master_authority;
        if news {
            self.authorities = authorities.to_vec();
            self.master_authority = master_authority;
            self.choose_key();
        }
        news
    }

    /// Seals with the key that the newest authority is sealed with, if it is here.
    fn choose_key(&mut self) {
        let Some(newest) = self.authorities.last() else { return };
        let opens = |key: &ClusterKey| open_authority(self.cluster, key, newest).is_ok();
        if !opens(&self.cluster_key)
            && let Some(at) = self.other_keys.iter().position(opens)
        {
            std::mem::swap(&mut self.cluster_key, &mut self.other_keys[at]);
        }
    }

    /// Takes up the newest authority, and the cluster key that opens it, from a master that has them; whether they were new.
    pub fn catch_up(&mut self, cluster_key: ClusterKey, newest: Record) -> bool {
        if self.authorities.last().is_some_and(|last| last.number >= newest.number) {
            return false;
        }
        self.prepare(cluster_key);
        let authorities = [&self.authorities[..], &[newest]].concat();
        self.learn(&authorities, self.master_authority)
    }

    /// Keeps a cluster key that the log may soon name.
    pub fn prepare(&mut self, next: ClusterKey) {
        let is_known = |key: &ClusterKey| (key.number(), key.bytes()) == (next.number(), next.bytes());
        if !is_known(&self.cluster_key) && !self.other_keys.iter().any(is_known) {
            self.other_keys.push(next);
        }
    }

    /// Drops keys that open nothing any more. `needed` are the numbers of those with which something is sealed. Returns whether
    /// there were such keys.
    pub fn forget_keys(&mut self, needed: &BTreeSet<u32>) -> bool {
        let (before, current) = (self.other_keys.len(), self.cluster_key.number());
        // Of several keys with one number, the log has chosen one.
        self.other_keys.retain(|key| match key.number().cmp(&current) {
            Ordering::Less => needed.contains(&key.number()),
            Ordering::Equal => false,
            Ordering::Greater => true,
        });
        self.other_keys.len() < before
    }

    /// Opens what was sealed with any of the cluster keys.
    ///
    /// # Errors
    /// It was sealed with a key that is not here.
    pub fn open_sealed(&self, context: &Context<'_>, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, OpenError> {
        let first = self.cluster_key.open(context, sealed);
        let mut others = self.other_keys.iter().filter_map(|key| key.open(context, sealed).ok());
        first.or_else(|error| others.next().ok_or(error))
    }

    /// This master's certificate with all that leads to it. `names` are the hosts by which it is reached.
    ///
    /// # Errors
    /// The authority's key cannot be opened, or a name is none.
    pub fn chain(&self, names: &[String], now: SystemTime) -> Result<Vec<CertificateDer<'static>>, Error> {
        let signer = self.signer()?;
        let own = signer.sign_master(self.master, names, &self.key, now)?;
        Ok(signer.chain(own, &self.crosses()))
    }

    /// What this master proves its identity with, from now on for 90 days.
    ///
    /// # Errors
    /// As [`Keyring::chain`].
    pub fn credentials(&self, names: &[String], now: SystemTime) -> Result<Arc<Credentials>, Error> {
        Credentials::new(self.chain(names, now)?, &self.key)
            .map_err(|error| Error::Broken { path: PathBuf::new(), why: error.to_string() })
    }

    /// Masters of this cluster, as they believe each other.
    pub fn trust(&self) -> Trust {
        Trust::authorities(self.certificates()).of_cluster(self.cluster)
    }

    /// The certificates of the authorities by which masters believe each other.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let counts = self.authorities.iter().filter(|record| record.number >= self.master_authority);
        counts.map(|record| CertificateDer::from(record.certificate.clone())).collect()
    }

    /// The ways from an older authority to the one that signs.
    fn crosses(&self) -> Vec<Cross> {
        let signed = |pair: &[Record]| {
            let cross =
                Cross { certificate: pair[1].cross.clone().into(), by: pair[0].certificate.clone().into() };
            (!pair[1].cross.is_empty()).then_some(cross)
        };
        // Newest first: each leads one step back.
        self.authorities.windows(2).filter_map(signed).rev().collect()
    }
}

/// Encrypts values for roles. The masters cannot find such values to re-encrypt them, so they keep every key.
#[derive(Debug)]
pub struct DataKeys {
    cluster: ClusterId,
    current: ClusterKey,
    earlier: Vec<ClusterKey>,
}

impl DataKeys {
    /// Encrypts a value with the newest key.
    pub fn seal(&self, role: &str, value: &[u8]) -> Vec<u8> {
        self.current.seal(&self.context(role), value)
    }

    /// Decrypts a value, if it was sealed for this role with one of the keys.
    pub fn open(&self, role: &str, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        self.earlier.iter().chain([&self.current]).find_map(|key| key.open(&self.context(role), sealed).ok())
    }

    fn context<'a>(&self, role: &'a str) -> Context<'a> {
        Context { cluster: self.cluster, kind: "value", name: role, version: 0 }
    }
}

/// The record of an authority, its key sealed.
pub fn record_of(
    authority: &Authority,
    cross: Option<&Cross>,
    key: &ClusterKey,
    cluster: ClusterId,
) -> Record {
    seal_record(authority, cross, key, cluster, &[])
}

fn seal_record(
    authority: &Authority,
    cross: Option<&Cross>,
    key: &ClusterKey,
    cluster: ClusterId,
    data_keys: &[ClusterKey],
) -> Record {
    let context = context(cluster, authority.number());
    let mut plain = Zeroizing::new(Vec::new());
    for data_key in data_keys {
        plain.push(DATA_KEY);
        plain.extend(data_key.number().to_be_bytes());
        plain.extend(data_key.bytes());
    }
    plain.extend_from_slice(authority.key().der());
    Record {
        number: authority.number(),
        certificate: authority.certificate().to_vec(),
        cross: cross.map(|cross| cross.certificate.to_vec()).unwrap_or_default(),
        key: key.seal(&context, &plain),
        sealed_with: key.number(),
    }
}

/// Opens what [`record_of`] made.
///
/// # Errors
/// It was sealed with another key.
pub fn open_authority(cluster: ClusterId, key: &ClusterKey, record: &Record) -> Result<Authority, Error> {
    Ok(open_record(cluster, key, record)?.0)
}

fn open_record(
    cluster: ClusterId,
    key: &ClusterKey,
    record: &Record,
) -> Result<(Authority, Vec<ClusterKey>), Error> {
    let number = record.number;
    let opened = key.open(&context(cluster, number), &record.key);
    let opened = opened.map_err(|error| Error::Sealed { number, why: error.to_string() })?;
    let (mut rest, mut data_keys) = (&opened[..], Vec::new());
    while let Some((&[DATA_KEY, a, b, c, d], after)) = rest.split_first_chunk::<5>()
        && let Some((bytes, after)) = after.split_first_chunk()
    {
        data_keys.push(ClusterKey::from_bytes(u32::from_be_bytes([a, b, c, d]), *bytes));
        rest = after;
    }
    Ok((Authority::load(cluster, number, record.certificate.clone().into(), rest)?, data_keys))
}

fn cluster_key(text: &str) -> Result<ClusterKey, String> {
    ClusterKey::parse(text).map_err(|error| error.to_string())
}

fn context(cluster: ClusterId, number: u32) -> Context<'static> {
    Context { cluster, kind: "ca", name: "", version: number.into() }
}

fn stored_authority(record: &Record) -> StoredAuthority {
    StoredAuthority {
        number: record.number,
        certificate: to_hex(&record.certificate),
        cross: to_hex(&record.cross),
        key: to_hex(&record.key),
        sealed_with: record.sealed_with,
    }
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Result<Vec<u8>, String> {
    let digit = |at: usize| text.get(at..at + 2).and_then(|pair| u8::from_str_radix(pair, 16).ok());
    let bytes = (0..text.len()).step_by(2).map(digit).collect::<Option<_>>();
    bytes.ok_or_else(|| "expected hexadecimal digits".into())
}

/// Writes a file that only its owner can read, so that after a crash there is the old one or the new one.
fn write_private(dir: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let new = path.with_extension("new");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn keyring() -> Keyring {
        let cluster = ClusterId([7; 16]);
        let cluster_key = ClusterKey::new(1);
        let authority = Authority::new(cluster, 1, SystemTime::now()).expect("an authority");
        let record = record_of(&authority, None, &cluster_key, cluster);
        Keyring::new(cluster, MasterId(3), cluster_key, Key::generate(), record)
    }

    #[test]
    fn keys_are_read_as_they_were_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().join("master-keys");
        assert!(Keyring::open(&dir).expect("no error").is_none());
        let made = keyring();
        made.save(&dir).expect("saved");
        let read = Keyring::open(&dir).expect("readable").expect("there");
        assert_eq!((read.cluster, read.master), (made.cluster, made.master));
        assert_eq!(read.key.der(), made.key.der());
        let chain = read.chain(&["m1.example".into()], SystemTime::now()).expect("a certificate");
        let seen = made.trust().judge(&chain, SystemTime::now()).expect("a master");
        assert_eq!(seen.master, MasterId(3));
    }

    #[test]
    fn keys_that_others_can_read_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        keyring().save(dir.path()).expect("saved");
        let file = dir.path().join(FILE);
        assert_eq!(fs::metadata(&file).expect("there").mode() & 0o777, 0o600);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).expect("changed");
        assert!(matches!(Keyring::open(dir.path()), Err(Error::Readable(_))));
    }

    #[test]
    fn whoever_trusts_the_authority_before_accepts_the_next() {
        let mut keys = keyring();
        let first = keys.trust();
        let before = keys.signer().expect("opens");
        let next = Authority::new(keys.cluster, 2, SystemTime::now()).expect("an authority");
        let cross = before.cross_sign(&next, SystemTime::now()).expect("signed");
        keys.authorities.push(record_of(&next, Some(&cross), &keys.cluster_key, keys.cluster));
        let chain = keys.chain(&[], SystemTime::now()).expect("a certificate");
        assert!(first.judge(&chain, SystemTime::now()).is_ok());
    }

    #[test]
    fn a_key_counts_when_the_log_says_so_and_goes_when_nothing_needs_it() {
        let mut keys = keyring();
        let before = keys.cluster_key.clone();
        let context = Context { cluster: keys.cluster, kind: "secret", name: "eng/db", version: 0 };
        let secret = before.seal(&context, b"swordfish");
        let mut absent = keyring_of(&keys);
        // Of two masters that each have begun a change, one was heard.
        let [lost, next] = [ClusterKey::new(2), ClusterKey::new(2)];
        keys.prepare(lost.clone());
        keys.prepare(next.clone());
        keys.prepare(next.clone());
        assert_eq!((keys.other_keys.len(), keys.cluster_key.bytes()), (2, before.bytes()));

        let now = SystemTime::now();
        let signer = keys.signer().expect("opens");
        let authority = Authority::new(keys.cluster, 2, now).expect("an authority");
        let cross = signer.cross_sign(&authority, now).expect("signed");
        let mut log = keys.authorities.clone();
        log.push(record_of(&authority, Some(&cross), &next, keys.cluster));
        assert!(keys.learn(&log, 0) && !keys.learn(&log, 0));
        assert_eq!(keys.cluster_key.bytes(), next.bytes());
        assert_eq!(&**keys.open_sealed(&context, &secret).expect("the former key is here"), b"swordfish");

        // One that was off, and joins again.
        assert!(absent.catch_up(next.clone(), log[1].clone()) && !absent.catch_up(next, log[1].clone()));
        assert!(keys.trust().judge(&absent.chain(&[], now).expect("it has the key"), now).is_ok());

        // A master that does not have it yet is still believed, until the log says otherwise.
        let old = Keyring { authorities: log[..1].to_vec(), cluster_key: before, ..keyring_of(&keys) };
        let chain = old.chain(&[], now).expect("a certificate");
        assert!(keys.trust().judge(&chain, now).is_ok());
        assert!(keys.learn(&log, 2));
        assert!(keys.trust().judge(&chain, now).is_err());
        assert!(keys.trust().judge(&keys.chain(&[], now).expect("a certificate"), now).is_ok());

        assert!(keys.forget_keys(&[1].into()));
        assert_eq!(keys.other_keys.iter().map(ClusterKey::number).collect::<Vec<_>>(), [1]);
        let dir = tempfile::tempdir().expect("a directory");
        keys.save(dir.path()).expect("saved");
        let mut read = Keyring::open(dir.path()).expect("readable").expect("there");
        assert_eq!((read.other_keys.len(), read.master_authority), (1, 2));
        assert!(read.forget_keys(&BTreeSet::new()) && read.open_sealed(&context, &secret).is_err());
    }

    #[test]
    fn sealed_values_open_with_only_the_newest_cluster_key() {
        let (mut keys, mut sealed) = (keyring(), Vec::new());
        // The second step replaces only the CA.
        for number in [2, 2, 3] {
            sealed.push(keys.data_keys().expect("opens").seal("eng", b"swordfish"));
            let is_new = number != keys.cluster_key.number();
            let next = if is_new { ClusterKey::new(number) } else { keys.cluster_key.clone() };
            let record = keys.successor(&next, is_new, SystemTime::now()).expect("an authority");
            keys = Keyring::new(keys.cluster, keys.master, next, Key::generate(), record);
        }
        let (own, foreign) = (keys.data_keys().expect("opens"), keyring().data_keys().expect("opens"));
        for value in &sealed {
            assert_eq!(&**own.open("eng", value).expect("its key is kept"), b"swordfish");
            assert_eq!((own.open("ops", value), foreign.open("eng", value)), (None, None));
        }
    }

    #[test]
    fn a_record_without_data_keys_has_the_layout_of_earlier_releases() {
        let (keys, next) = (keyring(), ClusterKey::new(2));
        let record = keys.successor(&next, false, SystemTime::now()).expect("an authority");
        let plain = next.open(&context(keys.cluster, 2), &record.key).expect("opens");
        assert!(Authority::load(keys.cluster, 2, record.certificate.into(), &plain).is_ok());
    }

    fn keyring_of(other: &Keyring) -> Keyring {
        let authority = other.authorities[0].clone();
        Keyring::new(other.cluster, MasterId(4), other.cluster_key.clone(), Key::generate(), authority)
    }

    #[test]
    fn the_keys_lie_beside_the_data() {
        assert_eq!(dir_of(Path::new("/var/lib/proffer/master")), Path::new("/var/lib/proffer/master-keys"));
    }
}

//! How masters that are given only each other's addresses form a cluster, once.
//!
//! A master with an empty data directory draws a random nonce and stores it. It takes part in raft only after every
//! peer has sent its own nonce. The cluster's id is the hash of all ids and nonces, so all masters compute the same
//! one. From then on a peer with another nonce or cluster id is refused: a master whose data directory was emptied has
//! a new nonce, has lost its votes and acknowledgements, and must not take part under its old id.
//!
//! While a cluster forms, a nonce counts only if its owner sent it. Otherwise a master that had formed its cluster with an
//! outdated nonce of a peer could pass that on to others.
//!
//! Later the log says who belongs to the cluster, and each master keeps the newest list that it knows: from its own log,
//! or from a peer on that list. So a new master learns that it was added, and one that was away for long finds masters
//! that it has never met.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use proffer_wal::{Disk, read_sealed, sync_names, write_sealed};
use sha2::{Digest, Sha256};

/// A random number that a master draws when its data directory is first used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nonce(pub [u8; 16]);

/// The id of a cluster, which never changes: the first 16 bytes of the SHA-256 of its masters' ids and nonces.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

macro_rules! hex {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}
hex!(Nonce);
hex!(ClusterId);

/// The masters of a cluster, as each of them stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The cluster's id.
    pub cluster_id: ClusterId,
    /// The id and nonce of each master.
    pub members: BTreeMap<u64, Nonce>,
    /// Absent while the members are those that formed the cluster.
    pub changed: Option<Changed>,
}

/// What must be known once the members are not those that formed the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changed {
    /// The log index of the last change: a membership with a higher one is newer.
    pub index: u64,
    /// The voters with which the log begins.
    pub founders: Vec<u64>,
    /// Where to reach each member.
    pub addresses: BTreeMap<u64, String>,
}

impl Membership {
    /// The cluster that these masters form.
    pub fn of(members: BTreeMap<u64, Nonce>) -> Membership {
        let mut hash = Sha256::new();
        for (id, nonce) in &members {
            hash.update(id.to_be_bytes());
            hash.update(nonce.0);
        }
        let digest = hash.finalize();
        let mut cluster_id = [0; 16];
        cluster_id.copy_from_slice(&digest[..16]);
        Membership { cluster_id: ClusterId(cluster_id), members, changed: None }
    }

    /// The voters with which the log begins.
    pub fn founders(&self) -> Vec<u64> {
        self.changed.as_ref().map_or_else(|| self.members.keys().copied().collect(), |c| c.founders.clone())
    }

    /// The log index of the last change; 0 if there was none.
    pub fn index(&self) -> u64 {
        self.changed.as_ref().map_or(0, |changed| changed.index)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.cluster_id.0);
        out.put_u32_le(self.members.len() as u32);
        for (id, nonce) in &self.members {
            out.put_u64_le(*id);
            out.extend_from_slice(&nonce.0);
        }
        if let Some(changed) = &self.changed {
            out.put_u64_le(changed.index);
            out.put_u32_le(changed.founders.len() as u32);
            changed.founders.iter().for_each(|id| out.put_u64_le(*id));
            for id in self.members.keys() {
                put_text(out, changed.addresses.get(id).map_or("", String::as_str));
            }
        }
    }

    /// Decodes what [`Self::encode`] wrote last into `data`.
    fn decode(data: &mut &[u8]) -> Option<Membership> {
        let cluster_id = ClusterId(take_16(data)?);
        let count = data.try_get_u32_le().ok()?;
        let mut members = BTreeMap::new();
        for _ in 0..count {
            members.insert(data.try_get_u64_le().ok()?, Nonce(take_16(data)?));
        }
        if data.is_empty() {
            return Some(Membership { cluster_id, members, changed: None });
        }
        let index = data.try_get_u64_le().ok()?;
        let count = data.try_get_u32_le().ok()?;
        let founders = (0..count).map(|_| data.try_get_u64_le().ok()).collect::<Option<_>>()?;
        let addresses = members.keys().map(|id| Some((*id, take_text(data)?))).collect::<Option<_>>()?;
        Some(Membership { cluster_id, members, changed: Some(Changed { index, founders, addresses }) })
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.put_u32_le(text.len() as u32);
    out.extend_from_slice(text.as_bytes());
}

fn take_text(data: &mut &[u8]) -> Option<String> {
    let len = data.try_get_u32_le().ok()? as usize;
    let (text, rest) = data.split_at_checked(len)?;
    *data = rest;
    String::from_utf8(text.to_vec()).ok()
}

fn take_16(data: &mut &[u8]) -> Option<[u8; 16]> {
    let (head, rest) = data.split_at_checked(16)?;
    *data = rest;
    head.try_into().ok()
}

/// The content of the file `identity` in a master's data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub id: u64,
    pub nonce: Nonce,
    /// Its cluster, once that is formed.
    pub cluster: Option<Membership>,
}

/// Why a master does not use a data directory.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// Damaged, unreadable, or of a newer version.
    #[error(transparent)]
    Disk(#[from] proffer_wal::Error),
    /// It belongs to another master.
    #[error(
        "{} belongs to master {found}, but this is master {given}: set --id {found}, or give this master a \
         data directory of its own",
        path.display()
    )]
    OtherId {
        /// The identity file.
        path: PathBuf,
        found: u64,
        /// The id of this master.
        given: u64,
    },
    /// It belongs to a cluster with other masters.
    #[error(
        "{} belongs to cluster {cluster_id} of masters {found:?}, but --peers and --id name {given:?}: correct \
         --peers. With another --data-dir this master joins the cluster in --peers, without the state kept here",
        path.display()
    )]
    OtherPeers {
        /// The identity file.
        path: PathBuf,
        /// The cluster it belongs to.
        cluster_id: ClusterId,
        /// That cluster's masters.
        found: Vec<u64>,
        /// The masters in the settings.
        given: Vec<u64>,
    },
    /// A state is to be put where one is already.
    #[error(
        "{} is not empty: it has {found}, which belongs to a master. Choose another --data-dir, or move its content away \
         first",
        dir.display()
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
        /// The name of what it has.
        found: String,
    },
    /// It has a log or snapshots, but no identity.
    #[error(
        "{} has {found} but no file identity: the data directory is incomplete. Restore it from a \
         copy. Starting with an empty one loses everything that no other master holds",
        dir.display()
    )]
    Incomplete {
        /// The data directory.
        dir: PathBuf,
        /// The name of what it has.
        found: String,
    },
}

pub(crate) const MAGIC: [u8; 4] = *b"PRID";
/// The version of an identity whose cluster has the members that formed it.
const VERSION: u16 = 1;
/// The version of one whose cluster has others.
pub(crate) const VERSION_CHANGED: u16 = 2;

fn path_of(dir: &Path) -> PathBuf {
    dir.join("identity")
}

impl Identity {
    /// Reads the identity in a data directory, or creates one with `nonce` if the directory is empty. `voters` are all
    /// masters, including this one.
    ///
    /// # Errors
    /// The directory belongs to another master or cluster, is incomplete or damaged, or was written by a newer version.
    /// Nothing in it is changed.
    pub fn open(
        disk: &dyn Disk,
        dir: &Path,
        id: u64,
        voters: &BTreeSet<u64>,
        nonce: Nonce,
    ) -> Result<Identity, IdentityError> {
        let path = path_of(dir);
        let Some((_, body)) = read_sealed(disk, &path, MAGIC, VERSION_CHANGED)? else {
            return Identity::create(disk, dir, id, nonce);
        };
        let unreadable = || proffer_wal::Error::Corrupt {
            path: path.clone(),
            offset: 16,
            what: "not an identity".to_owned(),
        };
        let identity = Identity::decode(&body).ok_or_else(unreadable)?;
        if identity.id != id {
            return Err(IdentityError::OtherId { path, found: identity.id, given: id });
        }
        // Once the members have changed, the settings only say where some of them may be.
        if let Some(cluster) = &identity.cluster
            && cluster.changed.is_none()
            && !cluster.members.keys().eq(voters)
        {
            return Err(IdentityError::OtherPeers {
                path,
                cluster_id: cluster.cluster_id,
                found: cluster.members.keys().copied().collect(),
                given: voters.iter().copied().collect(),
            });
        }
        sync_names(disk, dir)?;
        Ok(identity)
    }

    /// Reads the identity in a data directory, also while its master runs. `None` if there is none, or it is malformed.
    ///
    /// # Errors
    /// The file is unreadable, damaged or of a newer version.
    pub fn read(dir: &Path) -> Result<Option<Identity>, proffer_wal::Error> {
        let sealed = read_sealed(&proffer_wal::FsDisk, &path_of(dir), MAGIC, VERSION_CHANGED)?;
        Ok(sealed.and_then(|(_, body)| Identity::decode(&body)))
    }

    fn create(disk: &dyn Disk, dir: &Path, id: u64, nonce: Nonce) -> Result<Identity, IdentityError> {
        let names = match disk.list(dir) {
            Ok(names) => names,
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(source) => return Err(io_error("list", dir, source)),
        };
        if let Some(found) = names.into_iter().find(|name| name == "log" || name == "snapshot") {
            return Err(IdentityError::Incomplete { dir: dir.to_owned(), found });
        }
        disk.create_dir_all(dir).map_err(|source| io_error("create directory", dir, source))?;
        let identity = Identity { id, nonce, cluster: None };
        identity.store(disk, dir)?;
        Ok(identity)
    }

    /// Stores the identity durably.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), proffer_wal::Error> {
        let changed = self.cluster.as_ref().is_some_and(|cluster| cluster.changed.is_some());
        let version = if changed { VERSION_CHANGED } else { VERSION };
        write_sealed(disk, &path_of(dir), MAGIC, version, &self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64_le(self.id);
        out.extend_from_slice(&self.nonce.0);
        if let Some(cluster) = &self.cluster {
            cluster.encode(&mut out);
        }
        out
    }

    pub(crate) fn decode(mut data: &[u8]) -> Option<Identity> {
        let id = data.try_get_u64_le().ok()?;
        let nonce = Nonce(take_16(&mut data)?);
        let cluster = if data.is_empty() { None } else { Some(Membership::decode(&mut data)?) };
        data.is_empty().then_some(Identity { id, nonce, cluster })
    }
}

fn io_error(op: &'static str, path: &Path, source: io::Error) -> IdentityError {
    proffer_wal::Error::Io { op, path: path.to_owned(), source }.into()
}

/// The first message in each direction of a connection between masters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The sender.
    pub id: u64,
    /// The master that the sender means to reach.
    pub to: u64,
    pub nonce: Nonce,
    /// The sender's cluster, once that is formed.
    pub cluster: Option<Membership>,
    /// The address at which clients reach the sender. Not used in this crate.
    pub advertise: String,
}

impl Hello {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64_le(self.id);
        out.put_u64_le(self.to);
        out.extend_from_slice(&self.nonce.0);
        put_text(&mut out, &self.advertise);
        if let Some(cluster) = &self.cluster {
            cluster.encode(&mut out);
        }
        out
    }

    /// Decodes it; `None` if the bytes are not a hello.
    pub fn decode(mut data: &[u8]) -> Option<Hello> {
        let id = data.try_get_u64_le().ok()?;
        let to = data.try_get_u64_le().ok()?;
        let nonce = Nonce(take_16(&mut data)?);
        let advertise = take_text(&mut data)?;
        let cluster = if data.is_empty() { None } else { Some(Membership::decode(&mut data)?) };
        data.is_empty().then_some(Hello { id, to, nonce, cluster, advertise })
    }
}

/// Why a connection with a peer is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The hello is meant for another master, so an address in the sender's `--peers` is wrong.
    #[error(
        "master {from} looks for master {to} here, but this is master {id}: check the addresses in --peers"
    )]
    OtherTarget {
        from: u64,
        to: u64,
        /// This master.
        id: u64,
    },
    /// Two masters have the same id.
    #[error("another master also has the id {id}: give each master a unique --id")]
    SameId { id: u64 },
    /// The sender has no cluster, and this master has one without it.
    #[error(
        "master {from} is new, and not one of this cluster's masters {members:?}: to add it, run `proffer master add \
         {from}`"
    )]
    New {
        from: u64,
        /// This cluster's masters.
        members: Vec<u64>,
    },
    /// The sender was removed from the cluster.
    #[error(
        "master {from} was removed from this cluster: run `proffer reset` on its machine, which can then join again \
         with a new id"
    )]
    Removed { from: u64 },
    /// The sender is not one of this cluster's masters.
    #[error("master {from} is not among the masters {members:?}: check --peers and --id on both")]
    Stranger {
        from: u64,
        /// This cluster's masters.
        members: Vec<u64>,
    },
    /// The sender belongs to another cluster.
    #[error(
        "master {from} belongs to cluster {theirs}, this one to cluster {ours}: check --peers and --data-dir on both"
    )]
    OtherCluster { from: u64, theirs: ClusterId, ours: ClusterId },
    /// The sender has the id but not the nonce of a master of this cluster.
    #[error(
        "master {from} is not the one that cluster {cluster_id} knows: its data directory was emptied or replaced, or \
         another master has the same --id. If that directory is lost, start it with an empty one and a new --id N, \
         then run `proffer master add N --replace {from}`"
    )]
    OtherNonce {
        from: u64,
        /// This master's cluster.
        cluster_id: ClusterId,
    },
    /// The sender has a cluster, which does not know this master.
    #[error(
        "master {from} is in cluster {cluster_id}, and this master is not: waiting until it is added (run `proffer \
         master add {id}`)"
    )]
    NotAdded {
        from: u64,
        /// The sender's cluster.
        cluster_id: ClusterId,
        /// This master.
        id: u64,
    },
    /// The sender's cluster has a master of this id, but with another nonce.
    #[error(
        "this master's data directory is empty, but master {from} is in cluster {cluster_id}, which knows another \
         directory of this master: waiting. If that directory is lost, start this master with a new --id N, then run \
         `proffer master add N --replace` with the old id. Otherwise restore it, or correct --peers"
    )]
    Wiped {
        from: u64,
        /// The sender's cluster.
        cluster_id: ClusterId,
    },
}

/// What a hello has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// Nothing that must be stored.
    Nothing,
    /// This master belongs to a cluster now. The caller must store the identity before it sends anything else or starts
    /// raft.
    Formed,
    /// The cluster has other members now. The caller stores the identity.
    Members,
}

/// A master's view of its cluster, while the cluster is being formed and afterwards.
#[derive(Debug, Clone)]
pub struct Formation {
    identity: Identity,
    /// The masters in the settings, this one among them. They form the cluster, if there is none yet.
    voters: BTreeSet<u64>,
    heard: BTreeMap<u64, Nonce>,
    /// It forms no cluster, but waits until one takes it in.
    joins: bool,
}

impl Formation {
    /// `voters` are all masters in the settings, including this one. A single master forms its cluster at once; the caller
    /// must still store the identity.
    pub fn new(identity: Identity, voters: BTreeSet<u64>) -> Formation {
        let mut formation = Formation { identity, voters, heard: BTreeMap::new(), joins: false };
        formation.heard.insert(formation.identity.id, formation.identity.nonce);
        formation.form_if_complete();
        formation
    }

    /// One that waits until a cluster takes it in. `voters` are where it looks for it.
    pub fn joining(identity: Identity, voters: BTreeSet<u64>) -> Formation {
        Formation { identity, voters, heard: BTreeMap::new(), joins: true }
    }

    /// This master's identity, with its cluster once that is formed.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The cluster's id, once it is formed.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.identity.cluster.as_ref().map(|cluster| cluster.cluster_id)
    }

    /// All masters, including this one.
    pub fn members(&self) -> Vec<u64> {
        match &self.identity.cluster {
            Some(cluster) => cluster.members.keys().copied().collect(),
            None => self.voters.iter().copied().collect(),
        }
    }

    /// The masters whose nonces are still missing.
    pub fn waits_for(&self) -> Vec<u64> {
        self.voters.iter().filter(|id| !self.heard.contains_key(id)).copied().collect()
    }

    /// The hello to send to a peer.
    pub fn hello(&self, to: u64, advertise: &str) -> Hello {
        let Identity { id, nonce, cluster } = self.identity.clone();
        Hello { id, to, nonce, cluster, advertise: advertise.to_owned() }
    }

    /// Processes a peer's hello.
    ///
    /// # Errors
    /// The connection must be refused.
    pub fn on_hello(&mut self, hello: &Hello) -> Result<Heard, Refusal> {
        let from = hello.id;
        let id = self.identity.id;
        if hello.to != id {
            return Err(Refusal::OtherTarget { from, to: hello.to, id });
        }
        if from == id {
            return Err(Refusal::SameId { id });
        }
        if let Some(heard) = self.adopt(hello) {
            return Ok(heard);
        }
        if !self.members().contains(&from) {
            return Err(self.stranger(hello));
        }
        match (&self.identity.cluster, &hello.cluster) {
            (Some(ours), Some(theirs)) if ours.cluster_id != theirs.cluster_id => {
                let (theirs, ours) = (theirs.cluster_id, ours.cluster_id);
                Err(Refusal::OtherCluster { from, theirs, ours })
            }
            (Some(ours), _) if ours.members.get(&from) != Some(&hello.nonce) => {
                Err(Refusal::OtherNonce { from, cluster_id: ours.cluster_id })
            }
            (Some(_), _) => Ok(Heard::Nothing),
            (None, Some(theirs)) if !theirs.members.contains_key(&id) => {
                Err(Refusal::NotAdded { from, cluster_id: theirs.cluster_id, id })
            }
            (None, Some(theirs))
                if theirs.members.get(&id) != Some(&self.identity.nonce)
                    || theirs.members.get(&from) != Some(&hello.nonce) =>
            {
                Err(Refusal::Wiped { from, cluster_id: theirs.cluster_id })
            }
            (None, _) => {
                self.heard.insert(from, hello.nonce);
                Ok(if self.form_if_complete() { Heard::Formed } else { Heard::Nothing })
            }
        }
    }

    /// Takes over a newer list of members from a peer, if both are on it.
    fn adopt(&mut self, hello: &Hello) -> Option<Heard> {
        let theirs = hello.cluster.as_ref().filter(|theirs| theirs.changed.is_some())?;
        let knows = |id, nonce| theirs.members.get(&id) == Some(&nonce);
        if !knows(self.identity.id, self.identity.nonce) || !knows(hello.id, hello.nonce) {
            return None;
        }
        let heard = match &self.identity.cluster {
            None => Heard::Formed,
            Some(ours) if ours.cluster_id == theirs.cluster_id && ours.index() < theirs.index() => {
                Heard::Members
            }
            Some(_) => return None,
        };
        self.identity.cluster = Some(theirs.clone());
        Some(heard)
    }

    /// Why one that is no member is refused.
    fn stranger(&self, hello: &Hello) -> Refusal {
        let (from, members) = (hello.id, self.members());
        match (&self.identity.cluster, &hello.cluster) {
            (Some(ours), Some(theirs)) if ours.cluster_id == theirs.cluster_id => Refusal::Removed { from },
            (Some(_), None) => Refusal::New { from, members },
            _ => Refusal::Stranger { from, members },
        }
    }

    /// The log says, as of entry `index`, that these are the members. Whether this is news; the caller then stores the
    /// identity. A member without a nonce keeps the one that is known.
    pub fn set_members(&mut self, index: u64, members: &BTreeMap<u64, (Option<Nonce>, String)>) -> bool {
        let Some(cluster) = &mut self.identity.cluster else { return false };
        if index <= cluster.index() {
            return false;
        }
        let founders = cluster.founders();
        let nonce = |id: &u64, given: &Option<Nonce>| given.or_else(|| cluster.members.get(id).copied());
        let nonces = members.iter().filter_map(|(id, (given, _))| Some((*id, nonce(id, given)?))).collect();
        let addresses = members.iter().map(|(id, (_, address))| (*id, address.clone())).collect();
        cluster.members = nonces;
        cluster.changed = Some(Changed { index, founders, addresses });
        true
    }

    fn form_if_complete(&mut self) -> bool {
        let complete = !self.joins && self.identity.cluster.is_none() && self.heard.keys().eq(&self.voters);
        if complete {
            self.identity.cluster = Some(Membership::of(self.heard.clone()));
        }
        complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proffer_wal::SimDisk;

    const DIR: &str = "/data";

    fn identity(id: u64) -> Identity {
        Identity { id, nonce: Nonce([id as u8; 16]), cluster: None }
    }

    fn voters() -> BTreeSet<u64> {
        BTreeSet::from([1, 2, 3])
    }

    fn formation(id: u64) -> Formation {
        Formation::new(identity(id), voters())
    }

    fn tell(from: &Formation, to: &mut Formation) -> Result<Heard, Refusal> {
        let hello = from.hello(to.identity().id, "host:1");
        assert_eq!(Hello::decode(&hello.encode()), Some(hello.clone()));
        to.on_hello(&hello)
    }

    fn formed() -> [Formation; 3] {
        let [mut a, mut b, mut c] = [formation(1), formation(2), formation(3)];
        assert_eq!(tell(&a, &mut b), Ok(Heard::Nothing));
        assert_eq!(tell(&c, &mut b), Ok(Heard::Formed));
        assert_eq!(tell(&b, &mut a), Ok(Heard::Nothing));
        assert_eq!((a.cluster_id(), a.waits_for()), (None, vec![3]));
        assert_eq!(tell(&c, &mut a), Ok(Heard::Formed));
        assert_eq!(tell(&a, &mut c), Ok(Heard::Nothing));
        assert_eq!(tell(&b, &mut c), Ok(Heard::Formed));
        assert!(
            a.cluster_id().is_some() && a.cluster_id() == b.cluster_id() && b.cluster_id() == c.cluster_id()
        );
        assert_eq!(tell(&a, &mut b), Ok(Heard::Nothing));
        [a, b, c]
    }

    #[test]
    fn all_form_the_same_cluster_and_one_alone_at_once() {
        formed();
        let alone = Formation::new(identity(7), BTreeSet::from([7]));
        assert!(alone.cluster_id().is_some());
    }

    #[test]
    fn a_wiped_master_waits_and_is_refused() {
        let [mut a, b, c] = formed();
        let mut wiped = Formation::new(Identity { nonce: Nonce([9; 16]), ..identity(3) }, voters());
        let cluster_id = a.cluster_id().unwrap();
        assert_eq!(tell(&wiped, &mut a), Err(Refusal::OtherNonce { from: 3, cluster_id }));
        assert_eq!(tell(&a, &mut wiped), Err(Refusal::Wiped { from: 1, cluster_id }));
        assert_eq!(tell(&b, &mut wiped), Err(Refusal::Wiped { from: 2, cluster_id }));
        assert_eq!(wiped.cluster_id(), None);
        assert!(tell(&c, &mut a).is_ok(), "the true one is welcome");
    }

    /// The one dangerous order: a peer is wiped while the others form. Whoever knows the wiped peer's old
    /// nonce and whoever knows its new one end in different clusters, and at most one of these has a majority.
    #[test]
    fn a_wipe_while_forming_gives_no_second_majority() {
        let [mut a, b, mut c] = [formation(1), formation(2), formation(3)];
        tell(&a, &mut c).unwrap();
        tell(&b, &mut a).unwrap();
        assert_eq!(tell(&c, &mut a), Ok(Heard::Formed), "master 1 forms with the old nonce");
        let mut wiped = Formation::new(Identity { nonce: Nonce([9; 16]), ..identity(2) }, voters());
        assert_eq!(tell(&wiped, &mut c), Ok(Heard::Formed), "master 3 forms with the new nonce");
        assert_ne!(a.cluster_id(), c.cluster_id());
        tell(&c, &mut wiped).unwrap();
        assert!(tell(&a, &mut wiped).is_err());
        assert_eq!(wiped.cluster_id(), None, "so the second cluster has one master of three");
    }

    #[test]
    fn strangers_and_wrong_addresses_are_refused() {
        let mut a = formation(1);
        let stranger = Formation::new(identity(9), BTreeSet::from([1, 9]));
        assert!(matches!(tell(&stranger, &mut a), Err(Refusal::Stranger { from: 9, .. })));
        let twin = Formation::new(Identity { nonce: Nonce([8; 16]), ..identity(1) }, voters());
        assert_eq!(tell(&twin, &mut a), Err(Refusal::SameId { id: 1 }));
        let misled = formation(2).hello(3, "");
        assert_eq!(a.on_hello(&misled), Err(Refusal::OtherTarget { from: 2, to: 3, id: 1 }));
        let other = Formation::new(Identity { nonce: Nonce([5; 16]), ..identity(2) }, BTreeSet::from([1, 2]));
        let mut elsewhere = Formation::new(identity(1), BTreeSet::from([1, 2]));
        tell(&other, &mut elsewhere).unwrap();
        let [_, mut b, _] = formed();
        let hello = elsewhere.hello(2, "");
        assert!(matches!(b.on_hello(&hello), Err(Refusal::OtherCluster { from: 1, .. })));
    }

    fn members(list: &[(u64, Option<u8>)]) -> BTreeMap<u64, (Option<Nonce>, String)> {
        let member =
            |(id, nonce): &(u64, Option<u8>)| (*id, (nonce.map(|n| Nonce([n; 16])), format!("m{id}:1")));
        list.iter().map(member).collect()
    }

    #[test]
    fn a_new_master_joins_once_the_log_has_it() {
        let [mut a, mut b, _] = formed();
        let mut new = Formation::joining(identity(4), BTreeSet::from([1, 2, 3, 4]));
        assert!(matches!(tell(&new, &mut a), Err(Refusal::New { from: 4, .. })));
        assert!(matches!(tell(&a, &mut new), Err(Refusal::NotAdded { from: 1, id: 4, .. })));
        let now = members(&[(1, None), (3, None), (4, Some(4))]);
        assert!(a.set_members(17, &now) && !a.set_members(17, &now), "an entry counts once");
        assert_eq!(tell(&a, &mut new), Ok(Heard::Formed));
        assert_eq!((new.cluster_id(), new.members()), (a.cluster_id(), vec![1, 3, 4]));
        assert_eq!(new.identity().cluster.as_ref().map(Membership::founders), Some(vec![1, 2, 3]));
        assert_eq!(tell(&new, &mut a), Ok(Heard::Nothing));
        assert_eq!(tell(&b, &mut a), Err(Refusal::Removed { from: 2 }));
        assert!(tell(&new, &mut b).is_err(), "a removed master learns nothing");
    }

    /// While a master was away, all others were replaced.
    #[test]
    fn a_master_that_was_away_meets_those_that_came() {
        let [mut a, _, mut away] = formed();
        a.set_members(9, &members(&[(1, None), (3, None), (4, Some(4)), (5, Some(5))]));
        let mut new = Formation::new(identity(4), BTreeSet::from([1, 4]));
        tell(&a, &mut new).unwrap();
        assert!(new.set_members(12, &members(&[(3, None), (4, None), (5, None)])));
        assert_eq!(tell(&new, &mut away), Ok(Heard::Members));
        assert_eq!(away.members(), [3, 4, 5]);
        assert!(matches!(tell(&a, &mut away), Err(Refusal::Removed { from: 1 })));
    }

    #[test]
    fn a_directory_with_changed_members_opens_with_any_peers() {
        let disk = SimDisk::new();
        let dir = Path::new(DIR);
        disk.create_dir_all(dir).unwrap();
        let [mut a, ..] = formed();
        a.set_members(9, &members(&[(1, None), (4, Some(4)), (5, Some(5))]));
        a.identity().store(&disk, dir).unwrap();
        let open = |voters: &[u64]| {
            Identity::open(&disk, dir, 1, &voters.iter().copied().collect(), Nonce([4; 16])).unwrap()
        };
        assert_eq!(&open(&[1, 2, 3]), a.identity());
        assert_eq!(&open(&[1]), a.identity());
    }

    #[test]
    fn a_directory_serves_only_its_own_master_and_cluster() {
        let disk = SimDisk::new();
        let dir = Path::new(DIR);
        let open = |id, voters: &BTreeSet<u64>| Identity::open(&disk, dir, id, voters, Nonce([4; 16]));
        let fresh = open(1, &voters()).unwrap();
        assert_eq!(fresh, Identity { id: 1, nonce: Nonce([4; 16]), cluster: None });
        let [formed, ..] = formed();
        formed.identity().store(&disk, dir).unwrap();
        disk.crash(1);
        assert_eq!(&open(1, &voters()).unwrap(), formed.identity());
        let before = disk.files();
        assert!(matches!(open(2, &voters()), Err(IdentityError::OtherId { found: 1, given: 2, .. })));
        assert!(matches!(open(1, &BTreeSet::from([1, 2])), Err(IdentityError::OtherPeers { .. })));
        disk.flip_bit(&path_of(dir), 20, 1);
        let refused = open(1, &voters()).unwrap_err().to_string();
        assert!(refused.contains("/data/identity"), "{refused}");
        disk.flip_bit(&path_of(dir), 20, 1);
        assert_eq!(before, disk.files());
        disk.remove(&path_of(dir)).unwrap();
        disk.create_dir_all(&dir.join("log")).unwrap();
        assert!(matches!(open(1, &voters()), Err(IdentityError::Incomplete { .. })));
    }
}

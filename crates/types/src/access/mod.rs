//! Who may come in: the records of keys, tokens and accounts that all masters share, and the orders that change them.
//!
//! Nothing here opens anything by itself. Of tokens there is the SHA-256 of their secret, of nodes the SHA-256 of their
//! public key; private keys are encrypted with a key that only masters have.

mod canonical;
mod policy;
#[doc(hidden)]
pub mod provider;
mod sight;

use core::net::IpAddr;
use std::fmt;
use std::sync::Arc;

pub use policy::{Action, Denied, Object, Permission, Reach, Verdict};
pub use sight::{RunAs, Sight};

use crate::command::Rejection;
#[doc(inline)]
pub use crate::legacy::grants::authorise;
use crate::maintenance::Moment;
use crate::{AgentId, ClusterTime, FrameworkId, MasterId, NameError, Role, record};

/// The account of `proffer-services`. The masters create it.
pub const SERVICES_ACCOUNT: &str = "proffer-services";
/// The prefix of the secrets that hold the values of projects' revisions. Lists omit them.
pub const REVISION_SECRET: &str = "proffer-revision.";

/// In a request to revoke a node, this key stands for all [`UnknownAgent`]s.
pub const UNKNOWN_KEYS: &str = "unknown";

/// Whether connections are encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protection {
    /// They are not. Callers prove nothing.
    #[default]
    Off,
    /// Callers may do either, while a running cluster is being secured.
    Optional,
    /// All are.
    Required,
}

impl Protection {
    /// Every value, by its number in the log.
    pub const ALL: [Self; 3] = [Self::Off, Self::Optional, Self::Required];
}

enum_names!(Protection { Off = "off", Optional = "optional", Required = "required", });

/// The public part of a token, which names it in lists and in the log and opens nothing: 60 random bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub u64);

impl TokenId {
    /// How many bits it has.
    pub const BITS: u32 = 60;
    /// In the text each letter has five bits.
    const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

    /// `None` for a number that no token has.
    pub fn from_number(number: u64) -> Option<Self> {
        (number >> Self::BITS == 0).then_some(Self(number))
    }

    /// Reads what [`fmt::Display`] writes: the first of the long parts of a token.
    pub fn parse(text: &str) -> Option<Self> {
        let value = |letter| Self::LETTERS.iter().position(|known| *known == letter);
        let number = text.bytes().try_fold(0, |sum, letter| Some(sum << 5 | value(letter)? as u64));
        number.filter(|_| text.len() == Self::BITS as usize / 5).map(Self)
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shifts = (0..Self::BITS).step_by(5).rev();
        shifts
            .try_for_each(|shift| write!(f, "{}", char::from(Self::LETTERS[(self.0 >> shift & 31) as usize])))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenId({self})")
    }
}

/// SHA-256 of a node's public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub [u8; 32]);

impl KeyId {
    /// Reads what [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.as_bytes();
        let digit = |byte: u8| char::from(byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase());
        let mut bytes = [0; 32];
        if digits.len() != 2 * bytes.len() {
            return None;
        }
        for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
            *byte = u8::try_from(16 * digit(pair[0])? + digit(pair[1])?).ok()?;
        }
        Some(Self(bytes))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyId({self})")
    }
}

/// One of the cluster's certificate authorities. The one with the highest number signs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// Counts from 1.
    pub number: u32,
    /// Its certificate (DER).
    pub certificate: Vec<u8>,
    /// The same key, certified by the authority before it (DER); empty for the first.
    pub cross: Vec<u8>,
    /// Its private key, sealed.
    pub key: Vec<u8>,
    /// The number of the cluster key that opens it.
    pub sealed_with: u32,
}

/// What a join token lets in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeKind {
    Master,
    Agent,
}

impl NodeKind {
    /// The word for people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Agent => "agent",
        }
    }
}

/// Lets nodes join. It stays known after its end, so that its next use can be told why it fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    pub id: TokenId,
    /// SHA-256 of the secret.
    pub secret: [u8; 32],
    pub node: NodeKind,
    /// How many more nodes it lets in.
    pub uses: u32,
    /// It ends at whichever comes first: cluster time stands still while no master runs.
    pub until: Moment,
    /// An operator has ended it.
    pub revoked: bool,
}

impl JoinToken {
    /// Why it lets nobody in any more; `None` while it does.
    pub fn end(&self, now: Moment) -> Option<Rejection> {
        if self.revoked {
            Some(Rejection::JoinTokenRevoked)
        } else if self.until.has_come(now) {
            Some(Rejection::JoinTokenExpired)
        } else if self.uses == 0 {
            Some(Rejection::JoinTokenUsedUp)
        } else {
            None
        }
    }
}

/// A node that is known by its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub key: KeyId,
    /// The host name that it gave, for people.
    pub name: String,
    /// Which master it is, or which agent since it first registered.
    pub role: NodeRole,
    /// The token that let it in; `None` if it enrolled on a connection that was not encrypted.
    pub token: Option<TokenId>,
    /// Other join tokens that it has joined with since, sorted. Those that can no longer be used are dropped over time.
    pub later_tokens: Vec<TokenId>,
    /// Its key opens nothing any more.
    pub revoked: bool,
}

/// An agent that was rejected after a restore because its key is unknown. It may have joined after the backup, and hold volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct UnknownAgent {
    pub key: KeyId,
    /// As it claims; nothing verifies this.
    pub hostname: String,
    /// The IP address that it connected from.
    pub address: String,
}

/// A provider's machine that is being created or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct MachineRecord {
    /// Its host name, without a domain.
    pub name: String,
    /// These masters created it, and no agent has registered with its name since.
    pub is_new: bool,
    /// The join token that it was given.
    pub token: Option<TokenId>,
    /// Until then the provider may be deleting it, so its agents get no volumes.
    pub fenced_until: ClusterTime,
}

/// The name of the machine with this host name: the part before the domain.
pub fn machine_name(hostname: &str) -> &str {
    hostname.split('.').next().unwrap_or(hostname)
}

/// What a known node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeRole {
    Master(MasterId),
    /// An agent, with its id once it has one.
    Agent(Option<AgentId>),
}

impl NodeRole {
    /// What a join token for it is made for.
    pub fn kind(self) -> NodeKind {
        match self {
            Self::Master(_) => NodeKind::Master,
            Self::Agent(_) => NodeKind::Agent,
        }
    }
}

/// A person or a program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    pub name: Arc<str>,
    /// Grows with each change, so that what was allowed before a change is not done after it.
    pub revision: u64,
    /// What it may do.
    pub grants: Arc<[record::Grant]>,
    /// How it proves who it is.
    pub tokens: Vec<AccountToken>,
    /// Present if a provider's rules decide its grants.
    pub identity: Option<provider::Identity>,
}

/// One way for an account to prove who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountToken {
    pub id: TokenId,
    /// SHA-256 of the secret.
    pub secret: [u8; 32],
    /// Its end; `None` for a token that lasts until it is revoked.
    pub until: Option<Moment>,
    /// Addresses from which it counts; empty for all.
    pub from: Vec<Network>,
    /// It was made for a browser that has signed in.
    pub browser: bool,
    /// Present if it comes from a sign-in with a provider.
    pub session: Option<provider::Session>,
}

/// Addresses that begin with the same bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Network {
    address: IpAddr,
    bits: u8,
}

impl Network {
    /// The addresses whose first `bits` bits are those of `address`.
    pub fn new(address: IpAddr, bits: u8) -> Option<Self> {
        let (address, most) = match address.to_canonical() {
            IpAddr::V4(v4) => {
                let mask = u32::MAX.checked_shl(32 - u32::from(bits.min(32))).unwrap_or(0);
                (IpAddr::from((u32::from(v4) & mask).to_be_bytes()), 32)
            }
            IpAddr::V6(v6) => {
                let mask = u128::MAX.checked_shl(128 - u32::from(bits.min(128))).unwrap_or(0);
                (IpAddr::from((u128::from(v6) & mask).to_be_bytes()), 128)
            }
        };
        (bits <= most).then_some(Self { address, bits })
    }

    /// Reads `10.0.0.0/8`, or one address.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let address: IpAddr = address.trim().parse().ok()?;
        let all = if address.to_canonical().is_ipv4() { 32 } else { 128 };
        Self::new(address, bits.map_or(Some(all), |bits| bits.trim().parse().ok())?)
    }

    /// The first address.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// How many bits count.
    pub fn bits(&self) -> u8 {
        self.bits
    }

    /// Whether an address is one of them.
    pub fn contains(&self, address: IpAddr) -> bool {
        Self::new(address, self.bits).is_some_and(|network| network == *self)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.bits)
    }
}

/// What an account may do in a part of the role tree. Grants only add.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    pub policy: Policy,
    pub roles: Subtree,
    /// The Unix users that its tasks may run as; empty for `nobody` alone. An administrator of everything may use all.
    pub users: Vec<String>,
}

impl Grant {
    /// In [`Grant::users`], stands for every Unix user. Not `*`, which earlier versions stored as an ordinary name.
    pub const ANY_USER: &str = "(any)";

    /// Reads `framework:eng/web`, as [`fmt::Display`] writes it; `framework` alone means everywhere.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (policy, roles) = text.split_once(':').unwrap_or((text, "/"));
        let policy =
            Policy::ALL.into_iter().find(|known| known.name() == policy.trim()).ok_or_else(|| {
                let names = Policy::BY_POWER.map(Policy::name).join(", ");
                format!("{}: a grant is POLICY:ROLE, and the policies are {names}", crate::text::quoted(text))
            })?;
        let roles = Subtree::parse(roles).map_err(|error| format!("the role of {text:?} {error}"))?;
        Ok(Self { policy, roles, users: Vec::new() })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.policy.name(), self.roles)
    }
}

/// What a caller may do, by what it has proved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rights {
    /// The cluster asks nobody who he is: everything that people and nodes can do.
    Open,
    /// The cluster is being secured, and this caller does not take part yet: what it could do before, but nothing that
    /// would outlast the change.
    Tolerated,
    /// A cluster that is secured knows nothing of this caller.
    Nobody,
    /// An agent.
    Agent,
    /// Root on a master.
    Root,
    /// A master's own timers.
    Master,
    /// An account.
    Granted(Arc<[Grant]>),
}

/// A fixed set of actions; [`policy`](self) has the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Policy {
    Viewer,
    Framework,
    Operator,
    Admin,
    /// A viewer that also reads the output and files of tasks.
    Logs,
}

impl Policy {
    /// Every policy, by its number in the log minus 1.
    pub const ALL: [Self; 5] = [Self::Viewer, Self::Framework, Self::Operator, Self::Admin, Self::Logs];
    /// Every policy, the least powerful first.
    pub const BY_POWER: [Self; 5] = [Self::Viewer, Self::Logs, Self::Framework, Self::Operator, Self::Admin];

    /// The word for people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Framework => "framework",
            Self::Operator => "operator",
            Self::Admin => "admin",
            Self::Logs => "logs",
        }
    }
}

/// A role with all below it, or everything.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subtree {
    All,
    Below(Role),
}

impl Subtree {
    /// Reads a role, or `/` for everything.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let text = text.trim();
        let role = text.strip_prefix('/').unwrap_or(text);
        if role.is_empty() && !text.is_empty() {
            return Ok(Self::All);
        }
        Role::new(role.strip_suffix('/').unwrap_or(role)).map(Self::Below)
    }

    /// Whether a role is in it: `eng` has `eng` and `eng/web`, never `engineering`. `slave_public` lacks the edge proxy's role.
    pub fn covers(&self, role: &Role) -> bool {
        match self {
            Self::All => true,
            Self::Below(top) => role.is_within(top) && !(top.is_public() && role.is_edge()),
        }
    }

    /// Whether all of another one is in it.
    pub fn contains(&self, other: &Self) -> bool {
        match other {
            Self::All => *self == Self::All,
            Self::Below(role) => self.covers(role),
        }
    }
}

impl fmt::Display for Subtree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("/"),
            Self::Below(role) => f.write_str(role.as_str()),
        }
    }
}

/// A value that tasks of a role may be given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secret {
    pub role: Role,
    pub name: Arc<str>,
    /// Counts from 1 with each change. A launch keeps the one that it was accepted with.
    pub version: u64,
    /// The value, sealed.
    pub sealed: Vec<u8>,
    /// The number of the cluster key that opens it.
    pub sealed_with: u32,
    /// When it was changed, for people.
    pub wall_ms: u64,
}

impl Secret {
    /// The `sealed_with` of a value that an insecure cluster has stored. Securing the cluster encrypts it.
    pub const UNENCRYPTED: u32 = 0;
}

/// A change of what is above.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum AccessOrder {
    /// The cluster gets its first authority, or the next one.
    AddAuthority(Authority),
    /// Nobody trusts authorities below this number any more.
    RetireAuthorities { below: u32 },
    /// The cluster gets another cluster key, and an authority whose key is sealed with it. `masters` have stored the cluster
    /// key, or are knowingly left without it: all that have keys, or this is refused.
    ReplaceKey { authority: Authority, masters: Vec<MasterId> },
    /// A secret is sealed with another cluster key. Nothing happens if it has another version by now.
    Reseal(Secret),
    /// Masters believe each other only by authorities from this number on.
    TrustMasters { from: u32 },
    /// Whether connections are encrypted.
    Protect(Protection),
    /// A new join token.
    AddJoinToken(JoinToken),
    /// A node joins. The same key joins once, however often it says so.
    Admit {
        key: KeyId,
        kind: NodeKind,
        name: String,
        /// The token that it has shown; `None` if a running agent enrols.
        token: Option<TokenId>,
        /// For a master that is part of the cluster already, and gets its keys: which it is.
        master: Option<MasterId>,
    },
    /// A node's key opens nothing any more, nor does any token that it has joined with.
    RevokeNode { key: KeyId },
    /// A token of either kind ends.
    RevokeToken { token: TokenId },
    /// Adds a grant, or replaces the one with the same key. Creates the account if necessary.
    Grant { account: Arc<str>, grant: record::Grant },
    /// An account loses a grant.
    Withdraw { account: Arc<str>, grant: record::Grant },
    /// An account gets a token.
    AddToken { account: Arc<str>, token: AccountToken },
    /// An account ends, with its grants and tokens.
    RemoveAccount { account: Arc<str> },
    /// A framework belongs to an account as soon as that subscribes for it.
    GiveFramework { framework: FrameworkId, account: Arc<str> },
    /// A secret's next version. The version is 0: it gets its number when this is applied.
    PutSecret(Secret),
    /// A secret is forgotten.
    DeleteSecret { role: Role, name: Arc<str> },
    /// Somebody is about to do something that changes nothing here, but must be known afterwards.
    Audited { action: Action, object: String },
    /// Replaces the record of a machine. One that is neither new nor fenced is dropped.
    PutMachine(MachineRecord),
    /// Blocks the creation of volumes until this agent has joined again and reported, or the restore is finished.
    NoteUnknownAgent(UnknownAgent),
    /// Stops waiting for unknown agents, until the next restore.
    FinishRestore,
    /// Changes an identity provider or one of its sessions.
    Provider(Box<provider::ProviderOrder>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subtree_is_told_from_a_longer_name() {
        let eng = Subtree::parse("eng").expect("a role");
        let covered = ["eng", "eng/web", "engineering", "*", "en"];
        let covered = covered.map(|role| eng.covers(&Role::new(role).expect("a role")));
        assert_eq!(covered, [true, true, false, false, false]);
        assert!(Subtree::All.contains(&eng) && !eng.contains(&Subtree::All));
        let [public, team, edge] = ["slave_public", "slave_public/eng", crate::team::EDGE_ROLE]
            .map(|role| Subtree::parse(role).expect("a role"));
        assert!(public.contains(&team) && !public.contains(&edge));
    }

    #[test]
    fn a_key_is_read_as_it_is_written() {
        let key = KeyId(std::array::from_fn(|at| 7 * at as u8));
        let text = key.to_string();
        assert_eq!(KeyId::parse(&text), Some(key));
        for wrong in ["", &text[1..], &text.to_uppercase(), &text.replace('0', "+"), &"ü".repeat(32)] {
            assert_eq!(KeyId::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_grant_is_read_as_it_is_written() {
        for text in ["framework:eng/web", "admin:/", "viewer:*"] {
            assert_eq!(Grant::parse(text).expect(text).to_string(), text);
        }
        assert_eq!(Grant::parse("operator").expect("everywhere").roles, Subtree::All);
        for text in ["", "root:/", "viewer:", "viewer:a//b", "viewer: ", "Viewer:/"] {
            assert!(Grant::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_token_is_named_by_twelve_letters() {
        for (number, text) in [(0, "aaaaaaaaaaaa"), (33, "aaaaaaaaaabb"), ((1 << 60) - 1, "777777777777")] {
            let id = TokenId::from_number(number).expect("60 bits");
            assert_eq!(id.to_string(), text);
            assert_eq!(TokenId::parse(text), Some(id));
        }
        assert_eq!(TokenId::from_number(1 << 60), None);
        for text in ["", "aaaaaaaaaaa", "aaaaaaaaaaaaa", "aaaaaaaaaaa1", "Aaaaaaaaaaaa"] {
            assert_eq!(TokenId::parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_network_contains_what_begins_with_its_bits() {
        let network = |text| Network::parse(text).expect("a network");
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        assert!(network("10.1.0.0/16").contains(address("10.1.255.1")));
        assert!(!network("10.1.0.0/16").contains(address("10.2.0.1")));
        assert!(network("10.1.2.3").contains(address("::ffff:10.1.2.3")));
        assert!(!network("0.0.0.0/0").contains(address("::1")));
        assert!(network("fd00::/8").contains(address("fd12::1")));
        assert_eq!(network("10.1.2.3/8").to_string(), "10.0.0.0/8");
        for text in ["10.0.0.0/33", "x", "10.0.0.0/", "::/129"] {
            assert!(Network::parse(text).is_none(), "{text}");
        }
    }
}

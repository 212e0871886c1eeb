//! Who a task runs as.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use nix::unistd::{Group, Uid, User};
use proffer_types::container::UserNamespace;

use crate::{ContainerSpec, Users};

/// A user as the kernel knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// Why a task may not run as its user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    #[error("user {0:?} does not exist on this agent")]
    Unknown(String),
    #[error("user {0:?} is not allowed by this agent's --task-users")]
    NotAllowed(String),
    #[error("user {0:?} is not the agent's own, and it does not run as root")]
    NotOwn(String),
    #[error("user {0:?} cannot be looked up: {1}")]
    Lookup(String, String),
    #[error("group {0:?} does not exist on this agent, or its id is above 65535")]
    UnknownGroup(String),
    #[error(
        "user {0:?}: a group can be given only in a user namespace, and this task has the node's user ids"
    )]
    WithGroup(String),
    #[error(
        "the task would run as {0}:{1}, but a user namespace has only the ids 0 to 65535; choose a lower user and \
         group. An image's files with higher owners belong to 65534:65534"
    )]
    TooHigh(u32, u32),
    #[error("groups can be added only with an image, and in a user namespace or a privileged task")]
    AddedGroups,
}

impl Account {
    /// An account in a user namespace.
    pub(crate) fn private(uid: u32, gid: u32) -> Result<Self, Refused> {
        if uid.max(gid) < Users::RANGE { Ok(Self { uid, gid }) } else { Err(Refused::TooHigh(uid, gid)) }
    }
}

/// Stands for every user but root among those that are allowed.
const ANY: &str = "*";
/// Who a task runs as that names nobody else.
const NOBODY: &str = "nobody";
/// How long an answer is believed: users may be kept elsewhere than in the file that is looked at.
const BELIEVED: Duration = Duration::from_secs(10);
/// Most answers that are kept; a task may name anything.
const KNOWN_MAX: usize = 256;

/// Finds the account of `name`; an empty name is `nobody`, or the agent's own user if that is not root. `nobody` is
/// always allowed, others if they are among `allowed`; root only by its name.
fn account(name: &str, allowed: &BTreeSet<String>) -> Result<Account, Refused> {
    // The node's groups, such as `docker`, are privileges that --task-users does not grant.
    if name.contains(':') {
        return Err(Refused::WithGroup(name.to_owned()));
    }
    let own = Uid::effective();
    let found = match name {
        "" if !own.is_root() => User::from_uid(own),
        "" => User::from_name(NOBODY),
        name => User::from_name(name),
    };
    let shown = if name.is_empty() { NOBODY } else { name };
    let user = match found {
        Ok(Some(user)) => user,
        // A uid without an entry is common in images of containers.
        Ok(None) if name.is_empty() && !own.is_root() => {
            return Ok(Account { uid: own.as_raw(), gid: nix::unistd::Gid::effective().as_raw() });
        }
        Ok(None) => return Err(Refused::Unknown(shown.to_owned())),
        Err(error) => return Err(Refused::Lookup(shown.to_owned(), error.to_string())),
    };
    let account = Account { uid: user.uid.as_raw(), gid: user.gid.as_raw() };
    let listed = allowed.contains(shown) || (account.uid != 0 && (shown == NOBODY || allowed.contains(ANY)));
    if own.is_root() && !listed {
        return Err(Refused::NotAllowed(shown.to_owned()));
    }
    if !own.is_root() && user.uid != own {
        return Err(Refused::NotOwn(shown.to_owned()));
    }
    Ok(account)
}

/// Checks the groups that a task adds. Those of the node are privileges, as in [`account`].
pub(crate) fn check_added_groups(spec: &ContainerSpec, private: bool) -> Result<(), Refused> {
    match &spec.image {
        _ if spec.options.groups.is_empty() => Ok(()),
        Some(image) if private => {
            image.groups.iter().try_for_each(|gid| Account::private(image.uid, *gid).map(drop))
        }
        Some(_) if spec.privileges.is_elevated() => Ok(()),
        _ => Err(Refused::AddedGroups),
    }
}

/// The account of an elevated task without an image, to which `--task-users` does not apply. It is never cached, or other
/// tasks would get it too.
pub(crate) fn any_account(name: &str) -> Result<Account, Refused> {
    account(name, &BTreeSet::from([name.to_owned()]))
}

/// The node's user ids that unprivileged tasks can have, except root's.
pub(crate) fn task_uids(users: &Users, allowed: &BTreeSet<String>) -> Vec<std::ops::RangeInclusive<u32>> {
    if allowed.contains(ANY) {
        return std::iter::once(1..=u32::MAX).collect();
    }
    let named =
        allowed.iter().map(String::as_str).chain([NOBODY]).filter_map(|name| User::from_name(name).ok()?);
    let named = named.map(|user| user.uid.as_raw()).filter(|uid| *uid != 0).map(|uid| uid..=uid);
    named.chain((users.ranges > 0).then(|| users.base..=users.first(users.ranges) - 1)).collect()
}

/// What a task that runs as `name` calls its user.
pub(crate) fn login(name: &str) -> String {
    static DEFAULT: OnceLock<String> = OnceLock::new();
    let default = || {
        let own = Uid::effective();
        let named = if own.is_root() { None } else { User::from_uid(own).ok().flatten() };
        match named {
            Some(user) => user.name,
            None if own.is_root() => NOBODY.to_owned(),
            None => own.to_string(),
        }
    };
    if name.is_empty() {
        DEFAULT.get_or_init(default).clone()
    } else {
        name.split(':').next().unwrap_or(name).to_owned()
    }
}

/// Finds the account of `name` inside a range of ids that nobody else has: any name of this node, or any number, for
/// what it is outside is nobody.
fn private_account(name: &str) -> Result<Account, Refused> {
    if let Some((user, group)) = name.split_once(':') {
        let named = || Some(Group::from_name(group).ok()??.gid.as_raw());
        let gid = group.parse().ok().or_else(named).filter(|gid| *gid < Users::RANGE);
        let gid = gid.ok_or_else(|| Refused::UnknownGroup(group.to_owned()))?;
        return Ok(Account { gid, ..private_account(user)? });
    }
    if let Ok(uid) = name.parse::<u32>() {
        return Account::private(uid, uid);
    }
    let shown = if name.is_empty() { NOBODY } else { name };
    match User::from_name(shown) {
        Ok(Some(user)) => Account::private(user.uid.as_raw(), user.gid.as_raw()),
        Ok(None) => Err(Refused::Unknown(shown.to_owned())),
        Err(error) => Err(Refused::Lookup(shown.to_owned(), error.to_string())),
    }
}

/// What was looked up. A look-up reads several files and may ask a daemon; the answers are believed while the file of
/// users is the same, and for a while.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    known: BTreeMap<(String, bool), Account>,
    file: Option<(u64, i64, i64, u64)>,
    since: Option<Instant>,
}

impl Accounts {
    /// The account that a container runs as.
    pub(crate) fn of(
        &mut self,
        spec: &ContainerSpec,
        private: bool,
        allowed: &BTreeSet<String>,
    ) -> Result<Account, Refused> {
        let account = match &spec.image {
            // An image has users of its own.
            Some(image) if private => Account::private(image.uid, image.gid),
            Some(image) if spec.privileges.is_elevated() => Ok(Account { uid: image.uid, gid: image.gid }),
            None if spec.privileges.is_elevated() => any_account(&spec.user),
            _ => {
                let mut found = self.find(&spec.user, private, allowed);
                // Mesos clients send the user of their scheduler's host. In a user namespace a name grants nothing.
                let is_mesos = || spec.env.iter().any(|(name, _)| name == "MESOS_SANDBOX");
                if matches!(found, Err(Refused::Unknown(_) | Refused::TooHigh(..)))
                    && spec.container.users == UserNamespace::Private
                    && is_mesos()
                {
                    found = self.find("", private, allowed);
                }
                found
            }
        };
        check_added_groups(spec, private).and(account)
    }

    /// The account of a user, in a range of its own or among the node's.
    pub(crate) fn find(
        &mut self,
        name: &str,
        private: bool,
        allowed: &BTreeSet<String>,
    ) -> Result<Account, Refused> {
        let now = Instant::now();
        let file = fs::metadata("/etc/passwd").ok();
        let file = file.map(|meta| (meta.ino(), meta.mtime(), meta.mtime_nsec(), meta.size()));
        if self.file != file || self.since.is_none_or(|since| now.duration_since(since) > BELIEVED) {
            *self = Self { file, since: Some(now), ..Self::default() };
        }
        let key = (name.to_owned(), private);
        if let Some(account) = self.known.get(&key) {
            return Ok(*account);
        }
        let account = if private { private_account(name)? } else { account(name, allowed)? };
        if self.known.len() < KNOWN_MAX {
            self.known.insert(key, account);
        }
        Ok(account)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_users_that_are_allowed() {
        let allowed = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let (none, any, root) = (allowed(&[]), allowed(&["*"]), allowed(&["root"]));
        if !Uid::effective().is_root() {
            assert!(matches!(account("root", &root), Err(Refused::NotOwn(_))));
            return;
        }
        for names in [&none, &any] {
            assert_eq!(account("root", names), Err(Refused::NotAllowed("root".into())));
        }
        assert_eq!(account("root", &root), Ok(Account { uid: 0, gid: 0 }));
        assert_eq!(account("daemon", &none), Err(Refused::NotAllowed("daemon".into())));
        assert_eq!(account("daemon", &root), Err(Refused::NotAllowed("daemon".into())));
        assert!(account("daemon", &any).is_ok() && account("daemon", &allowed(&["daemon"])).is_ok());
        assert_eq!(account("proffer-no-such", &any), Err(Refused::Unknown("proffer-no-such".into())));
        assert_eq!(account("", &none), account("nobody", &none));
        assert_ne!(account("", &none).map(|account| account.uid), Ok(0));
        // Twice: found, and then known.
        let mut accounts = Accounts::default();
        for _ in 0..2 {
            assert_eq!(accounts.find("root", true, &none), Ok(Account { uid: 0, gid: 0 }));
            assert_eq!(accounts.find("root", false, &none), Err(Refused::NotAllowed("root".into())));
            assert_eq!(accounts.find("1234", true, &none), Ok(Account { uid: 1234, gid: 1234 }));
            assert_eq!(accounts.find("1234:root", true, &none), Ok(Account { uid: 1234, gid: 0 }));
            assert_eq!(accounts.find("nobody:0", false, &any), Err(Refused::WithGroup("nobody:0".into())));
            assert_eq!(accounts.find("1234", false, &any), Err(Refused::Unknown("1234".into())));
            assert_eq!(accounts.find("65536", true, &none), Err(Refused::TooHigh(65_536, 65_536)));
        }
    }
}

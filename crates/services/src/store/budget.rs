//! How teams share the state store. Services, packages and jobs write to it independently, and all report here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use proffer_types::limits::{STATE_BYTES_MAX, STATE_KEYS_MAX};

use super::Error;
use super::record::Usage;

/// The store's limits, less what the edge proxy's claims and a concurrent write may take.
pub(super) const CAPACITY: Usage = Usage { keys: STATE_KEYS_MAX - 1_000, bytes: STATE_BYTES_MAX - (1 << 20) };
/// A team may hold this many times what stays free. So a team alone can fill 15/16, and the next one always finds room.
const TIMES_FREE: usize = 15;

/// What each team has stored. Records of no team are under the empty name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Accounts {
    teams: BTreeMap<String, Usage>,
    pub(super) total: Usage,
}

impl Accounts {
    pub(crate) fn replace(&mut self, team: &str, old: Usage, new: Usage) {
        self.total = self.total.plus(new).minus(old);
        match self.of(team).plus(new).minus(old) {
            own if own == Usage::default() => self.teams.remove(team),
            own => self.teams.insert(team.to_owned(), own),
        };
    }

    fn plus(mut self, other: &Self) -> Self {
        other.teams.iter().for_each(|(team, usage)| self.replace(team, Usage::default(), *usage));
        self
    }

    fn of(&self, team: &str) -> Usage {
        self.teams.get(team).copied().unwrap_or_default()
    }

    /// What `team` holds here and in `other`, and what both leave free.
    fn standing(&self, other: &Self, team: &str) -> (Usage, Usage) {
        (self.of(team).plus(other.of(team)), CAPACITY.minus(self.total).minus(other.total))
    }

    /// Whether `team` holds more than half of what the other teams leave.
    pub(crate) fn is_large(&self, other: &Self, team: &str) -> bool {
        let (own, free) = self.standing(other, team);
        own.exceeds(free)
    }

    /// Refuses a user's change after which `team` holds more than `before`, and more than its share.
    pub(crate) fn check(&self, before: &Self, other: &Self, team: &str) -> Result<(), Error> {
        let (own, free) = self.standing(other, team);
        let most = Usage { keys: free.keys * TIMES_FREE, bytes: free.bytes * TIMES_FREE };
        match self.of(team).exceeds(before.of(team)) && own.exceeds(most) {
            true => Err(Error::OverShare { team: team.to_owned(), bytes: own.bytes }),
            false => Ok(()),
        }
    }
}

/// The accounts of one writer, where the others can read them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Published(Arc<Mutex<Accounts>>);

impl Published {
    pub(crate) fn get(&self) -> Accounts {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, accounts: Accounts) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = accounts;
    }
}

/// The accounts of all writers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget {
    pub(crate) services: Published,
    pub(crate) packages: Published,
    pub(crate) jobs: Published,
}

impl Budget {
    pub(super) fn besides_services(&self) -> Accounts {
        self.packages.get().plus(&self.jobs.get())
    }

    pub(crate) fn besides_packages(&self) -> Accounts {
        self.services.get().plus(&self.jobs.get())
    }

    pub(crate) fn besides_jobs(&self) -> Accounts {
        self.services.get().plus(&self.packages.get())
    }
}

/// The team of a key of the services: the top-level group in it, which on a secured cluster is the role.
pub(super) fn team_of_key(key: &str) -> &str {
    let (id, is_group) = match key.split_once('/') {
        Some(("history", rest)) => (rest.split('/').next(), false),
        Some((_, rest)) if !rest.starts_with("deploy:") => {
            (rest.split(':').nth(1), rest.starts_with("group:"))
        }
        _ => (None, false),
    };
    id.map_or("", |id| id.split_once('_').map_or(if is_group { id } else { "services" }, |(top, _)| top))
}

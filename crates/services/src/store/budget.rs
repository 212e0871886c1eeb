//! How teams share the state store.

use std::collections::BTreeMap;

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
    pub(crate) total: Usage,
}

impl Accounts {
    pub(super) fn replace(&mut self, (owner, old): (&str, Usage), (team, new): (&str, Usage)) {
        self.total = self.total.plus(new).minus(old);
        self.teams.insert(team.to_owned(), self.of(team).plus(new));
        match self.of(owner).minus(old) {
            own if own == Usage::default() => self.teams.remove(owner),
            own => self.teams.insert(owner.to_owned(), own),
        };
    }

    fn of(&self, team: &str) -> Usage {
        self.teams.get(team).copied().unwrap_or_default()
    }

    /// Whether some team may be near its share.
    pub(crate) fn is_crowded(&self) -> bool {
        self.total.plus(self.total).exceeds(CAPACITY)
    }

    /// Whether `team` holds more than half of what the other teams leave.
    pub(crate) fn is_large(&self, team: &str) -> bool {
        self.of(team).exceeds(CAPACITY.minus(self.total))
    }

    /// Refuses a user's change after which `team` holds more than `before`, and more than its share.
    pub(super) fn check(&self, before: &Self, team: &str) -> Result<(), Error> {
        let (own, free) = (self.of(team), CAPACITY.minus(self.total));
        let most = Usage { keys: free.keys * TIMES_FREE, bytes: free.bytes * TIMES_FREE };
        match own.exceeds(before.of(team)) && own.exceeds(most) {
            true => Err(Error::OverShare { team: team.to_owned(), bytes: own.bytes }),
            false => Ok(()),
        }
    }
}

/// The team and the size of each stored record, and their sums.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    pub(super) records: BTreeMap<String, (String, usize)>,
    pub(super) used: Accounts,
}

impl Ledger {
    /// Notes a record that was read or written. A deleted one has 0 bytes.
    pub(super) fn set(&mut self, key: String, team: &str, bytes: usize) {
        let (owner, old) = self.records.remove(&key).unwrap_or_default();
        self.used.replace((&owner, Usage::of(&key, old)), (team, Usage::of(&key, bytes)));
        self.records.extend((bytes > 0).then(|| (key, (team.to_owned(), bytes))));
    }

    /// The total if all of `sizes` were set.
    pub(super) fn total_with(&self, sizes: &[(String, String, usize)]) -> Usage {
        sizes.iter().fold(self.used.total, |total, (key, _, bytes)| {
            total
                .plus(Usage::of(key, *bytes))
                .minus(Usage::of(key, self.records.get(key).map_or(0, |it| it.1)))
        })
    }
}

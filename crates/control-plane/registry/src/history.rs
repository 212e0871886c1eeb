//! Which finished tasks and completed frameworks are dropped. From cluster version 8 on, a team that overfills the
//! history loses its own records.

use std::collections::BTreeMap;

use proffer_types::limits::{FINISHED_TASKS_MAX, FINISHED_TASKS_PER_FRAMEWORK};
use proffer_types::record::Task;
use proffer_types::{ClusterTime, FrameworkId, Role, level};

use crate::Registry;
use crate::check::sums;
use crate::table::{Keys, Lookup, Table};

/// Stands for a team's name in the index, which has several keys for each finished task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Team(u64);

impl Team {
    /// FNV-1a. Two teams with the same hash would only share their history limits.
    fn of(role: &Role) -> Self {
        let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        Self(role.team().bytes().fold(0xcbf2_9ce4_8422_2325, step))
    }
}

/// The numbers of the finished tasks, oldest first.
#[derive(Clone, Default)]
pub(crate) struct FinishedIndex {
    of_framework: Table<(FrameworkId, u64), Team>,
    of_team: Keys<(Team, u64)>,
    in_framework: Lookup<(FrameworkId, Team), usize>,
    in_all: Table<Team, usize>,
}

impl FinishedIndex {
    pub(crate) fn insert(&mut self, number: u64, task: &Task) {
        let team = Team::of(&task.role);
        self.of_framework.insert((task.framework, number), team);
        self.of_team.insert((team, number));
        self.count(task.framework, team, 1);
    }

    pub(crate) fn remove(&mut self, number: u64, framework: FrameworkId) {
        let Some(team) = self.of_framework.remove(&(framework, number)) else { return };
        self.of_team.remove(&(team, number));
        self.count(framework, team, -1);
    }

    fn count(&mut self, framework: FrameworkId, team: Team, by: isize) {
        match self.in_framework.get(&(framework, team)).unwrap_or(0).saturating_add_signed(by) {
            0 => self.in_framework.remove(&(framework, team)),
            count => _ = self.in_framework.insert((framework, team), count),
        }
        match self.in_all.get(&team).copied().unwrap_or(0).saturating_add_signed(by) {
            0 => _ = self.in_all.remove(&team),
            count => _ = self.in_all.insert(team, count),
        }
    }

    fn entries(&self, framework: FrameworkId) -> impl Iterator<Item = (u64, Team)> + '_ {
        let entries = self.of_framework.range((framework, 0)..=(framework, u64::MAX));
        entries.map(|((_, number), team)| (*number, *team))
    }

    pub(crate) fn of_framework(&self, framework: FrameworkId) -> impl Iterator<Item = u64> + '_ {
        self.entries(framework).map(|(number, _)| number)
    }

    /// The most that one team has in one framework.
    pub(crate) fn most_in_a_framework(&self) -> usize {
        self.in_framework.iter().map(|(_, count)| count).max().unwrap_or(0)
    }

    /// Whether this is `before` with the entries of `old` replaced by those of `new`.
    pub(crate) fn follows(&self, before: &Self, old: &Self, new: &Self) -> bool {
        before.of_framework.diff(&self.of_framework).eq(old.of_framework.diff(&new.of_framework))
            && before.of_team.diff(&self.of_team).eq(old.of_team.diff(&new.of_team))
            && sums(self.counts().chain(old.counts())) == sums(before.counts().chain(new.counts()))
            && self.counts().all(|(_, count)| count > 0)
    }

    fn counts(&self) -> impl Iterator<Item = ((Option<FrameworkId>, Team), u64)> + '_ {
        let own = self.in_framework.iter().map(|((id, team), count)| ((Some(*id), *team), count as u64));
        own.chain(self.in_all.iter().map(|(team, count)| ((None, *team), *count as u64)))
    }
}

impl Registry {
    /// The finished task to drop after one of `framework` in `role` was added, if there are too many.
    pub(crate) fn surplus_task(&self, framework: FrameworkId, role: &Role) -> Option<u64> {
        let (index, is_full) = (&self.index.finished, self.finished.len() > FINISHED_TASKS_MAX);
        if self.level() < level::V0_4 {
            return match self.counts(framework).finished > FINISHED_TASKS_PER_FRAMEWORK as u64 {
                true => index.of_framework(framework).next(),
                false => self.finished.first().map(|(number, _)| *number).filter(|_| is_full),
            };
        }
        let own = Team::of(role);
        if index.in_framework.get(&(framework, own)) > Some(FINISHED_TASKS_PER_FRAMEWORK) {
            return index.entries(framework).find(|(_, team)| *team == own).map(|(number, _)| number);
        } else if !is_full {
            return None;
        }
        // Searching all teams is needed only while this one is below an equal share.
        let team =
            match index.in_all.get(&own).is_some_and(|count| count * index.in_all.len() > FINISHED_TASKS_MAX)
            {
                true => own,
                false => *index.in_all.iter().max_by_key(|(_, count)| **count)?.0,
            };
        index.of_team.range((team, 0)..).next().map(|(_, number)| *number)
    }

    /// The oldest completed framework without tasks, of the team that has the most.
    pub(crate) fn surplus_framework(&self) -> Option<(ClusterTime, FrameworkId)> {
        if self.level() < level::V0_4 {
            return self.index.settled.first().copied();
        }
        let mut teams: BTreeMap<&str, (usize, (ClusterTime, FrameworkId))> = BTreeMap::new();
        for key in self.index.settled.iter() {
            let role = self.framework(key.1).and_then(|framework| framework.info.roles.first());
            teams.entry(role.map_or("", Role::team)).or_insert((0, *key)).0 += 1;
        }
        teams.into_values().max_by_key(|(count, oldest)| (*count, std::cmp::Reverse(*oldest))).map(|it| it.1)
    }
}

//! Task groups: launches that start together or not at all, and end together.
//!
//! Orders are collected in memory until all members have arrived, and then written to the journal. The first member's
//! container is made, then those of the others, which share memory with it. Each container executes its program but is held
//! before the first instruction (`hold.rs` of the launcher). When all are ready, all are released; if one fails before that,
//! the others are killed.

use proffer_wire::supervisor::v1::launch_info::End;
use proffer_wire::supervisor::v1::{KillCause, KillSent};

use crate::launch::{Killed, Launch, State, is_well};
use crate::request::Checked;
use crate::supervisor::Supervisor;

/// The state of a group.
pub(crate) enum Group {
    /// Not all members have arrived.
    Gathering { size: u32, members: Vec<Checked> },
    /// It was killed before all members had arrived. This many are still to come, and will be refused a start.
    Ended(u32),
    /// All members have arrived, and their containers are being made.
    Making {
        size: u32,
        /// Members that are not cloned yet.
        rest: Vec<Checked>,
        /// The number of containers that are held, ready to run.
        ready: u32,
    },
    /// All were released, or none will be.
    Over,
}

impl Group {
    /// Whether a launch is a member that has arrived and is not cloned yet.
    fn waits(&self, id: u64) -> bool {
        match self {
            Group::Gathering { members, .. } => members,
            Group::Making { rest, .. } => rest,
            Group::Ended(_) | Group::Over => return false,
        }
        .iter()
        .any(|member| member.id == id)
    }
}

impl Supervisor {
    /// Adds a member to its group, and begins the group if it is complete.
    pub(crate) fn gather(&mut self, serial: u64, checked: Checked) {
        let (id, Some(group)) = (checked.id, checked.group) else { return };
        let new = Group::Gathering { size: group.size, members: Vec::new() };
        match self.groups.entry(group.first).or_insert(new) {
            Group::Gathering { size, members } if *size == group.size => {
                // An order that is repeated is answered when its launch begins or fails.
                if members.iter().all(|member| member.id != id) {
                    members.push(checked);
                }
                if members.len() == group.size as usize {
                    self.begin_group(serial, group.first);
                }
            }
            Group::Ended(left) => {
                *left = left.saturating_sub(1);
                if *left == 0 {
                    self.groups.remove(&group.first);
                }
                self.not_begun(id, KillSent::None, KillCause::Group);
            }
            Group::Gathering { .. } => self.refuse(serial, id, "its group has another size".into()),
            making @ Group::Making { .. } if making.waits(id) => {}
            Group::Making { .. } | Group::Over => {
                self.refuse(serial, id, "its group has begun without it".into());
            }
        }
    }

    fn begin_group(&mut self, serial: u64, first: u64) {
        let Some(Group::Gathering { size, mut members }) = self.groups.remove(&first) else { return };
        if let Err(error) = self.records.write_launches(members.iter().map(|member| member.id)) {
            for member in &members {
                self.refuse(serial, member.id, format!("its group cannot be recorded: {error}"));
            }
            return;
        }
        let one = members.remove(0);
        self.groups.insert(first, Group::Making { size, rest: members, ready: 0 });
        self.begin(one, None);
    }

    /// A member's container is ready. After the first, the others are made; after the last, all are released.
    pub(crate) fn on_ready_member(&mut self, id: u64) {
        let Some(first) = self.launches.get(&id).and_then(|launch| launch.group) else { return };
        let Some(Group::Making { size, rest, ready }) = self.groups.get_mut(&first) else { return };
        *ready += 1;
        let all = *ready == *size;
        for member in std::mem::take(rest) {
            // If making one of them fails, the group is over and the rest is not made.
            match self.groups.get(&first) {
                Some(Group::Making { .. }) => {
                    let with = member.linux().then_some(id);
                    self.begin(member, with);
                }
                _ => self.not_begun(member.id, KillSent::None, KillCause::Group),
            }
        }
        if all {
            self.groups.insert(first, Group::Over);
            for launch in self.launches.values_mut().filter(|launch| launch.group == Some(first)) {
                launch.held = false;
                // If the container is gone, its events say so.
                let _ = launch.container.as_ref().map(|container| container.release());
            }
        }
    }

    /// A launch has ended. Unless it ended well, the other members of its group are killed.
    pub(crate) fn on_member_end(&mut self, id: u64, end: &End) {
        let Some(first) = self.launches.get(&id).and_then(|launch| launch.group) else { return };
        let (rest, begun) = match self.groups.insert(first, Group::Over) {
            Some(Group::Making { rest, .. }) => (rest, false),
            _ => (Vec::new(), true),
        };
        if !(begun && is_well(end)) {
            let why = match end {
                End::Exited(_) => format!("launch {id} of its group failed or was killed"),
                End::LaunchFailed(failed) => {
                    format!("launch {id} of its group could not be started: {}", failed.message)
                }
            };
            let runs = |launch: &Launch| !matches!(launch.state, State::Ended { .. });
            let others = self.launches.values().filter(|other| other.group == Some(first) && runs(other));
            let others = others
                .map(|other| (other.id, other.kept.as_ref().map_or(0, |kept| kept.kill_grace_ms)))
                .collect::<Vec<_>>();
            for (other, grace_ms) in others {
                self.kill(other, grace_ms, KillCause::Group, &why);
            }
        }
        for member in rest {
            self.not_begun(member.id, KillSent::None, KillCause::Group);
        }
        let ended = |launch: &Launch| matches!(launch.state, State::Ended { .. });
        if self.launches.values().filter(|other| other.group == Some(first)).all(|other| ended(other)) {
            self.groups.remove(&first);
        }
    }

    /// Ends the group of a killed member that is not cloned yet; `false` if there is no such member.
    pub(crate) fn kill_uncloned(&mut self, id: u64, grace_ms: u64) -> bool {
        let Some(first) = self.groups.iter().find(|(_, group)| group.waits(id)).map(|(&first, _)| first)
        else {
            return false;
        };
        let members = match self.groups.remove(&first) {
            Some(Group::Gathering { size, members }) => {
                let left = size - members.len() as u32;
                if left > 0 {
                    self.groups.insert(first, Group::Ended(left));
                }
                members
            }
            Some(Group::Making { rest, .. }) => {
                // The group is removed when the last cloned member has ended.
                self.groups.insert(first, Group::Over);
                let cloned = self.launches.values().filter(|launch| launch.group == Some(first));
                for other in cloned.map(|launch| launch.id).collect::<Vec<_>>() {
                    self.kill(other, 0, KillCause::Group, "another task of its group was killed");
                }
                rest
            }
            _ => return false,
        };
        for member in members {
            match member.id == id {
                true if grace_ms == 0 => self.not_begun(id, KillSent::Kill, KillCause::Order),
                true => self.not_begun(id, KillSent::Term, KillCause::Order),
                false => self.not_begun(member.id, KillSent::None, KillCause::Group),
            }
        }
        true
    }

    /// Members that are in the journal and still to be cloned.
    pub(crate) fn uncloned(&self) -> impl Iterator<Item = u64> + '_ {
        self.groups.values().flat_map(|group| match group {
            Group::Making { rest, .. } => rest.iter().map(|member| member.id).collect(),
            _ => Vec::new(),
        })
    }

    /// Drops the members of incomplete groups. With a connection they are refused there; without one a newly connected agent
    /// will send them again.
    pub(crate) fn drop_gathering(&mut self, serial: Option<u64>) {
        let gathering =
            |_: &u64, group: &mut Group| matches!(group, Group::Gathering { .. } | Group::Ended(_));
        let dropped = self.groups.extract_if(.., gathering).collect::<Vec<_>>();
        for (_, group) in dropped {
            let (Some(serial), Group::Gathering { members, .. }) = (serial, group) else { continue };
            for member in members {
                self.refuse(serial, member.id, proffer_wire::SUPERVISOR_DRAINING.into());
            }
        }
    }

    fn not_begun(&mut self, id: u64, sent: KillSent, cause: KillCause) {
        let text = match cause {
            KillCause::Group => "another task of its group was not started",
            _ => "killed before its group was complete",
        };
        self.not_made(id, None, "group", 0, text.into(), Killed { sent, cause, message: String::new() });
    }
}

//! Changes of the masters: what an operator may do now, and what the leader notices by itself.

use std::collections::BTreeMap;

use proffer_raft::{Conf, Member, Newcomer, Status};
use proffer_registry::Registry;
use proffer_types::call::{MasterChange, MasterNews};
use proffer_types::command::Rejection;
use proffer_types::event::Refused;
use proffer_types::framework::SERVICES_NAME;
use proffer_types::states::Standing;
use proffer_types::{FrameworkInfo, FrameworkState, Master, MasterId, level};

/// The most masters, those that only receive the log among them. Five vote at most in practice: each further one makes
/// every change slower.
const MASTERS_MAX: usize = 7;

/// What an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wish {
    Add {
        master: MasterId,
        replaces: Option<MasterId>,
    },
    Remove(MasterId),
    /// Let this master lead, or the best one.
    Transfer(Option<MasterId>),
    FinishUpgrade,
}

/// What to do about a wish that can be fulfilled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Propose(MasterChange),
    Transfer(Option<u64>),
    /// It is so already.
    Nothing,
}

/// Whether a wish can be fulfilled, as seen by the leader `own`.
pub(super) fn decide(wish: Wish, status: &Status, registry: &Registry) -> Result<Action, Refused> {
    let view = View { status, registry };
    match wish {
        Wish::Add { master, replaces } => view.add(master, replaces),
        Wish::Remove(master) => view.remove(master),
        Wish::Transfer(to) => view.transfer(to),
        Wish::FinishUpgrade => view.finish_upgrade(),
    }
}

struct View<'a> {
    status: &'a Status,
    registry: &'a Registry,
}

fn not_now(reason: String) -> Refused {
    Refused::NotNow { reason }
}

fn list(ids: &[MasterId]) -> String {
    ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(", ")
}

impl View<'_> {
    fn answers(&self, id: MasterId) -> bool {
        id.0 == self.status.id || self.status.peers.iter().any(|peer| peer.id == id.0 && peer.connected)
    }

    fn known(&self, id: MasterId) -> Result<&Master, Refused> {
        self.registry.master(id).ok_or(Refused::Rejected(Rejection::UnknownMaster))
    }

    fn needs_upgrade(&self) -> Result<(), Refused> {
        let finished = self.registry.level() > level::FIRST;
        if finished { Ok(()) } else { Err(Refused::Rejected(Rejection::UpgradeUnfinished)) }
    }

    fn add(&self, id: MasterId, replaces: Option<MasterId>) -> Result<Action, Refused> {
        self.needs_upgrade()?;
        if self.registry.master(id).is_some() {
            return Err(Refused::Rejected(Rejection::MasterExists));
        }
        if let Some(replaced) = replaces {
            self.known(replaced)?;
        }
        let masters = self.registry.masters();
        if masters.len() >= MASTERS_MAX {
            let reason =
                format!("the cluster has {MASTERS_MAX} masters, which is the maximum: remove one first");
            return Err(not_now(reason));
        }
        let Some(newcomer) = self.status.newcomers.iter().find(|newcomer| newcomer.id == id.0) else {
            let peers: Vec<String> = masters.iter().map(|m| format!("{}={}", m.id.0, m.address)).collect();
            return Err(not_now(format!(
                "master {0} has not requested to join. Start it first, with an empty data directory: proffer-master --id {0} --join --peers {1}, and its own --listen and --advertise",
                id.0,
                peers.join(",")
            )));
        };
        self.check_address(newcomer, replaces).map_err(not_now)?;
        Ok(Action::Propose(MasterChange::Add {
            master: id,
            address: newcomer.advertise.clone(),
            nonce: newcomer.nonce.0,
            replaces,
        }))
    }

    /// Whether the masters that stay can connect to a newcomer, at an address that none of them has.
    fn check_address(&self, newcomer: &Newcomer, replaces: Option<MasterId>) -> Result<(), String> {
        let Newcomer { id, advertise, .. } = newcomer;
        let advice = "Check its advertised address (--advertise), its listen address, and firewalls";
        let waits_for = newcomer.callback.as_ref().map_err(|why| {
            format!(
                "master {} cannot connect to new master {id} at {advertise}: {why}. {advice}",
                self.status.id
            )
        })?;
        let stay = self.registry.masters().iter().filter(|m| !m.leaves && Some(m.id) != replaces);
        if let Some(old) = stay.clone().find(|master| master.address == *advertise) {
            return Err(format!(
                "new master {id} has the address of master {0}, {advertise}: if master {0} is lost, add --replace {0}",
                old.id.0
            ));
        }
        // Older versions do not call back.
        let calls_back = |master: &MasterId| {
            let peer = self.status.peers.iter().find(|peer| peer.id == master.0);
            peer.is_some_and(|peer| peer.connected && u32::from(peer.level) >= level::V0_3)
        };
        let cut_off: Vec<MasterId> =
            stay.map(|master| master.id).filter(|m| waits_for.contains(&m.0) && calls_back(m)).collect();
        if cut_off.is_empty() {
            return Ok(());
        }
        Err(format!(
            "new master {id} at {advertise} has no two-way connection with these masters: {}. {advice}",
            list(&cut_off)
        ))
    }

    fn remove(&self, id: MasterId) -> Result<Action, Refused> {
        self.needs_upgrade()?;
        let master = self.known(id)?;
        let rest: Vec<MasterId> =
            self.registry.masters().iter().filter(|m| m.id != id && !m.leaves).map(|m| m.id).collect();
        let silent: Vec<MasterId> = rest.iter().copied().filter(|id| !self.answers(*id)).collect();
        let reason = if master.leaves {
            format!(
                "master {0} was already removed: it leaves when another master takes its place (`proffer join` or \
                 `proffer master add`)",
                id.0
            )
        } else if rest.is_empty() {
            return Err(Refused::Rejected(Rejection::LastMaster));
        } else if id.0 == self.status.id {
            format!("master {} is the leader: run `proffer master transfer` first", id.0)
        } else if silent.len() * 2 >= rest.len() {
            format!(
                "without master {} no majority would be left, because of masters {} only {} respond: restart or \
                 replace \
                 {} first",
                id.0,
                list(&rest),
                rest.len() - silent.len(),
                list(&silent)
            )
        } else {
            return Ok(Action::Propose(MasterChange::Remove { master: id }));
        };
        Err(not_now(reason))
    }

    fn transfer(&self, to: Option<MasterId>) -> Result<Action, Refused> {
        self.needs_upgrade()?;
        let votes = |id: u64| self.status.conf.voters.contains(&id);
        let reason = match to {
            Some(to) => {
                self.known(to)?;
                if to.0 == self.status.id {
                    return Ok(Action::Nothing);
                }
                if votes(to.0) && self.answers(to) {
                    return Ok(Action::Transfer(Some(to.0)));
                }
                let why = if votes(to.0) { "it is unreachable" } else { "it is a learner" };
                format!("master {} cannot lead: {why}", to.0)
            }
            None if self.status.peers.iter().any(|peer| peer.connected && votes(peer.id)) => {
                return Ok(Action::Transfer(None));
            }
            None => "no other master can lead: add masters, or restart those that are down".into(),
        };
        Err(not_now(reason))
    }

    fn finish_upgrade(&self) -> Result<Action, Refused> {
        if self.registry.level() >= level::KNOWN {
            return Ok(Action::Nothing);
        }
        let with_level = |wanted: &dyn Fn(u32) -> bool| -> Vec<MasterId> {
            let peers = self.status.peers.iter().filter(|peer| wanted(peer.level.into()));
            peers.map(|peer| MasterId(peer.id)).collect()
        };
        let silent = with_level(&|level| level == 0);
        let old = with_level(&|level| level > 0 && level < level::KNOWN);
        let services = self.registry.name_owner(SERVICES_NAME).and_then(|id| self.registry.framework(id));
        let reason = if !silent.is_empty() {
            format!("unreachable masters may run an older version: {}", list(&silent))
        } else if !old.is_empty() {
            format!("these masters still run an older version: {}. Upgrade them first", list(&old))
        } else if let Some(reason) = services.and_then(|it| older_services(&it.info, it.state)) {
            reason
        } else {
            return Ok(Action::Propose(MasterChange::FinishUpgrade { level: level::KNOWN }));
        };
        Err(not_now(reason))
    }
}

/// Why the service framework blocks the end of an upgrade. An older daemon would stay active, and misread new grants.
fn older_services(info: &FrameworkInfo, state: FrameworkState) -> Option<String> {
    let version = info.labels.get(level::LABEL).and_then(|text| text.parse().ok()).unwrap_or(0);
    (state == FrameworkState::Connected && version < level::KNOWN).then(|| {
        format!(
            "the active proffer-services, on the host {:?}, still runs an older version. Upgrade and restart it and its \
             standbys, then run `proffer admin finish-upgrade` again",
            info.hostname
        )
    })
}

/// What the leader has noticed of the masters, which the log does not say yet.
pub(super) fn news(status: &Status, advertise: &str, registry: &Registry) -> Vec<MasterNews> {
    if registry.level() == level::FIRST {
        return Vec::new();
    }
    let mut news = Vec::new();
    for master in registry.masters() {
        let member = status.conf.members().any(|id| id == master.id.0);
        if master.leaves && !member {
            news.push(MasterNews::Left { master: master.id });
            continue;
        }
        let peer = status.peers.iter().find(|peer| peer.id == master.id.0 && !peer.advertise.is_empty());
        let said = match master.id.0 == status.id {
            true => Some(advertise),
            false => peer.map(|peer| peer.advertise.as_str()),
        };
        if let Some(address) = said.filter(|address| *address != master.address) {
            news.push(MasterNews::Moved { master: master.id, address: address.to_owned() });
        }
    }
    news
}

/// The masters in the words of Raft.
pub(super) fn members(masters: Vec<Master>) -> BTreeMap<u64, Member> {
    let member = |master: Master| {
        let Master { id, address, nonce, leaves } = master;
        (id.0, Member { nonce: nonce.map(proffer_raft::bootstrap::Nonce), address, leaves })
    };
    masters.into_iter().map(member).collect()
}

/// What a master is in the cluster.
pub(super) fn standing(master: &Master, conf: &Conf) -> Standing {
    if master.leaves {
        Standing::Leaving
    } else if conf.voters.contains(&master.id.0) {
        Standing::Voter
    } else {
        Standing::Learner
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_services_daemon_blocks_the_upgrade_while_it_is_active() {
        let mut info = FrameworkInfo { hostname: "master-2".into(), ..FrameworkInfo::default() };
        assert!(older_services(&info, FrameworkState::Connected).unwrap().contains("master-2"));
        let stopped = FrameworkState::Disconnected { deadline: proffer_types::ClusterTime(0) };
        assert_eq!(older_services(&info, stopped), None);
        for (version, blocks) in [(level::KNOWN - 1, true), (level::KNOWN, false), (level::KNOWN + 1, false)]
        {
            info.labels.insert(level::LABEL.into(), version.to_string());
            assert_eq!(older_services(&info, FrameworkState::Connected).is_some(), blocks, "{version}");
        }
    }
}

//! What an agent's report of its volumes means for their records.

use std::collections::BTreeMap;

use proffer_types::claim::Claims;
use proffer_types::volume::{
    PersistentVolume, VolumeCondition as Condition, VolumeInfo, VolumeState as State,
};
use proffer_types::{Agent, AgentId, Attribution};

use crate::Registry;

impl Registry {
    /// Whether a report would change the state. Most only have new usage figures, which stay out of the log.
    pub fn is_news_of_volumes(&self, agent: AgentId, held: &[(VolumeInfo, Condition)]) -> bool {
        self.agent(agent).is_some_and(|agent| after_report(agent, held, 0) != *agent.claims)
    }
}

/// An agent's claims after its report. The report may be older than the newest records.
pub(crate) fn after_report(agent: &Agent, held: &[(VolumeInfo, Condition)], wall_ms: u64) -> Claims {
    let mut held: BTreeMap<_, _> =
        held.iter().map(|(info, condition)| (info.key(), (info, *condition))).collect();
    let has_data = |condition: Condition| matches!(condition, Condition::Ready | Condition::Incomplete);
    let Claims { reservations, mut incoming, mut first_uids, .. } = Claims::clone(&agent.claims);
    for copy in incoming.iter_mut().map(|it| &mut it.copy) {
        let own = held.keys().find(|key| **key == copy.info.key()).copied();
        let is_ready = own.and_then(|key| held.remove(&key)).is_some_and(|(_, it)| it == Condition::Ready);
        copy.state = if is_ready { State::Ready } else { State::Restoring };
    }
    let mut volumes = Vec::new();
    for volume in &agent.claims.volumes {
        let name = &volume.info.name;
        let condition = held.remove(&volume.info.key()).map(|(_, condition)| condition);
        let is_blocked = || held.range((name, 0)..=(name, u64::MAX)).any(|(_, (_, other))| has_data(*other));
        let state = match (volume.state, condition) {
            (State::Destroying, Some(Condition::Deleted)) => continue,
            (State::Unclaimed, _) if !condition.is_some_and(has_data) => continue,
            (same @ (State::Destroying | State::Unclaimed | State::Lost), _) => same,
            (_, Some(Condition::Ready)) => State::Ready,
            (State::Ready | State::Missing, _) | (_, Some(Condition::Missing)) => State::Missing,
            // The agent never creates a volume in the place of another with the same name.
            (State::Creating | State::Restoring, _) if is_blocked() => State::Missing,
            (same @ (State::Creating | State::Restoring), _) => same,
        };
        volumes.push(PersistentVolume { state, ..volume.clone() });
    }
    volumes.extend(held.into_values().filter(|(_, condition)| has_data(*condition)).map(|(info, _)| {
        PersistentVolume {
            info: info.clone(),
            agent: agent.id,
            state: State::Unclaimed,
            reservation: Attribution::unreserved(),
            owns_reservation: false,
            creator: None,
            created_wall_ms: wall_ms,
        }
    }));
    volumes.sort_by(|a, b| a.info.key().cmp(&b.info.key()));
    first_uids.retain(|uid, _| volumes.iter().any(|it| it.info.uid == *uid));
    Claims { reservations, volumes, unreported: false, incoming, first_uids }
}

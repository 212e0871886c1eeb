//! The encryption of the overlay.

use std::collections::BTreeMap;

use proffer_types::network::encryption::{Encryption, PEERS_MAX, Phase, PublicKeys, Report};
use proffer_types::{AgentId, ClusterTime};
use prost::bytes::Bytes;

use super::display_name;
use crate::common::v1 as pb;
use crate::malformed::{Path, Problems};

pub(super) fn state(given: pb::NetworkEncryption, problems: &mut Problems) -> Option<Encryption> {
    let pb::NetworkEncryption { step, phase, from, to, last, expires_ms } = given;
    let Some(phase) = phase.try_into().ok().and_then(Phase::from_number) else {
        return problems.invalid(Path::Root.field("encryption"), "has an unknown phase");
    };
    Some(Encryption { step, phase, from, to, last, expires: ClusterTime(expires_ms) })
}

pub(super) fn keys(
    given: BTreeMap<u64, Bytes>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<PublicKeys> {
    let keys: Option<PublicKeys> =
        given.into_iter().map(|(generation, key)| Some((generation, key[..].try_into().ok()?))).collect();
    keys.filter(|keys| keys.len() <= 2)
        .or_else(|| problems.invalid(at.field("keys"), "must be at most 2 keys of 32 bytes"))
}

pub(super) fn report(given: pb::EncryptionReport, at: &Path<'_>, problems: &mut Problems) -> Option<Report> {
    let agents = |ids: Vec<u64>| ids.into_iter().take(PEERS_MAX).map(AgentId).collect();
    let failure = match given.failure {
        Some(text) => Some(display_name(text, at.field("failure"), problems)?),
        None => None,
    };
    Some(Report {
        step: given.step,
        keys: keys(given.keys, at, problems)?,
        failure,
        probed: given.probed,
        blocked: agents(given.blocked),
        only_small: agents(given.only_small),
    })
}

//! The encryption of the overlay.

use std::collections::BTreeMap;

use proffer_types::AgentId;
use proffer_types::network::encryption::{Encryption, PublicKeys, Report};
use prost::bytes::Bytes;

use crate::common::v1 as pb;

pub(super) fn state(given: &Encryption) -> pb::NetworkEncryption {
    let Encryption { step, phase, from, to, last, expires } = *given;
    pb::NetworkEncryption { step, phase: phase.number().into(), from, to, last, expires_ms: expires.0 }
}

pub(super) fn keys(given: &PublicKeys) -> BTreeMap<u64, Bytes> {
    given.iter().map(|(generation, key)| (*generation, Bytes::copy_from_slice(key))).collect()
}

pub(super) fn report(given: &Report) -> Option<pb::EncryptionReport> {
    let ids = |agents: &[AgentId]| agents.iter().map(|agent| agent.0).collect();
    (*given != Report::default()).then(|| pb::EncryptionReport {
        step: given.step,
        keys: keys(&given.keys),
        failure: given.failure.clone(),
        probed: given.probed,
        blocked: ids(&given.blocked),
        only_small: ids(&given.only_small),
    })
}

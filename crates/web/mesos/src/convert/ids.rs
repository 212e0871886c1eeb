//! Ids as Mesos clients see them.

use proffer_queries::seen::Seen;
use proffer_types::command::Ack;
use proffer_types::record::Status;
use proffer_types::{AgentId, CellTag, Epoch, Framework, FrameworkId, LaunchId, OfferId, RequestId};
use sha2::{Digest, Sha256};

/// The label with a framework id that another cluster issued. It replaces the framework's own id in this API.
pub(crate) const ALIAS: &str = "mesos.id";

pub(crate) fn cell(seen: &Seen) -> CellTag {
    seen.cluster().unwrap_or_default().tag()
}

pub(crate) fn framework_text(framework: &Framework, cell: CellTag) -> String {
    alias(framework, cell).map_or_else(|| framework.id.text(cell), str::to_owned)
}

/// An id of this cluster is never an alias, or a framework could pose as another.
pub(crate) fn alias(framework: &Framework, cell: CellTag) -> Option<&str> {
    framework.info.labels.get(ALIAS).map(String::as_str).filter(|text| own_framework(text, cell).is_none())
}

/// The id in a text that has the form of this cluster's framework ids.
pub(crate) fn own_framework(text: &str, cell: CellTag) -> Option<FrameworkId> {
    FrameworkId::parse(text).ok().filter(|(of, _)| *of == cell).map(|(_, id)| id)
}

/// Any framework can set labels, so the oldest one with an alias owns it.
pub(crate) fn find_framework<'a>(seen: &'a Seen, text: &str) -> Option<&'a Framework> {
    let cell = cell(seen);
    match own_framework(text, cell) {
        Some(id) => seen.framework(id),
        None => {
            seen.frameworks().filter(|found| alias(found, cell) == Some(text)).min_by_key(|found| found.id)
        }
    }
}

/// The origin of the Subscribe that creates a framework with an alias. The registry creates one framework per origin, so
/// concurrent subscriptions cannot create two.
pub(crate) fn alias_origin(alias: &str) -> RequestId {
    RequestId(hash([ALIAS, alias]))
}

pub(crate) fn hash<'a>(texts: impl IntoIterator<Item = &'a str>) -> u128 {
    let mut hasher = Sha256::new();
    for text in texts {
        hasher.update(text.len().to_be_bytes());
        hasher.update(text);
    }
    hasher.finalize().iter().take(16).fold(0, |sum, byte| sum << 8 | u128::from(*byte))
}

pub(crate) fn agent(text: &str, cell: CellTag) -> Option<AgentId> {
    AgentId::parse(text).ok().filter(|(of, id)| *of == cell && id.0 > 0).map(|(_, id)| id)
}

pub(crate) fn offer(text: &str, cell: CellTag) -> Option<OfferId> {
    let mut numbers = text.rsplit_once('_')?.1.split('-').map(|number| u64::from_str_radix(number, 16).ok());
    let epoch = Epoch { generation: numbers.next()??.try_into().ok()?, term: numbers.next()?? };
    Some(OfferId { epoch, n: numbers.next()?? }).filter(|id| id.text(cell) == text)
}

/// A status's uuid is its position, so an acknowledgement needs no lookup, also on another leader.
pub(crate) fn uuid(launch: LaunchId, status: &Status) -> Vec<u8> {
    [&launch.0.to_be_bytes()[..], &status.master_seq.to_be_bytes(), &status.task_seq.to_be_bytes()].concat()
}

pub(crate) fn acknowledgement(uuid: &[u8]) -> Option<Ack> {
    let bits = u128::from_be_bytes(uuid.try_into().ok()?);
    Some(Ack {
        launch: LaunchId((bits >> 64) as u64),
        master_seq: (bits >> 32) as u32,
        task_seq: bits as u32,
    })
}

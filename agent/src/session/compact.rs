//! The short forms of a master's messages.

use std::io;

use proffer_wire::agent::v1 as pb;
use proffer_wire::from_proto;
use prost::Message;

/// Makes a Hello ask for them.
pub fn announce(mut message: pb::AgentMessage) -> pb::AgentMessage {
    if let Some(pb::AgentItem { item: Some(pb::agent_item::Item::Hello(hello)) }) = message.items.first_mut()
    {
        hello.compact = true;
    }
    message
}

pub(super) fn expand(message: &mut pb::MasterMessage) -> io::Result<()> {
    from_proto::restore_specs(message);
    message.items.iter_mut().try_for_each(|it| match &mut it.item {
        Some(pb::master_item::Item::Endpoints(part)) => decompress(part),
        _ => Ok(()),
    })
}

/// Replaces compressed records by plain ones.
///
/// # Errors
/// They are damaged, or larger than a message may be.
pub fn decompress(part: &mut pb::EndpointTable) -> io::Result<()> {
    let compressed = std::mem::take(&mut part.compressed_records);
    if !compressed.is_empty() {
        let plain = zstd::bulk::decompress(&compressed, super::INBOUND_BYTES_MAX)?;
        part.records = pb::EndpointTable::decode(&plain[..])?.records;
    }
    Ok(())
}

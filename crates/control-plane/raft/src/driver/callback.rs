//! Checks that the cluster can connect to a master that asks to join.
//!
//! That master dials the members, which says nothing about the opposite direction. So each member that it dials calls back
//! at its advertised address. The reply has its id, and the peers that have not called back lately. The leader thereby
//! learns about all members without asking them.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Buf;

use super::peer::CONNECT_TIMEOUT;
use super::wire::{self, Purpose, Version};
use super::{Shared, lock, trouble};
use crate::bootstrap::Hello;

/// How long a callback is remembered. Members call back several times a second.
const REMEMBERED: Duration = Duration::from_secs(5);
/// The id and up to 31 peers.
const REPLY_BYTES_MAX: u64 = 256;

/// Calls back the sender of `hello`. Returns the peers that it still waits for, or why it cannot be reached.
pub(super) fn call(own: u64, hello: &Hello) -> Result<Vec<u64>, String> {
    let dial = || wire::dial(&hello.advertise, CONNECT_TIMEOUT).map_err(|error| error.to_string());
    let reply = match exchange(dial()?, own) {
        Err(error) if !trouble::is_end(&error) => return Err(error.to_string()),
        reply => reply.unwrap_or_default(),
    };
    if reply.is_empty() {
        // An older version closes the connection, but answers a probe.
        let (mut stream, mut first) = (dial()?, [0]);
        let probed = wire::write_probe(&mut stream).and_then(|()| stream.read_exact(&mut first));
        return if probed.is_ok() && first == [wire::MAGIC] { Ok(Vec::new()) } else { Err(NO_MASTER.into()) };
    }
    read_reply(&reply, hello.id)
}

const NO_MASTER: &str = "what listens there does not respond as a master";

fn exchange(mut stream: TcpStream, own: u64) -> io::Result<Vec<u8>> {
    let mut request = vec![wire::MAGIC, Version::Plain as u8, Purpose::Callback as u8];
    request.extend(own.to_le_bytes());
    stream.write_all(&request)?;
    let mut reply = Vec::new();
    stream.take(REPLY_BYTES_MAX).read_to_end(&mut reply)?;
    Ok(reply)
}

fn read_reply(reply: &[u8], expected: u64) -> Result<Vec<u64>, String> {
    let mut rest = reply.strip_prefix(&[wire::MAGIC]).ok_or(NO_MASTER)?;
    let id = rest.try_get_u64_le().map_err(|_| NO_MASTER)?;
    if id != expected {
        return Err(format!("that address leads to master {id}"));
    }
    Ok(std::iter::from_fn(|| rest.try_get_u64_le().ok()).collect())
}

/// Replies to a callback. A member only gives its id.
pub(super) fn reply(shared: &Shared, stream: &mut TcpStream) -> io::Result<()> {
    let mut from = [0; 8];
    stream.read_exact(&mut from)?;
    let mut reply = vec![wire::MAGIC];
    reply.extend(shared.options.id.to_le_bytes());
    if !shared.is_formed() {
        let links = lock(&shared.links);
        if let Some(link) = links.get(&u64::from_le_bytes(from)) {
            link.note_callback();
        }
        let silent = links.iter().filter(|(_, link)| !link.has_called_back(REMEMBERED));
        reply.extend(silent.flat_map(|(id, _)| id.to_le_bytes()));
    }
    stream.write_all(&reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_must_come_from_the_master_that_asked() {
        let reply = |ids: &[u64]| {
            [wire::MAGIC].into_iter().chain(ids.iter().flat_map(|id| id.to_le_bytes())).collect::<Vec<u8>>()
        };
        assert_eq!(read_reply(&reply(&[4]), 4), Ok(Vec::new()));
        assert_eq!(read_reply(&reply(&[4, 2, 3]), 4), Ok(vec![2, 3]));
        assert_eq!(read_reply(&reply(&[1]), 4), Err("that address leads to master 1".into()));
        assert_eq!(read_reply(b"HTTP/1.1 400 Bad Request", 4), Err(NO_MASTER.into()));
    }
}

//! Bytes between peers: a magic byte, the version, what the connection is for, a hello each way, then frames. In version 2
//! all that follows the version is encrypted, beginning with the handshake.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::Bytes;
use socket2::{SockRef, TcpKeepalive};

use crate::bootstrap::Hello;

/// The first byte of each connection between peers. No other protocol on the same port begins with it.
pub(super) const MAGIC: u8 = 0xB7;
/// A hello is small.
const HELLO_BYTES_MAX: usize = 64 << 10;
/// A frame holds at least one entry, which may be of [`crate::core::ENTRY_BYTES_MAX`].
const FRAME_BYTES_MAX: usize = 64 << 20;
/// Hellos must be over in this time.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection on which nothing sent is acknowledged for so long is dead. Without it TCP would go on
/// retrying, ever more rarely, long after a partition has healed.
const USER_TIMEOUT: Duration = Duration::from_secs(3);

/// How a connection goes on after [`MAGIC`] and this byte. Others are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Plain = 1,
    Wrapped = 2,
}

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Raft messages, from the dialler to the listener.
    Messages = 1,
    /// Segments of snapshots, asked for by the dialler.
    Segments = 2,
    /// Is this process alive, and which level does it know? Answered without a hello, by [`MAGIC`] and the level. Programs
    /// of the first level answer by [`MAGIC`] alone. Never encrypted, as the answer must come within milliseconds.
    Probe = 3,
    /// Is this the master that asks to join? Never encrypted: it carries only ids. See [`super::callback`].
    Callback = 4,
}

impl Purpose {
    fn from_byte(byte: u8) -> io::Result<Purpose> {
        match byte {
            1 => Ok(Purpose::Messages),
            2 => Ok(Purpose::Segments),
            3 => Ok(Purpose::Probe),
            4 => Ok(Purpose::Callback),
            other => Err(io::Error::other(format!("connection for an unknown purpose {other}"))),
        }
    }
}

/// Connects to a peer, with time-outs set for the hello.
pub(super) fn dial(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    dial_any(&resolve(address)?, timeout)
}

/// At least one address.
pub(super) fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let found: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
    match found.is_empty() {
        true => Err(io::Error::new(io::ErrorKind::NotFound, format!("{address} has no address"))),
        false => Ok(found),
    }
}

/// As [`dial`], to the first of these addresses that answers.
pub(super) fn dial_any(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    let mut last = io::ErrorKind::NotFound.into();
    for candidate in addresses {
        match TcpStream::connect_timeout(candidate, timeout) {
            Ok(stream) => {
                prepare(&stream)?;
                return Ok(stream);
            }
            Err(e) => last = e,
        }
    }
    Err(last)
}

/// Options of every peer connection, dialled or accepted.
pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HELLO_TIMEOUT))?;
    stream.set_write_timeout(Some(HELLO_TIMEOUT))?;
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    socket
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(USER_TIMEOUT).with_interval(Duration::from_secs(1)))
}

pub(super) fn write_version(stream: &mut impl Write, version: Version) -> io::Result<()> {
    stream.write_all(&[MAGIC, version as u8])
}

/// Reads no byte more: the next ones may be for the guard.
pub(super) fn read_version(stream: &mut impl Read) -> io::Result<Version> {
    let mut head = [0; 2];
    stream.read_exact(&mut head)?;
    match head {
        [MAGIC, 1] => Ok(Version::Plain),
        [MAGIC, 2] => Ok(Version::Wrapped),
        [magic, version] => {
            let what =
                format!("connection begins with bytes {magic:#04x} {version:#04x}: not of this version");
            Err(io::Error::other(what))
        }
    }
}

pub(super) fn write_purpose(stream: &mut impl Write, purpose: Purpose) -> io::Result<()> {
    stream.write_all(&[purpose as u8])
}

pub(super) fn read_purpose(stream: &mut impl Read) -> io::Result<Purpose> {
    let mut byte = [0];
    stream.read_exact(&mut byte)?;
    Purpose::from_byte(byte[0])
}

/// The beginning of a connection that only asks whether the other side is alive.
pub(super) fn write_probe(stream: &mut impl Write) -> io::Result<()> {
    stream.write_all(&[MAGIC, Version::Plain as u8, Purpose::Probe as u8])
}

pub(super) fn write_hello(stream: &mut impl Write, hello: &Hello) -> io::Result<()> {
    let mut out = Vec::new();
    put_frame(&mut out, &[&[ACCEPTED], &hello.encode()]);
    stream.write_all(&out)?;
    stream.flush()
}

pub(super) fn write_refusal(stream: &mut impl Write, reason: &str) -> io::Result<()> {
    let mut out = Vec::new();
    put_frame(&mut out, &[&[REFUSED], reason.as_bytes()]);
    stream.write_all(&out)?;
    stream.flush()
}

const ACCEPTED: u8 = 1;
const REFUSED: u8 = 2;

/// A hello, or the other side's reason not to speak with us.
pub(super) fn read_hello(stream: &mut impl Read) -> io::Result<Result<Hello, String>> {
    let frame = read_frame_of(stream, HELLO_BYTES_MAX)?;
    match frame.split_first() {
        Some((&ACCEPTED, rest)) => {
            Hello::decode(rest).map(Ok).ok_or_else(|| io::Error::other("a hello that is not decodable"))
        }
        Some((&REFUSED, reason)) => Ok(Err(String::from_utf8_lossy(reason).into_owned())),
        _ => Err(io::Error::other("neither a hello nor a refusal")),
    }
}

/// Appends a frame: length (4), CRC32 of the content (4), content.
pub(super) fn put_frame(out: &mut Vec<u8>, parts: &[&[u8]]) {
    let mut crc = crc32fast::Hasher::new();
    let len: usize = parts.iter().map(|part| part.len()).sum();
    debug_assert!(len <= FRAME_BYTES_MAX);
    parts.iter().for_each(|part| crc.update(part));
    out.extend_from_slice(&(len as u32).to_le_bytes());
    out.extend_from_slice(&crc.finalize().to_le_bytes());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

pub(super) fn read_frame(stream: &mut impl Read) -> io::Result<Bytes> {
    read_frame_of(stream, FRAME_BYTES_MAX)
}

fn read_frame_of(stream: &mut impl Read, max: usize) -> io::Result<Bytes> {
    let mut head = [0; 8];
    stream.read_exact(&mut head)?;
    let len = u32::from_le_bytes(head[..4].try_into().expect("four bytes")) as usize;
    if len > max {
        return Err(io::Error::other(format!("frame of {len} bytes, over the limit of {max}")));
    }
    // Grown as bytes arrive, so that a length alone costs nothing.
    let mut content = Vec::with_capacity(len.min(1 << 20));
    stream.take(len as u64).read_to_end(&mut content)?;
    if content.len() < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if crc32fast::hash(&content).to_le_bytes() != head[4..] {
        return Err(io::Error::other("checksum of a frame differs"));
    }
    Ok(content.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_and_damage_is_found() {
        let mut out = Vec::new();
        put_frame(&mut out, &[b"ab", b"", b"cde"]);
        assert_eq!(read_frame(&mut out.as_slice()).unwrap(), b"abcde"[..]);
        for at in 0..out.len() {
            let mut bad = out.clone();
            bad[at] ^= 0x40;
            assert!(read_frame(&mut bad.as_slice()).is_err(), "byte {at}");
        }
        assert!(read_frame(&mut &out[..out.len() - 1]).is_err());
    }

    #[test]
    fn other_versions_and_purposes_are_refused() {
        for version in [Version::Plain, Version::Wrapped] {
            let mut out = Vec::new();
            write_version(&mut out, version).unwrap();
            write_purpose(&mut out, Purpose::Segments).unwrap();
            let mut rest = out.as_slice();
            assert_eq!(read_version(&mut rest).unwrap(), version);
            assert_eq!(read_purpose(&mut rest).unwrap(), Purpose::Segments);
        }
        for bad in [[0x50, 1], [MAGIC, 0], [MAGIC, 3]] {
            assert!(read_version(&mut bad.as_slice()).is_err());
        }
        assert!(read_purpose(&mut [9].as_slice()).is_err());
    }

    #[test]
    fn a_refusal_carries_its_reason() {
        let mut out = Vec::new();
        write_refusal(&mut out, "because").unwrap();
        assert_eq!(read_hello(&mut out.as_slice()).unwrap(), Err("because".to_owned()));
    }
}

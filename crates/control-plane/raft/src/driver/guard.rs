//! Who protects connections between masters, and a connection as the rest of the driver sees it.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use super::Registered;

/// What a [`Guard`] makes of a connection. What was written has left this side when `flush` returns.
pub trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// Encrypts connections between masters and proves who is there. Its answers may change while the node runs: open
/// connections follow.
///
/// The sockets are blocking, with time-outs for the handshake. The side that dials speaks first, and after the handshake
/// neither side sends anything of its own accord. An end of the stream may be an error of any kind.
pub trait Guard: Send + Sync {
    /// Whether connections that this node dials are wrapped now. Always so if plain ones are not accepted.
    fn dials_wrapped(&self) -> bool;

    /// Whether plain connections are still accepted. Only then may this node dial one where a wrapped one fails.
    fn accepts_plain(&self) -> bool;

    /// Changes when masters have to prove anew who they are: open wrapped connections then end, and are dialled again.
    fn era(&self) -> u64 {
        0
    }

    /// Wraps a connection that was dialled to `peer`.
    ///
    /// # Errors
    /// The handshake fails, or the other side is not that master.
    fn dial(&self, stream: TcpStream, peer: u64) -> io::Result<Box<dyn Stream>>;

    /// Wraps a connection that was accepted; returns which master has proved to be there.
    ///
    /// # Errors
    /// The handshake fails, or the other side does not prove to be a master.
    fn accept(&self, stream: TcpStream) -> io::Result<(Box<dyn Stream>, u64)>;
}

impl fmt::Debug for dyn Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guard")
    }
}

/// Without keys: all connections are plain.
pub(super) struct Unguarded;

impl Guard for Unguarded {
    fn dials_wrapped(&self) -> bool {
        false
    }

    fn accepts_plain(&self) -> bool {
        true
    }

    fn dial(&self, _: TcpStream, _: u64) -> io::Result<Box<dyn Stream>> {
        Err(no_keys())
    }

    fn accept(&self, _: TcpStream) -> io::Result<(Box<dyn Stream>, u64)> {
        Err(no_keys())
    }
}

fn no_keys() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this master has no keys for encrypted connections")
}

/// A connection to or from another master. It ends when the guard would not let it begin any more.
pub(super) struct Connection {
    stream: Box<dyn Stream>,
    pub(super) wrapped: bool,
    era: u64,
    pub(super) registered: Registered,
}

impl Connection {
    pub(super) fn plain(stream: TcpStream, registered: Registered) -> Connection {
        Connection { stream: Box::new(stream), wrapped: false, era: 0, registered }
    }

    /// `era` is the guard's from before the handshake.
    pub(super) fn wrapped(stream: Box<dyn Stream>, era: u64, registered: Registered) -> Connection {
        Connection { stream, wrapped: true, era, registered }
    }

    fn check(&self) -> io::Result<()> {
        let guard = &self.registered.shared.options.guard;
        match self.wrapped {
            true if guard.era() != self.era => Err(io::Error::other("masters must authenticate again")),
            false if !guard.accepts_plain() => {
                Err(io::Error::other("it is not encrypted, which is not allowed any more"))
            }
            _ => Ok(()),
        }
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.stream.read(buffer)?;
        // Afterwards, because a read may have waited for long.
        self.check()?;
        Ok(read)
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check()?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

//! TLS over blocking sockets, for masters among themselves. Both sides prove that they are masters.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::{ClientConnection, Connection, ServerConnection};

use crate::authority::MASTER_NAME;
use crate::server::AnyKey;
use crate::trust::Side;
use crate::{Credentials, Seen, Trust, Why, client, server};

/// Keeps these connections and those of the RPC port apart: whoever diverts one to the other gets no answer.
const PROTOCOL: &[u8] = b"proffer-peer";

/// An encrypted connection to another master. Use one thread at a time; others may shut down a clone of the socket.
///
/// Its end is an end whether or not the other side announced it: a process that dies does not, and the messages have a
/// length of their own.
#[derive(Debug)]
pub struct Stream {
    connection: Connection,
    socket: TcpStream,
    seen: Seen,
}

impl Stream {
    /// Does the handshake on a connection that this master made. Time limits are the socket's.
    ///
    /// # Errors
    /// If the connection ends, or the other side is not a master to be trusted: [`Why::within`] finds the reason.
    pub fn connect(socket: TcpStream, credentials: &Arc<Credentials>, trust: &Trust) -> io::Result<Self> {
        let mut config = client::config(trust.clone(), Some(credentials));
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        let connection = ClientConnection::new(Arc::new(config), client::server_name(MASTER_NAME));
        Self::greet(connection.map_err(io::Error::other)?.into(), socket, trust, Side::Server)
    }

    /// Does the handshake on a connection that another master made.
    ///
    /// # Errors
    /// As [`Stream::connect`]. The other side then sees the connection end.
    pub fn accept(socket: TcpStream, credentials: &Arc<Credentials>, trust: &Trust) -> io::Result<Self> {
        let mut config = server::config(credentials.clone(), Some(AnyKey { mandatory: true }));
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        let connection = ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
        Self::greet(connection.into(), socket, trust, Side::Client)
    }

    fn greet(
        mut connection: Connection,
        mut socket: TcpStream,
        trust: &Trust,
        other: Side,
    ) -> io::Result<Self> {
        while connection.is_handshaking() {
            connection.complete_io(&mut socket)?;
        }
        if connection.alpn_protocol() != Some(PROTOCOL) {
            return Err(io::Error::other("the peer does not use the master-to-master protocol"));
        }
        let chain = connection.peer_certificates().ok_or(Why::Unreadable).map_err(io::Error::other)?;
        let seen = trust.judge_as(other, chain, SystemTime::now()).map_err(io::Error::other)?;
        Ok(Self { connection, socket, seen })
    }

    /// Who the other side is.
    pub fn peer(&self) -> &Seen {
        &self.seen
    }

    /// The socket, for its time limits and to end it. Whoever reads or writes here breaks the connection.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.connection.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.connection.complete_io(&mut self.socket)?;
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
        }
    }
}

impl Write for Stream {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let written = self.connection.writer().write(buffer)?;
        self.flush()?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut self.socket) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                // The bytes are in the connection's buffer already. A caller that repeated its write would send them
                // twice.
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

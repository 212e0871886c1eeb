//! Connections between masters: encrypted as soon as this master has keys, and both sides prove who they are.

use std::io;
use std::net::TcpStream;

use proffer_identity::stream::Stream;
use proffer_raft::{Guard, Stream as Wrapped};
use proffer_types::access::Protection;

use super::Security;

impl Guard for Security {
    fn dials_wrapped(&self) -> bool {
        let current = self.current();
        current.tls.is_some() || current.protection == Protection::Required
    }

    /// A master that was told to be secure never speaks plaintext, whatever a peer says.
    fn accepts_plain(&self) -> bool {
        self.current().protection != Protection::Required
    }

    fn era(&self) -> u64 {
        self.current().tls.as_ref().map_or(0, |tls| tls.lowest.into())
    }

    fn dial(&self, stream: TcpStream, peer: u64) -> io::Result<Box<dyn Wrapped>> {
        let tls = self.current().tls.clone().ok_or_else(no_keys)?;
        let stream = Stream::connect(stream, &tls.credentials, &tls.trust)?;
        let there = stream.peer().master.0;
        if there != peer {
            return Err(io::Error::other(format!("this is master {there}, not {peer}")));
        }
        Ok(Box::new(stream))
    }

    fn accept(&self, stream: TcpStream) -> io::Result<(Box<dyn Wrapped>, u64)> {
        let tls = self.current().tls.clone().ok_or_else(no_keys)?;
        let stream = Stream::accept(stream, &tls.credentials, &tls.trust)?;
        let peer = stream.peer().master.0;
        Ok((Box::new(stream), peer))
    }
}

fn no_keys() -> io::Error {
    io::Error::other("this master does not have the cluster's keys: run `proffer join` on its machine")
}

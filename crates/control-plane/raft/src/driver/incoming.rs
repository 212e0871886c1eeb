//! Connections that others have made to this node: greeted, then read.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use super::guard::Connection;
use super::node::Input;
use super::peer::{is_gone, learn};
use super::wire::{self, Purpose, Version};
use super::{Registered, Shared, callback, lock, segments};
use crate::bootstrap::{Hello, Refusal};

/// Bytes from one connection that wait for the node thread; beyond them the reader waits.
const INBOX_BYTES_MAX: usize = 64 << 20;

/// Greets a connection on a thread of its own.
pub(super) fn greet(shared: &Arc<Shared>, stream: TcpStream) {
    if shared.is_stopping() {
        return;
    }
    let Ok(registered) = shared.register(&stream) else { return };
    let key = registered.key;
    let from_peer = stream.peer_addr().is_ok_and(|address| shared.is_peer_host(address.ip()));
    {
        // Closed under the lock: a moment later the oldest may have been greeted.
        let mut greeting = lock(&shared.greeting);
        if let Some(oldest) = greeting.enter(key, from_peer) {
            shared.close_socket(oldest);
        }
    }
    let spawned = shared.spawn("in", move |shared| {
        let greeted = hear(shared, stream, registered);
        lock(&shared.greeting).leave(key);
        let result = greeted.and_then(|greeted| greeted.map_or(Ok(()), |accepted| accepted.serve(shared)));
        if let Err(error) = result {
            tracing::debug!(%error, "incoming peer connection ended");
        }
    });
    if let Err(error) = spawned {
        lock(&shared.greeting).leave(key);
        tracing::warn!(%error, "cannot start the handshake with a peer");
    }
}

/// A connection whose other side is known.
struct Accepted {
    peer: u64,
    purpose: Purpose,
    connection: Connection,
}

fn hear(shared: &Arc<Shared>, mut stream: TcpStream, registered: Registered) -> io::Result<Option<Accepted>> {
    wire::prepare(&stream)?;
    let (mut connection, purpose, proven) = match wire::read_version(&mut stream)? {
        Version::Plain => {
            let purpose = wire::read_purpose(&mut stream)?;
            if purpose == Purpose::Probe {
                stream.write_all(&[wire::MAGIC, shared.options.level])?;
                return Ok(None);
            }
            if purpose == Purpose::Callback {
                return callback::reply(shared, &mut stream).map(|()| None);
            }
            if !shared.options.guard.accepts_plain() {
                return refuse_plain(shared, &mut stream);
            }
            (Connection::plain(stream, registered), purpose, None)
        }
        Version::Wrapped => {
            let era = shared.options.guard.era();
            let (stream, proven) = shared.options.guard.accept(stream)?;
            let mut connection = Connection::wrapped(stream, era, registered);
            let purpose = wire::read_purpose(&mut connection)?;
            (connection, purpose, Some(proven))
        }
    };
    let hello = read_hello(&mut connection)?;
    if let Some(proven) = proven.filter(|proven| *proven != hello.id) {
        let what = format!(
            "it claims to be master {}, but its keys are those of master {proven}: were they copied from there?",
            hello.id
        );
        shared.note_refusal(proven, what.clone(), false);
        wire::write_refusal(&mut connection, &what)?;
        return Err(io::Error::other(what));
    }
    if let Err(error) = learn(shared, &hello) {
        if let Some(Refusal::New { .. }) = error.get_ref().and_then(|inner| inner.downcast_ref::<Refusal>()) {
            // Before the refusal, for which the newcomer waits: its retries then cannot pile up callbacks.
            shared.note_newcomer(&hello, callback::call(shared.options.id, &hello));
        }
        wire::write_refusal(&mut connection, &error.to_string())?;
        return Err(error);
    }
    if let (Some(link), Ok(address)) = (shared.link(hello.id), connection.registered.socket.peer_addr()) {
        link.note_host(address.ip());
    }
    wire::write_hello(&mut connection, &shared.hello_to(hello.id))?;
    if !(shared.is_formed() && hello.cluster.is_some()) {
        return Ok(None);
    }
    Ok(Some(Accepted { peer: hello.id, purpose, connection }))
}

fn read_hello(stream: &mut impl Read) -> io::Result<Hello> {
    wire::read_hello(stream)?.map_err(|_| io::Error::other("a refusal where a hello belongs"))
}

/// Says why in a way that masters without keys understand, too.
fn refuse_plain(shared: &Shared, stream: &mut TcpStream) -> io::Result<Option<Accepted>> {
    let from = read_hello(stream)?.id;
    // Anybody may say this hello, so only known ids are worth a line.
    if shared.link(from).is_some() {
        let what =
            format!("master {from} connects without encryption, which this cluster does not allow any more");
        shared.note_refusal(from, what, false);
    }
    let what =
        "it accepts only encrypted connections, for which this master has no keys or does not use them yet";
    wire::write_refusal(stream, what)?;
    Err(io::Error::other("it is not encrypted"))
}

impl Accepted {
    fn serve(mut self, shared: &Arc<Shared>) -> io::Result<()> {
        match self.purpose {
            Purpose::Messages => self.read_messages(shared),
            Purpose::Segments => {
                // A receiver stores what it got before it asks for more.
                self.connection.registered.socket.set_read_timeout(Some(Duration::from_secs(30)))?;
                let store = lock(&shared.snapshots).clone();
                store.map_or(Ok(()), |store| segments::serve(&store, &mut self.connection))
            }
            Purpose::Probe | Purpose::Callback => Ok(()),
        }
    }

    fn read_messages(mut self, shared: &Arc<Shared>) -> io::Result<()> {
        let peer = self.peer;
        let link = shared.link(peer).ok_or_else(|| io::Error::other("no longer a member"))?;
        self.connection.registered.socket.set_read_timeout(None)?;
        let key = self.connection.registered.key;
        if let Some(older) = link.begin_incoming(key) {
            shared.close_socket(older);
        }
        let budget = Arc::new(Budget::default());
        let ended = loop {
            match wire::read_frame(&mut self.connection) {
                Ok(message) => {
                    let permit = budget.take(message.len());
                    shared.tell(Input::Message { from: peer, message, _permit: permit });
                }
                Err(error) => break error,
            }
        };
        if link.end_incoming(key) && !shared.is_stopping() && !link.is_dropped() && is_gone(&link.address()) {
            shared.tell(Input::Gone { peer });
        }
        Err(ended)
    }
}

/// Bytes that one connection may have waiting in the inbox.
#[derive(Default)]
struct Budget {
    used: Mutex<usize>,
    freed: Condvar,
}

impl Budget {
    fn take(self: &Arc<Budget>, bytes: usize) -> Permit {
        let mut used = lock(&self.used);
        while *used > INBOX_BYTES_MAX {
            used = self.freed.wait(used).expect("no holder of a lock panics");
        }
        *used += bytes;
        Permit { budget: Arc::clone(self), bytes }
    }
}

/// Given back when the message has been processed.
pub(super) struct Permit {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        *lock(&self.budget.used) -= self.bytes;
        self.budget.freed.notify_one();
    }
}

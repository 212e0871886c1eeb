//! Connections between peers. Each side dials the other: messages go out on the connection one dialled and
//! come in on the one the other did.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::guard::Connection;
use super::node::Input;
use super::trouble::{self, Trouble};
use super::wire::{self, Purpose, Version};
use super::{Error, Options, PeerStatus, Shared, lock};
use crate::bootstrap::{Hello, Refusal};

/// Bytes that wait for one peer; beyond them messages are dropped, which raft expects of a network.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Frames of about this many bytes share a write.
const WRITE_BYTES: usize = 1 << 20;
/// Between attempts to connect: the first pause, and the longest.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a writer looks whether its connection still counts.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often an encrypted connection is tried while a plain one is open.
const WRAP_INTERVAL: Duration = Duration::from_millis(500);
/// Different refusals remembered per peer, so that each is told once.
const REFUSALS_MAX: usize = 8;
/// Hosts remembered per peer.
const HOSTS_MAX: usize = 8;
/// When a connection has ended, the peer's port is tried at these times: a dying process may still listen
/// for a moment after its connections were closed.
const PROBES_MS: [u64; 4] = [0, 2, 6, 14];

/// The way to a peer.
pub(super) struct Link {
    /// Where to dial it, the likeliest address first. The next one is tried when one fails.
    addresses: Mutex<VecDeque<String>>,
    /// The hosts at which it was looked for, and those from which it came; the latest last.
    hosts: Mutex<VecDeque<IpAddr>>,
    advertise: Mutex<String>,
    /// The highest level that it knows; 0 until it has been asked on the current connection.
    level: AtomicU8,
    /// It is no member any more.
    dropped: AtomicBool,
    /// The socket on which messages go out; 0 if there is none.
    outgoing_on: AtomicU64,
    /// Whether that one is wrapped.
    encrypted: AtomicBool,
    queued: AtomicUsize,
    queue: Sender<Bytes>,
    outgoing: Mutex<Option<Receiver<Bytes>>>,
    refusals: Mutex<BTreeSet<String>>,
    /// The socket on which its messages come in.
    incoming: Mutex<Option<u64>>,
    /// Whether this node can reach the peer, and the peer this node.
    outward: Mutex<Trouble>,
    inward: Mutex<Trouble>,
    /// Whether encrypted connections to the peer fail where plain ones do not.
    wrapping: Mutex<Trouble>,
    /// When the peer last called back, while this node asks to join.
    called_back: Mutex<Option<Instant>>,
}

impl Link {
    pub(super) fn new(addresses: VecDeque<String>) -> Link {
        let (queue, outgoing) = mpsc::channel();
        Link {
            addresses: Mutex::new(addresses),
            hosts: Mutex::default(),
            advertise: Mutex::default(),
            level: AtomicU8::new(0),
            dropped: AtomicBool::new(false),
            outgoing_on: AtomicU64::new(0),
            encrypted: AtomicBool::new(false),
            queued: AtomicUsize::new(0),
            queue,
            outgoing: Mutex::new(Some(outgoing)),
            refusals: Mutex::default(),
            incoming: Mutex::default(),
            outward: Mutex::default(),
            inward: Mutex::default(),
            wrapping: Mutex::default(),
            called_back: Mutex::default(),
        }
    }

    /// Where the peer is dialled now.
    pub(super) fn address(&self) -> String {
        lock(&self.addresses).front().cloned().unwrap_or_default()
    }

    /// The peer moved: this address is tried first from now on.
    pub(super) fn moved(&self, address: &str) {
        let mut addresses = lock(&self.addresses);
        if addresses.front().is_none_or(|first| first != address) {
            addresses.retain(|known| known != address);
            addresses.push_front(address.to_owned());
        }
    }

    pub(super) fn note_host(&self, host: IpAddr) {
        let (host, mut hosts) = (host.to_canonical(), lock(&self.hosts));
        if !hosts.contains(&host) {
            hosts.push_back(host);
        }
        if hosts.len() > HOSTS_MAX {
            hosts.pop_front();
        }
    }

    pub(super) fn has_host(&self, host: IpAddr) -> bool {
        lock(&self.hosts).contains(&host.to_canonical())
    }

    pub(super) fn note_callback(&self) {
        *lock(&self.called_back) = Some(Instant::now());
    }

    pub(super) fn has_called_back(&self, within: Duration) -> bool {
        lock(&self.called_back).is_some_and(|at| at.elapsed() < within)
    }

    /// Ends the link: its threads stop.
    pub(super) fn drop_peer(&self, shared: &Shared) {
        self.dropped.store(true, Ordering::SeqCst);
        if let Some(key) = lock(&self.incoming).take() {
            shared.close_socket(key);
        }
        self.outgoing_on.store(0, Ordering::Release);
        self.wake();
    }

    /// The peer's messages come in on this socket from now on. Returns the one before.
    pub(super) fn begin_incoming(&self, socket: u64) -> Option<u64> {
        lock(&self.incoming).replace(socket)
    }

    /// The socket is closed. Whether the peer's messages came in on it until now.
    pub(super) fn end_incoming(&self, socket: u64) -> bool {
        lock(&self.incoming).take_if(|newest| *newest == socket).is_some()
    }

    pub(super) fn level(&self) -> u8 {
        self.level.load(Ordering::Acquire)
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::SeqCst)
    }

    /// The peer cannot be reached, or does not want to speak with this node.
    fn cannot_reach(&self, peer: u64, why: &io::Error) {
        let address = self.address();
        lock(&self.addresses).rotate_left(1);
        if let Some(lasts) = lock(&self.outward).failed(Instant::now()) {
            let seconds = lasts.as_secs();
            tracing::warn!("no connection to master {peer} at {address} for {seconds} s: {why}");
        }
    }

    fn reached(&self, peer: u64) {
        if let Some(lasted) = lock(&self.outward).ended(Instant::now()) {
            let (address, seconds) = (self.address(), lasted.as_secs());
            tracing::info!("master {peer} at {address} is reachable again after {seconds} s");
        }
    }

    /// Looks whether the peer, which can be reached, has connected to this node as well: each side sends on the
    /// connection that it has made itself.
    fn check_inward(&self, peer: u64, own: &Options) {
        let now = Instant::now();
        let connected = lock(&self.incoming).is_some();
        let mut inward = lock(&self.inward);
        if connected {
            inward.ended(now);
        } else if let Some(lasts) = inward.failed(now) {
            let (id, address, seconds) = (own.id, &own.advertise, lasts.as_secs());
            tracing::warn!(
                "master {peer} can be reached, but has not connected to this one for {seconds} s: check its --peers \
                 entry for master {id} (here that is {address}), and firewalls between the two"
            );
        }
    }

    /// Queues a message; `false` if it is dropped.
    pub(super) fn send(&self, message: Bytes) -> bool {
        let len = message.len();
        if !self.is_connected() || self.queued.load(Ordering::Relaxed) > QUEUE_BYTES_MAX {
            return false;
        }
        self.queued.fetch_add(len, Ordering::Relaxed);
        self.queue.send(message).is_ok()
    }

    fn is_connected(&self) -> bool {
        self.outgoing_on.load(Ordering::Acquire) != 0
    }

    /// This socket is gone: its writer, if it waits for messages, wakes and dials anew.
    fn disconnected(&self, socket: u64) {
        let was_newest = self.outgoing_on.compare_exchange(socket, 0, Ordering::AcqRel, Ordering::Acquire);
        if was_newest.is_ok() {
            self.wake();
        }
    }

    fn wake(&self) {
        let _ = self.queue.send(Bytes::new());
    }

    /// An encrypted connection failed, and a plain one is made instead.
    fn stays_plain(&self, peer: u64, why: &io::Error) {
        if let Some(lasts) = lock(&self.wrapping).failed(Instant::now()) {
            let seconds = lasts.as_secs();
            tracing::warn!("messages to master {peer} are not encrypted for {seconds} s: {why}");
        }
    }

    fn is_wrapped(&self, peer: u64) {
        if let Some(lasted) = lock(&self.wrapping).ended(Instant::now()) {
            let seconds = lasted.as_secs();
            tracing::info!("messages to master {peer} are encrypted after {seconds} s");
        }
    }

    pub(super) fn set_advertise(&self, advertise: &str) {
        advertise.clone_into(&mut lock(&self.advertise));
    }

    pub(super) fn is_new_refusal(&self, reason: &str) -> bool {
        let mut known = lock(&self.refusals);
        if known.len() == REFUSALS_MAX {
            known.clear();
        }
        known.insert(reason.to_owned())
    }

    pub(super) fn status(&self, id: u64, matched: Option<u64>) -> PeerStatus {
        PeerStatus {
            id,
            address: self.address(),
            advertise: lock(&self.advertise).clone(),
            level: self.level(),
            connected: self.is_connected(),
            encrypted: self.is_connected() && self.encrypted.load(Ordering::Acquire),
            matched,
        }
    }
}

/// Starts the thread that dials a peer and writes to it.
pub(super) fn start_out(shared: &Arc<Shared>, peer: u64, link: Arc<Link>) -> Result<(), Error> {
    let outgoing = lock(&link.outgoing).take().expect("a link is started once");
    shared.spawn(&format!("out-{peer}"), move |shared| {
        let mut pause = BACKOFF.0;
        let (successor, successors) = mpsc::channel();
        while !shared.is_stopping() && !link.is_dropped() {
            let connected = match successors.try_recv() {
                Ok(connection) => Ok(Some(connection)),
                Err(_) => connect(shared, peer, Purpose::Messages),
            };
            match connected {
                Ok(Some(connection)) => {
                    pause = BACKOFF.0;
                    let socket = connection.registered.key;
                    if let Err(error) = write_messages(shared, peer, &link, connection, &outgoing, &successor)
                    {
                        tracing::debug!(peer, %error, "connection to a peer ended");
                    }
                    link.disconnected(socket);
                    link.level.store(0, Ordering::Release);
                    shared.tell(Input::Level);
                }
                Ok(None) => {}
                Err(error) => link.cannot_reach(peer, &error),
            }
            if !shared.is_stopping() {
                wait(shared, pause);
            }
            pause = (pause * 2).min(BACKOFF.1);
        }
    })
}

/// A pause that the end of the node cuts short.
fn wait(shared: &Shared, pause: Duration) {
    let end = Instant::now() + pause;
    while !shared.is_stopping() {
        let Some(rest) = end.checked_duration_since(Instant::now()) else { return };
        thread::sleep(rest.min(Duration::from_millis(20)));
    }
}

/// Dials a peer and says hello. `None` while one of the two has not formed its cluster yet: each has then learned
/// of the other, and there is nothing else to say.
pub(super) fn connect(shared: &Arc<Shared>, peer: u64, purpose: Purpose) -> io::Result<Option<Connection>> {
    let link = shared.link(peer).ok_or_else(|| io::Error::other("no longer a member"))?;
    let guard = &shared.options.guard;
    let address = link.address();
    let stream = dial(&link, &address)?;
    let version = if guard.dials_wrapped() { Version::Wrapped } else { Version::Plain };
    let greeted = match say_hello(shared, peer, purpose, stream, version) {
        // Only this node's own guard allows it: whoever is on the way could say anything.
        Err(error) if version == Version::Wrapped && guard.accepts_plain() => {
            let greeted = say_hello(shared, peer, purpose, dial(&link, &address)?, Version::Plain);
            greeted.inspect(|_| link.stays_plain(peer, &error))
        }
        greeted => greeted,
    };
    let (connection, answer) = greeted.inspect_err(|error| {
        if version == Version::Wrapped && !trouble::is_end(error) {
            shared.note_refusal(peer, format!("master {peer} at {address}: {error}"), false);
        }
    })?;
    judge(shared, peer, &link, &address, connection, answer)
}

/// As [`connect`], for one to whom a plain connection is open.
fn connect_wrapped(shared: &Arc<Shared>, peer: u64, link: &Link) -> io::Result<Option<Connection>> {
    let address = link.address();
    let stream = dial(link, &address)?;
    let (connection, answer) = say_hello(shared, peer, Purpose::Messages, stream, Version::Wrapped)?;
    judge(shared, peer, link, &address, connection, answer)
}

/// Returns the other side's hello, or its reason not to speak with this node.
fn say_hello(
    shared: &Arc<Shared>,
    peer: u64,
    purpose: Purpose,
    mut stream: TcpStream,
    version: Version,
) -> io::Result<(Connection, Result<Hello, String>)> {
    let registered = shared.register(&stream)?;
    let greet = || {
        wire::write_version(&mut stream, version)?;
        let mut connection = match version {
            Version::Plain => Connection::plain(stream, registered),
            Version::Wrapped => {
                let era = shared.options.guard.era();
                Connection::wrapped(shared.options.guard.dial(stream, peer)?, era, registered)
            }
        };
        wire::write_purpose(&mut connection, purpose)?;
        wire::write_hello(&mut connection, &shared.hello_to(peer))?;
        let answer = wire::read_hello(&mut connection)?;
        Ok((connection, answer))
    };
    greet().map_err(|error| match version {
        Version::Plain => trouble::no_hello(&error),
        Version::Wrapped => trouble::not_wrapped(&error),
    })
}

/// Whether this node and the one that has answered speak with each other.
fn judge(
    shared: &Arc<Shared>,
    peer: u64,
    link: &Link,
    address: &str,
    connection: Connection,
    answer: Result<Hello, String>,
) -> io::Result<Option<Connection>> {
    let hello = match answer {
        Ok(hello) => hello,
        Err(reason) => {
            let dir = shared.options.data_dir.display();
            let what = format!("master {peer} refuses this one (data directory {dir}): {reason}");
            shared.note_refusal(peer, what.clone(), false);
            return Err(io::Error::other(what));
        }
    };
    if hello.id != peer {
        let what = format!("{address} is the address of master {}, not of {peer}: check --peers", hello.id);
        shared.note_refusal(peer, what.clone(), false);
        return Err(io::Error::other(what));
    }
    learn(shared, &hello)?;
    link.reached(peer);
    if connection.wrapped {
        link.is_wrapped(peer);
    }
    if !(shared.is_formed() && hello.cluster.is_some()) {
        return Ok(None);
    }
    lock(&link.refusals).clear();
    Ok(Some(connection))
}

fn dial(link: &Link, address: &str) -> io::Result<TcpStream> {
    let found = wire::resolve(address).map_err(|error| trouble::unreachable(&error))?;
    found.iter().for_each(|found| link.note_host(found.ip()));
    wire::dial_any(&found, CONNECT_TIMEOUT).map_err(|error| trouble::unreachable(&error))
}

pub(super) fn learn(shared: &Arc<Shared>, hello: &Hello) -> io::Result<()> {
    shared.learn(hello).map_err(|refusal| {
        let dir = shared.options.data_dir.display();
        let other_cluster = matches!(refusal, Refusal::OtherCluster { .. });
        shared.note_refusal(
            hello.id,
            format!("{refusal} (this master's data directory is {dir})"),
            other_cluster,
        );
        io::Error::other(refusal)
    })
}

fn write_messages(
    shared: &Arc<Shared>,
    peer: u64,
    link: &Arc<Link>,
    mut connection: Connection,
    outgoing: &Receiver<Bytes>,
    successor: &Sender<Connection>,
) -> io::Result<()> {
    let socket = connection.registered.key;
    // What was queued for an earlier connection is lost, as raft was told.
    for stale in outgoing.try_iter() {
        link.queued.fetch_sub(stale.len(), Ordering::Relaxed);
    }
    link.encrypted.store(connection.wrapped, Ordering::Release);
    link.outgoing_on.store(socket, Ordering::Release);
    let _ended = watch(shared, peer, link, &connection, successor.clone())?;
    let mut buffer = Vec::new();
    let mut checked = Instant::now();
    // After the connection: another program would have another one.
    ask_level(shared, link);
    loop {
        let first = match outgoing.recv_timeout(CHECK_INTERVAL) {
            Ok(first) => Some(first),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        if shared.is_stopping() || link.outgoing_on.load(Ordering::Acquire) != socket {
            return Ok(());
        }
        if checked.elapsed() >= CHECK_INTERVAL {
            checked = Instant::now();
            link.check_inward(peer, &shared.options);
            if link.level() == 0 {
                ask_level(shared, link);
            }
        }
        let mut next = first;
        buffer.clear();
        while let Some(message) = next {
            link.queued.fetch_sub(message.len(), Ordering::Relaxed);
            if !message.is_empty() {
                wire::put_frame(&mut buffer, &[&message]);
            }
            next = if buffer.len() < WRITE_BYTES { outgoing.try_recv().ok() } else { None };
        }
        connection.write_all(&buffer)?;
        connection.flush()?;
    }
}

/// Closes a socket at the end of its writer, so that its watcher ends, too.
struct CloseOnDrop(Arc<TcpStream>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// Notices the end of a connection at once, and not by the loss of the first messages after it. While it is plain and need
/// not be, makes an encrypted one to take its place.
fn watch(
    shared: &Arc<Shared>,
    peer: u64,
    link: &Arc<Link>,
    connection: &Connection,
    successor: Sender<Connection>,
) -> io::Result<CloseOnDrop> {
    let closing = CloseOnDrop(Arc::clone(&connection.registered.socket));
    let socket = CloseOnDrop(Arc::clone(&connection.registered.socket));
    let (link, key, wrapped) = (Arc::clone(link), connection.registered.key, connection.wrapped);
    let spawned = shared.spawn(&format!("watch-{peer}"), move |shared| {
        let interval = (!wrapped).then_some(WRAP_INTERVAL);
        while !has_ended(&socket.0, interval) {
            if !shared.options.guard.dials_wrapped() {
                continue;
            }
            match connect_wrapped(shared, peer, &link) {
                Ok(Some(connection)) => {
                    let _ = successor.send(connection);
                    break;
                }
                Ok(None) => {}
                Err(error) => link.stays_plain(peer, &error),
            }
        }
        drop(socket);
        link.disconnected(key);
    });
    spawned.map_err(io::Error::other)?;
    Ok(closing)
}

/// Waits for the end of a connection, for so long at most. Reading instead would take bytes that belong to the guard.
fn has_ended(socket: &TcpStream, patience: Option<Duration>) -> bool {
    let patience = patience.map(|patience| Timespec::try_from(patience).expect("a short time"));
    match poll(&mut [PollFd::new(socket, PollFlags::RDHUP)], patience.as_ref()) {
        Ok(ended) => ended > 0,
        Err(error) => error != Errno::INTR,
    }
}

/// Whether nobody listens at an address any more. A process that lives accepts, however busy it is, and is
/// then given the benefit of the doubt: a connection alone may end for many reasons.
pub(super) fn is_gone(address: &str) -> bool {
    let start = Instant::now();
    for (n, at) in PROBES_MS.iter().enumerate() {
        thread::sleep((start + Duration::from_millis(*at)).saturating_duration_since(Instant::now()));
        let next = PROBES_MS.get(n + 1).map_or(8, |next| next - at);
        match probe(address, Duration::from_millis(next)) {
            Ok(Probe::Alive) => return false,
            Ok(Probe::Silent) => {}
            Err(error) => match error.kind() {
                io::ErrorKind::ConnectionRefused
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::BrokenPipe => {
                    return true;
                }
                _ => {}
            },
        }
    }
    false
}

/// Asks a peer which level its program knows, and tells the node.
fn ask_level(shared: &Shared, link: &Link) {
    let answer = || -> io::Result<u8> {
        let stream = wire::dial(&link.address(), CONNECT_TIMEOUT)?;
        wire::write_probe(&mut &stream)?;
        let mut answer = Vec::new();
        stream.take(2).read_to_end(&mut answer)?;
        match answer[..] {
            [wire::MAGIC, level] => Ok(level),
            [wire::MAGIC] => Ok(1),
            _ => Err(io::Error::other("no answer")),
        }
    };
    if let Ok(level) = answer() {
        link.level.store(level, Ordering::Release);
        shared.tell(Input::Level);
    }
}

enum Probe {
    Alive,
    Silent,
}

fn probe(address: &str, patience: Duration) -> io::Result<Probe> {
    let mut stream = wire::dial(address, Duration::from_millis(50))?;
    wire::write_probe(&mut stream)?;
    stream.set_read_timeout(Some(patience))?;
    match stream.read(&mut [0]) {
        Ok(1) => Ok(Probe::Alive),
        Ok(_) => Ok(Probe::Silent),
        Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
            Ok(Probe::Silent)
        }
        Err(e) => Err(e),
    }
}

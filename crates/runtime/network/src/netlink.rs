//! Netlink: messages that are written back to back, sent with one system call, and answered by the kernel before that
//! call returns.
//!
//! The layout of messages and attributes is that of `include/uapi/linux/netlink.h`: everything in the processor's byte
//! order and aligned to four bytes. (The netfilter subsystems put numbers of the network's order into it.)

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::sys::socket::{
    self, AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, setsockopt,
    sockopt::{RcvBufForce, SndBufForce},
};

const HEADER: usize = 16;
const ATTRIBUTE_HEADER: usize = 4;
const NESTED: u16 = 1 << 15;
/// What an attribute's kind is without the bits that say how to read it.
const KIND: u16 = 0x3fff;
const ERROR: u16 = libc::NLMSG_ERROR as u16;
const DONE: u16 = libc::NLMSG_DONE as u16;

pub(crate) const ACK: u16 = libc::NLM_F_ACK as u16;
pub(crate) const CREATE: u16 = libc::NLM_F_CREATE as u16;
pub(crate) const EXCLUSIVE: u16 = libc::NLM_F_EXCL as u16;
pub(crate) const REPLACE: u16 = libc::NLM_F_REPLACE as u16;
const REQUEST: u16 = libc::NLM_F_REQUEST as u16;
const DUMP: u16 = libc::NLM_F_DUMP as u16;
/// `NLM_F_DUMP_INTR`: something changed while the kernel listed it, so that an entry may be missing.
const INTERRUPTED: u16 = 0x10;
const DUMP_ATTEMPTS: u32 = 20;
/// Reads of notifications in a row, so that a stream of changes cannot delay the reaction indefinitely. It
/// suffices for a full queue, in which each takes more than 512 bytes.
const DRAIN_MAX: usize = 2 * NOTIFICATION_BYTES / 512;

/// A dump's answers come in pieces of at most this size, and single answers are smaller.
const RECEIVE_BYTES: usize = 64 * 1024;
/// A set-up with ten thousand mapped ports is one message of 1 MiB. The kernel charges it to the sender's buffer.
const SEND_BYTES: usize = 16 << 20;
/// Room for the notifications of the largest table. After an overflow the tables are written again, which must not cause
/// the next one. The kernel doubles this limit, and allocates only what is queued.
const NOTIFICATION_BYTES: usize = 4 * SEND_BYTES;

/// Messages for one send.
#[derive(Default)]
pub(crate) struct Messages {
    bytes: Vec<u8>,
    /// Where the last message begins.
    last: usize,
    count: u32,
    /// The number of the last message that asks for an acknowledgement.
    awaited: u32,
}

impl Messages {
    /// Adds a message: its kind, flags, the subsystem's own header, and attributes.
    pub(crate) fn add(
        &mut self,
        kind: u16,
        flags: u16,
        header: &[u8],
        attributes: impl FnOnce(&mut Attributes<'_>),
    ) -> &mut Self {
        self.last = self.bytes.len();
        self.count += 1;
        self.bytes.extend_from_slice(&[0; HEADER]);
        self.bytes.extend_from_slice(header);
        pad(&mut self.bytes);
        attributes(&mut Attributes(&mut self.bytes));
        let length = u32::try_from(self.bytes.len() - self.last).expect("a message is smaller than 4 GiB");
        self.put(self.last, &length.to_ne_bytes());
        self.put(self.last + 4, &kind.to_ne_bytes());
        self.put(self.last + 6, &(flags | REQUEST).to_ne_bytes());
        if flags & ACK != 0 {
            self.awaited = self.count;
        }
        self
    }

    /// Has the last message acknowledged.
    pub(crate) fn await_last(&mut self) {
        let at = self.last + 6;
        let flags = u16::from_ne_bytes([self.bytes[at], self.bytes[at + 1]]) | ACK;
        self.put(at, &flags.to_ne_bytes());
        self.awaited = self.count;
    }

    fn put(&mut self, at: usize, bytes: &[u8]) {
        self.bytes[at..at + bytes.len()].copy_from_slice(bytes);
    }
}

/// The attributes of a message, or of another attribute.
pub(crate) struct Attributes<'a>(&'a mut Vec<u8>);

impl Attributes<'_> {
    pub(crate) fn bytes(&mut self, kind: u16, value: &[u8]) {
        self.write(kind, |bytes| bytes.extend_from_slice(value));
    }

    /// A text with the NUL byte that the kernel expects.
    pub(crate) fn text(&mut self, kind: u16, value: &str) {
        self.write(kind, |bytes| {
            bytes.extend_from_slice(value.as_bytes());
            bytes.push(0);
        });
    }

    /// A number in the processor's order.
    pub(crate) fn number(&mut self, kind: u16, value: u32) {
        self.bytes(kind, &value.to_ne_bytes());
    }

    /// A number in the network's order, as netfilter has them.
    pub(crate) fn network_number(&mut self, kind: u16, value: u32) {
        self.bytes(kind, &value.to_be_bytes());
    }

    pub(crate) fn nest(&mut self, kind: u16, inner: impl FnOnce(&mut Attributes<'_>)) {
        self.write(kind | NESTED, |bytes| inner(&mut Attributes(bytes)));
    }

    /// An attribute that begins with a fixed structure and goes on with attributes, as `VETH_INFO_PEER` does.
    pub(crate) fn nest_after(&mut self, kind: u16, header: &[u8], inner: impl FnOnce(&mut Attributes<'_>)) {
        self.write(kind | NESTED, |bytes| {
            bytes.extend_from_slice(header);
            inner(&mut Attributes(bytes));
        });
    }

    fn write(&mut self, kind: u16, value: impl FnOnce(&mut Vec<u8>)) {
        let start = self.0.len();
        self.0.extend_from_slice(&[0; ATTRIBUTE_HEADER]);
        value(self.0);
        let length = u16::try_from(self.0.len() - start).expect("callers split what is longer than 64 KiB");
        self.0[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        self.0[start + 2..start + 4].copy_from_slice(&kind.to_ne_bytes());
        pad(self.0);
    }
}

fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// The attributes in `bytes`: kind and value.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?));
        let kind = u16::from_ne_bytes(bytes.get(2..4)?.try_into().ok()?) & KIND;
        let value = bytes.get(ATTRIBUTE_HEADER..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// The value of one attribute in `bytes`.
pub(crate) fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find_map(|(found, value)| (found == kind).then_some(value))
}

/// A number of the processor's order.
pub(crate) fn number(value: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(value.try_into().ok()?))
}

/// A text without its NUL byte.
pub(crate) fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value.strip_suffix(&[0]).unwrap_or(value)).into_owned()
}

/// A connection to the kernel. It belongs to the network namespace in which it was opened, wherever its thread is
/// later.
pub(crate) struct Socket {
    fd: OwnedFd,
    /// The number of the last message that was sent.
    sent: u32,
    buffer: Vec<u8>,
}

impl Socket {
    /// Opens a connection to routing: links, addresses, neighbours.
    pub(crate) fn route() -> io::Result<Self> {
        Self::open(SockProtocol::NetlinkRoute)
    }

    /// Opens a connection to netfilter.
    pub(crate) fn netfilter() -> io::Result<Self> {
        let socket = Self::open(SockProtocol::NetlinkNetFilter)?;
        setsockopt(&socket.fd, SndBufForce, &SEND_BYTES)?;
        Ok(socket)
    }

    fn open(protocol: SockProtocol) -> io::Result<Self> {
        let fd = socket::socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        Ok(Self { fd, sent: 0, buffer: Vec::new() })
    }

    /// Subscribes to the notifications of multicast groups, numbered from 1 to 32. The socket is then used for nothing else.
    pub(crate) fn subscribe(&self, groups: &[u32]) -> io::Result<()> {
        setsockopt(&self.fd, RcvBufForce, &NOTIFICATION_BYTES)?;
        let mask = groups.iter().fold(0, |mask, group| mask | 1 << (group - 1));
        Ok(socket::bind(self.fd.as_raw_fd(), &NetlinkAddr::new(0, mask))?)
    }

    /// The port by which notifications name this socket as the cause of a change. Assigned with its first message.
    pub(crate) fn port(&self) -> io::Result<u32> {
        Ok(socket::getsockname::<NetlinkAddr>(self.fd.as_raw_fd())?.pid())
    }

    /// Reads the notifications that have arrived. Returns `false` if some were lost or are left.
    pub(crate) fn drain(&mut self, mut each: impl FnMut(&Notification<'_>)) -> bool {
        self.buffer.resize(RECEIVE_BYTES, 0);
        let mut complete = true;
        for _ in 0..DRAIN_MAX {
            match socket::recv(self.fd.as_raw_fd(), &mut self.buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(received) => {
                    let mut rest = &self.buffer[..received];
                    while let Some((message, next)) = split(rest) {
                        each(&Notification { port: message.port, content: message.content });
                        rest = next;
                    }
                }
                Err(nix::errno::Errno::EAGAIN) => return complete,
                // ENOBUFS: the receive buffer overflowed.
                Err(_) => complete = false,
            }
        }
        false
    }

    /// Has the kernel do what `messages` say. One of them must ask for an acknowledgement.
    ///
    /// # Errors
    /// The first refusal. Messages after it may have taken effect all the same, except in netfilter's batches.
    pub(crate) fn send(&mut self, messages: &mut Messages) -> io::Result<()> {
        self.exchange(messages, &mut Vec::new()).map(drop)
    }

    /// Everything of a kind that the kernel has: the content of each answer.
    pub(crate) fn dump(
        &mut self,
        kind: u16,
        header: &[u8],
        attributes: impl FnOnce(&mut Attributes<'_>),
    ) -> io::Result<Vec<Vec<u8>>> {
        let mut messages = Messages::default();
        messages.add(kind, DUMP, header, attributes);
        for _ in 0..DUMP_ATTEMPTS {
            let mut answers = Vec::new();
            if self.exchange(&mut messages, &mut answers)? == Consistent(true) {
                return Ok(answers);
            }
        }
        Err(io::Error::other("what was listed kept changing"))
    }

    fn exchange(&mut self, messages: &mut Messages, answers: &mut Vec<Vec<u8>>) -> io::Result<Consistent> {
        // Numbers go on from the last send: answers to it that nobody waited for are told apart by them.
        let before = self.sent;
        let mut at = 0;
        while at < messages.bytes.len() {
            self.sent = self.sent.wrapping_add(1);
            messages.put(at + 8, &self.sent.to_ne_bytes());
            let length = messages.bytes[at..at + 4].try_into().expect("four bytes");
            at += (u32::from_ne_bytes(length) as usize).next_multiple_of(4);
        }
        socket::send(self.fd.as_raw_fd(), &messages.bytes, MsgFlags::empty())?;
        if self.buffer.is_empty() {
            self.buffer = vec![0; RECEIVE_BYTES];
        }
        let mut consistent = Consistent(true);
        loop {
            let received = match socket::recv(self.fd.as_raw_fd(), &mut self.buffer, MsgFlags::empty()) {
                Ok(received) => received,
                Err(nix::errno::Errno::EINTR) => continue,
                Err(error) => return Err(error.into()),
            };
            let mut rest = &self.buffer[..received];
            while let Some((message, next)) = split(rest) {
                rest = next;
                let ours = message.number.wrapping_sub(before);
                if ours == 0 || ours > messages.count {
                    continue;
                }
                consistent.0 &= message.flags & INTERRUPTED == 0;
                match message.kind {
                    DONE => return Ok(consistent),
                    ERROR => match error(message.content) {
                        Some(error) => return Err(error),
                        None if ours == messages.awaited => return Ok(consistent),
                        None => (),
                    },
                    _ => answers.push(message.content.to_vec()),
                }
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// The kernel's report of a change.
pub(crate) struct Notification<'a> {
    /// The port of the socket that requested the change.
    pub(crate) port: u32,
    pub(crate) content: &'a [u8],
}

/// Whether nothing changed while the kernel listed it.
#[derive(PartialEq)]
struct Consistent(bool);

struct Message<'a> {
    kind: u16,
    flags: u16,
    number: u32,
    port: u32,
    content: &'a [u8],
}

/// The first message in `bytes`, and what follows it.
fn split(bytes: &[u8]) -> Option<(Message<'_>, &[u8])> {
    let length = u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
    let message = Message {
        kind: u16::from_ne_bytes(bytes.get(4..6)?.try_into().ok()?),
        flags: u16::from_ne_bytes(bytes.get(6..8)?.try_into().ok()?),
        number: u32::from_ne_bytes(bytes.get(8..12)?.try_into().ok()?),
        port: u32::from_ne_bytes(bytes.get(12..16)?.try_into().ok()?),
        content: bytes.get(HEADER..length)?,
    };
    Some((message, bytes.get(length.next_multiple_of(4)..).unwrap_or_default()))
}

/// What an `NLMSG_ERROR` says: nothing if it is an acknowledgement.
fn error(content: &[u8]) -> Option<io::Error> {
    let code = content.get(..4).and_then(|code| Some(i32::from_ne_bytes(code.try_into().ok()?)));
    match code {
        Some(0) => None,
        Some(code) => Some(io::Error::from_raw_os_error(-code)),
        None => Some(io::ErrorKind::InvalidData.into()),
    }
}

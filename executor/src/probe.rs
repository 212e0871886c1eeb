//! TCP, HTTP, HTTPS and gRPC health checks: one connection to 127.0.0.1 or the task's address, from inside the container and as its user.
//!
//! [`try_it`] runs in a child of the supervisor that has no heap (see `proffer_launcher::heap`), so it uses only its stack
//! and system calls; only TLS gets [scratch memory](crate::scratch). It has no timeout of its own, because the supervisor kills it when the check's time is over. The
//! reason for a failure goes to standard output. The supervisor prepares everything that is sent ([`Probe::input`]).

use std::ffi::c_int;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType};

const TCP: u8 = 1;
const HTTP: u8 = 2;
const GRPC: u8 = 3;
const HTTPS: u8 = 4;
/// An input begins with its kind, the port, and another address to try: as IPv6, all zeros for none.
const HEAD_BYTES: usize = 19;
/// Half of the shortest timeout that a check can have: a server that keeps the connection open must still pass.
const DRAIN_MAX: Duration = Duration::from_millis(50);
/// What precedes the status on standard output, after a success too.
const HTTP_STATUS: &str = "HTTP status";

/// What is tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// A program to execute in the container.
    Command(Vec<String>),
    /// Input for [`try_it`].
    Network(Vec<u8>),
}

impl Probe {
    /// Succeeds if the port accepts a connection.
    pub(crate) fn tcp(port: u16) -> Self {
        Self::input(TCP, port, &[])
    }

    /// Succeeds if a GET of `path` is answered with one of the statuses `good`, at most 255, or from 200 to 399 if there are none.
    pub(crate) fn http(port: u16, path: &str, good: &[u16]) -> Self {
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nUser-Agent: proffer\r\nAccept: */*\r\n\
             Connection: close\r\n\r\n"
        );
        let mut input = vec![u8::try_from(good.len()).unwrap_or(u8::MAX)];
        input.extend(good.iter().take(u8::MAX.into()).flat_map(|code| code.to_be_bytes()));
        input.extend(request.as_bytes());
        Self::input(HTTP, port, &input)
    }

    /// Succeeds if `grpc.health.v1.Health/Check` says SERVING; `service` is shorter than 120 bytes.
    pub(crate) fn grpc(port: u16, service: &str) -> Self {
        Self::input(GRPC, port, &grpc_request(port, service))
    }

    /// Makes an HTTP probe use TLS.
    pub(crate) fn over_tls(mut self, tls: bool) -> Self {
        if let (Self::Network(input), true) = (&mut self, tls) {
            input[0] = HTTPS;
        }
        self
    }

    /// Makes a network probe try `address` if the loopback address refuses.
    pub(crate) fn or_at(mut self, address: Option<IpAddr>) -> Self {
        if let (Self::Network(input), Some(address)) = (&mut self, address) {
            let address = match address {
                IpAddr::V4(address) => address.to_ipv6_mapped(),
                IpAddr::V6(address) => address,
            };
            input[3..HEAD_BYTES].copy_from_slice(&address.octets());
        }
        self
    }

    fn input(kind: u8, port: u16, request: &[u8]) -> Self {
        let [high, low] = port.to_be_bytes();
        Self::Network([&[kind, high, low][..], &[0; HEAD_BYTES - 3], request].concat())
    }
}

/// The bytes of a whole HTTP/2 client: connection preface, SETTINGS, and one request on stream 1.
fn grpc_request(port: u16, service: &str) -> Vec<u8> {
    fn text(block: &mut Vec<u8>, text: &str) {
        // HPACK: a length below 127 is one byte, and a first bit of 0 means no Huffman coding.
        block.push(text.len() as u8);
        block.extend(text.as_bytes());
    }
    fn frame(all: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, body: &[u8]) {
        all.extend(&(body.len() as u32).to_be_bytes()[1..]);
        all.extend([kind, flags]);
        all.extend(stream.to_be_bytes());
        all.extend(body);
    }
    // Entries of the static table, or literals without indexing (RFC 7541).
    let mut headers = vec![0x83, 0x86, 0x04];
    text(&mut headers, "/grpc.health.v1.Health/Check");
    headers.push(0x01);
    text(&mut headers, &format!("127.0.0.1:{port}"));
    headers.extend([0x0f, 0x10]);
    text(&mut headers, "application/grpc");
    headers.push(0x00);
    text(&mut headers, "te");
    text(&mut headers, "trailers");
    // HealthCheckRequest: field 1 is the service, left out if it is empty.
    let mut message = Vec::new();
    if !service.is_empty() {
        message.extend([0x0a, service.len() as u8]);
        message.extend(service.as_bytes());
    }
    let mut body = vec![0];
    body.extend((message.len() as u32).to_be_bytes());
    body.extend(message);

    let mut all = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    frame(&mut all, FRAME_SETTINGS, 0, 0, &[]);
    frame(&mut all, FRAME_HEADERS, END_HEADERS, 1, &headers);
    frame(&mut all, FRAME_DATA, END_STREAM, 1, &body);
    all
}

const FRAME_DATA: u8 = 0;
const FRAME_HEADERS: u8 = 1;
const FRAME_RST_STREAM: u8 = 3;
const FRAME_SETTINGS: u8 = 4;
const FRAME_PING: u8 = 6;
const FRAME_GOAWAY: u8 = 7;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// Why a try failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failed {
    /// A system call failed with this error number.
    Call(&'static str, c_int),
    /// Anything else, with a number such as the HTTP status.
    Said(&'static str, Option<u32>),
}

/// Runs the check that [`Probe::input`] describes. Returns 0 on success, else 1 with the reason on standard output.
pub(crate) fn try_it(input: &[u8]) -> i32 {
    // A TLS library allocates.
    let has_memory = input.first() != Some(&HTTPS) || crate::scratch::enter();
    match if has_memory { probe(input) } else { Err(Failed::Call("mmap", errno())) } {
        Ok(status) => {
            if status.is_some() {
                say(Failed::Said(HTTP_STATUS, status));
            }
            0
        }
        Err(failed) => {
            say(failed);
            1
        }
    }
}

/// The HTTP status in what [`try_it`] has written.
pub(crate) fn http_status(output: &str) -> Option<u32> {
    output.strip_prefix(HTTP_STATUS)?.trim().parse().ok()
}

/// Returns the HTTP status, if there is one.
fn probe(input: &[u8]) -> Result<Option<u32>, Failed> {
    let Some((&[kind, high, low, other @ ..], request)) = input.split_first_chunk::<HEAD_BYTES>() else {
        return Err(Failed::Said("no probe", None));
    };
    let (port, other) = (u16::from_be_bytes([high, low]), Ipv6Addr::from(other));
    let mut connection = match Connection::open((Ipv4Addr::LOCALHOST, port).into()) {
        Err(Failed::Call(_, libc::ECONNREFUSED)) if !other.is_unspecified() => {
            Connection::open((other.to_canonical(), port).into())
        }
        opened => opened,
    }?;
    match kind {
        TCP => Ok(None),
        HTTP | HTTPS => {
            let (&count, rest) = request.split_first().ok_or(Failed::Said("no probe", None))?;
            let (good, request) = rest.split_at_checked(2 * usize::from(count)).unwrap_or_default();
            let mut line = [0; 12];
            if kind == HTTPS {
                let failed = |error: io::Error| Failed::Said(format!("TLS: {error}").leak(), None);
                crate::tls::exchange(&mut connection, request, &mut line).map_err(failed)?;
            } else {
                connection.send(request).and_then(|()| connection.fill(&mut line))?;
            }
            connection.drain();
            http_answer(line, good).map(Some)
        }
        _ => connection.send(request).and_then(|()| grpc_answer(&connection)).map(|()| None),
    }
}

/// Judges the status line of HTTP/1.x; the rest does not matter. `good` has two bytes for each status that is a success.
fn http_answer(line: [u8; 12], good: &[u8]) -> Result<u32, Failed> {
    let code = match line {
        [b'H', b'T', b'T', b'P', b'/', b'1', b'.', _, b' ', a, b, c]
            if [a, b, c].iter().all(u8::is_ascii_digit) =>
        {
            [a, b, c].iter().fold(0, |code, digit| code * 10 + u32::from(digit - b'0'))
        }
        _ => return Err(Failed::Said("the response is not HTTP", None)),
    };
    let is_good = match good {
        [] => (200..400).contains(&code),
        some => some.as_chunks().0.iter().any(|&pair| u32::from(u16::from_be_bytes(pair)) == code),
    };
    if is_good { Ok(code) } else { Err(Failed::Said(HTTP_STATUS, Some(code))) }
}

/// Reads frames until the response message on stream 1 is complete.
fn grpc_answer(connection: &Connection) -> Result<(), Failed> {
    // gRPC puts 5 bytes before a message; the message itself has 2.
    let mut message = [0; 16];
    let mut known = 0;
    loop {
        let mut head = [0; 9];
        connection.fill(&mut head)?;
        let [a, b, c, kind, flags, s3, s2, s1, s0] = head;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        let stream = u32::from_be_bytes([s3, s2, s1, s0]) & 0x7fff_ffff;
        let ended = flags & END_STREAM != 0 && stream == 1;
        match kind {
            FRAME_DATA if stream == 1 => {
                let mut left = length;
                let mut padding = 0;
                if flags & PADDED != 0 && left > 0 {
                    let mut byte = [0];
                    connection.fill(&mut byte)?;
                    left -= 1;
                    padding = usize::from(byte[0]).min(left);
                }
                let take = (left - padding).min(message.len() - known);
                if let Some(part) = message.get_mut(known..known + take) {
                    connection.fill(part)?;
                }
                known += take;
                connection.skip(left - take)?;
                if ended || complete(&message, known) {
                    return serving(&message, known);
                }
            }
            FRAME_SETTINGS if flags & ACK == 0 => {
                connection.skip(length)?;
                connection.send(&[0, 0, 0, FRAME_SETTINGS, ACK, 0, 0, 0, 0])?;
            }
            FRAME_PING if flags & ACK == 0 && length == 8 => {
                let mut echo = [0, 0, 8, FRAME_PING, ACK, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
                if let Some((_, body)) = echo.split_first_chunk_mut::<9>() {
                    connection.fill(body)?;
                }
                connection.send(&echo)?;
            }
            FRAME_RST_STREAM if stream == 1 => return Err(Failed::Said("the call was refused", None)),
            FRAME_GOAWAY => return Err(Failed::Said("the server sent GOAWAY", None)),
            _ => {
                connection.skip(length)?;
                if kind == FRAME_HEADERS && ended {
                    return Err(Failed::Said("the server has no such health service", None));
                }
            }
        }
    }
}

/// Whether the message has the length that its prefix says.
fn complete(message: &[u8; 16], known: usize) -> bool {
    let &[_, a, b, c, d, ..] = message;
    known >= message.len() || (known >= 5 && known - 5 >= u32::from_be_bytes([a, b, c, d]) as usize)
}

/// Decodes HealthCheckResponse: field 1 is the status, and 1 means SERVING.
fn serving(message: &[u8; 16], known: usize) -> Result<(), Failed> {
    match message.get(..known) {
        Some([0, 0, 0, 0, 2, 0x08, 1, ..]) => Ok(()),
        Some([0, 0, 0, 0, 2, 0x08, 2, ..]) => Err(Failed::Said("the service is NOT_SERVING", None)),
        Some([0, 0, 0, 0, 2, 0x08, status, ..]) => {
            Err(Failed::Said("the service's status is", Some((*status).into())))
        }
        Some([0, 0, 0, 0, 0, ..]) => Err(Failed::Said("the service's status is UNKNOWN", None)),
        _ => Err(Failed::Said("the response is not a health status", None)),
    }
}

struct Connection(OwnedFd);

impl Connection {
    fn open(address: SocketAddr) -> Result<Self, Failed> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = rustix::net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)
            .map_err(|errno| Failed::Call("socket", errno.raw_os_error()))?;
        loop {
            match rustix::net::connect(&socket, &address) {
                Ok(()) => return Ok(Connection(socket)),
                Err(Errno::INTR) => {}
                Err(errno) => return Err(Failed::Call("connect", errno.raw_os_error())),
            }
        }
    }

    fn send(&self, mut bytes: &[u8]) -> Result<(), Failed> {
        while !bytes.is_empty() {
            // SAFETY: the bytes are the caller's.
            let sent = unsafe {
                libc::send(self.0.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), libc::MSG_NOSIGNAL)
            };
            match usize::try_from(sent) {
                Ok(sent) => bytes = bytes.get(sent..).unwrap_or_default(),
                Err(_) if errno() == libc::EINTR => {}
                Err(_) => return Err(Failed::Call("send", errno())),
            }
        }
        Ok(())
    }

    /// Reads until the buffer is full.
    fn fill(&self, mut buffer: &mut [u8]) -> Result<(), Failed> {
        while !buffer.is_empty() {
            // SAFETY: the buffer is the caller's.
            let read = unsafe { libc::recv(self.0.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len(), 0) };
            match usize::try_from(read) {
                Ok(0) => return Err(Failed::Said("the connection was closed without a response", None)),
                Ok(read) => buffer = buffer.get_mut(read..).unwrap_or_default(),
                Err(_) if errno() == libc::EINTR => {}
                Err(_) => return Err(Failed::Call("receive", errno())),
            }
        }
        Ok(())
    }

    /// Reads the rest of a response, if that is quick. Closing with unread data resets the connection, which servers log as an
    /// error.
    fn drain(&self) {
        let deadline = Instant::now() + DRAIN_MAX;
        let mut buffer = [0u8; 4_096];
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            let read = set_socket_timeout(&self.0, Timeout::Recv, Some(left))
                .and_then(|()| rustix::io::read(&self.0, &mut buffer[..]));
            if !matches!(read, Ok(1..)) {
                return;
            }
        }
    }

    fn skip(&self, mut length: usize) -> Result<(), Failed> {
        let mut buffer = [0; 512];
        while length > 0 {
            let part = length.min(buffer.len());
            if let Some(buffer) = buffer.get_mut(..part) {
                self.fill(buffer)?;
            }
            length -= part;
        }
        Ok(())
    }
}

impl io::Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(&self.0, buffer)?)
    }
}

impl io::Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::net::send(&self.0, bytes, SendFlags::NOSIGNAL)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn errno() -> c_int {
    // SAFETY: this thread's own.
    unsafe { *libc::__errno_location() }
}

/// Writes the reason to standard output, without allocating.
fn say(failed: Failed) {
    let mut text = [0u8; 96];
    let mut length = 0;
    let mut push = |bytes: &[u8]| {
        for &byte in bytes {
            if let Some(place) = text.get_mut(length) {
                *place = byte;
                length += 1;
            }
        }
    };
    let mut digits = [0u8; 10];
    match failed {
        Failed::Call(call, libc::ECONNREFUSED) => {
            push(call.as_bytes());
            push(b": connection refused");
        }
        Failed::Call(call, errno) => {
            push(call.as_bytes());
            push(b": error ");
            push(decimal(errno.unsigned_abs(), &mut digits));
        }
        Failed::Said(what, number) => {
            push(what.as_bytes());
            if let Some(number) = number {
                push(b" ");
                push(decimal(number, &mut digits));
            }
        }
    }
    // SAFETY: within the text.
    unsafe { libc::write(1, text.as_ptr().cast(), length.min(text.len())) };
}

fn decimal(mut number: u32, digits: &mut [u8; 10]) -> &[u8] {
    let mut at = digits.len();
    loop {
        at -= 1;
        if let Some(place) = digits.get_mut(at) {
            *place = b'0' + (number % 10) as u8;
        }
        number /= 10;
        if number == 0 || at == 0 {
            return digits.get(at..).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    fn attempt(input: &[u8]) -> Result<(), Failed> {
        probe(input).map(drop)
    }

    fn input(probe: &Probe) -> &[u8] {
        match probe {
            Probe::Network(input) => input,
            Probe::Command(_) => panic!("a program"),
        }
    }

    /// What the probe says of a server that answers with `answer` and closes.
    fn against(answer: &'static [u8], probe: impl Fn(u16) -> Probe) -> (Result<(), Failed>, Vec<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let probe = probe(listener.local_addr().expect("address").port());
        let server = std::thread::spawn(move || {
            let (mut connection, _) = listener.accept().expect("a connection");
            let mut request = vec![0; 400];
            let length = connection.read(&mut request).unwrap_or(0);
            let _ = connection.write_all(answer);
            let _ = connection.shutdown(std::net::Shutdown::Write);
            let _ = connection.read_to_end(&mut Vec::new());
            request.truncate(length);
            request
        });
        let result = attempt(input(&probe));
        (result, server.join().expect("a server"))
    }

    #[test]
    fn a_port_is_open_or_not() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("address").port();
        assert_eq!(attempt(input(&Probe::tcp(port))), Ok(()));
        drop(listener);
        assert_eq!(attempt(input(&Probe::tcp(port))), Err(Failed::Call("connect", libc::ECONNREFUSED)));
    }

    #[test]
    fn the_tasks_own_address_is_tried_after_the_loopback() {
        let listener = TcpListener::bind("127.0.0.77:0").expect("a port");
        let own = listener.local_addr().expect("address");
        assert_eq!(attempt(input(&Probe::tcp(own.port()).or_at(Some(own.ip())))), Ok(()));
    }

    #[test]
    fn http_goes_by_the_code() {
        let get = |answer| against(answer, |port| Probe::http(port, "/healthy?x=1", &[]));
        let either = |answer| against(answer, |port| Probe::http(port, "/", &[404, 503]));
        assert_eq!(either(b"HTTP/1.1 503 Busy\r\n\r\n").0, Ok(()));
        assert_eq!(either(b"HTTP/1.1 200 OK\r\n\r\n").0, Err(Failed::Said("HTTP status", Some(200))));
        let (result, request) = get(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
        assert_eq!(result, Ok(()));
        assert!(request.starts_with(b"GET /healthy?x=1 HTTP/1.1\r\nHost: 127.0.0.1:"), "{request:?}");
        assert_eq!(get(b"HTTP/1.0 399 Hm\r\n").0, Ok(()));
        assert_eq!(get(b"HTTP/1.1 503 Busy\r\n\r\n").0, Err(Failed::Said("HTTP status", Some(503))));
        assert_eq!(get(b"HTTP/1.1 199").0, Err(Failed::Said("HTTP status", Some(199))));
        for nonsense in [&b"SSH-2.0-OpenSSH_9"[..], b"HTTP/1.1 2x0 OK\r\n", b"HTTP/2.0 200 OK"] {
            assert_eq!(get(nonsense).0, Err(Failed::Said("the response is not HTTP", None)));
        }
        let closed = Err(Failed::Said("the connection was closed without a response", None));
        assert_eq!((get(b"HTTP/1.1").0, get(b"").0), (closed, closed));
    }

    fn frame(kind: u8, flags: u8, stream: u8, body: &[u8]) -> Vec<u8> {
        [&[0, 0, body.len() as u8, kind, flags, 0, 0, 0, stream], body].concat()
    }

    #[test]
    fn grpc_goes_by_the_status() {
        let ask =
            |frames: &[Vec<u8>]| against(frames.concat().leak(), |port| Probe::grpc(port, "a.Service")).0;
        let settings = frame(FRAME_SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 100]);
        let headers = frame(FRAME_HEADERS, END_HEADERS, 1, &[0x88]);
        let data = |body: &[u8]| frame(FRAME_DATA, 0, 1, body);
        let ping = frame(FRAME_PING, 0, 0, &[1, 2, 3, 4, 5, 6, 7, 8]);
        let head = [settings.clone(), ping, headers.clone()];
        let with = |last: Vec<Vec<u8>>| ask(&[&head[..], &last].concat());
        assert_eq!(with(vec![data(&[0, 0, 0, 0, 2, 8, 1])]), Ok(()));
        // In pieces, and padded.
        let padded = frame(FRAME_DATA, PADDED, 1, &[3, 0, 0, 0, 0, 2, 8, 1, 9, 9, 9]);
        assert_eq!(with(vec![padded]), Ok(()));
        assert_eq!(with(vec![data(&[0, 0, 0]), data(&[0, 2]), data(&[8, 1])]), Ok(()));
        let not = Err(Failed::Said("the service is NOT_SERVING", None));
        assert_eq!(with(vec![data(&[0, 0, 0, 0, 2, 8, 2])]), not);
        let unknown = Err(Failed::Said("the service's status is UNKNOWN", None));
        assert_eq!(with(vec![data(&[0, 0, 0, 0, 0])]), unknown);
        let none = Err(Failed::Said("the server has no such health service", None));
        let trailers = frame(FRAME_HEADERS, END_HEADERS | END_STREAM, 1, &[0x88, 0x40]);
        assert_eq!(ask(&[settings.clone(), trailers]), none);
        let refused = Err(Failed::Said("the call was refused", None));
        assert_eq!(ask(&[frame(FRAME_RST_STREAM, 0, 1, &[0, 0, 0, 7])]), refused);
        assert!(ask(&[frame(FRAME_GOAWAY, 0, 0, &[0; 8])]).is_err());
        assert!(ask(&[b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec()]).is_err());
        assert!(with(vec![data(&[1, 0, 0, 0, 2, 8, 1])]).is_err(), "compressed");
    }

    #[test]
    fn sentences_are_written_without_a_heap() {
        let mut digits = [0; 10];
        assert_eq!(decimal(0, &mut digits), b"0");
        assert_eq!(decimal(u32::MAX, &mut digits), b"4294967295");
    }

    #[test]
    fn a_real_server_understands_the_request() {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let (port, reporter) = runtime.block_on(async {
            let (reporter, service) = tonic_health::server::health_reporter();
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let port = listener.local_addr().expect("address").port();
            let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
            let server = tonic::transport::Server::builder().add_service(service);
            tokio::spawn(server.serve_with_incoming(incoming));
            (port, reporter)
        });
        assert_eq!(attempt(input(&Probe::grpc(port, ""))), Ok(()));
        let unknown = attempt(input(&Probe::grpc(port, "a.Service")));
        assert_eq!(unknown, Err(Failed::Said("the server has no such health service", None)));
        for (status, result) in [
            (tonic_health::ServingStatus::Serving, Ok(())),
            (tonic_health::ServingStatus::NotServing, Err(Failed::Said("the service is NOT_SERVING", None))),
        ] {
            runtime.block_on(reporter.set_service_status("a.Service", status));
            assert_eq!(attempt(input(&Probe::grpc(port, "a.Service"))), result);
        }
    }
}

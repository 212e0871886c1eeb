//! One question to a daemon's port: how an agent is, and what a master's clock says.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use proffer_identity::Trust;
use proffer_identity::client::Client;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a master on another machine may take. Two packets lost on the way there cost 3 seconds.
const PATIENCE_AFAR: Duration = Duration::from_secs(15);
/// Answers to these questions are small.
const ANSWER_BYTES_MAX: u64 = 16 << 10;

/// How an agent is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// It has a session with the leader.
    In,
    /// It has one, and cannot run tasks for this reason.
    Troubled(String),
    /// Not yet, for this reason.
    Out(String),
    /// Nobody answers.
    Absent(String),
}

/// Asks an agent on this machine.
pub(crate) async fn health(agent: SocketAddr) -> Health {
    let asked = async { get(TcpStream::connect(agent).await?, "/readyz").await };
    match timeout(PATIENCE, asked).await {
        Ok(Ok(answer)) => judge(&answer),
        Ok(Err(error)) => Health::Absent(format!("it does not respond at {agent}: {error}")),
        Err(_) => Health::Absent(format!("it does not respond at {agent}")),
    }
}

fn judge(answer: &str) -> Health {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((answer, ""));
    if head.split(' ').nth(1) == Some("200") {
        return Health::In;
    }
    let body: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    let reason = body["reason"].as_str().unwrap_or("it gives no reason").to_owned();
    // What the agent says when it is connected and something on its machine is wrong.
    if reason.starts_with("no task can be started") { Health::Troubled(reason) } else { Health::Out(reason) }
}

/// Whether somebody listens.
pub(crate) async fn listens(daemon: SocketAddr) -> bool {
    matches!(timeout(PATIENCE, TcpStream::connect(daemon)).await, Ok(Ok(_)))
}

/// What is learned from a connection to a master.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Glimpse {
    /// Our own address on the way to it.
    pub(crate) from: IpAddr,
    /// What its clock says, to the second.
    pub(crate) clock: Option<SystemTime>,
}

/// Connects to a master that is trusted.
pub(crate) async fn glimpse(master: &str, trust: Trust) -> io::Result<Glimpse> {
    let looked = async {
        let socket = TcpStream::connect(master).await?;
        let from = socket.local_addr()?.ip().to_canonical();
        let client = Client::new(trust);
        let mut config = (*client.config).clone();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let stream = TlsConnector::from(Arc::new(config)).connect(client.server_name, socket).await?;
        let answer = get(stream, "/healthz").await?;
        Ok(Glimpse { from, clock: date(&answer) })
    };
    timeout(PATIENCE_AFAR, looked).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

fn date(answer: &str) -> Option<SystemTime> {
    let (head, _) = answer.split_once("\r\n\r\n")?;
    let headers = head.lines().filter_map(|line| line.split_once(':'));
    let (_, date) = headers.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    let date: Timestamp = DateTimeParser::new().parse_timestamp(date.trim()).ok()?;
    Some(date.into())
}

async fn get(mut stream: impl AsyncRead + AsyncWrite + Unpin, path: &str) -> io::Result<String> {
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    match stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await {
        // Not everybody says goodbye before closing an encrypted connection.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
        _ => {}
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_in_once_it_has_a_session() {
        let answer = |code: &str, reason: &str| {
            judge(&format!("HTTP/1.1 {code} X\r\na: b\r\n\r\n{{\"ready\":false,\"reason\":\"{reason}\"}}\n"))
        };
        assert_eq!(answer("200", ""), Health::In);
        let none = "no session with a master is open";
        assert_eq!(answer("503", none), Health::Out(none.into()));
        let full = "no task can be started: the disk is full";
        assert_eq!(answer("503", full), Health::Troubled(full.into()));
        assert!(matches!(judge(""), Health::Out(_)));
    }

    #[test]
    fn a_master_s_clock_is_in_its_answer() {
        let clock =
            date("HTTP/1.1 400 Bad Request\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n\r\nx").expect("a date");
        assert_eq!(clock, SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777));
        assert_eq!(date("HTTP/1.1 200 OK\r\n\r\ndate: x"), None);
    }
}

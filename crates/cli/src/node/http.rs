//! One question to a daemon's port: how an agent is, and what a master's clock says.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use http::{Request, Response, header};
use http_body_util::{BodyExt, Limited};
use jiff::fmt::rfc2822::DateTimeParser;
use proffer_identity::Trust;
use proffer_identity::client::Client;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a master on another machine may take. Two packets lost on the way there cost 3 seconds.
const PATIENCE_AFAR: Duration = Duration::from_secs(15);
/// Answers to these questions are small.
const ANSWER_BYTES_MAX: usize = 16 << 10;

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

fn judge(answer: &Response<Vec<u8>>) -> Health {
    if answer.status() == 200 {
        return Health::In;
    }
    let body: serde_json::Value = serde_json::from_slice(answer.body()).unwrap_or_default();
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
        let answer = get(Client::new(trust).http1().connect(socket).await?, "/healthz").await?;
        Ok(Glimpse { from, clock: date(&answer) })
    };
    timeout(PATIENCE_AFAR, looked).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

fn date(answer: &Response<Vec<u8>>) -> Option<SystemTime> {
    DateTimeParser::new()
        .parse_timestamp(answer.headers().get(header::DATE)?.as_bytes())
        .ok()?
        .try_into()
        .ok()
}

async fn get(stream: impl proffer_support::http::Stream, path: &str) -> io::Result<Response<Vec<u8>>> {
    let request = Request::get(path).header(header::HOST, "localhost").body(Default::default());
    let (head, body) =
        proffer_support::http::send(stream, request.map_err(io::Error::other)?).await?.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(io::Error::other)?;
    Ok(Response::from_parts(head, body.to_bytes().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_in_once_it_has_a_session() {
        let answer = |code: &str, reason: &str| {
            let body = format!("{{\"ready\":false,\"reason\":\"{reason}\"}}\n");
            judge(&Response::builder().status(code).body(body.into()).expect("a response"))
        };
        assert_eq!(answer("200", ""), Health::In);
        let none = "no session with a master is open";
        assert_eq!(answer("503", none), Health::Out(none.into()));
        let full = "no task can be started: the disk is full";
        assert_eq!(answer("503", full), Health::Troubled(full.into()));
        assert!(matches!(
            judge(&Response::builder().status(404).body(Vec::new()).expect("a response")),
            Health::Out(_)
        ));
    }

    #[test]
    fn a_master_s_clock_is_in_its_answer() {
        let dated = Response::builder().status(400).header("Date", "Sun, 06 Nov 1994 08:49:37 GMT");
        let clock = date(&dated.body(Vec::new()).expect("a response")).expect("a date");
        assert_eq!(clock, SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777));
        assert_eq!(date(&Response::new("date: x".into())), None);
    }
}

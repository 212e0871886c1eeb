//! A raw client of the Mesos scheduler API. It shares no code with the masters, and shows every byte of a response.

use std::collections::VecDeque;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The scheduler API's path.
pub const PATH: &str = "/api/v1/scheduler";
/// The header of a JSON body.
pub const JSON: &str = "Content-Type: application/json";
const LIMIT: Duration = Duration::from_secs(120);

/// A plain or encrypted socket.
pub trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for S {}

/// An HTTP/1.1 connection. Its methods panic on a timeout or a malformed response.
pub struct Http {
    socket: BufReader<Box<dyn Socket>>,
    host: String,
}

/// A response. The body of a stream is read with [`Http::chunk`].
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    /// The status line and the headers, as sent.
    pub head: String,
    pub body: String,
}

impl Reply {
    /// The value of a header with exactly this spelling.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

impl Http {
    /// Connects without TLS.
    pub async fn connect(address: &str) -> Self {
        let socket = TcpStream::connect(address).await.expect("a connection");
        socket.set_nodelay(true).expect("an open socket");
        Self::over(socket, address)
    }

    /// Uses an open socket.
    pub fn over(socket: impl Socket + 'static, host: &str) -> Self {
        Self { socket: BufReader::new(Box::new(socket)), host: host.to_owned() }
    }

    /// Sends bytes. Returns whether the connection took them.
    pub async fn write(&mut self, bytes: &[u8]) -> bool {
        self.socket.write_all(bytes).await.is_ok() && self.socket.flush().await.is_ok()
    }

    /// Sends a request, such as `GET /version`, and reads the response.
    pub async fn request(&mut self, line: &str, headers: &[&str], body: &[u8]) -> Reply {
        self.try_request(line, headers, body).await.unwrap_or_else(|| panic!("no response to {line}"))
    }

    async fn try_request(&mut self, line: &str, headers: &[&str], body: &[u8]) -> Option<Reply> {
        let headers: String = headers.iter().flat_map(|header| [*header, "\r\n"]).collect();
        let head = format!(
            "{line} HTTP/1.1\r\nHost: {}\r\n{headers}Content-Length: {}\r\n\r\n",
            self.host,
            body.len()
        );
        self.write(&[head.as_bytes(), body].concat()).await;
        self.reply().await
    }

    /// Posts to the scheduler API.
    pub async fn post(&mut self, headers: &[&str], body: impl AsRef<[u8]>) -> Reply {
        self.request(&format!("POST {PATH}"), headers, body.as_ref()).await
    }

    /// Reads a response; `None` if the connection is closed.
    pub async fn reply(&mut self) -> Option<Reply> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head += &self.line().await?;
        }
        let mut reply = Reply { status: head[9..12].parse().expect("a status"), head, body: String::new() };
        let mut body =
            vec![0; reply.header("Content-Length").map_or(0, |length| length.parse().expect("a length"))];
        self.socket.read_exact(&mut body).await.ok()?;
        reply.body = String::from_utf8_lossy(&body).into_owned();
        Some(reply)
    }

    async fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        let read = timeout(LIMIT, self.socket.read_line(&mut line)).await.expect("a line in time");
        (read.ok()? > 0).then_some(line)
    }

    /// The next chunk of a stream; `None` at its end.
    pub async fn chunk(&mut self) -> Option<Vec<u8>> {
        let length = usize::from_str_radix(self.line().await?.trim(), 16).ok()?;
        let mut chunk = vec![0; length + 2];
        self.socket.read_exact(&mut chunk).await.ok()?;
        chunk.truncate(length);
        (length > 0).then_some(chunk)
    }

    /// The next record, which must be exactly one chunk.
    pub async fn record(&mut self) -> Option<Vec<u8>> {
        let chunk = self.chunk().await?;
        let (length, record) =
            chunk.split_at(chunk.iter().position(|byte| *byte == b'\n').expect("a length") + 1);
        assert_eq!(length, format!("{}\n", record.len()).as_bytes());
        Some(record.to_vec())
    }

    /// The next JSON event, which must be one line of ASCII.
    pub async fn event(&mut self) -> Option<Value> {
        let record = self.record().await?;
        assert!(record.is_ascii() && !record.contains(&b'\n'));
        Some(serde_json::from_slice(&record).expect("JSON"))
    }
}

/// A SUBSCRIBE call. `more` is added to the FrameworkInfo.
pub fn subscription(more: Value) -> Value {
    let info = merged(json!({"user": "nobody", "name": "demo", "failover_timeout": 3600}), more);
    json!({"type": "SUBSCRIBE", "framework_id": info["id"], "subscribe": {"framework_info": info}})
}

/// An object with the members of both.
pub fn merged(mut base: Value, more: Value) -> Value {
    base.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
    base
}

/// A scalar resource.
pub fn scalar(name: &str, value: f64) -> Value {
    json!({"name": name, "type": "SCALAR", "scalar": {"value": value}})
}

/// A small TaskInfo without an agent.
pub fn task(id: &str, script: &str) -> Value {
    let resources = [scalar("cpus", 0.1), scalar("mem", 32.0)];
    json!({"name": id, "task_id": {"value": id}, "command": {"value": script}, "resources": resources})
}

/// A LAUNCH operation.
pub fn launch(tasks: &[Value]) -> Value {
    json!({"type": "LAUNCH", "launch": {"task_infos": tasks}})
}

/// The body of an ACCEPT without a filter.
pub fn accept(offer: &Value, operations: &[Value]) -> Value {
    json!({"offer_ids": [offer["id"]], "operations": operations, "filters": {"refuse_seconds": 0}})
}

/// Makes the calls of a subscribed framework.
pub struct Caller {
    pub http: Http,
    pub framework_id: Value,
    /// The headers of each call.
    pub headers: Vec<String>,
}

impl Caller {
    /// Makes a call of this type.
    pub async fn call(&mut self, kind: &str, body: Value) -> Reply {
        self.try_call(kind, body).await.unwrap_or_else(|| panic!("no response to {kind}"))
    }

    /// Makes a call of this type; `None` if the connection is lost.
    pub async fn try_call(&mut self, kind: &str, body: Value) -> Option<Reply> {
        let call = json!({"framework_id": self.framework_id, "type": kind, kind.to_lowercase(): body});
        let headers: Vec<&str> = self.headers.iter().map(String::as_str).collect();
        self.http.try_request(&format!("POST {PATH}"), &headers, call.to_string().as_bytes()).await
    }

    /// Makes a call that must be accepted.
    pub async fn tell(&mut self, kind: &str, body: Value) {
        let reply = self.call(kind, body).await;
        assert_eq!((reply.status, reply.header("Content-Length")), (202, Some("0")), "{kind}: {reply:?}");
    }

    /// Acknowledges a status, if it has a uuid.
    pub async fn acknowledge(&mut self, status: &Value) {
        if !status["uuid"].is_null() {
            let body =
                json!({"agent_id": status["agent_id"], "task_id": status["task_id"], "uuid": status["uuid"]});
            self.tell("ACKNOWLEDGE", body).await;
        }
    }

    /// The same framework on another connection.
    pub async fn another(&self, address: &str) -> Self {
        Self {
            http: Http::connect(address).await,
            framework_id: self.framework_id.clone(),
            headers: self.headers.clone(),
        }
    }
}

/// A subscribed framework.
pub struct Scheduler {
    pub stream: Http,
    pub caller: Caller,
    /// The offers that were received and are not used or rescinded.
    pub offers: VecDeque<Value>,
    /// Other events that were received and not taken yet, except heartbeats.
    pub events: Vec<Value>,
}

impl Scheduler {
    /// Subscribes with a [`subscription`] without TLS.
    pub async fn subscribe(address: &str, more: Value) -> Self {
        Self::over([Http::connect(address).await, Http::connect(address).await], &[], &subscription(more))
            .await
    }

    /// Subscribes on the first connection, and keeps the second for calls.
    pub async fn over([mut stream, http]: [Http; 2], headers: &[&str], call: &Value) -> Self {
        let headers = [&[JSON], headers].concat();
        let reply = stream.post(&headers, call.to_string()).await;
        let id = format!(
            "Mesos-Stream-Id: {}",
            reply.header("Mesos-Stream-Id").unwrap_or_else(|| panic!("{reply:?}"))
        );
        let first = stream.event().await.expect("an event");
        assert_eq!(first["type"], "SUBSCRIBED", "{first}");
        let headers = headers.into_iter().map(str::to_owned).chain([id]).collect();
        let caller = Caller { http, framework_id: first["subscribed"]["framework_id"].clone(), headers };
        Self { stream, caller, offers: VecDeque::new(), events: Vec::new() }
    }

    /// Reads one event. Returns `false` at the end of the stream.
    pub async fn step(&mut self) -> bool {
        let Some(mut event) = self.stream.event().await else { return false };
        match event["type"].as_str() {
            Some("HEARTBEAT") => {}
            Some("OFFERS") => {
                self.offers.extend(std::mem::take(event["offers"]["offers"].as_array_mut().expect("offers")))
            }
            Some("RESCIND") => self.offers.retain(|offer| offer["id"] != event["rescind"]["offer_id"]),
            _ => self.events.push(event),
        }
        true
    }

    async fn until<T>(&mut self, what: &str, mut take: impl FnMut(&mut Self) -> Option<T>) -> T {
        let deadline = tokio::time::Instant::now() + LIMIT;
        loop {
            if let Some(found) = take(self) {
                return found;
            }
            let is_open = self.step().await;
            assert!(is_open && tokio::time::Instant::now() < deadline, "no {what}, but {:#?}", self.events);
        }
    }

    /// Takes the next offer.
    pub async fn offer(&mut self) -> Value {
        self.until("offer", |me| me.offers.pop_front()).await
    }

    /// Takes the next offer that `fits`, and declines the others.
    pub async fn offer_where(&mut self, fits: impl Fn(&Value) -> bool) -> Value {
        let deadline = tokio::time::Instant::now() + LIMIT;
        loop {
            let offer = self.offer().await;
            if fits(&offer) {
                return offer;
            }
            assert!(tokio::time::Instant::now() < deadline, "no offer fits: {offer:#}");
            self.caller.tell("DECLINE", accept(&offer, &[])).await;
        }
    }

    /// Accepts the next offer that has at least one CPU, and returns it.
    pub async fn operate(&mut self, operations: &[Value]) -> Value {
        let is_large = |of: &Value| of["name"] == "cpus" && of["scalar"]["value"].as_f64() >= Some(1.0);
        let offer = self
            .offer_where(|offer| offer["resources"].as_array().expect("resources").iter().any(is_large))
            .await;
        self.caller.tell("ACCEPT", accept(&offer, operations)).await;
        offer
    }

    /// Takes the body of the next event of this type that `fits`.
    pub async fn event(&mut self, kind: &str, fits: impl Fn(&Value) -> bool) -> Value {
        let member = kind.to_lowercase();
        self.until(kind, |me| {
            let at = me.events.iter().position(|event| event["type"] == kind && fits(&event[&member]))?;
            Some(me.events.remove(at)[&member].take())
        })
        .await
    }

    /// Takes a task's next status, without acknowledging it.
    pub async fn update(&mut self, task: &str) -> Value {
        self.event("UPDATE", |update| update["status"]["task_id"]["value"] == task).await["status"].take()
    }

    /// Acknowledges a task's statuses up to one with this state. Only STARTING and RUNNING may precede it.
    pub async fn state(&mut self, task: &str, state: &str) -> Value {
        loop {
            let status = self.update(task).await;
            self.caller.acknowledge(&status).await;
            if status["state"] == state {
                return status;
            }
            assert!(
                status["state"] == "TASK_STARTING" || status["state"] == "TASK_RUNNING",
                "not {state}: {status:#}"
            );
        }
    }

    /// Returns the events that are left once the stream has delivered everything that was queued before this call.
    pub async fn drain(&mut self) -> Vec<Value> {
        self.caller.tell("RECONCILE", json!({"tasks": [{"task_id": {"value": "marker"}}]})).await;
        self.update("marker").await;
        std::mem::take(&mut self.events)
    }

    /// Reads the stream to its end, and returns the text of its ERROR event.
    pub async fn end(&mut self) -> Option<String> {
        while self.step().await {}
        self.events.iter().find_map(|event| event["error"]["message"].as_str().map(str::to_owned))
    }

    /// Removes the framework.
    pub async fn teardown(mut self) {
        self.caller.tell("TEARDOWN", Value::Null).await;
        assert_eq!(self.end().await, None);
    }
}

//! Exec and attach: the calls of Mesos's agents that enter containers.
//!
//! Mesos divides a session into three requests: for output, for input and for the exit status. The leader keeps what joins them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::request::Parts;
use http::{StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proffer_mesos_wire::recordio::Decoder;
use proffer_mesos_wire::v1::agent::call::Type;
use proffer_mesos_wire::v1::agent::process_io::{self, data};
use proffer_mesos_wire::v1::agent::{self, Call, ProcessIo, call, response};
use proffer_mesos_wire::{Media, v1};
use proffer_types::event::LaunchKind;
use proffer_types::record::Task;
use proffer_types::{Caller, LaunchId};
use proffer_wire::admin::v1::{self as pb, attach_request, attach_response, exec_request, exec_response};
use proffer_wire::operations::Rpc;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::{Asked, reply};
use crate::convert::ids;
use crate::{Failure, transport};

pub(super) const RECORDIO: &str = "application/recordio";
const RECORD_BYTES_MAX: usize = 256 << 10;
/// The most input in one message to an agent.
const INPUT_BYTES_MAX: usize = 64 << 10;
const FIRST_RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// Sessions that have ended are kept for their exit status while there are fewer.
const SESSIONS_KEPT: usize = 1_024;
const ID_BYTES_MAX: usize = 255;
const POLL: Duration = Duration::from_millis(250);
/// Until the client sends the size of its terminal.
const SIZE: pb::TerminalSize = pb::TerminalSize { rows: 24, cols: 80 };
const SIGKILL: i32 = 9;

/// Commands that were started in containers, by the principal and the id that it chose.
#[derive(Default)]
pub(super) struct Sessions(Mutex<BTreeMap<(String, String), Session>>);

#[derive(Clone)]
struct Session {
    started: Instant,
    input: mpsc::Sender<pb::ExecRequest>,
    /// The wait status. It is closed when the output has ended, or its client has gone.
    exit: watch::Receiver<Option<i32>>,
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(String, String), Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, caller: &Caller, id: &v1::ContainerId) -> Option<Session> {
        self.lock().get(&(caller.principal.to_string(), id.value.clone())).cloned()
    }

    /// Running sessions are limited by the master's connections to agents.
    fn insert(&self, caller: &Caller, id: v1::ContainerId, session: Session) {
        let mut all = self.lock();
        let ended = all.iter().filter(|(_, session)| session.exit.has_changed().is_err());
        if all.len() >= SESSIONS_KEPT
            && let Some(oldest) = ended.min_by_key(|(_, session)| session.started).map(|(key, _)| key.clone())
        {
            all.remove(&oldest);
        }
        all.insert((caller.principal.to_string(), id.value), session);
    }
}

/// Whether a call has the body for its type. In protobuf only that tells it from an operator's call with the same number.
pub(super) fn is_complete(call: &Call) -> bool {
    match call.r#type() {
        Type::Unknown | Type::AttachContainerInput => false,
        Type::WaitNestedContainer => call.wait_nested_container.is_some(),
        Type::LaunchNestedContainerSession => call.launch_nested_container_session.is_some(),
        Type::AttachContainerOutput => call.attach_container_output.is_some(),
        Type::WaitContainer => call.wait_container.is_some(),
    }
}

/// Serves a call that [`is_complete`].
pub(super) async fn serve(asked: &Asked, parts: &Parts, call: Call) -> Result<Response, Failure> {
    let id = |of: Option<call::OfContainer>| of.unwrap_or_default().container_id;
    let mut answer = agent::Response::default();
    match call.r#type() {
        Type::LaunchNestedContainerSession => {
            return launch(asked, parts, call.launch_nested_container_session.unwrap_or_default()).await;
        }
        Type::AttachContainerOutput => return output(asked, parts, &id(call.attach_container_output)).await,
        Type::WaitContainer => {
            answer.set_type(response::Type::WaitContainer);
            answer.wait_container = Some(wait(asked, &id(call.wait_container)).await?);
        }
        _ => {
            answer.set_type(response::Type::WaitNestedContainer);
            answer.wait_nested_container = Some(wait(asked, &id(call.wait_nested_container)).await?);
        }
    }
    Ok(reply(transport::accepted(parts)?, &answer))
}

/// The task with this container, or for an executor's container one of its tasks.
async fn task(asked: &Asked, id: &v1::ContainerId) -> Result<Task, Failure> {
    let seen = asked.seen().await?;
    let launch =
        LaunchId::parse(&id.value).ok().filter(|(of, _)| *of == ids::cell(&seen)).map(|(_, launch)| launch);
    let task = launch.and_then(|launch| match seen.task(launch) {
        Some(executor) if executor.is_executor() => seen
            .tasks_on_agent(executor.agent)
            .find(|task| task.kind == LaunchKind::TaskOf(launch) && !task.is_terminal()),
        found => found.or_else(|| seen.history().find(|task| task.launch_id == launch)),
    });
    // Agents are asked by task id, which a newer task may have.
    let is_newest = |task: &&Task| {
        seen.task_by_name(task.framework, &task.task_id).is_none_or(|live| live.launch_id == task.launch_id)
    };
    let missing =
        || Failure::new(404, "there is no such container: use `container_id` from a status of the task");
    task.filter(is_newest).cloned().ok_or_else(missing)
}

async fn launch(asked: &Asked, parts: &Parts, call: call::Session) -> Result<Response, Failure> {
    let _place = asked.caller.admit(Rpc::Exec)?;
    let (media, content_type) = stream_media(parts)?;
    let call::Session { container_id: id, command, container } = call;
    let (command, container) = (command.unwrap_or_default(), container.unwrap_or_default());
    let variables = command.environment.clone().unwrap_or_default().variables;
    let has_image = container.docker.is_some() || container.mesos.is_some_and(|mesos| mesos.image.is_some());
    let unsupported = [
        (!command.uris.is_empty(), "launch_nested_container_session.command.uris"),
        (
            variables.iter().any(|variable| variable.secret.is_some()),
            "launch_nested_container_session.command.environment.secret",
        ),
        (has_image || !container.volumes.is_empty(), "launch_nested_container_session.container"),
    ];
    if let Some((_, field)) = unsupported.into_iter().find(|(is_used, _)| *is_used) {
        return Err(asked.unsupported(field, "the command runs in its parent's container, as it is"));
    }
    let Some(parent) = id.parent.as_ref().filter(|_| id.value.len() <= ID_BYTES_MAX) else {
        return Err(Failure::invalid(format!(
            "container_id needs a parent, and at most {ID_BYTES_MAX} bytes"
        )));
    };
    let (sessions, sight) = (&asked.state().sessions, asked.caller.sight());
    if sessions.get(sight.caller(), &id).is_some() {
        return Err(Failure::new(409, "container_id is in use: choose a new one for each session"));
    }
    let task = task(asked, parent).await?;
    let start = pb::ExecStart {
        port: 0,
        framework_id: task.framework.0,
        task_id: task.task_id.to_string(),
        argv: match command.shell() {
            true => ["/bin/sh", "-c", command.value()].map(str::to_owned).into(),
            false => command.value.iter().chain(command.arguments.iter().skip(1)).cloned().collect(),
        },
        env: variables
            .into_iter()
            .map(|variable| (variable.name, variable.value.unwrap_or_default()))
            .collect(),
        working_directory: String::new(),
        terminal: container.tty_info.map(|terminal| size(&terminal).unwrap_or(SIZE)),
        user: command.user().to_owned(),
    };
    let (input, requests) = mpsc::channel(1);
    let _ = input.try_send(pb::ExecRequest { message: Some(exec_request::Message::Start(start)) });
    let mut responses = asked.admin().exec(asked.request(ReceiverStream::new(requests))).await?.into_inner();
    let first = responses.message().await?;
    let (exited, exit) = watch::channel(None);
    sessions.insert(sight.caller(), id, Session { started: Instant::now(), input, exit });
    let piece = move |response: pb::ExecResponse| match response.message? {
        exec_response::Message::Stdout(bytes) => Some((data::Type::Stdout, bytes)),
        exec_response::Message::Stderr(bytes) => Some((data::Type::Stderr, bytes)),
        exec_response::Message::End(end) => {
            exited.send_replace(wait_status(end.exit_code, end.signal));
            (!end.message.is_empty()).then(|| (data::Type::Stderr, format!("{}\n", end.message).into()))
        }
        exec_response::Message::Started(_) | exec_response::Message::InputTaken(_) => None,
    };
    let responses = tokio_stream::iter(first.map(Ok)).chain(responses);
    Ok(stream(media, content_type, responses.filter_map(move |response| response.map(&piece).transpose())))
}

async fn output(asked: &Asked, parts: &Parts, id: &v1::ContainerId) -> Result<Response, Failure> {
    let (media, content_type) = stream_media(parts)?;
    let (input, _, responses) = attach(asked, id, None).await?;
    let piece = move |response: pb::AttachResponse| {
        // The attachment lasts as long as its requests.
        let _ = &input;
        match response.message? {
            attach_response::Message::Stdout(bytes) => Some((data::Type::Stdout, bytes)),
            attach_response::Message::Stderr(bytes) => Some((data::Type::Stderr, bytes)),
            attach_response::Message::Attached(_) | attach_response::Message::End(_) => None,
        }
    };
    Ok(stream(media, content_type, responses.filter_map(move |response| response.map(&piece).transpose())))
}

/// Returns the requests, whether the task has a terminal, and the responses.
async fn attach(
    asked: &Asked,
    id: &v1::ContainerId,
    terminal: Option<pb::TerminalSize>,
) -> Result<(mpsc::Sender<pb::AttachRequest>, bool, tonic::Streaming<pb::AttachResponse>), Failure> {
    let _place = asked.caller.admit(Rpc::Attach)?;
    let task = task(asked, id).await?;
    let start =
        pb::AttachStart { framework_id: task.framework.0, task_id: task.task_id.to_string(), terminal };
    let (input, requests) = mpsc::channel(1);
    let _ = input.try_send(pb::AttachRequest { message: Some(attach_request::Message::Start(start)) });
    let mut responses =
        asked.admin().attach(asked.request(ReceiverStream::new(requests))).await?.into_inner();
    let first = responses.message().await?.and_then(|first| first.message);
    Ok((input, matches!(first, Some(attach_response::Message::Attached(told)) if told.terminal), responses))
}

async fn wait(asked: &Asked, id: &v1::ContainerId) -> Result<response::Exit, Failure> {
    if let Some(Session { mut exit, .. }) = asked.state().sessions.get(asked.caller.sight().caller(), id) {
        // A command is killed when its output's client disconnects.
        let exit_status = exit.wait_for(Option::is_some).await.map_or(Some(SIGKILL), |status| *status);
        return Ok(response::Exit { exit_status });
    }
    loop {
        let Task { status, .. } = task(asked, id).await?;
        if status.state.is_terminal() {
            return Ok(response::Exit { exit_status: wait_status(status.exit_code, status.signal) });
        }
        sleep(POLL).await;
    }
}

/// Serves ATTACH_CONTAINER_INPUT, whose body is a stream. Its end is not the end of the input: empty data is.
pub(super) async fn input(asked: &Asked, parts: &Parts, body: Incoming) -> Result<Response, Failure> {
    let media = transport::header(parts, "message-content-type").and_then(Media::of);
    let media = media.ok_or_else(|| {
        Failure::new(415, "Message-Content-Type must be application/json or application/x-protobuf")
    })?;
    let mut records = Records { body, media, decoder: Decoder::new(RECORD_BYTES_MAX) };
    let place = asked.caller.admit(Rpc::Attach)?;
    let first = timeout(FIRST_RECORD_TIMEOUT, records.next()).await.unwrap_or(Ok(None))?;
    drop(place);
    let id = first.and_then(|first| first.container_id);
    let id = id.ok_or_else(|| Failure::invalid("the first record must have container_id"))?;
    if let Some(Session { input, mut exit, .. }) =
        asked.state().sessions.get(asked.caller.sight().caller(), &id)
    {
        let pass_on = async {
            while let Some(record) = records.next().await? {
                for message in typed(record) {
                    let _ = input.send(pb::ExecRequest { message: Some(message) }).await;
                }
            }
            Ok::<_, Failure>(())
        };
        tokio::select! {
            passed = pass_on => passed?,
            _ = exit.wait_for(Option::is_some) => {}
        }
    } else {
        type_into_task(asked, &id, records).await?;
    }
    Ok(StatusCode::OK.into_response())
}

async fn type_into_task(asked: &Asked, id: &v1::ContainerId, mut records: Records) -> Result<(), Failure> {
    let (input, has_terminal, mut responses) = attach(asked, id, Some(SIZE)).await?;
    if !has_terminal {
        return Err(Failure::new(
            409,
            "the task has no terminal, so it takes no input: launch it with container.tty_info",
        ));
    }
    let pass_on = async {
        while let Some(record) = records.next().await? {
            for message in typed(record) {
                let message = match message {
                    exec_request::Message::Input(bytes) => attach_request::Message::Input(bytes),
                    exec_request::Message::Resize(size) => attach_request::Message::Resize(size),
                    _ => continue,
                };
                let _ = input.send(pb::AttachRequest { message: Some(message) }).await;
            }
        }
        // Agents do not confirm input, and closing the attachment discards what is on its way.
        sleep(POLL).await;
        Ok(())
    };
    // The client has another request for the output.
    let discard = async { while let Ok(Some(_)) = responses.message().await {} };
    tokio::select! {
        passed = pass_on => passed,
        () = discard => Ok(()),
    }
}

/// What a record of input means for a command.
fn typed(record: call::Input) -> Vec<exec_request::Message> {
    let ProcessIo { data, control, .. } = record.process_io.unwrap_or_default();
    let resize = control.and_then(|control| size(&control.tty_info?)).map(exec_request::Message::Resize);
    match data.as_ref().map(process_io::Data::data) {
        None => resize.into_iter().collect(),
        Some([]) => vec![exec_request::Message::InputEnd(pb::InputEnd {})],
        Some(bytes) => bytes
            .chunks(INPUT_BYTES_MAX)
            .map(|part| exec_request::Message::Input(part.to_vec().into()))
            .collect(),
    }
}

struct Records {
    body: Incoming,
    media: Media,
    decoder: Decoder,
}

impl Records {
    async fn next(&mut self) -> Result<Option<call::Input>, Failure> {
        loop {
            if let Some(record) = self.decoder.record()? {
                let input = self.media.decode::<Call>(&record)?.attach_container_input;
                let other = || Failure::invalid("only ATTACH_CONTAINER_INPUT can be streamed");
                return input.map(Some).ok_or_else(other);
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.decoder.push(frame.data_ref().map_or(&[][..], |bytes| &bytes[..])),
                None if self.decoder.is_empty() => return Ok(None),
                _ => {
                    return Err(Failure::new(
                        400,
                        "Failed to decode RecordIO: the body ends within a record",
                    ));
                }
            }
        }
    }
}

fn size(terminal: &v1::TtyInfo) -> Option<pb::TerminalSize> {
    terminal.window_size.map(|size| pb::TerminalSize { rows: size.rows, cols: size.columns })
}

/// As from wait(2).
fn wait_status(code: Option<i32>, signal: Option<i32>) -> Option<i32> {
    signal.or_else(|| code.map(|code| (code & 0xff) << 8))
}

/// The encoding of the records, and the content type of their stream.
fn stream_media(parts: &Parts) -> Result<(Media, &'static str), Failure> {
    if !transport::header(parts, "accept")
        .is_some_and(|accept| accept.to_ascii_lowercase().contains(RECORDIO))
    {
        return transport::accepted(parts).map(|media| (media, media.name()));
    }
    let media = Media::accepted(transport::header(parts, "message-accept"));
    let refused =
        || Failure::new(406, "Message-Accept must allow application/json or application/x-protobuf");
    Ok((media.ok_or_else(refused)?, RECORDIO))
}

/// A client that does not read slows down its command, and nothing else.
fn stream(
    media: Media,
    content_type: &'static str,
    pieces: impl Stream<Item = Result<(data::Type, Bytes), Status>> + Send + 'static,
) -> Response {
    let record = move |(kind, bytes): (data::Type, Bytes)| {
        let data = Some(process_io::Data { r#type: Some(kind.into()), data: Some(bytes.into()) });
        media.record(&ProcessIo { r#type: Some(process_io::Type::Data.into()), data, control: None })
    };
    let body = Body::from_stream(pieces.map(move |piece| piece.map(record)));
    ([(header::CONTENT_TYPE, content_type)], [("message-content-type", media.name())], body).into_response()
}

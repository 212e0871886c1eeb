//! Terminals in tasks. Each is an `Exec` call of the reader, authorized and audited like `proffer exec`.
//!
//! Output is the body of one long response, and input comes in further requests. Unlike a WebSocket, that passes
//! through followers and reverse proxies as it is.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::StatusCode;
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Page};
use proffer_queries::seen::Seen;
use proffer_queries::{View, rows};
use proffer_types::{Caller, ErrorReason, TaskId};
use proffer_wire::admin::v1 as pb;
use proffer_wire::admin::v1::exec_request::Message as Input;
use proffer_wire::admin::v1::exec_response::Message as Output;
use proffer_wire::operations::Rpc;
use proffer_wire::status;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::events::{event_stream, send};
use super::problem::Problem;
use super::query::invalid;
use super::routes::Call;
use super::session::field;
use super::{Fault, api, forms, gather, ids};

const SHELL: [&str; 3] = ["sh", "-c", "if command -v bash >/dev/null 2>&1; then exec bash; else exec sh; fi"];
/// Proxies close a response that is silent for too long.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// How long input may wait for a program that does not read.
const INPUT_TIMEOUT: Duration = Duration::from_secs(20);

/// Who opened a terminal, and where its input goes.
type Session = (Caller, mpsc::Sender<pb::ExecRequest>);

/// The open terminals, by a random id. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Sessions(Arc<Mutex<BTreeMap<String, Session>>>);

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `/ui/tasks/FRAMEWORK/TASK/terminal`.
pub(super) fn page(frame: &Frame, view: &View, framework: &str, task: &str) -> Result<Page, Fault> {
    let name = TaskId::new(task).map_err(|error| invalid("task", &error.to_string()))?;
    let (task, retired) =
        rows::find_task(view, ids::framework(&view.registry, framework)?, &name).map_err(status::rejected)?;
    Ok(html::terminal(
        frame,
        &proffer_records::Task::new(rows::task_row(view, task, retired), gather::cell(view)),
    ))
}

/// Serves the requests of `terminal.js`.
pub(super) async fn act(
    call: &Call,
    registry: &Seen,
    (framework, task): (&str, &str),
    step: &str,
) -> Result<Response, Fault> {
    let _place = call.connection.admit(Rpc::Exec)?;
    let number = |name| {
        field(&call.body, name).parse::<u16>().map(u32::from).map_err(|_| invalid(name, "must be a number"))
    };
    let size = pb::TerminalSize { rows: number("rows")?, cols: number("cols")? };
    match step {
        "input" => input(call, size).await,
        "open" => {
            let start = pb::ExecStart {
                framework_id: ids::framework(registry, framework)?.0,
                task_id: task.to_owned(),
                argv: SHELL.map(str::to_owned).into(),
                env: [("TERM".to_owned(), "xterm-256color".to_owned())].into(),
                terminal: Some(size),
                ..pb::ExecStart::default()
            };
            open(call, start).await
        }
        _ => Err(Problem::new(404, ErrorReason::UnknownRoute, "there is no such form").into()),
    }
}

async fn open(Call { web, connection, .. }: &Call, start: pb::ExecStart) -> Result<Response, Fault> {
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|error| Problem::new(500, "", error.to_string()))?;
    let id = proffer_types::text::hex(&id);
    let (input, requests) = mpsc::channel(2);
    let _ = input.try_send(pb::ExecRequest { message: Some(Input::Start(start)) });
    let output =
        web.admin().exec(api::request(ReceiverStream::new(requests), connection)).await?.into_inner();
    let (sessions, hang_up, (sender, pieces)) =
        (web.terminals.clone(), connection.hang_up(), mpsc::channel(4));
    sessions.lock().insert(id.clone(), (connection.sight().caller().clone(), input));
    tokio::spawn(async move {
        if relay(output, &id, &sender).await.is_none() {
            hang_up.notify_one();
        }
        sessions.lock().remove(&id);
    });
    Ok(event_stream(pieces))
}

/// Passes output on until the shell or the reader is gone. Dropping `output` ends the shell. `None` if the reader is
/// there and does not read.
async fn relay(
    mut output: Streaming<pb::ExecResponse>,
    id: &str,
    sender: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let end = loop {
        let message = tokio::select! {
            message = timeout(HEARTBEAT, output.message()) => message,
            () = sender.closed() => return Some(()),
        };
        let line = match message.map(|message| message.map(|response| response.map(|it| it.message))) {
            Ok(Ok(Some(Some(Output::Started(_))))) => json!({"session": id}),
            Ok(Ok(Some(Some(Output::Stdout(data) | Output::Stderr(data))))) => {
                json!({"output": STANDARD.encode(data)})
            }
            Ok(Ok(Some(Some(Output::End(end))))) => break outcome(end),
            Ok(Ok(Some(_))) => continue,
            Ok(Ok(None)) => break "the connection to the agent was closed".to_owned(),
            Ok(Err(status)) => break status.message().to_owned(),
            Err(_) => json!({}),
        };
        if !send(sender, format!("{line}\n")).await? {
            return Some(());
        }
    };
    send(sender, format!("{}\n", json!({"end": html::statement(&end)}))).await.map(drop)
}

fn outcome(end: pb::ExecEnd) -> String {
    match end.exit_code {
        _ if !end.message.is_empty() => end.message,
        _ if end.task_ended => "the task has stopped".into(),
        Some(code) => format!("the shell exited with code {code}"),
        None => format!("the shell was killed by signal {}", end.signal.unwrap_or(0)),
    }
}

async fn input(Call { web, connection, body, .. }: &Call, size: pb::TerminalSize) -> Result<Response, Fault> {
    let closed = || Problem::new(410, ErrorReason::SessionClosed, "this terminal is closed");
    let session = web.terminals.lock().get(&field(body, "session")).cloned();
    // A caller includes the revision of its account, so input also ends when the account's grants change.
    let (_, input) = session.filter(|(owner, _)| owner == connection.sight().caller()).ok_or_else(closed)?;
    let typed =
        forms::typed(body, "data").filter(|data| !data.is_empty()).map(|data| Input::Input(data.into()));
    for message in [Input::Resize(size)].into_iter().chain(typed) {
        let sent = timeout(INPUT_TIMEOUT, input.send(pb::ExecRequest { message: Some(message) })).await;
        sent.map_err(|_| Problem::new(408, ErrorReason::NotReading, "the program does not read its input"))?
            .map_err(|_| closed())?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

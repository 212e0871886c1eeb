//! Keeps open pages up to date: sends the parts of a page that have changed, a few times a second at most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Extension;
use axum::response::Response;
use bytes::Bytes;
use proffer_pages::{OutputHtml, Page, differs, event_item};
use proffer_records::text::{now_ms, size, time};
use proffer_types::{Action, Caller, ErrorReason, Object, Sight};
use proffer_wire::admin::v1 as pb;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::StreamExt;

use super::Connection;
use super::events::{cell, event_stream, record, send};
use super::problem::Problem;
use super::query::{Query, invalid, text};
use super::routes::Call;
use super::{Fault, Web, api, background, ids, pages};
use proffer_queries::events::{Cursor, Feed, are_all_seen};

/// The shortest time between two looks at a page.
const PERIOD: Duration = Duration::from_millis(400);
/// A page that takes long to render is looked at less often, so that this is the largest part of a processor that it
/// takes: one of so many.
const LOAD: u32 = 20;
/// The time between two measurements of what tasks use.
const MEASURE: Duration = Duration::from_secs(2);
/// The time between two reads of services, which can change without an event of the masters.
const SERVICES: Duration = Duration::from_secs(1);
/// The longest time without a word; the page counts as stale after 12 s.
const BEAT: Duration = Duration::from_secs(5);
/// New events that are sent at once.
const EVENTS_MAX: usize = 500;
/// The path of the stream.
pub(super) const STREAM: &str = "/ui/stream";

/// Pages that are open somewhere, as rendered last, by address and by who sees them. Ten readers who see everything on a page
/// cost as much as one.
#[derive(Clone, Default)]
pub(super) struct Open(Arc<Mutex<BTreeMap<Reading, Slot>>>);

/// An address, and who reads it if he does not see everything.
type Reading = (String, Option<Caller>);

type Slot = Arc<tokio::sync::Mutex<Option<Rendered>>>;

#[derive(Clone)]
struct Rendered {
    at: Instant,
    /// What the feed of events had counted before.
    change: u64,
    took: Duration,
    page: Arc<Page>,
}

impl Open {
    /// The place of an address; forgotten when its last reader is gone.
    fn slot(&self, address: &str, sight: &Sight) -> Slot {
        let own = (!are_all_seen(sight)).then(|| sight.caller().clone());
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, slot| Arc::strong_count(slot) > 1);
        open.entry((address.to_owned(), own)).or_default().clone()
    }
}

/// Tells an open page that there is no leader, and to ask again soon. A script cannot read the status of a refused stream.
pub(super) fn leaderless() -> Response {
    let (sender, pieces) = mpsc::channel(1);
    let _ = sender.try_send(Bytes::from_static(b"retry: 1000\nevent: leaderless\ndata:\n\n"));
    event_stream(pieces)
}

/// Answers `/ui/stream?page=ADDRESS`. `from` is where the reader's list of events, or the task's output, ends; `log` is the
/// output stream that the page shows, and `task` is its `FRAMEWORK/TASK` unless the address names it.
pub(super) async fn serve(
    Extension(Call { web, connection, parts, .. }): Extension<Call>,
) -> Result<Response, Fault> {
    let query = Query::parse(
        parts.uri.query().unwrap_or_default(),
        &["page", "from", "log", "task"].map(|name| text(name, "")),
    )?;
    let address = query.text("page").ok_or_else(|| invalid("page", "is required"))?.to_owned();
    if !address.starts_with("/ui") || address.starts_with(STREAM) {
        return Err(Problem::new(404, ErrorReason::UnknownRoute, "there is no such page").into());
    }
    let last = parts.headers.get("last-event-id").and_then(|id| id.to_str().ok()).filter(|id| !id.is_empty());
    let (sender, pieces) = mpsc::channel(4);
    let reader = Reader {
        web: web.clone(),
        connection: connection.clone(),
        slot: web.open.slot(&address, &connection.sight()),
        address,
        from: last.or_else(|| query.text("from")).map(str::to_owned),
        log: if query.text("log") == Some("stderr") { "stderr" } else { "stdout" },
        task: query.text("task").map(str::to_owned),
        sender,
    };
    if reader.is_polled() {
        // The reader has probably just submitted a form, and must not get a rendering from before it.
        *reader.slot.lock().await = None;
    }
    // At once, so that an error has a status.
    let first = reader.look(0).await?;
    let hang_up = connection.hang_up();
    tokio::spawn(async move {
        // Either ends when the reader is gone; `None` if it is there and does not read.
        let ended = tokio::select! { ended = reader.parts(first) => ended, ended = reader.output() => ended };
        if ended.is_none() {
            hang_up.notify_one();
        }
    });
    Ok(event_stream(pieces))
}

/// Somebody who has a page open.
struct Reader {
    web: Web,
    connection: Connection,
    slot: Slot,
    address: String,
    from: Option<String>,
    log: &'static str,
    task: Option<String>,
    sender: mpsc::Sender<Bytes>,
}

impl Reader {
    /// Whether the page shows what tasks use now, which changes without an event. Its time is spent waiting for an agent.
    fn is_measured(&self) -> bool {
        self.address.starts_with("/ui/tasks/") || self.address.starts_with("/ui/agents/")
    }

    /// Whether the page can change without an event of the masters.
    fn is_polled(&self) -> bool {
        ["/ui/services", "/ui/deployments", "/ui/certificates", "/ui/backups", "/ui/jobs", "/ui/networks"]
            .iter()
            .any(|top| self.address.starts_with(top))
    }

    /// How long a rendered page serves all who have it open.
    fn lasts(&self, rendered: &Rendered) -> Duration {
        if self.is_measured() { PERIOD } else { PERIOD.max(rendered.took * LOAD).min(BEAT) }
    }

    /// The page, rendered anew if its time is over. `change` is what the feed has counted.
    async fn look(&self, change: u64) -> Result<Rendered, Fault> {
        let mut last = self.slot.lock().await;
        if let Some(rendered) = last.as_ref().filter(|rendered| rendered.at.elapsed() < self.lasts(rendered))
        {
            return Ok(rendered.clone());
        }
        let began = Instant::now();
        let page = Arc::new(pages::render(&self.web, &self.connection, &self.address, true).await?);
        let rendered = Rendered { at: Instant::now(), change, took: began.elapsed(), page };
        *last = Some(rendered.clone());
        Ok(rendered)
    }

    /// Sends what changes on the page, and new events to the pages that list them.
    async fn parts(&self, first: Rendered) -> Option<()> {
        let feed = self.web.master.feed().clone();
        let mut changed = feed.watch();
        let mut news = News::new(&self.address, self.from.as_deref(), self.connection.sight());
        let mut sent: BTreeMap<String, String> = BTreeMap::new();
        // Something may have changed before it was watched: the first page counts as old.
        let (mut rendered, mut change) = (first, 1);
        loop {
            // The first time all parts: the page may have been loaded a while ago.
            let (page, events) = (rendered.page.clone(), feed.clone());
            let compare = move || {
                let text = beat(&events, &news.sight) + &news.take(&events) + &changes(&page, &mut sent);
                (text, news, sent)
            };
            let Ok(compared) = background::run(compare).await else { return Some(()) };
            let text;
            (text, news, sent) = compared;
            if !send(&self.sender, text).await? {
                return Some(());
            }
            let patience = match self.is_polled() {
                true => SERVICES,
                false if self.is_measured() => MEASURE,
                false => BEAT,
            };
            // A page that another reader has rendered may be older than the last change.
            if rendered.change >= change {
                tokio::select! {
                    _ = timeout(patience, changed.changed()) => {}
                    () = self.sender.closed() => return Some(()),
                }
            }
            sleep_until(rendered.at + self.lasts(&rendered)).await;
            change = *changed.borrow_and_update();
            match self.look(change).await {
                Ok(next) => rendered = next,
                // The leader has changed, or the object is gone: the browser connects again and learns more.
                Err(_) => return Some(()),
            }
        }
    }

    /// Sends a task's output as it comes; waits for ever on other pages.
    async fn output(&self) -> Option<()> {
        if let Some(query) = self.address.strip_prefix("/ui/service-logs?") {
            let from = self.from.as_deref().unwrap_or_default();
            return Box::pin(super::merged_logs::follow(
                &self.web,
                &self.connection,
                query,
                from,
                &self.sender,
            ))
            .await;
        }
        if let Some(mut pieces) = self.follow().await {
            let (mut rest, mut html) = (Vec::new(), OutputHtml::default());
            while let Some(Ok(piece)) = pieces.next().await {
                let end = piece.offset + piece.data.len() as u64;
                rest.extend_from_slice(&piece.data);
                let text = whole_characters(&mut rest);
                let id = format!("id: {}\n", end - rest.len() as u64);
                let gap = match piece.lost {
                    0 => String::new(),
                    lost => format!("<i>[{} of output skipped: no longer retained]</i>\n", size(lost)),
                };
                if !send(&self.sender, id + &event("add", "log", &(gap + &html.push(&text)))).await? {
                    return Some(());
                }
            }
        }
        std::future::pending().await
    }

    async fn follow(&self) -> Option<tonic::Streaming<pb::ReadLogsResponse>> {
        let path = self.address.split('?').next()?;
        let mut parts = self.task.as_deref().or_else(|| path.strip_prefix("/ui/tasks/"))?.split('/');
        let decoded =
            |part: &str| percent_encoding::percent_decode_str(part).decode_utf8_lossy().into_owned();
        let (framework, task) = (decoded(parts.next()?), decoded(parts.next()?));
        let registry = self.web.seen(&self.connection).await.ok()?;
        let request = pb::ReadLogsRequest {
            framework_id: ids::framework(&registry, &framework).ok()?.0,
            task_id: task,
            stream: self.log.to_owned(),
            offset: self.from.as_ref()?.parse().ok()?,
            limit: 0,
            follow: true,
            max_age_ms: 0,
            times: false,
            since_ms: 0,
        };
        Some(self.web.admin().read_logs(api::request(request, &self.connection)).await.ok()?.into_inner())
    }
}

/// New events for a page that lists them.
struct News {
    /// `tasks`, `agents`, `frameworks`, or empty for all; `None` for a page without such a list.
    topic: Option<String>,
    after: Option<Cursor>,
    sight: Sight,
}

impl News {
    /// `from` is the last event on the page, or the log index that it shows.
    fn new(address: &str, from: Option<&str>, sight: Sight) -> Self {
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        let given = |name| super::session::field(query.as_bytes(), name);
        // A page of older events stays as it is.
        let topic = match path.trim_end_matches('/') {
            "/ui" => Some(String::new()),
            "/ui/events" if given("before").is_empty() => Some(given("kind")),
            _ => None,
        };
        Self { topic, after: from.and_then(Cursor::parse), sight }
    }

    fn take(&mut self, feed: &Feed) -> String {
        let Some(topic) = &self.topic else { return String::new() };
        let mut text = String::new();
        let Some(after) = self.after else {
            self.after = feed.read(&self.sight, None, 0).map(|batch| batch.cursor).ok();
            return text;
        };
        // Whoever is too far behind goes on with what comes next.
        let Ok(batch) = feed.read(&self.sight, Some(after), EVENTS_MAX) else {
            self.after = None;
            return text;
        };
        let (cell, sees_agents) = (cell(&batch), self.sight.may(Action::ViewAgents, Object::Any));
        for one in batch.events.iter().filter(|event| super::events::is_listed(event, topic)) {
            text.push_str(&format!("id: {}\n", one.at));
            text.push_str(&event("add", "events", &event_item(&record(one, cell), now_ms(), sees_agents)));
        }
        self.after = Some(batch.cursor);
        text
    }
}

/// The parts of a page that differ from what was sent. A row that is gone is sent as nothing.
fn changes(page: &Page, sent: &mut BTreeMap<String, String>) -> String {
    let mut text = String::new();
    let mut gone: BTreeSet<String> = sent.keys().filter(|id| is_row(id)).cloned().collect();
    for (id, html) in page.parts() {
        gone.remove(id);
        if sent.get(id).is_none_or(|old| differs(old, html)) {
            text.push_str(&event("frag", id, html));
            sent.insert(id.to_owned(), html.to_owned());
        }
    }
    for id in gone {
        text.push_str(&event("frag", &id, ""));
        sent.remove(&id);
    }
    text
}

/// Whether an element is the row of a task, a framework or an agent.
fn is_row(id: &str) -> bool {
    id.starts_with("fw_") || id.starts_with("agt_")
}

/// Takes the text out of `bytes`, but for a character at the end of which a part is still missing.
fn whole_characters(bytes: &mut Vec<u8>) -> String {
    let missing = bytes.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
    let is_cut =
        str::from_utf8(&bytes[bytes.len() - missing..]).is_err_and(|error| error.error_len().is_none());
    let rest = if is_cut { bytes.split_off(bytes.len() - missing) } else { Vec::new() };
    let text = String::from_utf8_lossy(bytes).into_owned();
    *bytes = rest;
    text
}

/// A server-sent event as `live.js` reads it: an id, then HTML.
pub(super) fn event(kind: &str, id: &str, html: &str) -> String {
    let mut text = format!("event: {kind}\ndata: {id}\n");
    // Every kind of line break ends a line of the stream.
    for line in html.replace("\r\n", "\n").split(['\n', '\r']) {
        text.push_str("data: ");
        text.push_str(line);
        text.push('\n');
    }
    text.push('\n');
    text
}

fn beat(feed: &Feed, sight: &Sight) -> String {
    let index = feed.read(sight, None, 0).map(|batch| batch.cursor.index).unwrap_or_default();
    format!("event: beat\ndata: {{\"index\": {index}, \"now\": \"{}\"}}\n\n", time(now_ms()))
}

#[cfg(test)]
mod tests {
    use proffer_types::CallerKind;
    use proffer_types::record::{Grant, Rights};

    use super::*;

    #[test]
    fn who_sees_less_has_a_rendering_of_his_own() {
        let sight = |name: &str, grant| {
            let caller = Caller { principal: name.into(), kind: CallerKind::Account, revision: 1 };
            Sight::new(caller, Rights::Granted([Grant::parse(grant).expect("a grant")].into()))
        };
        let open = Open::default();
        let [one, other, viewer] = [("a", "admin:/"), ("b", "admin:/"), ("c", "viewer:/")]
            .map(|(name, grant)| open.slot("/ui/events", &sight(name, grant)));
        assert!(Arc::ptr_eq(&one, &other) && !Arc::ptr_eq(&one, &viewer));
    }

    #[test]
    fn characters_are_not_cut() {
        let mut rest = Vec::new();
        let mut text = String::new();
        for byte in "aö\u{1f600}b".bytes().chain([0xff, b'c', 0xe2]) {
            rest.push(byte);
            text.push_str(&whole_characters(&mut rest));
        }
        assert_eq!((text.as_str(), rest.as_slice()), ("aö\u{1f600}b\u{fffd}c", &[0xe2][..]));
    }

    #[test]
    fn pages_with_events_know_which() {
        let topic = |address| News::new(address, None, Sight::master()).topic;
        assert_eq!(topic("/ui"), Some(String::new()));
        assert_eq!(topic("/ui/events?kind=&before="), Some(String::new()));
        assert_eq!(topic("/ui/events?kind=tasks"), Some("tasks".into()));
        assert_eq!(topic("/ui/events?kind=tasks&before=7.1"), None);
        assert_eq!(topic("/ui/tasks"), None);
    }

    #[test]
    fn html_stays_in_its_event() {
        assert_eq!(
            event("frag", "a", "<p>\nx\r\ny</p>"),
            "event: frag\ndata: a\ndata: <p>\ndata: x\ndata: y</p>\n\n"
        );
        assert_eq!(event("add", "log", "\rdata: z").lines().count(), 5);
    }
}

//! One task.

use askama::Template;
use askama::filters::Safe;
use proffer_view::{Task, meaning};

use crate::data::{File, Frame, TaskPage};
use crate::escape::output;
use crate::format::{NONE, bytes, cpus, exact, moment, took};
use crate::frame::{Place, Top};
use crate::gauge::{Gauge, gauges};
use crate::look::{self, Palette, Role, State, statement};
use crate::page::Page;
use crate::steps::{Step, steps};
use crate::url;
use crate::why::Why;
use crate::words::{Fact, Word, shell};

#[derive(Template)]
#[template(path = "task.html")]
struct View<'a> {
    top: Top<'a>,
    name: &'a str,
    framework: Word,
    state: State,
    sub: Vec<Word>,
    /// What went wrong, in a few words, with what the task says and what to do.
    trouble: Option<(String, String, String)>,
    /// Where to end it; empty once it has ended.
    kill: String,
    gauges: Vec<Gauge>,
    streams: [(&'static str, String, bool); 2],
    download: (String, String),
    problem: String,
    log: Safe<String>,
    files: Vec<Entry>,
    no_files: String,
    /// The directory that is listed, and the one above it; empty for the sandbox itself.
    path: &'a str,
    up: String,
    steps: Vec<Step>,
    why: Why,
    facts: Vec<Fact>,
    command: String,
}

/// A file of the sandbox.
struct Entry {
    name: Word,
    size: String,
    changed: Word,
}

/// `/ui/tasks/FRAMEWORK/TASK`.
pub fn task(frame: &Frame, data: &TaskPage) -> Page {
    let (task, now) = (&data.task, frame.now_ms);
    let ended = task.row.status.state.is_terminal();
    let here = url::task(&task.framework_id, &task.task_id);
    let framework = if data.framework.is_empty() { &task.framework_id } else { &data.framework };
    let stream = |name: &'static str| {
        (name, url::query(&here, &[("log", name), ("path", &data.path)]), data.output.stream == name)
    };
    let download = data.output.bytes.map_or_else(String::new, |size| format!(" {}", bytes(size)));
    let link = |href: &String| if href.is_empty() { String::new() } else { url::local(href) };
    let parent = data.path.trim_end_matches('/').rsplit_once('/').map_or("", |(parent, _)| parent);
    let verb = if ended { "task show" } else { "exec -it" };
    let rest = if ended { "" } else { " -- sh" };
    let full = shell(&format!("{}/{}", task.framework_id, task.task_id));
    Page::of(&View {
        top: Top::new(frame, Place::Tasks, task.name.clone()),
        name: &task.name,
        framework: Word::link(framework.clone(), url::framework(&task.framework_id)),
        state: look::task(task.state),
        sub: story(task, now),
        trouble: trouble(task),
        kill: if ended { String::new() } else { format!("{here}/kill") },
        gauges: gauges(data.usage.as_ref()),
        streams: [stream("stdout"), stream("stderr")],
        download: (link(&data.output.download), download),
        problem: statement(&data.output.problem),
        log: match (data.output.text.is_empty(), ended) {
            (false, _) => output(&data.output.text),
            (true, true) => Safe("<i>It printed nothing.</i>".into()),
            // Still true when something follows.
            (true, false) => Safe("<i>What it prints appears here.</i>\n".into()),
        },
        files: data.files.iter().flatten().map(|file| entry(file, now)).collect(),
        no_files: data.files.as_ref().err().map_or_else(|| "Empty.".into(), |why| statement(why)),
        path: &data.path,
        up: url::query(&here, &[("log", &data.output.stream), ("path", parent)]),
        steps: steps(&data.timeline, now),
        why: Why::new("Why it is here", &data.why, now),
        facts: facts(task, &Palette::new(frame).role(&task.role)),
        command: format!("proffer {verb} {full}{rest}"),
    })
}

fn entry(file: &File, now_ms: u64) -> Entry {
    let slash = if file.is_directory { "/" } else { "" };
    Entry {
        name: Word::link(format!("{}{slash}", file.name), url::local(&file.href)),
        size: if file.is_directory { NONE.into() } else { bytes(file.bytes) },
        changed: Word::age(&exact(file.modified_ms), now_ms),
    }
}

/// What it does, or did, where and for how long.
fn story(task: &Task, now_ms: u64) -> Vec<Word> {
    let host = Word::link(task.hostname.clone(), url::agent(&task.agent_id));
    let started = task.started_at.as_deref();
    let age = |at: &str| Word::age(at, now_ms);
    match (task.state, started, task.finished_at.as_deref()) {
        ("UNREACHABLE", ..) => vec![host, Word::text(" is out of contact. The task may still run there.")],
        ("KILLING", ..) => vec![Word::text("It was told to end, on "), host, Word::text(".")],
        (_, Some(started), None) => {
            let check = match (task.healthy, task.ready) {
                (Some(false), _) => ". Its health check fails.",
                (_, Some(false)) => ". It is not ready yet.",
                (Some(true), Some(true)) => ". Its check passes and it is ready.",
                (Some(true), None) => ". Its check passes.",
                (None, Some(true)) => ". It is ready.",
                (None, None) => ".",
            };
            vec![Word::text("Runs for "), age(started), Word::text(" on "), host, Word::text(check)]
        }
        (_, None, None) => {
            vec![
                Word::text("Accepted "),
                Word::past(&task.created_at, now_ms),
                Word::text(" for "),
                host,
                Word::text("."),
            ]
        }
        (_, started, Some(finished)) => {
            let time = started.and_then(moment).zip(moment(finished));
            let ran = match time {
                Some((from, to)) => format!("Ran for {} on ", took(to.saturating_sub(from))),
                None => "Never ran on ".into(),
            };
            vec![Word::text(ran), host, Word::text(", ended "), Word::past(finished, now_ms), Word::text(".")]
        }
    }
}

/// What went wrong, if something did.
fn trouble(task: &Task) -> Option<(String, String, String)> {
    let state = look::task(task.state);
    let failing = task.healthy == Some(false) && !task.row.status.state.is_terminal();
    if state.class != look::BAD && state.class != look::WARN && !failing {
        return None;
    }
    let (what, advice) = match task.reason.and_then(meaning) {
        _ if failing => ("its health check fails", "try the check by hand"),
        Some(found) => found,
        None => (state.word.as_str(), ""),
    };
    // The manual goes on with details, and quotes names with backticks.
    let first = what.split(". ").next().unwrap_or_default();
    let bare = |text: &str| statement(&text.replace('`', ""));
    Some((bare(first), statement(&task.message), bare(advice)))
}

fn facts(task: &Task, role: &Role) -> Vec<Fact> {
    let some = |text: Option<String>| text.unwrap_or_default();
    let range = |[first, last]: &[u64; 2]| {
        if first == last { first.to_string() } else { format!("{first}–{last}") }
    };
    let words: Vec<String> = task.command.iter().map(|word| shell(word)).collect();
    let size = |size: u64| if size == 0 { String::new() } else { bytes(size) };
    let group =
        task.group.as_ref().map(|group| format!("{group}, of {}", task.group_size.unwrap_or_default()));
    Fact::said(vec![
        Fact::id("Task", format!("{}/{}", task.framework_id, task.task_id)),
        Fact::id("Launch", task.launch_id.clone()),
        Fact::role("Role", role),
        Fact::id("Command", words.join(" ")),
        Fact::id("Image", some(task.image.clone())),
        Fact::id("Digest", some(task.image_digest.clone())),
        Fact::text("Downloads", some(task.waiver())),
        Fact::id("Executor", some(task.executor_id.clone())),
        Fact::id("Group", some(group)),
        Fact::text("User", some(task.user.clone())),
        Fact::text("Isolation", some(task.isolation.clone())),
        Fact::text("Cpus", cpus(task.row.resources.cpus_milli())),
        Fact::text("Memory", size(task.row.resources.memory_bytes())),
        Fact::text("Peak memory", some(task.memory_peak_bytes.map(bytes))),
        Fact::text("Disk", size(task.disk_bytes)),
        Fact::text("Ports", task.ports.iter().map(range).collect::<Vec<_>>().join(", ")),
        Fact::text("Exit code", some(task.exit_code.map(|code| code.to_string()))),
        Fact::text("Signal", some(task.signal.map(|signal| signal.to_string()))),
        Fact::text("Output lost", some(task.output_dropped_bytes.filter(|lost| *lost > 0).map(bytes))),
    ])
}

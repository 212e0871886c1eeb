//! One task.

use askama::Template;
use askama::filters::Safe;
use proffer_records::{Explanation, Task, meaning, outcome};
use proffer_types::{Reason, TaskState};

use crate::data::{File, Frame, Mount, Output, TaskPage};
use crate::format::{NONE, bytes, cpus, exact, moment, took};
use crate::frame::{Place, Top};
use crate::gauge::{Gauge, gauges};
use crate::look::{self, Palette, Role, State, statement};
use crate::output::OutputHtml;
use crate::page::Page;
use crate::rows::label;
use crate::steps::{Step, steps};
use crate::storage::VolumeRow;
use crate::url;
use crate::why::Why;
use crate::words::{Fact, Word, shell};

#[derive(Template)]
#[template(path = "task.html")]
struct View<'a> {
    top: Top<'a>,
    name: String,
    ended: bool,
    framework: Word,
    state: State,
    sub: Vec<Word>,
    /// What went wrong, in a few words, with what the task says and what to do.
    trouble: Option<(String, String, String)>,
    /// Where to end it; empty once it has ended.
    kill: String,
    /// Its terminal; empty if the reader cannot open one.
    terminal: String,
    gauges: Vec<Gauge>,
    streams: [(String, String, bool); 2],
    download: String,
    problem: String,
    /// Says that the output is truncated; empty if it is not.
    cut: String,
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
    mounts: Vec<(&'a Mount, Option<VolumeRow>)>,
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
        let is_shown = data.output.stream == name;
        // The size of a running task's output would soon be wrong.
        let size = if is_shown { data.output.bytes } else { data.output.other_bytes }.filter(|_| ended);
        let text = size.map_or_else(|| name.to_owned(), |size| format!("{name} ({})", bytes(size)));
        (text, url::query(&here, &[("log", name), ("path", &data.path)]), is_shown)
    };
    let link = |href: &String| if href.is_empty() { String::new() } else { url::local(href) };
    let parent = data.path.trim_end_matches('/').rsplit_once('/').map_or("", |(parent, _)| parent);
    let verb = if ended { "task show" } else { "exec -it" };
    let rest = if ended { "" } else { " -- sh" };
    let full = shell(&format!("{}/{}", task.framework_id, task.task_id));
    Page::of(&View {
        top: Top::new(frame, Place::Tasks, label(task)),
        name: label(task),
        ended,
        framework: Word::link(framework.clone(), url::framework(&task.framework_id)),
        state: look::task(task.state),
        sub: story(task, frame),
        trouble: trouble(task),
        kill: if ended || !frame.may_act { String::new() } else { format!("{here}/kill") },
        terminal: if data.may_enter && task.state == TaskState::Running {
            format!("{here}/terminal")
        } else {
            String::new()
        },
        gauges: gauges(data.usage.as_ref()),
        streams: [stream("stdout"), stream("stderr")],
        download: link(&data.output.download),
        problem: statement(&data.output.problem),
        cut: match data.output.skipped {
            0 => String::new(),
            skipped => format!(
                "Output is truncated: the first {} are not shown. Download it to read more.",
                bytes(skipped)
            ),
        },
        log: log(&data.output, ended),
        files: data.files.iter().flatten().map(|file| entry(file, now)).collect(),
        no_files: data
            .files
            .as_ref()
            .err()
            .map_or_else(|| "The directory is empty.".into(), |why| statement(why)),
        path: &data.path,
        mounts: data
            .mounts
            .iter()
            .map(|mount| (mount, mount.volume.as_ref().map(|one| VolumeRow::new(one, frame))))
            .collect(),
        up: url::query(&here, &[("log", &data.output.stream), ("path", parent)]),
        steps: steps(&data.timeline, now, frame.sees_agents),
        // The heading and the banner already say why it stopped, or that it simply runs.
        why: match ended || data.why.causes.is_empty() {
            true => Why::new("Explanation", &Explanation::default(), now),
            false => Why::new("Explanation", &data.why, now),
        },
        facts: facts(task, &Palette::new(frame).role(&task.role)),
        command: format!("proffer {verb} {full}{rest}"),
    })
}

/// The end of the output, or a note in its place.
pub(crate) fn log(output: &Output, ended: bool) -> Safe<String> {
    let (shown, other) = if output.stream == "stderr" { ("stderr", "stdout") } else { ("stdout", "stderr") };
    Safe(match (output.text.is_empty(), ended, output.other_bytes) {
        (false, ..) => OutputHtml::default().push(&output.text),
        // Still true when something follows.
        (true, false, _) => format!("<i>Output on {shown} appears here.</i>\n"),
        _ if output.skipped > 0 => "<i>The output is no longer retained.</i>".into(),
        (true, true, Some(0)) => "<i>The task wrote nothing to stdout or stderr.</i>".into(),
        (true, true, Some(size)) => {
            format!("<i>Nothing on {shown}. The task wrote {} to {other}.</i>", bytes(size))
        }
        (true, true, None) => format!("<i>Nothing on {shown}.</i>"),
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
fn story(task: &Task, frame: &Frame) -> Vec<Word> {
    let (host, now_ms) = (Word::agent(&task.hostname, &task.agent_id, frame), frame.now_ms);
    let started = task.started_at.as_deref();
    let age = |at: &str| Word::age(at, now_ms);
    match (TaskState::from_name(task.state), started, task.finished_at.as_deref()) {
        (Some(TaskState::Unreachable), ..) => {
            vec![host, Word::text(" is unreachable. The task may still be running there.")]
        }
        (Some(TaskState::Killing), ..) => vec![Word::text("Being killed on "), host, Word::text(".")],
        (_, Some(started), None) => {
            let check = match (task.healthy, task.ready) {
                (Some(false), _) => ". The health check is failing.",
                (_, Some(false)) => ". Not ready yet.",
                (Some(true), Some(true)) => ". Healthy and ready.",
                (Some(true), None) => ". Healthy.",
                (None, Some(true)) => ". Ready.",
                (None, None) => ".",
            };
            vec![Word::text("Running for "), age(started), Word::text(" on "), host, Word::text(check)]
        }
        (_, None, None) => {
            vec![
                Word::text("Launched "),
                Word::past(&task.created_at, now_ms),
                Word::text(" on "),
                host,
                Word::text("."),
            ]
        }
        (_, started, Some(finished)) => {
            let time = started.and_then(moment).zip(moment(finished));
            let ran = match time {
                Some((from, to)) => format!("Ran for {} on ", took(to.saturating_sub(from))),
                None => "Never started on ".into(),
            };
            vec![
                Word::text(ran),
                host,
                Word::text(", stopped "),
                Word::past(finished, now_ms),
                Word::text("."),
            ]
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
        _ if failing => ("the health check is failing", "run the check manually with proffer exec"),
        Some(found) => found,
        None => (state.word.as_str(), ""),
    };
    // The manual goes on with details, and quotes names with backticks.
    let first = what.split(". ").next().unwrap_or_default();
    let bare = |text: &str| statement(&without_links(text).replace('`', ""));
    let what = match task.reason.and_then(Reason::from_name) {
        Some(reason @ (Reason::ExitCode | Reason::Signal)) if !failing => statement(&format!(
            "the task failed with {}",
            outcome(reason.name(), task.exit_code, task.signal)
        )),
        _ => bare(first),
    };
    Some((what, statement(&task.message), bare(advice)))
}

/// `[text](target)` of the manual as `text`.
fn without_links(mut markdown: &str) -> String {
    let mut plain = String::new();
    while let Some((before, rest)) = markdown.split_once('[')
        && let Some((text, rest)) = rest.split_once("](")
        && let Some((_, rest)) = rest.split_once(')')
    {
        plain.extend([before, text]);
        markdown = rest;
    }
    plain + markdown
}

/// A link to the first TCP port of a running task. It needs the agent's address: a host name may not resolve for the reader.
fn first_port(task: &Task) -> Option<Word> {
    task.agent_address.as_ref().filter(|_| task.state == TaskState::Running)?;
    let port = match task.published_ports.as_slice() {
        [] => task.ports.first()?[0],
        published => published.iter().find(|port| port.protocol == "tcp")?.host_port.into(),
    };
    let url = format!("http://{}:{port}/", task.host());
    Some(Word::link(url.clone(), url))
}

fn facts(task: &Task, role: &Role) -> Vec<Fact> {
    let some = |text: Option<String>| text.unwrap_or_default();
    let words: Vec<String> = task.command.iter().map(|word| shell(word)).collect();
    let size = |size: u64| if size == 0 { String::new() } else { bytes(size) };
    let group =
        task.group.as_ref().map(|group| format!("{group} ({} tasks)", task.group_size.unwrap_or_default()));
    Fact::said(vec![
        Fact::id("Task", format!("{}/{}", task.framework_id, task.task_id)),
        Fact::id("Launch", task.launch_id.clone()),
        Fact::role("Role", role),
        Fact::id("Ports", task.endpoints().join(", ").replace("->", "\u{a0}→\u{a0}")),
        Fact::id("DNS name", task.dns().unwrap_or_default().to_owned()),
        Fact::id("Endpoints", task.named_endpoints().join("; ")),
        Fact { class: "id", ..Fact::new("Open", first_port(task).unwrap_or_default()) },
        Fact::id("Command", words.join(" ")),
        Fact::id("Image", some(task.image.clone())),
        Fact::id("Digest", some(task.image_digest.clone())),
        Fact::text("Downloads", some(task.waiver())),
        Fact::id("Executor", some(task.executor_id.clone())),
        Fact::id("Group", some(group)),
        Fact::text("User", some(task.user.clone())),
        Fact::text("Isolation", some(task.isolation.clone())),
        Fact::text("CPUs", cpus(task.row.resources.cpus_milli())),
        Fact::text("Memory", size(task.row.resources.memory_bytes())),
        Fact::text("Devices", task.devices.join(", ")),
        Fact::text(
            "Revocable",
            some(task.row.resources.has_revocable().then(|| "Yes: it can be evicted".to_owned())),
        ),
        Fact::text("Peak memory", some(task.memory_peak_bytes.map(bytes))),
        Fact::text("Disk", size(task.disk_bytes)),
        Fact::text("Exit code", some(task.exit_code.map(|code| code.to_string()))),
        Fact::text("Signal", some(task.signal.map(|signal| signal.to_string()))),
        Fact::text("Output dropped", some(task.output_dropped_bytes.filter(|lost| *lost > 0).map(bytes))),
    ])
}

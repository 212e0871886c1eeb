//! The cluster at a glance.

use std::collections::BTreeMap;
use std::fmt::Write;

use proffer_records::{Explanation, Status};

use super::{table, text};

/// For people; lists are broken so that they fit into `width` columns.
pub(crate) fn status(status: &Status, width: Option<usize>) -> String {
    let counts = |counts: &BTreeMap<String, u64>| {
        let list =
            counts.iter().filter(|(_, n)| **n > 0).map(|(name, n)| format!("{n} {}", text::clean(name)));
        listed(&list.collect::<Vec<_>>(), width)
    };
    let masters: Vec<String> = status
        .masters
        .iter()
        .map(|master| format!("{} {} {}", master.id, text::clean(&master.addr), text::clean(&master.role)))
        .collect();
    let (reachable, unreachable) = (status.agents.reachable, status.agents.unreachable);
    let mut out = String::new();
    let mut line = |label: &str, value: String| {
        writeln!(out, "{label:LABEL_WIDTH$}{value}").expect("a String takes it");
    };
    line("cluster", status.cluster_id.clone());
    line(
        "leader",
        format!("{} (master {}, term {})", text::clean(&status.leader), status.leader_id, status.term),
    );
    line("masters", listed(&masters, width));
    line("agents", format!("{reachable} reachable, {unreachable} unreachable"));
    line("frameworks", counts(&status.frameworks));
    line("tasks", counts(&status.tasks));
    if let Some(state) = &status.network_encryption {
        line("traffic", wrapped(words(&super::setting::traffic(state)), "", width));
    }
    status
        .warnings
        .iter()
        .for_each(|warning| line("warning", wrapped(words(&text::clean(warning)), "", width)));
    let summary = &status.summary;
    let pool = [
        ("total", &summary.total),
        ("used", &summary.used),
        ("offered", &summary.offered),
        ("free", &summary.free),
    ];
    let rows = pool.iter().map(|(label, resources)| {
        let disk = resources.scalar(proffer_types::resources::ScalarKind::Disk);
        let mem = text::size(resources.memory_bytes());
        vec![(*label).into(), text::cpus(resources).into(), mem.into(), text::size(disk).into()]
    });
    out.push('\n');
    out + &table(&["RESOURCES", "CPUS", "MEM", "DISK"], &[], rows.collect(), width, false)
}

/// For people: the answer, its causes and what would help.
pub(crate) fn explanation(explanation: &Explanation) -> String {
    let mut out = format!("{}\n", text::clean(&explanation.summary));
    for cause in &explanation.causes {
        let since = cause.since.as_ref().map(|since| format!(" (since {})", text::clean(since)));
        let text = text::clean(&cause.text);
        out.push_str(&format!("\n  {}{}\n", text::clean(&cause.title), since.unwrap_or_default()));
        if !text.is_empty() {
            out.push_str(&format!("    {text}\n"));
        }
    }
    if let Some(advice) = &explanation.advice {
        out.push_str(&format!("\nTo change that: {}\n", text::clean(advice)));
    }
    out
}

/// Columns that the labels take.
const LABEL_WIDTH: usize = 12;

/// The items with commas between them, in lines that fit.
fn listed(items: &[String], width: Option<usize>) -> String {
    wrapped(items.iter().map(String::as_str), ",", width)
}

/// A command in backticks is one word, so that it can be copied.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let mut is_command = false;
    text.split(move |letter| {
        is_command ^= letter == '`';
        letter == ' ' && !is_command
    })
}

fn wrapped<'a>(items: impl Iterator<Item = &'a str>, separator: &str, width: Option<usize>) -> String {
    let room = width.map_or(usize::MAX, |width| width.saturating_sub(LABEL_WIDTH));
    let (mut text, mut used) = (String::new(), 0);
    for (at, item) in items.enumerate() {
        let takes = item.chars().count() + separator.len();
        if at > 0 {
            let breaks = used + 1 + takes > room;
            text.push_str(separator);
            text.push_str(&if breaks { format!("\n{:LABEL_WIDTH$}", "") } else { " ".to_owned() });
            used = if breaks { 0 } else { used + 1 };
        }
        text.push_str(item);
        used += takes;
    }
    text::or_dash(text)
}

//! The list of volumes and reservations, and the page of one volume.

use askama::Template;
use proffer_records::Volume;
use proffer_types::volume::VolumeState;

use crate::columns::{Column, columns};
use crate::data::{Frame, Group, VolumeFilter, Volumes};
use crate::format::{bytes, count, things};
use crate::frame::{Place, Top};
use crate::gauge::Gauge;
use crate::look::{self, Palette, State, statement};
use crate::page::Page;
use crate::storage::{self, ReservationRow, VolumeRow};
use crate::tasks::Pager;
use crate::url;
use crate::words::{Fact, Word, shell};

#[derive(Template)]
#[template(path = "volumes.html")]
struct List<'a> {
    top: Top<'a>,
    title: String,
    sub: String,
    filter: &'a VolumeFilter,
    is_filtered: bool,
    /// Title, link, number of rows, and whether it is shown.
    groups: Vec<(&'static str, String, String, bool)>,
    /// What the shown group is.
    note: &'static str,
    columns: Vec<Column>,
    rows: Vec<VolumeRow>,
    pager: Pager,
    reservations: Vec<ReservationRow>,
    reservations_found: u64,
}

fn describe(group: Group) -> (&'static str, &'static str) {
    match group {
        Group::All => ("All", ""),
        Group::Idle => ("Idle", "No task uses these, but other roles cannot have their resources."),
        Group::Orphans => (
            "Orphans",
            "The frameworks that created these are completed. They are kept until you remove them.",
        ),
        Group::Unclaimed => (
            "Unclaimed",
            "Agents have this data, but the masters have no record of it. Open a volume to adopt it.",
        ),
        Group::Problems => {
            ("Problems", "The data of these volumes is missing or lost, or their agent reports an error.")
        }
    }
}

/// `/ui/volumes`.
pub fn volumes(frame: &Frame, data: &Volumes) -> Page {
    let VolumeFilter { q, role, agent, group: shown } = &data.filter;
    let group = |(group, rows): (Group, u64)| {
        let href =
            url::query("/ui/volumes", &[("q", q), ("role", role), ("agent", agent), ("group", group.key())]);
        (describe(group).0, href, count(rows), group == *shown)
    };
    let headers = [
        ("State", "w-st", "state"),
        ("Volume", "", "name"),
        ("Used", "p2 w-u", "-size"),
        ("Agent", "p3 w-m", "agent"),
        ("Mounted by", "p4 w-m", ""),
        ("Owner", "p3 w-l", ""),
    ];
    let (number, size) = data.total;
    let held = if number == 0 { String::new() } else { format!("They hold {} of disk space. ", bytes(size)) };
    Page::of(&List {
        top: Top::new(frame, Place::Volumes, "Volumes"),
        title: if number == 0 { "No volumes yet".into() } else { things(number, "volume") },
        sub: held + "A persistent volume stays on its agent until it is destroyed.",
        filter: &data.filter,
        is_filtered: *shown != Group::All || [q, role, agent].iter().any(|text| !text.is_empty()),
        groups: Group::ALL.into_iter().zip(data.groups).map(group).collect(),
        note: describe(*shown).1,
        columns: columns(&frame.sort, "name", headers),
        rows: data.volumes.iter().map(|volume| VolumeRow::new(volume, frame)).collect(),
        pager: Pager::new(&data.page, data.volumes.len()),
        reservations: data
            .reservations
            .iter()
            .map(|(one, may)| ReservationRow::new(one, *may, frame))
            .collect(),
        reservations_found: data.reservations_found,
    })
}

#[derive(Template)]
#[template(path = "volume.html")]
struct One<'a> {
    top: Top<'a>,
    volume: &'a Volume,
    /// The address that its forms begin with.
    here: String,
    state: State,
    sub: Vec<Word>,
    /// What else needs attention besides its state, in sentences.
    trouble: Vec<String>,
    size: String,
    gauges: Vec<Gauge>,
    users: Vec<Word>,
    /// The definitions that refer to it, with or without a task.
    used_by: &'a [String],
    facts: Vec<Fact>,
    command: String,
}

/// `/ui/volumes/ROLE/NAME`.
pub fn volume(frame: &Frame, volume: &Volume, used_by: &[String]) -> Page {
    let size = bytes(volume.size_bytes);
    let kind = if volume.shared { "Shared" } else { "Exclusive" };
    let sub = [Word::text(format!("{kind}, {size} on ")), storage::agent(volume, frame), Word::text(".")];
    let is_away = !volume.agent_connected && volume.state != VolumeState::Lost;
    let trouble = [
        Some(volume.message.clone()).filter(|message| !message.is_empty()),
        is_away.then(|| "its agent is not connected, so this is its last known state".into()),
        volume.orphan.then(|| {
            "the framework that created it is completed, and it is kept until you destroy it".into()
        }),
    ];
    let gauge = |used: u64| Gauge {
        title: "Disk",
        used: bytes(used),
        total: size.clone(),
        meter: storage::meter(volume, format!("{} of {size}", bytes(used))),
    };
    let limit = match volume.size_enforced {
        Some(true) => "Enforced: writes beyond the size fail",
        Some(false) => "Not enforced on this file system",
        None => "",
    };
    let created = if volume.state == VolumeState::Unclaimed {
        Word::default()
    } else {
        Word::past(&volume.created_at, frame.now_ms)
    };
    let facts = vec![
        Fact::role("Role", &Palette::new(frame).role(&volume.role)),
        Fact::new("Owner", storage::volume_owner(volume).pop().unwrap_or_default()),
        Fact::new("Agent", storage::agent(volume, frame)),
        Fact::text("Disk", volume.disk.as_deref().unwrap_or("The work directory’s")),
        Fact::text("Size limit", limit),
        Fact::text("Labels", storage::labels(&volume.labels)),
        Fact::new("Created", created),
        Fact::new(
            "Backups",
            Word::link("Show the last good one", url::query("/ui/backups", &[("q", &volume.name)])),
        ),
    ];
    Page::of(&One {
        top: Top::new(frame, Place::Volumes, volume.name.clone()),
        volume,
        used_by,
        here: url::volume(&volume.name, ""),
        state: look::volume(volume),
        sub: sub.into(),
        trouble: trouble.iter().flatten().map(|text| statement(text)).collect(),
        gauges: volume.used_bytes.map(gauge).into_iter().collect(),
        size,
        users: storage::users(volume).collect(),
        facts: Fact::said(facts),
        command: format!("proffer volume backup {} backup.tar", shell(&volume.name)),
    })
}

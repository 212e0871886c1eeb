//! The tables and warnings about volumes and reservations that several pages have.

use std::collections::BTreeMap;

use proffer_records::{Reservation, Volume};
use proffer_types::volume::VolumeState;

use crate::data::Frame;
use crate::format::{NONE, amounts, bytes, count};
use crate::look::{self, State};
use crate::meter::Meter;
use crate::url;
use crate::words::Word;

/// Rows of a table on the page of an agent or a framework.
pub(crate) const ROWS_MAX: usize = 50;

/// A volume in a table.
pub(crate) struct VolumeRow {
    pub(crate) state: State,
    pub(crate) name: Word,
    /// What else is notable, such as `shared`.
    pub(crate) notes: String,
    pub(crate) meter: Meter,
    pub(crate) size: String,
    pub(crate) agent: Word,
    pub(crate) users: Vec<Word>,
    pub(crate) owner: Vec<Word>,
}

impl VolumeRow {
    pub(crate) fn new(volume: &Volume, frame: &Frame) -> Self {
        let size = match volume.used_bytes {
            Some(used) => format!("{} of {}", bytes(used), bytes(volume.size_bytes)),
            None => bytes(volume.size_bytes),
        };
        let is_away = !volume.agent_connected && volume.state != VolumeState::Lost;
        let notes = [
            (is_away, "agent disconnected"),
            (is_over(volume), "exceeds its size"),
            (volume.shared, "shared"),
            (!volume.message.is_empty(), &volume.message),
        ];
        let notes: Vec<&str> = notes.iter().filter(|(holds, _)| *holds).map(|(_, note)| *note).collect();
        let mut users: Vec<Word> = users(volume).take(1).collect();
        users.extend(
            (volume.users.len() > 1)
                .then(|| Word::text(format!(" +{}", count(volume.users.len() as u64 - 1)))),
        );
        if users.is_empty() {
            users.push(Word::text(if volume.in_use { "a hidden task" } else { NONE }));
        }
        Self {
            state: look::volume(volume),
            name: Word::link(volume.name.clone(), url::volume(&volume.name, &volume.agent_id)),
            notes: notes.join(", "),
            meter: meter(volume, size.clone()),
            size,
            agent: agent(volume, frame),
            users,
            owner: volume_owner(volume),
        }
    }

    /// The first [`ROWS_MAX`].
    pub(crate) fn first(volumes: &[Volume], frame: &Frame) -> Vec<Self> {
        volumes.iter().take(ROWS_MAX).map(|volume| Self::new(volume, frame)).collect()
    }
}

fn is_over(volume: &Volume) -> bool {
    volume.used_bytes.is_some_and(|used| used > volume.size_bytes)
}

/// How full a volume is. It has a warning colour from 90 %.
pub(crate) fn meter(volume: &Volume, label: String) -> Meter {
    let (used, size) = (volume.used_bytes.unwrap_or(0).min(volume.size_bytes), volume.size_bytes);
    let class = if used >= size - size / 10 { "fw" } else { "u" };
    Meter::new(label, size, &[(class, used)])
}

/// A removed agent has no page.
pub(crate) fn agent(volume: &Volume, frame: &Frame) -> Word {
    let link = Word::agent(&volume.hostname, &volume.agent_id, frame);
    if volume.state == VolumeState::Lost { Word::text(link.text) } else { link }
}

pub(crate) fn users(volume: &Volume) -> impl Iterator<Item = Word> {
    volume.users.iter().map(|user| {
        Word::link(crate::names::or_id(&user.task_id), url::task(&user.framework_id, &user.task_id))
    })
}

pub(crate) fn volume_owner(volume: &Volume) -> Vec<Word> {
    if volume.state == VolumeState::Unclaimed {
        return vec![Word::text(NONE)];
    }
    owner(volume.framework_id.as_deref(), volume.framework_name.as_deref(), volume.orphan)
}

fn owner(id: Option<&str>, name: Option<&str>, orphan: bool) -> Vec<Word> {
    // Without a name, the framework is no longer retained or is hidden from the reader.
    let who = match (id, name) {
        (Some(id), Some(name)) => Word::link(name, url::framework(id)),
        (id, _) => Word::text(id.unwrap_or("operator")),
    };
    // The mark comes first, because narrow columns cut the end off.
    orphan.then(|| Word::text("orphan of ")).into_iter().chain([who]).collect()
}

/// A reservation in a table.
pub(crate) struct ReservationRow {
    pub(crate) state: State,
    pub(crate) role: String,
    pub(crate) labels: String,
    pub(crate) reserved: String,
    pub(crate) used: String,
    pub(crate) agent: Word,
    pub(crate) owner: Vec<Word>,
    /// What identifies it in the form that unreserves it; empty if there is no such form.
    pub(crate) key: String,
}

impl ReservationRow {
    pub(crate) fn new(reservation: &Reservation, may_remove: bool, frame: &Frame) -> Self {
        let Reservation { agent_id, role, labels, framework_id, framework_name, .. } = reservation;
        let on_disk = reservation.disk.as_ref().map(|disk| format!(" on {disk}")).unwrap_or_default();
        let mut key = vec![("agent".to_owned(), agent_id.as_str()), ("role".to_owned(), role)];
        key.extend(labels.iter().map(|(name, value)| (format!("label.{name}"), value.as_str())));
        let key = key.iter().map(|(name, value)| format!("{}={}", url::segment(name), url::segment(value)));
        let is_removable = may_remove && reservation.dynamic && reservation.idle;
        Self {
            state: look::reservation(reservation.idle),
            role: role.clone(),
            labels: self::labels(labels),
            reserved: amounts(&reservation.resources) + &on_disk,
            used: if reservation.idle { NONE.into() } else { amounts(&reservation.used_resources) },
            agent: Word::agent(&reservation.hostname, agent_id, frame),
            owner: match reservation.dynamic {
                true => owner(framework_id.as_deref(), framework_name.as_deref(), reservation.orphan),
                false => vec![Word::text("agent settings")],
            },
            key: if is_removable { key.collect::<Vec<_>>().join("&") } else { String::new() },
        }
    }
}

pub(crate) fn labels(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
}

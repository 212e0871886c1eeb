//! The tables of volumes and reservations.

use std::collections::BTreeMap;

use comfy_table::Color;
use proffer_records::{Reservation, Volume};
use proffer_types::Resources;
use proffer_types::volume::VolumeState;

use super::{Cell, Record, text};

impl Record for Volume {
    const PLURAL: &'static str = "volumes";
    const COLUMNS: &'static [&'static str] =
        &["VOLUME", "STATE", "SIZE", "USED", "ENFORCED", "AGENT", "OWNER", "TASKS"];
    const OPTIONAL: &'static [&'static str] = &["ENFORCED", "OWNER", "TASKS", "AGENT"];

    fn id(&self) -> String {
        self.name.clone()
    }

    fn row(&self, _now_ms: u64) -> Vec<Cell> {
        let colour = match VolumeState::from_name(&self.state) {
            Some(VolumeState::Ready) if self.agent_connected => Color::Green,
            Some(VolumeState::Missing | VolumeState::Lost) => Color::Red,
            _ => Color::Yellow,
        };
        let tasks = match &self.users[..] {
            [] if self.in_use => "(hidden)".to_owned(),
            [] => "-".to_owned(),
            [one] => text::clean(&one.task_id),
            [first, rest @ ..] => format!("{} +{}", text::clean(&first.task_id), rest.len()),
        };
        vec![
            Cell::new(text::clean(&self.name)),
            Cell::new(text::clean(&self.state)).fg(colour),
            Cell::new(text::size(self.size_bytes)),
            Cell::new(self.used_bytes.map_or_else(|| "-".into(), text::size)),
            Cell::new(self.size_enforced.map_or("-", |enforced| if enforced { "yes" } else { "no" })),
            Cell::new(&self.agent_id),
            Cell::new(text::clean(&self.owner())),
            Cell::new(tasks),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let limit = match self.size_enforced {
            Some(true) => " (enforced)",
            Some(false) => " (not enforced: its file system has no project quotas)",
            None => "",
        };
        let users: Vec<String> =
            self.users.iter().map(|user| format!("{}/{}", user.framework_id, user.task_id)).collect();
        let lines = [
            ("volume", self.name.clone()),
            ("state", self.status()),
            ("problem", self.message.clone()),
            ("advice", self.advice().unwrap_or_default()),
            ("size", format!("{}{limit}", text::size(self.size_bytes))),
            ("used", self.used_bytes.map(text::size).unwrap_or_default()),
            ("access", if self.shared { "shared" } else { "exclusive" }.to_owned()),
            ("agent", self.place()),
            ("disk", self.disk.clone().unwrap_or_default()),
            ("owner", self.owner()),
            ("tasks", users.join(", ")),
            ("labels", labels(&self.labels)),
            ("created", self.created_at.clone()),
        ];
        lines
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(label, value)| (label, text::clean(&value)))
            .collect()
    }
}

impl Record for Reservation {
    const PLURAL: &'static str = "reservations";
    const COLUMNS: &'static [&'static str] = &["AGENT", "ROLE", "RESERVED", "USED", "OWNER"];
    const OPTIONAL: &'static [&'static str] = &["OWNER"];
    const EXTRA: &'static str = "LABELS";

    fn extra(&self) -> String {
        text::clean(&labels(&self.labels))
    }

    fn id(&self) -> String {
        format!("{} {}", self.agent_id, self.role)
    }

    fn row(&self, _now_ms: u64) -> Vec<Cell> {
        // In the syntax that `reservation remove` takes.
        let amounts = |resources: &Resources| text::clean(&resources.to_string());
        let disk = self.disk.as_ref().map(|disk| format!(" on {}", text::clean(disk))).unwrap_or_default();
        vec![
            Cell::new(&self.agent_id),
            Cell::new(text::clean(&self.role)),
            Cell::new(amounts(&self.resources) + &disk),
            if self.idle {
                Cell::new("idle").fg(Color::Yellow)
            } else {
                Cell::new(amounts(&self.used_resources))
            },
            Cell::new(text::clean(&self.owner())),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

fn labels(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

//! The tables of lists and objects.

use comfy_table::Color;
use proffer_records::{Agent, Executor, Framework, Image, Master, Offer, Task};
use proffer_types::TaskState;
use proffer_types::resources::{ScalarKind, milli};
use proffer_types::states::{FrameworkPhase, MaintenanceState, MasterRole, Reachability};
use serde_json::Value;

use super::{Cell, Record, text};

fn state_cell(state: TaskState) -> Cell {
    let cell = Cell::new(state.name());
    match state {
        TaskState::Running | TaskState::Finished => cell.fg(Color::Green),
        TaskState::Staging | TaskState::Starting | TaskState::Killing => cell.fg(Color::Yellow),
        TaskState::Killed | TaskState::Dropped => cell.fg(Color::DarkGrey),
        TaskState::Unreachable | TaskState::Failed | TaskState::Error | TaskState::GoneByOperator => {
            cell.fg(Color::Red)
        }
    }
}

impl Record for Task {
    const PLURAL: &'static str = "tasks";
    const COLUMNS: &'static [&'static str] = &["TASK", "STATE", "WHY", "AGENT", "ROLE", "CPUS", "MEM", "AGE"];
    const OPTIONAL: &'static [&'static str] = &["ROLE", "AGENT", "MEM", "CPUS", "AGE", "WHY"];
    const EXTRA: &'static str = "PORTS";

    fn extra(&self) -> String {
        // Once it has stopped, its ports may belong to another task.
        if self.row.status.state.is_terminal() {
            String::new()
        } else {
            text::clean(&self.endpoints().join(","))
        }
    }

    fn id(&self) -> String {
        format!("{}/{}", self.framework_id, self.task_id)
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        vec![
            Cell::new(text::clean(&self.id())),
            state_cell(self.row.status.state),
            Cell::new(text::or_dash(self.why())),
            Cell::new(&self.agent_id),
            Cell::new(text::clean(&self.role)),
            Cell::new(text::cpus(&self.row.resources)),
            Cell::new(text::size(self.memory_bytes)),
            Cell::new(text::age(self.row.created_ms, now_ms)),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let optional = |value: &Option<String>| text::or_dash(value.clone().unwrap_or_default());
        let mut lines = vec![
            ("task", text::clean(&self.id())),
            ("name", text::clean(&self.name)),
            ("state", self.state.to_owned()),
            ("reason", text::or_dash(self.reason.unwrap_or_default())),
            ("source", self.source.to_owned()),
            ("message", text::or_dash(text::clean(&self.message))),
        ];
        lines.extend(self.exit_code.map(|code| ("exit code", code.to_string())));
        lines.extend(self.signal.map(|signal| ("signal", signal.to_string())));
        lines.extend(self.image.as_ref().map(|image| ("image", text::clean(image))));
        lines.extend(self.image_digest.clone().map(|digest| ("digest", digest)));
        lines.extend(self.waiver().map(|waiver| ("downloads", waiver)));
        lines.extend([
            ("command", text::clean(&self.command.join(" "))),
            ("user", self.user.as_ref().map_or_else(|| "the image's".to_owned(), |user| text::clean(user))),
            ("role", text::clean(&self.role)),
            ("resources", text::amounts(&self.row.resources)),
        ]);
        lines.extend((!self.ports.is_empty()).then(|| ("ports", text::clean(&self.endpoints().join(", ")))));
        lines.extend(self.dns().map(|name| ("DNS name", text::clean(name))));
        lines.extend(self.named_endpoints().iter().map(|line| ("endpoint", text::clean(line))));
        lines.extend(self.memory_peak_bytes.map(|peak| ("memory peak", text::size(peak))));
        let yes = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
        lines.extend(self.healthy.map(|healthy| ("healthy", yes(healthy))));
        lines.extend(self.ready.map(|ready| ("ready", yes(ready))));
        for check in self.checks.iter().filter(|check| !check.passing) {
            let cause = check.last_failure.as_deref().unwrap_or_default();
            lines.push(("failing check", format!("{} {}: {}", check.kind, check.index, text::clean(cause))));
        }
        let dropped = self.output_dropped_bytes.filter(|bytes| *bytes > 0);
        lines.extend(dropped.map(|bytes| ("output dropped", text::size(bytes))));
        let group = self.group.as_ref().zip(self.group_size);
        lines.extend(group.map(|(first, size)| ("group", format!("{size} tasks, the first is {first}"))));
        lines.extend(self.executor_id.as_ref().map(|id| ("executor", text::clean(id))));
        lines.extend(
            self.terminal.then(|| ("terminal", "yes (attach with `proffer task attach`)".to_owned())),
        );
        lines.extend((!self.devices.is_empty()).then(|| ("devices", text::clean(&self.devices.join(", ")))));
        lines.extend([
            ("isolation", text::clean(&optional(&self.isolation))),
            ("agent", format!("{} ({})", self.agent_id, text::clean(&self.hostname))),
            ("launch", self.launch_id.clone()),
            ("created", self.created_at.clone()),
            ("started", optional(&self.started_at)),
            ("finished", optional(&self.finished_at)),
        ]);
        lines
    }
}

impl Record for Executor {
    const PLURAL: &'static str = "executors";
    const COLUMNS: &'static [&'static str] =
        &["EXECUTOR", "LAUNCH", "STATE", "AGENT", "TASKS", "CPUS", "MEM", "AGE"];
    const OPTIONAL: &'static [&'static str] = &["AGE", "MEM", "CPUS", "AGENT", "TASKS", "LAUNCH"];

    fn id(&self) -> String {
        self.launch_id.clone()
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        vec![
            Cell::new(text::clean(&format!("{}/{}", self.framework_id, self.executor_id))),
            Cell::new(&self.launch_id),
            state_cell(self.row.status.state),
            Cell::new(&self.agent_id),
            Cell::new(self.live_tasks),
            Cell::new(text::cpus(&self.row.resources)),
            Cell::new(text::size(self.memory_bytes)),
            Cell::new(text::age(self.row.created_ms, now_ms)),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let optional = |value: &Option<String>| text::or_dash(value.clone().unwrap_or_default());
        let mut lines = vec![
            ("executor", text::clean(&format!("{}/{}", self.framework_id, self.executor_id))),
            ("launch", self.launch_id.clone()),
            ("state", self.state.to_owned()),
            ("reason", text::or_dash(self.reason.unwrap_or_default())),
            ("message", text::or_dash(text::clean(&self.message))),
        ];
        lines.extend(self.exit_code.map(|code| ("exit code", code.to_string())));
        lines.extend(self.signal.map(|signal| ("signal", signal.to_string())));
        lines.extend([
            ("live tasks", self.live_tasks.to_string()),
            ("command", text::clean(&self.command.join(" "))),
            ("user", text::clean(&self.user)),
            ("role", text::clean(&self.role)),
            ("resources", text::amounts(&self.row.resources)),
            ("isolation", text::clean(&optional(&self.isolation))),
            ("agent", format!("{} ({})", self.agent_id, text::clean(&self.hostname))),
            ("created", self.created_at.clone()),
            ("started", optional(&self.started_at)),
            ("finished", optional(&self.finished_at)),
        ]);
        lines
    }
}

impl Record for Agent {
    const PLURAL: &'static str = "agents";
    const COLUMNS: &'static [&'static str] =
        &["AGENT", "HOST", "STATE", "CONNECTED", "TASKS", "CPUS", "MEM", "ISOLATION", "AGE", "ADDRESS"];
    const OPTIONAL: &'static [&'static str] =
        &["ISOLATION", "AGE", "CONNECTED", "ADDRESS", "TASKS", "MEM", "CPUS"];

    fn extras(&self) -> Vec<(&'static str, String)> {
        let gpus = match [&self.row.used, &self.row.total].map(|it| it.scalar(ScalarKind::Gpus)) {
            [0, 0] => String::new(),
            amounts => amounts.map(milli).join("/"),
        };
        let roles = Vec::from_iter(self.reserved.keys().map(String::as_str));
        vec![("RESERVED FOR", text::clean(&roles.join(","))), ("GPUS", gpus)]
    }

    fn id(&self) -> String {
        self.agent_id.clone()
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        let of = |used: String, total: String| format!("{used}/{total}");
        let state = match Reachability::from_name(&self.state) {
            Some(Reachability::Reachable) if self.service == MaintenanceState::Active => {
                Cell::new(&self.state).fg(Color::Green)
            }
            Some(Reachability::Reachable) => Cell::new(text::clean(&self.service)).fg(Color::Yellow),
            _ => Cell::new(text::clean(&self.state)).fg(Color::Red),
        };
        vec![
            Cell::new(&self.agent_id),
            Cell::new(text::clean(&self.hostname)),
            state,
            Cell::new(if self.connected { "yes" } else { "no" }),
            Cell::new(self.live_tasks),
            Cell::new(of(text::cpus(&self.row.used), text::cpus(&self.row.total))),
            Cell::new(of(
                text::size(self.row.used.memory_bytes()),
                text::size(self.row.total.memory_bytes()),
            )),
            Cell::new(text::clean(&self.isolation)),
            Cell::new(text::age(self.row.registered_ms, now_ms)),
            Cell::new(self.address.as_deref().unwrap_or("-")),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let attribute =
            |(name, value): (&String, &Value)| format!("{name}={}", value.to_string().trim_matches('"'));
        let mut lines = vec![
            ("agent", self.agent_id.clone()),
            ("host", text::clean(&self.hostname)),
            ("address", text::or_dash(self.address.clone().unwrap_or_default())),
            ("state", text::clean(&self.state)),
            ("connected", if self.connected { "yes" } else { "no" }.into()),
            ("service", text::clean(&self.service)),
        ];
        if let Some(drain) = &self.drain {
            lines.push(("drain deadline", drain.deadline.clone()));
            lines.extend(drain.returns_at.as_ref().map(|at| ("active from", at.clone())));
            let removed = || ("then", "removed once it is disconnected".to_owned());
            lines.extend(drain.remove.then(removed));
        }
        let window = |window: &proffer_records::Window| {
            ("window", format!("{} to {}", window.begins_at, window.ends_at))
        };
        lines.extend(self.windows.iter().map(window));
        lines
            .extend([("live tasks", self.live_tasks.to_string()), ("total", text::amounts(&self.row.total))]);
        for (role, part) in self.row.total.reservations() {
            lines.push(("reserved", text::clean(&format!("for {role}: {}", text::amounts(&part)))));
        }
        lines
            .extend([("used", text::amounts(&self.row.used)), ("offered", text::amounts(&self.row.offered))]);
        if self.revocable.is_some() {
            let amounts = |of: &proffer_types::Resources| {
                format!("cpus {}, mem {}", text::cpus(of), text::size(of.memory_bytes()))
            };
            lines.extend([
                ("revocable", amounts(&self.row.revocable)),
                ("revocable used", amounts(&self.row.revocable_used)),
            ]);
        }
        lines.extend([
            ("attributes", {
                let list: Vec<String> = self.attributes.iter().map(attribute).collect();
                text::or_dash(text::clean(&list.join(" ")))
            }),
            ("features", text::or_dash(text::clean(&self.features.join(" ")))),
            ("isolation", text::clean(&self.isolation)),
            ("version", text::clean(&self.version)),
            ("registered", self.registered_at.clone()),
        ]);
        lines
    }
}

impl Record for Framework {
    const PLURAL: &'static str = "frameworks";
    const COLUMNS: &'static [&'static str] =
        &["FRAMEWORK", "NAME", "STATE", "ROLES", "TASKS", "CPUS", "MEM", "AGE"];
    const OPTIONAL: &'static [&'static str] = &["ROLES", "MEM", "CPUS", "AGE", "TASKS"];

    fn id(&self) -> String {
        self.framework_id.clone()
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        let state = Cell::new(text::clean(&self.state));
        vec![
            Cell::new(&self.framework_id),
            Cell::new(text::or_dash(text::clean(&self.name))),
            match FrameworkPhase::from_name(&self.state) {
                Some(FrameworkPhase::Connected) => state.fg(Color::Green),
                Some(FrameworkPhase::Disconnected) => state.fg(Color::Yellow),
                _ => state,
            },
            Cell::new(text::clean(&self.roles.join(","))),
            Cell::new(self.live_tasks),
            Cell::new(text::cpus(&self.row.used)),
            Cell::new(text::size(self.row.used.memory_bytes())),
            Cell::new(text::age(self.row.registered_ms, now_ms)),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![
            ("framework", self.framework_id.clone()),
            ("name", text::or_dash(text::clean(&self.name))),
            ("state", text::clean(&self.state)),
        ];
        lines.extend(self.completion_reason.as_ref().map(|why| ("completed by", text::clean(why))));
        lines.extend(
            self.remaining_ms.map(|ms| ("torn down in", format!("{}s unless it reconnects", ms / 1_000))),
        );
        lines.extend(self.demand.iter().map(|wanted| ("waits for", text::clean(&wanted.summary))));
        let labels: Vec<String> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        lines.extend([
            ("roles", text::clean(&self.roles.join(" "))),
            ("user", text::clean(&self.user)),
            ("host", text::or_dash(text::clean(&self.hostname))),
            ("principal", text::or_dash(text::clean(&self.principal))),
            ("failover timeout", format!("{}s", self.failover_timeout_ms / 1_000)),
            ("ends with tasks", if self.ends_with_tasks { "yes" } else { "no" }.into()),
            ("live tasks", self.live_tasks.to_string()),
            ("used", text::amounts(&self.row.used)),
            ("offered", text::amounts(&self.row.offered)),
            ("labels", text::or_dash(text::clean(&labels.join(" ")))),
            ("registered", self.registered_at.clone()),
        ]);
        lines
    }
}

impl Record for Offer {
    const PLURAL: &'static str = "offers";
    const COLUMNS: &'static [&'static str] = &["OFFER", "FRAMEWORK", "AGENT", "ROLE", "RESOURCES", "AGE"];
    const OPTIONAL: &'static [&'static str] = &["ROLE", "AGE", "AGENT"];

    fn id(&self) -> String {
        self.offer_id.clone()
    }

    fn row(&self, _now_ms: u64) -> Vec<Cell> {
        vec![
            Cell::new(text::clean(&self.offer_id)),
            Cell::new(&self.framework_id),
            Cell::new(&self.agent_id),
            Cell::new(text::clean(&self.role)),
            Cell::new(text::amounts(&self.row.resources)),
            Cell::new(text::age(0, self.age_ms)),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

impl Record for Image {
    const PLURAL: &'static str = "images";
    const COLUMNS: &'static [&'static str] = &["AGENT", "IMAGE", "DIGEST", "SIZE", "TASKS", "USED"];
    const OPTIONAL: &'static [&'static str] = &["DIGEST", "USED"];

    fn id(&self) -> String {
        self.digest.clone()
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        vec![
            Cell::new(&self.agent_id),
            Cell::new(text::clean(self.names.first().map_or("", String::as_str))),
            Cell::new(text::clean(&self.digest.chars().take(19).collect::<String>())),
            Cell::new(text::size(self.size)),
            Cell::new(self.tasks),
            Cell::new(text::age(self.used_ms, now_ms)),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

impl Record for Master {
    const PLURAL: &'static str = "masters";
    const COLUMNS: &'static [&'static str] = &["MASTER", "ADDRESS", "ROLE", "STANDING", "INDEX"];
    const OPTIONAL: &'static [&'static str] = &["INDEX"];

    fn id(&self) -> String {
        self.id.to_string()
    }

    fn row(&self, _now_ms: u64) -> Vec<Cell> {
        let role = Cell::new(text::clean(&self.role));
        vec![
            Cell::new(self.id),
            Cell::new(text::clean(&self.addr)),
            match MasterRole::from_name(&self.role) {
                Some(MasterRole::Leader) => role.fg(Color::Green),
                Some(MasterRole::Unknown) => role.fg(Color::Red),
                _ => role,
            },
            Cell::new(text::clean(&self.standing)),
            Cell::new(self.index),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

//! One agent.

use std::collections::BTreeMap;

use askama::Template;
use proffer_records::{Agent, Loss, Task, Window, affected};
use proffer_types::limits::AGENT_EXPIRY_MS;
use proffer_types::resources::ScalarKind;
use proffer_types::states::{MaintenanceState, Reachability};

use crate::agents::attributes;
use crate::data::{AgentPage, Amount, Frame};
use crate::format::{NONE, bytes, count, cpus, date, ports, span, things, with_unit};
use crate::frame::{Place, Top};
use crate::gauge::{Gauge, gauges};
use crate::look::{self, Palette, Role, State};
use crate::meter::Meter;
use crate::page::Page;
use crate::rows::{OfferRow, TaskTable, named};
use crate::storage::{ReservationRow, VolumeRow};
use crate::url;
use crate::why::Why;
use crate::words::{Fact, Word};

#[derive(Template)]
#[template(path = "agent.html")]
struct View<'a> {
    top: Top<'a>,
    host: &'a str,
    state: State,
    sub: Vec<Word>,
    /// If it is out of contact: what may still run there, and after which time it is given up.
    lost: Option<(String, String)>,
    gauges: Vec<Gauge>,
    held: Vec<Held>,
    /// Whether it has GPUs.
    gpus: bool,
    table: TaskTable,
    /// All its tasks that have not ended; the table may have fewer.
    tasks: String,
    all: String,
    offers: Vec<OfferRow>,
    /// What becomes of an agent that is being drained, or was; and what is planned.
    service: Vec<String>,
    /// Whether it takes tasks, or has any that could leave.
    active: bool,
    drains: bool,
    /// The address that its forms begin with.
    here: String,
    why: Why,
    facts: Vec<Fact>,
    attributes: Vec<Fact>,
    /// Each exclusive device that is in use, with its task.
    devices: Vec<Fact>,
    features: String,
    reservations: Vec<ReservationRow>,
    volumes: Vec<VolumeRow>,
    volumes_total: usize,
    all_volumes: String,
    /// The warnings about volumes in the dialogs.
    when_drained: Vec<String>,
    when_gone: Vec<String>,
    connected: bool,
    live_tasks: u64,
}

fn devices(tasks: &[proffer_records::Task]) -> Vec<Fact> {
    let mut used: Vec<_> =
        tasks.iter().flat_map(|task| task.devices.iter().map(move |device| (device, task))).collect();
    used.sort_by_key(|(device, _)| *device);
    let user = |task: &proffer_records::Task| {
        Word::link(task.task_id.clone(), url::task(&task.framework_id, &task.task_id))
    };
    used.into_iter().map(|(device, task)| Fact::new(device.clone(), user(task))).collect()
}

/// What one role holds, or nobody.
struct Held {
    role: Option<Role>,
    /// Instead of a role.
    word: &'static str,
    tasks: String,
    cpus: (Meter, String),
    memory: (Meter, String),
    gpus: String,
}

/// `/ui/agents/ID`.
pub fn agent(frame: &Frame, data: &AgentPage) -> Page {
    let (agent, now) = (&data.agent, frame.now_ms);
    let reachable = agent.state == Reachability::Reachable;
    let mut sub = vec![Word::text("Registered "), Word::past(&agent.registered_at, now), Word::text(".")];
    if reachable {
        let takes = match MaintenanceState::from_name(&agent.service) {
            _ if !agent.connected => "Not connected to the leader. ",
            Some(MaintenanceState::Active) => "Accepting new tasks. ",
            _ => "Not accepting new tasks. ",
        };
        sub.insert(0, Word::text(takes));
    }
    let lost = match agent.live_tasks {
        0 => "The agent had no tasks.".into(),
        1 => "Its task may still be running.".into(),
        tasks => format!("Its {} tasks may still be running.", count(tasks)),
    };
    let colours = Palette::new(frame);
    let table = TaskTable::new(&data.tasks, &data.names, frame, false).of(agent.live_tasks);
    let offer = |offer: &proffer_records::Offer| {
        let who = named(&data.names, &offer.framework_id, url::framework(&offer.framework_id));
        OfferRow::new(offer, who, &colours, now)
    };
    let attribute = |(name, value): (String, String)| Fact::new(name, Word::text(value));
    Page::of(&View {
        top: Top::new(frame, Place::Agents, agent.hostname.clone()),
        host: &agent.hostname,
        state: look::agent(agent),
        sub,
        lost: (!reachable).then(|| (lost, span(AGENT_EXPIRY_MS))),
        gauges: gauges(data.usage.as_ref()),
        held: held(agent, &data.tasks, &colours),
        gpus: agent.row.total.scalar(ScalarKind::Gpus) > 0,
        table,
        tasks: count(agent.live_tasks),
        all: url::query("/ui/tasks", &[("agent", &agent.agent_id)]),
        offers: data.offers.iter().map(offer).collect(),
        service: service(agent),
        active: agent.service == MaintenanceState::Active,
        drains: matches!(
            MaintenanceState::from_name(&agent.service),
            Some(MaintenanceState::Active | MaintenanceState::Deactivated)
        ),
        here: url::agent(&agent.agent_id),
        why: Why::new("Offer status", &data.why, now),
        facts: facts(agent, now),
        devices: devices(&data.tasks),
        attributes: Fact::said(attributes(agent).into_iter().map(attribute).collect()),
        features: agent.features.join(", "),
        reservations: data.reservations.iter().map(|one| ReservationRow::new(one, false, frame)).collect(),
        volumes: VolumeRow::first(&data.volumes, frame),
        volumes_total: data.volumes.len(),
        all_volumes: url::query("/ui/volumes", &[("agent", &agent.agent_id)]),
        when_drained: affected(&data.volumes, Loss::Drain),
        when_gone: affected(&data.volumes, Loss::Gone),
        connected: agent.connected,
        live_tasks: agent.live_tasks,
    })
}

/// What its operators have decided, in sentences.
fn service(agent: &Agent) -> Vec<String> {
    let mut said = Vec::new();
    if let Some(drain) = &agent.drain {
        if agent.service == MaintenanceState::Draining && drain.remaining_ms == 0 {
            let tasks = things(agent.live_tasks, "task");
            said.push(format!(
                "Draining: waiting for {tasks} to stop. A package's page says what its pods wait for."
            ));
        } else if agent.service == MaintenanceState::Draining {
            let tasks = things(agent.live_tasks, "task");
            let left = span(drain.remaining_ms);
            said.push(format!(
                "Draining: {tasks} must stop by {} (in {left}). Frameworks have been notified.",
                date(&drain.deadline)
            ));
        }
        said.extend(drain.returns_at.as_ref().map(|at| format!("The agent is reactivated on {}.", date(at))));
        said.extend(
            drain.remove.then(|| "The agent is removed once it is drained and disconnected.".to_owned()),
        );
    }
    let window = |window: &Window| {
        format!("Maintenance is scheduled from {} to {}.", date(&window.begins_at), date(&window.ends_at))
    };
    said.extend(agent.windows.iter().map(window));
    said
}

/// By role; then what no task in the list holds, what is offered, what is free, and what is revocable.
fn held(agent: &Agent, tasks: &[Task], colours: &Palette<'_>) -> Vec<Held> {
    let [total, used, offered] = [&agent.row.total, &agent.row.used, &agent.row.offered].map(Amount::from);
    let mut roles: BTreeMap<&str, (u64, Amount)> = BTreeMap::new();
    let mut rest = used;
    for task in tasks {
        let amount = Amount::from(&task.row.resources.without_revocable());
        if task.row.resources.has_revocable() && amount == Amount::default() {
            continue;
        }
        let (number, sum) = roles.entry(&task.role).or_default();
        *number += 1;
        *sum = each(*sum, amount, u64::saturating_add);
        rest = each(rest, amount, u64::saturating_sub);
    }
    let line = |role: Option<Role>, word, number: Option<u64>, amount: Amount, class| {
        let bar = |text: String, part, whole| (Meter::new(text.clone(), whole, &[(class, part)]), text);
        let mut cpu = bar(with_unit(amount.cpus_milli, "CPU"), amount.cpus_milli, total.cpus_milli);
        cpu.1 = cpus(amount.cpus_milli);
        Held {
            role,
            word,
            tasks: number.map_or_else(String::new, count),
            cpus: cpu,
            memory: bar(bytes(amount.memory_bytes), amount.memory_bytes, total.memory_bytes),
            gpus: if total.gpus_milli == 0 { NONE.into() } else { cpus(amount.gpus_milli) },
        }
    };
    let by_role = roles.into_iter().map(|(name, (number, amount))| {
        let role = colours.role(name);
        let colour = role.colour;
        line(Some(role), "", Some(number), amount, colour)
    });
    let mut held: Vec<Held> = by_role.collect();
    // The table has no column for disk space, which volumes hold.
    if (Amount { disk_bytes: 0, ..rest }) != Amount::default() {
        held.push(line(None, "Other", None, rest, "u"));
    }
    if offered != Amount::default() {
        held.push(line(None, "Offered", None, offered, "o"));
    }
    let free = each(each(total, used, u64::saturating_sub), offered, u64::saturating_sub);
    // Its bar is a bed.
    held.push(line(None, "Free", None, free, "bed"));
    if agent.revocable.is_some() {
        let [estimate, lent] = [&agent.row.revocable, &agent.row.revocable_used].map(Amount::from);
        let borrowers = tasks.iter().filter(|task| task.row.resources.has_revocable()).count() as u64;
        held.push(line(None, "Revocable, in use", Some(borrowers), lent, "u"));
        held.push(line(None, "Revocable, free", None, each(estimate, lent, u64::saturating_sub), "bed"));
    }
    held
}

fn each(a: Amount, b: Amount, with: fn(u64, u64) -> u64) -> Amount {
    Amount {
        cpus_milli: with(a.cpus_milli, b.cpus_milli),
        memory_bytes: with(a.memory_bytes, b.memory_bytes),
        disk_bytes: with(a.disk_bytes, b.disk_bytes),
        gpus_milli: with(a.gpus_milli, b.gpus_milli),
    }
}

fn facts(agent: &Agent, now_ms: u64) -> Vec<Fact> {
    let total = &agent.row.total;
    let some = |kind, text: fn(u64) -> String| match total.scalar(kind) {
        0 => String::new(),
        amount => text(amount),
    };
    let open: Vec<String> = ports(&total.ports()).collect();
    let taken: u64 = agent.row.used.entries().iter().map(|entry| entry.quantities.ports().count()).sum();
    let mut range = open.join(", ");
    if !range.is_empty() {
        range.push_str(&format!("; {} in use", things(taken, "port")));
    }
    let mut facts = vec![
        Fact::id("ID", agent.agent_id.clone()),
        Fact::id("Address", agent.address.clone().unwrap_or_default()),
        Fact::text("Isolation", agent.isolation.clone()),
        Fact::text("Version", agent.version.clone()),
        Fact::text("CPUs", cpus(total.cpus_milli())),
        Fact::text("Memory", bytes(total.memory_bytes())),
        Fact::text("Disk", some(ScalarKind::Disk, bytes)),
        Fact::text("GPUs", some(ScalarKind::Gpus, cpus)),
        Fact::text("Ports", range),
    ];
    facts.extend(
        agent.total.other.iter().map(|(name, value)| Fact::new(name.clone(), Word::text(value.clone()))),
    );
    for (role, part) in total.reservations() {
        facts.push(Fact::text("Reserved", format!("{} for {role}", crate::format::amounts(&part))));
    }
    facts.push(Fact::new("Registered", Word::past(&agent.registered_at, now_ms)));
    Fact::said(facts)
}

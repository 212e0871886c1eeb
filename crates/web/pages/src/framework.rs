//! One framework.

use std::collections::BTreeMap;

use askama::Template;
use proffer_records::{Framework, Offer};
use proffer_types::Resources;
use proffer_types::states::FrameworkPhase;

use crate::data::{Frame, FrameworkPage};
use crate::format::{amounts, count, share, span, things};
use crate::frame::{Place, Top};
use crate::look::{self, Palette, State};
use crate::meter::Meter;
use crate::page::Page;
use crate::rows::{OfferRow, TaskTable};
use crate::storage::VolumeRow;
use crate::url;
use crate::why::Why;
use crate::words::{Fact, Word};

#[derive(Template)]
#[template(path = "framework.html")]
struct View<'a> {
    top: Top<'a>,
    name: String,
    state: State,
    sub: Vec<Word>,
    /// If it is away: what becomes of its tasks.
    away: String,
    /// Where to end it; empty once it is completed.
    teardown: String,
    /// Whether tasks run, so that its name must be typed to end it.
    busy: bool,
    /// Whether a teardown only suspends what it runs.
    is_built_in: bool,
    number: String,
    /// The same with the word.
    tasks: String,
    all: String,
    why: Why,
    share: String,
    meter: Meter,
    holds: String,
    offers: Vec<OfferRow>,
    table: TaskTable,
    facts: Vec<Fact>,
    volumes: Vec<VolumeRow>,
    volumes_total: usize,
    all_volumes: String,
    /// The warning about volumes in the dialog.
    when_torn_down: Vec<String>,
}

/// `/ui/frameworks/ID`.
pub fn framework(frame: &Frame, data: &FrameworkPage) -> Page {
    let (framework, now) = (&data.framework, frame.now_ms);
    let name = crate::overview::named(framework);
    let here = url::framework(&framework.framework_id);
    let mut sub = vec![Word::text("Registered "), Word::past(&framework.registered_at, now)];
    if !framework.principal.is_empty() {
        sub.push(Word::text(format!(" by {}", framework.principal)));
    }
    sub.push(Word::text("."));
    let colours = Palette::new(frame);
    let offer = |offer: &Offer| {
        let host = data.hosts.get(&offer.agent_id).map_or("", String::as_str);
        OfferRow::new(offer, Word::agent(host, &offer.agent_id, frame), &colours, now)
    };
    let share = share(data.share_milli, !framework.row.used.is_empty());
    let names = BTreeMap::from([(framework.framework_id.clone(), name.clone())]);
    Page::of(&View {
        top: Top::new(frame, Place::Frameworks, name.clone()),
        name,
        state: look::framework(framework),
        sub,
        away: away(framework),
        teardown: if framework.state == FrameworkPhase::Completed || !frame.may_act {
            String::new()
        } else {
            format!("{here}/teardown")
        },
        busy: framework.live_tasks > 0,
        is_built_in: framework.is_built_in(),
        number: count(framework.live_tasks),
        tasks: things(framework.live_tasks, "task"),
        all: url::query("/ui/tasks", &[("framework", &framework.framework_id)]),
        why: Why::new("Offer status", &data.why, now),
        meter: Meter::new(format!("Dominant share: {share}"), 1_000, &[("u", data.share_milli)]),
        share,
        holds: if framework.row.used.is_empty() {
            "Nothing allocated".into()
        } else {
            amounts(&framework.row.used)
        },
        offers: data.offers.iter().map(offer).collect(),
        table: TaskTable::new(&data.tasks, &names, frame, true).of(framework.live_tasks),
        facts: facts(framework),
        volumes: VolumeRow::first(&data.volumes, frame),
        volumes_total: data.volumes.len(),
        all_volumes: url::query("/ui/volumes", &[("q", &framework.framework_id)]),
        when_torn_down: proffer_records::affected(&data.volumes, proffer_records::Loss::Teardown),
    })
}

/// What becomes of a framework that is not connected.
fn away(framework: &Framework) -> String {
    let tasks = match framework.live_tasks {
        0 => "It has no tasks.".into(),
        1 => "Its task keeps running.".into(),
        tasks => format!("Its {} tasks keep running.", count(tasks)),
    };
    match (FrameworkPhase::from_name(&framework.state), framework.remaining_ms) {
        (Some(FrameworkPhase::Disconnected), Some(ms)) => {
            format!("{tasks} The framework is torn down unless it reconnects within {}.", span(ms))
        }
        (Some(FrameworkPhase::Disconnected), None) if !framework.ends_with_tasks => tasks,
        _ => String::new(),
    }
}

fn facts(framework: &Framework) -> Vec<Fact> {
    let fate = match (framework.ends_with_tasks, framework.failover_timeout_ms) {
        (true, _) => "None: completes with its last task".into(),
        (false, 0) => "0: tasks are killed on disconnect".into(),
        (false, ms) => span(ms),
    };
    let mut facts = vec![
        Fact::id("ID", framework.framework_id.clone()),
        Fact::text("Roles", framework.roles.join(", ")),
        Fact::text("User", framework.user.clone()),
        Fact::text("Host", framework.hostname.clone()),
        Fact::text("Failover timeout", fate),
        Fact::text(
            "Completed",
            framework.completion_reason.as_deref().map(look::sentence).unwrap_or_default(),
        ),
    ];
    let label = |(name, value): (&String, &String)| match Resources::parse(value) {
        Ok(wanted) if name == "wants" => Fact::text("Needs per task", amounts(&wanted)),
        _ => Fact::text(name, value.clone()),
    };
    facts.extend(framework.demand.iter().map(|wanted| Fact::text("Waits for", wanted.summary.clone())));
    facts.extend(framework.labels.iter().map(label));
    Fact::said(facts)
}

//! All frameworks.

use askama::Template;
use proffer_types::states::FrameworkPhase;

use crate::columns::{Column, columns};
use crate::data::{Frame, FrameworkRow, Frameworks};
use crate::format::{NONE, count, share, things};
use crate::frame::{Place, Top};
use crate::look::{self, State};
use crate::meter::Meter;
use crate::overview::named;
use crate::page::Page;
use crate::tasks::Pager;
use crate::url;
use crate::words::Word;

#[derive(Template)]
#[template(path = "frameworks.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    sub: String,
    columns: Vec<Column>,
    rows: Vec<Row>,
    pager: Pager,
}

struct Row {
    id: String,
    state: State,
    name: Word,
    roles: String,
    share: String,
    meter: Meter,
    tasks: String,
    offers: String,
    now: String,
}

/// `/ui/frameworks`.
pub fn frameworks(frame: &Frame, data: &Frameworks) -> Page {
    let rows = data.page.rows.max(data.frameworks.len() as u64);
    let mut sub = "Frameworks accept resource offers and launch tasks.".to_owned();
    if rows == data.frameworks.len() as u64 {
        let connected =
            data.frameworks.iter().filter(|row| row.framework.state == FrameworkPhase::Connected).count()
                as u64;
        let are = if connected == 1 { "is" } else { "are" };
        sub.push_str(&format!(" {} {are} connected.", count(connected)));
    }
    let headers = [
        ("State", "w-st", "state"),
        ("Framework and roles", "", "name"),
        ("Share", "w-l", "-share"),
        ("Tasks", "num p2 w-n", "-tasks"),
        ("Offers", "num p2 w-n", "-offers"),
        ("Status", "p3", ""),
    ];
    Page::of(&View {
        columns: columns(&frame.sort, "-share", headers),
        top: Top::new(frame, Place::Frameworks, "Frameworks"),
        title: if rows == 0 { "No frameworks yet".into() } else { things(rows, "framework") },
        sub,
        rows: data.frameworks.iter().map(row).collect(),
        pager: Pager::new(&data.page, data.frameworks.len()),
    })
}

fn row(row: &FrameworkRow) -> Row {
    let framework = &row.framework;
    let share = share(row.share_milli, !framework.row.used.is_empty());
    Row {
        id: url::segment(&framework.framework_id),
        state: look::framework(framework),
        name: Word::link(named(framework), url::framework(&framework.framework_id)),
        roles: framework.roles.join(", "),
        meter: Meter::new(format!("Dominant share: {share}"), 1_000, &[("u", row.share_milli)]),
        share,
        tasks: count(framework.live_tasks),
        offers: if row.offers == 0 { NONE.into() } else { count(row.offers) },
        now: match FrameworkPhase::from_name(&framework.state) {
            Some(FrameworkPhase::Disconnected) if framework.ends_with_tasks => "All tasks launched".into(),
            Some(FrameworkPhase::Disconnected) => "Waiting for its scheduler".into(),
            _ => row.why.summary.clone(),
        },
    }
}

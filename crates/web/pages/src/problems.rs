//! The list of problems.

use askama::Template;
use proffer_records::problem::{Problem, Severity, kind};

use crate::data::{Frame, Notice, NoticeKind};
use crate::format::{clock, things};
use crate::frame::{Place, Top};
use crate::overview::{Call, call};
use crate::page::Page;
use crate::{job_url, service_url, url};

/// Problems that the overview names.
const NOTICES_MAX: usize = 12;

#[derive(Template)]
#[template(path = "problems.html")]
struct View<'a> {
    top: Top<'a>,
    notices: Vec<Call>,
}

/// The page of an object, which is a type and a name.
pub(crate) fn object_url(subject: &str, object: &str) -> String {
    match subject {
        "service" => service_url(object),
        "package" => service_url(&format!("/{object}")),
        "job" => job_url(object),
        "volume" if object.contains('/') => url::volume(object, ""),
        "volume" => "/ui/volumes".into(),
        "framework" => url::framework(object),
        "agent" | "edge" => url::query("/ui/agents", &[("view", "table"), ("q", object.trim_matches('*'))]),
        "master" | "daemon" => "/ui/masters".into(),
        "backup" => "/ui/backups".into(),
        "certificate" => "/ui/certificates".into(),
        _ => "/ui/problems".into(),
    }
}

fn notice(problem: &Problem, now_ms: u64) -> Notice {
    let Problem { cause, remedy, object, .. } = problem;
    Notice {
        kind: match problem.severity {
            Severity::Notice => NoticeKind::Waits,
            _ if [kind::AGENT_UNREACHABLE, kind::MASTER_UNREACHABLE].contains(&&*problem.kind) => {
                NoticeKind::Lost
            }
            Severity::Critical => NoticeKind::Failed,
            _ => NoticeKind::Risk,
        },
        title: problem.summary.clone(),
        text: format!("Since {}. {cause} {remedy}", clock(problem.since_ms, now_ms)),
        href: match problem.subject() {
            "agent" if object != "*" => url::agent(object),
            _ if problem.kind == kind::VOLUME_UNCLAIMED => "/ui/volumes?group=unclaimed".into(),
            subject => object_url(subject, object),
        },
    }
}

/// The first problems, for the overview.
pub fn notices(all: &[Problem], now_ms: u64) -> Vec<Notice> {
    let shown = if all.len() > NOTICES_MAX { NOTICES_MAX - 1 } else { all.len() };
    let more = (all.len() > shown).then(|| Notice {
        kind: NoticeKind::Risk,
        title: things((all.len() - shown) as u64, "more problem"),
        text: "The list of problems has all of them.".into(),
        href: "/ui/problems".into(),
    });
    all[..shown].iter().map(|it| notice(it, now_ms)).chain(more).collect()
}

/// `/ui/problems`.
pub fn problems(frame: &Frame, all: &[Problem]) -> Page {
    let notices = all.iter().map(|it| call(&notice(it, frame.now_ms))).collect();
    Page::of(&View { top: Top::new(frame, Place::Overview, "Problems"), notices })
}

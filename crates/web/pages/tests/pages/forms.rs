//! The forms for jobs, networks and Compose projects.

use proffer_marathon::preview::Preview;
use proffer_pages::data::Frame;
use proffer_pages::{Form, FormKind, Page, Typed, form};

/// Each form after a submission, with `text` in its fields and messages.
pub(crate) fn all(frame: &Frame, text: &str) -> [(&'static str, Page); 5] {
    let names = ["job", "expect", "cmd", "cron", "forbid", "json", "name", "from", "project", "file"];
    let typed = Typed { fields: names.map(|name| (name.into(), text.into())).into(), ..Typed::default() };
    // Backticks mark code in a message.
    let message = text.replace('`', "");
    let filled = |kind| Form {
        error: message.clone(),
        problems: vec![(text.into(), message.clone())],
        warnings: vec![text.into()],
        preview: Some(Preview::default()),
        notes: vec![text.into()],
        ..Form::new(kind, typed.clone())
    };
    [
        ("job-editor", FormKind::Job),
        ("job-json", FormKind::JobJson),
        ("new-network", FormKind::Network),
        ("new-rule", FormKind::Rule { team: text.into(), name: text.into() }),
        ("compose", FormKind::Compose),
    ]
    .map(|(name, kind)| (name, form(frame, &filled(kind))))
}

#[test]
fn deploying_a_project_needs_a_preview_and_the_permission() {
    let deploys = |may_act, preview| {
        let data = Form { preview, ..Form::new(FormKind::Compose, Typed::default()) };
        form(&Frame { may_act, ..crate::data::Data::default().frame }, &data)
            .html
            .contains(">Deploy</button>")
    };
    assert!(deploys(true, Some(Preview::default())));
    assert!(!deploys(true, None) && !deploys(false, Some(Preview::default())));
}

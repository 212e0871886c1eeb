//! What the pages say about services that are unhealthy or changing.

use proffer_marathon::status::{Cause, Status};
use proffer_pages::event_item;
use proffer_records::Event;

use crate::content::page;
use crate::data::Data;
use crate::services::{TASK, html, service};

#[test]
fn a_deployment_does_not_hide_failed_health_checks() {
    let mut page = service(None);
    page.detail.tasks.clear();
    page.detail.service.status = Status::Deploying;
    page.detail.explanation.cause = Cause::NotHealthy;
    let html = html(true, &page);
    assert!(html.contains("Unhealthy") && html.contains("Why 4 instances are not healthy"));
}

#[test]
fn surplus_instances_are_not_a_fraction_of_the_target() {
    let mut page = service(None);
    page.detail.service.running = 8;
    assert!(html(true, &page).contains("8 instances running for a target of 6, 1 healthy"));
}

#[test]
fn a_progress_bar_shows_only_ready_instances() {
    let rendered = |new| {
        let mut data = Data::default();
        data.service.detail.progress.as_mut().unwrap().services[0].new = new;
        ["service", "deployments"].map(|name| page(name, &data).matches("<rect").count())
    };
    assert_eq!(rendered(1), rendered(6));
}

#[test]
fn explanations_name_instances_except_in_commands() {
    let mut data = Data::default();
    data.framework.why.summary = format!("It runs {TASK}.");
    data.framework.why.causes[0].text = format!("Task {TASK} uses it. See `proffer logs {TASK} -f`.");
    let html = page("framework", &data);
    assert!(html.contains("It runs shop/web 9d2e4b11."));
    assert!(html.contains(&format!("Task shop/web 9d2e4b11 uses it. See `proffer logs {TASK} -f`.")));
}

#[test]
fn a_kill_event_names_the_instance() {
    let event =
        Event { task_id: TASK.into(), text: format!("task {TASK} is being killed"), ..Event::default() };
    assert!(event_item(&event, 0, true).contains("shop/web 9d2e4b11 is being killed"));
}

#[test]
fn an_event_about_a_failed_check_stands_out() {
    let item = |rest: &str| {
        let event = Event {
            kind: "TASK_STATUS".into(),
            framework_id: Some("fw_7f3a_1".into()),
            task_id: "web".into(),
            state: "RUNNING".into(),
            text: format!("task fw_7f3a_1/web: RUNNING after RUNNING, check changed{rest}"),
            ..Event::default()
        };
        event_item(&event, 0, true)
    };
    let failed = item(": HTTP status 404");
    assert!(failed.contains("failed a check: HTTP status 404") && failed.contains(r#"class="warn""#));
    assert!(item("").contains("is running") && !item("").contains("warn"));
}

//! What every page keeps to.

use std::collections::BTreeSet;

use proffer_pages::differs;

use crate::data::{Data, pages};
use crate::markup::{Element, elements};

/// Elements that end a paragraph around them, whether it is closed or not.
const BLOCKS: [&str; 14] =
    ["div", "p", "ul", "ol", "dl", "table", "section", "form", "h1", "h2", "h3", "nav", "header", "figure"];

fn all() -> Vec<(&'static str, Vec<Element>)> {
    pages(&Data::default()).into_iter().map(|(name, page)| (name, elements(&page.html))).collect()
}

#[test]
fn pages_can_be_read_without_eyes_and_scripts() {
    for (page, elements) in all() {
        let named = |name: &str| elements.iter().filter(|element| element.name == name).collect::<Vec<_>>();
        assert_eq!(named("h1").len(), 1, "{page}: h1");
        assert_eq!(named("html")[0].get("lang"), Some("en"), "{page}");
        assert_eq!(named("caption").len(), named("table").len(), "{page}: captions");
        assert_eq!(named("thead").len(), named("table").len(), "{page}: heads");
        assert!(named("th").iter().all(|th| th.get("scope").is_some()), "{page}: th");
        let labels: Vec<&str> = named("label").iter().filter_map(|label| label.get("for")).collect();
        for field in named("input").into_iter().chain(named("select")).chain(named("textarea")) {
            let labelled = field.around.iter().any(|name| name == "label")
                || field.get("id").is_some_and(|id| labels.contains(&id));
            assert!(labelled || field.get("type") == Some("hidden"), "{page}: {field:?}");
        }
        for svg in named("svg") {
            let label =
                svg.get("role") == Some("img") && svg.get("aria-label").is_some_and(|l| !l.is_empty());
            assert!(label || svg.get("aria-hidden") == Some("true"), "{page}: {svg:?}");
        }
        for form in named("form") {
            // Whoever signs in has no rights yet that another website could use.
            let changes = form.get("method") == Some("post") && form.get("action") != Some("/ui/sign-in");
            let place = elements.iter().position(|element| std::ptr::eq(element, form)).unwrap();
            let token = elements[place + 1].get("name") == Some("token");
            assert_eq!(changes, token, "{page}: {form:?}");
            assert!(form.get("action").is_some_and(|action| action.starts_with("/ui/")), "{page}: {form:?}");
        }
    }
}

#[test]
fn pages_are_sound_html() {
    for (page, elements) in all() {
        let mut ids = BTreeSet::new();
        for element in &elements {
            if let Some(id) = element.get("id") {
                assert!(!id.is_empty() && !id.contains(' ') && ids.insert(id), "{page}: id {id:?}");
            }
            let inside = |name: &str| element.around.iter().any(|around| around == name);
            assert!(!(BLOCKS.contains(&element.name.as_str()) && inside("p")), "{page}: {element:?}");
            assert!(
                !(["a", "button", "form"].contains(&element.name.as_str()) && inside(&element.name)),
                "{page}: {element:?}"
            );
            let inline = element.attributes.iter().any(|(name, _)| name == "style" || name.starts_with("on"));
            let script = element.name == "script" && element.get("src").is_none();
            assert!(!inline && !script && element.name != "style", "{page}: {element:?}");
            let href = element.get("href").unwrap_or_default();
            let is_endpoint =
                matches!(page, "service" | "package") && element.get("rel") == Some("noreferrer");
            assert!(href.is_empty() || href.starts_with(['/', '#', '?']) || is_endpoint, "{page}: {href}");
        }
        for element in &elements {
            for name in ["popovertarget", "data-copy", "aria-describedby", "for"] {
                assert!(element.get(name).is_none_or(|id| ids.contains(id)), "{page}: {element:?}");
            }
        }
    }
}

#[test]
fn live_parts_are_the_elements_with_their_ids() {
    for (name, page) in pages(&Data::default()) {
        let mut ids = BTreeSet::new();
        for (id, html) in page.parts() {
            let parts = elements(html);
            assert_eq!(parts[0].get("id"), Some(id), "{name}: {html}");
            assert_eq!(parts.iter().filter(|element| element.around.is_empty()).count(), 1, "{name}: {id}");
            let is_elsewhere = [("index", "first-agent"), ("service", "no-output"), ("run", "no-output")]
                .contains(&(name, id));
            assert!(page.html.contains(html) || is_elsewhere, "{name}: {id}");
            assert!(ids.insert(id), "{name}: {id} twice");
        }
        let expected: &[&str] = match name {
            "index" => &["head", "n-tasks", "attention", "pool", "task-states", "masters", "top-frameworks"],
            "empty" => &["first-agent"],
            "agents" => &["topology"],
            "agents-table" => &["agents"],
            "agents-200" | "agents-700" => &["head"],
            "agent" => &["by-role", "agent-tasks", "offers", "why", "usage"],
            "tasks" => &["fw_7f3a_1-vision.0", "picks"],
            "task" => &["head", "timeline", "why"],
            "framework" => &["why", "offers"],
            "volumes" | "volumes-none" => &["head", "picks", "volumes", "reservations"],
            "volume" => &["head", "notice", "usage", "users", "facts"],
            "package" => &["head", "notice", "pods", "open", "uninstall-volumes"],
            "networks" | "networks-none" => &["list"],
            "network" => &["head", "notice", "rules", "tasks", "agents"],
            "masters" => &["log-reel"],
            "services" | "services-none" | "services-down" => &["head", "services"],
            "service" | "service-bare" => {
                &["head", "notice", "why", "deployment", "instances", "open", "versions"]
            }
            "jobs" | "jobs-none" | "jobs-down" => &["head", "jobs"],
            "job" | "job-bare" => &["head", "notice", "why", "runs", "next"],
            "run" | "run-waiting" => &["head", "notice", "why", "attempts"],
            _ => &[],
        };
        for id in expected {
            assert!(ids.contains(id), "{name}: no {id} in {ids:?}");
        }
    }
}

#[test]
fn nothing_is_sent_while_nothing_changes() {
    let before = Data::default();
    let mut after = before.clone();
    after.frame.now_ms += 1_000;
    after.frame.index += 1;
    after.frame.token = "another".into();
    after.agent.offers[0].age_ms += 1_004;
    after.framework.offers[0].age_ms += 996;
    for ((name, old), (_, new)) in pages(&before).into_iter().zip(pages(&after)) {
        for ((id, old), (_, new)) in old.parts().zip(new.parts()) {
            assert!(!differs(old, new), "{name}: {id}\n{old}\n{new}");
        }
    }
    // The ages themselves did change.
    let texts = |data: &Data| pages(data).into_iter().map(|(_, page)| page.html).collect::<Vec<_>>();
    assert_ne!(texts(&before), texts(&after));
}

#[test]
fn an_agents_page_links_each_device_to_its_task() {
    let mut data = Data::default();
    data.agent.tasks[0].devices = vec!["gpus=GPU-7".into()];
    let page = proffer_pages::agent(&data.frame, &data.agent);
    let section = page.html.split("<b>gpus=GPU-7</b>").nth(1).and_then(|rest| rest.split("</li>").next());
    assert!(section.is_some_and(|user| user.contains("/ui/tasks/")), "{section:?}");
}

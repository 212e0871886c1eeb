//! The catalog, the install form and installed packages.

use proffer_packages::plan::records::*;
use proffer_packages::{About, License, Setting};
use proffer_pages::data::Frame;
use proffer_pages::{self as pages, Catalog, InstallForm, Page, Services};

use crate::data::Data;
use crate::markup::elements;

/// With `text`, that is in every field that a package or a user can fill.
pub(crate) fn sample(text: Option<&str>) -> (InstallForm, Detail) {
    let or = |usual: &str| text.unwrap_or(usual).to_owned();
    let some = |usual: &str| Some(or(usual));
    let summary = Summary {
        name: or("events"),
        package: or("kafka"),
        version: or("4.4.0"),
        role: or("services/events"),
        status: Status::Idle,
        instances: 1,
        disk_bytes: 1 << 30,
        waiting: some("it has no broker"),
        ui: Some(format!("http://10.0.2.6:31000/{}", or(""))),
        ..Summary::default()
    };
    let setting = |key: &str, kind: &str| Setting {
        key: format!("{key}{}", or("")),
        kind: kind.into(),
        default: Default::default(),
        description: or("What it means"),
    };
    let form = InstallForm {
        about: About {
            name: or("kafka"),
            version: or("4.4.0"),
            description: or("A replicated event log."),
            tags: vec![or("streaming")],
            licenses: vec![License { name: or("Apache-2.0"), url: or("https://example.org") }],
            website: some("https://example.org"),
            pre_install_notes: some("It does not authenticate clients."),
            tested: some("On Java 17."),
            ..About::default()
        },
        name: or("events"),
        options: vec![
            (setting("broker.mem", "integer"), or("1024").replace('\n', "")),
            // Only a text with a line break gets a text area.
            (setting("broker.rules", "string"), or("allow") + "\ndeny"),
            (setting("broker.tls", "boolean"), "true".into()),
        ],
        assignments: vec![or("motd=it's on")],
        preview: Some(Preview {
            role: or("services/events"),
            pods: vec![PodNeeds { kind: or("broker"), count: 3, mem_bytes: 1 << 30, ..PodNeeds::default() }],
            missing: vec![or("broker-2 lacks 512 MiB of memory")],
            ..Preview::default()
        }),
        error: or("broker.mem: must be at least 512"),
        installed: vec![summary.clone()],
        ..InstallForm::default()
    };
    let pod = Pod {
        name: or("controller-0"),
        state: PodState::Failing,
        waiting: some("its task failed"),
        agent: some("agt_7f3a_c"),
        host: some("r2-node06"),
        volume: some("services/events/controller-0"),
        task: some("t.1"),
        failures: 2,
        last_task: some("t.0"),
        ..Pod::default()
    };
    let endpoint = Endpoint {
        name: or("ui"),
        address: or("10.0.2.6"),
        port: 31_000,
        pod: or("controller-0"),
        url: summary.ui.clone(),
        ..Endpoint::default()
    };
    let left = vec![Left {
        kind: "volume".into(),
        name: or("services/events/broker-0"),
        host: or("r2-node06"),
        note: or("kept"),
    }];
    (
        form,
        Detail {
            summary,
            framework: or("fw_7f3a_1"),
            pods: vec![pod],
            endpoints: vec![endpoint],
            left,
            ..Detail::default()
        },
    )
}

pub(crate) fn all(frame: &Frame, (form, detail): &(InstallForm, Detail)) -> Vec<(&'static str, Page)> {
    let catalog =
        Catalog { packages: vec![form.about.clone()], installed: form.installed.clone(), q: String::new() };
    vec![
        ("catalog", pages::catalog(frame, &catalog)),
        ("install", pages::install_form(frame, form)),
        (
            "install-cli",
            pages::install_form(frame, &InstallForm { needs_cli: true, preview: None, ..form.clone() }),
        ),
        (
            "package",
            pages::package(
                frame,
                detail,
                &form.error,
                &crate::tools::usage(),
                Some(&form.about.version),
                (&[], &form.error),
            ),
        ),
    ]
}

#[test]
fn the_catalog_is_searched_by_name_description_and_tag() {
    let Data { frame, package: (form, _), .. } = Data::default();
    let other = About { name: "redis".into(), ..About::default() };
    let found = |q: &str| {
        let catalog = Catalog {
            packages: vec![form.about.clone(), other.clone()],
            installed: form.installed.clone(),
            q: q.into(),
        };
        let html = pages::catalog(&frame, &catalog).html;
        ["kafka <span class=\"tag\">installed", "redis</h2>"].map(|card| html.contains(card))
    };
    assert_eq!(
        ["", " STREAM", "event log", "red", "x"].map(found),
        [[true, true], [true, false], [true, false], [false, true], [false, false]]
    );
}

#[test]
fn the_form_has_a_field_for_each_option_and_the_same_command() {
    let Data { mut frame, package: (form, _), .. } = Data::default();
    let html = pages::install_form(&frame, &form).html;
    let inputs = elements(&html);
    let input = |name: &str| inputs.iter().find(|input| input.get("name") == Some(name)).unwrap();
    assert_eq!(input("option.broker.mem").get("value"), Some("1024"));
    assert!(input("option.broker.tls").get("checked").is_some());
    assert_eq!(input("action").get("value"), Some("check"), "Enter must not install");
    assert!(
        html.contains("install kafka --name events --set &#39;motd=it&#39;\\&#39;&#39;s on&#39;<"),
        "{html}"
    );
    assert!(html.contains("broker-2 lacks 512 MiB") && html.contains("must be at least 512"));

    assert!(
        !pages::install_form(&frame, &InstallForm { needs_cli: true, ..form.clone() })
            .html
            .contains("/install\"")
    );
    frame.may_act = false;
    assert!(!pages::install_form(&frame, &form).html.contains("/install\""));
}

#[test]
fn a_package_links_its_pods_volumes_and_only_a_web_ui() {
    let Data { frame, package: (_, mut detail), .. } = Data::default();
    let both = |detail: &Detail| {
        let row = proffer_marathon::status::Service { id: "/events".into(), ..Default::default() };
        let list = Services {
            services: vec![row],
            packages: vec![detail.summary.clone()],
            statuses: [(Status::Idle.name(), 1)].into(),
            ..Services::default()
        };
        [
            pages::package(&frame, detail, "", &Default::default(), None, (&[], "")).html,
            pages::services(&frame, &list).html,
        ]
    };
    let [page, list] = both(&detail);
    for part in [
        "Idle",
        "/ui/tasks/fw_7f3a_1/t.0",
        "/ui/volumes/services/events/controller-0",
        "<li>services/events/broker-0</li>",
    ] {
        assert!(page.contains(part), "{part}");
    }
    assert!(list.contains("package kafka 4.4.0"));
    assert!(
        [page, list]
            .iter()
            .all(|html| html.contains("href=\"http://10.0.2.6:31000/\" rel=\"noreferrer\">Open UI"))
    );
    detail.summary.ui = Some("javascript://10.0.2.6/%0aalert(1)".into());
    detail.endpoints[0].url = detail.summary.ui.clone();
    assert!(both(&detail).iter().all(|html| !html.contains("javascript:")));
}

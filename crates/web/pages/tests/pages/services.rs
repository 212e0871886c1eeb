//! The pages of services.

use std::collections::BTreeMap;

use proffer_marathon::preview::{Effect, Field, Preview};
use proffer_marathon::status::*;
use proffer_pages::data::{Frame, Output, Pages};
use proffer_pages::{
    self as pages, ActionForm, Comparison, Page, ServiceEditor, ServicePage, Services, Typed, Verb,
};

use crate::cluster::NOW;
use crate::data::Data;
use crate::markup::elements;

pub(crate) const TASK: &str = "shop_web.instance-0195a3c4-7e10-7b21-9c55-0f3a9d2e4b11._app.1";
const VERSION: &str = "2026-12-18T15:10:00.000Z";

/// A service in the middle of a deployment. With `text`, that is in every field that users or agents can fill.
pub(crate) fn service(text: Option<&str>) -> ServicePage {
    let or = |usual: &str| text.unwrap_or(usual).to_owned();
    let task = |id: &str, current, healthy| Task {
        id: or(id),
        container: text.map(str::to_owned),
        state: "RUNNING".into(),
        agent: or("agt_7f3a_c"),
        host: or("r2-node06"),
        address: "10.0.2.6".into(),
        ports: vec![31_816, 31_817],
        healthy: Some(healthy),
        current,
        started_ms: Some(NOW - 24_000),
        ..Task::default()
    };
    let endpoint = |name: &str, protocol: &str, port, dns: &str, task: Option<&str>| Endpoint {
        name: format!("{name}{}", or("")),
        address: "10.0.2.6".into(),
        port,
        dns: dns.into(),
        healthy: true,
        protocol: protocol.into(),
        task: task.map(or),
    };
    let version = |version: &str, current| VersionInfo {
        incomplete: false,
        resolved_images: Default::default(),
        version: or(version),
        current,
        instances: 6,
        changed: vec![or("cmd")],
    };
    let mut detail = ServiceDetail {
        service: Service {
            id: or("/shop/web"),
            kind: or("app"),
            status: Status::Waiting,
            role: or("prod/web"),
            instances: 6,
            running: 2,
            healthy: 1,
            unhealthy: 1,
            has_health_checks: true,
            cpus_milli: 2_000,
            mem_bytes: 4 << 30,
            image: Some(or("nginx:1.30")),
            version: VERSION.into(),
            waiting: Some(or("no agent fits")),
            ..Service::default()
        },
        setup: setup(text),
        tasks: vec![task(TASK, true, true), task("other", false, false)],
        volumes: vec![Volume {
            name: or("prod/web/shop_web.3.data"),
            instance: 3,
            path: or("data"),
            size_bytes: 1 << 30,
            agent: or("agt_7f3a_c"),
            host: or("r2-node06"),
            state: "DETACHED".into(),
        }],
        endpoints: vec![
            endpoint("http", "tcp", 31_816, "web-shop.marathon.mesos", Some(TASK)),
            endpoint("stats", "udp", 31_817, "web-shop.marathon.mesos", Some(TASK)),
            endpoint("http", "https", 443, "shop.example.org", None),
        ],
        progress: Some(Deployment {
            id: or("d-1"),
            state: DeploymentState::AwaitingPromotion,
            started_ms: NOW - 60_000,
            author: or("ops"),
            services: vec![Progress {
                id: or("/shop/web"),
                target: 6,
                new: 2,
                good: 1,
                old: 1,
                ..Progress::default()
            }],
            ..Deployment::default()
        }),
        explanation: Explanation {
            cause: Cause::NoAgentFits,
            message: or("no agent has room for an instance"),
            missing: 4,
            since: Some(VERSION.into()),
            agents: vec![Shortfall { host: or("n4"), short: vec![or("cpus: 2 wanted, 0.5 free, 4 in all")] }],
            more_agents: 3,
            would_help: Some(or("1.5 cpus free on n4")),
            ..Explanation::default()
        },
        last_failure: Some(Failure {
            task: or("failed"),
            state: "FAILED".into(),
            message: or("exit code 1"),
            host: or("n4"),
            at_ms: NOW - 5_000,
        }),
        warnings: vec![or("the label HAPROXY_0_BACKEND_HEAD is ignored")],
        labels: BTreeMap::from([(or("HAPROXY_GROUP"), or("external"))]),
        framework: or("fw_7f3a_1"),
        ..ServiceDetail::default()
    };
    detail.definition["cmd"] = or("/srv/shop --port $PORT0").into();
    detail.definition["constraints"] = vec![vec![or("hostname"), or("UNIQUE")]].into();
    let fields = vec![Field { path: or("env.RELEASE"), old: or("2").into(), new: or("1").into() }];
    let preview = Preview {
        services: vec![Effect { id: or("/shop/web"), fields, ..Effect::default() }],
        replaces: vec![or("d-1")],
        kept_volumes: vec![or("prod/web/shop_web.3.data")],
        ..Preview::default()
    };
    let action = |verb| ActionForm {
        verb,
        service: or("/shop/web"),
        deployment: or("d-1"),
        instances: or("6"),
        expect: or("0123"),
        needs_force: true,
        preview: Some(preview.clone()),
        ..ActionForm::default()
    };
    ServicePage {
        detail,
        actions: Verb::ALL.map(action).into(),
        versions: vec![version(VERSION, true), version("2026-12-16T09:00:00.000Z", false)],
        output_of: or(TASK),
        usage: crate::tools::usage(),
        output: Output {
            stream: "stdout".into(),
            text: or("listening\n"),
            download: or("/api"),
            ..Output::default()
        },
    }
}

/// Every page of services in every look.
pub(crate) fn all(frame: &Frame, page: &ServicePage) -> Vec<(&'static str, Page)> {
    let frame = &Frame { may_act: true, ..frame.clone() };
    let (service, text) = (&page.detail.service, &page.detail.warnings[0]);
    let list = Services {
        services: Status::ALL.map(|status| Service { status, ..service.clone() }).into(),
        page: Pages { first: 1, rows: 6, ..Pages::default() },
        statuses: Status::ALL.map(|status| (status.name(), 1)).into(),
        packages: Vec::new(),
        q: service.role.clone(),
        ..Services::default()
    };
    let detail = ServiceDetail { service: service.clone(), ..ServiceDetail::default() };
    let bare = ServicePage { detail, actions: page.actions.clone(), ..ServicePage::default() };
    let editor =
        ServiceEditor { service: service.id.clone(), text: text.clone(), ..ServiceEditor::default() };
    let fields = vec![(service.id.clone(), text.clone())];
    let refused = ServiceEditor { error: text.clone(), fields, is_locked: true, ..editor.clone() };
    let changed =
        Changed { services: vec![service.id.clone()], warnings: vec![text.clone()], ..Changed::default() };
    let preview = page.actions[0].preview.clone();
    let typed = Typed {
        action: text.clone(),
        fields: vec![("id".into(), text.clone()), ("cmd".into(), text.clone())],
    };
    let form = ServiceEditor { form: Some(typed), preview: preview.clone(), ..ServiceEditor::default() };
    let fields = preview.expect("a dry run").services.remove(0).fields;
    let comparison = Comparison {
        service: service.id.clone(),
        versions: page.versions.clone(),
        fields,
        ..Comparison::default()
    };
    let running = page.detail.progress.clone().expect("a deployment");
    let ended = Deployment { state: DeploymentState::Failed, reason: Some(text.clone()), ..running.clone() };
    vec![
        ("service-form", pages::service_editor(frame, &form)),
        ("service-action", pages::service_action(frame, &page.actions[0], text)),
        ("service-versions", pages::comparison(frame, &comparison)),
        ("deployments", pages::deployments(frame, &[running, ended], "")),
        ("services", pages::services(frame, &list)),
        ("services-none", pages::services(frame, &Services::default())),
        ("services-down", pages::services(frame, &Services { problem: text.clone(), ..Services::default() })),
        ("service", pages::service(frame, page)),
        ("service-bare", pages::service(frame, &bare)),
        ("service-new", pages::service_editor(frame, &ServiceEditor::default())),
        ("service-refused", pages::service_editor(frame, &refused)),
        ("service-saved", pages::service_editor(frame, &ServiceEditor { changed: Some(changed), ..editor })),
    ]
}

pub(crate) fn html(may_act: bool, page: &ServicePage) -> String {
    pages::service(&Frame { may_act, ..Data::default().frame }, page).html.replace('\u{a0}', " ")
}

fn external_links(html: &str) -> Vec<String> {
    let links = elements(html).into_iter().filter_map(|element| element.get("href").map(str::to_owned));
    links.filter(|href| !href.is_empty() && !href.starts_with(['/', '#'])).collect()
}

#[test]
fn a_waiting_service_shows_the_cause_each_shortfall_and_what_helps() {
    let mut page = service(None);
    for text in [
        "Why 4 instances are waiting",
        "No agent has room for an instance.",
        "would not fit even if the cluster were empty",
        "cpus: 2 wanted, 0.5 free, 4 in all",
        "3 more agents",
        "1.5 cpus free on n4",
    ] {
        assert!(html(true, &page).contains(text), "{text}");
    }
    page.detail.explanation = Explanation::default();
    assert!(html(true, &page).contains(r#"id="why" hidden"#));
}

pub(crate) fn setup(text: Option<&str>) -> Setup {
    let or = |usual: &str| text.unwrap_or(usual).to_owned();
    let files = vec![ConfigFile { path: or("/etc/a.conf"), container: None, size_bytes: Some(2_048) }];
    Setup {
        gpus: 2,
        network: Some(or("backend")),
        aliases: vec![or("www")],
        files,
        project: Some(or("shop")),
    }
}

#[test]
fn services_and_jobs_show_their_setup_and_not_its_labels() {
    let (mut page, Data { frame, mut job, .. }) = (service(None), Data::default());
    page.detail.labels.insert("PROFFER_FILE:/etc/a.conf".into(), "hunter2".into());
    job.detail.labels.clone_from(&page.detail.labels);
    for html in [html(true, &page), pages::job(&frame, &job).parts().map(|(_, part)| part).collect()] {
        for text in ["GPUs", "backend", "www", "/etc/a.conf (2", "HAPROXY_GROUP"] {
            assert!(html.contains(text), "{text}: {html}");
        }
        assert!(!html.contains("hunter2"));
    }
}

#[test]
fn an_instance_shows_its_address_in_a_named_network() {
    let mut page = service(None);
    page.detail.tasks[0].network_address = Some("10.64.0.7".into());
    assert!(html(true, &page).contains(">10.64.0.7<"));
    page.detail.tasks.truncate(1);
    page.detail.endpoints[0].address = "10.64.0.7".into();
    assert!(
        !html(true, &page).contains("10.0.2.6:31816"),
        "an unpublished port is not at the agent's address"
    );
}

#[test]
fn only_tcp_ports_of_plain_hosts_are_links() {
    let mut page = service(None);
    page.detail.tasks.truncate(1);
    let (instance, edge) = ("http://10.0.2.6:31816/", "https://shop.example.org:443/");
    assert_eq!(external_links(&html(true, &page)), [instance, edge, instance]);
    page.detail.tasks[0].address = "fd00::6".into();
    page.detail.endpoints[0].address = "user@other.example/".into();
    page.detail.endpoints[2].dns = "a\"b".into();
    assert_eq!(external_links(&html(true, &page)), ["http://[fd00::6]:31816/"]);
}

#[test]
fn actions_follow_permissions_and_the_state_of_the_deployment() {
    let mut page = service(None);
    assert!(!html(false, &page).contains(r#"="/ui/services/shop/web/"#));
    assert!(
        html(true, &page)
            .contains(r#"formaction="/ui/services/shop/web/promote" name="deployment" value="d-1""#)
    );
    assert!(html(true, &page).contains(r#"name="force" required"#));
    page.detail.progress = None;
    page.actions.iter_mut().for_each(|form| form.needs_force = false);
    assert!(!html(true, &page).contains("formaction"));
    assert!(!html(true, &page).contains(r#"name="force""#));
}

#[test]
fn the_editor_keeps_its_text_exactly() {
    let editor =
        ServiceEditor { text: "\n{\r\n\t\"ü\": \"</textarea>&lt;\"".into(), ..ServiceEditor::default() };
    let html = pages::service_editor(&Data::default().frame, &editor).html;
    assert!(html.contains(">\n\n{\n\t\"&#252;\": \"&#60;/textarea&#62;&#38;lt;\"</textarea>"), "{html}");
}

#[test]
fn volumes_are_listed_and_named_before_a_removal() {
    let data = Data::default();
    let page = pages::service(&Frame { may_act: true, ..data.frame }, &data.service);
    let part = |id: &str| page.parts().find(|(known, _)| *known == id).unwrap().1;
    for text in
        ["Detached", "instance 3, data", "href=\"/ui/volumes/prod/web/shop_web.3.data?agent=agt_7f3a_c\""]
    {
        assert!(part("volumes").contains(text), "{text}");
    }
    assert!(part("remove-what").contains("prod/web/shop_web.3.data keeps its data"));
}

//! Names, commands, reasons, paths and output are other people's.

use std::collections::BTreeMap;

use proffer_pages::data::{Frame, Output, Pages, SignIn, Sort};
use proffer_pages::{OutputHtml, event_item};
use proffer_records::{Agent, Event, Explanation, Framework, Offer, Task};

use crate::data::{Data, pages};
use crate::markup::{Element, elements};

fn hostile() -> String {
    let markup =
        "<img src=x onerror=alert(1)> \"'`&amp;--></title></time><script>\r\n\t\0\u{1}x\u{1}\u{1}\u{1b}[31m";
    let hidden = "\u{202e}\u{200f}\u{2066}\u{200b}\u{feff}\u{85}";
    format!("{markup}{hidden}{}", "👩‍🚀🦀".repeat(17).chars().take(72).collect::<String>())
}

/// Puts `text` wherever the data has a text. What is left out is one of a few words of proffer's own.
fn filled(text: &str) -> Data {
    let mut data = Data::default();
    let own = || text.to_owned();
    let map = || BTreeMap::from([(own(), own())]);

    data.frame = Frame { token: own(), user: own(), stream: own(), roles: vec![own()], ..data.frame };
    data.frame.sort = Sort::new(text, own());
    data.tasks.found_agents.first = vec![(own(), own())];
    let typed = proffer_pages::Typed { action: own(), fields: vec![(own(), own())] };
    data.sign_in =
        SignIn { host: own(), to: own(), problem: own(), typed, providers: vec![(own(), "/ui".into())] };
    for notice in &mut data.overview.attention {
        (notice.title, notice.text, notice.href) = (own(), own(), own());
    }
    for master in data.overview.status.masters.iter_mut().chain(&mut data.masters.masters) {
        (master.addr, master.role) = (own(), own());
    }
    let events =
        data.overview.events.iter_mut().chain(&mut data.events.events).chain(&mut data.task.timeline);
    events.for_each(|event| fill_event(event, text));
    data.overview.frameworks.iter_mut().for_each(|framework| fill_framework(framework, text));

    // One of them: ids are unique.
    data.agents.agents.truncate(1);
    data.agents.agents.iter_mut().for_each(|agent| fill_agent(agent, text));
    (data.agents.q, data.agents.state, data.agents.group) = (own(), own(), own());
    data.agents.attributes = vec![own()];
    data.agents.roles = data.agents.roles.into_values().take(1).map(|held| (own(), held)).collect();
    for held in data.agents.roles.values_mut() {
        *held = held.values().take(1).map(|amount| (own(), *amount)).collect();
    }
    fill_agent(&mut data.agent.agent, text);
    data.agent.names = map();

    for tasks in [&mut data.agent.tasks, &mut data.tasks.tasks, &mut data.framework.tasks] {
        tasks.truncate(1);
        tasks.iter_mut().for_each(|task| fill_task(task, text));
    }
    data.tasks.names = map();
    data.tasks.states = data.tasks.states.into_iter().chain([(own(), 1)]).collect();
    let filter = &mut data.tasks.filter;
    (filter.q, filter.framework, filter.role, filter.agent, filter.state) =
        (own(), own(), own(), own(), own());
    data.tasks.frameworks = vec![(own(), own())];
    data.tasks.roles = vec![own()];
    let page = Pages { first: 1, rows: 9, previous: own(), next: own() };
    (data.tasks.page, data.agents.page, data.frameworks.page) = (page.clone(), page.clone(), page);

    fill_task(&mut data.task.task, text);
    data.task.framework = own();
    data.task.path = own();
    data.task.output = Output { stream: own(), text: own(), download: own(), ..Output::default() };
    for file in data.task.files.iter_mut().flatten() {
        (file.name, file.href) = (own(), own());
    }
    fill_why(&mut data.task.why, text);

    data.frameworks.frameworks.truncate(1);
    for row in &mut data.frameworks.frameworks {
        fill_framework(&mut row.framework, text);
        fill_why(&mut row.why, text);
    }
    fill_framework(&mut data.framework.framework, text);
    data.framework.hosts = map();
    fill_why(&mut data.framework.why, text);
    for offer in data.framework.offers.iter_mut().chain(&mut data.agent.offers) {
        fill_offer(offer, text);
    }
    data.roles.edited = Some(proffer_records::Role::unused(&own()));
    for role in &mut data.roles.roles {
        (role.role.name, role.role.preemption) = (own(), Some(own()));
        role.frameworks = vec![(own(), own())];
    }
    (data.events.kind, data.events.before, data.events.older) = (own(), own(), own());
    data.masters.cluster_id = own();
    data.service = crate::services::service(Some(text));
    data.job = crate::jobs::job(Some(text));
    data.volumes = crate::volumes::list(Some(text));
    (data.agent.volumes, data.framework.volumes) =
        (data.volumes.volumes.clone(), data.volumes.volumes.clone());
    data.agent.reservations = crate::volumes::reservations(Some(text));
    data.task.mounts = crate::volumes::mounts(Some(text));
    data.network = crate::networks::sample(Some(text));
    data.package = crate::packages::sample(Some(text));
    (data.problem.title, data.problem.text, data.problem.links) = (own(), own(), vec![(own(), own())]);
    data.no_leader.masters = vec![(own(), own())];
    data
}

fn fill_event(event: &mut Event, text: &str) {
    let own = || text.to_owned();
    (event.kind, event.at, event.state, event.reason, event.text) = (own(), own(), own(), own(), own());
    (event.framework_id, event.agent_id, event.launch_id) = (Some(own()), Some(own()), Some(own()));
    (event.task_id, event.executor_id) = (own(), own());
    (event.hostname, event.framework_name) = (own(), own());
}

fn fill_agent(agent: &mut Agent, text: &str) {
    let own = || text.to_owned();
    (agent.agent_id, agent.hostname, agent.state) = (own(), own(), own());
    (agent.isolation, agent.version, agent.registered_at) = (own(), own(), own());
    agent.attributes = agent.attributes.values().take(1).map(|_| (own(), text.into())).collect();
    agent.features = vec![own()];
    agent.total.other = BTreeMap::from([(own(), own())]);
}

fn fill_framework(framework: &mut Framework, text: &str) {
    let own = || text.to_owned();
    (framework.framework_id, framework.name, framework.state) = (own(), own(), own());
    (framework.user, framework.hostname, framework.principal) = (own(), own(), own());
    (framework.roles, framework.completion_reason, framework.registered_at) =
        (vec![own()], Some(own()), own());
    framework.labels = BTreeMap::from([(own(), own())]);
}

fn fill_offer(offer: &mut Offer, text: &str) {
    let own = || text.to_owned();
    (offer.offer_id, offer.framework_id, offer.agent_id, offer.role) = (own(), own(), own(), own());
}

fn fill_task(task: &mut Task, text: &str) {
    let own = || text.to_owned();
    (task.task_id, task.framework_id, task.agent_id, task.launch_id) = (own(), own(), own(), own());
    (task.name, task.role, task.message, task.hostname, task.user) =
        (own(), own(), own(), own(), Some(own()));
    (task.group, task.executor_id, task.isolation) = (Some(own()), Some(own()), Some(own()));
    (task.created_at, task.started_at, task.command) = (own(), Some(own()), vec![own(), own()]);
    task.healthy = Some(false);
}

fn fill_why(why: &mut Explanation, text: &str) {
    let own = || text.to_owned();
    (why.summary, why.advice) = (own(), Some(own()));
    for cause in &mut why.causes {
        (cause.kind, cause.title, cause.text, cause.since) = (own(), own(), own(), Some(own()));
    }
}

/// Whatever a text says, the page has the same elements with the same attributes.
#[test]
fn no_markup_comes_of_text() {
    let shapes = |html: &str| {
        // The one exception: ANSI colours in output.
        let is_text = |element: &&Element| element.get("class") != Some("ansi red");
        elements(html).iter().filter(is_text).map(Element::shape).collect::<Vec<_>>()
    };
    let hidden = |c: char| {
        (c.is_control() && c != '\n' && c != '\t') || "\u{202e}\u{200f}\u{2066}\u{200b}\u{feff}".contains(c)
    };
    // A digit, because a letter would be capitalized at the start of a sentence and no longer match the ID that is linked.
    for ((name, plain), (_, page)) in pages(&filled("1")).into_iter().zip(pages(&filled(&hostile()))) {
        assert!(page.html.contains("&#60;img src=x onerror=alert(1)&#62;"), "{name} shows no text");
        assert_eq!(shapes(&page.html), shapes(&plain.html), "{name}");
        assert!(!page.html.contains(hidden), "{name}");
        let ids =
            |page: &proffer_pages::Page| page.parts().map(|(id, _)| id.len()).filter(|len| *len < 20).count();
        assert_eq!(page.parts().count(), plain.parts().count(), "{name}");
        assert!(ids(&page) <= ids(&plain), "{name}");
        // A line break begins the next field of the stream, and ends the id in a fragment.
        assert!(page.parts().all(|(id, _)| !id.contains(char::is_control)), "{name}");
    }
}

#[test]
fn what_is_added_to_lists_is_text_too() {
    let mut event = Data::default().events.events.remove(0);
    fill_event(&mut event, &hostile());
    assert_eq!(
        elements(&event_item(&event, 0, true)).iter().filter(|element| element.name == "img").count(),
        0
    );
    let output = elements(&OutputHtml::default().push(&hostile()));
    assert_eq!(output.iter().map(Element::shape).collect::<Vec<_>>(), ["span class"], "only the colour");
}

//! What the pages are rendered from.

use std::collections::BTreeMap;

use proffer_pages::data::*;
use proffer_pages::{self as pages, Page};
use proffer_records::{Explanation, Framework, Task};

use crate::cluster::{self, NOW};
use crate::volumes;

/// One of everything.
#[derive(Clone, Debug)]
pub(crate) struct Data {
    pub(crate) frame: Frame,
    pub(crate) overview: Overview,
    pub(crate) agents: Agents,
    pub(crate) agent: AgentPage,
    pub(crate) tasks: Tasks,
    pub(crate) task: TaskPage,
    pub(crate) frameworks: Frameworks,
    pub(crate) framework: FrameworkPage,
    pub(crate) service: pages::ServicePage,
    pub(crate) job: pages::JobPage,
    pub(crate) package: (pages::InstallForm, proffer_packages::plan::records::Detail),
    pub(crate) roles: Roles,
    pub(crate) volumes: Volumes,
    pub(crate) network: (proffer_records::NetworkDetails, proffer_records::NetworkCheck),
    pub(crate) events: Events,
    pub(crate) masters: Masters,
    pub(crate) problem: Problem,
    pub(crate) no_leader: NoLeader,
    pub(crate) sign_in: SignIn,
}

fn history() -> Vec<Sample> {
    let part = |amount: Amount, hundredths: u64| Amount {
        cpus_milli: amount.cpus_milli * hundredths / 100,
        memory_bytes: amount.memory_bytes / 100 * hundredths,
        disk_bytes: amount.disk_bytes / 100 * (hundredths / 3),
        gpus_milli: amount.gpus_milli * (hundredths / 20) / 5,
    };
    let total =
        Amount { cpus_milli: 1_533_600, memory_bytes: 6 << 40, disk_bytes: 33 << 40, gpus_milli: 32_000 };
    let sample = |n: u64| Sample {
        at_ms: NOW - 20_000 - (50 - n) * 60_000,
        total,
        used: part(total, 35 + n * n % 17),
        offered: part(total, n % 7),
    };
    (0..50).map(sample).collect()
}

fn names(frameworks: &[Framework]) -> BTreeMap<String, String> {
    frameworks.iter().map(|one| (one.framework_id.clone(), one.name.clone())).collect()
}

fn roles(tasks: &[Task]) -> BTreeMap<String, BTreeMap<String, Amount>> {
    let mut roles: BTreeMap<String, BTreeMap<String, Amount>> = BTreeMap::new();
    for task in tasks {
        let amount = roles.entry(task.agent_id.clone()).or_default().entry(task.role.clone()).or_default();
        amount.cpus_milli += task.row.resources.cpus_milli();
        amount.memory_bytes += task.row.resources.memory_bytes();
    }
    roles
}

impl Default for Data {
    fn default() -> Self {
        let tasks = cluster::tasks();
        let agents = cluster::agents(24, &tasks);
        let frameworks = cluster::frameworks(&tasks);
        let status = cluster::status(&agents, &tasks, &frameworks);
        let notice = |kind, title: &str, text: &str| Notice {
            kind,
            title: title.into(),
            text: text.into(),
            href: "/ui/agents/agt_7f3a_c".into(),
        };
        let usage = Usage { cpus_milli: (2_100, 4_000), memory_bytes: (6_657_199_309, 8 << 30) };
        let role = |name: &str, cpus_milli, frameworks: &[usize]| RoleRow {
            role: proffer_records::Role {
                live_tasks: cpus_milli / 2_000,
                exact: proffer_records::RoleAmounts {
                    used: proffer_types::Quantities::scalars(cpus_milli, cpus_milli << 22, 0, 0),
                    guarantee: proffer_types::Quantities::scalars(cpus_milli / 2, 0, 0, 0),
                    ..Default::default()
                },
                ..proffer_records::Role::unused(name)
            },
            volumes: if name == "prod/data" { (2, 20 << 30) } else { (0, 0) },
            frameworks: frameworks.iter().map(|id| (format!("fw_7f3a_{id}"), format!("name-{id}"))).collect(),
        };
        let own = |framework: &str| -> Vec<Task> {
            tasks.iter().filter(|task| task.framework_id == framework).cloned().collect()
        };
        let row = |framework: &Framework| FrameworkRow {
            framework: framework.clone(),
            share_milli: framework.used.cpus as u64 * 1_000 / 1_022,
            offers: framework.live_tasks % 3,
            why: Explanation { summary: "Gets offers".into(), ..Explanation::default() },
        };
        Self {
            frame: Frame {
                index: 1_204_877,
                now_ms: NOW,
                agents: status.agents.clone(),
                live_tasks: tasks.len() as u64,
                frameworks: frameworks.len() as u64,
                masters: 3,
                masters_connected: 3,
                roles: ["*", "ci", "prod/data", "prod/web", "research/bio", "research/vision"]
                    .map(str::to_owned)
                    .to_vec(),
                token: "4f1c".into(),
                user: "ops".into(),
                stream: String::new(),
                sees_cluster: true,
                sees_agents: true,
                may_act: true,
                has_gpus: true,
                sort: Sort::new("", "/ui/tasks".into()),
            },
            overview: Overview {
                status: status.clone(),
                attention: vec![
                    notice(
                        NoticeKind::Lost,
                        "r2-node05 is unreachable",
                        "For 6 min. Its 11 tasks may still run.",
                    ),
                    notice(NoticeKind::Waits, "toolarge gets no offer", "It wants 500 cpus in one piece."),
                    notice(NoticeKind::Failed, "web.7 failed 5 times", "The last time with exit code 7."),
                ],
                history: history(),
                events: cluster::events(),
                frameworks: frameworks.clone(),
            },
            agents: Agents {
                agents: agents.clone(),
                total: 24,
                table: false,
                q: String::new(),
                state: String::new(),
                group: "rack".into(),
                attributes: ["rack", "speed", "zone"].map(str::to_owned).to_vec(),
                roles: roles(&tasks),
                page: Pages { first: 1, rows: 24, ..Pages::default() },
                scaling: Default::default(),
            },
            agent: AgentPage {
                agent: agents[19].clone(),
                tasks: tasks.iter().filter(|task| task.agent_id == agents[19].agent_id).cloned().collect(),
                offers: vec![cluster::offer(1, 20, 21_300)],
                names: names(&frameworks),
                why: Explanation::default(),
                usage: Some(Usage { cpus_milli: (29_400, 63_900), memory_bytes: (121 << 30, 460 << 30) }),
                volumes: volumes::volumes(None),
                reservations: volumes::reservations(None),
            },
            tasks: Tasks {
                tasks: cluster::with_a_failed_one(&tasks),
                names: names(&frameworks),
                states: status.tasks.clone(),
                filter: TaskFilter::default(),
                frameworks: names(&frameworks).into_iter().collect(),
                roles: ["prod/web", "prod/data", "ci"].map(str::to_owned).to_vec(),
                page: Pages {
                    first: 1,
                    rows: 4_001,
                    previous: String::new(),
                    next: "/ui/tasks?page=2".into(),
                },
                found_agents: Matches { first: vec![("agt_7f3a_c".into(), "r2-node05".into())], total: 3 },
                found_frameworks: Matches::default(),
                found_services: Matches::default(),
                found_projects: Matches::default(),
                found_jobs: Matches::default(),
                found_networks: Matches::default(),
            },
            task: TaskPage {
                may_enter: true,
                task: tasks[20].clone(),
                framework: "services".into(),
                timeline: cluster::timeline(),
                output: Output {
                    stream: "stdout".into(),
                    text: "GET /v2/search?q=winter+boots 200 11 ms\nGET /v2/search?q=<b>sale</b> 200\n"
                        .repeat(9),
                    bytes: Some(3_250_586),
                    skipped: 3_234_202,
                    other_bytes: Some(0),
                    problem: String::new(),
                    download: "/ui/tasks/a/b/download".into(),
                },
                files: Ok([
                    ("conf", true, 0),
                    ("stdout", false, 3_250_586),
                    ("heap-before-the-restart.hprof", false, 1 << 30),
                ]
                .map(|(name, is_directory, bytes)| File {
                    name: name.into(),
                    is_directory,
                    bytes,
                    modified_ms: NOW - bytes,
                    href: format!("?path={name}"),
                })
                .to_vec()),
                path: String::new(),
                usage: Some(usage),
                mounts: volumes::mounts(None),
                why: cluster::why(),
            },
            frameworks: Frameworks {
                frameworks: frameworks.iter().map(row).collect(),
                page: Pages { first: 1, rows: 6, ..Pages::default() },
            },
            framework: FrameworkPage {
                framework: frameworks[0].clone(),
                share_milli: 875,
                offers: vec![cluster::offer(1, 21, 21_300)],
                hosts: BTreeMap::from([("agt_7f3a_15".to_owned(), "gpu03".to_owned())]),
                tasks: own("fw_7f3a_1"),
                volumes: volumes::volumes(None),
                why: cluster::why(),
            },
            volumes: volumes::list(None),
            network: crate::networks::sample(None),
            package: crate::packages::sample(None),
            roles: Roles {
                edited: Some(proffer_records::Role::unused("prod")),
                roles: vec![
                    role("prod", 220_000, &[]),
                    role("prod/data", 140_000, &[3, 4]),
                    role("prod/web", 80_000, &[4]),
                    role("research", 224_000, &[]),
                    role("research/bio", 160_000, &[2]),
                    role("*", 0, &[6]),
                ],
            },
            events: Events {
                events: cluster::events(),
                kind: String::new(),
                administers: false,
                before: String::new(),
                older: "/ui/events?before=1204311".into(),
            },
            masters: Masters {
                cluster_id: status.cluster_id,
                term: 7,
                leader_id: 1,
                masters: status.masters,
            },
            service: crate::services::service(None),
            job: crate::jobs::job(None),
            problem: Problem {
                status: 404,
                title: "There is no task “search-api.44”".into(),
                text: "It may have ended long ago: the last 1,000 ended tasks of every framework are kept."
                    .into(),
                links: vec![("All tasks".into(), "/ui/tasks".into()), ("Overview".into(), "/ui".into())],
            },
            sign_in: SignIn {
                host: "m1.cluster.internal:5050".into(),
                to: "/ui/tasks?state=RUNNING".into(),
                problem: "The token is mistyped: its checksum does not match; copy it again".into(),
                typed: Default::default(),
                providers: Vec::new(),
            },
            no_leader: NoLeader {
                masters: vec![
                    ("m1.cluster.internal:5050".into(), "candidate".into()),
                    ("m2.cluster.internal:5050".into(), "unknown".into()),
                    ("m3.cluster.internal:5050".into(), "unknown".into()),
                ],
            },
        }
    }
}

/// Every page in every look, by a name for its file.
pub(crate) fn pages(data: &Data) -> Vec<(&'static str, Page)> {
    let frame = &data.frame;
    let alone = |html| {
        let mut page = Page::default();
        page.html = html;
        page
    };
    let with = |change: fn(&mut Data)| {
        let mut other = data.clone();
        change(&mut other);
        other
    };
    let none = with(|data| {
        data.frame.agents.reachable = 0;
        data.frame.agents.unreachable = 0;
        data.overview.attention.clear();
        data.agents.agents.clear();
        data.agents.page = Pages::default();
        data.tasks.tasks.clear();
        data.tasks.filter.q = "conformr".into();
        data.frameworks.frameworks.clear();
        data.frameworks.page = Pages::default();
        data.events.events.clear();
        data.events.before = "7".into();
    });
    let other = with(|data| {
        data.agents.table = true;
        data.agents.agents.truncate(20);
        data.agent.agent.state = "UNREACHABLE".into();
        data.agent.agent.connected = false;
        data.agent.usage = None;
        data.agent.offers.clear();
        cluster::fail(&mut data.task.task);
        data.task.output = Output { stream: "stderr".into(), ..Output::default() };
        data.task.files = Err("Its agent does not answer.".into());
        data.task.usage = None;
        data.task.timeline.clear();
        data.task.path = "logs/old".into();
        data.framework.framework.state = "DISCONNECTED".into();
        data.framework.framework.remaining_ms = Some(500_000_000);
        data.framework.tasks.clear();
        data.framework.offers.clear();
        data.framework.why = Explanation::default();
        data.masters.masters[2].role = "unknown".into();
    });
    let many = with(|data| data.agents.agents = cluster::agents(700, &[]));
    let some = with(|data| data.agents.agents = cluster::agents(200, &[]));
    let mut all = vec![
        ("index", pages::overview(frame, &data.overview)),
        ("empty", pages::overview(&none.frame, &none.overview)),
        ("agents", pages::agents(frame, &data.agents)),
        ("agents-table", pages::agents(frame, &other.agents)),
        ("agents-none", pages::agents(frame, &none.agents)),
        ("agents-200", pages::agents(frame, &some.agents)),
        ("agents-700", pages::agents(frame, &many.agents)),
        ("agent", pages::agent(frame, &data.agent)),
        ("agent-unreachable", pages::agent(frame, &other.agent)),
        ("tasks", pages::tasks(frame, &data.tasks)),
        ("tasks-none", pages::tasks(frame, &none.tasks)),
        ("task", pages::task(frame, &data.task)),
        ("task-failed", pages::task(frame, &other.task)),
        ("frameworks", pages::frameworks(frame, &data.frameworks)),
        ("frameworks-none", pages::frameworks(frame, &none.frameworks)),
        ("framework", pages::framework(frame, &data.framework)),
        ("framework-away", pages::framework(frame, &other.framework)),
        ("roles", pages::roles(frame, &data.roles)),
        ("events", pages::events(frame, &data.events)),
        ("events-none", pages::events(frame, &none.events)),
        ("masters", pages::masters(frame, &data.masters)),
        ("masters-silent", pages::masters(frame, &other.masters)),
        ("error", alone(pages::problem(Some(frame), &data.problem))),
        ("error-alone", alone(pages::problem(None, &data.problem))),
        ("error-no-leader", alone(pages::no_leader(&data.no_leader))),
        ("sign-in", alone(pages::sign_in(&SignIn { problem: String::new(), ..data.sign_in.clone() }))),
        ("sign-in-failed", alone(pages::sign_in(&data.sign_in))),
    ];
    all.extend(crate::services::all(frame, &data.service));
    all.extend(crate::jobs::all(frame, &data.job));
    all.extend(volumes::all(frame, &data.volumes));
    all.extend(crate::forms::all(frame, &data.network.0.network.name));
    all.extend(crate::networks::all(frame, &data.network));
    all.extend(crate::packages::all(frame, &data.package));
    all.extend(crate::tools::all(data));
    all
}

//! A made-up cluster: the records that pages are made of.

use std::collections::BTreeMap;

use proffer_records::{Agent, Cause, Event, Explanation, Framework, Offer, Status, Task};
use proffer_types::resources::Quantities;
use proffer_types::{
    AgentId, AttributeValue, CellTag, ClusterId, FrameworkId, FrameworkInfo, LaunchId, MasterId, Reason,
    Resources, Role, Source, Status as TaskStatus, TaskId, TaskState,
};
use proffer_wire::rows::{AgentRow, EventRow, FrameworkRow, MasterRow, OfferRow, StatusSummary, TaskRow};

pub(crate) const NOW: u64 = 1_797_606_849_000;
const CELL: CellTag = CellTag(0x7f3a);
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

/// Name, role, cpus and GiB of each task, tasks.
const FRAMEWORKS: [(&str, &str, u64, u64, u64); 6] = [
    ("vision-training", "research/vision", 8, 48, 8),
    ("protein-folding-sweep-2026-12-extended-conformer-search-and-relaxation", "research/bio", 1, 2, 160),
    ("spark-nightly", "prod/data", 4, 12, 35),
    ("services", "prod/web", 2, 4, 40),
    ("ci-runners", "ci", 2, 4, 23),
    ("toolarge", "*", 0, 0, 0),
];

fn resources(text: &str) -> Resources {
    Resources::parse(text).unwrap()
}

/// Without ports, which machines have in common.
fn sum<'a>(all: impl Iterator<Item = &'a Resources>) -> Resources {
    let mut sums = [0; 4];
    for entry in all.flat_map(Resources::entries) {
        sums.iter_mut().zip(entry.quantities.scalar_array()).for_each(|(sum, amount)| *sum += amount);
    }
    Resources::unreserved(Quantities::scalars(sums[0], sums[1], sums[2], sums[3]))
}

pub(crate) fn tasks() -> Vec<Task> {
    let mut tasks = Vec::new();
    for (framework, (name, role, cpus, memory, number)) in FRAMEWORKS.into_iter().enumerate() {
        for index in 0..number {
            let n = tasks.len() as u64;
            let mut row = task_row(n, framework as u64 + 1, &format!("{}.{index}", &name[..6]), role);
            // Each machine with gpus has two of the tasks that want some.
            let (agent, gpus) = if framework == 0 { (18 + index % 4, ";gpus:3.5") } else { (n % 23, "") };
            row.resources = resources(&format!("cpus:{cpus};mem:{memory}GiB;disk:40GiB{gpus}"));
            row.agent = AgentId(agent + 1);
            row.hostname = host(agent);
            tasks.push(Task::new(row, CELL));
        }
    }
    tasks
}

fn task_row(n: u64, framework: u64, name: &str, role: &str) -> TaskRow {
    let states = [TaskState::Staging, TaskState::Killing, TaskState::Unreachable];
    let state = states.get(n as usize % 60).copied().unwrap_or(TaskState::Running);
    TaskRow {
        task_id: TaskId::new(name).unwrap(),
        framework: FrameworkId(framework),
        agent: AgentId(1),
        name: String::new(),
        role: Role::new(role).unwrap(),
        status: TaskStatus {
            wall_ms: NOW - n * MINUTE,
            ..TaskStatus::new(state, Reason::None, Source::Agent)
        },
        resources: Resources::new(),
        created_ms: NOW - n * 7 * MINUTE - 1_000,
        started_ms: (state == TaskState::Running).then(|| NOW - n * 7 * MINUTE - 940),
        finished_ms: None,
        launch: LaunchId(0x9e21 + n),
        image: String::new(),
        unverified_downloads: 0,
        endpoints: Vec::new(),
        kill_ordered: false,
        argv: ["/srv/search", "--shards", "12", "--listen", "0.0.0.0:$PORT0"].map(str::to_owned).to_vec(),
        user: "svc".into(),
        hostname: host(0),
        agent_address: None,
        retired: false,
        group: None,
        executor: String::new(),
        terminal: false,
        published: Vec::new(),
    }
}

/// Lets a task run out of memory.
pub(crate) fn fail(task: &mut Task) {
    task.row.status.state = TaskState::Failed;
    task.state = TaskState::Failed.name();
    task.reason = Some(Reason::OutOfMemory.name());
    task.signal = Some(9);
    task.memory_peak_bytes = Some(32 << 20);
    task.finished_at = Some("2026-12-18T15:13:58Z".into());
    if task.message.is_empty() {
        task.message = "it held 32MiB at its peak, its limit is 32MiB".into();
    }
}

/// A page of tasks.
pub(crate) fn with_a_failed_one(tasks: &[Task]) -> Vec<Task> {
    let mut failed = Task::new(task_row(9, 4, "<img src=x onerror=alert(1)>", "*"), CELL);
    fail(&mut failed);
    std::iter::once(failed).chain(tasks.iter().take(49).cloned()).collect()
}

fn host(n: u64) -> String {
    match n {
        18..22 => format!("gpu{:02}", n - 17),
        22.. => format!("ip-10-42-118-{n}.eu-central-1.compute.internal"),
        _ => format!("r{}-node{:02}", n / 7 + 1, n % 7 + 1),
    }
}

/// `number` agents; the tasks are on the first 23.
pub(crate) fn agents(number: u64, tasks: &[Task]) -> Vec<Agent> {
    let agent = |n: u64| {
        let own: Vec<&Task> = tasks.iter().filter(|task| task.row.agent == AgentId(n + 1)).collect();
        let gpus = (18..22).contains(&n);
        let offered = if n % 5 == 1 { "cpus:4;mem:12GiB" } else { "" };
        let text = |text: &str| AttributeValue::Text(text.to_owned());
        let rack = if number > 100 { format!("a{:02}", n / 40 + 1) } else { format!("r{}", n / 7 + 1) };
        let mut attributes = BTreeMap::from([("rack".to_owned(), text(&rack))]);
        attributes.insert("zone".into(), text(if n.is_multiple_of(2) { "north" } else { "south" }));
        attributes.insert("speed".into(), AttributeValue::Milli(2_500));
        let many = number > 100 && n >= 23;
        let row = AgentRow {
            id: AgentId(n + 1),
            revocable: Default::default(),
            revocable_used: Default::default(),
            hostname: if many { format!("n{n:04}") } else { host(n) },
            address: Some([10, 0, (n / 250) as u8, (n % 250 + 1) as u8].into()),
            state: if n % 40 == 11 { "UNREACHABLE" } else { "REACHABLE" }.into(),
            connected: n % 40 != 11,
            total: resources(if gpus {
                "cpus:63.9;mem:460GiB;disk:3.4TiB;gpus:8;ports:[31000-32000]"
            } else {
                "cpus:63.9;mem:230GiB;disk:1TiB;ports:[31000-32000]"
            }),
            used: if many {
                resources(&format!("cpus:{};mem:{}GiB", n % 60, n % 200))
            } else {
                sum(own.iter().map(|task| &task.row.resources))
            },
            offered: resources(offered),
            attributes,
            isolation: "linux".into(),
            version: "0.1.0".into(),
            registered_ms: NOW - (n + 1) * 26 * HOUR,
            live_tasks: own.len() as u64,
            features: ["checks", "containment", "executor"].map(str::to_owned).into(),
            service: "ACTIVE".into(),
            drain: None,
            windows: Vec::new(),
        };
        Agent::new(row, CELL)
    };
    (0..number).map(agent).collect()
}

pub(crate) fn frameworks(tasks: &[Task]) -> Vec<Framework> {
    let framework = |(index, (name, role, ..)): (usize, (&str, &str, u64, u64, u64))| {
        let id = FrameworkId(index as u64 + 1);
        let own: Vec<&Task> = tasks.iter().filter(|task| task.row.framework == id).collect();
        let away = index == 4;
        let row = FrameworkRow {
            id,
            info: FrameworkInfo {
                name: name.into(),
                roles: vec![Role::new(role).unwrap()],
                hostname: "laptop".into(),
                labels: BTreeMap::from([("team".to_owned(), "search".to_owned())]),
                ..FrameworkInfo::default()
            },
            state: if away { "DISCONNECTED" } else { "CONNECTED" }.into(),
            principal: "oncall".into(),
            live_tasks: own.len() as u64,
            used: sum(own.iter().map(|task| &task.row.resources)),
            offered: resources(""),
            registered_ms: NOW - 41 * MINUTE,
            remaining_ms: away.then_some(6 * 24 * HOUR),
            completion_reason: String::new(),
            demand: Default::default(),
        };
        Framework::new(row, CELL)
    };
    FRAMEWORKS.into_iter().enumerate().map(framework).collect()
}

pub(crate) fn offer(framework: u64, agent: u64, age_ms: u64) -> Offer {
    let row = OfferRow {
        id: format!("off_7f3a_0-7-{age_ms:x}"),
        framework: FrameworkId(framework),
        agent: AgentId(agent),
        role: Role::new("research/vision").unwrap(),
        resources: resources("cpus:8;mem:48GiB;gpus:2"),
        age_ms,
    };
    Offer::new(row, CELL)
}

pub(crate) fn events() -> Vec<Event> {
    let event = |n: u64, kind: &str, state: &str, task: &str, text: &str| {
        let row = EventRow {
            index: 1_204_877 - n,
            kind: kind.into(),
            wall_ms: NOW - n * n * 13 * MINUTE / 3 - 400,
            framework: (!task.is_empty()).then_some(FrameworkId(2)),
            agent: Some(AgentId(12)),
            task_id: task.into(),
            state: state.into(),
            text: text.into(),
            ..EventRow::default()
        };
        Event::new(row, CELL)
    };
    vec![
        event(
            0,
            "TASK_LAUNCHED",
            "STAGING",
            "web.1",
            "task fw_7f3a_2/web.1 is launched on agt_7f3a_c with cpus:1;mem:2GiB",
        ),
        event(1, "TASK_STATUS", "FINISHED", "web.0", "task fw_7f3a_2/web.0: FINISHED after RUNNING"),
        event(
            2,
            "TASK_STATUS",
            "FAILED",
            "<img src=x onerror=alert(1)>",
            "task fw_7f3a_2/<img src=x onerror=alert(1)>: FAILED after RUNNING, oom: it held 32MiB at its peak, its limit is 32MiB",
        ),
        event(3, "TASK_KILL_ORDERED", "", "", "task web.2 on agt_7f3a_c is to end"),
        event(4, "AGENT_REGISTERED", "", "", "agent agt_7f3a_c on r2-node05 registered"),
        event(9, "AGENT_UNREACHABLE", "", "", "agent agt_7f3a_c on r2-node05 is out of contact"),
        event(
            30,
            "FRAMEWORK_DISCONNECTED",
            "",
            "",
            "framework fw_7f3a_5 is disconnected: its failover timeout runs",
        ),
    ]
}

/// How `web.1` came to run.
pub(crate) fn timeline() -> Vec<Event> {
    let event = |state: &str, after_ms: u64, text: &str| {
        let row = EventRow {
            kind: if state == "STAGING" { "TASK_LAUNCHED" } else { "TASK_STATUS" }.into(),
            wall_ms: NOW - 55 * HOUR + after_ms,
            framework: Some(FrameworkId(2)),
            agent: Some(AgentId(12)),
            task_id: "web.1".into(),
            state: state.into(),
            reason: if text.contains("check_changed") { "check_changed" } else { "" }.into(),
            text: format!("task fw_7f3a_2/web.1{text}"),
            ..EventRow::default()
        };
        Event::new(row, CELL)
    };
    vec![
        event("STAGING", 0, " is launched on agt_7f3a_c with cpus:4;mem:8GiB"),
        event("STARTING", 6, ": STARTING after STAGING"),
        event("RUNNING", 53, ": RUNNING after STARTING"),
        event("RUNNING", 4_253, ": RUNNING after RUNNING, check_changed: GET /ready answered 200"),
    ]
}

pub(crate) fn status(agents: &[Agent], tasks: &[Task], frameworks: &[Framework]) -> Status {
    let master = |id, role: &str, index| MasterRow {
        id: MasterId(id),
        addr: format!("m{id}.cluster.internal:5050"),
        role: role.into(),
        index,
        standing: "voter".into(),
        log_level: 2,
    };
    let mut states = BTreeMap::from([("FINISHED".to_owned(), 3_712), ("FAILED".to_owned(), 23)]);
    for task in tasks {
        *states.entry(task.state.to_owned()).or_default() += 1;
    }
    let all = |of: fn(&Agent) -> &Resources| sum(agents.iter().map(of));
    let (total, used, offered) = (all(|a| &a.row.total), all(|a| &a.row.used), all(|a| &a.row.offered));
    let free = total.checked_sub(&used).and_then(|rest| rest.checked_sub(&offered)).unwrap();
    let summary = StatusSummary {
        leader: "m1.cluster.internal:5050".into(),
        leader_id: MasterId(1),
        term: 7,
        masters: vec![
            master(1, "leader", 1_204_877),
            master(2, "follower", 1_204_877),
            master(3, "follower", 1_204_561),
        ],
        agents_reachable: agents.iter().filter(|agent| agent.state == "REACHABLE").count() as u32,
        agents_unreachable: agents.iter().filter(|agent| agent.state != "REACHABLE").count() as u32,
        agents_active: 2,
        agents_out: [0; 3],
        total,
        used,
        offered,
        free,
        tasks: states,
        frameworks: BTreeMap::from([("CONNECTED".to_owned(), frameworks.len() as u64)]),
    };
    Status::new(ClusterId([0x7f; 16]), summary)
}

pub(crate) fn why() -> Explanation {
    let cause = |agents, title: &str, text: &str| Cause {
        kind: "too_small".into(),
        agents,
        title: title.into(),
        text: text.into(),
        since: Some("2026-12-18T15:08:09Z".into()),
    };
    Explanation {
        summary: "It wants 500 cpus in one piece, and the largest agent has 63.9.".into(),
        causes: vec![
            cause(Some(22), "agents are too small", "It wants 500 cpus in one piece."),
            cause(None, "It waits for its turn", "Others hold less."),
        ],
        advice: Some("Ask for 48.9 cpus or fewer.".into()),
    }
}

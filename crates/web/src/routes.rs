//! The routes of the REST interface. This table is also what its OpenAPI document is made of.

use http::Method;

use proffer_wire::operations::Rpc;

/// What a route does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    Status,
    ListTasks,
    GetTask,
    Run,
    KillTask,
    Output,
    ListFiles,
    ReadFile,
    ExplainTask,
    ListAgents,
    GetAgent,
    DrainAgent,
    DeactivateAgent,
    ReactivateAgent,
    RemoveAgent,
    Usage,
    ExplainAgent,
    ListFrameworks,
    GetFramework,
    Teardown,
    ExplainFramework,
    ListEndpoints,
    ListExecutors,
    ListOffers,
    ListMasters,
    Events,
}

/// A parameter of the query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Param {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) text: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Integer,
    Boolean,
}

/// What a route answers with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// A record, by the name of its schema.
    One(&'static str),
    /// An object with a list under this key, and `index`; `next` is the token of the next page.
    List(&'static str, &'static str),
    /// Bytes.
    Bytes,
    /// An empty object once the order is committed.
    Done,
}

pub(super) struct Route {
    /// Whether it changes something, by POST; otherwise it is read with GET.
    pub(super) changes: bool,
    /// Parts in braces stand for one part of the path.
    pub(super) path: &'static str,
    pub(super) op: Op,
    /// The call of the gRPC interface that does the same: whoever may call that may use this.
    pub(super) rpc: Rpc,
    pub(super) id: &'static str,
    pub(super) text: &'static str,
    pub(super) query: &'static [Param],
    /// Fields of the request's JSON body.
    pub(super) body: &'static [Param],
    /// Or the record that it is, by the name of its schema.
    pub(super) record: Option<&'static str>,
    pub(super) answer: Answer,
}

impl Route {
    pub(super) fn method(&self) -> Method {
        if self.changes { Method::POST } else { Method::GET }
    }
}

const fn param(name: &'static str, kind: Kind, text: &'static str) -> Param {
    Param { name, kind, text }
}

const PAGE_SIZE: Param =
    param("page_size", Kind::Integer, "Maximum number of rows, at most 1000 [default: 1000]");
const PAGE_TOKEN: Param = param("page_token", Kind::Text, "`next` from the previous page");
const FRAMEWORK: Param =
    param("framework", Kind::Text, "Filter by framework: its ID, or its name if that is unique");
const AGENT: Param = param("agent", Kind::Text, "Filter by agent: its ID or host name");
const STREAM: Param = param("stream", Kind::Text, "`stdout` or `stderr` [default: stdout]");
const FOLLOW: Param = param("follow", Kind::Boolean, "Keep streaming new output [default: false]");

const fn get(
    path: &'static str,
    op: Op,
    rpc: Rpc,
    id: &'static str,
    text: &'static str,
    answer: Answer,
) -> Route {
    Route { changes: false, path, op, rpc, id, text, query: &[], body: &[], record: None, answer }
}

/// Every route.
pub(super) static ROUTES: &[Route] = &[
    get("/api/v1/status", Op::Status, Rpc::GetStatus, "getStatus", "Cluster summary", Answer::One("Status")),
    Route {
        query: &[
            FRAMEWORK,
            AGENT,
            param("state", Kind::Text, "Filter by comma-separated states, such as RUNNING"),
            param("task_id", Kind::Text, "Filter by task ID"),
            PAGE_SIZE,
            PAGE_TOKEN,
        ],
        ..get(
            "/api/v1/tasks",
            Op::ListTasks,
            Rpc::ListTasks,
            "listTasks",
            "Tasks, ordered by launch",
            Answer::List("tasks", "Task"),
        )
    },
    Route {
        changes: true,
        record: Some("NewTask"),
        ..get(
            "/api/v1/tasks",
            Op::Run,
            Rpc::Subscribe,
            "runTask",
            "Run a task or an array of tasks",
            Answer::One("Launched"),
        )
    },
    get(
        "/api/v1/tasks/{framework}/{task}",
        Op::GetTask,
        Rpc::GetTask,
        "getTask",
        "A task",
        Answer::One("Task"),
    ),
    Route {
        changes: true,
        body: &[param(
            "grace_ms",
            Kind::Integer,
            "Grace period between SIGTERM and SIGKILL; overrides the task's own",
        )],
        ..get(
            "/api/v1/tasks/{framework}/{task}/kill",
            Op::KillTask,
            Rpc::KillTask,
            "killTask",
            "Kill a task",
            Answer::Done,
        )
    },
    Route {
        query: &[
            STREAM,
            param(
                "offset",
                Kind::Integer,
                "Offset of the first byte; a negative value counts from the end [default: 0]",
            ),
            param("limit", Kind::Integer, "Maximum number of bytes [default: no limit]"),
            FOLLOW,
        ],
        ..get(
            "/api/v1/tasks/{framework}/{task}/output",
            Op::Output,
            Rpc::ReadLogs,
            "readOutput",
            "A task's output",
            Answer::Bytes,
        )
    },
    Route {
        query: &[
            param("path", Kind::Text, "A directory relative to the sandbox [default: the sandbox]"),
            PAGE_SIZE,
            PAGE_TOKEN,
        ],
        ..get(
            "/api/v1/tasks/{framework}/{task}/files",
            Op::ListFiles,
            Rpc::ListFiles,
            "listFiles",
            "Files in a task's sandbox",
            Answer::List("files", "File"),
        )
    },
    Route {
        query: &[param("path", Kind::Text, "The file, relative to the sandbox")],
        ..get(
            "/api/v1/tasks/{framework}/{task}/file",
            Op::ReadFile,
            Rpc::ReadFiles,
            "readFile",
            "The contents of a file",
            Answer::Bytes,
        )
    },
    get(
        "/api/v1/tasks/{framework}/{task}/explain",
        Op::ExplainTask,
        Rpc::GetTask,
        "explainTask",
        "Why a task is in its state",
        Answer::One("Explanation"),
    ),
    Route {
        query: &[PAGE_SIZE, PAGE_TOKEN],
        ..get(
            "/api/v1/agents",
            Op::ListAgents,
            Rpc::ListAgents,
            "listAgents",
            "Agents, ordered by id",
            Answer::List("agents", "Agent"),
        )
    },
    get("/api/v1/agents/{agent}", Op::GetAgent, Rpc::GetAgent, "getAgent", "An agent", Answer::One("Agent")),
    Route {
        changes: true,
        body: &[
            param(
                "deadline_ms",
                Kind::Integer,
                "Time until the remaining tasks are killed. With `begins_at`: how long before that time the drain starts [default: 600000]",
            ),
            param(
                "grace_max_ms",
                Kind::Integer,
                "Maximum grace period between SIGTERM and SIGKILL; tasks with a shorter one keep theirs",
            ),
            param(
                "remove",
                Kind::Boolean,
                "Decommission the node: remove the agent once it is drained and disconnected",
            ),
            param(
                "begins_at",
                Kind::Text,
                "Start of the maintenance window, in RFC 3339 [default: the deadline]",
            ),
            param(
                "length_ms",
                Kind::Integer,
                "Length of the maintenance window, after which the agent is reactivated",
            ),
        ],
        ..get(
            "/api/v1/agents/{agent}/drain",
            Op::DrainAgent,
            Rpc::DrainAgent,
            "drainAgent",
            "Drain an agent, now or for a maintenance window",
            Answer::Done,
        )
    },
    Route {
        changes: true,
        ..get(
            "/api/v1/agents/{agent}/deactivate",
            Op::DeactivateAgent,
            Rpc::DeactivateAgent,
            "deactivateAgent",
            "Stop scheduling new tasks on an agent",
            Answer::Done,
        )
    },
    Route {
        changes: true,
        body: &[param("windows", Kind::Boolean, "Also cancel maintenance windows")],
        ..get(
            "/api/v1/agents/{agent}/reactivate",
            Op::ReactivateAgent,
            Rpc::ReactivateAgent,
            "reactivateAgent",
            "Return an agent to service",
            Answer::Done,
        )
    },
    Route {
        changes: true,
        body: &[param("with_tasks", Kind::Boolean, "Remove it even if tasks may still be running on it")],
        ..get(
            "/api/v1/agents/{agent}/gone",
            Op::RemoveAgent,
            Rpc::RemoveAgent,
            "removeAgent",
            "Remove an agent whose node will not return",
            Answer::Done,
        )
    },
    get(
        "/api/v1/agents/{agent}/usage",
        Op::Usage,
        Rpc::WatchUsage,
        "getUsage",
        "Resource usage of an agent and its tasks, measured over half a second",
        Answer::One("Usage"),
    ),
    get(
        "/api/v1/agents/{agent}/explain",
        Op::ExplainAgent,
        Rpc::GetAgent,
        "explainAgent",
        "Why an agent's resources are not offered, or to whom",
        Answer::One("Explanation"),
    ),
    Route {
        query: &[
            param("completed", Kind::Boolean, "Include completed frameworks [default: false]"),
            PAGE_SIZE,
            PAGE_TOKEN,
        ],
        ..get(
            "/api/v1/frameworks",
            Op::ListFrameworks,
            Rpc::ListFrameworks,
            "listFrameworks",
            "Frameworks, ordered by id",
            Answer::List("frameworks", "Framework"),
        )
    },
    get(
        "/api/v1/frameworks/{framework}",
        Op::GetFramework,
        Rpc::GetFramework,
        "getFramework",
        "A framework",
        Answer::One("Framework"),
    ),
    Route {
        changes: true,
        ..get(
            "/api/v1/frameworks/{framework}/teardown",
            Op::Teardown,
            Rpc::TeardownFramework,
            "teardownFramework",
            "Tear down a framework and kill its tasks",
            Answer::Done,
        )
    },
    get(
        "/api/v1/frameworks/{framework}/explain",
        Op::ExplainFramework,
        Rpc::GetFramework,
        "explainFramework",
        "Why a framework gets no offers, or which",
        Answer::One("Explanation"),
    ),
    Route {
        query: &[
            FRAMEWORK,
            param("dns", Kind::Text, "Only of tasks with this DNS name, such as web.marathon.mesos"),
            PAGE_SIZE,
            PAGE_TOKEN,
        ],
        ..get(
            "/api/v1/endpoints",
            Op::ListEndpoints,
            Rpc::ListEndpoints,
            "listEndpoints",
            "The ports of tasks that are not terminal, by task and then in the order of PORT0, PORT1 and so on",
            Answer::List("endpoints", "TaskEndpoint"),
        )
    },
    Route {
        query: &[
            FRAMEWORK,
            param("ended", Kind::Boolean, "Include terminated executors [default: false]"),
            PAGE_SIZE,
            PAGE_TOKEN,
        ],
        ..get(
            "/api/v1/executors",
            Op::ListExecutors,
            Rpc::ListExecutors,
            "listExecutors",
            "Executors of frameworks, ordered by launch",
            Answer::List("executors", "Executor"),
        )
    },
    get(
        "/api/v1/offers",
        Op::ListOffers,
        Rpc::ListOffers,
        "listOffers",
        "Outstanding offers",
        Answer::List("offers", "Offer"),
    ),
    get(
        "/api/v1/masters",
        Op::ListMasters,
        Rpc::ListMasters,
        "listMasters",
        "Masters",
        Answer::List("masters", "Master"),
    ),
    Route {
        query: &[
            param(
                "after",
                Kind::Text,
                "Return events after this position: a log index, or `next` or `id` from an earlier response",
            ),
            param("limit", Kind::Integer, "Maximum number of events, at most 1000 [default: 1000]"),
            param(
                "follow",
                Kind::Boolean,
                "Stream server-sent events, as does `Accept: text/event-stream` [default: false]",
            ),
        ],
        ..get(
            "/api/v1/events",
            Op::Events,
            Rpc::WatchEvents,
            "listEvents",
            "State changes, in log order",
            Answer::List("events", "Event"),
        )
    },
];

/// What a path names.
pub(super) enum Found {
    /// With the parts of the path that are in braces, decoded.
    Route(&'static Route, Vec<String>),
    /// There is such a path, for other methods only.
    OtherMethod(String),
    Nothing,
}

pub(super) fn find(method: &Method, path: &str) -> Found {
    let mut others: Vec<&str> = Vec::new();
    for route in ROUTES {
        let Some(parts) = parts(route.path, path) else { continue };
        if route.method() == *method || (*method == Method::HEAD && !route.changes) {
            return Found::Route(route, parts);
        }
        others.push(if route.changes { "POST" } else { "GET" });
    }
    if others.is_empty() { Found::Nothing } else { Found::OtherMethod(others.join(", ")) }
}

fn parts(template: &str, path: &str) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    let (mut wanted, mut given) = (template.split('/'), path.split('/'));
    loop {
        match (wanted.next(), given.next()) {
            (None, None) => return Some(parts),
            (Some(name), Some(part)) if name.starts_with('{') && !part.is_empty() => {
                parts.push(percent_encoding::percent_decode_str(part).decode_utf8().ok()?.into_owned());
            }
            (Some(name), Some(part)) if name == part => {}
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_found_with_their_parts() {
        let found = |method, path: &str| match find(&method, path) {
            Found::Route(route, parts) => (route.id.to_owned(), parts),
            Found::OtherMethod(methods) => (methods, Vec::new()),
            Found::Nothing => Default::default(),
        };
        let (id, parts) = found(Method::GET, "/api/v1/tasks/fw_1_2/a%20b%2Fc");
        assert_eq!((id.as_str(), parts), ("getTask", vec!["fw_1_2".into(), "a b/c".into()]));
        assert_eq!(found(Method::POST, "/api/v1/tasks/a/b/kill").0, "killTask");
        assert_eq!(found(Method::DELETE, "/api/v1/tasks/a/b").0, "GET");
        for path in ["/api/v1/tasks/", "/api/v1/tasks/a", "/api/v1/tasks/a/%ff", "/api/v1", "/api/v2/tasks"] {
            assert_eq!(found(Method::GET, path).0, "", "{path}");
        }
        let mut ids: Vec<_> = ROUTES.iter().map(|route| route.id).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), ROUTES.len());
    }
}

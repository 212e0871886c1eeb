//! What the pages are made of.

use std::collections::BTreeMap;

use proffer_records::{
    Agent, AgentCounts, Event, Explanation, Framework, Master, Offer, Reservation, Status, Task, Volume,
};
use proffer_types::Resources;
use proffer_types::resources::ScalarKind;
use proffer_types::volume::VolumeState;

/// What every page has around its own content.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The log index of the data.
    pub index: u64,
    /// The wall clock in milliseconds since 1970.
    pub now_ms: u64,
    pub agents: AgentCounts,
    /// Tasks that have not ended.
    pub live_tasks: u64,
    /// Frameworks that are not completed.
    pub frameworks: u64,
    pub masters: u64,
    /// Masters that the leader is connected to, and itself.
    pub masters_connected: u64,
    /// The roles of all frameworks, each once and sorted. They are coloured by their place here, on every page alike.
    pub roles: Vec<String>,
    /// The secret that each form sends back as `token`.
    pub token: String,
    /// Who has signed in; empty where nobody has to.
    pub user: String,
    /// Where the page's stream of changes is, such as `/ui/stream?page=...`; empty for a page without one.
    pub stream: String,
    /// Whether the reader may see the overview and the masters.
    pub sees_cluster: bool,
    /// Whether the reader may see agents.
    pub sees_agents: bool,
    /// Whether the reader may use the page's actions, such as killing its task.
    pub may_act: bool,
    /// Whether any agent has GPUs. If not, tables have no column for them.
    pub has_gpus: bool,
    /// The order of the page's table.
    pub sort: Sort,
}

/// The order of a table, from the parameter `sort`: `cpus`, or `-cpus` for descending.
#[derive(Clone, Debug, Default)]
pub struct Sort {
    /// The column; empty for the table's default order.
    pub key: String,
    pub descending: bool,
    /// The page's URL without `sort` and `page`.
    pub address: String,
}

impl Sort {
    /// Parses the parameter.
    pub fn new(given: &str, address: String) -> Self {
        let key = given.strip_prefix('-');
        Self {
            key: key.unwrap_or(given).to_owned(),
            descending: key.is_some_and(|key| !key.is_empty()),
            address,
        }
    }

    /// The value of the parameter.
    pub fn text(&self) -> String {
        format!("{}{}", if self.descending { "-" } else { "" }, self.key)
    }
}

/// The sign-in page.
#[derive(Clone, Debug, Default)]
pub struct SignIn {
    /// By what name the browser reaches this master; empty if another one passes on what it asks.
    pub host: String,
    /// The page to which signing in leads.
    pub to: String,
    /// Why the last attempt failed; empty for the first.
    pub problem: String,
    /// The form that was submitted without a session.
    pub typed: crate::Typed,
    /// Each identity provider's name, with the URL that begins a sign-in.
    pub providers: Vec<(String, String)>,
}

/// `/ui`: the cluster at a glance.
#[derive(Clone, Debug)]
pub struct Overview {
    pub status: Status,
    /// What needs somebody, the most urgent first.
    pub attention: Vec<Notice>,
    /// One sample a minute, the oldest first; at most 60.
    pub history: Vec<Sample>,
    /// The newest first.
    pub events: Vec<Event>,
    /// Those with most cpus first.
    pub frameworks: Vec<Framework>,
}

/// Something that needs somebody.
#[derive(Clone, Debug)]
pub struct Notice {
    pub kind: NoticeKind,
    pub title: String,
    pub text: String,
    /// The page that tells more.
    pub href: String,
}

/// Why something needs somebody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoticeKind {
    /// An agent or a master is out of contact.
    Lost,
    /// Something waits.
    Waits,
    /// Something is insecure.
    Risk,
    /// Something failed.
    Failed,
}

/// The pool at one moment, in thousandths of cpus and gpus and in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    pub total: Amount,
    pub used: Amount,
    pub offered: Amount,
}

/// An amount of each kind of resource that has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub cpus_milli: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub gpus_milli: u64,
}

impl From<&Resources> for Amount {
    fn from(resources: &Resources) -> Self {
        Self {
            cpus_milli: resources.cpus_milli(),
            memory_bytes: resources.memory_bytes(),
            disk_bytes: resources.scalar(ScalarKind::Disk),
            gpus_milli: resources.scalar(ScalarKind::Gpus),
        }
    }
}

/// `/ui/agents`.
#[derive(Clone, Debug)]
pub struct Agents {
    /// All that the filter lets through, by host name.
    pub agents: Vec<Agent>,
    /// How many there are without the filter.
    pub total: u64,
    /// `topology` or `table`.
    pub table: bool,
    /// What was searched for.
    pub q: String,
    /// `REACHABLE`, `UNREACHABLE` or empty.
    pub state: String,
    /// The attribute that the topology is grouped by; empty for none.
    pub group: String,
    /// All attributes' names.
    pub attributes: Vec<String>,
    /// What tasks hold, by agent's id and role. The topology is coloured by it; without it, bars have one colour.
    pub roles: BTreeMap<String, BTreeMap<String, Amount>>,
    pub page: Pages,
    /// The current or last scaling operation.
    pub scaling: proffer_records::Scaling,
}

/// Which part of a long list is shown.
#[derive(Clone, Debug, Default)]
pub struct Pages {
    /// The first row's number, from 1.
    pub first: u64,
    /// Rows in the whole list.
    pub rows: u64,
    /// Links to the pages before and after; empty for none.
    pub previous: String,
    pub next: String,
}

/// `/ui/agents/ID`.
#[derive(Clone, Debug)]
pub struct AgentPage {
    pub agent: Agent,
    /// Its tasks that have not ended, at most a few hundred.
    pub tasks: Vec<Task>,
    pub offers: Vec<Offer>,
    /// The names of the frameworks in `offers` and `tasks`, by id.
    pub names: BTreeMap<String, String>,
    pub why: Explanation,
    pub usage: Option<Usage>,
    pub volumes: Vec<Volume>,
    pub reservations: Vec<Reservation>,
}

/// What is used at this moment.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// Measured on the machine: used and total.
    pub cpus_milli: (u64, u64),
    pub memory_bytes: (u64, u64),
}

/// `/ui/tasks`.
#[derive(Clone, Debug)]
pub struct Tasks {
    /// The newest first.
    pub tasks: Vec<Task>,
    /// The names of the frameworks, by id.
    pub names: BTreeMap<String, String>,
    /// Number of tasks by state, without the filter.
    pub states: BTreeMap<String, u64>,
    pub filter: TaskFilter,
    pub frameworks: Vec<(String, String)>,
    pub roles: Vec<String>,
    pub page: Pages,
    /// Agents that match the search.
    pub found_agents: Matches,
    /// Frameworks that match the search.
    pub found_frameworks: Matches,
    /// Services that match the search.
    pub found_services: Matches,
    /// Compose projects that match the search, by their groups.
    pub found_projects: Matches,
    /// Jobs that match the search.
    pub found_jobs: Matches,
    /// Networks that match the search, by the addresses of their pages.
    pub found_networks: Matches,
}

/// Search results of one kind.
#[derive(Clone, Debug, Default)]
pub struct Matches {
    /// ID and name of the first few.
    pub first: Vec<(String, String)>,
    pub total: u64,
}

/// As in the address.
#[derive(Clone, Debug, Default)]
pub struct TaskFilter {
    pub q: String,
    pub framework: String,
    pub role: String,
    pub agent: String,
    pub state: String,
}

/// `/ui/tasks/FRAMEWORK/TASK`.
#[derive(Clone, Debug)]
pub struct TaskPage {
    /// Whether the reader may run commands in it.
    pub may_enter: bool,
    pub task: Task,
    pub framework: String,
    /// What became of it, the oldest first, as far as it is kept.
    pub timeline: Vec<Event>,
    pub output: Output,
    /// The files in its sandbox, or why there are none to see.
    pub files: Result<Vec<File>, String>,
    /// The directory that `files` lists, below the sandbox; empty for the sandbox itself.
    pub path: String,
    /// Absent for a task that does not run, or whose agent does not answer.
    pub usage: Option<Usage>,
    pub why: Explanation,
    pub mounts: Vec<Mount>,
}

/// A persistent volume of a task.
#[derive(Clone, Debug)]
pub struct Mount {
    /// `ROLE/NAME`.
    pub name: String,
    pub path: String,
    pub writable: bool,
    /// Absent if it no longer exists, or the reader may not view it.
    pub volume: Option<Volume>,
}

/// The end of a task's output.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// `stdout` or `stderr`.
    pub stream: String,
    /// The last part of it, as far as it is text.
    pub text: String,
    /// Bytes in the whole stream; absent if unknown.
    pub bytes: Option<u64>,
    /// Bytes before `text` that are not shown.
    pub skipped: u64,
    /// Bytes in the task's other stream; absent if unknown.
    pub other_bytes: Option<u64>,
    /// Why it cannot be read; empty if it can.
    pub problem: String,
    /// Where the whole stream can be downloaded.
    pub download: String,
}

/// The most files that a page shows.
pub const FILES_MAX: u32 = 500;

/// A file in a sandbox.
#[derive(Clone, Debug)]
pub struct File {
    pub name: String,
    pub is_directory: bool,
    pub bytes: u64,
    pub modified_ms: u64,
    /// Where it is read, or listed.
    pub href: String,
}

/// `/ui/frameworks`.
#[derive(Clone, Debug)]
pub struct Frameworks {
    /// Those that hold most first.
    pub frameworks: Vec<FrameworkRow>,
    pub page: Pages,
}

/// A framework in the list.
#[derive(Clone, Debug)]
pub struct FrameworkRow {
    pub framework: Framework,
    /// The largest part of any one resource that it holds, in thousandths.
    pub share_milli: u64,
    pub offers: u64,
    pub why: Explanation,
}

/// `/ui/frameworks/ID`.
#[derive(Clone, Debug)]
pub struct FrameworkPage {
    pub framework: Framework,
    pub share_milli: u64,
    pub offers: Vec<Offer>,
    /// The host names of the agents in `offers`, by id.
    pub hosts: BTreeMap<String, String>,
    /// Its tasks that have not ended, at most a few hundred.
    pub tasks: Vec<Task>,
    /// Why it gets what it gets.
    pub why: Explanation,
    /// The volumes that it created.
    pub volumes: Vec<Volume>,
}

/// `/ui/roles`.
#[derive(Clone, Debug)]
pub struct Roles {
    /// Each parent before its children.
    pub roles: Vec<RoleRow>,
    /// The role whose form is shown. Without a name, the form asks for one.
    pub edited: Option<proffer_records::Role>,
}

/// A role in the list.
#[derive(Clone, Debug)]
pub struct RoleRow {
    pub role: proffer_records::Role,
    /// Id and name.
    pub frameworks: Vec<(String, String)>,
    /// The number of volumes in it and its sub-roles, and their total size.
    pub volumes: (u64, u64),
}

/// `/ui/volumes`.
#[derive(Clone, Debug, Default)]
pub struct Volumes {
    /// One page of those that pass the filter.
    pub volumes: Vec<Volume>,
    pub page: Pages,
    /// The first of those that pass the filter, idle ones first, each with whether the reader may unreserve it.
    pub reservations: Vec<(Reservation, bool)>,
    /// How many pass it.
    pub reservations_found: u64,
    pub filter: VolumeFilter,
    /// The number of volumes and reservations in each [`Group`], by its place in [`Group::ALL`].
    pub groups: [u64; 5],
    /// The number of all volumes, and their total size.
    pub total: (u64, u64),
}

/// As in the URL.
#[derive(Clone, Debug, Default)]
pub struct VolumeFilter {
    pub q: String,
    pub role: String,
    pub agent: String,
    pub group: Group,
}

/// A selection of volumes and reservations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Group {
    #[default]
    All,
    /// No task uses them.
    Idle,
    /// Their framework is completed.
    Orphans,
    /// An agent has their data, and the masters have no record.
    Unclaimed,
    /// Their data is missing or lost, or their agent reports an error.
    Problems,
}

impl Group {
    /// In the order of the page.
    pub const ALL: [Self; 5] = [Self::All, Self::Idle, Self::Orphans, Self::Unclaimed, Self::Problems];

    /// Its value of the parameter `group`.
    pub fn key(self) -> &'static str {
        ["", "idle", "orphans", "unclaimed", "problems"][self as usize]
    }

    /// Whether a volume belongs to it.
    pub fn has(self, volume: &Volume) -> bool {
        match self {
            Self::All => true,
            Self::Idle => volume.state == VolumeState::Ready && !volume.in_use,
            Self::Orphans => volume.orphan,
            Self::Unclaimed => volume.state == VolumeState::Unclaimed,
            Self::Problems => {
                matches!(
                    VolumeState::from_name(&volume.state),
                    Some(VolumeState::Missing | VolumeState::Lost)
                ) || !volume.message.is_empty()
            }
        }
    }

    /// Whether a reservation belongs to it.
    pub fn has_reservation(self, reservation: &Reservation) -> bool {
        self == Self::All
            || (self == Self::Idle && reservation.idle)
            || (self == Self::Orphans && reservation.orphan)
    }
}

/// `/ui/events`.
#[derive(Clone, Debug)]
pub struct Events {
    /// The newest first.
    pub events: Vec<Event>,
    /// `tasks`, `agents`, `frameworks`, `masters`, `access` or empty.
    pub kind: String,
    /// Whether the reader is told who may come in.
    pub administers: bool,
    /// The log index that the list begins below; empty for the newest.
    pub before: String,
    /// The link to older ones; empty if none are kept.
    pub older: String,
}

/// `/ui/masters`.
#[derive(Clone, Debug)]
pub struct Masters {
    pub cluster_id: String,
    pub term: u64,
    pub leader_id: u64,
    pub masters: Vec<Master>,
}

/// Anything that is not there or was refused.
#[derive(Clone, Debug)]
pub struct Problem {
    /// The HTTP status.
    pub status: u16,
    /// What is wrong, in a sentence.
    pub title: String,
    /// Why, and what to do.
    pub text: String,
    /// Where to go on: text and address.
    pub links: Vec<(String, String)>,
}

/// Shown by a master that knows no leader.
#[derive(Clone, Debug)]
pub struct NoLeader {
    /// Address and state of each master, as far as this one knows.
    pub masters: Vec<(String, String)>,
}

//! States and roles: a shape or a colour, and a word.

use std::collections::BTreeMap;

use proffer_marathon::status::Status;
use proffer_packages::plan::records::PodState;
use proffer_records::{Agent, Framework, Happening, Volume};
use proffer_types::TaskState;
use proffer_types::states::{
    FrameworkPhase, JobState, MaintenanceState, MasterRole, Reachability, VolumeUse,
};
use proffer_types::volume::VolumeState;

use crate::data::Frame;

/// How lines are drawn in the shapes.
macro_rules! line {
    ($rest:literal) => {
        concat!(
            r#"<path fill="none" stroke="currentColor" stroke-width="1.6" stroke-linecap="round" stroke-linejoin="round" "#,
            $rest,
            "/>"
        )
    };
}
macro_rules! ring {
    ($rest:literal) => {
        concat!(
            r#"<circle cx="6" cy="6" r="4.6" fill="none" stroke="currentColor" stroke-width="1.6""#,
            $rest,
            "/>"
        )
    };
}

const DOTTED: &str = ring!(r#" stroke-linecap="round" stroke-dasharray="1.2 2.4""#);
const HALF: &str = concat!(ring!(""), r#"<path d="M6 2.8a3.2 3.2 0 0 1 0 6.4z" fill="currentColor"/>"#);
const DISC: &str = r#"<circle cx="6" cy="6" r="4.4" fill="currentColor"/>"#;
const MINUS: &str = concat!(ring!(""), line!(r#"d="M4 6h4""#));
pub(crate) const LOST: &str =
    line!(r#"d="M3.4 2.2a4.6 4.6 0 0 0 0 7.6M8.6 2.2a4.6 4.6 0 0 1 0 7.6M6 4.5v3""#);
pub(crate) const TICK: &str = line!(r#"d="m2 6.5 2.7 2.7L10 3.5""#);
pub(crate) const CROSS: &str = line!(r#"d="m2.5 2.5 7 7m0-7-7 7""#);
const SQUARE: &str = r#"<rect x="2.2" y="2.2" width="7.6" height="7.6" rx="1" fill="currentColor"/>"#;
const DIAMOND: &str = line!(r#"d="M6 1 11 6l-5 5-5-5zM6 4v2.2M6 8v.01""#);
const FALLEN: &str = line!(r#"d="M6 1.5v8M2.8 6.5 6 9.7l3.2-3.2""#);
const DASH: &str = line!(r#"d="M2 6h8""#);
const RING: &str = ring!("");
const CROWN: &str = r#"<path d="m1.5 4 2.2 2L6 2.2 8.3 6l2.2-2-.8 5.5H2.3z" fill="currentColor"/>"#;
const CYCLE: &str =
    line!(r#"d="M10.3 5A4.5 4.5 0 0 0 2.2 3.6M1.7 7a4.5 4.5 0 0 0 8.1 1.4M2 1.3v2.5h2.5M10 10.7V8.2H7.5""#);
pub(crate) const GLASS: &str =
    line!(r#"d="M3 1.5h6M3 10.5h6M3.7 1.5c0 3 4.6 3.5 4.6 9M8.3 1.5c0 3-4.6 3.5-4.6 9""#);
pub(crate) const WARNING: &str = line!(r#"d="M6 1.2 11.3 10.6H.7zM6 4.8v2.4M6 9v.01""#);

/// Needs somebody, or did.
pub(crate) const BAD: &str = "bad";
pub(crate) const WARN: &str = "warn";
const PAST: &str = "past";

/// The states of tasks in the order in which they are listed.
pub(crate) const TASK_STATES: [TaskState; 11] = [
    TaskState::Running,
    TaskState::Staging,
    TaskState::Starting,
    TaskState::Killing,
    TaskState::Unreachable,
    TaskState::Failed,
    TaskState::Error,
    TaskState::Killed,
    TaskState::Dropped,
    TaskState::GoneByOperator,
    TaskState::Finished,
];

/// A state as it is shown.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct State {
    /// [`BAD`], [`WARN`], `past` or nothing.
    pub(crate) class: &'static str,
    /// The inside of an `<svg>` of 12 by 12.
    pub(crate) icon: &'static str,
    pub(crate) word: String,
}

impl State {
    fn new(word: &str, (class, icon): (&'static str, &'static str)) -> Self {
        Self { class, icon, word: sentence(word) }
    }
}

pub(crate) fn task(state: &str) -> State {
    let look = match TaskState::from_name(state) {
        Some(TaskState::Staging) => ("", DOTTED),
        Some(TaskState::Starting) => ("", HALF),
        Some(TaskState::Running) => ("", DISC),
        Some(TaskState::Killing) => ("", MINUS),
        Some(TaskState::Unreachable) => (WARN, LOST),
        Some(TaskState::Finished) => (PAST, TICK),
        Some(TaskState::Failed) => (BAD, CROSS),
        Some(TaskState::Killed) => (PAST, SQUARE),
        Some(TaskState::Error) => (BAD, DIAMOND),
        Some(TaskState::Dropped) => (WARN, FALLEN),
        Some(TaskState::GoneByOperator) => (WARN, DASH),
        _ => ("", RING),
    };
    State::new(state, look)
}

pub(crate) fn protection(state: proffer_records::backup::Protection) -> State {
    use proffer_records::backup::Protection::{Excluded, Failed, Good, Overdue, Pending, Removed, Running};
    let look = match state {
        Good => ("", DISC),
        Pending => ("", DOTTED),
        Running => ("", HALF),
        Failed => (BAD, CROSS),
        Overdue => (WARN, GLASS),
        Excluded | Removed => (PAST, RING),
    };
    State::new(state.name(), look)
}

pub(crate) fn certificate(state: proffer_marathon::status::CertificateState) -> State {
    use proffer_marathon::status::CertificateState::{Failed, Pending, Valid};
    let look = match state {
        Valid => ("", DISC),
        Pending => ("", HALF),
        Failed => (BAD, CROSS),
        _ => (PAST, RING),
    };
    State::new(state.name(), look)
}

pub(crate) fn happening(kind: Happening) -> State {
    let look = match kind {
        Happening::Failure | Happening::DeploymentFailed | Happening::RunFailed => (BAD, CROSS),
        Happening::Problem => (WARN, WARNING),
        Happening::Deployed | Happening::RunSucceeded | Happening::Recovery => ("", TICK),
        Happening::Change => ("", CYCLE),
        _ => (PAST, SQUARE),
    };
    State::new(kind.name(), look)
}

/// Out of contact, out of service, or neither.
pub(crate) fn agent(agent: &Agent) -> State {
    let reachable = agent.state == Reachability::Reachable;
    let word =
        if reachable && agent.service != MaintenanceState::Active { &agent.service } else { &agent.state };
    let look = match (Reachability::from_name(word), MaintenanceState::from_name(word)) {
        (Some(Reachability::Reachable), _) => ("", DISC),
        (Some(Reachability::Unreachable), _) => (WARN, LOST),
        (_, Some(MaintenanceState::Draining)) => (WARN, FALLEN),
        (_, Some(MaintenanceState::Drained | MaintenanceState::Deactivated)) => (PAST, MINUS),
        _ => ("", RING),
    };
    State::new(word, look)
}

pub(crate) fn framework(framework: &Framework) -> State {
    let state = framework.state.as_str();
    let look = match FrameworkPhase::from_name(state) {
        // `proffer run --detach` has no scheduler by design.
        Some(FrameworkPhase::Disconnected) if framework.ends_with_tasks => {
            return State::new("detached", ("", RING));
        }
        Some(FrameworkPhase::Connected) => ("", DISC),
        Some(FrameworkPhase::Completed) => ("", TICK),
        _ => (PAST, RING),
    };
    State::new(state, look)
}

pub(crate) fn service(status: Status) -> State {
    let look = match status {
        Status::Deploying => ("", CYCLE),
        Status::Running => ("", DISC),
        Status::Waiting => (WARN, GLASS),
        Status::Delayed => (BAD, WARNING),
        Status::Idle => (PAST, RING),
        Status::Suspended => (PAST, MINUS),
    };
    State::new(status.name(), look)
}

/// By the status of a job, of a run, or of a scheduled time without a run.
pub(crate) fn job(status: &str) -> State {
    let look = match JobState::from_name(status) {
        Some(JobState::Waiting) => ("", GLASS),
        Some(JobState::Starting) => ("", HALF),
        Some(JobState::Active) => ("", DISC),
        Some(JobState::Stopping) => ("", MINUS),
        Some(JobState::Succeeded) => (PAST, TICK),
        Some(JobState::Failed) => (BAD, CROSS),
        Some(JobState::Overdue | JobState::Blocked) => (BAD, WARNING),
        Some(JobState::Missed | JobState::Skipped) => (WARN, DASH),
        Some(JobState::Scheduled) => ("", DOTTED),
        Some(JobState::Paused | JobState::Held) => (PAST, MINUS),
        _ => (PAST, RING),
    };
    State::new(status, look)
}

pub(crate) fn pod(state: PodState) -> State {
    match state {
        PodState::Placing => State::new("placing", (WARN, GLASS)),
        PodState::Pending => State::new("pending", ("", DOTTED)),
        PodState::Starting => State::new("starting", ("", HALF)),
        PodState::Ready => State::new("ready", ("", DISC)),
        PodState::Failing => State::new("failing", (BAD, CROSS)),
        PodState::Unreachable => State::new("unreachable", (WARN, LOST)),
        PodState::Stopping => leaving("stopping"),
        PodState::Stopped => State::new("stopped", (PAST, SQUARE)),
        PodState::Removing => leaving("removing"),
    }
}

pub(crate) fn leaving(word: &str) -> State {
    State::new(word, ("", MINUS))
}

pub(crate) fn volume(volume: &Volume) -> State {
    match VolumeState::from_name(&volume.state) {
        Some(VolumeState::Ready) => reservation(!volume.in_use),
        _ => volume_state(&volume.state),
    }
}

/// Also the states that a service gives its volumes.
pub(crate) fn volume_state(state: &str) -> State {
    let look = match VolumeState::from_name(state) {
        _ if state == VolumeUse::Attached => ("", DISC),
        _ if state == VolumeUse::Wiping => (PAST, MINUS),
        Some(VolumeState::Creating) => ("", DOTTED),
        Some(VolumeState::Restoring) => (WARN, HALF),
        Some(VolumeState::Destroying) => (PAST, MINUS),
        Some(VolumeState::Unclaimed) => (WARN, DIAMOND),
        Some(VolumeState::Missing) => (BAD, CROSS),
        Some(VolumeState::Lost) => (BAD, LOST),
        _ => (PAST, RING),
    };
    State::new(state, look)
}

pub(crate) fn reservation(idle: bool) -> State {
    if idle { State::new("idle", (PAST, RING)) } else { State::new("in use", ("", DISC)) }
}

/// By the word that masters use for one another, or a sentence about one.
pub(crate) fn master(role: &str) -> State {
    match MasterRole::from_name(role) {
        Some(MasterRole::Leader) => State::new(role, ("", CROWN)),
        Some(MasterRole::Follower | MasterRole::Candidate) => State::new(role, ("", RING)),
        Some(MasterRole::Unknown) => State::new("unreachable", (WARN, LOST)),
        _ => State::new(role, (PAST, RING)),
    }
}

/// Class and icon of an event, by its kind and the new state in it.
pub(crate) fn event(kind: &str, state: &str) -> (&'static str, &'static str) {
    let look = match kind.rsplit_once('_').unwrap_or((kind, "")) {
        ("TASK" | "EXECUTOR", "STATUS") => {
            let state = task(state);
            (state.class, state.icon)
        }
        ("TASK" | "EXECUTOR", "LAUNCHED") => ("", DOTTED),
        ("TASK_KILL" | "EXECUTOR_KILL", _) => ("", MINUS),
        ("AGENT", "UNREACHABLE") => (WARN, LOST),
        ("AGENT", "REMOVED") => (WARN, DASH),
        ("FRAMEWORK", "DISCONNECTED") => ("", RING),
        ("FRAMEWORK", "UPDATED") => ("", CYCLE),
        ("FRAMEWORK", "COMPLETED") => ("", TICK),
        ("CLUSTER" | "LEADER", _) => ("", CROWN),
        ("ACCESS", "WITHDRAWN") | ("ACCESS_TOKEN" | "ACCESS_NODE", "REVOKED") => ("", MINUS),
        _ => ("", DISC),
    };
    // What is over is no news.
    if look.0 == PAST { ("", look.1) } else { look }
}

/// `GONE_BY_OPERATOR` as `Gone by operator`.
pub(crate) fn sentence(word: &str) -> String {
    capital(&word.to_lowercase().replace('_', " "))
}

/// `text` as a whole sentence. A command at its end stays as it is typed.
pub fn statement(text: &str) -> String {
    let end = if text.is_empty() || text.ends_with(['.', '!', '?', '`']) { "" } else { "." };
    // The name of a program is never capitalized.
    (if text.starts_with("proffer") { text.to_owned() } else { capital(text) }) + end
}

/// `text` with a capital at its beginning.
pub(crate) fn capital(text: &str) -> String {
    let mut chars = text.chars();
    let first: String = chars.next().into_iter().flat_map(char::to_uppercase).collect();
    first + chars.as_str()
}

/// A role with its colour.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Role {
    pub(crate) name: String,
    pub(crate) colour: &'static str,
}

/// The colours of the roles: the same on every page.
pub(crate) struct Palette<'a>(BTreeMap<&'a str, &'static str>);

impl<'a> Palette<'a> {
    pub(crate) fn new(frame: &'a Frame) -> Self {
        const COLOURS: [&str; 6] = ["r1", "r2", "r3", "r4", "r5", "r7"];
        let named = frame.roles.iter().filter(|role| *role != "*").map(String::as_str);
        Self(named.zip(COLOURS.into_iter().cycle()).chain([("*", "r6")]).collect())
    }

    /// That of what tasks use, for a role that no framework has.
    pub(crate) fn colour(&self, role: &str) -> &'static str {
        self.0.get(role).copied().unwrap_or("u")
    }

    pub(crate) fn role(&self, name: &str) -> Role {
        Role { name: name.to_owned(), colour: self.colour(name) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_words() {
        assert_eq!(task("GONE_BY_OPERATOR").word, "Gone by operator");
        assert_eq!([sentence(""), sentence("östlich"), sentence("A")], ["", "Östlich", "A"]);
        assert_eq!(master("unknown").word, "Unreachable");
        assert_eq!(["", "it is gone", "Why?"].map(statement), ["", "It is gone.", "Why?"]);
    }

    #[test]
    fn every_state_has_a_shape_of_its_own() {
        let mut icons: Vec<&str> = TASK_STATES.iter().map(|state| task(state.name()).icon).collect();
        icons.sort_unstable();
        icons.dedup();
        assert_eq!(icons.len(), TASK_STATES.len());
    }

    #[test]
    fn events_about_failures_stand_out() {
        assert_eq!(event("TASK_STATUS", "FAILED"), (BAD, CROSS));
        assert_eq!(event("TASK_STATUS", "FINISHED"), ("", TICK));
        assert_eq!(event("TASK_KILL_ORDERED", ""), ("", MINUS));
        assert_eq!(event("AGENT_UNREACHABLE", ""), (WARN, LOST));
        assert_eq!([event("", ""), event("NEW_KIND", "")], [("", DISC); 2]);
    }
}

//! The masters and their log.

use askama::Template;
use proffer_records::Master;
use proffer_types::states::{MasterRole, Standing};

use crate::data::{Frame, Masters};
use crate::format::{count, things};
use crate::frame::{Place, Top};
use crate::look::{self, State};
use crate::meter::scaled;
use crate::page::Page;
use crate::words::Fact;

/// Entries that the drawing shows at least, so that a master that is one behind is level to the eye.
const WINDOW_MIN: u64 = 1_000;
/// Where the leader's log ends in the drawing, which is 1,000 wide.
const END: u64 = 977;

#[derive(Template)]
#[template(path = "masters.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    sub: String,
    silent: Vec<String>,
    masters: Vec<Row>,
    facts: Vec<Fact>,
}

struct Row {
    id: u64,
    address: String,
    /// What it is besides a voter.
    note: &'static str,
    state: State,
    index: String,
    lag: String,
    width: u64,
}

/// `/ui/masters`.
pub fn masters(frame: &Frame, data: &Masters) -> Page {
    let newest = newest(&data.masters);
    let window = data.masters.iter().map(|master| newest.saturating_sub(master.index)).max().unwrap_or(0);
    let window = window.max(WINDOW_MIN);
    let row = |master: &Master| {
        let behind = newest.saturating_sub(master.index);
        Row {
            id: master.id,
            address: master.addr.clone(),
            note: match Standing::from_name(&master.standing) {
                Some(Standing::Learner) => "Learner: replicates the log but does not vote.",
                Some(Standing::Leaving) => "Leaving once another master replaces it.",
                _ => "",
            },
            state: look::master(&master.role),
            index: count(master.index),
            lag: lag(master, &data.masters),
            width: END - scaled(behind, window, END),
        }
    };
    let silent = data.masters.iter().filter(|master| master.role == MasterRole::Unknown);
    let title = if data.leader_id == 0 {
        "No leader".into()
    } else {
        format!("Master {} is the leader", data.leader_id)
    };
    Page::of(&View {
        top: Top::new(frame, Place::Masters, "Masters"),
        title,
        sub: sub(frame),
        silent: silent.map(|master| format!("Master {} is unreachable.", master.id)).collect(),
        masters: data.masters.iter().map(row).collect(),
        facts: vec![
            Fact::id("ID", data.cluster_id.clone()),
            Fact::text("Term", count(data.term)),
            Fact::text("Log index", count(newest)),
        ],
    })
}

fn newest(masters: &[Master]) -> u64 {
    masters.iter().map(|master| master.index).max().unwrap_or(0)
}

/// How far the log of `master` is behind that of the first of them.
pub(crate) fn lag(master: &Master, masters: &[Master]) -> String {
    match newest(masters).saturating_sub(master.index) {
        _ if master.role == MasterRole::Leader => "Leader".into(),
        _ if master.role == MasterRole::Unknown => "Unreachable".into(),
        0 => "In sync".into(),
        behind => format!("{} behind", count(behind)),
    }
}

/// Who answers, and how many more may be lost.
fn sub(frame: &Frame) -> String {
    let (all, there) = (frame.masters, frame.masters_connected);
    let answer = format!("{} of {} reachable.", count(there), things(all, "master"));
    let spare = there.saturating_sub(all / 2 + 1);
    let rest = match (all, spare) {
        (0 | 1, _) => "While it is down, tasks keep running but none can be launched.".into(),
        (_, 0) => "If one more fails, quorum is lost: tasks keep running but none can be launched.".into(),
        (_, 1) => "The cluster tolerates the failure of one master.".into(),
        (_, spare) => format!("The cluster tolerates the failure of {spare} masters."),
    };
    if all <= 1 { format!("It is the only master. {rest}") } else { format!("{answer} {rest}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(role: &str, index: u64) -> Master {
        Master {
            id: 1,
            addr: "m1:5050".into(),
            role: role.into(),
            index,
            standing: "voter".into(),
            log_level: 2,
        }
    }

    #[test]
    fn lags_are_measured_from_the_first() {
        let all = [
            master("leader", 2_000),
            master("follower", 2_000),
            master("follower", 800),
            master("unknown", 0),
        ];
        let lags: Vec<String> = all.iter().map(|master| lag(master, &all)).collect();
        assert_eq!(lags, ["Leader", "In sync", "1,200 behind", "Unreachable"]);
    }
}

//! What is shown instead of a page.

use askama::Template;

use crate::data::{Frame, NoLeader, Problem};
use crate::frame::{Place, Top};
use crate::look::{self, State};
use crate::page::Page;
use crate::url;

#[derive(Template)]
#[template(path = "problem.html")]
struct Within<'a> {
    top: Top<'a>,
    problem: &'a Problem,
    links: Vec<(String, String)>,
}

#[derive(Template)]
#[template(path = "alone.html")]
struct Alone<'a> {
    title: &'a str,
    text: &'a str,
    links: Vec<(String, String)>,
    status: u16,
}

#[derive(Template)]
#[template(path = "no-leader.html")]
struct Leaderless {
    /// How many must agree, and of how many.
    majority: (usize, usize),
    masters: Vec<(State, String)>,
}

/// Anything that is not there or was refused. Without a frame it stands alone.
pub fn problem(frame: Option<&Frame>, problem: &Problem) -> String {
    let links = problem.links.iter().map(|(text, href)| (text.clone(), url::local(href))).collect();
    match frame {
        Some(frame) => {
            let top = Top::new(frame, Place::Nowhere, problem.title.clone());
            Page::of(&Within { top, problem, links }).html
        }
        None => {
            Page::of(&Alone { title: &problem.title, text: &problem.text, links, status: problem.status })
                .html
        }
    }
}

/// Shown by a master that knows no leader.
pub fn no_leader(data: &NoLeader) -> String {
    let all = data.masters.len();
    let masters = data.masters.iter().map(|(address, state)| (look::master(state), address.clone()));
    Page::of(&Leaderless { majority: (all / 2 + 1, all), masters: masters.collect() }).html
}

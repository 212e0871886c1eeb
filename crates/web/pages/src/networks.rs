//! Named networks, and the result of testing one.

use askama::Template;
use proffer_records::{NamedNetwork, NetworkCheck, NetworkDetails};

use crate::data::Frame;
use crate::frame::{Place, Top};
use crate::page::Page;

#[derive(Template)]
#[template(path = "networks.html")]
struct List<'a> {
    top: Top<'a>,
    networks: &'a [NamedNetwork],
    q: &'a str,
}

/// `/ui/networks`, with those that match the filter `q`.
pub fn networks(frame: &Frame, networks: &[NamedNetwork], q: &str) -> Page {
    Page::of(&List { top: Top::new(frame, Place::Networks, "Networks"), networks, q })
}

#[derive(Template)]
#[template(path = "network.html")]
struct One<'a> {
    top: Top<'a>,
    data: &'a NetworkDetails,
    check: Option<&'a NetworkCheck>,
    used_by: &'a [String],
    here: String,
}

/// `/ui/networks/TEAM/NAME`, and with a test's result `/ui/networks/TEAM/NAME/check`.
pub fn network(
    frame: &Frame,
    data: &NetworkDetails,
    check: Option<&NetworkCheck>,
    used_by: &[String],
) -> Page {
    let here = crate::url::network(&data.network.team, &data.network.name);
    Page::of(&One {
        top: Top::new(frame, Place::Networks, data.network.name.clone()),
        data,
        check,
        used_by,
        here,
    })
}

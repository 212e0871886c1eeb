//! What pages call the tasks of services and packages, whose ids are not meant for people.

use proffer_marathon::InstanceName;
use proffer_packages::plan::TaskName;

/// `shop/api #2` or `kafka broker-0`; `None` for other tasks.
pub fn task_name(id: &str) -> Option<String> {
    let of_package = || TaskName::parse(id).map(|name| format!("{} {}", name.package, name.pod));
    InstanceName::of(id).map(|name| name.to_string()).or_else(of_package)
}

/// The name, or else the id.
pub(crate) fn or_id(id: &str) -> String {
    task_name(id).unwrap_or_else(|| id.to_owned())
}

/// `text` with names in place of task ids. Commands between backticks keep the ids, which they need.
pub(crate) fn in_text(text: &str) -> String {
    let named = |word: &str| {
        let id = word.trim_end_matches([' ', '.', ',', ':']);
        or_id(id) + &word[id.len()..]
    };
    let piece = |(at, piece): (usize, &str)| match at % 2 {
        0 => piece.split_inclusive(' ').map(named).collect(),
        _ => piece.to_owned(),
    };
    Vec::from_iter(text.split('`').enumerate().map(piece)).join("`")
}

/// The name without its service.
pub(crate) fn short(id: &str) -> String {
    task_name(id).and_then(|name| Some(name.split_once(' ')?.1.to_owned())).unwrap_or_else(|| id.to_owned())
}

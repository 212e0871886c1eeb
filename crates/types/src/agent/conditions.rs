//! What is wrong or unusual on an agent's node.

use std::collections::BTreeMap;

use super::firewall::Chain;
use crate::limits::NAME_BYTES_MAX;
use crate::network::{Ipv4Net, encryption};

/// The most problems with devices that an agent reports.
pub const DEVICE_PROBLEMS_MAX: usize = 9;

/// The default describes a usual, healthy node. Each change makes the agent reconnect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Conditions {
    /// Why it can start no task, such as a full disk. It then advertises only what its tasks hold.
    pub cannot_start_tasks: Option<String>,
    /// The directory whose file system will soon be full.
    pub low_disk: Option<String>,
    /// The kinds of resources of which its tasks hold more than it has, because it returned with less.
    pub tasks_hold_more: Vec<String>,
    /// Its reserved resources are not offered, because not all masters support reservations. Set by the masters.
    pub reservations_withheld: bool,
    /// Why devices are not offered.
    pub device_problems: Vec<String>,
    /// The features that failed their test on the node, each with the cause and a remedy.
    pub missing_features: BTreeMap<String, String>,
    /// The chains that drop container traffic.
    pub firewall_drops: Vec<Chain>,
    pub underlay: Underlay,
    /// Most other nodes do not respond through the tunnel, although it reaches the leader.
    pub isolated: bool,
    /// Its part in the encryption of named networks.
    pub encryption: encryption::Report,
}

impl Conditions {
    /// A sentence to append to a message, if the agent reports why it lacks one of these features.
    pub fn explain_missing(&self, host: &str, features: &[&str]) -> Option<String> {
        features
            .iter()
            .find_map(|name| self.missing_features.get(*name))
            .map(|why| format!(". On {host}, {why}"))
    }
}

/// What the overlay needs to know of the node's own network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Underlay {
    /// `None` stands for [`UNDERLAY_MTU`](crate::network::UNDERLAY_MTU).
    pub mtu: Option<u32>,
    /// Its routes and subnets that overlap a named network.
    pub overlaps: Vec<Ipv4Net>,
    /// Why it cannot take part in the overlay at all.
    pub failure: Option<String>,
}

/// Shortens a text to what masters accept in a condition or an attribute.
pub fn one_line(text: &str) -> String {
    let mut line = text.replace(char::is_control, " ");
    line.truncate(line.floor_char_boundary(NAME_BYTES_MAX));
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_fits_an_attribute() {
        let line = one_line(&format!("no\nspace {}", "ü".repeat(NAME_BYTES_MAX)));
        assert!(line.starts_with("no space ü") && line.len() <= NAME_BYTES_MAX);
    }
}

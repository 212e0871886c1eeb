//! Names the users of a secret, network or volume that is about to be removed.

use std::io::IsTerminal;

use serde_json::Value;

use super::{Cluster, confirm, pod_volume};
use crate::fail::Failure;
use crate::render::text::clean;
use crate::render::warn;

/// Prints them as a warning, and returns them. With `ask`, a person at a terminal must confirm; a script is never stopped.
pub(super) async fn report(
    cluster: &Cluster,
    kind: &str,
    name: &str,
    ask: bool,
) -> Result<Vec<String>, Failure> {
    let all: Value =
        Box::pin(pod_volume::get(cluster, &format!("used-by/{kind}s"))).await.unwrap_or_default();
    let users: Vec<String> = serde_json::from_value(all["used_by"][name].clone()).unwrap_or_default();
    if !users.is_empty() {
        warn(&format!("the {kind} {name} is used by {}", users.join(", ")));
        if ask && std::io::stdin().is_terminal() {
            confirm(&format!("tasks that need {} cannot start without it", clean(name)))?;
        }
    }
    Ok(users)
}

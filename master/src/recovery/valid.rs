//! What opens the cluster after a backup was restored: whatever was revoked since then does so again.

use proffer_records::text::{clean, time};
use proffer_registry::Registry;
use proffer_types::access::{Account, AccountToken, Node, NodeRole};
use proffer_types::maintenance::Moment;

/// The valid credentials, for the operator to review. Empty if the cluster is not secured.
pub(super) fn list(registry: &Registry, wall_ms: u64) -> String {
    let now = Moment { at: registry.time(), wall_ms };
    let cell = registry.cluster().unwrap_or_default().tag();
    let node = |node: &Node| match node.role {
        NodeRole::Master(id) => format!("  master {} ({}), as root", id.0, clean(&node.name)),
        NodeRole::Agent(Some(id)) => format!("  agent {} ({})", id.text(cell), clean(&node.name)),
        NodeRole::Agent(None) => format!("  agent with the key {} ({})", node.key, clean(&node.name)),
    };
    let lasts = |token: &&AccountToken| !token.until.is_some_and(|until| until.has_come(now));
    let token = |token: &AccountToken| match token.until {
        Some(until) => format!("{} until {}", token.id, time(until.wall_ms)),
        None => token.id.to_string(),
    };
    let account = |account: &Account| {
        let join = |parts: Vec<String>| if parts.is_empty() { "none".into() } else { parts.join(", ") };
        let grants = join(account.grants.iter().map(ToString::to_string).collect());
        let tokens = join(account.tokens.iter().filter(lasts).map(token).collect());
        format!("  account {}: grants {grants}; tokens {tokens}", clean(&account.name))
    };
    let access = registry.access();
    let lines: Vec<String> =
        access.nodes().filter(|node| !node.revoked).map(node).chain(access.accounts().map(account)).collect();
    if lines.is_empty() {
        return String::new();
    }
    format!(
        "These credentials are valid, even if they were revoked after the backup was saved:\n{}\n\
         Once the master runs, revoke them again where needed: `proffer auth revoke TOKEN|ACCOUNT|KEY`. An agent that trusts \
         only a CA created after the backup needs `proffer join` again.\n",
        lines.join("\n")
    )
}

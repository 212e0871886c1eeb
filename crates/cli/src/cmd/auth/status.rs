//! `proffer auth status`

use std::path::Path;

use proffer_client::access::{self, Account, GetAccessResponse, Grant, JoinToken, Node, PlainCaller};
use proffer_types::AgentId;
use proffer_types::CellTag;
use proffer_types::access::Protection;
use serde_json::{Value, json};

use super::{KEY_DIGITS, keys};
use crate::args::access::Places;
use crate::cmd::Cluster;
use crate::fail::Failure;
use crate::node::root;
use crate::render::{Cell, Out, tell, text};

pub(super) async fn status(cluster: &Cluster, out: &Out) -> Result<(), Failure> {
    let access = access::get(&cluster.admin).await?;
    let cell = cluster.cell();
    out.said(&record(&access, cell), &for_people(&access, cell, text::now_ms(), out))?;
    for account in access.accounts.iter().filter(|_| !out.is_quiet()) {
        let grants = account.grants.iter().filter_map(|grant| grant.to_record().ok());
        grants.for_each(|grant| super::warn_if_shared(&account.name, &grant));
    }
    let local = root::keyring(Path::new(Places::CONFIG_DIR));
    if !out.is_quiet() && local.is_ok_and(|(keyring, dir)| !keys::was_shown(&keyring, &dir)) {
        tell!(
            "the recovery key has not been saved, and backups cannot be restored without it: run `proffer auth recovery-key`"
        );
    }
    Ok(())
}

/// Never has a secret, or what one could be found by.
fn record(access: &GetAccessResponse, cell: CellTag) -> Value {
    let end = |ms: u64| (ms > 0).then(|| text::time(ms));
    let account = |account: &Account| {
        let tokens = account.tokens.iter().map(|token| {
            json!({ "id": token.id, "until": end(token.until_ms), "from": token.from, "browser": token.browser, "previous_ca": token.previous_ca })
        });
        let grants = account.grants.iter().map(|grant| {
            let permissions = grant.to_record().ok().as_ref().map(super::permissions);
            json!({ "grant": grant_text(grant), "users": grant.users, "permissions": permissions })
        });
        json!({ "name": account.name, "grants": grants.collect::<Vec<_>>(), "tokens": tokens.collect::<Vec<_>>() })
    };
    let join_token = |token: &JoinToken| {
        let node = if token.for_masters { "master" } else { "agent" };
        json!({ "id": token.id, "for": node, "uses": token.uses, "until": end(token.until_ms), "revoked": token.revoked, "previous_ca": token.previous_ca })
    };
    let node = |node: &Node| {
        json!({
            "key": node.key,
            "hostname": node.hostname,
            "agent_id": (node.agent_id > 0).then(|| AgentId(node.agent_id).text(cell)),
            "master_id": (node.master_id > 0).then_some(node.master_id),
            "token_id": Some(&node.token_id).filter(|id| !id.is_empty()),
            "revoked": node.revoked,
        })
    };
    let plain = |caller: &PlainCaller| json!({ "address": caller.address, "last_seen": text::time(caller.last_seen_ms), "method": caller.method });
    json!({
        "encryption": access.encryption,
        "authorities": access.authorities.iter().map(|authority| authority.number).collect::<Vec<_>>(),
        "accounts": access.accounts.iter().map(account).collect::<Vec<_>>(),
        "join_tokens": access.join_tokens.iter().map(join_token).collect::<Vec<_>>(),
        "nodes": access.nodes.iter().map(node).collect::<Vec<_>>(),
        "plain_callers": access.plain_callers.iter().map(plain).collect::<Vec<_>>(),
    })
}

fn for_people(access: &GetAccessResponse, cell: CellTag, now_ms: u64, out: &Out) -> String {
    let encryption = match Protection::from_name(&access.encryption) {
        Some(Protection::Required) => "all connections are encrypted",
        Some(Protection::Optional) => "TLS is optional; `proffer auth require-tls` makes it mandatory",
        _ => "connections are not encrypted; run `sudo proffer init` on a master to enable TLS",
    };
    let mut parts = vec![format!("{encryption}\n")];
    if access.authorities.len() > 1 {
        parts.push("a previous CA is still trusted; `proffer auth retire-ca` retires it\n".into());
    }
    let mut table = |titles: &[&str], rows: Vec<Vec<String>>| {
        if !rows.is_empty() {
            let clean = |row: Vec<String>| {
                row.iter().map(|cell| Cell::new(text::or_dash(text::clean(cell)))).collect()
            };
            parts.push(out.table(titles, &[], rows.into_iter().map(clean).collect()));
        }
    };
    let grants = |account: &Account| account.grants.iter().map(grant_text).collect::<Vec<_>>().join(" ");
    let accounts = access.accounts.iter().map(|account| vec![account.name.clone(), grants(account)]);
    table(&["ACCOUNT", "GRANTS"], accounts.collect());
    let pinned = |previous: bool| if previous { "previous".to_owned() } else { String::new() };
    let of_accounts = access.accounts.iter().flat_map(|account| {
        account.tokens.iter().map(|token| {
            let what =
                if token.browser { format!("{} (browser)", account.name) } else { account.name.clone() };
            vec![
                token.id.clone(),
                what,
                ends(token.until_ms, now_ms),
                token.from.join(" "),
                pinned(token.previous_ca),
            ]
        })
    });
    let of_nodes = access.join_tokens.iter().map(|token| {
        let kind = if token.for_masters { "masters" } else { "agents" };
        let end = match token {
            JoinToken { revoked: true, .. } => "revoked".into(),
            JoinToken { uses: 0, .. } => "used up".into(),
            token => ends(token.until_ms, now_ms),
        };
        vec![
            token.id.clone(),
            format!("join, {} {kind}", token.uses),
            end,
            String::new(),
            pinned(token.previous_ca),
        ]
    });
    table(&["TOKEN", "FOR", "EXPIRES", "FROM", "CA"], of_accounts.chain(of_nodes).collect());
    let nodes = access.nodes.iter().map(|node| {
        let id = match (node.master_id, node.agent_id) {
            (0, 0) => "agent".to_owned(),
            (0, agent) => AgentId(agent).text(cell),
            (master, _) => format!("master {master}"),
        };
        let by = match node.token_id.as_str() {
            "" if node.master_id > 0 => "proffer init",
            "" => "enrolled without encryption",
            token => token,
        };
        let state = if node.revoked { "revoked" } else { "valid" };
        vec![id, node.hostname.clone(), state.into(), by.into(), node.key.chars().take(KEY_DIGITS).collect()]
    });
    table(&["NODE", "HOST", "STATE", "JOINED BY", "KEY"], nodes.collect());
    let plain = access.plain_callers.iter().map(|caller| {
        vec![caller.address.clone(), text::age(caller.last_seen_ms, now_ms), caller.method.clone()]
    });
    table(&["WITHOUT ENCRYPTION", "SEEN", "CALL"], plain.collect());
    // There is a master's at least.
    if access.encryption != Protection::Off && access.nodes.is_empty() {
        parts.push("only administrators of the whole cluster see machines and join tokens\n".into());
    }
    parts.join("\n")
}

pub(super) fn grant_text(grant: &Grant) -> String {
    format!("{}:{}", grant.policy, grant.roles)
}

/// When a token ends, in one unit.
fn ends(until_ms: u64, now_ms: u64) -> String {
    match until_ms {
        0 => "never".into(),
        until if until <= now_ms => "expired".into(),
        until => format!("in {}", text::age(now_ms, until)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Format;
    use proffer_client::access::AccountToken;

    #[test]
    fn everything_that_opens_something_is_listed_and_no_secret() {
        let secret_sha256 = vec![0xab; 32].into();
        let token = AccountToken {
            id: "abcdefghijkl".into(),
            secret_sha256,
            until_ms: 7_201_000,
            ..Default::default()
        };
        let grant = Grant { policy: "admin".into(), roles: "/".into(), users: Vec::new() };
        let access = GetAccessResponse {
            encryption: "optional".into(),
            accounts: vec![Account {
                name: "ops\u{1b}[31m".into(),
                grants: vec![grant],
                tokens: vec![token],
            }],
            join_tokens: vec![JoinToken {
                id: "mnopqrstuvwx".into(),
                for_masters: true,
                ..Default::default()
            }],
            nodes: vec![Node {
                key: "0123456789abcdef0123".into(),
                agent_id: 28,
                revoked: true,
                ..Default::default()
            }],
            ..Default::default()
        };
        let out = Out::new(Format::Table, false);
        let text = for_people(&access, CellTag(0x7f3a), 1_000, &out);
        for part in [
            "require-tls",
            "admin:/",
            "abcdefghijkl",
            "in 2h",
            "used up",
            "agt_7f3a_1c",
            "revoked",
            "0123456789abcdef",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(!text.contains('\u{1b}'), "a name cannot colour the terminal");
        let json = record(&access, CellTag(0x7f3a)).to_string();
        assert!(json.contains("\"until\":\"1970-01-01T02:00:01Z\"") && !json.contains("secret"), "{json}");
    }
}

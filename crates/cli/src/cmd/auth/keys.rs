//! The keys of the cluster, as people need them.

use std::path::Path;

use proffer_client::access::{self, Order, RetireAuthorities};
use proffer_identity::Pin;
use proffer_identity::authority::certificate_pem;
use proffer_identity::keyring::Keyring;
use serde_json::json;

use crate::args::access::Places;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::node::root;
use crate::render::{Out, tell, text};

/// `proffer auth ca`
pub(super) async fn authorities(cluster: &Cluster, out: &Out) -> Result<(), Failure> {
    let known = access::get(&cluster.admin).await?.authorities;
    if known.is_empty() {
        let what = "this cluster has no CA: it is not secured";
        return Err(Failure::new(Code::NotFound, what).next("run `sudo proffer init` on one of its masters"));
    }
    let list = known.iter().map(|authority| {
        let certificate = authority.certificate.to_vec().into();
        let pin = Pin::of(&certificate).map(|pin| pin.to_string());
        (authority.number, certificate_pem(&certificate), pin)
    });
    let list: Vec<_> = list.collect();
    let text: String = list.iter().map(|(_, pem, _)| pem.as_str()).collect();
    let record = |(number, pem, pin): &(u32, String, Option<String>)| json!({ "number": number, "pem": pem, "pin": pin });
    out.said(&json!({ "authorities": list.iter().map(record).collect::<Vec<_>>() }), &text)
}

/// `proffer auth retire-ca`, which names everyone that it locks out.
pub(super) async fn retire(cluster: &Cluster, out: &Out) -> Result<(), Failure> {
    // Read first: the caller's own token may be among them.
    let (known, agents) = (access::get(&cluster.admin).await?, cluster.admin.agents().await?);
    access::change(&cluster.admin, Order::RetireAuthorities(RetireAuthorities {})).await?;
    if known.authorities.len() < 2 {
        let record = json!({ "retired": true, "tokens": [], "agents": [] });
        return out.said(&record, "only the newest CA is trusted: there was none to retire");
    }
    let now_ms = text::now_ms();
    let mut tokens: Vec<(&str, String)> = Vec::new();
    for account in &known.accounts {
        let pinned = account.tokens.iter().filter(|token| token.previous_ca);
        let valid = pinned.filter(|token| token.until_ms == 0 || token.until_ms > now_ms);
        tokens.extend(valid.map(|token| (&*token.id, format!("account {}", text::clean(&account.name)))));
    }
    let pinned = known.join_tokens.iter().filter(|token| token.previous_ca);
    let valid = pinned.filter(|token| !token.revoked && token.uses > 0 && token.until_ms > now_ms);
    tokens.extend(valid.map(|token| (&*token.id, "join token".to_owned())));
    let offline = agents.iter().filter(|agent| !agent.connected);
    let offline: Vec<String> = offline.map(|agent| agent.id.text(cluster.cell())).collect();
    let mut lines = vec![
        "only the newest CA is trusted. Tokens and CA files from before the last rotation can no longer connect"
            .to_owned(),
    ];
    lines.extend(tokens.iter().map(|(id, owner)| format!("  token {id} ({owner})")));
    if !offline.is_empty() {
        lines.push(format!(
            "these agents are offline, and need `proffer join` if they missed the rotation: {}",
            offline.join(" ")
        ));
    }
    let pin = super::providers::new_pin(cluster).await;
    let ids: Vec<&str> = tokens.iter().map(|(id, _)| *id).collect();
    out.said(&json!({ "retired": true, "tokens": ids, "agents": offline }), &(lines.join("\n") + &pin))
}

/// `proffer auth recovery-key`
pub(super) fn recovery_key(out: &Out) -> Result<(), Failure> {
    let (keyring, dir) = root::keyring(Path::new(Places::CONFIG_DIR))?;
    let key = keyring.cluster_key.text();
    out.said(&json!({ "recovery_key": *key, "cluster_id": keyring.cluster.to_string() }), &key)?;
    keyring.note_copied(&dir).map_err(|error| Failure::new(Code::Failed, format!("cannot write {error}")))?;
    if !out.is_quiet() {
        tell!("store this key separately from backups: together they decrypt the cluster's secrets");
    }
    Ok(())
}

/// Whether somebody has copied the cluster key that is in use.
pub(crate) fn was_shown(keyring: &Keyring, dir: &Path) -> bool {
    keyring.was_copied(dir)
}

//! The verbs.

pub(crate) mod admin;
pub(crate) mod agent;
mod audit;
pub(crate) mod auth;
mod backup;
pub(crate) mod backups;
pub(crate) mod certificate;
pub(crate) mod cluster;
pub(crate) mod complete;
pub(crate) mod context;
pub(crate) mod dev;
pub(crate) mod doctor;
mod encryption;
pub(crate) mod events;
pub(crate) mod executor;
pub(crate) mod framework;
pub(crate) mod history;
pub(crate) mod image;
pub(crate) mod init;
pub(crate) mod interactive;
pub(crate) mod job;
pub(crate) mod join;
mod logs;
pub(crate) mod master;
mod merge;
pub(crate) mod network;
pub(crate) mod notify;
mod own_role;
pub(crate) mod package;
mod pod_volume;
pub(crate) mod problems;
mod push;
pub(crate) mod reset;
pub(crate) mod role;
pub(crate) mod run;
pub(crate) mod secret;
pub(crate) mod service;
mod sign_in;
pub(crate) mod task;
pub(crate) mod top;
mod used_by;
pub(crate) mod volume;
mod volume_move;
pub(crate) mod what_if;

use std::io::{BufRead, IsTerminal};

use proffer_client::AdminClient;
use proffer_types::CellTag;

use crate::fail::{Code, Failure};
use crate::render::{Offer, Out, Status, tell};

/// The cluster that verbs speak to.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) masters: Vec<String>,
    pub(crate) admin: AdminClient,
    /// Whether notices are unwanted.
    pub(crate) quiet: bool,
    /// The stored context that is in use.
    pub(crate) context: Option<String>,
    /// Whether the credentials are a session from an identity provider.
    pub(crate) has_session: bool,
}

impl Cluster {
    pub(crate) fn new(masters: Vec<String>, out: &Out) -> Self {
        Self {
            admin: AdminClient::new(&masters),
            masters,
            quiet: out.is_quiet(),
            context: None,
            has_session: false,
        }
    }

    /// The tag in this cluster's ids, known after the first answer.
    pub(crate) fn cell(&self) -> CellTag {
        self.admin.cell()
    }
}

/// Asks the person at the terminal to confirm `what`. Fails without a terminal.
pub(crate) fn confirm(what: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new(Code::Usage, what).next("nothing was changed: add --yes to confirm"));
    }
    tell!("{what}\nThis cannot be undone. Continue? [y/N]");
    let answer = std::io::stdin().lock().lines().next().and_then(Result::ok).unwrap_or_default();
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(Code::Failed, "cancelled: nothing was changed")),
    }
}

/// `proffer version`
pub(crate) fn version(out: &Out) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    let line = |_: &serde_json::Value| format!("proffer {version}");
    out.line(&serde_json::json!({ "version": version }), line).map(drop)
}

/// `proffer status`
pub(crate) async fn status(cluster: &Cluster, out: &Out) -> Result<(), Failure> {
    let (view, summary) = cluster.admin.status().await?;
    let warnings = Box::pin(problems::warnings(cluster)).await;
    let network_encryption =
        Box::pin(encryption::setting(cluster)).await.ok().flatten().and_then(|it| it.state);
    out.status(&Status { warnings, network_encryption, ..Status::new(view.cluster, summary) })
}

/// `proffer offer list`
pub(crate) async fn offers(cluster: &Cluster, out: &Out) -> Result<(), Failure> {
    let rows = cluster.admin.offers().await?;
    out.list(&rows.into_iter().map(|row| Offer::new(row, cluster.cell())).collect::<Vec<_>>())
}

//! `proffer master`

use std::time::Duration;

use proffer_client::rows::MasterRow;
use proffer_types::MasterId;
use proffer_types::states::MasterRole;
use tokio::time::{Instant, sleep};

use super::Cluster;
use super::auth::machines::revoke_master;
use crate::args::MasterVerb;
use crate::fail::{Code, Failure};
use crate::render::{Master, Out, tell};

/// How long a transfer of the leadership may take. It takes some milliseconds.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(5);

pub(crate) async fn master(cluster: &Cluster, verb: MasterVerb, out: &Out) -> Result<(), Failure> {
    let (masters, notice) = match verb {
        MasterVerb::List => (cluster.admin.masters().await?, String::new()),
        MasterVerb::Add { id: master, replace } => {
            let masters = cluster.admin.add_master(MasterId(master), replace.map(MasterId)).await?;
            let then = match replace {
                Some(old) => format!("it takes the place of master {old} once it has caught up"),
                None => "it becomes a voter once it has caught up and the number of voters would be odd"
                    .to_owned(),
            };
            (masters, format!("master {master} is added: {then}"))
        }
        MasterVerb::Remove { id, stolen: true } => {
            (revoke_master(cluster, MasterId(id), out).await?, String::new())
        }
        MasterVerb::Remove { id: master, stolen: false } => {
            let masters = cluster.admin.remove_master(MasterId(master)).await?;
            let notice = format!(
                "master {master} is removed: it keeps its vote until an odd number of voters remains without it. \
                 When `proffer master list` no longer shows it, run `proffer reset` on its machine"
            );
            (masters, notice)
        }
        MasterVerb::Transfer { id: master } => transfer(cluster, master.map(MasterId)).await?,
    };
    if !out.is_quiet() && !notice.is_empty() {
        tell!("{notice}");
    }
    show(masters, out)
}

pub(super) async fn transfer(
    cluster: &Cluster,
    to: Option<MasterId>,
) -> Result<(Vec<MasterRow>, String), Failure> {
    let leader = |masters: &[MasterRow]| masters.iter().find(|m| m.role == MasterRole::Leader).map(|m| m.id);
    let before = leader(&cluster.admin.masters().await?);
    cluster.admin.transfer_leadership(to).await?;
    let deadline = Instant::now() + TRANSFER_PATIENCE;
    loop {
        let masters = cluster.admin.masters().await?;
        let now = leader(&masters);
        if let Some(id) = now.filter(|id| to.map_or(now != before, |to| *id == to)) {
            return Ok((masters, format!("master {} is the leader", id.0)));
        }
        if Instant::now() > deadline {
            let seconds = TRANSFER_PATIENCE.as_secs();
            let old = before.map_or_else(String::new, |id| format!(" {}", id.0));
            let what = format!("after {seconds} s master{old} is still the leader");
            return Err(Failure::new(Code::Failed, what).next("see `proffer master list`, and try again"));
        }
        sleep(Duration::from_millis(20)).await;
    }
}

pub(super) fn show(masters: Vec<MasterRow>, out: &Out) -> Result<(), Failure> {
    out.list(&masters.into_iter().map(Master::from).collect::<Vec<_>>())
}

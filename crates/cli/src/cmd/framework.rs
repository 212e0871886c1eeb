//! `proffer framework`

use proffer_client::access::{self, GiveFramework, Order};
use proffer_client::explain::ExplainSubject;
use proffer_client::volumes::VolumeFilter;
use proffer_records::Loss;

use super::Cluster;
use crate::args::FrameworkVerb;
use crate::fail::Failure;
use crate::ids::{self, Use};
use crate::render::{Framework, Out, tell};

pub(crate) async fn framework(cluster: &Cluster, verb: FrameworkVerb, out: &Out) -> Result<(), Failure> {
    match verb {
        FrameworkVerb::List { completed } => {
            let rows = cluster.admin.frameworks(completed).await?;
            out.list(&rows.into_iter().map(|row| Framework::new(row, cluster.cell())).collect::<Vec<_>>())
        }
        FrameworkVerb::Show { framework } => {
            let id = ids::framework(cluster, &framework, Use::Read).await?;
            let row = cluster.admin.framework(id).await?;
            out.show(&Framework::new(row, cluster.cell()))
        }
        FrameworkVerb::Explain { framework } => {
            let id = ids::framework(cluster, &framework, Use::Read).await?;
            out.explanation(&cluster.admin.explain(ExplainSubject::FrameworkId(id.0)).await?.into())
        }
        FrameworkVerb::Give { framework, account } => {
            let id = ids::framework(cluster, &framework, Use::Change).await?;
            let order = GiveFramework { framework_id: id.0, account: account.clone() };
            access::change(&cluster.admin, Order::GiveFramework(order)).await?;
            let framework = id.text(cluster.cell());
            let sentence =
                format!("framework {framework} will belong to {account} as soon as that account connects");
            out.said(&serde_json::json!({ "framework_id": framework, "account": account }), &sentence)
        }
        FrameworkVerb::Teardown { framework } => {
            let id = ids::framework(cluster, &framework, Use::Change).await?;
            let created = VolumeFilter { framework: Some(id), ..VolumeFilter::default() };
            super::volume::warn(cluster, created.clone(), Loss::Teardown, false).await?;
            if !out.is_quiet()
                && cluster.admin.reservations(&created).await.is_ok_and(|found| !found.is_empty())
            {
                tell!("Its reservations are kept: `proffer reservation list --orphans` lists them.");
            }
            cluster.admin.teardown(id).await?;
            if !out.is_quiet() {
                tell!("framework {} was torn down; its tasks are being killed", id.text(cluster.cell()));
            }
            Ok(())
        }
    }
}

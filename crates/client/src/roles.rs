//! The weights and quotas of roles, and predictions of what a change would do.
//!
//! ```no_run
//! # async fn example(admin: proffer_client::AdminClient) -> Result<(), Box<dyn std::error::Error>> {
//! use proffer_client::roles::{RoleChange, parse_guarantee};
//!
//! let (role, guarantee) = (proffer_types::Role::new("web")?, Some(parse_guarantee("cpus:4;mem:8GiB")?));
//! admin.set_roles(&[RoleChange { role: role.clone(), guarantee, ..Default::default() }], false).await?;
//! println!("{}", admin.role(&role).await?.share);
//! # Ok(())
//! # }
//! ```

use std::time::Duration;

use proffer_types::{Resources, Role};
use proffer_wire::admin::v1 as pb;
use proffer_wire::to_proto;

use crate::admin::{AdminClient, Error, admin_service, fresh};
use crate::explain::{ExplainSubject, Explanation};

pub use pb::{Role as RoleRow, WhatIfResponse as Prediction};
pub use proffer_types::quota::{Limit, parse_guarantee};
pub use proffer_types::roles::RoleChange;
pub use proffer_types::what_if::{Scenario, Workload};

/// Predictions run one at a time, and take seconds on a large cluster.
const PREDICTION_TIMEOUT: Duration = Duration::from_secs(120);

impl AdminClient {
    /// Lists the roles that the caller may view, each before its sub-roles.
    pub async fn roles(&self) -> Result<Vec<RoleRow>, Error> {
        let what = "list roles";
        self.pages(what, async |token| {
            let request = pb::ListRolesRequest { read: fresh(), page: Some(pb::Page { size: 0, token }) };
            let answer = self.ask(what, async |mut c| c.list_roles(request.clone()).await).await?;
            Ok((answer.view, answer.roles, answer.next))
        })
        .await
    }

    /// Returns a role. One that is not in use has the default settings.
    pub async fn role(&self, role: &Role) -> Result<RoleRow, Error> {
        let what = "read a role";
        let request = pb::GetRoleRequest { read: fresh(), role: role.to_string() };
        let answer = self.ask(what, async |mut c| c.get_role(request.clone()).await).await?;
        self.seen_in(what, answer.view)?;
        Ok(answer.role.unwrap_or_default())
    }

    /// Changes the settings of roles, all or none. `force` accepts guarantees beyond the cluster's resources, and limits
    /// below current consumption.
    pub async fn set_roles(&self, changes: &[RoleChange], force: bool) -> Result<(), Error> {
        let roles = changes.iter().map(to_proto::role_change).collect();
        self.order(pb::SetRolesRequest { call: None, roles, force }).await
    }

    /// Explains how quota affects a task that is not launched yet. There are no causes if it does not.
    pub async fn explain_quota(&self, role: &Role, resources: &Resources) -> Result<Explanation, Error> {
        let need = pb::TaskNeed { role: role.to_string(), resources: to_proto::resources(resources) };
        self.explain(ExplainSubject::Need(need)).await
    }

    /// Predicts the effect of changes, without making them.
    pub async fn what_if(&self, scenario: &Scenario) -> Result<Prediction, Error> {
        let workload = |workload: &Workload| pb::Workload {
            name: workload.name.clone(),
            role: workload.role.to_string(),
            resources: to_proto::resources(&workload.resources),
            ports: workload.ports,
            count: workload.count.try_into().unwrap_or(u32::MAX),
            excluded_agent_ids: workload.excluded.iter().map(|agent| agent.0).collect(),
            max_per: workload.max_per.clone(),
        };
        let (add_agents, like) = scenario.add.unwrap_or_default();
        let request = pb::WhatIfRequest {
            add_agents,
            like_agent_id: like.0,
            remove_agent_ids: scenario.remove.iter().map(|agent| agent.0).collect(),
            roles: scenario.roles.iter().map(to_proto::role_change).collect(),
            workloads: scenario.workloads.iter().map(workload).collect(),
        };
        let what = "predict the changes";
        // Finds the leader first, so that the long timeout is not spent on a master that hangs.
        self.status().await?;
        let call = async |channel| admin_service(channel).what_if(request.clone()).await;
        let answer = self.ask_for(what, PREDICTION_TIMEOUT, call).await?;
        self.seen_in(what, answer.view.clone())?;
        Ok(answer)
    }
}

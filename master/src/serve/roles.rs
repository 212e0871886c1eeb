//! Predictions, and explanations of quota.

use proffer_records::Explanation;
use proffer_types::what_if::Scenario;
use proffer_types::{Action, Object, Resources, Role, Sight};
use proffer_wire::admin::v1 as pb;
use proffer_wire::status;
use tokio::sync::Semaphore;
use tonic::Status;

use super::admin::{read, stamp};
use crate::driver::Handle;

/// One prediction at a time, so that they cannot take all CPUs from the leader.
static PREDICTING: Semaphore = Semaphore::const_new(1);

pub(super) async fn what_if(
    handle: &Handle,
    sight: Sight,
    scenario: Scenario,
) -> Result<pb::WhatIfResponse, Status> {
    // A prediction names the tasks of all roles.
    for action in [Action::ViewCluster, Action::ViewTasks, Action::ViewFrameworks] {
        sight.check(action, Object::Cluster).map_err(|denied| status::denied(&denied))?;
    }
    let turn = PREDICTING.acquire().await.expect("it is never closed");
    let refused = |refused| status::refused(&refused);
    let wanting = handle.wanting().await.map_err(refused)?;
    let view = handle.view(sight, false, 0).await.map_err(refused)?;
    let predict = move || {
        // The thread keeps running if the caller gives up.
        let _turn = turn;
        let registry = view.registry.whole().expect("the caller may view everything");
        let response = proffer_queries::what_if::respond(registry, wanting, &scenario)?;
        Ok(pb::WhatIfResponse { view: Some(stamp(&view)), ..response })
    };
    read(predict).await?.map_err(refused)
}

pub(super) async fn need(
    handle: &Handle,
    sight: Sight,
    role: Role,
    resources: Resources,
) -> Result<Explanation, Status> {
    let object = Object::Role { role: &role, own: true, user: None };
    sight.check(Action::ViewFrameworks, object).map_err(|denied| status::denied(&denied))?;
    let view = handle.view(sight, false, 0).await.map_err(|refused| status::refused(&refused))?;
    read(move || crate::explain::need(&view, &role, &resources)).await
}

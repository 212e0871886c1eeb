//! `/proffer/v1/resume`: undoes a teardown of the framework. Idempotent.

use proffer_client::api::{Incoming, Request};
use proffer_jobs::Jobs;
use proffer_marathon::status::Resumed;
use proffer_types::record::Rights;
use proffer_types::{Action, Caller, Sight};

use super::call::Call;
use super::fault::{Reply, ok};

/// The same for a restored site, whose administrator has asked for it before.
pub(crate) async fn resume_all(services: &crate::Services) -> Result<(), String> {
    let incoming = Incoming { request: Request::new("POST", "/proffer/v1/resume"), ..Incoming::default() };
    let call = Call::new(services.clone(), incoming, &Sight::new(Caller::master(), Rights::Root));
    route(&call)
        .await
        .map(drop)
        .map_err(|fault| format!("{}; correct that, and run `proffer framework resume`", fault.text()))
}

pub(super) async fn route(call: &Call) -> Reply {
    call.only("POST")?;
    call.access.require_for_cluster(Action::EndFramework)?;
    let (mut deployments, mut services, mut failure) = (Vec::new(), Vec::new(), None);
    for batch in call.view.desired.resume_batches() {
        let outcome = call.derive(true, move |desired, request| {
            let mut edit = desired.edit(request.now);
            for id in &batch {
                if let Some(instances) = desired.size_before_teardown(id) {
                    edit.scale(id, instances);
                }
            }
            Ok(desired.submit(edit.finish()?, request)?)
        });
        match outcome.await.map(|it| it.record()) {
            Ok(changed) => {
                deployments.extend(changed.deployment);
                services.extend(changed.services);
            }
            // One team's limit must not keep the others suspended.
            Err(fault) => failure = Some(fault),
        }
    }
    let packages = call.services.packages.resume().await?;
    let (snapshot, mut jobs) = (call.services.jobs.snapshot(), Vec::new());
    for entry in snapshot.jobs.all().filter(|entry| entry.is_suspended()) {
        let id = entry.id().to_owned();
        let resume = move |jobs: &Jobs, now| {
            let entry = jobs.get(&id).filter(|entry| entry.is_suspended()).ok_or(())?;
            jobs.resume(entry, now).map(|resumed| (Some(resumed), id)).map_err(drop)
        };
        jobs.extend(call.services.jobs.change(entry.id(), resume).await?);
    }
    failure.map_or_else(|| ok(&Resumed { deployments, services, jobs, packages }), Err)
}

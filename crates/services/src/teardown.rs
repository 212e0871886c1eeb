//! Completes a teardown of the framework. The masters have killed its tasks and left a key in its state.

use proffer_client::TaskView;
use proffer_marathon::Options;
use proffer_types::framework::SERVICES_TEARDOWN_KEY as KEY;
use tracing::warn;

use crate::store::{Error, Store, decode, projects, services};
use crate::{jobs, now_ms, packages};

/// Suspends everything if there was a teardown. This must precede all launches of a term. The key is deleted last, so a
/// standby repeats what was interrupted.
pub(crate) async fn complete(store: &Store, options: &Options, tasks: &[TaskView]) -> Result<(), Error> {
    let Some(value) = store.get_plain(KEY).await?.remove("") else { return Ok(()) };
    let id: u64 = decode(KEY, &value)?;
    // An earlier release ignores the key and starts the tasks again. Its upgrade must not stop them.
    if tasks.iter().all(|task| task.launch.0 < id) {
        match Box::pin(suspend(store, options)).await {
            Ok(()) => {
                warn!("torn down: services, jobs and packages are suspended until `proffer framework resume`")
            }
            // Only a daemon that serves lets users make room in the store.
            Err(refusal @ (Error::Refused(_) | Error::OverShare { .. })) => {
                warn!(%refusal, "cannot suspend everything after a teardown; the rest starts again");
            }
            Err(error) => return Err(error),
        }
    }
    store.put_plain(vec![(KEY.into(), None)]).await
}

async fn suspend(store: &Store, options: &Options) -> Result<(), Error> {
    let desired = services::load(store, options.clone()).await?;
    packages::teardown::suspend(store, now_ms()).await?;
    jobs::suspend(store, now_ms()).await?;
    // Without their revisions, the projects start nothing afterwards.
    let revisions = projects::load_revisions(store).await?;
    projects::commit(store, (&desired, &revisions), (&desired.suspend_all(), &Default::default()), false)
        .await
}

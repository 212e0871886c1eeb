//! Requests that wait for the target's newest snapshots, or for the upload of a log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proffer_records::backup::Mode;

use super::super::call::Call;
use super::super::fault::Fault;
use super::{edit, require_mode, sees};
use crate::backups::state::{Failure, State, role_of, team_of};

/// How long a request waits for the newest snapshots, within the masters' limit for a response.
const POLLS: usize = 150;
const POLL: Duration = Duration::from_millis(100);
/// The original of a drill keeps writing to the target. A scan counts only for a client's retry of the request that caused it.
const DRILL_SCAN_MS: u64 = 1_500;

impl State {
    /// Whether an upload is going to bring a source's log up to `at_ms`.
    fn log_is_behind(&self, name: &str, at_ms: u64) -> bool {
        let log = self.items.get(name).map(|it| &it.log).filter(|it| it.failure.is_none());
        let archive = log.and_then(|log| log.archives.get(&log.open?));
        self.site.mode == Mode::Active && archive.is_some_and(|it| it.until_ms < at_ms)
    }
}

/// Archives the logs of the databases in a role that are about to stop. They stop even if that fails.
pub(crate) async fn archive_logs(call: &Call, role: &str) -> Result<(), Fault> {
    let backups = &call.services.backups;
    for _ in 0..POLLS / 2 {
        let state = backups.state();
        let own = state.items.range(format!("{role}/")..format!("{role}0")).map(|(name, _)| name);
        let mut behind = own.filter(|it| role_of(it) == Some(role) && state.log_is_behind(it, call.now));
        let Some(name) = behind.find(|it| backups.can_upload_log(it)) else { break };
        edit(call, |state| state.item(name).log.next_ms = 0).await?;
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Waits until the catalog has all that the target has, and the open logs reach `at_ms`.
pub(super) async fn current_state(call: &Call, at_ms: Option<u64>) -> Result<Arc<State>, Fault> {
    let backups = &call.services.backups;
    require_mode(&backups.state(), false)?;
    let teams = BTreeSet::from_iter(
        backups.state().items.keys().filter(|name| sees(call, name)).map(|name| team_of(name).to_owned()),
    );
    let is_behind = |state: &State, name: &String| {
        sees(call, name) && at_ms.is_some_and(|at_ms| state.log_is_behind(name, at_ms))
    };
    edit(call, |state| {
        for name in Vec::from_iter(state.items.keys().filter(|name| is_behind(state, name)).cloned()) {
            state.item(&name).log.next_ms = 0;
        }
        let own = || state.site.repositories.values().filter(|it| it.exists && teams.contains(&it.team));
        if state.site.mode != Mode::Active
            && own().all(|it| !it.must_scan && it.scanned_ms + DRILL_SCAN_MS < call.now)
        {
            state.site.repositories.values_mut().for_each(|it| it.must_scan |= teams.contains(&it.team));
        }
    })
    .await?;
    for poll in 0.. {
        let state = backups.state();
        let mut unread = state
            .site
            .repositories
            .iter()
            .filter(|(_, it)| it.exists && it.must_scan && teams.contains(&it.team));
        let failed =
            unread.clone().find_map(|(name, it)| Some((name, Failure::shown(it.failure.as_ref())?.error?)));
        match (failed, unread.next()) {
            (Some((name, why)), _) => {
                return Err(Fault::new(409, format!("cannot read the repository {name} {why}")));
            }
            (_, Some(_)) if poll >= POLLS => {
                return Err(Fault::new(
                    503,
                    "the list of backups is still being read; that needs an agent with restic",
                ));
            }
            (_, None) if poll >= POLLS || !state.items.keys().any(|name| is_behind(&state, name)) => break,
            _ => tokio::time::sleep(POLL).await,
        }
    }
    Ok(backups.state())
}

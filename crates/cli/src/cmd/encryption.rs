//! Follows a change of the encryption of named networks.

use std::time::{Duration, Instant};

use proffer_records::ClusterSetting;
use proffer_types::network::encryption::State;
use proffer_types::settings::Name;

use super::Cluster;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{Out, tell};

const POLL: Duration = Duration::from_millis(250);
/// Agents report their faults well within this time.
const LIMIT: Duration = Duration::from_secs(180);

/// A fault that was known before the command may have just been repaired. Agents notice that within this time.
const GRACE: Duration = Duration::from_secs(20);

/// The setting; `None` from masters before 0.6.
pub(super) async fn setting(cluster: &Cluster) -> Result<Option<ClusterSetting>, Failure> {
    let mut all = cluster.admin.settings().await?.into_iter();
    Ok(all.find(|it| it.name == Name::NetworkEncryption.name()).map(ClusterSetting::from))
}

/// Waits until the state is `wanted`. Success must not be reported earlier, because scripts would then rely on it.
pub(super) async fn follow(cluster: &Cluster, wanted: State, out: &Out) -> Result<ClusterSetting, Failure> {
    let (began, mut has_told) = (Instant::now(), out.is_quiet());
    let (mut was_known, mut reached) = (None, None);
    loop {
        let unknown = || Failure::new(Code::Failed, "the masters do not know the setting network-encryption");
        let setting = setting(cluster).await?.ok_or_else(unknown)?;
        if (setting.value == "true") != (wanted == State::On) {
            let what = format!("another request has changed network-encryption to {}", clean(&setting.value));
            return Err(Failure::new(Code::Conflict, what));
        }
        let is_reached = setting.state.as_deref() == Some(wanted.name());
        if is_reached && setting.warning.is_none() {
            return Ok(setting);
        }
        // The edge proxy follows the agents within seconds.
        let edge_may_follow = is_reached && reached.get_or_insert_with(Instant::now).elapsed() < GRACE;
        let late = (began.elapsed() > LIMIT).then(|| "some agents have not confirmed the change".to_owned());
        let may_be_old =
            *was_known.get_or_insert_with(|| setting.warning.is_some()) && began.elapsed() < GRACE;
        if let Some(why) = setting.warning.filter(|_| !may_be_old && !edge_may_follow).or(late) {
            return Err(Failure::new(Code::Failed, clean(&why))
                .next("the change completes by itself once this is repaired; `proffer status` shows it"));
        }
        if !std::mem::replace(&mut has_told, true) {
            tell!("waiting for the agents");
        }
        tokio::time::sleep(POLL).await;
    }
}

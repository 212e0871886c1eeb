//! Settings that are equal on all masters. Change one with a [`SetSettingRequest`](crate::orders::SetSettingRequest).

pub use pb::ClusterSetting;
use proffer_wire::admin::v1 as pb;

use crate::AdminClient;
use crate::admin::{Error, fresh};

impl AdminClient {
    /// Lists the cluster-wide settings.
    pub async fn settings(&self) -> Result<Vec<ClusterSetting>, Error> {
        let (what, request) = ("list the settings", pb::ListSettingsRequest { read: fresh() });
        let answer = self.ask(what, async |mut c| c.list_settings(request).await).await?;
        self.seen_in(what, answer.view)?;
        Ok(answer.settings)
    }
}

//! The REST route that lists the cluster-wide settings.

use proffer_records::ClusterSetting;
use proffer_wire::admin::v1 as pb;

use super::Fault;
use super::api::Asked;
use super::reply::{self, List};

pub(super) async fn list(asked: Asked) -> Result<List<ClusterSetting>, Fault> {
    let request = asked.request(pb::ListSettingsRequest { read: None });
    let answer = asked.web.admin().list_settings(request).await?.into_inner();
    Ok(reply::list(answer.settings.into_iter().map(ClusterSetting::from), String::new(), answer.view))
}

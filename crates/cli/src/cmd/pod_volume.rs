//! Recognizes the volumes of packages that do not have the live data. A replaced pod moves from `server-0` to `server-0.1`.

use std::collections::BTreeSet;

use proffer_client::volumes::VolumeFilter;
use proffer_packages::plan::PodId;
use proffer_packages::plan::records::{Detail, Pod, PodData, State, Summary};
use proffer_records::Volume;
use proffer_types::volume::{VolumeName, VolumeState};
use serde::de::DeserializeOwned;

use super::service::api;
use super::{Cluster, volume};
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

#[derive(Debug, PartialEq)]
enum Finding {
    /// Its pod uses this volume instead, or waits for a new one.
    Replaced(Option<String>),
    Removed,
    Behind,
}

impl Finding {
    fn text(&self, name: &str) -> String {
        clean(&match self {
            Self::Replaced(Some(live)) => format!("volume {name} is not the live one: its pod uses {live}"),
            Self::Replaced(None) => format!("volume {name} is not the live one: its pod was replaced"),
            Self::Removed => format!("volume {name} has no live data: its pod was removed"),
            Self::Behind => format!("volume {name} may lack the latest writes: its pod has not caught up"),
        })
    }
}

/// Refuses a volume that its pod has left, unless `is_allowed`, and warns about other outdated ones.
pub(super) async fn check(cluster: &Cluster, name: &VolumeName, is_allowed: bool) -> Result<(), Failure> {
    let Some(finding) = find(cluster, name).await else { return Ok(()) };
    let what = finding.text(&name.to_string());
    if let (Finding::Replaced(live), false) = (finding, is_allowed) {
        let live = clean(live.as_deref().unwrap_or("the pod's new volume"));
        return Err(Failure::new(Code::Conflict, what)
            .next(format!("name {live}, or add --unused if you mean this one")));
    }
    tell!("warning: {what}");
    Ok(())
}

/// Points out the replaced volumes in a list.
pub(super) fn annotate(volumes: &[Volume]) {
    for volume in volumes {
        if let Some(finding) = by_names(&volume.name, volumes) {
            tell!("{}", finding.text(&volume.name));
        }
    }
}

async fn find(cluster: &Cluster, name: &VolumeName) -> Option<Finding> {
    let text = name.to_string();
    parse(&text)?;
    if let Some(detail) = installation(cluster, name.role().as_str()).await {
        return by_pods(&text, &detail);
    }
    let filter = VolumeFilter { role: Some(name.role().clone()), ..VolumeFilter::default() };
    by_names(&text, &volume::list(cluster, &filter).await.ok()?)
}

pub(super) async fn installation(cluster: &Cluster, role: &str) -> Option<Detail> {
    let all: Vec<Summary> = api::items(get(cluster, "packages").await?, "packages").ok()?;
    let own = all.into_iter().find(|it| it.role == role && it.state == State::Installed)?;
    get(cluster, &format!("packages/{}", own.name)).await
}

/// Says why pods that a drain or a move wants to stop still run, each reason once.
#[derive(Default)]
pub(super) struct Waits(BTreeSet<String>);

impl Waits {
    pub(super) async fn report(
        &mut self,
        cluster: &Cluster,
        is_affected: impl Fn(&Pod) -> bool,
    ) -> Option<()> {
        let all: Vec<Summary> = api::items(get(cluster, "packages").await?, "packages").ok()?;
        for summary in all.iter().filter(|it| !it.settled && !cluster.quiet) {
            let detail: Detail = get(cluster, &format!("packages/{}", summary.name)).await?;
            for pod in detail.pods.iter().filter(|pod| pod.task.is_some() && is_affected(pod)) {
                let line =
                    pod.waiting.as_ref().map(|why| clean(&format!("{} {}: {why}", summary.name, pod.name)));
                if let Some(line) = line.filter(|line| self.0.insert(line.clone())) {
                    tell!("{line}");
                }
            }
        }
        Some(())
    }
}

/// Does not retry, because volumes must be manageable while `proffer-services` is down.
pub(super) async fn get<T: DeserializeOwned>(cluster: &Cluster, route: &str) -> Option<T> {
    let response = cluster.admin.call_framework("marathon", api::request("GET", route)).await.ok()?;
    serde_json::from_slice(&response.body).ok().filter(|_| response.status == 200)
}

/// The role and pod in a volume's name, and how often that pod had been replaced.
fn parse(name: &str) -> Option<((&str, PodId), u32)> {
    let (role, claim) = name.rsplit_once('/').filter(|(role, _)| role.contains('/'))?;
    PodId::of_claim(claim).map(|(pod, incarnation)| ((role, pod), incarnation))
}

fn by_pods(name: &str, detail: &Detail) -> Option<Finding> {
    let ((_, id), _) = parse(name)?;
    let is_left = detail.left.iter().any(|it| it.kind == "volume" && it.name == name);
    let Some(pod) = detail.pods.iter().find(|pod| pod.name == id.to_string()) else {
        return is_left.then_some(Finding::Removed);
    };
    if pod.volume.as_ref().map_or(is_left, |live| live != name) {
        return Some(Finding::Replaced(pod.volume.clone()));
    }
    matches!(pod.data, Some(PodData::Stale | PodData::New)).then_some(Finding::Behind)
}

/// A pod uses the volume with the highest number, also after a reinstall.
fn by_names(name: &str, volumes: &[Volume]) -> Option<Finding> {
    let (owner, own) = parse(name)?;
    let related = volumes.iter().filter(|it| it.role == owner.0 && it.state != VolumeState::Destroying);
    let mut related = related.filter_map(|it| {
        parse(&it.name).filter(|(other, _)| *other == owner).map(|(_, number)| (number, it))
    });
    let (last, live) = related.clone().max_by_key(|(number, _)| *number)?;
    let is_managed = related.any(|(_, it)| it.framework_name.as_deref() == Some("marathon"));
    (last > own && is_managed).then(|| Finding::Replaced(Some(live.name.clone())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_volume_of_a_current_pod_passes_for_live() {
        let left = ["s/db/a-2", "s/db/a-3"].map(|name| json!({"kind": "volume", "name": name}));
        let detail = json!({"left": left, "pods": [
            {"name": "a-0", "volume": "s/db/a-0.1", "data": "current"},
            {"name": "a-1", "volume": "s/db/a-1", "data": "stale"},
            {"name": "a-2"},
            {"name": "a-4"},
        ]});
        let detail = serde_json::from_value(detail).unwrap();
        let replaced = || Some(Finding::Replaced(Some("s/db/a-0.1".into())));
        for (name, expected) in [
            ("a-0", replaced()),
            ("a-0.1", None),
            ("a-0.2", replaced()),
            ("a-0.old", None),
            ("a-1", Some(Finding::Behind)),
            ("a-2", Some(Finding::Replaced(None))),
            ("a-3", Some(Finding::Removed)),
            ("a-4", None),
            ("a-5", None),
        ] {
            assert_eq!(by_pods(&format!("s/db/{name}"), &detail), expected, "{name}");
        }
    }
}

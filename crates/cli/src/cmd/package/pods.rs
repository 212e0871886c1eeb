//! `proffer package pod`

use proffer_client::api::Request;
use proffer_packages::plan::records::{Detail, Pod, PodState, Preview};
use serde_json::json;

use super::{change, detail, request, wait};
use crate::args::package::PodArgs;
use crate::cmd::Cluster;
use crate::cmd::service::api;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{Out, package as render};

/// One verb for some pods of one type.
pub(super) struct Order<'a> {
    pub name: &'a str,
    pub kind: &'a str,
    pub verb: &'a str,
    pub args: &'a PodArgs,
}

impl Order<'_> {
    pub(super) async fn perform(&self, cluster: &Cluster, out: &Out) -> Result<(), Failure> {
        let Self { name, kind, verb, args } = *self;
        self.check_flags()?;
        if !args.yes {
            self.confirm(cluster).await?;
        }
        if !args.yes && verb == "stop" {
            self.check_quorum(&detail(cluster, name).await?)?;
        }
        // One at a time, so that a replicated system stays available. But pods that start may wait for each other.
        let batch = if verb == "start" { args.indexes.0.len() } else { 1 };
        let mut changed: Vec<Pod> = Vec::new();
        let mut warned = Vec::new();
        for indexes in args.indexes.0.chunks(batch) {
            let before = detail(cluster, name).await?;
            for index in indexes {
                let accepted: Detail = api::call(cluster, self.request(*index, false)).await?;
                render::warn_once(&accepted.warnings, &mut warned);
            }
            let is_done = |now: &Detail| indexes.iter().all(|index| self.is_done(*index, &before, now));
            let after = wait::until(cluster, name, args.wait, is_done).await?;
            if let Some(after) = &after {
                render::warn_once(&after.warnings, &mut warned);
            }
            changed.extend(indexes.iter().filter_map(|index| self.pod(after.as_ref()?, *index)).cloned());
            let has_old_volume =
                |pod: &&Pod| pod.volume.is_some() && before.pods.iter().any(|old| old.volume == pod.volume);
            if let Some(pod) = changed.last().filter(|pod| verb == "replace" && has_old_volume(pod)) {
                let what = format!("the replacement of {} was cancelled by another command", pod.name);
                return Err(Failure::new(Code::Conflict, clean(&what))
                    .next("it keeps its volume; run `replace` again"));
            }
            if let Some(pod) = changed.last().filter(|pod| verb == "promote" && !pod.leads) {
                let what = format!(
                    "{} was not promoted, because it fell behind or another command intervened",
                    pod.name
                );
                return Err(
                    Failure::new(Code::Conflict, clean(&what)).next("it is ready now; run the command again")
                );
            }
        }
        if verb == "remove" {
            let names: Vec<String> = args.indexes.0.iter().map(|index| format!("{kind}-{index}")).collect();
            return out.said(&json!({"removed": names}), &format!("removed {}", names.join(", ")));
        }
        out.list(&changed)
    }

    fn check_flags(&self) -> Result<(), Failure> {
        let is = |verbs: &[&str]| verbs.contains(&self.verb);
        let mistake = if (self.args.delete_data || self.args.force) && !is(&["replace", "remove"]) {
            "--delete-data and --force are for `replace` and `remove`"
        } else if self.args.accept_data_loss && !is(&["promote", "replace", "remove"]) {
            "--accept-data-loss is for `promote`, `replace` and `remove`"
        } else if is(&["promote"]) && self.args.indexes.0.len() > 1 {
            "only one pod can lead; give one number"
        } else {
            return Ok(());
        };
        Err(Failure::new(Code::Usage, mistake))
    }

    fn check_quorum(&self, detail: &Detail) -> Result<(), Failure> {
        let pods = || detail.pods.iter().filter(|pod| pod.kind == self.kind);
        let stays =
            |pod: &&Pod| pod.serves && self.args.indexes.0.iter().all(|index| u32::from(*index) != pod.index);
        let (left, all) = (pods().filter(stays).count(), pods().count());
        if left * 2 > all || change::protected_kind(detail).as_deref() != Some(self.kind) {
            return Ok(());
        }
        change::confirm_outage(&format!("{left} of {all} {} pods have no quorum, which", self.kind), detail)
    }

    /// Says what is lost, and asks on a terminal. Scripts need `--yes` only to destroy volumes, or for `stopLoses`.
    async fn confirm(&self, cluster: &Cluster) -> Result<(), Failure> {
        let Self { name, kind, verb, args } = *self;
        let (mut volumes, mut loses) = (Vec::new(), Vec::new());
        for index in &args.indexes.0 {
            let preview: Preview = api::call(cluster, self.request(*index, true)).await?;
            volumes.extend(preview.destroys);
            loses.extend(preview.loses);
        }
        change::confirm_losses(&loses)?;
        let pods = Vec::from_iter(args.indexes.0.iter().map(|index| format!("{kind}-{index}"))).join(", ");
        if args.delete_data {
            let volumes =
                if volumes.is_empty() { format!("the volume of {pods}") } else { volumes.join(", ") };
            return crate::cmd::confirm(&clean(&format!("--delete-data destroys {volumes}")));
        }
        let question = match verb {
            _ if !(args.accept_data_loss || args.force || verb == "replace") => return Ok(()),
            "promote" => format!(
                "Continue {name} with the data of {pods}? The other pods drop the writes that it lacks."
            ),
            "replace" => format!(
                "Start {pods} of {name} with an empty volume? The old one is kept, but no longer used."
            ),
            _ => format!(
                "Remove {pods} of {name}? Data that no other pod has stays on its volume, and is no longer served."
            ),
        };
        change::confirm(&question, false)
    }

    fn request(&self, index: u8, dry_run: bool) -> Request {
        let Self { name, kind, verb, args: PodArgs { delete_data, force, accept_data_loss, .. } } = self;
        let flags = format!("delete_data={delete_data}&force={force}&accept_data_loss={accept_data_loss}");
        request("POST", &format!("{name}/pods/{kind}/{index}/{verb}?{flags}&dry_run={dry_run}"))
    }

    fn pod<'a>(&self, detail: &'a Detail, index: u8) -> Option<&'a Pod> {
        detail.pods.iter().find(|pod| pod.kind == self.kind && pod.index == u32::from(index))
    }

    fn is_done(&self, index: u8, before: &Detail, now: &Detail) -> bool {
        let old_task = self.pod(before, index).and_then(|pod| pod.task.as_ref());
        match (self.verb, self.pod(now, index)) {
            ("remove", pod) => pod.is_none(),
            ("add", pod) => pod.is_some(),
            (_, None) => true,
            ("stop", Some(pod)) => pod.state == PodState::Stopped,
            // A stopped pod stays stopped.
            ("restart" | "replace", Some(pod)) if pod.state == PodState::Stopped => true,
            ("promote", Some(pod)) => pod.state == PodState::Ready && (pod.leads || now.summary.settled),
            (verb, Some(pod)) => {
                pod.state == PodState::Ready && (verb == "start" || pod.task.as_ref() != old_task)
            }
        }
    }
}

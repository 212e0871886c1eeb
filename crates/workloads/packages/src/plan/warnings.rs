//! What an operator should know about an installation, although nothing waits for it.

use crate::plan::copies::Replication;
use crate::plan::format::HookKind;
use crate::plan::installation::Pod;
use crate::plan::{Installation, PodId, Survey};

/// The alert `ProfferVolumeFillsUp` has the same threshold.
const WARNING_PERCENT: u64 = 80;
const NOTICES_MAX: usize = 4;

impl Pod {
    pub(crate) fn notify(&mut self, notice: Option<String>) {
        if notice.is_some() && self.notices.len() >= NOTICES_MAX {
            self.notices.pop_first();
        }
        self.notices.extend(notice);
    }
}

impl Installation {
    /// Further warnings, which may contain the output of hooks.
    pub fn notices(&self) -> impl Iterator<Item = String> {
        self.present().flat_map(|(id, pod)| {
            pod.notices
                .iter()
                .chain(&pod.warning)
                .chain(&pod.ready_warning)
                .map(move |notice| format!("{id}: {notice}"))
        })
    }
}

impl Survey<'_> {
    pub(crate) fn lack_of_space(&self, id: &PodId) -> Option<String> {
        let (name, percent) = (&self.installation.name, self.volume(id)?.used_percent);
        (percent >= WARNING_PERCENT && !self.is_full(id)).then(|| {
            format!("its volume is {percent}% full; raise its size with `proffer package upgrade {name}`, after `proffer volume move` if its disk is full")
        })
    }

    /// Says so if a pod type has no majority while some of its pods are stopped.
    pub(crate) fn stopped_quorum(&self) -> Option<String> {
        let (installation, name) = (self.installation, &self.installation.name);
        installation.release().plan.pod.iter().filter(|(_, it)| it.quorum).find_map(|(kind, _)| {
            // A pod that has never started has not joined.
            let voters =
                || installation.of_kind(kind).filter(|(_, pod)| pod.is_member() && pod.place.is_some());
            let stopped =
                Vec::from_iter(voters().filter(|(_, pod)| !pod.runs()).map(|(id, _)| id.index.to_string()));
            let serving = voters().filter(|(id, _)| self.is_healthy(id)).count();
            (!stopped.is_empty() && serving * 2 <= voters().count()).then(|| {
                format!(
                    "the {kind} pods have no quorum; use `proffer package pod {name} start {kind} {}`",
                    stopped.join(",")
                )
            })
        })
    }

    fn single_point_of_failure(&self, kind: &str) -> Option<String> {
        let (installation, name) = (self.installation, &self.installation.name);
        let members = installation.of_kind(kind).filter(|(_, pod)| pod.is_member());
        let placed = Vec::from_iter(members.filter_map(|(id, _)| Some((id, &self.agent(id)?.host))));
        let count = |host: &String| placed.iter().filter(|(_, other)| *other == host).count();
        let (id, host) = *placed.iter().max_by_key(|(_, host)| count(host))?;
        let (most, all, definition) = (count(host), placed.len(), installation.definition(id).0);
        Some(match () {
            () if all == 1 => format!("{id} is the only {kind} pod, so the loss of {host} would stop {name}"),
            () if most == all => format!("all {kind} pods are on {host}, whose loss would stop them"),
            () if definition.hook(HookKind::Lead).is_some() && !installation.fails_over(kind) => {
                format!("the {kind} pods have no failover, so the loss of one machine can stop {name}")
            }
            () if most * 2 + usize::from(definition.quorum) > all => {
                format!("{most} of {all} {kind} pods are on {host}, whose loss can stop {name}")
            }
            () => return None,
        })
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let installation = self.installation;
        let mut warnings = Vec::from_iter(
            installation
                .rolled_back
                .iter()
                .map(|why| format!("the last update was rolled back, because {why}")),
        );
        warnings.extend(
            installation.present().filter_map(|(id, _)| Some(format!("{id}: {}", self.lack_of_space(id)?))),
        );
        for kind in installation
            .release()
            .plan
            .pod
            .keys()
            .filter(|it| installation.replication(it) != Replication::None)
        {
            let members = || installation.of_kind(kind).filter(|(_, pod)| pod.is_member());
            warnings.extend(self.single_point_of_failure(kind));
            if let Some((task, _)) = self.leader(kind).filter(|_| {
                members().any(|(id, _)| !self.is_awaited(id) && installation.pods[id].data.is_behind())
            }) {
                warnings.push(format!("{} continues alone, and has the only copy of new writes", task.pod));
            }
        }
        warnings
    }
}

//! What an operator should know about an installation, although nothing waits for it.

use std::collections::BTreeSet;

use crate::plan::copies::Replication;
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
        self.present().flat_map(|(id, pod)| pod.notices.iter().map(move |notice| format!("{id}: {notice}")))
    }
}

impl Survey<'_> {
    pub(crate) fn lack_of_space(&self, id: &PodId) -> Option<String> {
        let (name, percent) = (&self.installation.name, self.volume(id)?.used_percent);
        (percent >= WARNING_PERCENT).then(|| {
            format!("its volume is {percent}% full; raise its size with `proffer package upgrade {name}`")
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
            let hosts = Vec::from_iter(members().filter_map(|(id, _)| Some(&self.agent(id)?.host)));
            if hosts.len() > 1 && BTreeSet::from_iter(&hosts).len() == 1 {
                warnings.push(format!("all {kind} pods are on {}, whose loss would stop them", hosts[0]));
            }
            if let Some((task, _)) = self.leader(kind).filter(|_| {
                members().any(|(id, _)| !self.is_awaited(id) && installation.pods[id].data.is_behind())
            }) {
                warnings.push(format!("{} continues alone, and has the only copy of new writes", task.pod));
            }
        }
        warnings
    }
}

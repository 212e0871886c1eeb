//! Keeps old instances connected while a project's networks change.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::project::{RolloutRequest, Step};
use proffer_marathon::{PathId, Spec, labels};
use proffer_types::record::DEFAULT_SEGMENT;

use crate::{Manifest, Observed};

pub(crate) fn segments(spec: &Spec) -> BTreeSet<&str> {
    let named = &spec.settings().segments;
    named.iter().map(String::as_str).chain(named.is_empty().then_some(DEFAULT_SEGMENT)).collect()
}

/// Two services that reach each other before and after a deployment must also do so during it. So a service that would leave an
/// old instance behind first keeps its former segments too, and loses them in an added step. Returns those services.
pub fn bridge_segments(
    request: &mut RolloutRequest,
    manifest: &Manifest,
    Observed { desired, actual, .. }: Observed<'_>,
) -> Vec<PathId> {
    let mut members = Vec::new();
    for (stage, new) in manifest.apps().filter(|(_, it)| it.network().is_some()) {
        let running =
            actual.instances(new.id()).filter_map(|it| desired.configuration(new.id(), it.id.config()));
        let old = running.filter(|it| it.spec.network() == new.network()).map(|it| segments(&it.spec));
        members.push((stage, new.id(), BTreeSet::from_iter(old), segments(new)));
    }
    let mut bridged = BTreeMap::new();
    for (stage, id, old, new) in &members {
        let former = BTreeSet::from_iter(old.iter().flatten().copied());
        let is_cut_off = |theirs: &BTreeSet<&str>| !theirs.is_disjoint(&former) && theirs.is_disjoint(new);
        let mut peers =
            members.iter().filter(|(_, other, _, theirs)| other != id && !theirs.is_disjoint(new));
        if !former.is_subset(new) && peers.any(|(.., theirs, _)| theirs.iter().any(is_cut_off)) {
            bridged.insert(*id, (*stage, Vec::from_iter(former.union(new).copied()).join(",")));
        }
    }
    let mut last = Vec::new();
    for (id, (stage, both)) in &bridged {
        let Step::Deploy(apps) = &mut request.steps[*stage] else { continue };
        for app in apps.iter_mut().filter(|it| it["id"] == id.as_str()) {
            last.push(app.clone());
            app["labels"][labels::SEGMENTS] = both.as_str().into();
        }
    }
    if !last.is_empty() {
        // The added step must wait until the old instances have gone.
        request.only_started.clear();
        request.steps.push(Step::Deploy(last));
    }
    bridged.into_keys().cloned().collect()
}

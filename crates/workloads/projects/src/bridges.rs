//! Keeps old instances connected while a project's networks or names change.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::project::{RolloutRequest, Step};
use proffer_marathon::{PathId, Spec, labels};
use proffer_types::network::ALIASES_MAX;
use proffer_types::record::DEFAULT_SEGMENT;

use crate::{Manifest, Observed};

fn segments(spec: &Spec) -> BTreeSet<&str> {
    let named = &spec.settings().segments;
    named.iter().map(String::as_str).chain(named.is_empty().then_some(DEFAULT_SEGMENT)).collect()
}

fn aliases(spec: &Spec) -> BTreeSet<&str> {
    spec.settings().aliases.iter().flatten().map(String::as_str).collect()
}

fn names(spec: &Spec) -> BTreeSet<&str> {
    aliases(spec).into_iter().chain([spec.id().name()]).collect()
}

/// Whether `first` is `last` with further segments or names.
pub(crate) fn is_bridge(first: &Spec, last: &Spec) -> bool {
    let [wide, narrow] = [first, last].map(|it| [segments(it), aliases(it)]);
    wide != narrow && narrow.iter().zip(&wide).all(|(narrow, wide)| narrow.is_subset(wide))
}

/// Two services that reach each other before and after a deployment must also do so during it. So a service that would leave an
/// old instance behind first keeps its former segments and names too, and loses them in an added step. Returns those services.
pub fn bridge(request: &mut RolloutRequest, manifest: &Manifest, observed: Observed<'_>) -> Vec<PathId> {
    let wider = [
        (labels::SEGMENTS, wider_segments(manifest, observed)),
        (labels::ALIASES, inherited_names(request, manifest, observed)),
    ];
    let (mut last, mut bridged) = (Vec::new(), Vec::new());
    for (stage, id) in manifest.apps().map(|(stage, it)| (stage, it.id())) {
        let values = Vec::from_iter(wider.iter().filter_map(|(label, all)| Some((*label, all.get(id)?))));
        let Step::Deploy(apps) = &mut request.steps[stage] else { continue };
        for app in apps.iter_mut().filter(|it| !values.is_empty() && it["id"] == id.as_str()) {
            last.push(app.clone());
            bridged.push(id.clone());
            values.iter().for_each(|(label, value)| app["labels"][label] = value.as_str().into());
        }
    }
    if !last.is_empty() {
        // The added step must wait until the old instances have gone.
        request.only_started.clear();
        request.steps.push(Step::Deploy(last));
    }
    bridged
}

/// The aliases of the services that take the data of a renamed one, which stops for that while its clients still run.
fn inherited_names(
    request: &RolloutRequest,
    manifest: &Manifest,
    observed: Observed<'_>,
) -> BTreeMap<PathId, String> {
    let Observed { desired, actual, .. } = observed;
    let Some(group) = manifest.apps().next().map(|(_, it)| it.id().parent()) else { return BTreeMap::new() };
    let taken = BTreeSet::from_iter(manifest.apps().flat_map(|(_, it)| names(it)));
    let kept = BTreeSet::from_iter(manifest.apps().map(|(_, it)| it.id()));
    let (staying, departed): (Vec<&Spec>, Vec<&Spec>) =
        observed.services_of(&group).map(|it| &it.spec).partition(|it| kept.contains(it.id()));
    let stops = |old: &Spec| request.suspend.contains_key(old.id()) || request.remove.contains_key(old.id());
    let mut all = BTreeMap::new();
    for (_, new) in manifest.apps().filter(|(_, it)| it.network().is_some() && !departed.is_empty()) {
        let volumes = BTreeSet::from_iter(desired.written_volumes(new));
        let shares_data = |old: &&&Spec| {
            desired.written_volumes(old).any(|it| volumes.contains(&it))
                || old.common_directory(new).is_some()
        };
        // A failed revision may have lent them already.
        let present = desired.tree().get(new.id()).map(|it| aliases(&it.spec)).unwrap_or_default();
        let former = departed.iter().filter(shares_data).flat_map(|old| {
            Vec::from_iter(names(old).into_iter().filter(|name| stops(old) || present.contains(name)))
        });
        let lent = BTreeSet::from_iter(former.filter(|name| !taken.contains(name)));
        let is_client = |it: &&Spec| {
            it.id() != new.id() && it.network() == new.network() && actual.instances(it.id()).next().is_some()
        };
        let room = ALIASES_MAX.saturating_sub(names(new).len());
        if room > 0 && !lent.is_empty() && staying.iter().any(is_client) {
            let both = aliases(new).into_iter().chain(lent.into_iter().take(room));
            all.insert(new.id().clone(), Vec::from_iter(both).join(","));
        }
    }
    all
}

fn wider_segments(
    manifest: &Manifest,
    Observed { desired, actual, .. }: Observed<'_>,
) -> BTreeMap<PathId, String> {
    let mut members = Vec::new();
    for (_, new) in manifest.apps().filter(|(_, it)| it.network().is_some()) {
        let running =
            actual.instances(new.id()).filter_map(|it| desired.configuration(new.id(), it.id.config()));
        let old = running.filter(|it| it.spec.network() == new.network()).map(|it| segments(&it.spec));
        members.push((new.id(), BTreeSet::from_iter(old), segments(new)));
    }
    let mut bridged = BTreeMap::new();
    for (id, old, new) in &members {
        let former = BTreeSet::from_iter(old.iter().flatten().copied());
        let is_cut_off = |theirs: &BTreeSet<&str>| !theirs.is_disjoint(&former) && theirs.is_disjoint(new);
        let mut peers = members.iter().filter(|(other, _, theirs)| other != id && !theirs.is_disjoint(new));
        if !former.is_subset(new) && peers.any(|(.., theirs, _)| theirs.iter().any(is_cut_off)) {
            bridged.insert((*id).clone(), Vec::from_iter(former.union(new).copied()).join(","));
        }
    }
    bridged
}

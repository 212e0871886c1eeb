//! Dynamic reservations, volumes and extra disks as attributions.

use std::collections::BTreeMap;

use super::{Attribution, AttributionParts, Disk, DiskKind, Entry, Quantities, Resources, ScalarKind};
use crate::Role;
use crate::volume::{Labels, VolumeName};

impl Attribution {
    /// Unreserved space on an extra disk; with an empty name, on the work directory's.
    pub fn of_disk(name: &str) -> Self {
        let disk = (!name.is_empty()).then(|| Disk { kind: DiskKind::Path, id: name.into() });
        AttributionParts { disk, ..Default::default() }.into()
    }

    /// Whether its last reservation is dynamic.
    pub fn is_dynamic(&self) -> bool {
        self.parts().is_some_and(|parts| !parts.dynamic.is_empty())
    }

    /// Whether it is a persistent volume.
    pub fn is_volume(&self) -> bool {
        self.parts().is_some_and(|parts| parts.volume.is_some())
    }

    /// Whether clients from before version 0.3 can read and use it.
    pub fn is_static(&self) -> bool {
        !self.is_dynamic() && !self.is_volume() && self.parts().is_none_or(|parts| parts.disk.is_none())
    }

    /// The labels of its last reservation, if it has any.
    pub fn labels(&self) -> Option<&Labels> {
        self.parts()?.dynamic.last().filter(|labels| !labels.is_empty())
    }

    /// The volume that it is.
    pub fn volume_name(&self) -> Option<VolumeName> {
        VolumeName::new(self.role()?.clone(), &self.parts()?.volume.as_ref()?.id).ok()
    }

    /// The extra disk that it is on; empty for the work directory's.
    pub fn disk_name(&self) -> &str {
        self.parts().and_then(|parts| parts.disk.as_ref()).map_or("", |disk| &disk.id)
    }

    /// Whether it may be offered in `role`. Volumes and labelled reservations are for exactly their own.
    pub fn is_available_to(&self, role: &Role) -> bool {
        let is_exact = || self.is_volume() || self.labels().is_some();
        self.role().is_none_or(|owner| owner == role || (role.is_within(owner) && !is_exact()))
    }

    /// The same with one more dynamic reservation. A reservation can be refined for a sub-role, or, to label a part of
    /// an unlabelled one, for the same role. `None` if neither is the case.
    pub fn reserve(&self, role: &Role, labels: &Labels) -> Option<Self> {
        let refines = |owner: &Role| match owner == role {
            true => !labels.is_empty() && self.labels().is_none(),
            false => role.is_within(owner),
        };
        if *role == Role::star()
            || self.is_volume()
            || self.is_revocable()
            || !self.role().is_none_or(refines)
        {
            return None;
        }
        let mut parts = self.parts().cloned().unwrap_or_default();
        parts.reservation.push(role.clone());
        parts.dynamic.push(labels.clone());
        Some(parts.into())
    }

    /// The same without its last reservation; `None` unless that is dynamic, and for a volume.
    pub fn unreserve(&self) -> Option<Self> {
        let mut parts = self.parts().filter(|parts| parts.volume.is_none())?.clone();
        parts.dynamic.pop()?;
        parts.reservation.pop();
        Some(parts.into())
    }

    /// What the agent declared it as: without dynamic reservations and volume.
    pub fn as_declared(&self) -> Self {
        let Some(parts) = self.parts() else { return Self::unreserved() };
        let fixed = parts.reservation.len().saturating_sub(parts.dynamic.len());
        let (reservation, disk) = (parts.reservation[..fixed].to_vec(), parts.disk.clone());
        AttributionParts { reservation, disk, revocable: parts.revocable, ..Default::default() }.into()
    }
}

impl Resources {
    /// An extra disk as an agent declares it.
    pub fn extra_disk(name: &str, bytes: u64) -> Self {
        Self::of(Attribution::of_disk(name), Quantities::scalars(0, 0, bytes, 0))
    }

    /// The amounts with exactly this attribution.
    pub fn part(&self, attribution: &Attribution) -> Quantities {
        self.find(attribution).map(|at| self.entries[at].quantities.clone()).unwrap_or_default()
    }

    /// What both have. A volume counts only if it has the same size in both.
    pub fn intersection(&self, other: &Self) -> Self {
        let common = |entry: &Entry| {
            let theirs = other.part(&entry.attribution);
            (!entry.indivisible() || theirs == entry.quantities)
                .then(|| (entry.attribution.clone(), entry.quantities.intersection(&theirs)))
        };
        self.entries.iter().filter_map(common).collect::<BTreeMap<_, _>>().into()
    }

    /// What RESERVE makes of these resources; `None` if [`Attribution::reserve`] refuses a part.
    pub fn reserve(&self, role: &Role, labels: &Labels) -> Option<Self> {
        self.reattribute(|attribution| attribution.reserve(role, labels))
    }

    /// What UNRESERVE makes of these resources; `None` unless all are dynamically reserved.
    pub fn unreserve(&self) -> Option<Self> {
        self.reattribute(Attribution::unreserve)
    }

    /// The same amounts as their agent declared them: without dynamic reservations and volumes.
    pub fn as_declared(&self) -> Self {
        self.reattribute(|attribution| Some(attribution.as_declared())).unwrap_or_default()
    }

    /// What a task holds as agents and older clients understand it: as declared, and without volumes.
    pub fn without_claims(&self) -> Self {
        if self.is_static() { self.clone() } else { self.filter(|given| !given.is_volume()).as_declared() }
    }

    /// Whether it has no dynamic reservation, volume or extra disk.
    pub fn is_static(&self) -> bool {
        self.entries.iter().all(|entry| entry.attribution.is_static())
    }

    /// Whether any of it is reserved dynamically.
    pub fn is_dynamic(&self) -> bool {
        self.entries.iter().any(|entry| entry.attribution.is_dynamic())
    }

    fn reattribute(&self, change: impl Fn(&Attribution) -> Option<Attribution>) -> Option<Self> {
        let mut sums: BTreeMap<Attribution, Quantities> = BTreeMap::new();
        for entry in &self.entries {
            let sum = sums.entry(change(&entry.attribution)?).or_default();
            *sum = sum.saturating_add(&entry.quantities);
        }
        Some(sums.into())
    }

    /// The reservations with exactly these labels, without their volumes.
    pub fn labelled(&self, labels: &Labels) -> Self {
        self.filter(|attribution| attribution.labels() == Some(labels) && !attribution.is_volume())
    }

    /// The volumes.
    pub fn volumes(&self) -> impl Iterator<Item = (VolumeName, &Entry)> {
        self.entries.iter().filter_map(|entry| Some((entry.attribution.volume_name()?, entry)))
    }

    /// One volume.
    pub fn volume(&self, name: &VolumeName) -> Option<&Entry> {
        self.entries.iter().find(|entry| {
            let volume = entry.attribution.parts().and_then(|parts| parts.volume.as_ref());
            volume.is_some_and(|volume| volume.id == name.name())
                && entry.attribution.role() == Some(name.role())
        })
    }

    /// The attribution of disk space from which a volume of `role` can be created, on `disk` or on any. It prefers the
    /// role's own reservation, then extra disks, then the largest. Labelled reservations are left alone.
    pub fn disk_for(&self, role: &Role, disk: Option<&str>, bytes: u64) -> Option<Attribution> {
        let size = |entry: &Entry| entry.quantities.scalar(ScalarKind::Disk);
        let fits = |entry: &&Entry| {
            let source = &entry.attribution;
            size(entry) >= bytes
                && !entry.indivisible()
                && source.labels().is_none()
                && source.is_available_to(role)
                && disk.is_none_or(|disk| disk == source.disk_name())
        };
        let rank = |entry: &&Entry| {
            (entry.attribution.role() == Some(role), !entry.attribution.disk_name().is_empty(), size(entry))
        };
        self.entries.iter().filter(fits).max_by_key(rank).map(|entry| entry.attribution.clone())
    }
}

impl From<BTreeMap<Attribution, Quantities>> for Resources {
    fn from(amounts: BTreeMap<Attribution, Quantities>) -> Self {
        let entries =
            amounts.into_iter().map(|(attribution, quantities)| Entry { attribution, quantities, copies: 1 });
        Self { entries: entries.filter(|entry| !entry.quantities.is_empty()).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn r(text: &str) -> Resources {
        Resources::parse(text).expect(text)
    }

    fn role(path: &str) -> Role {
        Role::new(path).expect(path)
    }

    fn labels() -> Labels {
        [("for".to_owned(), "pg".to_owned())].into()
    }

    #[test]
    fn reservations_are_refined_downwards_and_undone_in_order() {
        let none = Labels::new();
        let fixed = r("cpus(eng):1");
        let refined = fixed.reserve(&role("eng/web"), &none).unwrap();
        assert_eq!((refined.unreserve(), refined.as_declared()), (Some(fixed.clone()), fixed.clone()));
        assert_eq!(fixed.unreserve(), None, "a static reservation stays");
        for wrong in ["eng", "engineering", "ops", "*"] {
            assert_eq!(fixed.reserve(&role(wrong), &none), None, "{wrong}");
        }
        let labelled = fixed.reserve(&role("eng"), &labels()).unwrap();
        assert_eq!(labelled.reserve(&role("eng"), &labels()), None);
    }

    #[test]
    fn a_labelled_reservation_is_used_only_by_name_and_in_its_role() {
        let kept = r("cpus:2;ports:[1]").reserve(&role("eng"), &labels()).unwrap();
        let offer = r("cpus:1;ports:[2]").checked_add(&kept).unwrap();
        assert_eq!(offer.draw(&r("cpus:2")), None);
        assert_eq!(offer.draw_reserved_first(&r("cpus:1")), Some(r("cpus:1")));
        assert_eq!(offer.draw(&kept), Some(kept.clone()));
        assert_eq!(offer.any_ports(1).unwrap().to_string(), "[2-2]");
        assert_eq!(offer.available_to(&role("eng/web")), r("cpus:1;ports:[2]"));
        assert_eq!(offer.available_to(&role("eng")).labelled(&labels()), kept);
    }
}

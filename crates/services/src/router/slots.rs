//! Spare servers for HAProxy before 2.6, whose `add server` is experimental and in 2.4 allows no health check.

use std::collections::BTreeMap;

use super::Route;

/// The id of the instance that has each server of a backend.
#[derive(Debug)]
pub(super) struct Slots(BTreeMap<String, Option<String>>);

impl Slots {
    pub(super) fn new(route: &Route) -> Self {
        let taken = route.servers.keys().map(|id| (id.clone(), Some(id.clone())));
        Self(Self::spare(route).map(|name| (name, None)).chain(taken).collect())
    }

    /// Enough to replace all instances at once.
    pub(super) fn spare(route: &Route) -> impl Iterator<Item = String> {
        (0..route.servers.len() + 16).map(|n| format!("spare{n}"))
    }

    /// Returns `false` if none is free.
    pub(super) fn take(&mut self, id: &str) -> bool {
        self.0.values_mut().find(|it| it.is_none()).map(|free| free.insert(id.to_owned())).is_some()
    }

    pub(super) fn release(&mut self, id: &str) {
        self.0.values_mut().filter(|it| it.as_deref() == Some(id)).for_each(|it| *it = None);
    }

    pub(super) fn name(&self, id: &str) -> Option<&str> {
        self.0.iter().find(|(_, it)| it.as_deref() == Some(id)).map(|(name, _)| name.as_str())
    }

    pub(super) fn id(&self, name: &str) -> Option<String> {
        self.0.get(name)?.clone()
    }
}

//! Refuses changes that would split the data of a host directory, or give it an unrelated second writer.
//!
//! Only what a change adds is checked, so that services which already run this way can still be updated.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use proffer_marathon::labels::PINNED;
use proffer_marathon::{PathId, Spec, team_of};

use crate::changes::some_of;
use crate::directories::{ByPath, Locations, Scope, overlapping, overlapping_entries};
use crate::pinned::{Pin, host_constraints, spreads};
use crate::{Desired, Refusal};

const FORCE: &str = "--force (force=true in the API)";

type Writers<'a> = ByPath<'a, Scope<'a>, Vec<&'a Spec>>;

impl Desired {
    /// Checks services that have changed since `before`, after their pins were transferred.
    pub(crate) fn check_conflicts<'a>(
        &self,
        before: &Desired,
        changed: impl Iterator<Item = &'a PathId>,
        author: &str,
    ) -> Result<(), Refusal> {
        let (locations, writers) =
            (LazyCell::new(|| before.locations(before)), LazyCell::new(|| self.writers()));
        for spec in changed.filter_map(|id| Some(&self.tree.get(id)?.spec)) {
            let old = before.tree.get(spec.id()).map(|it| &it.spec);
            if spec.pinned_directories().next().is_some() {
                self.check_writers(&writers, old, spec, author)?;
                if before.size_before_teardown(spec.id()) != Some(spec.instances()) {
                    self.check_growth(old, spec)?;
                }
            }
            let had = BTreeSet::from_iter(old.into_iter().flat_map(Spec::shared_directories));
            if !spreads(spec) && spec.shared_directories().any(|path| !had.contains(path)) {
                self.check_together(&locations, old, spec)?;
            }
        }
        Ok(())
    }

    fn used_pins(&self, spec: &Spec) -> Vec<&Pin> {
        let pins = self.pins(spec.id()).iter().filter(|pin| spec.is_pinned() && pin.suits(spec));
        pins.take(spec.instances().max(1) as usize).collect()
    }

    fn writers(&self) -> Writers<'_> {
        let mut all = Writers::new();
        for spec in self.tree.services().values().map(|it| &it.spec) {
            for path in spec.pinned_directories() {
                let author = self.facts.get(spec.id()).map_or("", |it| it.author.as_str());
                for scope in [Scope::Team(team_of(spec.role())), Scope::Account(author)] {
                    all.entry((scope, path)).or_default().push(spec);
                }
            }
        }
        all
    }

    /// Whether neither pins nor hostname constraints keep two services apart.
    fn could_meet(&self, a: &Spec, b: &Spec) -> bool {
        let excludes_host_of = |a: &Spec, b: &Spec| {
            // A constraint that allows any value, such as MAX_PER, names no host.
            let naming = host_constraints(b).filter(|it| !it.allows(Some("")));
            let mut hosts = naming.filter_map(|it| it.value().filter(|host| it.allows(Some(host))));
            hosts.any(|host| host_constraints(a).any(|it| !it.allows(Some(host))))
        };
        match (&self.used_pins(a)[..], &self.used_pins(b)[..]) {
            ([], []) => !excludes_host_of(a, b) && !excludes_host_of(b, a),
            ([], pins) => pins.iter().any(|pin| pin.suits(a)),
            (pins, []) => pins.iter().any(|pin| pin.suits(b)),
            (own, other) => own.iter().any(|pin| other.iter().any(|it| it.host == pin.host)),
        }
    }

    /// Other teams are ignored unless the same account added both, so that they cannot block a path.
    fn check_writers(
        &self,
        writers: &Writers,
        old: Option<&Spec>,
        spec: &Spec,
        author: &str,
    ) -> Result<(), Refusal> {
        let id = spec.id();
        // Until a service has started, only its constraints keep it away from the other writer.
        let old =
            old.filter(|old| !self.pins(id).is_empty() || host_constraints(old).eq(host_constraints(spec)));
        let had = BTreeSet::from_iter(old.into_iter().flat_map(Spec::written_directories));
        for path in spec.pinned_directories().filter(|path| !had.contains(path)) {
            let scopes = [Scope::Team(team_of(spec.role())), Scope::Account(author)];
            let mut others = scopes.into_iter().flat_map(|scope| overlapping(writers, scope, path)).flatten();
            if let Some(other) =
                others.find(|it| Scope::project(it) != Scope::project(spec) && self.could_meet(spec, it))
            {
                // The caller may not be allowed to see other roles.
                let is_own = self.facts.get(other.id()).map_or("", |it| it.author.as_str()) == author;
                let name =
                    if is_own || other.role() == spec.role() { other.id().as_str() } else { "a service" };
                return Err(Refusal::Moves(format!(
                    "{id} would write to {}, as {name} of another project does, and two writers can corrupt the data. \
                     To rename a project, remove it first. To run both, use another directory, hostname constraints \
                     that keep them apart, or {FORCE}",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    fn check_growth(&self, old: Option<&Spec>, spec: &Spec) -> Result<(), Refusal> {
        let was_single = match old.filter(|old| old.instances() > 0) {
            Some(old) => old.instances() == 1 && old.pinned_directories().next().is_some(),
            None => self.pins(spec.id()).len() == 1,
        };
        match spec.pinned_directories().next().filter(|_| was_single && spec.instances() > 1) {
            Some(path) => Err(Refusal::Moves(format!(
                "{} has its data in {} on one agent, so another instance would start on an empty directory or write to \
                 the same files. To scale it anyway, use {FORCE}. For logs or a shared file system, set the label \
                 {PINNED} to false",
                spec.id(),
                path.display()
            ))),
            None => Ok(()),
        }
    }

    /// One host must have all the directories of `spec` that have been written.
    fn check_together(&self, locations: &Locations, old: Option<&Spec>, spec: &Spec) -> Result<(), Refusal> {
        let mut places = Vec::new();
        for path in spec.shared_directories() {
            let is_in_use = overlapping(locations, Scope::project(spec), path).next().is_some();
            let scope = if is_in_use { Scope::project(spec) } else { Scope::Team(team_of(spec.role())) };
            for (path, pins) in overlapping_entries(locations, scope, path) {
                let hosts = BTreeSet::from_iter(pins.keys().copied().flatten().map(|pin| &pin.host));
                places.push((format!("{} is", path.display()), hosts));
            }
        }
        // A member of a replicated database returns to its own copy of the path.
        let is_member = old.is_none() && host_constraints(spec).next().is_some();
        let own = BTreeSet::from_iter(self.used_pins(spec).into_iter().map(|pin| &pin.host));
        if !own.is_empty() && !is_member {
            places.push(("the service stays".to_owned(), own));
        }
        let Some((_, first)) = places.first() else { return Ok(()) };
        if first.iter().any(|host| places.iter().all(|(_, hosts)| hosts.contains(host))) {
            return Ok(());
        }
        let mut seen = BTreeSet::new();
        let distinct = places.iter().filter(|(_, hosts)| seen.insert(hosts));
        let texts = distinct.map(|(what, hosts)| format!("{what} on {}", some_of(&Vec::from_iter(hosts))));
        Err(Refusal::Moves(format!(
            "{} would see an empty or stale directory: {}. Use one service for each host, or move the data and its \
             writers to one host first. To start without that data, use {FORCE}",
            spec.id(),
            some_of(&Vec::from_iter(texts))
        )))
    }
}

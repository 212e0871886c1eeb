//! The stored facts of an installed package, and the changes that users make to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use proffer_types::Role;
use proffer_types::discovery::is_label;
use serde::{Deserialize, Serialize};

use crate::format::PodType;
use crate::records::State;
use crate::release::Shape;
use crate::{Error, PODS_MAX, Release};

/// A pod's type and index: `broker-0`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PodId {
    /// The name of its type.
    pub kind: String,
    /// Its number among the pods of that type.
    pub index: u32,
}

impl fmt::Display for PodId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.kind, self.index)
    }
}

impl From<PodId> for String {
    fn from(id: PodId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for PodId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let parse =
            |(kind, index): (&str, &str)| Some(Self { kind: kind.into(), index: index.parse().ok()? });
        text.split_once('-').and_then(parse).ok_or("expected TYPE-INDEX")
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    Run,
    /// No task, but the reservation stays.
    Stop,
    /// Runs until `before_remove` has succeeded.
    Empty,
    /// Its task has to end, and `after_remove` to succeed.
    Remove,
    /// Only its volumes are left.
    #[default]
    Gone,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub agent: u64,
    pub address: String,
    pub ports: BTreeMap<String, u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Pod {
    pub goal: Goal,
    /// The release that it runs, also after a crash in the middle of an update.
    pub release: u32,
    /// Its tasks of other epochs must end.
    pub epoch: u64,
    /// How often it was replaced. Each incarnation has its own reservation, volume and generated values.
    pub incarnation: u32,
    pub place: Option<Place>,
    pub replaces: Option<Place>,
    /// Its volume has existed, so that it must not be created again.
    pub has_volume: bool,
    /// Its first turn has come. From then on it is restarted regardless of other pods.
    pub started: bool,
    /// It has been ready in this epoch, and `after_ready` has succeeded.
    pub proven: bool,
    /// `before_remove` has succeeded, so that its volume is of no further use.
    pub emptied: bool,
    /// The incarnations whose volumes the user has ordered to be deleted.
    pub doomed: BTreeSet<u32>,
}

impl Pod {
    /// Whether it should have a task.
    pub(crate) fn runs(&self) -> bool {
        matches!(self.goal, Goal::Run | Goal::Empty)
    }

    /// Whether it counts towards the number of pods.
    pub(crate) fn is_member(&self) -> bool {
        matches!(self.goal, Goal::Run | Goal::Stop)
    }

    pub(crate) fn reincarnate(&mut self) {
        self.incarnation += 1;
        self.replaces = self.place.take().or_else(|| self.replaces.take());
        (self.has_volume, self.emptied) = (false, false);
    }
}

/// The task that was chosen to lead. It is stored before `lead` runs, so that a failover cannot choose a second one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leader {
    pub index: u32,
    pub task: String,
    pub confirmed: bool,
}

/// An order for one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Records a new pod.
    Add {
        /// Whether to start it too.
        start: bool,
    },
    /// Starts a stopped pod.
    Start,
    /// Ends its task, and keeps its place.
    Stop,
    /// Gives it a new task in the same place.
    Restart,
    /// Gives it a new place and an empty volume.
    Replace {
        /// Whether to destroy the old volume.
        delete_data: bool,
    },
    /// Removes it.
    Remove {
        /// Whether to destroy its volume.
        delete_data: bool,
        /// Whether to skip the hooks.
        force: bool,
    },
}

/// An installed package.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Installation {
    /// Unique in the cluster.
    pub name: String,
    /// Has all its tasks, reservations and volumes, and nothing else.
    pub role: String,
    /// Generated values are derived from it, so they need no records of their own.
    pub(crate) seed: [u8; 32],
    #[serde(with = "crate::release::shared")]
    pub(crate) releases: BTreeMap<u32, Arc<Release>>,
    pub(crate) target: u32,
    /// The last release that was completely deployed, and the one before.
    pub(crate) stable: Option<u32>,
    pub(crate) previous: Option<u32>,
    pub(crate) last_release: u32,
    pub(crate) last_epoch: u64,
    pub(crate) pods: BTreeMap<PodId, Pod>,
    pub(crate) leaders: BTreeMap<String, Leader>,
    /// What the tag of each image meant when it first ran.
    pub(crate) digests: BTreeMap<String, String>,
    pub(crate) state: State,
    pub(crate) changed_ms: u64,
}

impl Installation {
    /// A new installation in the role `PARENT/NAME`. It takes over the volumes that `earlier`, an uninstalled one of the
    /// same name, has kept.
    ///
    /// # Errors
    /// The name is invalid or in use, or a template cannot be rendered.
    pub fn new(
        (name, parent): (&str, &str),
        release: Release,
        earlier: Option<&Self>,
        seed: [u8; 32],
        now: u64,
    ) -> Result<Self, Error> {
        if !is_label(name) {
            let rule = "1 to 63 of a-z, 0-9, `-` and `_`, with a letter or digit at both ends";
            return Err(Error::Invalid(format!("the name {name:?} must be {rule}; choose one with --name")));
        }
        let role = format!("{parent}/{name}");
        Role::new(&role).map_err(|error| Error::Invalid(format!("invalid role {parent:?}: {error}")))?;
        if let Some(earlier) = earlier {
            let package = &earlier.release().package.about().name;
            let obstacle = match earlier.state {
                State::Installed => {
                    Some(format!("is already installed; change it with `proffer package upgrade {name}`"))
                }
                State::Uninstalling => Some("is still being uninstalled; wait".to_owned()),
                State::Uninstalled if earlier.role != role || *package != release.package.about().name => {
                    Some(format!(
                        "has kept volumes of {package} in the role {}; run `proffer package uninstall {name} --delete-data`",
                        earlier.role
                    ))
                }
                State::Uninstalled => None,
            };
            if let Some(obstacle) = obstacle {
                return Err(Error::Conflict(format!(
                    "{name} {obstacle}, or choose another name with --name"
                )));
            }
        }
        let mut new = Self {
            name: name.to_owned(),
            role,
            seed: earlier.map_or(seed, |earlier| earlier.seed),
            releases: [(1, Arc::new(release))].into(),
            target: 1,
            stable: None,
            previous: None,
            last_release: 1,
            last_epoch: earlier.map_or(0, |earlier| earlier.last_epoch),
            pods: earlier.map(|earlier| earlier.pods.clone()).unwrap_or_default(),
            leaders: earlier.map(|earlier| earlier.leaders.clone()).unwrap_or_default(),
            digests: BTreeMap::new(),
            state: State::Installed,
            changed_ms: now,
        };
        new.samples()?;
        new.rescale(&BTreeMap::new());
        Ok(new)
    }

    /// The release that all pods are to run.
    pub fn release(&self) -> &Release {
        &self.releases[&self.target]
    }

    /// Whether nothing is left of it but kept volumes.
    pub fn is_uninstalled(&self) -> bool {
        self.state == State::Uninstalled
    }

    /// Upgrades it or changes its options. `force` allows versions that the packages do not list.
    ///
    /// # Errors
    /// The release cannot follow the current one.
    pub fn update(&self, release: Release, force: bool, now: u64) -> Result<Self, Error> {
        self.require_installed()?;
        let (old, new) = (self.release().package.about(), release.package.about());
        if old.name != new.name {
            return Err(Error::Invalid(format!(
                "{} is the package {}, not {}",
                self.name, old.name, new.name
            )));
        }
        if !force && !release.package.may_replace(&self.release().package) {
            return Err(Error::Invalid(format!(
                "{} {} does not list {} in upgradesFrom; go through a version that does, or use --force",
                new.name, new.version, old.version
            )));
        }
        if release == *self.release() {
            return Ok(self.clone());
        }
        let mut next = self.clone();
        next.last_release += 1;
        next.releases.insert(next.last_release, Arc::new(release));
        next.retarget(next.last_release, now);
        next.samples()?;
        Ok(next)
    }

    /// Returns to the last other release that was completely deployed.
    ///
    /// # Errors
    /// There is none.
    pub fn rollback(&self, now: u64) -> Result<Self, Error> {
        self.require_installed()?;
        let earlier = self.stable.filter(|stable| *stable != self.target).or(self.previous);
        let name = &self.name;
        let none = || format!("no earlier release of {name} has run; use `proffer package upgrade {name}`");
        let mut next = self.clone();
        next.retarget(earlier.ok_or_else(|| Error::Conflict(none()))?, now);
        Ok(next)
    }

    /// Starts or continues the removal.
    pub fn uninstall(&self, delete_data: bool, now: u64) -> Self {
        let mut next = Self { state: State::Uninstalling, changed_ms: now, ..self.clone() };
        if delete_data {
            next.pods.values_mut().for_each(|pod| pod.doomed.extend(0..=pod.incarnation));
        }
        next
    }

    /// Applies an order to one pod.
    ///
    /// # Errors
    /// There is no such pod, or the order does not apply to it.
    pub fn order(&self, id: &PodId, verb: Verb, now: u64) -> Result<Self, Error> {
        self.require_installed()?;
        let (name, kind, plan) = (&self.name, &id.kind, &self.release().plan);
        let goal = self.pods.get(id).map_or(Goal::Gone, |pod| pod.goal);
        if goal == Goal::Gone && !plan.pod.contains_key(kind) {
            let kinds = Vec::from_iter(plan.pod.keys().map(String::as_str)).join(", ");
            return Err(Error::Missing(format!("{name} has no pod type {kind:?}; it has {kinds}")));
        }
        let (least, most) = plan.pod.get(kind).map_or((0, 0), |it| (it.min, it.most()));
        let members = self.members(kind).len() as u32;
        let conflict = |why: String| Err(Error::Conflict(why));
        let mut next = Self { changed_ms: now, ..self.clone() };
        match (verb, goal) {
            (Verb::Add { .. }, Goal::Gone) if members >= most || id.index >= PODS_MAX * 100 => {
                let last = PODS_MAX * 100 - 1;
                return conflict(format!(
                    "{name} allows at most {most} {kind} pods, with indexes up to {last}"
                ));
            }
            (Verb::Add { start }, Goal::Gone) => next.add(id, if start { Goal::Run } else { Goal::Stop }),
            (_, Goal::Gone) => return Err(Error::Missing(format!("{name} has no pod {id}; add it first"))),
            (Verb::Remove { .. }, Goal::Run | Goal::Stop) if members <= least => {
                return conflict(format!("{name} needs at least {least} {kind} pods; add another one first"));
            }
            (Verb::Remove { delete_data, force }, _) => {
                let pod = next.remove(id, force);
                pod.doomed.extend(delete_data.then_some(pod.incarnation));
            }
            (_, Goal::Empty | Goal::Remove) => {
                return conflict(format!("{id} is being removed; wait, or remove it with --force"));
            }
            (Verb::Add { .. }, _) => return conflict(format!("{name} already has the pod {id}")),
            (Verb::Start, Goal::Run) | (Verb::Stop, Goal::Stop) => return Ok(self.clone()),
            (Verb::Restart, Goal::Stop) => return conflict(format!("{id} is stopped; start it instead")),
            (Verb::Start | Verb::Restart, _) => next.renew(id).goal = Goal::Run,
            (Verb::Stop, _) => next.renew(id).goal = Goal::Stop,
            (Verb::Replace { delete_data }, _) => {
                let pod = next.renew(id);
                pod.doomed.extend(delete_data.then_some(pod.incarnation));
                pod.reincarnate();
            }
        }
        Ok(next)
    }

    fn require_installed(&self) -> Result<(), Error> {
        match self.state {
            State::Installed => Ok(()),
            _ => Err(Error::Conflict(format!("{} has been uninstalled; install it again", self.name))),
        }
    }

    fn retarget(&mut self, release: u32, now: u64) {
        let before = self.release().shapes.clone();
        (self.target, self.changed_ms) = (release, now);
        self.rescale(&before);
    }

    /// Applies the counts that have changed, so that other updates keep the pods that were added or removed by hand.
    fn rescale(&mut self, before: &BTreeMap<String, Shape>) {
        let release = Arc::clone(&self.releases[&self.target]);
        for kind in before.keys().chain(release.shapes.keys()) {
            let count = release.shapes.get(kind).map(|shape| shape.count as usize);
            if count == before.get(kind).map(|shape| shape.count as usize) {
                continue;
            }
            let members = self.members(kind);
            members.iter().skip(count.unwrap_or(0)).for_each(|id| _ = self.remove(id, false));
            let ids = (0..).map(|index| PodId { kind: kind.clone(), index });
            let free = ids
                .filter(|id| self.pods.get(id).is_none_or(|it| matches!(it.goal, Goal::Gone | Goal::Empty)));
            for id in Vec::from_iter(free.take(count.unwrap_or(0).saturating_sub(members.len()))) {
                self.add(&id, Goal::Run);
            }
        }
    }

    fn members(&self, kind: &str) -> Vec<PodId> {
        self.of_kind(kind).filter(|(_, pod)| pod.is_member()).map(|(id, _)| id.clone()).collect()
    }

    fn add(&mut self, id: &PodId, goal: Goal) {
        let target = self.target;
        let pod = self.renew(id);
        if pod.goal == Goal::Gone {
            if pod.emptied || pod.doomed.contains(&pod.incarnation) {
                pod.reincarnate();
                pod.replaces = None;
            }
            (pod.release, pod.started) = (target, false);
        }
        pod.doomed.remove(&pod.incarnation);
        pod.goal = goal;
    }

    fn remove(&mut self, id: &PodId, force: bool) -> &mut Pod {
        let pod = self.pods.entry(id.clone()).or_default();
        if force || !pod.started {
            // A pod that never ran has nothing to hand over.
            (pod.goal, pod.started) = (Goal::Remove, false);
        } else if pod.is_member() {
            pod.goal = Goal::Empty;
        }
        pod
    }

    /// Ends the pod's task, if any. The next one has to prove itself.
    pub(crate) fn renew(&mut self, id: &PodId) -> &mut Pod {
        self.last_epoch += 1;
        let pod = self.pods.entry(id.clone()).or_default();
        (pod.epoch, pod.proven) = (self.last_epoch, false);
        pod
    }

    pub(crate) fn of_kind<'a>(
        &'a self,
        kind: &str,
    ) -> impl DoubleEndedIterator<Item = (&'a PodId, &'a Pod)> + use<'a> {
        let id = |index| PodId { kind: kind.to_owned(), index };
        self.pods.range(id(0)..=id(u32::MAX))
    }

    /// All pods but those that are gone.
    pub(crate) fn present(&self) -> impl Iterator<Item = (&PodId, &Pod)> {
        self.pods.iter().filter(|(_, pod)| pod.goal != Goal::Gone)
    }

    /// A pod's type in its own release. The pod must not be gone.
    pub(crate) fn definition(&self, id: &PodId) -> (&PodType, &Shape) {
        let release = &self.releases[&self.pods[id].release];
        (&release.plan.pod[&id.kind], &release.shapes[&id.kind])
    }

    /// Names the volume and the reservation of one incarnation: `ROLE/broker-0`, then `ROLE/broker-0.1`.
    pub(crate) fn claim(&self, id: &PodId, incarnation: u32) -> String {
        match incarnation {
            0 => format!("{}/{id}", self.role),
            _ => format!("{}/{id}.{incarnation}", self.role),
        }
    }

    pub(crate) fn owns(&self, claim: &str) -> bool {
        claim.rsplit_once('/').is_some_and(|(role, _)| role == self.role)
    }

    pub(crate) fn dns(&self, id: &PodId) -> String {
        format!("{id}.{}.marathon.mesos", self.name)
    }
}

//! The stored facts of an installed package, and its releases.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use proffer_types::Role;
use proffer_types::discovery::{CONTAINER_DOMAIN, DOMAIN};
use proffer_types::discovery::{is_label, label};
use serde::{Deserialize, Serialize};

use crate::plan::copies::{Data, Recovery};
use crate::plan::format::PodType;
use crate::plan::leaders::Leader;
use crate::plan::links::Link;
use crate::plan::records::State;
use crate::plan::release::Shape;
use crate::plan::{Actual, Agent, Error, Release};

/// Volumes with a higher number in their name were not made by the engine.
const INCARNATION_MAX: u32 = 100_000;
/// With fewer zones, replicas would share one, and might then share a machine too.
const USUAL_REPLICAS: usize = 3;

/// A pod's type and index: `broker-0`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PodId {
    /// The name of its type.
    pub kind: String,
    /// Its number among the pods of that type.
    pub index: u32,
}

impl PodId {
    /// The pod and its incarnation in a volume's name without the role, such as `broker-0.1`.
    pub fn of_claim(name: &str) -> Option<(Self, u32)> {
        let (id, incarnation) = name.split_once('.').unwrap_or((name, "0"));
        Some((id.to_owned().try_into().ok()?, incarnation.parse().ok()?))
    }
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
    #[serde(with = "proffer_cluster::stored::AgentNumber")]
    pub agent: proffer_types::AgentId,
    pub address: String,
    pub ports: BTreeMap<String, u16>,
    /// The zone or machine of its agent.
    #[serde(default)]
    pub domain: String,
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
    pub data: Data,
    /// The uids of its volumes, by incarnation. A restored backup has another one.
    pub uids: BTreeMap<u32, u64>,
    /// Its volume has existed, and cannot be used now.
    pub lost: bool,
    /// An agent has an unclaimed volume with the name of the lost one.
    pub adoptable: bool,
    /// The agent with its volume takes no tasks.
    pub away: bool,
    /// That agent is not connected.
    pub unreachable: bool,
    /// It gets its next incarnation once it has handed over its data, or its lead.
    pub replacing: bool,
    /// Its goal when the uninstall ended it.
    pub kept: Option<Goal>,
    /// It served until an update stopped it for this release, and has not been ready since.
    pub on_trial: Option<u32>,
    /// What its operator should know. An order to stop or restart it clears them.
    pub notices: BTreeSet<String>,
    /// The warning of its last `caught_up`.
    pub warning: Option<String>,
    /// The warning of its `after_ready` in this epoch.
    pub ready_warning: Option<String>,
    /// The failure domain in which its data began. A replacement on the same agent keeps it.
    pub first_domain: String,
    /// The [membership](Installation::membership) for which `clean_up` has succeeded.
    pub cleaned: u64,
    /// Since when it may have missed the writes of its peers.
    pub behind_since_ms: Option<u64>,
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

    /// Whether it is a member, or will be one again after a reinstall.
    pub(crate) fn belongs(&self) -> bool {
        matches!(self.kept.unwrap_or(self.goal), Goal::Run | Goal::Stop)
    }

    pub(crate) fn reincarnate(&mut self) {
        self.incarnation += 1;
        self.replaces = self.place.take().or_else(|| self.replaces.take());
        self.forget_volume();
        (self.emptied, self.replacing) = (false, false);
    }

    pub(crate) fn forget_volume(&mut self) {
        (self.has_volume, self.data, self.lost) = (false, Data::New, false);
    }
}

/// An installed package.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Installation {
    #[serde(default)]
    pub(crate) version: u32,
    /// Unique in the cluster: a label, or a [qualified name](Self::qualified_name).
    pub name: String,
    /// Has all its tasks, reservations and volumes, and nothing else.
    pub role: String,
    /// The named network that its pods join. They then publish no port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Generated values are derived from it, so they need no records of their own.
    pub(crate) seed: [u8; 32],
    /// The first names of volumes that were restored under another one. Their pods' generated ids depend on those.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) scopes: BTreeMap<String, String>,
    #[serde(with = "crate::plan::release::shared")]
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
    /// The user has ordered an uninstall that deletes all volumes.
    #[serde(default)]
    pub(crate) deletes_all: bool,
    /// The [`Actual::generation`] in which the facts were established.
    #[serde(default)]
    pub(crate) generation: u16,
    #[serde(default)]
    pub(crate) recovery: Option<Recovery>,
    /// Why the last update was undone.
    #[serde(default)]
    pub(crate) rolled_back: Option<String>,
    /// The last ports of the pods with `keep_ports`, including removed ones.
    #[serde(default)]
    pub(crate) ports: BTreeMap<PodId, BTreeSet<u16>>,
    /// Whether its failure domains are zones. Otherwise they are machines.
    #[serde(default)]
    pub(crate) by_zone: bool,
    /// The release whose update does not wait for redundancy.
    #[serde(default)]
    pub(crate) forced: Option<u32>,
    /// By the address in its options.
    #[serde(default)]
    pub(crate) links: BTreeMap<String, Link>,
}

impl Installation {
    /// A new installation in the role `PARENT/NAME`. It takes over the volumes that `earlier`, an uninstalled one of the
    /// same name, has kept, and those that it finds in its role.
    ///
    /// # Errors
    /// The name is invalid or in use, or a template cannot be rendered.
    pub fn new(
        (name, parent): (&str, &str),
        release: Release,
        earlier: Option<&Self>,
        seed: [u8; 32],
        (actual, now): (&Actual, u64),
    ) -> Result<Self, Error> {
        let short = name.split('.').next().unwrap_or(name);
        if !is_label(short) || (name != short && name != Self::qualified_name(short, parent)) {
            let rule = "1 to 63 of a-z, 0-9, `-` and `_`, with a letter or digit at both ends";
            return Err(Error::Invalid(format!("the name {name:?} must be {rule}; choose one with --name")));
        }
        let role = format!("{parent}/{short}");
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
        let agents = || {
            actual.cluster.agents().filter(|it| it.takes_tasks() && !it.total.contains_key(&Role::public()))
        };
        let distinct = |field| BTreeSet::from_iter(agents().filter_map(|it| it.value(field))).len();
        let release = match earlier {
            Some(earlier) => release.following(earlier.release())?,
            None => release.sized_for(distinct("@hostname"))?,
        };
        let mut new = Self {
            version: crate::plan::stored::VERSION,
            name: name.to_owned(),
            role,
            // Kept data must not become reachable because a flag was left out.
            network: earlier.and_then(|earlier| earlier.network.clone()),
            seed: earlier.map_or(seed, |earlier| earlier.seed),
            scopes: earlier.map(|earlier| earlier.scopes.clone()).unwrap_or_default(),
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
            deletes_all: false,
            by_zone: earlier.map_or_else(|| distinct("@zone") >= USUAL_REPLICAS, |earlier| earlier.by_zone),
            forced: None,
            links: earlier.map(|earlier| earlier.links.clone()).unwrap_or_default(),
            rolled_back: None,
            ports: earlier.map(|earlier| earlier.ports.clone()).unwrap_or_default(),
            generation: earlier.map_or(actual.generation, |earlier| earlier.generation),
            recovery: earlier.and_then(|earlier| earlier.recovery),
        };
        new.samples()?;
        new.discover(actual, true);
        new.reinstall(&earlier.map(|earlier| earlier.release().shapes.clone()).unwrap_or_default());
        Ok(new)
    }

    /// `kafka.web.eng` for `kafka` under the role `eng/web`. Its pods' DNS names then end like those of the role's services.
    pub fn qualified_name(name: &str, parent: &str) -> String {
        parent.rsplit('/').fold(name.to_owned(), |name, part| format!("{name}.{}", label(part)))
    }

    /// Its name without the role.
    pub fn short_name(&self) -> &str {
        self.name.split('.').next().unwrap_or(&self.name)
    }

    /// Whether `label` is or could become the first label of one of its DNS names: `broker` or `broker-0`.
    pub fn may_have_pod(&self, label: &str) -> bool {
        let kind = PodId::try_from(label.to_owned()).map_or_else(|_| label.to_owned(), |id| id.kind);
        self.release().plan.pod.contains_key(&kind)
    }

    /// The release that all pods are to run.
    pub fn release(&self) -> &Release {
        &self.releases[&self.target]
    }

    /// Whether nothing is left of it but kept volumes.
    pub fn is_uninstalled(&self) -> bool {
        self.state == State::Uninstalled
    }

    /// Upgrades it or changes its options. `force` allows versions that the packages do not list, and does not wait for
    /// redundancy.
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
        let (release, mut next) =
            (release.following(self.release())?, Self { rolled_back: None, ..self.clone() });
        release.check_fixed(self.release())?;
        if release == *self.release() {
            return Ok(Self { forced: force.then_some(self.target), ..next });
        }
        next.last_release += 1;
        next.releases.insert(next.last_release, Arc::new(release));
        next.retarget(next.last_release, now)?;
        next.forced = force.then_some(next.target);
        next.samples()?;
        Ok(next)
    }

    /// Returns to the last other release that was completely deployed.
    ///
    /// # Errors
    /// There is none.
    pub fn rollback(&self, now: u64) -> Result<Self, Error> {
        self.require_installed()?;
        // The user means the update that has been undone already.
        if self.rolled_back.is_some() {
            return Ok(Self { rolled_back: None, ..self.clone() });
        }
        let earlier = self.stable.filter(|stable| *stable != self.target).or(self.previous);
        let name = &self.name;
        let none = || format!("no earlier release of {name} has run; use `proffer package upgrade {name}`");
        let mut next = self.clone();
        next.retarget(earlier.ok_or_else(|| Error::Conflict(none()))?, now)?;
        Ok(next)
    }

    pub(crate) fn require_installed(&self) -> Result<(), Error> {
        match self.state {
            State::Installed => Ok(()),
            _ => Err(Error::Conflict(format!("{} has been uninstalled; install it again", self.name))),
        }
    }

    pub(crate) fn retarget(&mut self, release: u32, now: u64) -> Result<(), Error> {
        let before = self.release().shapes.clone();
        (self.target, self.changed_ms, self.forced) = (release, now, None);
        self.rescale(&before);
        self.check_hand_overs()
    }

    /// Ends the pod's task, if any. The next one has to prove itself.
    pub(crate) fn renew(&mut self, id: &PodId) -> &mut Pod {
        self.last_epoch += 1;
        let pod = self.pods.entry(id.clone()).or_default();
        (pod.epoch, pod.proven, pod.ready_warning) = (self.last_epoch, false, None);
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

    /// The pod and incarnation that have this claim, if the target release gives that type a volume.
    pub(crate) fn parse_claim(&self, claim: &str) -> Option<(PodId, u32)> {
        let (id, incarnation) = PodId::of_claim(claim.rsplit_once('/')?.1)?;
        let has_volume = self.release().shapes.get(&id.kind).is_some_and(|shape| shape.disk_bytes > 0);
        let is_valid = has_volume && incarnation <= INCARNATION_MAX && self.claim(&id, incarnation) == claim;
        is_valid.then_some((id, incarnation))
    }

    /// The image with the digest that its tag had when it first ran.
    pub fn pinned(&self, image: &str) -> String {
        self.digests.get(image).map_or_else(|| image.to_owned(), |digest| format!("{image}@sha256:{digest}"))
    }

    pub(crate) fn owns(&self, claim: &str) -> bool {
        claim.rsplit_once('/').is_some_and(|(role, _)| role == self.role)
    }

    /// A name that is safe in paths and lists.
    pub(crate) fn failure_domain(&self, agent: &Agent) -> String {
        let name =
            agent.value("@zone").filter(|zone| self.by_zone && !zone.is_empty()).unwrap_or(&agent.host);
        let safe = |byte: u8| match byte.is_ascii_alphanumeric() || b".-".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("_{byte:02x}"),
        };
        name.bytes().map(safe).collect()
    }

    pub(crate) fn dns(&self, id: &PodId) -> String {
        format!("{id}.{}", self.domain())
    }

    /// The domain of its pods' DNS names.
    pub(crate) fn domain(&self) -> String {
        format!("{}.marathon.{}", self.name, if self.network.is_some() { CONTAINER_DOMAIN } else { DOMAIN })
    }

    /// Where a pod is reached. In a named network each of its tasks has another address, so this is its DNS name.
    pub(crate) fn host(&self, id: &PodId, place: &Place) -> String {
        if self.network.is_some() { self.dns(id) } else { place.address.clone() }
    }
}

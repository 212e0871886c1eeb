//! What an install or a change would use and do, before it is stored.

use std::collections::{BTreeMap, BTreeSet};

use crate::Package;
use proffer_cluster::{Requirement, add, quantities};
use proffer_types::record::TaskSpec;
use proffer_types::text::size;
use proffer_types::{AgentId, Quantities, Role};
use serde_json::Value;

use crate::plan::format::HookKind;
use crate::plan::installation::{Goal, Place, Pod};
use crate::plan::place::{Placer, holder};
use crate::plan::records::{Change, PodNeeds, Preview};
use crate::plan::render::{Rendered, Renderer};
use crate::plan::{Actual, Error, Installation, PodId, Release, Survey};

/// How many pods without room are named.
const MISSING_MAX: usize = 5;
/// Stands for a generated password in a list of changes.
const MASK: &str = "********";
/// An address and ports for pods that have none yet. The address is reserved for documentation.
const SAMPLE: (&str, u16) = ("192.0.2.1", 31_000);

/// Validates a package with these options, as an install would, and says what it would use.
///
/// # Errors
/// The options or the plan are invalid, or a template cannot be rendered.
pub fn check(package: &Package, given: &Value) -> Result<Preview, Error> {
    let release = Release::new(package.clone(), given.clone())?;
    let name = proffer_types::discovery::label(&package.about().name);
    Ok(Installation::new((&name, "services"), release, None, [0; 32], (&Actual::default(), 0))?.needs())
}

impl Installation {
    /// One task for each pod of the target release, and for one pod of each type that has none. They have the users,
    /// images and secrets that the real ones will have.
    ///
    /// # Errors
    /// A template cannot be rendered.
    pub fn samples(&self) -> Result<Vec<(PodId, TaskSpec)>, Error> {
        let release = self.release();
        let mut sample = self.clone();
        sample.pods.clear();
        for (kind, shape) in &release.shapes {
            for index in 0..shape.count.max(1) {
                sample
                    .pods
                    .insert(PodId { kind: kind.clone(), index }, Pod { goal: Goal::Run, ..Pod::default() });
            }
        }
        let sample = sample.with_places(release);
        let (mut tasks, mut hooks) =
            (Renderer::new(&sample, release, None), Renderer::new(&sample, release, Some(&|_| true)));
        let one = |id: &PodId| {
            HookKind::ALL.into_iter().try_for_each(|kind| hooks.hook(id, kind).map(drop))?;
            Ok((id.clone(), tasks.task(id)?.launched()))
        };
        sample.pods.keys().map(one).collect::<Result<_, String>>().map_err(Error::Invalid)
    }

    /// The agents on which pods of a type have a task.
    pub fn homes(&self, kind: &str, actual: &Actual) -> Vec<AgentId> {
        let own = actual.tasks.iter().filter(|(name, _)| name.package == self.name && name.pod.kind == kind);
        Vec::from_iter(BTreeSet::from_iter(own.map(|(_, task)| task.agent)))
    }

    /// The features that agents must have for the target release, by pod type.
    pub(crate) fn features(&self) -> BTreeMap<String, Vec<Requirement>> {
        let mut all: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (id, spec) in self.samples().unwrap_or_default() {
            all.entry(id.kind).or_default().extend(spec.placement_needs().map(Requirement::feature));
        }
        all.into_iter().map(|(kind, features)| (kind, Vec::from_iter(features))).collect()
    }

    /// Fills in the places and ports that are not known yet.
    pub(crate) fn with_places(mut self, release: &Release) -> Self {
        for (id, pod) in self.pods.iter_mut().filter(|(_, pod)| pod.runs() || pod.place.is_some()) {
            let place =
                pod.place.get_or_insert_with(|| Place { address: SAMPLE.0.into(), ..Place::default() });
            for (name, number) in
                release.plan.pod.get(&id.kind).iter().flat_map(|it| &it.ports).zip(SAMPLE.1..)
            {
                place.ports.entry(name.clone()).or_insert(number);
            }
        }
        self
    }

    fn needs(&self) -> Preview {
        let release = self.release();
        let needs = |(kind, _): (&str, bool)| {
            let shape = &release.shapes[kind];
            PodNeeds {
                kind: kind.to_owned(),
                count: self.of_kind(kind).filter(|(_, pod)| pod.goal == Goal::Run).count() as u32,
                cpus_milli: shape.cpus_milli,
                mem_bytes: shape.mem_bytes,
                gpus: Some(shape.gpus_milli / 1_000).filter(|gpus| *gpus > 0),
                disk_bytes: shape.disk_bytes,
                ports: release.plan.pod[kind].ports.len() as u32,
                image: shape.image.clone(),
            }
        };
        let pods = Vec::from_iter(release.plan.phases().map(needs));
        let sum = |of: fn(&PodNeeds) -> u64| pods.iter().map(|pod| of(pod) * u64::from(pod.count)).sum();
        Preview {
            name: self.name.clone(),
            role: self.role.clone(),
            cpus_milli: sum(|pod| pod.cpus_milli),
            mem_bytes: sum(|pod| pod.mem_bytes),
            disk_bytes: sum(|pod| pod.disk_bytes),
            fits: true,
            pods,
            ..Preview::default()
        }
    }

    /// What this installation would use, and how it differs from `before`. Pods that lacked room before do not count
    /// against it, so that they cannot block the change that helps them.
    pub fn preview(&self, before: Option<&Self>, actual: &Actual, now: u64) -> Preview {
        let known = before.map(|before| before.missing(actual, now)).unwrap_or_default();
        let mut missing = self.missing(actual, now);
        missing.retain(|id, _| !known.contains_key(id));
        let mut sentences =
            Vec::from_iter(missing.iter().take(MISSING_MAX).map(|(id, why)| format!("{id}: {why}")));
        if missing.len() > MISSING_MAX {
            sentences.push(format!("{} more pods have no room", missing.len() - MISSING_MAX));
        }
        let changes = before.filter(|it| !it.is_uninstalled()).map(|it| self.changes(it)).unwrap_or_default();
        let destroys = self.destroys(before, actual);
        let loses = before.map(|before| self.losses(before, actual, now)).unwrap_or_default();
        let (fits, warnings) = (missing.is_empty(), before.map(|it| self.kept(it)).unwrap_or_default());
        Preview { fits, missing: sentences, changes, destroys, loses, warnings, ..self.needs() }
    }

    /// Names the options that keep their values although the package has a new default.
    fn kept(&self, before: &Self) -> Vec<String> {
        let (old, new) = (before.release(), self.release());
        let (old_defaults, defaults) = (old.package.defaults(), new.package.defaults());
        let describe = |name: &String| {
            let (value, default) = (&new.options[name], &defaults[name]);
            (*value == old.options[name] && value != default && *default != old_defaults[name])
                .then(|| format!("{} keeps its {name} {value}; new installations get {default}", self.name))
        };
        new.plan.keep_options.iter().filter_map(describe).collect()
    }

    fn destroys(&self, before: Option<&Self>, actual: &Actual) -> Vec<String> {
        let mut names = Vec::new();
        for (id, pod) in &self.pods {
            let old = before.and_then(|before| before.pods.get(id)).filter(|_| !self.deletes_all);
            let is_confirmed = |it: &u32| {
                old.is_some_and(|old| {
                    let skips_hand_over = old.replacing && !pod.replacing && *it == old.incarnation;
                    old.doomed.contains(it)
                        && !skips_hand_over
                        && (old.goal == pod.goal || *it < pod.incarnation)
                })
            };
            names.extend(pod.doomed.iter().filter(|it| !is_confirmed(it)).map(|it| self.claim(id, *it)));
        }
        names.retain(|name| actual.cluster.volumes.contains_key(name));
        names
    }

    /// Refuses a size that is lower than in `before` and than an existing volume.
    ///
    /// # Errors
    /// There is such a volume.
    pub fn check_sizes(&self, before: &Self, actual: &Actual) -> Result<(), Error> {
        for (id, pod) in self.pods.iter().filter(|(_, pod)| pod.is_member()) {
            let [old, new] =
                [before, self].map(|it| it.release().shapes.get(&id.kind).map_or(0, |it| it.disk_bytes));
            let claim = self.claim(id, pod.incarnation);
            if let Some(volume) =
                actual.cluster.volumes.get(&claim).filter(|it| 0 < new && new < old.min(it.bytes))
            {
                return Err(Error::Invalid(format!(
                    "the volume {claim} has {} and cannot shrink to {}; keep its size, or move the data to a new \
                     installation",
                    size(volume.bytes),
                    size(new)
                )));
            }
        }
        Ok(())
    }

    /// What its pods have yet to reserve, including the space of volumes.
    pub fn unreserved(&self, actual: &Actual, now: u64) -> Quantities {
        let Some(settled) = Survey::new(self, actual, now).settle() else { return Quantities::default() };
        let survey = Survey::new(&settled, actual, now);
        let mut placer = Placer::new(&survey);
        placer.place_all();
        placer.needed
    }

    fn missing(&self, actual: &Actual, now: u64) -> BTreeMap<PodId, String> {
        let Some(settled) = Survey::new(self, actual, now).settle() else { return BTreeMap::new() };
        let survey = Survey::new(&settled, actual, now);
        let placements = Placer::new(&survey).place_all();
        placements.into_iter().filter_map(|(id, placement)| Some((id.clone(), placement.err()?))).collect()
    }

    fn changes(&self, before: &Self) -> Vec<Change> {
        let (old, new) = (before.release(), self.release());
        let passwords = [old, new].map(|release| self.passwords(release));
        let passwords = passwords.iter().filter_map(Value::as_object).flat_map(|all| all.values());
        let passwords = Vec::from_iter(passwords.filter_map(Value::as_str));
        let masked = |text: String| passwords.iter().fold(text, |text, it| text.replace(it, MASK));
        let placed = self.clone().with_places(old).with_places(new);
        let (mut old, mut new) = (Renderer::new(&placed, old, None), Renderer::new(&placed, new, None));
        let mut changes = Vec::new();
        for (id, pod) in &placed.pods {
            let change =
                |part: &str| Change { pod: id.to_string(), part: part.to_owned(), ..Change::default() };
            match (before.pods.get(id).is_some_and(Pod::is_member), pod.is_member()) {
                (false, true) => changes.push(change("added")),
                (true, false) => changes.push(change("removed")),
                (true, true) => {
                    let (Ok(old), Ok(new)) = (old.task(id), new.task(id)) else { continue };
                    let (old, new) = (parts(&old), parts(&new));
                    for part in BTreeSet::from_iter(old.keys().chain(new.keys())) {
                        let [before, after] =
                            [&old, &new].map(|parts| parts.get(part).cloned().unwrap_or_default());
                        changes.extend((before != after).then(|| Change {
                            before: masked(before),
                            after: masked(after),
                            ..change(part)
                        }));
                    }
                }
                (false, false) => {}
            }
        }
        changes
    }
}

impl Actual {
    /// The cluster once the pods that `new` replaces have released their reservations and the volumes that are to be
    /// destroyed, and the sum of those.
    pub fn after_replacements(&self, old: &Installation, new: &Installation) -> (Self, Quantities) {
        let (mut after, mut sum) = (self.clone(), Quantities::default());
        let mut release = |id: AgentId, disk: Option<&String>, amount: &Quantities| {
            let Some(mut agent) = after.cluster.agent(id).cloned() else { return };
            let pools = disk.map_or(&mut agent.free, |it| agent.storage.disks.entry(it.clone()).or_default());
            add(pools, Role::star(), amount);
            after.cluster.set_agent(agent);
            sum = sum.saturating_add(&amount.only_scalars());
        };
        for (id, pod) in old.pods.iter().filter(|(_, pod)| pod.is_member()) {
            let Some(next) = new.pods.get(id).filter(|it| it.incarnation > pod.incarnation) else { continue };
            let claim = old.claim(id, pod.incarnation);
            let holder = holder(&claim);
            for agent in self.cluster.agents() {
                agent.reserved.get(&holder).into_iter().for_each(|held| release(agent.id, None, held));
            }
            let is_destroyed = next.doomed.contains(&pod.incarnation);
            if let Some(volume) = self.cluster.volumes.get(&claim).filter(|_| is_destroyed) {
                release(volume.agent, volume.disk.as_ref(), &quantities([0, 0, volume.bytes, 0]));
            }
        }
        (after, sum)
    }
}

/// A task as texts that people can compare.
fn parts(rendered: &Rendered) -> BTreeMap<String, String> {
    let (spec, container) = (&rendered.spec, &rendered.spec.container);
    let volume = container
        .persistent
        .first()
        .map(|it| format!(";volume:{} at {}", size(rendered.disk_bytes), it.path));
    let settings = [
        format!("user: {}", spec.user),
        format!("workdir: {}", container.working_directory),
        format!("stop: signal {}, {} ms", container.stop_signal, spec.kill_grace_ms),
        format!("ready: {:?}", spec.readiness),
        format!("health: {:?}", spec.health),
        format!("limits: {:?}", container.rlimits),
        format!("secrets: {:?}", container.secrets),
        format!("mounts: {:?}", container.volumes),
        format!("downloads: {:?}", container.downloads),
    ];
    let named = [
        ("argv", spec.argv.join("\n")),
        ("env", Vec::from_iter(spec.env.iter().map(|(name, value)| format!("{name}={value}"))).join("\n")),
        ("image", container.image.clone()),
        ("resources", format!("{}{}", spec.resources, volume.unwrap_or_default())),
        ("settings", settings.join("\n")),
    ];
    let files =
        container.files.iter().map(|it| (it.path.clone(), String::from_utf8_lossy(&it.content).into_owned()));
    named.into_iter().map(|(part, text)| (part.to_owned(), text)).chain(files).collect()
}

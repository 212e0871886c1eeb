//! The cgroups of one agent: for its supervisors, and one for each container.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use proffer_launcher::kernel::{HYBRID_SOCKETS, Version};
use proffer_types::{FrameworkId, LaunchId};

use super::former::{self, Former};
use super::group::{Common, Group, LEFT_MAX, Room, is_gone};
use super::slots::{Holding, Idle, Slots};
use super::unit::Properties;
use super::{Counters, Entry, Extras, Layout, Limits};
use super::{cpu, cpuset, devices, hugetlb, make, memory, parse, read_number, write};
use crate::error::chain;
use crate::{Error, Usage, Users};

/// The directory of all groups that agents make.
const TOP: &str = "proffer";
const SUPERVISORS: &str = "supervisors";
const CONTAINERS: &str = "containers";
const SLOT: &str = "slot-";
/// The weight of a processor of ours, relative to one of the machine's other groups. With a smaller one, two busy processes
/// outside would take processor time that was promised to tasks. With a larger one, a daemon that wakes up (this agent, for
/// example) would not preempt a busy task before the scheduler's next tick.
const TOP_SHARE: u64 = 4;
/// How long to try to empty an unused group when the agent starts.
const STRANGER_MAX: Duration = Duration::from_secs(5);

/// The cgroups of one agent.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    layout: Arc<Layout>,
    instance: String,
    rules: Arc<Rules>,
    slots: Arc<Mutex<Slots>>,
    /// Groups below other roots.
    former: Arc<Vec<Former>>,
    /// Of the systemd unit below whose group this tree is.
    properties: Option<Properties>,
}

/// What applies to all containers.
#[derive(Debug, Default)]
struct Rules {
    /// v2: attached to the group of each container that has only the harmless devices.
    devices: Option<devices::Program>,
    /// v1: groups that all containers share.
    common: Vec<Common>,
    huge_page_sizes: Vec<u64>,
    /// Whether the memory peak of a group can be reset. If not, groups are not reused.
    peak_resets: bool,
    /// Which limits cannot be enforced on this machine, for the log.
    lacks: Vec<String>,
}

impl Tree {
    /// Makes the agent's own groups, and takes over those of its containers that run since before it was restarted. `held` is
    /// the directory that records which container has which group. All supervisors together may use `supervisors_bytes` of
    /// memory; 0 is no limit.
    pub(crate) fn create(
        layout: Layout,
        instance: &str,
        held: &Path,
        supervisors_bytes: u64,
    ) -> Result<Self, Error> {
        let mut tree = Self::existing(layout, instance, held)?;
        former::record(&tree.layout, &tree.former, held)?;
        let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
        for root in tree.layout.roots() {
            tree.create_in(&root)?;
        }
        // Weights are compared among siblings, and each process in the root group counts as a sibling. With an ordinary weight
        // the tasks on a busy machine would get a fraction of what they were promised. It is their limits that keep them
        // from using the whole machine, not this weight.
        let cpu = tree.layout.cpu_root();
        for group in [cpu.join(TOP), cpu.join(TOP).join(instance)] {
            cpu::set_share(&group, cpus * 1000 * TOP_SHARE, tree.layout.is_v2())?;
        }
        if let Some(unit) = tree.layout.unit() {
            tree.properties = Some(Properties::set(unit, cpus * 1000 * TOP_SHARE)?);
        }
        let mut rules = tree.make_rules()?;
        let most = Some(supervisors_bytes).filter(|bytes| *bytes > 0);
        // v1 refuses a limit below what is in use.
        if let Err(error) = tree.supervisors().limit_memory(most) {
            rules.lacks.push(format!("the supervisors' memory is not limited: {}", chain(&error)));
        }
        if let Some(Err(error)) = tree.layout.units().map(|units| tree.create_in(units)) {
            rules.lacks.push(format!("supervisors are not taken out of the agent's unit: {}", chain(&error)));
        }
        tree.rules = Arc::new(rules);
        tree.remove_strangers()?;
        tree.remove_former();
        tree.keep_memory();
        Ok(tree)
    }

    /// The groups of an agent, which may not exist.
    pub(crate) fn existing(layout: Layout, instance: &str, held: &Path) -> Result<Self, Error> {
        let slots = Arc::new(Mutex::new(Slots::open(held)?));
        let former = Arc::new(Former::find(&layout, &Path::new(TOP).join(instance), held));
        let (layout, instance) = (Arc::new(layout), instance.to_owned());
        Ok(Self { layout, instance, rules: Arc::default(), slots, former, properties: None })
    }

    fn create_in(&self, root: &Path) -> Result<(), Error> {
        let v2 = self.layout.is_v2();
        let own = self.make_own(root, |dir| if v2 { self.delegate(dir) } else { Ok(()) })?;
        make(&own.join(SUPERVISORS))
    }

    /// Makes the agent's own group in one hierarchy, and calls `prepare` for the root, each group above it, and itself.
    fn make_own(&self, root: &Path, prepare: impl Fn(&Path) -> Result<(), Error>) -> Result<PathBuf, Error> {
        let top = root.join(TOP);
        let own = top.join(&self.instance);
        prepare(root)?;
        let mut tries = 0;
        loop {
            let made = make(&top).and_then(|()| prepare(&top)).and_then(|()| make(&own));
            match made {
                // Another agent that ends may have removed the top group in between.
                Err(Error::Path { source, .. })
                    if matches!(source.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) && tries < 100 =>
                {
                    tries += 1
                }
                made => break made?,
            }
        }
        prepare(&own).map(|()| own)
    }

    /// v2: enables the controllers that we use for the groups below.
    fn delegate(&self, dir: &Path) -> Result<(), Error> {
        let Layout::V2 { controllers, .. } = &*self.layout else { return Ok(()) };
        let all: Vec<String> = controllers.iter().map(|name| format!("+{name}")).collect();
        let path = dir.join("cgroup.subtree_control");
        write(&path, &all.join(" ")).map_err(|error| match error {
            Error::Path { source, .. } => Error::Path { operation: "enable controllers in", path, source },
            error => error,
        })
    }

    fn make_rules(&self) -> Result<Rules, Error> {
        let mut rules = Rules { huge_page_sizes: hugetlb::sizes(), peak_resets: true, ..Rules::default() };
        let Layout::V1 { unified, .. } = &*self.layout else {
            rules.peak_resets = self.supervisors().reset_peak(None).is_ok();
            match devices::Program::load(&[]) {
                Ok(program) => rules.devices = Some(program),
                Err(error) => {
                    rules.lacks.push(format!("access to devices is not limited: {}", chain(&error)))
                }
            }
            rules.name_missing(&self.layout);
            return Ok(rules);
        };
        for root in self.layout.further_roots() {
            let of_unified = Some(&root) == unified.as_ref();
            let of_cpuset = Some(root.as_path()) == self.layout.root_of("cpuset");
            self.make_own(&root, |dir| match dir {
                _ if of_unified => write(&dir.join("cgroup.subtree_control"), "+hugetlb"),
                dir if of_cpuset && dir != root => cpuset::inherit(dir),
                _ => Ok(()),
            })?;
        }
        let own_of = |controller: &str| {
            self.layout.root_of(controller).map(|root| root.join(TOP).join(&self.instance))
        };
        match own_of("devices") {
            Some(own) => {
                let all = own.join(CONTAINERS);
                match make(&all).and_then(|()| devices::set_v1(&all, &[])) {
                    Ok(()) => rules.common.push(Common::open(all)?),
                    Err(error) => {
                        rules.lacks.push(format!("access to devices is not limited: {}", chain(&error)));
                    }
                }
            }
            None => rules.lacks.push("access to devices is not limited: no hierarchy for it".to_owned()),
        }
        // Language runtimes find no limits at all where one controller is missing from /sys/fs/cgroup, and a container sees
        // only those in which it has a group.
        let standing = self.layout.roots();
        let apart =
            |_: &PathBuf| !standing.iter().any(|root| Some(root.as_path()) == self.layout.root_of("cpuset"));
        if let Some(own) = own_of("cpuset").filter(apart) {
            let all = own.join(CONTAINERS);
            match make(&all).and_then(|()| cpuset::as_agent(&all)) {
                Ok(()) => rules.common.push(Common::open(all)?),
                Err(error) => {
                    rules.lacks.push(format!("programs may not find their limits: {}", chain(&error)));
                }
            }
        }
        // Containers that ask for no huge pages share a group in which none are allowed. That is not needed if the machine has
        // none. Huge pages that are configured later are taken into account when the agent is restarted.
        if let Some(own) = own_of("hugetlb").filter(|_| unified.is_none() && hugetlb::any()) {
            let all = own.join(CONTAINERS);
            make(&all)?;
            let none = Default::default();
            hugetlb::set(&all, &rules.huge_page_sizes, &none, false)?;
            rules.common.push(Common::open(all)?);
        }
        rules.name_missing(&self.layout);
        Ok(rules)
    }

    /// Whether groups are reused.
    #[cfg(test)]
    pub(super) fn can_recycle(&self) -> bool {
        self.rules.peak_resets
    }

    /// Which limits cannot be enforced on this machine, for the log.
    pub(crate) fn lacks(&self) -> &[String] {
        &self.rules.lacks
    }

    /// Removes groups that no container has. They were unused, or just made, when the agent died.
    fn remove_strangers(&self) -> Result<(), Error> {
        let deadline = Instant::now() + STRANGER_MAX;
        for slot in self.slots_made() {
            if self.slots().is_held(slot) {
                continue;
            }
            let group = self.slot(slot);
            while !group.remove()? {
                group.kill()?;
                if Instant::now() > deadline {
                    tracing::error!(slot, "a cgroup that belongs to no container cannot be emptied");
                    break;
                }
                std::thread::yield_now();
            }
        }
        Ok(())
    }

    /// Makes or reuses a group for a container, sets its limits, and opens the descriptors through which a process joins it. If
    /// the container has a group already, that is used as it is.
    pub(crate) fn take(
        &self,
        (launch, framework): (LaunchId, FrameworkId),
        limits: &Limits,
        extras: &Extras<'_>,
        ids: Option<u32>,
    ) -> Result<Entry, Error> {
        let mut slots = self.slots();
        if let Some(holding) = slots.get(launch) {
            let plain = holding.plain;
            drop(slots);
            return self.group(launch).entry(&self.rules.common, plain);
        }
        let plain = extras.is_empty() && limits.kept_bytes() == 0 && !limits.revocable;
        let idle = if plain { slots.take_idle(framework, limits) } else { None };
        let holding = Holding {
            slot: idle.as_ref().map_or_else(|| slots.new_slot(), |idle| idle.slot),
            framework,
            again: idle.is_some(),
            oom_kills_before: idle.as_ref().map_or(0, |idle| idle.oom_kills),
            cpu_usec_before: idle.as_ref().map_or(0, |idle| idle.cpu_usec),
            ids,
            plain: plain && self.rules.peak_resets,
            limits: Some(*limits),
            peak: None,
        };
        slots.hold(launch, holding)?;
        drop(slots);
        let furnished = self.furnish(launch, &self.group(launch), idle, limits, extras);
        if furnished.is_err() {
            // Some of its limits may have been changed.
            self.spoil(launch);
        }
        furnished
    }

    fn furnish(
        &self,
        launch: LaunchId,
        group: &Group,
        idle: Option<Idle>,
        limits: &Limits,
        extras: &Extras<'_>,
    ) -> Result<Entry, Error> {
        match idle {
            Some(idle) => {
                group.limit(limits, idle.limits.as_ref(), false)?;
                let peak = group.reset_peak(idle.peak)?;
                if let (Some(peak), Some(holding)) = (peak, self.slots().get_mut(launch)) {
                    holding.peak = Some(peak);
                }
            }
            None => {
                group.create()?;
                match (&self.rules.devices, extras.devices) {
                    (Some(program), Some([])) => program.attach(&group.directory())?,
                    (Some(_), Some(nodes)) => devices::Program::load(nodes)?.attach(&group.directory())?,
                    (None, _) | (_, None) => {}
                }
                group.limit(limits, None, true)?;
                group.set_extras(extras, &self.rules.huge_page_sizes)?;
            }
        }
        if limits.kept_bytes() > 0 {
            self.keep_memory();
        }
        group.entry(&self.rules.common, extras.is_empty())
    }

    /// Writes the assignments of groups again if somebody has removed them. Without them the next process of the agent
    /// would treat the groups as unused. Makes the agent's own groups again if its unit was ended and is back.
    pub(crate) fn write_missing(&self) -> Result<(), Error> {
        if self.layout.unit().is_some() && !self.supervisors().exists() {
            self.slots().drain_idle(None);
            self.layout.roots().iter().try_for_each(|root| self.create_in(root))?;
        }
        self.slots().write_missing()
    }

    /// Opens the descriptors through which another process joins a container's group.
    pub(crate) fn entry(&self, launch: LaunchId) -> Result<Entry, Error> {
        let plain = self.slots().get(launch).is_some_and(|holding| holding.plain);
        self.group(launch).entry(&self.rules.common, plain)
    }

    /// Changes the limits of processor time and memory. The memory limit is never set below what is in use, apart from cache.
    /// Cache is reclaimed in parts, so that a call does not take long; the caller repeats it while [`Room::InParts`] is
    /// returned.
    pub(crate) fn resize(&self, launch: LaunchId, cpus_milli: u64, memory_bytes: u64) -> Result<Room, Error> {
        let group = self.group(launch);
        if !group.exists() {
            return Ok(Room::Made);
        }
        let before = self.slots().get(launch).and_then(|holding| holding.limits);
        let (most, room) = group.make_room(memory_bytes)?;
        let limits = Limits {
            cpus_milli,
            cpus_milli_max: Some(cpus_milli),
            memory_bytes,
            memory_bytes_max: Some(most),
            pids_max: before.map_or(u64::MAX, |before| before.pids_max),
            revocable: before.map_or_else(|| group.is_idle(), |before| before.revocable),
        };
        // The limit of processes does not change.
        let before = before.unwrap_or(Limits {
            cpus_milli: 0,
            cpus_milli_max: None,
            memory_bytes_max: None,
            ..limits
        });
        let limited = group.limit(&limits, Some(&before), false);
        if let Some(holding) = self.slots().get_mut(launch) {
            holding.plain &= limited.is_ok();
            holding.limits = Some(limits);
        }
        limited.map(|()| room)
    }

    /// The first id of the range that a container or a member of its task group (`kin`) has, or else of an unused range.
    pub(crate) fn ids(
        &self,
        (launch, framework): (LaunchId, FrameworkId),
        kin: &[LaunchId],
        users: &Users,
    ) -> Option<u32> {
        let slots = self.slots();
        let had = |launch: &LaunchId| slots.get(*launch).and_then(|holding| holding.ids);
        [launch].iter().chain(kin).find_map(had).or_else(|| slots.free_ids(framework, users))
    }

    /// The first id of each container that has a user namespace.
    pub(crate) fn ranges(&self) -> Vec<(LaunchId, u32)> {
        let slots = self.slots();
        slots.launches().filter_map(|launch| Some((launch, slots.get(launch)?.ids?))).collect()
    }

    /// Whether a container has a user namespace.
    pub(crate) fn has_ids(&self, launch: LaunchId) -> bool {
        self.slots().get(launch).is_some_and(|holding| holding.ids.is_some())
    }

    /// Takes a container's group back, to be reused or removed; `false` while the kernel says that it is busy.
    pub(crate) fn release(&self, launch: LaunchId) -> Result<bool, Error> {
        let Some(holding) = self.slots().get(launch).cloned() else {
            // Groups of the first release are named by launches. Or there never was one.
            return self.named(launch).remove();
        };
        let group = self.group(launch);
        let kept = holding.limits.as_ref().is_none_or(|limits| limits.kept_bytes() > 0);
        if holding.plain
            && self.slots().has_room()
            && let Some(idle) = rest(&group, &holding)
        {
            let mut slots = self.slots();
            slots.let_go(launch);
            slots.put_idle(holding.framework, idle);
            return Ok(true);
        }
        self.slots().close(holding.slot);
        if !group.remove()? {
            return Ok(false);
        }
        self.slots().let_go(launch);
        if kept {
            self.keep_memory();
        }
        Ok(true)
    }

    /// Marks a container's group as not to be reused.
    pub(crate) fn spoil(&self, launch: LaunchId) {
        if let Some(holding) = self.slots().get_mut(launch) {
            holding.plain = false;
        }
    }

    /// Removes the unused groups of a framework, which has no supervisor any more.
    pub(crate) fn remove_idle(&self, framework: FrameworkId) {
        let idle = self.slots().drain_idle(Some(framework));
        self.remove_slots(idle);
        self.remove_former();
    }

    /// Removes what is empty below other roots.
    fn remove_former(&self) {
        for Former { own, .. } in self.former.iter() {
            // A group with processes or other groups in it is busy.
            for dir in [&own.join(SUPERVISORS), own].into_iter().map(PathBuf::as_path).chain(own.parent()) {
                let _ = fs::remove_dir(dir);
            }
        }
    }

    fn remove_slots(&self, slots: Vec<u64>) {
        for slot in slots {
            self.slots().close(slot);
            match self.slot(slot).remove() {
                Ok(true) => {}
                Ok(false) => tracing::warn!(slot, "an empty cgroup is busy"),
                Err(error) => tracing::warn!(slot, error = chain(&error), "remove a cgroup"),
            }
        }
    }

    /// What the kernel counted for a container; zeroes if it has no group.
    pub(crate) fn counters(&self, launch: LaunchId) -> Result<Counters, Error> {
        let holding = self.slots().get(launch).cloned();
        let mut counters = match self.group(launch).counters() {
            Err(Error::Path { source, .. }) if is_gone(&source) => return Ok(Counters::default()),
            counters => counters?,
        };
        if let Some(holding) = holding {
            counters.oom_kills = counters.oom_kills.saturating_sub(holding.oom_kills_before);
            counters.memory_peak_bytes = self.peak(&holding, counters.memory_peak_bytes);
        }
        Ok(counters)
    }

    /// What a container uses now.
    pub(crate) fn usage(&self, launch: LaunchId) -> Result<Usage, Error> {
        let holding = self.slots().get(launch).cloned();
        // Opened for this call only: reading the usage of many containers must not displace the files that are kept open.
        let group = holding.as_ref().map_or_else(|| self.named(launch), |holding| self.slot(holding.slot));
        let mut usage = group.usage()?;
        if let Some(holding) = holding {
            usage.cpu_usec = usage.cpu_usec.saturating_sub(holding.cpu_usec_before);
            usage.memory_peak_bytes = self.peak(&holding, usage.memory_peak_bytes);
        }
        Ok(usage)
    }

    /// The memory peak of a container. On v2 the file of a reused group gives the peak over all its containers. That of this
    /// one is read through a descriptor, which does not survive a restart of the agent.
    fn peak(&self, holding: &Holding, of_group: Option<u64>) -> Option<u64> {
        if !holding.again || !self.layout.is_v2() {
            return of_group;
        }
        holding.peak.as_ref().and_then(|peak| memory::peak_of(peak))
    }

    /// v2: sets `memory.low` of the groups above the containers to the sum of the containers' own. The kernel protects a
    /// group's memory only as far as that of its ancestors.
    fn keep_memory(&self) {
        if !self.layout.is_v2() {
            return;
        }
        let top = self.layout.cpu_root().join(TOP);
        let mut all = 0;
        for dir in [top.join(&self.instance), top] {
            let below = fs::read_dir(&dir).into_iter().flatten().flatten();
            let kept = below.filter_map(|entry| read_number(entry.path().join("memory.low")).ok());
            let sum = kept.fold(0, u64::saturating_add);
            match memory::set_kept(&dir, sum, true) {
                // The unit was ended, and its groups are gone.
                Err(Error::Path { source, .. }) if is_gone(&source) => {}
                Err(error) => tracing::warn!(error = chain(&error), "keep memory for containers"),
                Ok(()) => {}
            }
            all = sum;
        }
        if let Some(properties) = &self.properties {
            properties.keep_memory(all);
        }
    }

    /// The group of a container, which may not exist. If it can be reused its files stay open.
    pub(crate) fn group(&self, launch: LaunchId) -> Arc<Group> {
        let mut slots = self.slots();
        let Some((slot, plain)) = slots.get(launch).map(|holding| (holding.slot, holding.plain)) else {
            return Arc::new(self.named(launch));
        };
        match slots.opened(slot) {
            Some(group) => group,
            None if plain => {
                let group = Arc::new(self.slot(slot).staying_open());
                slots.keep_open(slot, group.clone());
                group
            }
            None => Arc::new(self.slot(slot)),
        }
    }

    fn named(&self, launch: LaunchId) -> Group {
        self.at(&super::name(launch))
    }

    fn slot(&self, slot: u64) -> Group {
        self.at(&format!("{SLOT}{slot:016x}"))
    }

    /// The supervisors' group.
    pub(crate) fn supervisors(&self) -> Group {
        self.at(SUPERVISORS)
    }

    /// That, and those below other roots.
    pub(crate) fn all_supervisors(&self) -> Vec<Group> {
        let path = Path::new(TOP).join(&self.instance).join(SUPERVISORS);
        let former = self.former.iter().map(|former| Group::new(former.layout.clone(), &path));
        former.chain([self.supervisors()]).collect()
    }

    /// The groups of the v2 tree that have all containers below them.
    pub(crate) fn v2_dirs(&self) -> impl Iterator<Item = PathBuf> {
        let former = self.former.iter().map(|former| former.own.clone()).filter(|dir| dir.exists());
        self.layout.v2_root().map(|root| self.dir_in(root)).into_iter().chain(former)
    }

    /// Why the sockets of containers cannot be filtered, and what to do.
    pub(crate) fn probe_sockets(&self) -> Result<(), String> {
        let dir = self.supervisors().v2_dir().ok_or(
            "no writable cgroup v2 tree is mounted; mount one at /sys/fs/cgroup/unified, or boot with cgroup v2",
        )?;
        if !self.layout.is_v2() && Version::running().is_some_and(|it| it < HYBRID_SOCKETS) {
            return Err(format!("cgroup v1 needs Linux {HYBRID_SOCKETS} for it; boot with cgroup v2"));
        }
        let probed = make(&dir).and_then(|()| super::Programs::probe(&dir));
        probed.map_err(|error| {
            format!("{}; use a kernel with CONFIG_CGROUP_BPF, and allow the agent bpf(2)", chain(&error))
        })
    }

    fn dir_in(&self, root: &Path) -> PathBuf {
        root.join(TOP).join(&self.instance)
    }

    fn at(&self, name: &str) -> Group {
        let former = self.former.iter().find(|former| name != SUPERVISORS && former.has(name));
        let layout = former.map_or(&self.layout, |former| &former.layout);
        Group::new(layout.clone(), &Path::new(TOP).join(&self.instance).join(name))
    }

    /// Files through which a process joins the supervisors' group, by writing `0` to each. The group in systemd's hierarchy is
    /// included if it exists; otherwise systemd would kill supervisors together with the agent's unit.
    pub(crate) fn supervisor_entries(&self) -> Result<Vec<File>, Error> {
        let units = self.layout.units().filter(|units| self.dir_in(units).join(SUPERVISORS).is_dir());
        let roots = self.layout.roots().into_iter().chain(units.map(Path::to_owned));
        let own = roots.map(|root| root.join(TOP).join(&self.instance).join(SUPERVISORS));
        own.map(|dir| {
            let path = dir.join("cgroup.procs");
            let file = OpenOptions::new().write(true).open(&path);
            file.map_err(|source| Error::Path { operation: "open for writing", path, source })
        })
        .collect()
    }

    /// The containers that have a group, in ascending order.
    pub(crate) fn launches(&self) -> Vec<LaunchId> {
        let mut launches: Vec<LaunchId> = self.slots().launches().collect();
        launches.extend(self.names().iter().filter_map(|name| parse(name)));
        launches.sort_unstable();
        launches.dedup();
        launches
    }

    fn slots_made(&self) -> Vec<u64> {
        let names = self.names();
        let slots = names.iter().filter_map(|name| name.strip_prefix(SLOT).and_then(parse));
        slots.map(|slot| slot.0).collect()
    }

    /// The names of all groups directly below the agent's, in any hierarchy.
    fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for root in self.layout.roots().into_iter().chain(self.layout.further_roots()) {
            let Ok(entries) = fs::read_dir(root.join(TOP).join(&self.instance)) else { continue };
            let dirs = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            names.extend(dirs.filter_map(|entry| entry.file_name().into_string().ok()));
        }
        names.extend(self.former.iter().flat_map(Former::names).cloned());
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Removes the agent's own groups, which must be empty, and the top group if no other agent uses it.
    pub(crate) fn remove(&self) -> Result<(), Error> {
        self.slots().drain_idle(None);
        let idle = self.slots_made().into_iter().filter(|slot| !self.slots().is_held(*slot)).collect();
        self.remove_slots(idle);
        let units = self.layout.units().map(Path::to_owned);
        for root in self.layout.roots().into_iter().chain(self.layout.further_roots()).chain(units) {
            let top = root.join(TOP);
            let own = top.join(&self.instance);
            for dir in [own.join(SUPERVISORS), own.join(CONTAINERS), own] {
                match fs::remove_dir(&dir) {
                    Ok(()) => {}
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(source) => return Err(Error::Path { operation: "remove cgroup", path: dir, source }),
                }
            }
            // Fails if another agent has a group there.
            let _ = fs::remove_dir(&top);
        }
        let _ = self.layout.private_v2().map(fs::remove_dir);
        self.remove_former();
        former::forget(self.slots().dir());
        self.slots().remove_dir();
        Ok(())
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().expect("no panic while it is held")
    }
}

/// The group, if it is empty and so little memory is charged to it that it can be reused.
fn rest(group: &Group, holding: &Holding) -> Option<Idle> {
    let (memory_bytes, oom_kills, cpu_usec) = group.rest().ok()??;
    let Holding { slot, limits, .. } = *holding;
    let peak = holding.peak.clone();
    (memory_bytes <= LEFT_MAX).then_some(Idle { slot, limits, oom_kills, cpu_usec, peak })
}

impl Rules {
    fn name_missing(&mut self, layout: &Layout) {
        for (controller, field) in [("cpuset", "cpuset"), ("io", "io"), ("hugetlb", "hugetlb")] {
            if layout.root_of(controller).is_none() {
                let what = format!("no cgroup controller {controller}: container.{field} is refused");
                self.lacks.push(what);
            }
        }
    }
}

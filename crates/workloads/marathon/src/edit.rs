//! Changes of the tree, and the rules that concern more than one service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::invalid::{printable, quote};
use crate::teams::{TEAM_LIMITS, team_counts, team_of};
use crate::tree::inside;
use crate::{
    App, Decimal, Document, Group, GroupSettings, GroupUpdate, Invalid, InvalidKind, PathId, Problem,
    Service, Spec, Tree, Version, limits, ports, validate,
};

/// The cluster's settings for roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The role of services outside groups that enforce one.
    pub default_role: String,
    /// Whether a new top-level group enforces its role unless it says otherwise.
    pub enforce_new_groups: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { default_role: "services".into(), enforce_new_groups: false }
    }
}

/// Which configuration a written service gets.
#[derive(Clone, Copy, Debug)]
enum Identity {
    /// A new one if tasks would notice the change.
    IfChanged,
    /// This one.
    Exactly(Version),
}

/// A change of a tree in progress. [`finish`](Self::finish) validates it as a whole.
#[derive(Clone, Debug)]
#[must_use]
pub struct Edit {
    old: Tree,
    /// Written services have no role, service ports or versions until `finish`.
    new: Tree,
    version: Version,
    options: Options,
    written: BTreeMap<PathId, Identity>,
    digests: BTreeMap<(PathId, Version), crate::Digests>,
    /// The edge proxy's ports for earlier configurations, each with its role.
    earlier_ports: Vec<(u16, String)>,
    problems: Vec<Problem>,
}

impl Tree {
    /// Starts a change. Its version is `now`, or just after the tree's if that is later.
    pub fn edit(&self, now: Version, options: &Options) -> Edit {
        Edit {
            old: self.clone(),
            new: self.clone(),
            version: now.max(Version(self.version().0 + 1)),
            options: options.clone(),
            written: BTreeMap::new(),
            digests: BTreeMap::new(),
            earlier_ports: Vec::new(),
            problems: Vec::new(),
        }
    }
}

impl Edit {
    /// The version of everything that this edit changes.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Keeps the service ports of a configuration that is in use, but no longer in the tree, from being assigned or
    /// becoming another team's host ports.
    pub fn reserve_ports(&mut self, earlier: &Spec) {
        let numbers = ports::on_edge(earlier).into_iter();
        self.earlier_ports.extend(numbers.map(|number| (number, earlier.role().to_owned())));
    }

    /// Creates or replaces a service. An unchanged definition keeps its version.
    pub fn put(&mut self, spec: impl Into<Spec>) {
        self.write(spec.into(), Identity::IfChanged);
    }

    /// Goes back to an earlier version. Instances of its configuration that still run become current again.
    pub fn restore(&mut self, service: &Service) {
        let digests = crate::Digests { is_restored: !service.digests.is_empty(), ..service.digests.clone() };
        self.digests.insert((service.id().clone(), service.last_config_change_at), digests);
        self.write(service.spec.clone(), Identity::Exactly(service.last_config_change_at));
    }

    /// Sets the image of a container, if this edit gives its service a new configuration.
    pub fn set_digest(&mut self, id: &PathId, container: String, digest: String) {
        self.digests.entry((id.clone(), self.version)).or_default().by_container.insert(container, digest);
    }

    /// Changes the number of instances. Returns false if there is no such service.
    pub fn scale(&mut self, id: &PathId, instances: u32) -> bool {
        let Some(mut spec) = self.new.get(id).map(|service| service.spec.clone()) else { return false };
        let changes = instances > 0 && ![0, instances].contains(&spec.instances());
        if let Some(message) = spec.sizing().refusal().filter(|_| changes) {
            let path = if spec.as_app().is_some() { "/instances" } else { "/scaling/instances" };
            self.problems.push(Problem::new(path, format!("{id} cannot be scaled: {message}")));
        }
        spec.set_instances(instances);
        self.write(spec, self.written.get(id).copied().unwrap_or(Identity::IfChanged));
        true
    }

    /// Gives a service a new configuration identity, which replaces its instances. Returns false if there is none.
    pub fn restart(&mut self, id: &PathId) -> bool {
        let Some(spec) = self.new.get(id).map(|service| service.spec.clone()) else { return false };
        self.write(spec, Identity::Exactly(self.version));
        true
    }

    /// Removes a service, and keeps its groups. Returns false if there is no such service.
    pub fn remove(&mut self, id: &PathId) -> bool {
        self.written.remove(id);
        self.new.remove(id).is_some()
    }

    /// Creates or replaces what a document defines. Nothing is removed.
    pub fn add(&mut self, document: Document) {
        document.groups.into_iter().for_each(|settings| self.set_group(settings));
        document.services.into_iter().for_each(|spec| self.put(spec));
    }

    /// Creates a group or changes its settings.
    pub fn set_group(&mut self, GroupSettings { id, dependencies, enforce_role }: GroupSettings) {
        let top_level = id.segments().count() == 1;
        if enforce_role == Some(true) && !top_level {
            self.problems.push(Problem::new("/enforceRole", "only a top-level group can enforce a role"));
        }
        let group = self.create_group(&id);
        if let Some(dependencies) = dependencies {
            group.dependencies = dependencies;
        }
        group.enforce_role = enforce_role.unwrap_or(group.enforce_role);
    }

    /// Marathon's PUT of a group: where `apps` or `groups` is given, those left out are removed. Pods stay.
    pub fn put_group(&mut self, update: GroupUpdate) {
        if let Some(factor) = update.scale_by {
            self.scale_group(&update.id, factor);
            return;
        }
        self.prune(&update);
        let mut document = Document::from(update);
        document.services.retain(|spec| spec.as_app().is_some());
        self.add(document);
    }

    /// Multiplies the instances of the apps in a group, rounding up. Only 0 applies to apps with data of their own.
    /// Returns false if there is no such group.
    pub fn scale_group(&mut self, id: &PathId, factor: Decimal) -> bool {
        for (app, instances) in self.apps_in(id) {
            if factor == Decimal::ZERO || !self.new.get(&app).is_some_and(|it| it.spec.has_own_data()) {
                self.scale(&app, factor.mul_ceil(instances.into()).try_into().unwrap_or(u32::MAX));
            }
        }
        self.new.group(id).is_some()
    }

    /// Removes a group with its apps, pods and subgroups. The root is only emptied. Returns false if there is none.
    pub fn remove_group(&mut self, id: &PathId) -> bool {
        let exists = self.new.group(id).is_some();
        for service in Vec::from_iter(inside(&self.new.services, id).map(|(id, _)| id.clone())) {
            self.remove(&service);
        }
        self.remove_empty_groups(id);
        exists
    }

    fn apps_in(&self, group: &PathId) -> Vec<(PathId, u32)> {
        self.new
            .services_in(group)
            .filter_map(|service| service.spec.as_app())
            .map(|app| (app.id.clone(), app.instances))
            .collect()
    }

    fn remove_empty_groups(&mut self, top: &PathId) {
        let groups: Vec<PathId> =
            inside(&self.new.groups, top).map(|(id, _)| id).chain([top]).cloned().collect();
        for id in groups {
            if !id.is_root() && self.new.services_in(&id).next().is_none() {
                self.new.groups.remove(&id);
            }
        }
    }

    /// Removes what `update` replaces. What it names is written again afterwards, and compared with the old tree.
    fn prune(&mut self, update: &GroupUpdate) {
        if update.apps.is_some() {
            for (app, _) in self.apps_in(&update.id).iter().filter(|(app, _)| app.parent() == update.id) {
                self.remove(app);
            }
        }
        let Some(groups) = &update.groups else { return };
        let apps = update.apps.iter().flatten().map(|app| app.id.parent());
        let named = groups.iter().map(|group| group.id.clone()).chain(apps);
        let kept: BTreeSet<PathId> = named.flat_map(|id| id.ancestors().chain([id])).collect();
        let left_out = inside(&self.new.groups, &update.id)
            .map(|(id, _)| id)
            .filter(|id| id.parent() == update.id && !kept.contains(*id));
        for group in Vec::from_iter(left_out.cloned()) {
            for (app, _) in self.apps_in(&group) {
                self.remove(&app);
            }
            self.remove_empty_groups(&group);
        }
        groups.iter().for_each(|group| self.prune(group));
    }

    fn create_group(&mut self, id: &PathId) -> &mut Group {
        if !self.new.groups.contains_key(id) {
            self.create_group(&id.parent());
        }
        let enforce_role = self.options.enforce_new_groups && id.segments().count() == 1;
        self.new.groups.entry(id.clone()).or_insert_with(|| Group { enforce_role, ..Group::default() })
    }

    fn write(&mut self, spec: Spec, identity: Identity) {
        let id = spec.id().clone();
        if self.new.get(&id).is_some_and(|old| old.spec.as_app().is_some() != spec.as_app().is_some()) {
            let kind = if spec.as_app().is_some() { "a pod" } else { "an app" };
            self.problems
                .push(Problem::new("/id", format!("{id} is {kind}; remove it first, or choose another id")));
        }
        // As in Marathon, a service takes the place of a group that is left over from removed services.
        let unused = |group: &Group| !group.enforce_role && group.dependencies.is_empty();
        if self.new.group(&id).is_some_and(unused) && self.new.services_in(&id).next().is_none() {
            self.remove_empty_groups(&id);
        }
        self.create_group(&id.parent());
        self.new.services.insert(id.clone(), Arc::new(Service::new(spec, self.version)));
        self.written.insert(id, identity);
    }

    /// Assigns roles, service ports and versions, and checks the rules of the whole tree.
    ///
    /// Only what was written is checked, so a stricter rule never blocks the removal of a stored service.
    pub fn finish(mut self) -> Result<Tree, Invalid> {
        let take = |id| self.new.services.remove(id).map(|service| Arc::unwrap_or_clone(service).spec);
        let mut specs: Vec<Spec> = self.written.keys().filter_map(take).collect();
        for spec in &mut specs {
            self.assign_role(spec);
            spec.inherit_size(self.old.get(spec.id()).map(|old| &old.spec));
            if let Some(problem) = spec.sizing_conflict() {
                self.refuse(spec.id(), &problem.path, &problem.message);
            }
            let bound = self.old.get(spec.id()).map(|old| Spec::changed_bindings(&old.spec, spec));
            for path in bound.unwrap_or_default() {
                let message = "cannot change in a service with persistent volumes; remove the service and add it \
                               again, which keeps its volumes";
                self.refuse(spec.id(), path, message);
            }
            let (count, most) = (spec.instances(), limits::RESIDENT_INSTANCES);
            let too_many = (count > most && spec.is_resident())
                .then(|| format!("got {count}, expected at most {most} because of the persistent volumes"));
            if let Some(message) = too_many.or_else(|| validate::too_many_instances(count, spec.labels())) {
                self.refuse(
                    spec.id(),
                    if spec.as_app().is_some() { "/instances" } else { "/scaling/instances" },
                    &message,
                );
            }
        }
        self.assign_service_ports(&mut specs);
        self.check_host_ports(&specs);
        self.check_fixed_ports(&specs);
        self.check_vips(&specs);
        for spec in specs {
            let service = self.stamp(spec);
            self.new.services.insert(service.id().clone(), service);
        }
        self.check_tree();
        if !self.problems.is_empty() {
            self.problems.truncate(limits::PROBLEMS);
            return Err(Invalid { kind: InvalidKind::Rule, problems: self.problems });
        }
        self.stamp_groups();
        Ok(self.new)
    }

    /// The path is relative to the service, so the message names it when there are several.
    fn refuse(&mut self, id: &PathId, path: &str, message: &str) {
        let suffix = if self.written.len() > 1 { format!(" (in {id})") } else { String::new() };
        self.problems.push(Problem::new(path, format!("{message}{suffix}")));
    }

    fn assign_role(&mut self, spec: &mut Spec) {
        let id = spec.id().clone();
        let top = id.top();
        let group_role = (top != id).then(|| top.name());
        let enforced = group_role.filter(|_| self.new.group(&top).is_some_and(|group| group.enforce_role));
        let old_role = self.old.get(&id).map(|old| old.spec.role()).filter(|role| !role.is_empty());
        let default = enforced.unwrap_or(&self.options.default_role);
        if spec.role().is_empty() {
            spec.set_role(old_role.unwrap_or(default).into());
        }
        let role = spec.role();
        if ![Some(default), group_role, old_role].contains(&Some(role)) {
            let expected = match (enforced, group_role) {
                (Some(_), _) => format!("'{default}', which the group {top} enforces"),
                (None, Some(name)) => format!("'{default}' or '{name}'"),
                (None, None) => format!("'{default}'; a service in the group /NAME can have the role NAME"),
            };
            self.refuse(&id, "/role", &format!("got {}, expected {expected}", quote(role)));
        }
        let at = if spec.as_app().is_some() { "" } else { "/scheduling/placement" };
        for (index, accepted) in spec.accepted_roles().iter().enumerate() {
            if !["*", "slave_public", role].contains(&accepted.as_str()) {
                let message = format!(
                    "got {}, expected '*', 'slave_public' or the service's role {}",
                    quote(accepted),
                    quote(role)
                );
                self.refuse(&id, &format!("{at}/acceptedResourceRoles({index})"), &message);
            }
        }
    }

    /// `self.new` does not hold `specs` at this point.
    fn assign_service_ports(&mut self, specs: &mut [Spec]) {
        let mut taken = BTreeSet::from_iter(self.earlier_ports.iter().map(|(number, _)| *number));
        if specs.iter().flat_map(Spec::ports).any(|port| port.service_port == 0) {
            // What this edit replaces or removes still runs for a while.
            for spec in self.old.services.values().map(|service| &service.spec).chain(&*specs) {
                taken.extend(spec.ports().iter().map(|port| port.host_port).chain(ports::on_edge(spec)));
                taken.extend(spec.fixed_ports().iter().map(|port| port.number));
            }
        }
        // With `requirePorts` the numbers are host ports, which apps on different agents may share.
        let mut apps: Vec<&mut App> = (specs.iter_mut())
            .filter_map(|spec| if let Spec::App(app) = spec { Some(app) } else { None })
            .filter(|app| !app.require_ports)
            .collect();
        if apps.is_empty() {
            return;
        }
        let mut owners = BTreeMap::new();
        let mut claim = |app: &App, number: u16| {
            taken.insert(number);
            if !app.require_ports {
                owners.insert(number, (app.id.clone(), app.role.clone()));
            }
        };
        for app in self.new.services.values().filter_map(|service| service.spec.as_app()) {
            app.ports().iter().for_each(|port| claim(app, port.service_port));
        }
        // A port that an app already has comes before another app's request for it.
        for app in &mut apps {
            let old =
                self.old.get(&app.id).and_then(|old| old.spec.as_app()).filter(|old| !old.require_ports);
            for number in old.map(|old| keep_service_ports(app, old)).unwrap_or_default() {
                claim(app, number);
            }
        }
        for app in &apps {
            for (index, port) in app.ports().iter().enumerate().filter(|(_, port)| port.service_port != 0) {
                let number = port.service_port;
                taken.insert(number);
                let (owner, role) =
                    owners.entry(number).or_insert_with(|| (app.id.clone(), app.role.clone()));
                if *owner != app.id {
                    // The caller may have no permission to see services of another role.
                    let owner = if *role == app.role { owner.as_str() } else { "another service" };
                    let message = format!(
                        "service port {number} is used by {owner}; choose another, or 0 for a free one"
                    );
                    self.refuse(&app.id, &service_port_path(app, index), &message);
                }
            }
        }
        // Numbers above the range are for a cluster on which several teams have used it up together.
        let mut free = (*limits::SERVICE_PORTS.start()..=u16::MAX).filter(|number| !taken.contains(number));
        let mut held: BTreeMap<String, usize> = BTreeMap::new();
        owners.values().for_each(|(_, role)| *held.entry(team_of(role).to_owned()).or_default() += 1);
        for app in apps {
            let own = held.entry(team_of(&app.role).to_owned()).or_default();
            let mut unassigned =
                service_ports(app).filter(|(number, _)| **number == 0).map(|(number, _)| number);
            let assigned = unassigned.try_for_each(|number| {
                *own += 1;
                let is_allowed =
                    |free: &u16| limits::SERVICE_PORTS.contains(free) || *own <= limits::SERVICE_PORTS.len();
                free.next().filter(is_allowed).map(|free| *number = free)
            });
            drop(unassigned);
            if assigned.is_none() {
                let (first, last) = limits::SERVICE_PORTS.into_inner();
                let message = format!(
                    "all service ports from {first} to {last} are in use; choose a number outside that range"
                );
                self.refuse(&app.id, &service_port_path(app, 0), &message);
            }
        }
    }

    /// A task on a public agent could bind a service port before the edge proxy does, and get its traffic.
    fn check_host_ports(&mut self, specs: &[Spec]) {
        if specs.iter().all(|spec| ports::on_public_hosts(spec).is_empty()) {
            return;
        }
        let mut held = BTreeSet::from_iter(self.earlier_ports.iter().cloned());
        for spec in self.new.services.values().map(|service| &service.spec).chain(specs) {
            held.extend(ports::on_edge(spec).into_iter().map(|number| (number, spec.role().to_owned())));
        }
        for spec in specs {
            let had =
                self.old.get(spec.id()).map(|old| ports::on_public_hosts(&old.spec)).unwrap_or_default();
            for number in ports::on_public_hosts(spec).into_iter().filter(|number| !had.contains(number)) {
                let mut holders = held.range((number, String::new())..).take_while(|(it, _)| *it == number);
                if holders.any(|(_, role)| team_of(role) != team_of(spec.role())) {
                    let message = format!(
                        "host port {number} is a service port of another team on public agents; choose another"
                    );
                    self.refuse(spec.id(), ports_path(spec), &message);
                }
            }
        }
    }

    /// Refuses a new claim to a port that another service has, if either publishes it or has it on the loopback.
    fn check_fixed_ports(&mut self, specs: &[Spec]) {
        let new_claims = |spec: &Spec| {
            &spec.claimed_ports()
                - &self.old.get(spec.id()).map(|old| old.spec.claimed_ports()).unwrap_or_default()
        };
        let mut wanted: BTreeMap<_, Vec<&Spec>> = BTreeMap::new();
        for spec in specs {
            new_claims(spec).into_iter().for_each(|port| wanted.entry(port).or_default().push(spec));
        }
        let mut conflicts = BTreeMap::new();
        for other in
            self.new.services.values().map(|it| &it.spec).chain(specs).take_while(|_| !wanted.is_empty())
        {
            for port in other.claimed_ports() {
                let rival = wanted.get(&port).and_then(|all| all.iter().find(|spec| spec.id() != other.id()));
                if let Some(spec) =
                    rival.filter(|spec| [**spec, other].iter().any(|it| it.fixed_ports().contains(&port)))
                {
                    // The caller may have no permission to see services of another role.
                    let owner =
                        if other.role() == spec.role() { other.id().as_str() } else { "another service" };
                    conflicts.insert(spec.id(), format!("port {port} is used by {owner}; choose another"));
                }
            }
        }
        conflicts.iter().for_each(|(id, message)| self.refuse(id, "/labels", message));
    }

    /// Services of one role may share a VIP. Another role could take their traffic with it.
    fn check_vips(&mut self, specs: &[Spec]) {
        let names = |spec: &Spec| -> Vec<String> {
            spec.ports().iter().flat_map(validate::vips).map(|(_, name, _)| name).collect()
        };
        if specs.iter().all(|spec| names(spec).is_empty()) {
            return;
        }
        let mut roles = BTreeMap::new();
        for service in self.new.services.values() {
            roles.extend(names(&service.spec).into_iter().map(|name| (name, service.spec.role().to_owned())));
        }
        for spec in specs {
            for name in names(spec) {
                if roles.entry(name.clone()).or_insert_with(|| spec.role().into()) != spec.role() {
                    self.refuse(
                        spec.id(),
                        ports_path(spec),
                        &format!("the VIP {} belongs to a service of another role", printable(&name)),
                    );
                }
            }
        }
    }

    fn stamp(&self, spec: Spec) -> Arc<Service> {
        let identity = self.written[spec.id()];
        let old = self.old.get(spec.id());
        let config = match (identity, old) {
            (Identity::Exactly(config), _) => config,
            (Identity::IfChanged, Some(old)) if !Spec::needs_restart(&old.spec, &spec) => {
                old.last_config_change_at
            }
            (Identity::IfChanged, _) => self.version,
        };
        let mut last_scaling_at = self.version;
        let mut digests = self.digests.get(&(spec.id().clone(), config));
        if let Some(old) = old.filter(|old| old.last_config_change_at == config) {
            if old.spec == spec {
                return old.clone();
            }
            digests = Some(&old.digests);
            if old.spec.instances() == spec.instances() {
                last_scaling_at = old.last_scaling_at;
            }
        }
        Arc::new(Service {
            spec,
            version: self.version,
            last_scaling_at,
            last_config_change_at: config,
            digests: digests.cloned().unwrap_or_default(),
            is_incomplete: false,
            has_0_6_defaults: old.is_some_and(|old| old.has_0_6_defaults),
        })
    }

    fn check_tree(&mut self) {
        for id in self.new.services.keys().filter(|id| self.new.groups.contains_key(*id)) {
            let message = format!("{id} cannot be both a service and a group; choose another id");
            self.problems.push(Problem::new("/id", message));
        }
        let (old, new) = (team_counts(&self.old, &self.options), team_counts(&self.new, &self.options));
        for (team, counts) in new {
            let before = old.get(team).copied().unwrap_or_default();
            for (((what, path, limit), old), new) in TEAM_LIMITS.into_iter().zip(before).zip(counts) {
                if new > limit.max(old) && self.problems.is_empty() {
                    let message = format!("the role {team} would have {new} {what}; the limit is {limit}");
                    self.problems.push(Problem::new(path, message));
                }
            }
        }
        if let Some(cycle) = self.new.cycle() {
            let mut names: Vec<&str> = cycle.iter().take(10).map(|id| id.as_str()).collect();
            names.extend((cycle.len() > 10).then_some("..."));
            names.extend(names.first().copied());
            self.problems.push(Problem::new(
                "/dependencies",
                format!("the dependencies form a cycle: {}", names.join(" -> ")),
            ));
        }
    }

    /// Gives the edit's version to every group in which something changed.
    fn stamp_groups(&mut self) {
        let (old, new) = (&self.old, &self.new);
        let groups = old.groups.keys().chain(new.groups.keys()).filter(|id| old.group(id) != new.group(id));
        let changed: Vec<PathId> = groups.cloned().chain(new.changed_since(old)).collect();
        for id in changed.into_iter().flat_map(|id| id.ancestors().chain([id])) {
            if let Some(group) = self.new.groups.get_mut(&id) {
                group.version = self.version;
            }
        }
    }
}

/// The service port and the name of each port.
fn service_ports(app: &mut App) -> impl Iterator<Item = (&mut u16, Option<&str>)> {
    let defined =
        app.port_definitions.iter_mut().flatten().map(|port| (&mut port.port, port.name.as_deref()));
    let mappings = app.container.iter_mut().flat_map(|container| &mut container.port_mappings).flatten();
    defined.chain(mappings.map(|port| (&mut port.service_port, port.name.as_deref())))
}

fn ports_path(spec: &Spec) -> &'static str {
    match spec.as_app() {
        Some(app) if app.port_definitions.is_some() => "/portDefinitions",
        Some(_) => "/container/portMappings",
        None => "/containers",
    }
}

fn service_port_path(app: &App, index: usize) -> String {
    if app.port_definitions.is_some() {
        format!("/portDefinitions({index})/port")
    } else {
        format!("/container/portMappings({index})/servicePort")
    }
}

/// Gives ports with the number 0 the numbers that `old` had: by name first, then in order. Returns all numbers kept.
fn keep_service_ports(app: &mut App, old: &App) -> Vec<u16> {
    let asked: Vec<u16> = service_ports(app).map(|(number, _)| *number).collect();
    let had = old.ports().into_iter().filter(|port| port.service_port != 0);
    let (kept, mut spare): (Vec<_>, Vec<_>) = had.partition(|port| asked.contains(&port.service_port));
    let mut kept: Vec<u16> = kept.iter().map(|port| port.service_port).collect();
    for by_name in [true, false] {
        for (number, name) in service_ports(app).filter(|(number, _)| **number == 0) {
            if let Some(index) = spare.iter().position(|port| !by_name || port.name == name) {
                *number = spare.remove(index).service_port;
                kept.push(*number);
            }
        }
    }
    kept
}

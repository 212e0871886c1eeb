//! The desired state: all services and groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Digests, PathId, Spec, Version};

/// One version of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Service {
    /// The definition, with its role and service ports assigned.
    pub spec: Spec,
    /// The time of the last change of any kind.
    pub version: Version,
    /// The time of the last scaling or configuration change.
    pub last_scaling_at: Version,
    /// The identity of the configuration: instances started under another one are replaced.
    pub last_config_change_at: Version,
    /// The images of that configuration.
    #[serde(default, skip_serializing_if = "Digests::is_empty")]
    pub digests: Digests,
    /// In the history: whether it was replaced before its configuration was fully deployed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_incomplete: bool,
    /// Whether it was first stored under the defaults of release 0.6.
    #[serde(default, rename = "defaults06", skip_serializing_if = "std::ops::Not::not")]
    pub has_0_6_defaults: bool,
}

impl Service {
    /// A service created at `version`.
    pub fn new(spec: Spec, version: Version) -> Self {
        Self {
            spec,
            version,
            last_scaling_at: version,
            last_config_change_at: version,
            digests: Digests::default(),
            is_incomplete: false,
            has_0_6_defaults: false,
        }
    }

    /// Whether it asks for instances that share an agent to be spread again.
    pub fn rebalances(&self) -> bool {
        self.spec.settings().rebalance.unwrap_or(self.has_0_6_defaults)
    }

    /// The service's path.
    pub fn id(&self) -> &PathId {
        self.spec.id()
    }

    /// The definition as Marathon returns it: with `version` and, for an app, `versionInfo`.
    pub fn to_json(&self) -> Value {
        let mut value = self.spec.to_json();
        value["version"] = json!(self.version);
        if self.spec.as_app().is_some() {
            value["versionInfo"] = json!({"lastScalingAt": self.last_scaling_at, "lastConfigChangeAt": self.last_config_change_at});
        }
        value
    }
}

/// The settings of a group. Its members are the services and groups whose ids are inside it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Group {
    /// Services and groups that are deployed before any member.
    pub dependencies: Vec<PathId>,
    /// For a top-level group: whether its services must use the role of the group's name.
    pub enforce_role: bool,
    /// The time of the last change in the group, at any depth.
    pub version: Version,
}

/// All services and groups. A clone shares the definitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tree {
    pub(crate) services: BTreeMap<PathId, Arc<Service>>,
    /// Has the root and every ancestor of each entry.
    pub(crate) groups: BTreeMap<PathId, Group>,
}

impl Default for Tree {
    fn default() -> Self {
        Self { services: BTreeMap::new(), groups: BTreeMap::from([(PathId::root(), Group::default())]) }
    }
}

/// The entries inside `group`, at any depth.
pub(crate) fn inside<'a, T>(
    map: &'a BTreeMap<PathId, T>,
    group: &PathId,
) -> std::collections::btree_map::Range<'a, PathId, T> {
    let stem = group.as_str().trim_end_matches('/');
    // '0' follows '/' in ASCII.
    map.range::<str, _>((Bound::Excluded(&*format!("{stem}/")), Bound::Excluded(&*format!("{stem}0"))))
}

impl Tree {
    /// Builds a tree from stored parts, without validation. Missing groups are created.
    pub fn from_parts(
        services: impl IntoIterator<Item = Arc<Service>>,
        groups: impl IntoIterator<Item = (PathId, Group)>,
    ) -> Self {
        let mut tree = Self::default();
        groups.into_iter().for_each(|(id, group)| tree.insert_group(id, group));
        services.into_iter().for_each(|service| tree.insert(service));
        tree
    }

    /// Adds or replaces a service as it is, without validation.
    pub fn insert(&mut self, service: Arc<Service>) {
        self.touch(service.id(), service.version);
        self.services.insert(service.id().clone(), service);
    }

    /// Adds or replaces a group's settings, without validation.
    pub fn insert_group(&mut self, id: PathId, mut group: Group) {
        self.touch(&id, group.version);
        group.version = group.version.max(self.groups.get(&id).map_or(group.version, |old| old.version));
        self.groups.insert(id, group);
    }

    /// Removes a service without changing any version.
    pub fn remove(&mut self, id: &PathId) -> Option<Arc<Service>> {
        self.services.remove(id)
    }

    /// Creates the groups around `id`, and raises their versions to `version`.
    pub(crate) fn touch(&mut self, id: &PathId, version: Version) {
        for ancestor in id.ancestors() {
            let group = self.groups.entry(ancestor).or_default();
            group.version = group.version.max(version);
        }
    }

    /// The time of the last change.
    pub fn version(&self) -> Version {
        self.groups.get("/").map_or_else(Version::default, |root| root.version)
    }

    /// A service by id.
    pub fn get(&self, id: &PathId) -> Option<&Arc<Service>> {
        self.services.get(id)
    }

    /// All services.
    pub fn services(&self) -> &BTreeMap<PathId, Arc<Service>> {
        &self.services
    }

    /// A group by id. The root always exists.
    pub fn group(&self, id: &PathId) -> Option<&Group> {
        self.groups.get(id)
    }

    /// All groups, including the root.
    pub fn groups(&self) -> &BTreeMap<PathId, Group> {
        &self.groups
    }

    /// The services inside `group`, at any depth.
    pub fn services_in<'a>(&'a self, group: &PathId) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        inside(&self.services, group).map(|(_, service)| service)
    }

    /// The services that `id` directly depends on: its own dependencies and those of its groups, with groups
    /// expanded. A dependency that does not exist is ignored, as in Marathon.
    pub fn dependencies_of(&self, id: &PathId) -> BTreeSet<PathId> {
        let own = self.get(id).map_or(&[][..], |service| service.spec.dependencies());
        let inherited =
            id.ancestors().filter_map(|group| self.groups.get(&group)).flat_map(|group| &group.dependencies);
        let targets = own
            .iter()
            .chain(inherited)
            .flat_map(|target| self.get(target).into_iter().chain(self.services_in(target)));
        targets.map(|service| service.id().clone()).collect()
    }

    /// The ids of the services that were added, changed or removed since `old`.
    pub fn changed_since(&self, old: &Tree) -> BTreeSet<PathId> {
        let changed = self.services.iter().filter(|(id, service)| old.get(id) != Some(*service));
        let removed = old.services.iter().filter(|(id, _)| self.get(id).is_none());
        changed.chain(removed).map(|(id, _)| id.clone()).collect()
    }

    /// A group as `GET /v2/groups/ID` returns it, or `None` if it does not exist or is hidden.
    ///
    /// `render` gives the JSON of an app or pod, or `None` to leave it out. `visible` decides whether a group
    /// without any rendered member is shown.
    pub fn group_json(
        &self,
        id: &PathId,
        render: &mut dyn FnMut(&Service) -> Option<Value>,
        visible: &dyn Fn(&PathId) -> bool,
    ) -> Option<Value> {
        let group = self.group(id)?;
        let depth = id.segments().count() + 1;
        let (mut apps, mut pods) = (Vec::new(), Vec::new());
        for service in self.services_in(id).filter(|service| service.id().segments().count() == depth) {
            if service.spec.as_app().is_some() { &mut apps } else { &mut pods }.extend(render(service));
        }
        let children = inside(&self.groups, id).filter(|(child, _)| child.segments().count() == depth);
        let groups: Vec<Value> =
            children.filter_map(|(child, _)| self.group_json(child, render, visible)).collect();
        if apps.is_empty() && pods.is_empty() && groups.is_empty() && !visible(id) {
            return None;
        }
        let mut value = json!({"id": id, "dependencies": group.dependencies, "version": group.version});
        // Assigned separately because `json!` would copy them.
        for (key, list) in [("apps", apps), ("pods", pods), ("groups", groups)] {
            value[key] = Value::Array(list);
        }
        if depth == 2 {
            value["enforceRole"] = group.enforce_role.into();
        }
        Some(value)
    }
}

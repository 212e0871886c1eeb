//! Group definitions, and files that hold any kind of definition.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::invalid::printable;
use crate::lenient::{self, Warnings, mismatch};
use crate::{App, Decimal, Invalid, InvalidKind, PathId, Pod, Spec, Version, Warning, limits, parse};

const KEYS: [&str; 8] = ["id", "apps", "pods", "groups", "dependencies", "enforceRole", "scaleBy", "version"];

/// The body of a request to `/v2/groups`. What is `None` stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupUpdate {
    /// The group's path.
    pub id: PathId,
    /// Its apps.
    pub apps: Option<Vec<App>>,
    /// The pods of a dump. A group update does not change pods.
    pub pods: Vec<Pod>,
    /// Its subgroups.
    pub groups: Option<Vec<GroupUpdate>>,
    /// Its dependencies.
    pub dependencies: Option<Vec<PathId>>,
    /// Whether its services must use the role of its name.
    pub enforce_role: Option<bool>,
    /// A factor for the instances of its apps. Nothing else is set then.
    pub scale_by: Option<Decimal>,
    /// The version to go back to. Nothing else is set then.
    pub version: Option<Version>,
}

/// A change of a group that leaves its members alone. What is `None` stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSettings {
    /// The group's path.
    pub id: PathId,
    /// Its dependencies.
    pub dependencies: Option<Vec<PathId>>,
    /// Whether its services must use the role of its name.
    pub enforce_role: Option<bool>,
}

/// Everything that a file defines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Document {
    /// Its apps and pods, with distinct ids.
    pub services: Vec<Spec>,
    /// Its groups, without the root.
    pub groups: Vec<GroupSettings>,
}

impl From<GroupUpdate> for Document {
    fn from(group: GroupUpdate) -> Self {
        let mut document = Self::default();
        document.add(group);
        document
    }
}

impl Document {
    fn add(&mut self, GroupUpdate { id, apps, pods, groups, dependencies, enforce_role, .. }: GroupUpdate) {
        if !id.is_root() {
            self.groups.push(GroupSettings { id, dependencies, enforce_role });
        }
        self.services
            .extend(apps.into_iter().flatten().map(Spec::App).chain(pods.into_iter().map(Spec::Pod)));
        groups.into_iter().flatten().for_each(|group| self.add(group));
    }
}

/// Parses a group. Its id is resolved in `base`, and is `base` if it is missing.
pub fn parse_group(value: &Value, base: &PathId) -> Result<(GroupUpdate, Vec<Warning>), Invalid> {
    let mut reader = Reader::default();
    let group = reader.group(value, "", base, true);
    let group = reader.keep(group);
    if reader.has_pods {
        reader
            .warnings
            .add("/pods", "pods are not changed through groups; use /v2/pods or `proffer service add`");
    }
    reader.finish(group.unwrap_or_default())
}

/// Parses an app, a pod, a group or a list of them, also as `GET /v2/apps`, `/v2/pods` and `/v2/groups` return them.
pub fn parse_document(value: &Value) -> Result<(Document, Vec<Warning>), Invalid> {
    let mut reader = Reader::default();
    let root = PathId::root();
    let items = if value.is_array() {
        reader.list(value, "/", |reader, item, path| reader.any(item, path, &root))?.unwrap_or_default()
    } else {
        let item = reader.any(value, "", &root);
        Vec::from_iter(reader.keep(item))
    };
    let document = Document::from(GroupUpdate { groups: Some(items), ..GroupUpdate::default() });
    if reader.invalid.is_none() && document == Document::default() {
        return Err(Invalid::rule("/", "the document defines no app, pod or group"));
    }
    reader.finish(document)
}

/// Continues after an invalid service, so that one run reports the problems of a whole dump.
#[derive(Default)]
struct Reader {
    warnings: Warnings,
    invalid: Option<Invalid>,
    ids: BTreeSet<PathId>,
    has_pods: bool,
}

impl Reader {
    fn keep<T>(&mut self, result: Result<T, Invalid>) -> Option<T> {
        match (result, &mut self.invalid) {
            (Ok(value), _) => return Some(value),
            (Err(new), Some(invalid)) => invalid.problems.extend(new.problems),
            (Err(new), None) => self.invalid = Some(new),
        }
        None
    }

    fn finish<T>(self, value: T) -> Result<(T, Vec<Warning>), Invalid> {
        let Some(mut invalid) = self.invalid else { return Ok((value, self.warnings.into_vec())) };
        invalid.problems.truncate(limits::PROBLEMS);
        Err(invalid)
    }

    fn list<T>(
        &mut self,
        value: &Value,
        path: &str,
        parse: impl Fn(&mut Self, &Value, &str) -> Result<T, Invalid>,
    ) -> Result<Option<Vec<T>>, Invalid> {
        let items = match value {
            Value::Null => return Ok(None),
            Value::Array(items) => items,
            other => return Err(Invalid::new(InvalidKind::Type, path, mismatch(other, "an array"))),
        };
        let mut parsed = Vec::new();
        for (index, item) in items.iter().enumerate() {
            if items.len().max(self.ids.len() / 2) > limits::SERVICES {
                return Err(Invalid::rule(
                    path,
                    format!("there are too many services or groups; the limit is {}", limits::SERVICES),
                ));
            }
            if self.invalid.as_ref().is_some_and(|invalid| invalid.problems.len() >= limits::PROBLEMS) {
                break;
            }
            let result = parse(self, item, &format!("{path}({index})"));
            parsed.extend(self.keep(result));
        }
        Ok(Some(parsed))
    }

    /// Checks that `id` is inside `group` and is defined only once.
    fn claim(&mut self, id: &PathId, group: &PathId, path: &str) -> Result<(), Invalid> {
        if !id.is_child_of(group) {
            return Err(Invalid::rule(format!("{path}/id"), format!("{id} is not inside the group {group}")));
        }
        if !self.ids.insert(id.clone()) {
            return Err(Invalid::rule(format!("{path}/id"), format!("{id} is defined twice")));
        }
        Ok(())
    }

    fn app(&mut self, value: &Value, path: &str, group: &PathId) -> Result<App, Invalid> {
        let app =
            parse::app(value, path, group, &self.warnings).map_err(|invalid| named(invalid, value, path))?;
        self.claim(&app.id, group, path).map(|()| app)
    }

    fn pod(&mut self, value: &Value, path: &str, group: &PathId) -> Result<Pod, Invalid> {
        self.has_pods = true;
        let pod =
            parse::pod(value, path, group, &self.warnings).map_err(|invalid| named(invalid, value, path))?;
        self.claim(&pod.id, group, path).map(|()| pod)
    }

    /// One item of a document, as a group that holds it.
    fn any(&mut self, value: &Value, path: &str, root: &PathId) -> Result<GroupUpdate, Invalid> {
        let has = |keys: &[&str]| keys.iter().any(|key| value.get(key).is_some());
        if has(&["scaleBy"]) {
            Err(Invalid::rule(format!("{path}/scaleBy"), "is not a definition; send it to /v2/groups"))
        } else if has(&["apps", "pods", "groups", "enforceRole"]) {
            self.group(value, path, root, true)
        } else if has(&["containers"]) || value["spec"].get("id").is_some() {
            Ok(GroupUpdate { pods: vec![self.pod(value, path, root)?], ..GroupUpdate::default() })
        } else {
            Ok(GroupUpdate { apps: Some(vec![self.app(value, path, root)?]), ..GroupUpdate::default() })
        }
    }

    fn field<T: DeserializeOwned>(&self, value: &Value, path: &str, key: &str) -> Result<Option<T>, Invalid> {
        lenient::read(&value[key], &format!("{path}/{key}"), &self.warnings)
    }

    fn group(
        &mut self,
        value: &Value,
        path: &str,
        base: &PathId,
        outermost: bool,
    ) -> Result<GroupUpdate, Invalid> {
        for key in parse::as_object(value, path)?.keys().filter(|key| !KEYS.contains(&key.as_str())) {
            self.warnings.unknown_key(&format!("{path}/{}", printable(key)), key, &KEYS);
        }
        let id = if outermost && value["id"].is_null() {
            base.clone()
        } else {
            parse::id(&value["id"], &format!("{path}/id"), base)?
        };
        if !outermost {
            self.claim(&id, base, path)?;
        }
        let dependencies: Option<Vec<String>> = self.field(value, path, "dependencies")?;
        let dependencies = dependencies
            .map(|texts| parse::dependencies(&texts, &format!("{path}/dependencies"), |_| id.clone()));
        let mut group = GroupUpdate {
            apps: self.list(&value["apps"], &format!("{path}/apps"), |reader, item, path| {
                reader.app(item, path, &id)
            })?,
            pods: (self.list(&value["pods"], &format!("{path}/pods"), |reader, item, path| {
                reader.pod(item, path, &id)
            })?)
            .unwrap_or_default(),
            groups: self.list(&value["groups"], &format!("{path}/groups"), |reader, item, path| {
                reader.group(item, path, &id, false)
            })?,
            dependencies: dependencies.transpose()?,
            enforce_role: self.field(value, path, "enforceRole")?,
            scale_by: self.field(value, path, "scaleBy")?,
            version: None,
            id,
        };
        if group.enforce_role == Some(true) && group.id.segments().count() != 1 {
            return Err(Invalid::rule(
                format!("{path}/enforceRole"),
                "only a top-level group can enforce a role",
            ));
        }
        let alone = GroupUpdate { id: group.id.clone(), scale_by: group.scale_by, ..GroupUpdate::default() };
        if group.scale_by.is_some() && !(outermost && group == alone && value["version"].is_null()) {
            return Err(Invalid::rule(format!("{path}/scaleBy"), "cannot be combined with other changes"));
        }
        if outermost && group == alone {
            group.version = self.field(value, path, "version")?;
        }
        Ok(group)
    }
}

/// Adds a nested service's id to its problems: in a dump, `/groups(3)/apps(17)` is hard to find.
fn named(mut invalid: Invalid, value: &Value, path: &str) -> Invalid {
    if let Some(id) = value["id"].as_str().filter(|_| !path.is_empty()) {
        for problem in invalid.problems.iter_mut().filter(|problem| problem.path != format!("{path}/id")) {
            problem.message = format!("{} (in {})", problem.message, printable(id));
        }
    }
    invalid
}

//! Which volume holds each of a project's named volumes and local paths. That never depends on who mounts it, or where.
//!
//! | Source | Volume of the project `eng/shop` |
//! |---|---|
//! | the named volume `db` | `eng_shop__volume.db` |
//! | `./data/db` | `eng_shop__files.data.db` |
//! | a large read-only `./site` of the service `web` | `eng_shop__copy.web.site`; further versions have `copy2` and `copy3` |

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proffer_marathon::{Claim, PathId, Persistent, VolumeMount};

use super::{Kind, Mount, is_stateless, local_path, mounts, resolve};
use crate::field::{Field, quote};
use crate::order::Services;
use crate::project::Context;
use crate::{Volume, keys};

#[derive(Default)]
pub(crate) struct Sources {
    /// By key in the file: the volume, and whether it grows.
    named: BTreeMap<String, (String, bool)>,
    /// The local paths that have a volume. It holds everything below them, except what has a volume of its own.
    pub(super) roots: BTreeMap<PathBuf, String>,
}

/// Whether a service's instances can all run beside one volume.
pub(super) fn can_share(service: &Field<'_>) -> bool {
    let (deploy, constraints) =
        (&service.value["deploy"], service.value["x-proffer"]["constraints"].to_string());
    let spreads = !deploy["placement"]["max_replicas_per_node"].is_null()
        || ["UNIQUE", "MAX_PER", "GROUP_BY"].iter().any(|it| constraints.contains(it));
    let replicas = service.get("scale").count().or_else(|| service.get("deploy").get("replicas").count());
    !(is_stateless(service) || (spreads && replicas > Some(1)))
}

/// A path relative to the project as part of a name: a dot before each component, and `--2e` for a byte such as the dot.
pub(super) fn encode(directory: &Path, path: &Path) -> String {
    let common = directory.iter().zip(path).take_while(|(a, b)| a == b).count();
    let up = directory.iter().skip(common).map(|_| &b".."[..]);
    let mut name = String::new();
    for component in up.chain(path.iter().skip(common).map(|it| it.as_encoded_bytes())) {
        name.push('.');
        for (at, &byte) in component.iter().enumerate() {
            let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
            if is_plain(&byte) || (byte == b'-' && component.get(at + 1).is_some_and(is_plain)) {
                name.push(byte.into());
            } else {
                name += &format!("--{byte:02x}");
            }
        }
    }
    name
}

fn decode(directory: &Path, name: &str) -> Option<PathBuf> {
    let text = format!(".{}", name.replace('.', "/"));
    let mut parts = text.split("--");
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    Some(resolve(directory, std::str::from_utf8(&bytes).ok()?)).filter(|path| encode(directory, path) == name)
}

impl Sources {
    pub(crate) fn of(
        context: &mut Context<'_>,
        services: &Services<'_>,
        ids: &BTreeMap<&str, PathId>,
    ) -> Self {
        let (survey, prefix) = (&context.input.survey, format!("{}__files", context.project.group.safe()));
        let existing = survey
            .volumes
            .iter()
            .filter_map(|name| Some((decode(context.directory, name.strip_prefix(&prefix)?)?, name.clone())));
        let mut sources = Self { roots: existing.collect(), named: BTreeMap::new() };
        let (mut written, mut named) = (BTreeSet::new(), BTreeMap::<String, BTreeSet<&String>>::new());
        for (name, service) in services {
            for mount in mounts(service).into_values() {
                match mount.kind {
                    Kind::Bind(source) if !mount.is_read_only && can_share(service) => {
                        let path = local_path(context, &source);
                        if path.as_ref().is_some_and(|path| !path.starts_with(context.directory)) {
                            mount.field.warn("is copied for this project alone; to share files with another, give both a volume with the same `name`");
                        }
                        written.extend(path)
                    }
                    Kind::Named(key) => {
                        let former = Claim { path: &mount.target, persistent: &Persistent::default() }
                            .name(&ids[name], 0);
                        named.entry(key).or_default().extend(survey.legacy.get(&former));
                    }
                    _ => {}
                }
            }
        }
        for path in written {
            if !path.ancestors().any(|it| sources.roots.contains_key(it)) {
                sources.roots.insert(path.clone(), format!("{prefix}{}", encode(context.directory, &path)));
            }
        }
        named.retain(|key, _| context.root.get("volumes").has(key));
        sources.named =
            named.iter().map(|(key, legacy)| (key.clone(), declare(context, key, legacy))).collect();
        sources.check_abandoned(context);
        sources
    }

    /// Refuses what may be a rename in a project of release 0.4, which did not record the names of its volumes.
    fn check_abandoned(&self, context: &Context<'_>) {
        let survey = &context.input.survey;
        let is_abandoned = |name: &&String| {
            self.named.values().all(|(used, _)| used != *name)
                && Claim::owner(name).is_none_or(|(id, _)| !context.project.inactive.contains(&id))
        };
        let Some(old) = survey.legacy.values().find(is_abandoned).filter(|_| !context.input.start_empty)
        else {
            return;
        };
        for (key, _) in self.named.iter().filter(|(_, (name, _))| !survey.volumes.contains(name)) {
            context.root.get("volumes").get(key).refuse(
                format!("would start empty, while the project's earlier volume {old} is no longer mounted"),
                format!("to use that data, give it `name: {old}`; otherwise add --start-empty"),
            );
        }
    }

    pub(super) fn named(&self, key: &str, mount: &Mount<'_>) -> Option<VolumeMount> {
        let Some((volume, grows)) = self.named.get(key).cloned() else {
            mount.field.refuse(
                format!("the volume {} is not declared", quote(key)),
                "add it to the top-level volumes, or start a path with ./",
            );
            return None;
        };
        let subpath =
            mount.field.get("volume").get("subpath").text().unwrap_or_default().trim_matches('/').to_owned();
        Some(VolumeMount {
            path: mount.target.clone(),
            volume,
            read_only: mount.is_read_only,
            copies: mount.copies && subpath.is_empty(),
            subpath,
            grows,
        })
    }
}

/// Checks a top-level volume. `legacy` are those that release 0.4 created at its mounts. Returns its name, and whether it grows.
fn declare(context: &mut Context<'_>, key: &str, legacy: &BTreeSet<&String>) -> (String, bool) {
    let (field, survey) = (context.root.get("volumes").get(key), &context.input.survey);
    keys::VOLUME.check(&field);
    keys::VOLUME_EXTENSION.check(&field.get("x-proffer"));
    if field.get("driver").text().is_some_and(|driver| driver != "local") {
        field.get("driver").refuse("is not supported", "remove it: a volume is on its agent's disk");
    }
    let given = field
        .get("name")
        .text()
        .or_else(|| field.get("external").get("name").text())
        .filter(|it| !it.is_empty());
    let is_external = field.get("external").is_set();
    // `docker compose config` names every volume PROJECT_KEY.
    let is_default = |name: &String| {
        name.strip_suffix(&format!("_{key}"))
            .is_some_and(|it| it.replace('_', "-") == context.short_name || context.root.value["name"] == it)
    };
    let own = match given {
        given if is_external => given.unwrap_or_else(|| key.into()),
        Some(name) if !is_default(&name) => name,
        _ => format!("{}__volume.{key}", context.project.group.safe()),
    };
    if let Err(why) = proffer_types::volume::check_component(&own) {
        field.refuse(why.to_string(), "rename it");
    }
    if is_external {
        return (own, false);
    }
    let name = match (survey.adopted.get(&own), &Vec::from_iter(legacy)[..]) {
        // With a given name, an existing volume may be another project's, while this one has had its own.
        _ if survey.volumes.contains(&own) && (own.contains("__volume.") || Claim::owner(&own).is_some()) => {
            own
        }
        (Some(adopted), _) => adopted.clone(),
        (None, [only]) => {
            context.project.adopt.insert(own, (**only).clone());
            (**only).clone()
        }
        (None, [first, second, ..]) => {
            field.refuse(
                format!("could be the earlier volume {first} or {second}"),
                "choose one with `name:`",
            );
            own
        }
        _ => own,
    };
    if survey.legacy.values().any(|it| *it == name) && context.project.adopt.values().all(|it| *it != name) {
        context.project.adopt.insert(format!("{}__volume.{key}", context.project.group.safe()), name.clone());
    }
    let bytes = field.get("x-proffer").get("size").bytes().map(|bytes| bytes.max(1 << 20));
    context.project.volumes.insert(name.clone(), Volume { bytes, ..Volume::default() });
    (name, bytes.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_has_a_name_of_its_own() {
        let directory = Path::new("/home/shop");
        for path in
            [".", "a/b", "a.b", "a-b", "a--2eb", "a-.b", "-", "a-/b", "../up", "..", "ö x", "data/1/x"]
        {
            let path = resolve(directory, path);
            let name = encode(directory, &path);
            assert_eq!(
                (decode(directory, &name), Claim::owner(&format!("shop__files{name}"))),
                (Some(path), None)
            );
        }
    }
}

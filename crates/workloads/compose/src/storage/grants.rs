//! The `configs` and `secrets` that a service refers to.

use std::collections::BTreeMap;
use std::path::Path;

use proffer_types::canonical::digest;
use proffer_types::text::hex;
use serde_json::json;

use super::{Storage, entries, resolve};
use crate::field::{Field, quote};
use crate::project::Context;
use crate::{Entry, Permissions, SecretValue, keys};

/// The largest value that the masters store.
const SECRET_BYTES_MAX: usize = 64 << 10;

/// A service's reference, and the top-level declaration that it names.
struct Grant<'a, 'b> {
    field: Field<'a>,
    name: String,
    declared: Field<'b>,
}

/// The references under `key`, by their paths in the container. A relative path starts at `base`.
fn grants<'a, 'b>(
    root: &Field<'b>,
    service: &Field<'a>,
    key: &str,
    base: &str,
) -> BTreeMap<String, Grant<'a, 'b>> {
    let grant = |field: Field<'a>| {
        let is_long = field.value.is_object();
        if is_long {
            keys::GRANT.check(&field);
        }
        let name = if is_long { field.get("source") } else { field.clone() }.required("a name")?;
        if !root.get(key).has(&name) {
            field.refuse(
                format!("{} is not declared", quote(&name)),
                format!("add it to the top-level {key}"),
            );
            return None;
        }
        let target = field.get("target").text().filter(|target| !target.is_empty());
        let path = resolve(Path::new(base), target.as_ref().unwrap_or(&name));
        Some((path.to_string_lossy().into_owned(), Grant { field, declared: root.get(key).get(&name), name }))
    };
    entries(&service.get(key)).into_iter().filter_map(grant).collect()
}

/// The one of `keys` that a declaration has.
fn origin<'a>(declared: &Field<'a>, keys: [&'static str; 3]) -> Option<(&'static str, Field<'a>)> {
    let is_given = |key: &&str| declared.get(key).is_set() || (*key == "content" && declared.has(key));
    let [key] = Vec::from_iter(keys.into_iter().filter(is_given))[..] else {
        declared.refuse("needs exactly one source", format!("give it one of {}", keys.join(", ")));
        return None;
    };
    Some((key, declared.get(key)))
}

fn variable(context: &Context<'_>, field: &Field<'_>) -> Option<String> {
    let name = field.text()?;
    let value = context.variables.get(&name);
    if value.is_none() {
        field.refuse(
            format!("the variable {} is not set", quote(&name)),
            "set it in the environment or in .env",
        );
    }
    value
}

/// What a reference states with `mode`, `uid` and `gid`.
fn permissions(grant: &Field<'_>) -> Option<Permissions> {
    let id =
        |key| grant.get(key).parse("a number up to 65535", |text| text.parse::<u16>().ok()).map(u32::from);
    // YAML has already read an unquoted 0440 as octal.
    let radix = if grant.get("mode").value.is_string() { 8 } else { 10 };
    let mode = grant.get("mode").parse("an octal mode such as 0440", |text| {
        u32::from_str_radix(text.trim_start_matches("0o"), radix).ok().filter(|mode| *mode <= 0o777)
    });
    let (uid, gid) = (id("uid"), id("gid"));
    mode.or(uid).or(gid).map(|_| Permissions {
        mode: mode.unwrap_or(0o444),
        uid: uid.unwrap_or(0),
        gid: gid.unwrap_or(0),
    })
}

impl Storage {
    pub(super) fn add_configs(&mut self, context: &mut Context<'_>, service: &Field<'_>) {
        for (target, Grant { field, declared, .. }) in grants(&context.root, service, "configs", "/") {
            keys::CONFIG.check(&declared);
            if declared.get("external").is_set() {
                continue;
            }
            let text = match origin(&declared, ["file", "content", "environment"]) {
                Some(("file", file)) => {
                    if let Some(path) = file.text() {
                        let path = context.path(&path);
                        self.copy(context, &field, &path, &target);
                    }
                    None
                }
                Some(("content", content)) => content.text(),
                Some((_, name)) => variable(context, &name),
                None => None,
            };
            self.permissions.extend(permissions(&field).map(|it| (target.clone(), it)));
            if let Some(text) = text {
                self.add_file(&field, target, text);
            }
        }
    }

    pub(super) fn add_secrets(&mut self, context: &mut Context<'_>, service: &Field<'_>) {
        for (target, Grant { field, name, declared }) in
            grants(&context.root, service, "secrets", "/run/secrets")
        {
            keys::SECRET.check(&declared);
            if !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
                declared.refuse("is not a valid name", "use letters, digits, '.', '_' and '-'");
            }
            let source = match origin(&declared, ["file", "environment", "external"]) {
                None => continue,
                Some(("external", _)) => declared.get("name").text().unwrap_or_else(|| name.clone()),
                Some((key, origin)) => {
                    let source = format!("{}-{name}", context.short_name);
                    if !context.project.secrets.contains_key(&source) {
                        let value = secret_value(context, key, &origin).unwrap_or_default();
                        context.project.secrets.insert(source.clone(), SecretValue(value));
                    }
                    source
                }
            };
            self.permissions.extend(permissions(&field).map(|it| (target.clone(), it)));
            self.add_secret(context, &field, &target, name, source);
        }
    }

    pub(super) fn add_secret(
        &mut self,
        context: &Context<'_>,
        field: &Field<'_>,
        target: &str,
        name: String,
        source: String,
    ) {
        self.place(field, target, false);
        self.content
            .extend(context.project.secrets.get(&source).map(|value| hex(&digest(&(&source, &value.0)))));
        self.volumes.push(json!({"containerPath": target, "secret": name}));
        self.secrets.insert(name, json!({"source": source}));
    }
}

fn secret_value(context: &Context<'_>, key: &str, origin: &Field<'_>) -> Option<Vec<u8>> {
    let value = match key {
        "file" => match context.open(origin, &origin.text()?)? {
            Entry::File(bytes) => bytes,
            _ => {
                origin.refuse("is not an existing file", "create it, or correct the path");
                return None;
            }
        },
        _ => variable(context, origin)?.into_bytes(),
    };
    if !(1..=SECRET_BYTES_MAX).contains(&value.len()) {
        origin.refuse(format!("is empty or larger than {} KiB", SECRET_BYTES_MAX >> 10), "change its value");
    }
    Some(value)
}

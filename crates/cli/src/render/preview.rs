//! The result of a dry run.

use proffer_marathon::preview::{Action, Effect, Field, HIDDEN, Preview};

use super::text::clean;

/// One line for each service and group, followed by its fields.
pub(crate) fn text(preview: &Preview) -> String {
    let groups = preview.groups.iter().flat_map(|group| effect("group ", group));
    let mut lines = Vec::from_iter(groups.chain(preview.services.iter().flat_map(|it| effect("", it))));
    lines.extend(preview.kept_volumes.iter().map(|name| format!("volume {name} is detached and kept")));
    let force = if preview.needs_force { ", which needs --force" } else { "" };
    lines.extend(preview.replaces.iter().map(|id| format!("deployment {id} is replaced{force}")));
    let differs = preview.groups.iter().chain(&preview.services).any(|it| it.action != Action::Unchanged);
    lines.push(if differs { "dry run: nothing was applied" } else { "dry run: nothing would change" }.into());
    lines.iter().map(|line| clean(line) + "\n").collect()
}

pub(crate) fn field(Field { path, old, new }: &Field) -> String {
    let (sign, values) = match (old.is_null(), new.is_null()) {
        (true, _) => ('+', new.to_string()),
        (_, true) => ('-', old.to_string()),
        _ => ('~', format!("{old} -> {new}")),
    };
    if old == HIDDEN || new == HIDDEN {
        format!("  {sign} {path}")
    } else {
        format!("  {sign} {path}: {values}")
    }
}

pub(crate) fn effect(kind: &str, effect: &Effect) -> Vec<String> {
    let title = format!("{kind}{} {}", effect.id, effect.summary());
    [title].into_iter().chain(effect.fields.iter().map(field)).collect()
}

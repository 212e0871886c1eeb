//! Gives each version of a service's read-only files a volume of its own, so that an upload leaves old instances and rollbacks theirs.

use std::collections::BTreeMap;

use proffer_marathon::labels;
use proffer_marathon::project::{FileCopy, Survey};

use crate::project::Context;

/// How many versions of a path are kept: one that is being deployed, one that runs, and the one before.
const VERSIONS: usize = 3;

/// Replaces the copies that `labels` mount with those for their content label.
pub(crate) fn choose_versions(context: &mut Context<'_>, labels: &mut BTreeMap<String, String>) {
    let (content, mut chosen) = (labels.get(labels::CONTENT).cloned(), BTreeMap::new());
    for (_, mount) in labels.iter_mut().filter(|(key, _)| key.starts_with(labels::VOLUME)) {
        let (first, volumes) =
            (mount.split(',').next().unwrap_or_default().to_owned(), &mut context.project.volumes);
        if let Some(stem) =
            FileCopy::stem(&first).filter(|_| volumes.get(&first).is_some_and(|it| it.is_copy))
        {
            let name = choose(&context.input.survey, stem, content.as_ref());
            let volume = volumes.remove(&first).expect("it was just read");
            volumes.insert(name.clone(), volume);
            chosen.insert(first.clone(), name);
        }
        if let Some(name) = chosen.get(&first) {
            mount.replace_range(..first.len(), name);
        }
    }
}

fn choose(survey: &Survey, stem: (&str, &str), content: Option<&String>) -> String {
    let own = Vec::from_iter(survey.copies.iter().filter(|it| FileCopy::stem(&it.volume) == Some(stem)));
    // The others were left behind when the service moved.
    let local = Vec::from_iter(own.iter().filter(|it| it.agent == own[0].agent));
    let same = local.iter().find(|it| it.content.as_ref() == content);
    let spare = || local.last().filter(|it| !it.is_busy && (it.content.is_none() || local.len() >= VERSIONS));
    if let Some(existing) = same.or_else(spare) {
        return existing.volume.clone();
    }
    let (project, path) = stem;
    let numbers = std::iter::once(String::new()).chain((2..).map(|it| it.to_string()));
    let mut names = numbers.map(|number| format!("{project}__copy{number}.{path}"));
    names.find(|name| own.iter().all(|it| it.volume != *name)).expect("only finitely many are taken")
}

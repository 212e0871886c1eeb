//! The facts that the pages of a service and of a job share.

use proffer_marathon::status::Setup;
use proffer_marathon::{Labels, labels};

use crate::format::{bytes, count};
use crate::words::Fact;

pub(crate) fn gpus(setup: &Setup) -> Fact {
    Fact::text("GPUs", if setup.gpus == 0 { String::new() } else { count(setup.gpus) })
}

pub(crate) fn facts(setup: &Setup, labels: &Labels) -> Vec<Fact> {
    let mut facts = vec![
        Fact::text("Project", setup.project.clone().unwrap_or_default()),
        Fact::id("Network", setup.network.clone().unwrap_or_default()),
        Fact::id("Aliases", setup.aliases.join(", ")),
    ];
    facts.extend(setup.files.iter().map(|file| Fact::id("File", file.describe(bytes))));
    // A label's name can be too long for the first column.
    facts.extend(labels::listed(labels).map(|(name, value)| Fact::id("Label", format!("{name}={value}"))));
    facts
}

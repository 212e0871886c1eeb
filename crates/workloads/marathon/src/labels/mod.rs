//! proffer's settings in a definition. They are labels in JSON, because Marathon's and Metronome's clients reject
//! unknown keys. Other code reads [`Settings`], and uses the keys only to write definitions and messages.

mod settings;
mod table;

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

pub use settings::Settings;
pub use table::*;

use crate::invalid::printable;
use crate::{Labels, Problem, Warning, nearest};

/// What viewers get in place of a value that they may not read. The key stays, and this value is refused in a
/// definition, so that deploying a viewer's copy cannot erase a file.
pub const HIDDEN: &str = "(hidden from viewers)";

/// The labels of an app, pod, container or job, as written and parsed. Immutable, so that the two always agree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ParsedLabels(Arc<Parsed>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Parsed {
    text: Labels,
    settings: Settings,
    problems: Vec<Problem>,
}

impl ParsedLabels {
    /// A malformed label counts as absent, so that stored definitions always open.
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// The path and the text of each configuration file.
    pub fn files(&self) -> impl Iterator<Item = (&str, &str)> {
        self.iter().filter_map(|(key, text)| Some((key.strip_prefix(FILE)?, text.as_str())))
    }

    /// The labels that viewers may read.
    pub fn public(&self) -> impl Iterator<Item = (&String, &String)> {
        self.iter().filter(|(key, _)| !is_private(key))
    }

    /// The labels as a caller gets them.
    pub fn visible(&self, is_editor: bool) -> Labels {
        let one = |(key, text): (&String, &String)| {
            (key.clone(), if is_editor || !is_private(key) { text.clone() } else { HIDDEN.to_owned() })
        };
        self.iter().map(one).collect()
    }

    /// The settings of [`Scope::Tasks`].
    pub fn of_tasks(&self) -> Labels {
        let own = self.iter().filter(|(key, _)| rule(key).is_some_and(|rule| rule.scope == Scope::Tasks));
        own.map(|(key, text)| (key.clone(), text.clone())).collect()
    }

    /// A warning for each unknown key that resembles a setting of `scope`.
    pub fn misspelled(&self, scope: Scope) -> impl Iterator<Item = Warning> {
        let unknown = self.keys().filter(|key| key.starts_with(PREFIX) && rule(key).is_none());
        unknown.filter_map(move |key| {
            let rules = RULES.iter().filter(|rule| [scope, Scope::Tasks].contains(&rule.scope));
            let (known, key) = (Vec::from_iter(rules.map(|rule| rule.key)), printable(key));
            let start = ..PREFIX.len() + 4;
            let begins_alike = || known.iter().copied().find(|known| known.get(start) == key.get(start));
            let meant = nearest(&key, &known).or_else(begins_alike)?;
            Some(problem(&key, format!("has no effect; did you mean '{meant}'?")))
        })
    }

    /// What is wrong with them as the settings of a service.
    pub(crate) fn problems(&self) -> &[Problem] {
        &self.0.problems
    }

    /// A problem for each value that is [`HIDDEN`].
    pub(crate) fn placeholders(&self) -> impl Iterator<Item = Problem> {
        let message = "is a placeholder, because a viewer exported this definition; export it with an account that \
                       may change it, or fill in the text";
        let hidden = self.iter().filter(|(key, text)| *text == HIDDEN && is_private(key));
        hidden.map(move |(key, _)| problem(&printable(key), message))
    }

    /// The labels whose change replaces a service's instances.
    pub(crate) fn restarting(&self) -> impl Iterator<Item = (&String, &String)> {
        // In a service, a job's setting is an ordinary label.
        let restarts = |rule: &Rule| rule.change == Change::Restarts || rule.scope == Scope::Jobs;
        self.iter().filter(move |(key, _)| rule(key).is_none_or(restarts))
    }
}

impl From<Labels> for ParsedLabels {
    fn from(text: Labels) -> Self {
        let (settings, problems) = Settings::parse(&text);
        Self(Arc::new(Parsed { text, settings, problems }))
    }
}

impl Deref for ParsedLabels {
    type Target = Labels;

    fn deref(&self) -> &Labels {
        &self.0.text
    }
}

impl Serialize for ParsedLabels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.text.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ParsedLabels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Labels::deserialize(deserializer).map(Self::from)
    }
}

/// The key of the configuration file at `path`.
pub fn file(path: &str) -> String {
    format!("{FILE}{path}")
}

/// Hides what viewers may not read in a JSON object of labels.
pub fn redact(labels: &mut Value) {
    let private = labels.as_object_mut().into_iter().flatten().filter(|(key, _)| is_private(key));
    private.for_each(|(_, value)| *value = HIDDEN.into());
}

/// The labels to list beside a [`Setup`](crate::status::Setup), which presents the others.
pub fn listed(labels: &Labels) -> impl Iterator<Item = (&String, &String)> {
    labels.iter().filter(|(key, _)| rule(key).is_none_or(|rule| rule.shown == Shown::AsLabel))
}

fn is_private(key: &str) -> bool {
    rule(key).is_some_and(|rule| rule.readers == Readers::Editors)
}

pub(crate) fn problem(key: &str, message: impl Into<String>) -> Problem {
    Problem::new(format!("/labels/{key}"), message)
}

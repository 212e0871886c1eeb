//! Sentences with links and ages in them, and lists of facts.

use crate::data::Frame;
use crate::format::{NONE, exact, moment, span};
use crate::look::Role;
use crate::url;

/// A piece of a sentence: text, a link, or an age that `live.js` keeps up to date.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Word {
    pub(crate) text: String,
    /// Where it leads; empty for nowhere.
    pub(crate) href: String,
    /// The moment that `text` is the age of; empty if it is none.
    pub(crate) at: String,
}

impl Word {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    pub(crate) fn link(text: impl Into<String>, href: String) -> Self {
        Self { text: text.into(), href, at: String::new() }
    }

    /// An agent's name, linked if the reader may open its page.
    pub(crate) fn agent(name: &str, id: &str, frame: &Frame) -> Self {
        let name = if name.is_empty() { id } else { name };
        if frame.sees_agents { Self::link(name, url::agent(id)) } else { Self::text(name) }
    }

    /// `6 min`, or a dash if `at` is no time.
    pub(crate) fn age(at: &str, now_ms: u64) -> Self {
        moment(at).map_or_else(|| Self::text(NONE), |at| Self::age_of(at, now_ms))
    }

    /// `6 min ago`, or a dash if `at` is no time.
    pub(crate) fn past(at: &str, now_ms: u64) -> Self {
        let mut age = Self::age(at, now_ms);
        if !age.at.is_empty() {
            // With a plain space: the script looks for it.
            age.text.push_str(" ago");
        }
        age
    }

    pub(crate) fn age_of(at_ms: u64, now_ms: u64) -> Self {
        Self { text: span(now_ms.saturating_sub(at_ms)), href: String::new(), at: exact(at_ms) }
    }
}

/// A name and what belongs to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Fact {
    pub(crate) name: String,
    pub(crate) value: Word,
    /// Of an id: `id`.
    pub(crate) class: &'static str,
    /// Of a role: its colour.
    pub(crate) colour: &'static str,
}

impl Fact {
    pub(crate) fn new(name: impl Into<String>, value: Word) -> Self {
        Self { name: name.into(), value, ..Self::default() }
    }

    pub(crate) fn text(name: &str, value: impl Into<String>) -> Self {
        Self::new(name, Word::text(value))
    }

    pub(crate) fn id(name: &str, value: impl Into<String>) -> Self {
        Self { class: "id", ..Self::text(name, value) }
    }

    pub(crate) fn role(name: &str, role: &Role) -> Self {
        Self { colour: role.colour, ..Self::text(name, role.name.clone()) }
    }

    /// Only those that say something.
    pub(crate) fn said(facts: Vec<Self>) -> Vec<Self> {
        facts.into_iter().filter(|fact| !fact.value.text.is_empty()).collect()
    }
}

/// A word as a shell reads it.
pub(crate) fn shell(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "%+,-./:=@_".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_end_as_the_script_expects() {
        let age = Word::past("2026-12-18T15:14:09Z", 1_797_606_909_000);
        assert_eq!(age.text, "1\u{a0}min ago");
        assert_eq!(age.at, "2026-12-18T15:14:09Z");
        assert_eq!(Word::past("<b>", 0), Word::text("–"));
    }

    #[test]
    fn commands_can_be_copied_whatever_names_are_in_them() {
        let cases = [
            ("search-api.4", "search-api.4"),
            ("", "''"),
            ("a b", "'a b'"),
            ("$(rm -r ~)", "'$(rm -r ~)'"),
            ("it's; x", r"'it'\''s; x'"),
            ("ö", "'ö'"),
        ];
        for (word, text) in cases {
            assert_eq!(shell(word), text);
        }
    }
}

//! A form that was not performed, with what was typed into it.

use askama::Template;
use askama::filters::Safe;

use crate::escape::verbatim;
use crate::look::sentence;
use crate::page::Page;
use crate::url;

/// The fields of a submitted form, without its token.
#[derive(Clone, Debug, Default)]
pub struct Typed {
    /// The path that it was sent to.
    pub action: String,
    pub fields: Vec<(String, String)>,
}

impl Typed {
    /// The value of a field; empty if it was not sent.
    pub fn get(&self, name: &str) -> &str {
        self.fields.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    pub fn set(&mut self, name: &str, value: impl Into<String>) {
        self.fields.retain(|(known, _)| known != name);
        self.fields.push((name.into(), value.into()));
    }
}

#[derive(Template)]
#[template(path = "unsent.html")]
struct View<'a> {
    title: &'a str,
    text: &'a str,
    token: &'a str,
    action: String,
    back: String,
    fields: Vec<Field<'a>>,
}

struct Field<'a> {
    name: &'a str,
    label: String,
    value: &'a str,
    /// Preconditions mean nothing to the reader. Everything else is shown, so that nobody confirms what they cannot see.
    is_internal: bool,
    /// The content of a text area, if an input cannot hold the value.
    text: Option<Safe<String>>,
}

/// Offers to submit any form again. `back` is the page that it came from.
pub fn unsent(title: &str, text: &str, typed: &Typed, token: &str, back: &str) -> String {
    let fields = typed.fields.iter().map(|(name, value)| Field {
        name,
        label: if name == "json" { "Definition".into() } else { sentence(name) },
        value,
        is_internal: matches!(name.as_str(), "expect" | "uid"),
        text: (value.len() > 80 || !value.bytes().all(|byte| (b' '..=b'~').contains(&byte)))
            .then(|| verbatim(value)),
    });
    let (action, back) = (url::local(&typed.action), url::local(back));
    Page::of(&View { title, text, token, action, back, fields: fields.collect() }).html
}

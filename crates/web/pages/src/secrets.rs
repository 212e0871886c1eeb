//! The names of secrets, and the form that stores one. No page ever has a value.

use askama::Template;

use crate::data::Frame;
use crate::format::{date, exact};
use crate::frame::{Place, Top};
use crate::page::Page;

/// `/ui/secrets`.
#[derive(Clone, Debug, Default)]
pub struct Secrets {
    pub secrets: Vec<Secret>,
    /// The name in the form.
    pub name: String,
    /// Why the form had no effect.
    pub error: String,
}

/// A secret that the reader may change.
#[derive(Clone, Debug, Default)]
pub struct Secret {
    /// `ROLE/NAME`.
    pub name: String,
    pub version: u64,
    pub changed_ms: u64,
    pub used_by: Vec<String>,
}

#[derive(Template)]
#[template(path = "secrets.html")]
struct View<'a> {
    top: Top<'a>,
    data: &'a Secrets,
    rows: Vec<(&'a Secret, String)>,
}

/// `/ui/secrets`.
pub fn secrets(frame: &Frame, data: &Secrets) -> Page {
    let rows = data.secrets.iter().map(|secret| (secret, date(&exact(secret.changed_ms)))).collect();
    Page::of(&View { top: Top::new(frame, Place::Secrets, "Secrets"), data, rows })
}

//! The form that creates a persistent volume.

use askama::Template;

use crate::data::Frame;
use crate::frame::{Place, Top};
use crate::page::Page;

/// The fields of `/ui/new-volume`, as they were typed.
#[derive(Clone, Debug, Default)]
pub struct NewVolume {
    pub name: String,
    pub size: String,
    pub agent: String,
    pub disk: String,
    pub shared: bool,
    /// Why it was not created; empty before the first attempt.
    pub error: String,
}

#[derive(Template)]
#[template(path = "new-volume.html")]
struct View<'a> {
    top: Top<'a>,
    data: &'a NewVolume,
}

/// `/ui/new-volume`.
pub fn new_volume(frame: &Frame, data: &NewVolume) -> Page {
    Page::of(&View { top: Top::new(frame, Place::Volumes, "New volume"), data })
}

//! The forms that change a service, a group or a deployment: as a dialog, or as a page of their own.

use askama::Template;
use proffer_marathon::preview::Preview;

use super::changes::Changes;
use super::{DEPLOYMENTS, service_url};
use crate::data::Frame;
use crate::frame::{Place, Top};
use crate::page::Page;

/// An action that starts a deployment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verb {
    #[default]
    Scale,
    Restart,
    Rollback,
    Remove,
    Cancel,
}

impl Verb {
    /// Every action.
    pub const ALL: [Self; 5] = [Self::Scale, Self::Restart, Self::Rollback, Self::Remove, Self::Cancel];

    /// The last segment of its form's path.
    pub fn name(self) -> &'static str {
        match self {
            Self::Scale => "scale",
            Self::Restart => "restart",
            Self::Rollback => "rollback",
            Self::Remove => "remove",
            Self::Cancel => "cancel",
        }
    }
}

/// An action with its choices and its dry run.
#[derive(Clone, Debug, Default)]
pub struct ActionForm {
    pub verb: Verb,
    /// The service or group. Empty for an action on the page of deployments.
    pub service: String,
    pub is_group: bool,
    /// The deployment to cancel.
    pub deployment: String,
    /// The version to restore; empty for the previous configuration.
    pub version: String,
    /// The new count, as typed.
    pub instances: String,
    /// The precondition of the submission.
    pub expect: String,
    pub needs_force: bool,
    /// The secrets that the rollback of a project restores.
    pub secrets: Vec<String>,
    pub preview: Option<Preview>,
    /// Why there is no preview.
    pub problem: String,
}

impl ActionForm {
    /// The only groups that can be rolled back are Compose projects.
    pub fn is_project_rollback(&self) -> bool {
        self.is_group && self.verb == Verb::Rollback
    }

    /// The page that the action belongs to.
    pub fn page(&self) -> String {
        if self.service.is_empty() { DEPLOYMENTS.into() } else { service_url(&self.service) }
    }
}

pub(super) struct Form<'a> {
    pub(super) data: &'a ActionForm,
    pub(super) name: &'static str,
    pub(super) part: String,
    pub(super) target: String,
    pub(super) back: String,
    pub(super) title: String,
    pub(super) help: &'static str,
    pub(super) hidden: Vec<(&'static str, &'a str)>,
    pub(super) changes: Option<Changes>,
    pub(super) class: &'static str,
    pub(super) label: &'static str,
    /// Whether only the dry run could tell what a submission would do, and there is none.
    pub(super) is_blind: bool,
}

impl<'a> Form<'a> {
    pub(super) fn new(data: &'a ActionForm) -> Self {
        let (label, class, help) = match data.verb {
            Verb::Scale if data.is_group => (
                "Scale",
                "go",
                "0 stops all instances and keeps the definitions. Other numbers skip services with data of their own, or \
                 resume them with the instances that they had.",
            ),
            Verb::Scale => ("Scale", "go", "0 stops all instances and keeps the definition."),
            Verb::Restart => {
                ("Restart", "go", "A deployment replaces every instance, following the upgrade strategy.")
            }
            Verb::Rollback if data.is_group => (
                "Roll back",
                "go",
                "Deploys the previous revision that worked, with its images and read-only files. Data and migrations are \
                 not undone.",
            ),
            Verb::Rollback if data.version.is_empty() => (
                "Roll back",
                "go",
                "Reverts the service’s running deployment, or else restores the previous configuration and keeps the \
                 number of instances. To choose another version, open it under Versions.",
            ),
            Verb::Rollback => {
                ("Roll back", "go", "Restores the chosen version, including its number of instances.")
            }
            Verb::Remove => (
                "Remove",
                "end",
                "Stops all instances and deletes the definition. To keep it, scale to 0 instead.",
            ),
            Verb::Cancel => (
                "Cancel deployment",
                "end",
                "Every service that it changes goes back to its previous definition. Those that it created are removed.",
            ),
        };
        let group = if data.is_group { "on" } else { "" };
        let hidden = [("group", group), ("deployment", &*data.deployment), ("version", &*data.version)];
        Self {
            data,
            name: data.verb.name(),
            part: format!("{}-what", data.verb.name()),
            target: format!("{}/{}", data.page(), data.verb.name()),
            back: data.page(),
            title: match data.verb {
                Verb::Cancel => "Cancel this deployment?".into(),
                _ if data.is_group => format!("{label} all services in {}?", data.service),
                _ => format!("{label} {}?", data.service),
            },
            help,
            hidden: hidden.into_iter().filter(|(_, value)| !value.is_empty()).collect(),
            changes: data.preview.as_ref().map(Changes::new),
            class,
            label,
            is_blind: data.preview.is_none() && matches!(data.verb, Verb::Rollback | Verb::Cancel),
        }
    }
}

#[derive(Template)]
#[template(path = "service-action.html")]
struct View<'a> {
    top: Top<'a>,
    form: Form<'a>,
    error: &'a str,
}

/// `/ui/service-action`, and the response to an action that was refused with `error`.
pub fn service_action(frame: &Frame, data: &ActionForm, error: &str) -> Page {
    let form = Form::new(data);
    Page::of(&View { top: Top::new(frame, Place::Services, form.title.clone()), form, error })
}

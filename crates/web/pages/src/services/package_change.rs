//! The form for a change of an installed package, with the result of its dry run.

use askama::Template;
use proffer_packages::Setting;
use proffer_packages::plan::records::{Change, Preview};

use super::service_url;
use crate::data::Frame;
use crate::format::{bytes, cpus};
use crate::frame::{Place, Top};
use crate::look::capital;
use crate::page::Page;
use crate::url;
use crate::words::{Fact, shell};

/// What can be done with a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodVerb {
    Restart,
    Stop,
    Start,
    Promote,
    Replace,
    Remove,
    Add,
}

impl PodVerb {
    const ALL: [Self; 7] =
        [Self::Restart, Self::Stop, Self::Start, Self::Promote, Self::Replace, Self::Remove, Self::Add];

    /// The verb in the API and the CLI.
    pub fn name(self) -> &'static str {
        ["restart", "stop", "start", "promote", "replace", "remove", "add"][self as usize]
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.name() == name)
    }

    fn effect(self) -> &'static str {
        match self {
            Self::Restart => "It gets a new task on the same agent, and keeps its volume.",
            Self::Stop => {
                "Its task is stopped until you start it again. It keeps its reservation and its volume."
            }
            Self::Start => "It starts again on its agent, with its volume.",
            Self::Promote => "It becomes the leader. The other pods drop the writes that it lacks.",
            Self::Replace => {
                "It hands its data over to other pods, unless you accept a loss, and starts with an empty volume. The old one is kept unless you destroy it."
            }
            Self::Remove => {
                "Data that no other pod has is no longer served. Its volume is kept unless you destroy it."
            }
            Self::Add => "The pod is added. It stays stopped unless you start it.",
        }
    }
}

/// A change of an installed package.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PackageAction {
    #[default]
    Options,
    /// To the version in the built-in catalog.
    Upgrade,
    Rollback,
    Pod {
        kind: String,
        index: u32,
        verb: PodVerb,
    },
}

impl PackageAction {
    pub(super) fn url(&self, name: &str) -> String {
        let rest = match self {
            Self::Options => "options".into(),
            Self::Upgrade => "upgrade".into(),
            Self::Rollback => "rollback".into(),
            Self::Pod { kind, index, verb } => format!("pods/{}/{index}/{}", url::segment(kind), verb.name()),
        };
        format!("/ui/packages/{}/{rest}", url::segment(name))
    }

    /// The API's flags that apply to it, each with its label.
    pub fn flags(&self) -> &'static [(&'static str, &'static str)] {
        const DELETE: (&str, &str) = ("delete_data", "Destroy its volume permanently");
        const LOSS: (&str, &str) = ("accept_data_loss", "Continue even if acknowledged writes may be lost");
        match self {
            Self::Pod { verb: PodVerb::Add, .. } => &[("start", "Start it at once")],
            Self::Pod { verb: PodVerb::Promote, .. } => &[LOSS],
            Self::Pod { verb: PodVerb::Replace, .. } => &[DELETE, LOSS],
            Self::Pod { verb: PodVerb::Remove, .. } => {
                &[DELETE, LOSS, ("force", "Do not hand its data over to other pods")]
            }
            _ => &[],
        }
    }
}

/// `/ui/packages/NAME/…`, before or after its form was submitted.
#[derive(Clone, Debug, Default)]
pub struct PackageChange {
    /// The installation.
    pub name: String,
    pub action: PackageAction,
    /// The package's version before and after.
    pub versions: (String, String),
    /// Each option with its current value and the text of its field.
    pub options: Vec<(Setting, String, String)>,
    /// Those of the action's flags that are set.
    pub flags: Vec<&'static str>,
    /// When a pod is added: each type with its lowest unused index.
    pub free: Vec<(String, u32)>,
    pub preview: Option<Preview>,
    /// Identifies the request and the state that `preview` is about.
    pub digest: String,
    /// Why the change is not possible, or was not made.
    pub error: String,
}

impl PackageChange {
    /// `KEY=VALUE` for the options that were edited.
    pub fn assignments(&self) -> impl Iterator<Item = String> {
        let edited = self.options.iter().filter(|(_, current, text)| current != text);
        edited.map(|(setting, _, text)| format!("{}={text}", setting.key))
    }

    /// Whether it can lose data, so that the reader has to type the package's name.
    pub fn is_destructive(&self) -> bool {
        self.flags.iter().any(|flag| *flag != "start")
            || self.preview.iter().any(|it| !it.destroys.is_empty() || !it.loses.is_empty())
    }
}

#[derive(Template)]
#[template(path = "package-change.html")]
struct View<'a> {
    top: Top<'a>,
    data: &'a PackageChange,
    back: String,
    here: String,
    title: String,
    effect: String,
    button: String,
    picks: Vec<(String, String, bool)>,
    flags: Vec<(&'static str, &'static str, bool)>,
    differences: Vec<Difference<'a>>,
    needs: Vec<Fact>,
    command: String,
}

/// The same change in one or more pods.
struct Difference<'a> {
    pods: Vec<&'a str>,
    part: &'a str,
    /// Each line with its colour and its sign.
    lines: Vec<(&'static str, char, &'a str)>,
}

fn differences(changes: &[Change]) -> Vec<Difference<'_>> {
    let mut all: Vec<Difference<'_>> = Vec::new();
    for Change { pod, part, before, after } in changes {
        let sides = [("red", '-', before, after), ("green", '+', after, before)];
        let lines = Vec::from_iter(sides.into_iter().flat_map(|(colour, sign, own, other)| {
            own.lines()
                .filter(move |line| !other.lines().any(|kept| kept == *line))
                .map(move |line| (colour, sign, line))
        }));
        match all.iter_mut().find(|known| known.part == part && known.lines == lines) {
            Some(known) => known.pods.push(pod),
            None => all.push(Difference { pods: vec![pod], part, lines }),
        }
    }
    all
}

/// `/ui/packages/NAME/…`.
pub fn package_change(frame: &Frame, data: &PackageChange) -> Page {
    const ROLLING: &str = "Pods whose configuration changes are restarted, and keep their volumes.";
    let (name, (old, new)) = (&data.name, &data.versions);
    let pick = |label: String, kind: &String, index, verb| {
        let action = PackageAction::Pod { kind: kind.clone(), index, verb };
        (label, action.url(name), action == data.action)
    };
    let (mut picks, mut command) = (Vec::new(), Vec::new());
    let (title, effect, button) = match &data.action {
        PackageAction::Options => {
            command.push(format!("upgrade {} --keep-version", shell(name)));
            (format!("Options of {name}"), ROLLING.into(), "Apply options".into())
        }
        PackageAction::Upgrade => {
            command.push(format!("upgrade {}", shell(name)));
            (
                format!("Upgrade {name}"),
                format!("From {old} to {new} of the built-in catalog. {ROLLING}"),
                "Upgrade".into(),
            )
        }
        PackageAction::Rollback => {
            command.push(format!("rollback {}", shell(name)));
            let effect =
                format!("It returns to its previous version and options, but not to earlier data. {ROLLING}");
            (format!("Roll back {name}"), effect, "Roll back".into())
        }
        PackageAction::Pod { kind, index, verb } => {
            command.push(format!("pod {} {} {} {index}", shell(name), verb.name(), shell(kind)));
            let verbs =
                PodVerb::ALL.into_iter().filter(|other| *verb != PodVerb::Add && *other != PodVerb::Add);
            picks.extend(verbs.map(|other| pick(capital(other.name()), kind, *index, other)));
            picks.extend(
                data.free.iter().map(|(kind, index)| pick(capital(kind), kind, *index, PodVerb::Add)),
            );
            let what = format!("{} {kind}-{index}", capital(verb.name()));
            (what.clone(), verb.effect().to_owned(), what)
        }
    };
    command.extend(data.assignments().map(|assignment| format!("--set {}", shell(&assignment))));
    command.extend(data.flags.iter().map(|flag| match (&data.action, *flag) {
        (PackageAction::Pod { kind, index, .. }, "start") => {
            format!("&& proffer package pod {} start {} {index}", shell(name), shell(kind))
        }
        _ => format!("--{}", flag.replace('_', "-")),
    }));
    let is_release = !matches!(data.action, PackageAction::Pod { .. });
    let needs = data.preview.iter().filter(|_| is_release).flat_map(|preview| {
        [
            Fact::text("CPUs afterwards", cpus(preview.cpus_milli)),
            Fact::text("Memory afterwards", bytes(preview.mem_bytes)),
        ]
    });
    Page::of(&View {
        top: Top::new(frame, Place::Services, title.clone()),
        data,
        back: service_url(name),
        here: data.action.url(name),
        title,
        effect,
        button,
        picks,
        flags: data
            .action
            .flags()
            .iter()
            .map(|(flag, label)| (*flag, *label, data.flags.contains(flag)))
            .collect(),
        differences: data.preview.as_ref().map(|preview| differences(&preview.changes)).unwrap_or_default(),
        needs: needs.collect(),
        command: format!("proffer package {}", command.join(" ")),
    })
}

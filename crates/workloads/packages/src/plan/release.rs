//! One version of a package with its options, and what follows from the options alone.

use std::collections::BTreeMap;

use crate::Package;
use crate::template::{Escape, render};
use proffer_marathon::{Constraint, Operator};
use proffer_types::Role;
use proffer_types::container::SecretFile;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::plan::Error;
use crate::plan::format::{Plan, PodType, Scalar, Size};

/// The names that templates see beside the options.
const RESERVED: [&str; 8] = ["resource", "package", "generated", "secret", "pod", "pods", "count", "leader"];
const MIB: f64 = (1 << 20) as f64;
/// Keeps the sums over all pods far from overflow.
const AMOUNT_MAX: f64 = 1e9;

/// A package with valid options and a valid plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Stored", into = "Stored")]
pub struct Release {
    /// Its files.
    pub package: Package,
    /// The options that the user gave.
    pub given: Value,
    /// Those options over the defaults.
    pub(crate) options: Value,
    pub(crate) plan: Plan,
    pub(crate) shapes: BTreeMap<String, Shape>,
}

// With this, comparing two `Arc`s of one release is a comparison of pointers.
impl Eq for Release {}

/// Serializes the releases of an installation.
pub(crate) mod shared {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::Release;

    type Releases = BTreeMap<u32, Arc<Release>>;

    pub(crate) fn serialize<S: Serializer>(releases: &Releases, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(releases.iter().map(|(number, release)| (number, &**release)))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Releases, D::Error> {
        let releases = BTreeMap::<u32, Release>::deserialize(from)?;
        Ok(releases.into_iter().map(|(number, release)| (number, Arc::new(release))).collect())
    }
}

/// The options are stored complete, so that loading does not depend on how a later version validates them.
#[derive(Serialize, Deserialize)]
struct Stored {
    package: Package,
    given: Value,
    options: Value,
}

/// What all pods of a type have in common. Everything that needs a permission is here, and so cannot change after the
/// author's grants were checked.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Shape {
    pub count: u32,
    pub cpus_milli: u64,
    pub mem_bytes: u64,
    pub gpus_milli: u64,
    /// 0 without a volume.
    pub disk_bytes: u64,
    pub unique: bool,
    pub failover: bool,
    pub constraints: Vec<Constraint>,
    /// What the name of the volume's extra disk must match; `None` for the work directory's disk.
    pub disk: Option<Constraint>,
    pub image: String,
    pub user: String,
    pub secrets: Vec<SecretFile>,
    /// Images by path.
    pub mounts: BTreeMap<String, String>,
}

impl Release {
    /// Validates the options and the plan.
    ///
    /// # Errors
    /// Either is invalid.
    pub fn new(package: Package, given: Value) -> Result<Self, Error> {
        let given = if given.is_null() { serde_json::json!({}) } else { given };
        let options = package.options(&given)?;
        let release = Self::try_from(Stored { package, given, options })?;
        release.plan.sizes.iter().try_for_each(|size| release.check_size(size)).map_err(Error::Invalid)?;
        Ok(release)
    }

    fn check_size(&self, Size { option, holds, plus }: &Size) -> Result<(), String> {
        let value = |name: &String| {
            let value = name.split('.').fold(&self.options, |value, key| &value[key]);
            value.as_f64().ok_or_else(|| format!("plan.toml: sizes: there is no numeric option `{name}`"))
        };
        let values = holds.iter().map(value).collect::<Result<Vec<_>, _>>()?;
        let (size, needed) = (value(option)?, values.iter().sum::<f64>() + f64::from(*plus));
        if size >= needed {
            return Ok(());
        }
        let parts = holds.iter().zip(values).map(|(name, value)| format!("{name}={value}"));
        let parts = Vec::from_iter(parts.chain((*plus > 0).then(|| format!("{plus} more")))).join(" and ");
        Err(format!("{option}={size} has no room for {parts}; set {option}={needed} or more"))
    }

    /// This release with the defaults for a new installation on so many machines.
    pub(crate) fn sized_for(self, machines: usize) -> Result<Self, Error> {
        let mut given = serde_json::json!({});
        let has = |(kind, least): (&String, &u32)| self.shapes.get(kind).is_some_and(|it| it.count >= *least);
        for rule in
            self.plan.install_defaults.iter().filter(|it| machines >= it.machines && it.pods.iter().all(has))
        {
            crate::merge(&mut given, &rule.options.clone().into());
        }
        crate::merge(&mut given, &self.given);
        if given == self.given { Ok(self) } else { Self::new(self.package, given) }
    }

    /// Refuses an update from `earlier` that old and new pods could not run side by side.
    pub(crate) fn check_fixed(&self, earlier: &Self) -> Result<(), Error> {
        let mut before = self.package.defaults();
        crate::merge(&mut before, &earlier.options);
        for (option, template) in &self.plan.fixed {
            let value = |options| text("plan.toml: fixed", template, options).map_err(Error::Invalid);
            if value(&before)? != value(&self.options)? {
                return Err(Error::Invalid(format!(
                    "{option} cannot change this way while the pods run; uninstall, which keeps the volumes, and install with the new value"
                )));
            }
        }
        Ok(())
    }

    /// This release with the values that keep the behavior of `earlier`, for options that are new or have a new default.
    pub(crate) fn following(self, earlier: &Self) -> Result<Self, Error> {
        let mut given = self.given.clone();
        for (name, value) in &self.plan.upgrade_defaults {
            if earlier.options.get(name).or_else(|| given.get(name)).is_none() {
                given[name] = value.clone();
            }
        }
        for name in self.plan.keep_options.iter().filter(|name| self.given.get(name).is_none()) {
            if let Some(value) = earlier.options.get(name).filter(|value| **value != self.options[name]) {
                given[name] = value.clone();
            }
        }
        if given == self.given { Ok(self) } else { Self::new(self.package, given) }
    }
}

impl From<Release> for Stored {
    fn from(Release { package, given, options, .. }: Release) -> Self {
        Self { package, given, options }
    }
}

impl TryFrom<Stored> for Release {
    type Error = Error;

    fn try_from(Stored { package, given, options }: Stored) -> Result<Self, Error> {
        let invalid = |why: String| Error::Invalid(format!("plan.toml: {why}"));
        let plan = Plan::parse(&package).map_err(invalid)?;
        if let Some(name) = RESERVED.iter().find(|name| options.get(name).is_some()) {
            return Err(Error::Invalid(format!("config.json: `{name}` is reserved; rename the option")));
        }
        let mut context = options.clone();
        context["resource"] = package.resource().clone();
        let mut shapes = BTreeMap::new();
        for (kind, pod) in &plan.pod {
            let shape = shape(pod, &context).map_err(|why| invalid(format!("pod.{kind}.{why}")))?;
            shapes.insert(kind.clone(), shape);
        }
        Ok(Self { package, given, options, plan, shapes })
    }
}

/// Renders one value. Errors start with `key`.
pub(crate) fn text(key: &str, template: &str, context: &Value) -> Result<String, String> {
    render(template, context, Escape::None).map_err(|error| format!("{key}: {error}"))
}

fn shape(pod: &PodType, context: &Value) -> Result<Shape, String> {
    let scalar = |key: &str, value: Option<&Scalar>| match value {
        None => Err(format!("{key}: it is required")),
        Some(Scalar::Number(number)) => Ok((number.to_string(), String::new())),
        Some(Scalar::Boolean(value)) => Ok((value.to_string(), String::new())),
        Some(Scalar::Template(it)) => Ok((text(key, it, context)?, format!(" (from {it})"))),
    };
    let number = |key: &str, value: Option<&Scalar>, least: f64, most: f64| {
        let (text, origin) = scalar(key, value)?;
        let number = text.trim().parse().ok().filter(|number| (least..=most).contains(number));
        number.ok_or_else(|| format!("{key}: expected a number from {least} to {most}, not {text:?}{origin}"))
    };
    let one = Scalar::Number(1.0);
    let count = number("count", pod.count.as_ref().or(Some(&one)), pod.min.into(), pod.most().into())?;
    if count.fract() != 0.0 {
        return Err(format!("count: {count} is not a whole number"));
    }
    let gpus = number("gpus", pod.gpus.as_ref().or(Some(&Scalar::Number(0.0))), 0.0, 1_024.0)?;
    if gpus.fract() != 0.0 {
        return Err(format!("gpus: {gpus} is not a whole number"));
    }
    let boolean = |key: &str, value: Option<&Scalar>| {
        let (text, _) = scalar(key, value.or(Some(&Scalar::Boolean(false))))?;
        text.parse::<bool>().map_err(|_| format!("{key}: expected true or false, not {text:?}"))
    };
    let size = pod.volume.as_ref().map(|it| number("volume.size", Some(&it.size), 1.0, AMOUNT_MAX));
    let constraints = Constraint::parse_list(&text("constraints", &pod.constraints, context)?);
    let disk = text("volume.disk", pod.volume.as_ref().map_or("", |it| &it.disk), context)?;
    let disk = (!disk.trim().is_empty()).then(|| Constraint::new("path", Operator::Like, Some(disk.trim())));
    Constraint::check(disk.as_slice()).map_err(|why| format!("volume.disk: {why}"))?;
    let mut shape = Shape {
        constraints: constraints.map_err(|why| format!("constraints: {why}"))?,
        disk,
        count: count as u32,
        cpus_milli: (number("cpus", pod.cpus.as_ref(), 0.01, AMOUNT_MAX)? * 1e3).round() as u64,
        mem_bytes: (number("mem", pod.mem.as_ref(), 1.0, AMOUNT_MAX)?.ceil() * MIB) as u64,
        gpus_milli: gpus as u64 * 1_000,
        disk_bytes: (size.transpose()?.unwrap_or(0.0).ceil() * MIB) as u64,
        unique: boolean("unique", pod.unique.as_ref())?,
        failover: boolean("failover", pod.failover.as_ref())?,
        image: text("image", &pod.image, context)?,
        user: text("user", &pod.user, context)?,
        secrets: Vec::new(),
        mounts: BTreeMap::new(),
    };
    for (path, image) in &pod.mounts {
        shape.mounts.insert(path.clone(), text("mounts", image, context)?);
    }
    shape.mounts.retain(|_, image| !image.is_empty());
    for (file, source) in &pod.secrets {
        let source = text("secrets", source, context)?;
        match source.rsplit_once('/').and_then(|(role, name)| Some((Role::new(role).ok()?, name))) {
            Some((role, name)) => {
                shape.secrets.push(SecretFile { role, name: name.into(), file: file.clone() })
            }
            None if source.is_empty() => {}
            None => {
                return Err(format!(
                    "secrets: expected ROLE/NAME as in `proffer secret list`, not {source:?}"
                ));
            }
        }
    }
    Ok(shape)
}

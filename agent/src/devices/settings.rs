//! The agent's settings for devices and privileged tasks.

use std::collections::BTreeSet;
use std::path::PathBuf;

use proffer_support::settings::{Reader, parse_dir};
use proffer_types::access::Subtree;
use proffer_types::host_access::{Consent, parse_device};
use proffer_types::{Resources, legacy, names};

use super::cdi;
use crate::config::Containerizer;
use crate::core::device_amount;

/// Which devices of a CDI kind are offered as which resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) resource: String,
    pub(super) kind: String,
    /// One of a device's names must match. `*` stands for any text.
    pub(super) pattern: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(super) dirs: Vec<PathBuf>,
    pub(super) skip_hooks: Vec<String>,
    /// `None` for NVIDIA's GPUs, if a spec has any.
    pub(super) offers: Option<Vec<Offer>>,
    /// The shared devices, and the roles that may be privileged.
    pub(crate) consents: Vec<Consent>,
    pub(super) check: Option<String>,
    /// The kinds that `--resources` names, even with the amount 0.
    pub(super) declared: BTreeSet<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            dirs: vec!["/etc/cdi".into(), "/var/run/cdi".into()],
            skip_hooks: Vec::new(),
            offers: None,
            consents: Vec::new(),
            check: None,
            declared: BTreeSet::new(),
        }
    }
}

/// Reads `--resources`, and notes in `declared` which kinds it names.
pub(crate) fn read_resources(reader: &mut Reader<'_>, declared: &mut BTreeSet<String>) -> Option<Resources> {
    let parse = |text: &str| {
        Resources::parse(text).map(|parsed| (parsed, text.to_owned())).map_err(|e| e.to_string())
    };
    let (resources, text) = reader.get_list("resources", ";", parse)?;
    let names = text.split(';').filter_map(|item| item.split([':', '(']).next());
    declared.extend(names.map(|name| name.trim().to_owned()));
    Some(resources)
}

impl Settings {
    pub(crate) fn read(reader: &mut Reader<'_>, declared: BTreeSet<String>) -> Self {
        let shared = reader.get("shared-devices", |text| list(text, parse_shared));
        let privileged = reader.get("privileged-roles", |text| list(text, |roles| consent(None, roles)));
        Self {
            dirs: reader
                .get("cdi-dirs", |text| list(text, parse_dir))
                .unwrap_or_else(|| Self::default().dirs),
            skip_hooks: reader
                .get("cdi-skip-hooks", |text| list(text, |hook| Ok(hook.to_owned())))
                .unwrap_or_default(),
            offers: reader
                .get("devices", |text| if text == "none" { Ok(Vec::new()) } else { list(text, parse_offer) }),
            consents: shared.into_iter().chain(privileged).flatten().collect(),
            check: reader.get("device-check", |text| Ok(text.to_owned())),
            declared,
        }
    }

    pub(crate) fn check(&self, containerizer: Containerizer, reader: &mut Reader<'_>) {
        let has_offers = self.offers.as_ref().is_some_and(|offers| !offers.is_empty());
        let is_used = has_offers || !self.consents.is_empty() || self.check.is_some();
        if is_used && matches!(containerizer, Containerizer::Cgroup | Containerizer::Process) {
            reader.problem(
                "devices, shared-devices, device-check and privileged-roles: need --containerizer linux; with the others, \
                 tasks have no /dev of their own",
            );
        }
    }
}

fn list<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(parse).collect()
}

pub(super) fn parse_offer(text: &str) -> Result<Offer, String> {
    let wrong = || format!("`{text}` is not NAME=KIND[:PATTERN], as in gpus=nvidia.com/gpu");
    let (resource, rest) = text.split_once('=').ok_or_else(wrong)?;
    let (kind, pattern) = rest.split_once(':').unwrap_or((rest, "*"));
    if !cdi::is_kind(kind) || pattern.is_empty() {
        return Err(wrong());
    }
    if !Resources::parse(&format!("{resource}:1")).is_ok_and(|one| device_amount(&one, resource) > 0) {
        return Err(format!("`{resource}` must be `gpus` or the name of a custom resource"));
    }
    Ok(Offer { resource: resource.to_owned(), kind: kind.to_owned(), pattern: pattern.to_owned() })
}

pub(super) fn parse_shared(text: &str) -> Result<Consent, String> {
    let (device, roles) = text.split_once('@').unwrap_or((text, "/"));
    consent(Some(parse_device(device)?), roles)
}

fn consent(device: Option<String>, roles: &str) -> Result<Consent, String> {
    let roles = Subtree::parse(roles).map_err(|why| format!("the role `{roles}` {why}"))?;
    let consent = Consent { device, roles };
    names::check_name(&legacy::agent::feature(&consent))
        .map_err(|why| format!("the entry for {} {why}", consent.roles))?;
    Ok(consent)
}

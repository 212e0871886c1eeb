//! A spec's network and host access as labels.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::features::{HOST_ACCESS, NAMED_NETWORKS};
use crate::host_access::HostAccess;
use crate::network::{Membership, words};
use crate::record::TaskSpec;

const DEVICES_LABEL: &str = "proffer.devices";
const CAP_ADD_LABEL: &str = "proffer.cap-add";
const CAP_DROP_LABEL: &str = "proffer.cap-drop";
const PRIVILEGED_LABEL: &str = "proffer.privileged";
const PID_LABEL: &str = "proffer.pid";
const ACCESS_LABELS: [&str; 5] = [DEVICES_LABEL, CAP_ADD_LABEL, CAP_DROP_LABEL, PRIVILEGED_LABEL, PID_LABEL];
const NAME_LABEL: &str = "proffer.network";
const ALIASES_LABEL: &str = "proffer.network.aliases";
const PORTS_LABEL: &str = "proffer.network.ports";
/// The label that is `false` for [`Membership::unpublished`].
pub const PUBLISH_LABEL: &str = "proffer.network.publish";
const NETWORK_LABELS: [&str; 4] = [NAME_LABEL, ALIASES_LABEL, PORTS_LABEL, PUBLISH_LABEL];

/// A need that no agent has, so that masters that would ignore the typed fields refuse the task.
const FIELDS_NEED: &str = "spec_fields";

type Labels = BTreeMap<String, String>;
/// A label that is wrong, and why.
pub type BadLabel = (&'static str, String);

/// The reserved labels of a spec, where a client wrote them differently from how its fields are encoded. They decide
/// nothing. They are kept because they are part of the digest, by which snapshots and running executors identify the spec.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Spelling {
    access: Labels,
    network: Labels,
}

impl Spelling {
    pub(crate) fn forget_host_access(&mut self) {
        self.access.clear();
    }

    pub(crate) fn forget_membership(&mut self) {
        self.network.clear();
    }

    /// The needs that these labels imply in a request.
    pub(super) fn needs(&self) -> impl Iterator<Item = &'static str> + use<> {
        let network = self.network.contains_key(NAME_LABEL).then_some(NAMED_NETWORKS);
        network.into_iter().chain((!self.access.is_empty()).then_some(HOST_ACCESS))
    }
}

/// The typed fields of a message, where it has them. A field overrides the corresponding labels.
#[derive(Debug, Default)]
pub struct Fields {
    pub membership: Option<Option<Membership>>,
    pub host_access: Option<HostAccess>,
}

/// Whether released programs take a label for a setting. Such a label of a record is never encoded.
pub fn is_reserved(key: &str) -> bool {
    ACCESS_LABELS.contains(&key) || NETWORK_LABELS.contains(&key)
}

/// Moves the reserved labels of a stored or forwarded spec into its fields.
pub fn decode(spec: &mut TaskSpec, fields: Fields) {
    split_off(spec);
    spec.membership = fields.membership.unwrap_or_else(|| spelled_membership(spec));
    spec.host_access = fields.host_access.unwrap_or_else(|| spelled_access(spec));
    simplify(spec);
}

/// The same for a spec that a client wants launched, whose labels count without a need. Adds the needs.
pub fn decode_request(spec: &mut TaskSpec, fields: Fields) -> Result<(), BadLabel> {
    split_off(spec);
    let (membership, access) =
        (parse_membership(&spec.spelling.network), parse_access(&spec.spelling.access));
    spec.membership = fields.membership.map_or_else(|| membership.clone(), Ok)?;
    spec.host_access = fields.host_access.map_or_else(|| access.clone(), Ok)?;
    if membership.as_ref() != Ok(&spec.membership) {
        spec.spelling.forget_membership();
    }
    if access.as_ref() != Ok(&spec.host_access) {
        spec.spelling.forget_host_access();
    }
    spec.needs.retain(|need| need != FIELDS_NEED);
    spec.needs.extend(spec.spelling.needs().map(str::to_owned));
    simplify(spec);
    Ok(())
}

/// The labels for a reader that may not know the typed fields.
pub fn encode(spec: &TaskSpec) -> Cow<'_, Labels> {
    let (network, access) = current_spelling(spec);
    let network = network.unwrap_or_else(|| membership_labels(spec.membership.as_ref()));
    let access = access.unwrap_or_else(|| access_labels(&spec.host_access));
    merge(&spec.labels, network, access)
}

/// The labels for a reader that gets the typed fields.
pub fn beside_fields(spec: &TaskSpec) -> Cow<'_, Labels> {
    let (network, access) = current_spelling(spec);
    merge(&spec.labels, network.unwrap_or_default(), access.unwrap_or_default())
}

fn merge(own: &Labels, network: Labels, access: Labels) -> Cow<'_, Labels> {
    if network.is_empty() && access.is_empty() && !own.keys().any(|key| is_reserved(key)) {
        return Cow::Borrowed(own);
    }
    let own = own.clone().into_iter().filter(|(key, _)| !is_reserved(key));
    Cow::Owned(own.chain(network).chain(access).collect())
}

/// A spelling is void once its field has been changed.
fn current_spelling(spec: &TaskSpec) -> (Option<Labels>, Option<Labels>) {
    let Spelling { network, access } = &spec.spelling;
    (
        (!network.is_empty() && spelled_membership(spec) == spec.membership).then(|| network.clone()),
        (!access.is_empty() && spelled_access(spec) == spec.host_access).then(|| access.clone()),
    )
}

fn split_off(spec: &mut TaskSpec) {
    let mut take = |keys: &[&str]| keys.iter().filter_map(|key| spec.labels.remove_entry(*key)).collect();
    spec.spelling = Spelling { access: take(&ACCESS_LABELS), network: take(&NETWORK_LABELS) };
}

/// Makes equal specs equal records, whichever way they were encoded.
fn simplify(spec: &mut TaskSpec) {
    if spec.spelling.network == membership_labels(spec.membership.as_ref()) {
        spec.spelling.forget_membership();
    }
    if spec.spelling.access == access_labels(&spec.host_access) {
        spec.spelling.forget_host_access();
    }
}

/// Specs from before 0.4 may have such labels as plain text, but never the need.
fn spelled_membership(spec: &TaskSpec) -> Option<Membership> {
    spec.has_need(NAMED_NETWORKS).then(|| parse_membership(&spec.spelling.network).ok()?)?
}

fn spelled_access(spec: &TaskSpec) -> HostAccess {
    spec.has_need(HOST_ACCESS).then(|| parse_access(&spec.spelling.access).ok()).flatten().unwrap_or_default()
}

fn text<'a>(labels: &'a Labels, key: &str) -> &'a str {
    labels.get(key).map_or("", String::as_str)
}

fn list(labels: &Labels, key: &str) -> Vec<String> {
    words(text(labels, key)).map(str::to_owned).collect()
}

fn switch(labels: &Labels, key: &'static str, on: &str, off: &str) -> Result<Option<bool>, BadLabel> {
    match text(labels, key) {
        "" => Ok(None),
        given if given == on || given == off => Ok(Some(given == on)),
        _ => Err((key, format!("must be `{on}` or `{off}`"))),
    }
}

fn label_of((field, why): (&str, String)) -> BadLabel {
    let label = match field {
        "devices" => DEVICES_LABEL,
        "cap_add" => CAP_ADD_LABEL,
        "cap_drop" => CAP_DROP_LABEL,
        "aliases" => ALIASES_LABEL,
        "ports" => PORTS_LABEL,
        _ => NAME_LABEL,
    };
    (label, why)
}

fn parse_access(labels: &Labels) -> Result<HostAccess, BadLabel> {
    let access = HostAccess {
        devices: list(labels, DEVICES_LABEL),
        cap_add: list(labels, CAP_ADD_LABEL),
        cap_drop: list(labels, CAP_DROP_LABEL),
        privileged: switch(labels, PRIVILEGED_LABEL, "true", "false")? == Some(true),
        host_pid: switch(labels, PID_LABEL, "host", "private")? == Some(true),
    };
    access.normalized().map_err(label_of)
}

fn parse_membership(labels: &Labels) -> Result<Option<Membership>, BadLabel> {
    let Some(network) = labels.get(NAME_LABEL) else {
        let stray = NETWORK_LABELS.into_iter().find(|key| labels.contains_key(*key));
        return stray.map_or(Ok(None), |key| Err((key, format!("requires the label `{NAME_LABEL}`"))));
    };
    let membership = Membership {
        network: network.clone(),
        aliases: list(labels, ALIASES_LABEL),
        // Port 0 is refused.
        ports: words(text(labels, PORTS_LABEL)).map(|word| word.parse().unwrap_or(0)).collect(),
        unpublished: switch(labels, PUBLISH_LABEL, "true", "false")? == Some(false),
    };
    membership.normalized().map(Some).map_err(label_of)
}

fn word_if(is_on: bool, word: &str) -> String {
    if is_on { word.to_owned() } else { String::new() }
}

/// An empty network name stays, so that the masters refuse it.
fn labels_of<const N: usize>(keys: [&str; N], values: [String; N]) -> Labels {
    let set = keys.into_iter().zip(values).filter(|(key, value)| !value.is_empty() || *key == NAME_LABEL);
    set.map(|(key, value)| (key.to_owned(), value)).collect()
}

fn access_labels(access: &HostAccess) -> Labels {
    let HostAccess { devices, cap_add, cap_drop, privileged, host_pid } = access;
    let (privileged, host_pid) = (word_if(*privileged, "true"), word_if(*host_pid, "host"));
    labels_of(ACCESS_LABELS, [devices.join(","), cap_add.join(","), cap_drop.join(","), privileged, host_pid])
}

fn membership_labels(membership: Option<&Membership>) -> Labels {
    let Some(Membership { network, aliases, ports, unpublished }) = membership else { return Labels::new() };
    let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(",");
    labels_of(NETWORK_LABELS, [network.clone(), aliases.join(","), ports, word_if(*unpublished, "false")])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TaskSpec;
    use crate::container::UserNamespace;
    use crate::network::parse_aliases;

    fn access(labels: &[(&str, &str)]) -> Result<HostAccess, String> {
        let labels = labels.iter().map(|(name, value)| (format!("proffer.{name}"), (*value).to_owned()));
        parse_access(&labels.collect()).map_err(|(_, why)| why)
    }

    #[test]
    fn access_survives_the_labels_and_needs_the_new_cluster_version() {
        let asked = access(&[("devices", "/dev/fuse:/dev/fuse:rwm, a.b/c=0:1"), ("pid", "host")]).unwrap();
        assert_eq!(asked.flags(), "--pid host --device /dev/fuse --device a.b/c=0:1");
        let mut spec = TaskSpec::default();
        spec.set_host_access(&asked);
        assert_eq!((spec.host_access(), spec.level()), (asked, crate::level::V0_4));
        assert_eq!(spec.container.users, UserNamespace::Host);
        assert_eq!(TaskSpec { needs: Vec::new(), ..spec.clone() }.host_access(), HostAccess::default());
        spec.set_host_access(&HostAccess::default());
        assert!(spec.labels.is_empty() && spec.needs.is_empty());
    }

    #[test]
    fn only_capabilities_beyond_the_default_ones_elevate() {
        let usual = access(&[("cap-drop", "all"), ("cap-add", "cap_chown,SETFCAP")]).unwrap();
        assert_eq!((usual.is_elevated(), usual.dropped()), (false, !0x8000_0001));
        let more = access(&[("cap-add", "NET_ADMIN,SYS_ADMIN,CHECKPOINT_RESTORE")]).unwrap();
        assert_eq!((more.is_elevated(), more.added()), (true, 0x100_0020_1000));
    }

    #[test]
    fn bad_requests_name_the_remedy() {
        for (label, value, why) in [
            ("cap-add", "IPC_LOCK", "rlimits"),
            ("cap-add", "SYS_RESOURCE", "rlimits"),
            ("cap-add", "ALL", "privileged"),
            ("cap-drop", "FLY", "not a capability"),
            ("devices", "/dev/../etc/shadow", "neither a path"),
            ("devices", "/etc/shadow", "neither a path"),
            ("devices", "/dev/sda:/dev/xvda", "cannot be renamed"),
            ("privileged", "yes", "`true` or `false`"),
        ] {
            let error = access(&[(label, value)]).unwrap_err();
            assert!(error.contains(why), "{value}: {error}");
        }
    }

    #[test]
    fn a_membership_survives_the_labels_and_needs_the_new_cluster_version() {
        let aliases = parse_aliases("My_DB, db.local").unwrap();
        let membership =
            Membership { aliases, ports: vec![80], unpublished: true, ..Membership::new("shop") };
        let mut spec = TaskSpec::default();
        spec.join_network(&membership);
        assert_eq!((spec.membership(), spec.level()), (Some(membership), crate::level::V0_4));
        spec.join_network(&Membership::new("other"));
        assert_eq!((spec.labels.len(), spec.needs.len()), (1, 1));
    }
}

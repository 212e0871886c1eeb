//! What templates see.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_types::container::absolute;
use proffer_types::text::hex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::plan::format::{Generated, HookKind};
use crate::plan::installation::{Place, Pod};
use crate::plan::{Installation, PodId, Release};

const ALPHANUMERIC: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

impl Installation {
    /// The context of a release without `pod` and `secret`. Only hooks get `ready` and `leaving`, which would restart tasks.
    pub(crate) fn context(&self, release: &Release, ready: Option<&dyn Fn(&PodId) -> bool>) -> Value {
        let mut context = self.linked_options(release);
        context["resource"] = release.package.resource().clone();
        context["package"] = json!({
            "name": self.short_name(),
            "domain": self.domain(),
            "role": self.role,
            "version": release.package.about().version,
        });
        if let Some(network) = &self.network {
            context["package"]["network"] = network.as_str().into();
        }
        for (name, endpoint) in &release.plan.endpoints {
            for (key, declared) in [("leader_vip", &endpoint.leader_vip), ("vip", &endpoint.vip)] {
                if let Some(address) = self.vip_address(declared.as_ref()) {
                    context["package"][key][name] = address.into();
                }
            }
        }
        context["generated"] = self.generate("", &release.plan.generate, false);
        for kind in release.plan.pod.keys() {
            let mut pods = Vec::new();
            for (id, pod) in self.of_kind(kind).filter(|(_, pod)| pod.is_member() || pod.runs()) {
                let Some(mut entry) = self.entry(release, id, pod) else { continue };
                if let Some(ready) = ready {
                    (entry["ready"], entry["leaving"]) =
                        (ready(id).into(), (!pod.is_member() || pod.replacing).into());
                    let leader = self.leaders.get(kind);
                    entry["awaited"] = leader.is_some_and(|it| it.awaited.contains(&id.index)).into();
                    entry["revision"] = leader.and_then(|it| it.revision).unwrap_or(0).into();
                }
                pods.push(entry);
            }
            if let Some(leader) = pods.iter().find(|pod| pod["leads"] == true) {
                context["leader"][kind] = leader.clone();
            }
            context["count"][kind] = pods.len().into();
            context["pods"][kind] = pods.into();
        }
        context
    }

    /// A pod as templates see it; `None` without a place. While it is being replaced it has its old one.
    pub(crate) fn entry(&self, release: &Release, id: &PodId, pod: &Pod) -> Option<Value> {
        let (place, definition) =
            (pod.place.as_ref().or(pod.replaces.as_ref())?, release.plan.pod.get(&id.kind)?);
        let leads =
            definition.hook(HookKind::Lead).is_some() && self.leader_index(&id.kind) == Some(id.index);
        Some(json!({
            "name": id.to_string(),
            "type": id.kind,
            "index": id.index,
            "first": id.index == 0,
            "host": self.host(id, place),
            "ports": place.ports,
            "dns": self.dns(id),
            "generated": self.generate(&self.origin(&self.claim(id, pod.incarnation)).scope, &definition.generate, false),
            "volume": definition.volume.as_ref().map(|it| absolute(&it.path).to_string_lossy().into_owned()),
            "leads": leads,
            "failure_domain": place.domain,
            "first_failure_domain": pod.first_domain,
            "behind_since": pod.behind_since_ms.map(|ms| ms / 1_000),
            "replaces": pod.replaces.as_ref().map(|old| json!({"host": self.host(id, old), "ports": old.ports})),
        }))
    }

    /// Whether the options of `other` name this installation's pods.
    pub fn is_used_by(&self, other: &Self) -> bool {
        let options = other.release().options.to_string();
        let names = |place: &Place| {
            place.ports.values().any(|port| options.contains(&format!("{}:{port}", place.address)))
        };
        let mut vips = self.floating_vips().map(|it| it.vip.host(proffer_types::framework::SERVICES_NAME));
        other.name != self.name
            && !other.is_uninstalled()
            && (options.contains(&format!(".{}", self.domain()))
                || vips.any(|host| options.contains(&host))
                || other.links.values().any(|link| link.role == self.role)
                || self.present().filter_map(|(_, pod)| pod.place.as_ref()).any(names))
    }

    pub(crate) fn passwords(&self, release: &Release) -> Value {
        self.generate("", &release.plan.generate, true)
    }

    /// Without the certificates, which only its pods need.
    pub(crate) fn shown_passwords(&self, release: &Release) -> Value {
        let mut kinds = release.plan.generate.clone();
        kinds.retain(|_, kind| *kind == Generated::Password);
        self.generate("", &kinds, true)
    }

    fn generate(&self, scope: &str, kinds: &BTreeMap<String, Generated>, passwords: bool) -> Value {
        let value = |name: &str, kind: Generated| {
            let input = format!("{scope}\0{name}\0{}", kind as u8);
            let mut bytes: [u8; 32] =
                Sha256::new().chain_update(self.seed).chain_update(input).finalize().into();
            match kind {
                Generated::Password => {
                    bytes.iter().map(|byte| char::from(ALPHANUMERIC[usize::from(*byte) % 62])).collect()
                }
                Generated::Certificate => certificate(&bytes).expect("any 32 bytes are an Ed25519 key"),
                Generated::Id => {
                    // The first character is then a letter, so that no program takes the id for an option.
                    bytes[0] &= 0x7f;
                    URL_SAFE_NO_PAD.encode(&bytes[..16])
                }
                Generated::Uuid => {
                    (bytes[6], bytes[8]) = (bytes[6] & 0x0f | 0x40, bytes[8] & 0x3f | 0x80);
                    [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| hex(&bytes[part])).join("-")
                }
            }
        };
        let wanted = kinds.iter().filter(|(_, kind)| kind.is_secret() == passwords);
        Value::Object(wanted.map(|(name, kind)| (name.clone(), value(name, *kind).into())).collect())
    }
}

/// In PEM. Ed25519 signs without randomness, so every daemon derives the same text, and no pod restarts for it.
fn certificate(seed: &[u8; 32]) -> Result<String, rcgen::Error> {
    const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let key = rcgen::KeyPair::try_from([PKCS8_PREFIX, seed].concat())?;
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    Ok(key.serialize_pem() + &params.self_signed(&key)?.pem())
}

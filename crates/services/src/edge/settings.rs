//! Follows the cluster's settings and the secrets with certificates, and imports this daemon's own configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_client::RefusedKind;
use proffer_records::EDGE_ENCRYPTED_KEY;
use proffer_types::acme::{Domains, directory_url};
use proffer_types::network::encryption::State;
use proffer_types::settings::{IMPORT_PREFIX, Name, Setting, format_networks, parse_networks};
use proffer_types::text::parse_duration_ms;
use proffer_wire::scheduler::v1::GetCertificatesRequest;
use tokio::sync::watch;
use tracing::{debug, warn};
use x509_parser::extensions::GeneralName;

use super::EdgeConfig;
use crate::View;
use crate::active::{Outcome, Term};
use crate::router::{Options, Pem, wildcard_of};

/// No event reports a change of either.
const PERIOD: Duration = Duration::from_secs(2);
const MISSING: &str = "does not exist: store it with `proffer secret put`";
const DAY_S: i64 = 86_400;
/// A service warns this long before its certificate expires.
const WARNING_S: i64 = 14 * DAY_S;

/// What the first certificate of a secret says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    starts_s: i64,
    pub(crate) expires_s: i64,
    names: BTreeSet<String>,
}

impl Certificate {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut blocks = x509_parser::pem::Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok);
        let block = blocks
            .find(|block| block.label == "CERTIFICATE")
            .filter(|_| text.contains("PRIVATE KEY-----"))?;
        let leaf = block.parse_x509().ok()?;
        let others = leaf.subject_alternative_name().ok()?.into_iter().flat_map(|it| &it.value.general_names);
        let others =
            others.filter_map(|name| if let GeneralName::DNSName(name) = name { Some(*name) } else { None });
        let names = leaf.subject().iter_common_name().filter_map(|name| name.as_str().ok()).chain(others);
        Some(Self {
            starts_s: leaf.validity().not_before.timestamp(),
            expires_s: leaf.validity().not_after.timestamp(),
            names: names.map(str::to_ascii_lowercase).collect(),
        })
    }

    pub(crate) fn starts_ms(&self) -> u64 {
        u64::try_from(self.starts_s).unwrap_or(0) * 1_000
    }

    pub(crate) fn expires_ms(&self) -> u64 {
        u64::try_from(self.expires_s).unwrap_or(0) * 1_000
    }

    pub(crate) fn covers(&self, host: &str) -> bool {
        self.names.contains(host) || wildcard_of(host).is_some_and(|it| self.names.contains(&it))
    }

    /// Why clients of this host name reject it, or soon will.
    pub(super) fn problem(&self, host: &str, now_ms: u64) -> Option<String> {
        match self.expires_s - (now_ms / 1_000).cast_signed() {
            _ if !self.covers(host) => Some(format!("is not valid for {host}")),
            ..0 => Some("has expired".into()),
            left @ 0..WARNING_S => Some(format!("expires within {} days", left / DAY_S + 1)),
            _ => None,
        }
    }
}

/// What the edge proxy needs from the masters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Inputs {
    pub(super) options: Options,
    pub(super) acme: crate::acme::Settings,
    /// `None` if every role gets automatic certificates for all its names.
    pub(super) domains: Option<Domains>,
    /// The last usable value of each secret.
    pub(super) certificates: BTreeMap<String, Certificate>,
    /// What is wrong with their current values.
    pub(super) problems: BTreeMap<String, String>,
    /// While the overlay is encrypted, the networks that are not on it. A network that is too new to be listed counts as encrypted.
    pub(super) unencrypted_networks: Option<BTreeSet<String>>,
}

impl Inputs {
    pub(super) fn is_encrypted(&self, network: &str) -> bool {
        self.unencrypted_networks.as_ref().is_some_and(|all| !all.contains(network))
    }

    pub(super) fn is_missing(&self, secret: &str) -> bool {
        self.problems.get(secret).is_some_and(|problem| problem == MISSING)
    }
}

pub(crate) struct Reader {
    term: Term,
    configured: BTreeMap<Name, String>,
    warned: BTreeSet<Name>,
    secrets: GetCertificatesRequest,
    inputs: Inputs,
    /// Whether [`EDGE_ENCRYPTED_KEY`] is stored, once that is known.
    is_confirmed: Option<bool>,
}

impl Reader {
    pub(crate) fn new(term: Term, config: &EdgeConfig) -> Self {
        let certificate =
            config.certificate.as_ref().map(|(role, name)| (Name::EdgeCertificate, format!("{role}/{name}")));
        let proxies =
            config.trusted_proxies.as_deref().map(|all| (Name::EdgeTrustedProxies, format_networks(all)));
        let (warned, secrets, inputs, is_confirmed) = Default::default();
        Self {
            term,
            configured: certificate.into_iter().chain(proxies).collect(),
            warned,
            secrets,
            inputs,
            is_confirmed,
        }
    }

    /// `secrets` are those that routes name. Returns `None` if the leader is too old to have settings.
    pub(crate) async fn read(&mut self, mut secrets: BTreeSet<String>) -> anyhow::Result<Option<Inputs>> {
        let listed = match self.term.admin.settings().await {
            Err(error) if error.refused().is_some_and(|it| it.kind == RefusedKind::Unimplemented) => {
                return Ok(None);
            }
            listed => listed?,
        };
        let is_encrypted = |state: &str| matches!(State::from_name(state), Some(State::On | State::Rotating));
        self.inputs.unencrypted_networks =
            if listed.iter().any(|it| it.state.as_deref().is_some_and(is_encrypted)) {
                let all = self.term.admin.networks().await?.into_iter();
                Some(all.filter(|it| !it.cni_config.is_empty()).map(|it| it.name).collect())
            } else {
                // Before any proxy returns to a host port.
                self.confirm_encryption(false).await?;
                None
            };
        for row in listed {
            let Some(name) = Name::from_name(&row.name) else { continue };
            let mut setting = Setting { set: row.set, imported: None };
            if name.name().starts_with("edge-") {
                setting = self.import(name, Setting { imported: row.imported, ..setting }).await;
            }
            let (Inputs { options, acme, domains, .. }, value) = (&mut self.inputs, setting.value());
            match name {
                Name::EdgeCertificate => options.default_certificate = value.map(str::to_owned),
                Name::EdgeTrustedProxies => {
                    options.trusted_proxies = value.and_then(|it| parse_networks(it).ok())
                }
                Name::EdgeProxyProtocol => {
                    options.proxy_protocol = value.and_then(|it| parse_networks(it).ok()).unwrap_or_default()
                }
                Name::EdgeKeepAlive => {
                    options.keep_alive_ms = value.and_then(|it| parse_duration_ms(it).ok())
                }
                Name::EdgeStopDelay => {
                    options.stop_delay_ms = value.and_then(|it| parse_duration_ms(it).ok())
                }
                Name::EdgeHealthPath => options.health_path = value.and_then(|it| name.normalize(it).ok()),
                Name::EdgeAccessLog => options.access_log = value == Some("true"),
                Name::AcmeDirectory => {
                    acme.directory = value.and_then(|it| directory_url(it).ok()).unwrap_or_default().into()
                }
                Name::AcmeEmail => acme.email = value.map(str::to_owned),
                Name::AcmeDashboard => acme.dashboard = value.map(str::to_owned),
                Name::AcmeCa => acme.ca = value.unwrap_or_default().into(),
                Name::AcmeDomains => *domains = value.map(|it| Domains::parse(it).unwrap_or_default()),
                Name::NetworkPool
                | Name::NetworkEncryption
                | Name::Defaults
                | Name::MetadataRoles
                | Name::MetadataAddresses => {}
            }
        }
        secrets.extend(self.inputs.options.default_certificate.clone());
        self.read_secrets(&secrets).await?;
        Ok(Some(self.inputs.clone()))
    }

    /// Tells the masters whether the proxies use the encryption.
    async fn confirm_encryption(&mut self, is_used: bool) -> anyhow::Result<()> {
        // It stays unknown if the write fails.
        let stored = match self.is_confirmed.take() {
            Some(known) => known,
            None => !self.term.store.get_plain(EDGE_ENCRYPTED_KEY).await?.is_empty(),
        };
        if stored != is_used {
            self.term.store.put_plain(vec![(EDGE_ENCRYPTED_KEY.into(), is_used.then(|| vec![1]))]).await?;
        }
        self.is_confirmed = Some(is_used);
        Ok(())
    }

    async fn import(&mut self, name: Name, mut setting: Setting) -> Setting {
        let own = self.configured.get(&name).cloned();
        if setting.set.is_some() && own.is_some() && setting.set != own && self.warned.insert(name) {
            warn!(
                "{name} in this daemon's configuration is ignored: `proffer cluster settings` shows the value in force"
            );
        }
        if setting.must_import(own.as_deref()) {
            let write = (format!("{IMPORT_PREFIX}{name}"), own.clone().map(String::into_bytes));
            if let Err(error) = self.term.store.put_plain(vec![write]).await {
                debug!(%error, %name, "cannot import a setting; trying again later");
            }
            setting.imported = own;
        }
        setting
    }

    async fn read_secrets(&mut self, wanted: &BTreeSet<String>) -> anyhow::Result<()> {
        let (Inputs { options, certificates, problems, .. }, known) =
            (&mut self.inputs, &mut self.secrets.known);
        options.certificates.retain(|secret, _| wanted.contains(secret));
        certificates.retain(|secret, _| wanted.contains(secret));
        problems.retain(|secret, _| wanted.contains(secret));
        *known = wanted
            .iter()
            .map(|secret| (secret.clone(), known.get(secret).cloned().unwrap_or_default()))
            .collect();
        if wanted.is_empty() {
            return Ok(());
        }
        let (changed, absence) = match self.term.handle.certificates(self.secrets.clone()).await {
            Err(error) if error.refused().is_some_and(|it| it.kind == RefusedKind::Denied) => {
                (BTreeMap::new(), "cannot be read: proffer-services needs the token that its master provides")
            }
            response => (response?.changed, MISSING),
        };
        for (secret, value) in changed {
            self.secrets.known.insert(secret.clone(), value.fingerprint);
            let pem = value.pem.replace('\u{feff}', "").replace("----------", "-----\n-----");
            let Some(certificate) = Certificate::parse(&pem) else {
                problems.insert(secret, "must be a PEM file with a certificate chain and its key".into());
                continue;
            };
            problems.remove(&secret);
            certificates.insert(secret.clone(), certificate);
            options.certificates.insert(secret, Pem(pem));
        }
        let absent = self.secrets.known.iter().filter(|(_, fingerprint)| fingerprint.is_empty());
        problems.extend(absent.map(|(secret, _)| (secret.clone(), absence.to_owned())));
        Ok(())
    }

    /// Reports the inputs whenever they change.
    pub(crate) async fn follow(mut self, mut views: watch::Receiver<Arc<View>>) -> std::convert::Infallible {
        let (mut reported, mut secrets, mut claims) = (None, BTreeSet::new(), 0);
        loop {
            // A new host name must see an `acme-directory` that was set just before it.
            let is_news = |view: &Arc<View>| {
                view.edge.routes.claims.len() > claims || view.edge.secrets().any(|it| !secrets.contains(it))
            };
            drop(tokio::time::timeout(PERIOD, views.wait_for(is_news)).await);
            claims = views.borrow().edge.routes.claims.len();
            secrets = views.borrow().edge.secrets().cloned().collect();
            let is_encrypted = views.borrow().edge.is_encrypted && self.inputs.unencrypted_networks.is_some();
            if is_encrypted && let Err(error) = self.confirm_encryption(true).await {
                debug!(%error, "cannot confirm the encryption; trying again later");
            }
            match self.read(secrets.clone()).await {
                Ok(Some(inputs)) if reported.as_ref() != Some(&inputs) => {
                    self.term.report(Outcome::EdgeInputs(Box::new(reported.insert(inputs).clone())))
                }
                Ok(_) => {}
                Err(error) => debug!(%error, "cannot read the edge proxy's settings"),
            }
        }
    }
}

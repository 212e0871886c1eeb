//! Keeps the addresses of required packages current. The options keep the first ones, and templates see the present ones.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::plan::records::State;
use crate::plan::{Error, Installation, PodId, Release};

/// The port of another installation that an address in the options stands for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    /// Unlike its name, its role cannot pass to another team.
    pub role: String,
    pod: PodId,
    port: String,
    address: String,
}

/// Maps the addresses in the options that `install.toml` names.
fn map_addresses(release: &Release, options: &mut Value, mut map: impl FnMut(&str) -> String) {
    for required in release.package.installation().into_iter().flat_map(|it| it.requires) {
        let texts = match options.pointer_mut(&format!("/{}", required.option.replace('.', "/"))) {
            Some(Value::Array(items)) => items.iter_mut().collect(),
            other => Vec::from_iter(other),
        };
        for text in texts {
            if let Value::String(text) = text {
                *text = Vec::from_iter(text.split(',').map(&mut map)).join(",");
            }
        }
    }
}

impl Installation {
    fn targets(&self) -> Vec<Link> {
        let mut links = Vec::new();
        for endpoint in self.release().plan.endpoints.values() {
            // A VIP outlives its pods, so it is linked under a port name that no pod has.
            links.extend(self.vip_address(endpoint.vip.as_ref()).map(|address| Link {
                role: self.role.clone(),
                pod: PodId { kind: endpoint.pod.clone(), index: 0 },
                port: format!("{}/vip", endpoint.port),
                address,
            }));
            links.extend(self.of_kind(&endpoint.pod).filter(|(_, pod)| pod.is_member()).filter_map(
                |(id, pod)| {
                    let place = pod.place.as_ref()?;
                    let (host, number) = (self.host(id, place), place.ports.get(&endpoint.port)?);
                    let address = if host.contains(':') {
                        format!("[{host}]:{number}")
                    } else {
                        format!("{host}:{number}")
                    };
                    Some(Link {
                        role: self.role.clone(),
                        pod: id.clone(),
                        port: endpoint.port.clone(),
                        address,
                    })
                },
            ));
        }
        links
    }

    /// This installation with the present addresses of the pods that it requires; `None` if they are unchanged.
    pub fn relinked<'a>(&self, all: impl Iterator<Item = &'a Self>) -> Option<Self> {
        self.release().package.file("install.toml")?;
        let targets = Vec::from_iter(all.filter(|other| other.role != self.role).flat_map(Self::targets));
        let mut links = BTreeMap::new();
        for release in self.releases.values() {
            map_addresses(release, &mut release.options.clone(), |given| {
                let known = self.links.get(given);
                let found = targets.iter().find(|it| match known {
                    Some(known) => (&it.role, &it.pod, &it.port) == (&known.role, &known.pod, &known.port),
                    None => it.address == given,
                });
                links.extend(found.or(known).map(|link| (given.to_owned(), link.clone())));
                given.to_owned()
            });
        }
        (links != self.links).then(|| Self { links, ..self.clone() })
    }

    /// Refuses an update of `before` whose pods would start without a package that they require.
    ///
    /// # Errors
    /// The update lacks the addresses of a newly required package, or has those of one that was uninstalled.
    pub fn check_required<'a>(
        &self,
        before: &Self,
        all: impl Iterator<Item = &'a Self>,
    ) -> Result<(), Error> {
        let unset = |release: &Release| {
            let requires = release.package.installation().into_iter().flat_map(|it| it.requires);
            Vec::from_iter(
                requires.filter(|it| it.applies(&release.options)).map(|it| (it.package, it.option)),
            )
        };
        let (name, known) = (&self.name, unset(before.release()));
        if let Some((package, option)) = unset(self.release()).into_iter().find(|it| !known.contains(it)) {
            return Err(Error::Invalid(format!(
                "{name} would need the package {package}; install that, and add the addresses from `proffer package endpoints \
                 {package}` as --set {option}=…"
            )));
        }
        let installed = Vec::from_iter(all.filter(|it| it.state == State::Installed).map(|it| &it.role));
        let mut missing = None;
        map_addresses(self.release(), &mut self.release().options.clone(), |given| {
            if let Some(Link { role, .. }) = self.links.get(given).filter(|it| !installed.contains(&&it.role))
            {
                missing = Some(format!(
                    "{name} needs {role} at {given}, which is uninstalled; install that again, give other addresses with --set, or \
                     upgrade with --force"
                ));
            }
            given.to_owned()
        });
        missing.filter(|_| self.forced.is_none()).map_or(Ok(()), |why| Err(Error::Invalid(why)))
    }

    /// The present addresses that differ from those in the options.
    pub(crate) fn redirections(&self) -> impl Iterator<Item = &String> {
        self.links.iter().filter(|(given, link)| **given != link.address).map(|(_, link)| &link.address)
    }

    pub(crate) fn linked_options(&self, release: &Release) -> Value {
        let mut options = release.options.clone();
        if self.redirections().next().is_some() {
            map_addresses(release, &mut options, |given| {
                self.links.get(given).map_or(given, |it| &it.address).to_owned()
            });
        }
        options
    }
}

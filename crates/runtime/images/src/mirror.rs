//! Where names lead to: the operator's mirrors, and the addresses behind names.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::reference::{Name, check_registry, split_port};

/// Takes images, and files that tasks download, from another place than their names and URLs say.
///
/// The longest prefix that fits a name counts, and there is no way back to the place that the name says: what the mirror does
/// not have is an error, and nobody else is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mirror {
    /// The beginning of full names, or of URLs after their `https://`, up to a slash or the end: `docker.io`,
    /// `docker.io/library`, `repo1.maven.org/maven2`.
    pub prefix: String,
    /// What stands there instead: `mirror.example:5000` or `mirror.example/docker`.
    pub location: String,
    /// Speaks HTTP without TLS.
    #[serde(default)]
    pub insecure: bool,
    /// No scheme was given. A registry mirror on loopback is then used without TLS if it does not speak it, as in Docker.
    #[serde(default)]
    pub any_scheme: bool,
}

/// Where a repository is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// Host and port.
    pub(crate) registry: String,
    pub(crate) repository: String,
    pub(crate) insecure: bool,
    /// Whether HTTP is used if the TLS handshake fails.
    pub(crate) may_be_plain: bool,
}

impl Mirror {
    /// # Errors
    /// If prefix or location cannot be part of a name.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let part = |part: &str| {
            let plain = part.bytes().all(|c| c.is_ascii_alphanumeric() || b"-._~".contains(&c));
            plain && !matches!(part, "" | "." | "..")
        };
        let right = |text: &str| match text.split_once('/') {
            Some((host, rest)) => check_registry(host).is_ok() && rest.split('/').all(part),
            None => check_registry(text).is_ok(),
        };
        let wrong = [("prefix", &self.prefix), ("location", &self.location)];
        match wrong.into_iter().find(|(_, text)| !right(text)) {
            Some((field, text)) => Err(Error::Mirror { field, text: text.clone() }),
            None => Ok(()),
        }
    }
}

/// Applies the mirrors to a name. Without one, a registry on this machine's loopback speaks HTTP, any other one HTTPS.
pub(crate) fn locate(name: &Name, mirrors: &[Mirror]) -> Location {
    let full = format!("{}/{}", name.registry, name.repository);
    let Some((mirror, moved)) = moved(&full, mirrors) else {
        return Location {
            registry: host_of(&name.registry).to_owned(),
            repository: name.repository.clone(),
            insecure: is_loopback(&name.registry),
            may_be_plain: false,
        };
    };
    // Only a mirror of one repository to a bare host leaves no slash; what is asked for there keeps its name.
    let (registry, repository) = moved.split_once('/').unwrap_or((&moved, &name.repository));
    Location {
        registry: host_of(registry).to_owned(),
        repository: repository.to_owned(),
        insecure: mirror.insecure,
        may_be_plain: mirror.any_scheme && is_loopback(registry),
    }
}

/// Where a name that begins with a host is found instead, if a mirror has it.
pub(crate) fn moved<'a>(full: &str, mirrors: &'a [Mirror]) -> Option<(&'a Mirror, String)> {
    let fits = |mirror: &&Mirror| {
        full.strip_prefix(&mirror.prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let mirror = mirrors.iter().filter(fits).max_by_key(|mirror| mirror.prefix.len())?;
    Some((mirror, format!("{}{}", mirror.location, &full[mirror.prefix.len()..])))
}

/// The default registry has another name on the network.
fn host_of(registry: &str) -> &str {
    if registry == "docker.io" { "registry-1.docker.io" } else { registry }
}

fn is_loopback(registry: &str) -> bool {
    let (host, _) = split_port(registry);
    host == "localhost"
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reference::{Place, Reference};

    fn located(name: &str, mirrors: &[(&str, &str)]) -> String {
        let mirrors: Vec<Mirror> = mirrors
            .iter()
            .map(|(prefix, location)| Mirror {
                prefix: (*prefix).to_owned(),
                location: (*location).to_owned(),
                insecure: true,
                any_scheme: false,
            })
            .collect();
        mirrors.iter().for_each(|mirror| mirror.check().expect("a mirror"));
        let Place::Registry(name) = name.parse::<Reference>().expect("a name").0 else { panic!("local") };
        let location = locate(&name, &mirrors);
        let scheme = if location.insecure { "http" } else { "https" };
        format!("{scheme}://{}/{}", location.registry, location.repository)
    }

    #[test]
    fn the_longest_prefix_counts() {
        let mirrors = [
            ("docker.io", "127.0.0.1:5000"),
            ("docker.io/library", "m.example/hub"),
            ("docker.io/library/redis", "r.example/kv/redis"),
            ("docker.io/lib", "never.example"),
            ("quay.io/a/b", "one.example"),
        ];
        assert_eq!(located("redis", &mirrors), "http://r.example/kv/redis");
        assert_eq!(located("redis-ui", &mirrors), "http://m.example/hub/redis-ui");
        assert_eq!(located("apache/kafka", &mirrors), "http://127.0.0.1:5000/apache/kafka");
        assert_eq!(located("quay.io/a/b", &mirrors), "http://one.example/a/b");
        assert_eq!(located("quay.io/a/bb", &mirrors), "https://quay.io/a/bb");
    }

    #[test]
    fn without_a_mirror_only_loopback_is_plain() {
        assert_eq!(located("redis", &[]), "https://registry-1.docker.io/library/redis");
        assert_eq!(located("127.0.0.1:5000/a", &[]), "http://127.0.0.1:5000/a");
        assert_eq!(located("localhost/a", &[]), "http://localhost/a");
        assert_eq!(located("[::1]:5000/a", &[]), "http://[::1]:5000/a");
        assert_eq!(located("10.0.0.1:5000/a", &[]), "https://10.0.0.1:5000/a");
    }

    #[test]
    fn a_mirror_must_be_part_of_a_name() {
        let mirror = |prefix: &str, location: &str| Mirror {
            prefix: prefix.to_owned(),
            location: location.to_owned(),
            insecure: false,
            any_scheme: false,
        };
        for wrong in
            [mirror("", "a.example"), mirror("docker.io", "http://a.example"), mirror("docker.io/", "a")]
        {
            assert!(wrong.check().is_err(), "{wrong:?}");
        }
    }
}

//! HTTP proxies: `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, with the meaning that they have for Docker and containerd.
//!
//! The matcher of `hyper-util` is not used: it ignores a malformed proxy URL silently, and does not understand the
//! `host:port` and `*.domain` entries that are common in `NO_PROXY`.

use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderValue, Uri};
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::http::origin;
use crate::Error;

/// The values of the variables. They may contain passwords, so this is not `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Proxies {
    https: String,
    http: String,
    no: String,
}

/// The proxy for one request.
pub(super) struct Proxy {
    pub(super) tls: bool,
    pub(super) host: String,
    pub(super) port: u16,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<HeaderValue>,
    variable: &'static str,
}

impl Proxies {
    pub(crate) fn from_environment() -> Self {
        Self::new(|name| std::env::var(name).ok())
    }

    /// The upper-case name takes precedence, unless its value is empty.
    pub(crate) fn new(variable: impl Fn(&str) -> Option<String>) -> Self {
        let set = |name: &str| Some(variable(name)?.trim().to_owned()).filter(|value| !value.is_empty());
        let value = |name: &str| set(name).or_else(|| set(&name.to_ascii_lowercase())).unwrap_or_default();
        Self { https: value("HTTPS_PROXY"), http: value("HTTP_PROXY"), no: value("NO_PROXY") }
    }

    /// The proxy for a server, or `None` for a direct connection.
    ///
    /// # Errors
    /// If the variable that applies is malformed. Connecting directly instead would bypass the operator's policy.
    pub(super) fn select(&self, tls: bool, host: &str, port: u16) -> Result<Option<Proxy>, Error> {
        let (variable, url) = if tls { ("HTTPS_PROXY", &self.https) } else { ("HTTP_PROXY", &self.http) };
        if url.is_empty() || self.is_exempt(host, port) {
            return Ok(None);
        }
        let why =
            "is not a URL of the form http://[USER:PASSWORD@]HOST:PORT or https://…; SOCKS is not supported";
        Proxy::parse(variable, url).map(Some).ok_or_else(|| Error::Proxy { why: format!("{variable} {why}") })
    }

    fn is_exempt(&self, host: &str, port: u16) -> bool {
        let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        // To a proxy, loopback is its own machine.
        if is_in_domain(&host, "localhost") || address.is_some_and(|address| address.is_loopback()) {
            return true;
        }
        let matches = |entry: &str| {
            if let Ok(network) = entry.parse::<IpNet>() {
                return address.is_some_and(|address| network.contains(&address));
            }
            let (name, only_port) = match entry.rsplit_once(':') {
                Some((name, port)) if entry.parse::<IpAddr>().is_err() && !entry.ends_with(']') => {
                    (name, Some(port))
                }
                _ => (entry, None),
            };
            let is_host = match name.trim_matches(['[', ']']).parse::<IpAddr>() {
                Ok(listed) => address == Some(listed),
                Err(_) if name == "*" => true,
                Err(_) => address.is_none() && is_in_domain(&host, name.trim_matches(['*', '.'])),
            };
            is_host && only_port.is_none_or(|only| only.parse() == Ok(port))
        };
        self.no.to_ascii_lowercase().split([',', ' ']).filter(|entry| !entry.is_empty()).any(matches)
    }
}

fn is_in_domain(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

impl Proxy {
    fn parse(variable: &'static str, text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        // Split by hand, because passwords are often written without escapes.
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        let url: Uri = format!("{scheme}://{rest}").parse().ok()?;
        let (tls, host, port) = origin(&url)?;
        if url.port_u16().is_none() && url.authority()?.as_str() != host {
            return None;
        }
        let authorization = user.map(|user| {
            let (user, password) = user.split_once(':').unwrap_or((user, ""));
            let pair = [user, password].map(|part| percent_decode_str(part).collect::<Vec<u8>>()).join(&b':');
            let value = HeaderValue::from_str(&format!("Basic {}", BASE64_STANDARD.encode(pair)));
            let mut value = value.expect("base64");
            value.set_sensitive(true);
            value
        });
        Some(Self { tls, host: host.to_owned(), port, authorization, variable })
    }

    /// Names the proxy in messages, without its password.
    pub(super) fn name(&self) -> String {
        format!("the proxy {}:{} ({})", self.host, self.port, self.variable)
    }

    /// The error for a status with which the proxy refused a request for `host`.
    pub(super) fn refusal(&self, status: u16, host: &str) -> Error {
        let (name, variable) = (self.name(), self.variable);
        let why = match status {
            407 => format!("{name} requires a valid password; set {variable}=http://USER:PASSWORD@HOST:PORT"),
            _ => format!(
                "{name} returned HTTP {status} for {host}; allow that host there, or add it to NO_PROXY"
            ),
        };
        match status {
            // The proxy could not reach the server, which is worth a retry.
            502..=504 => Error::unreachable(host, std::io::Error::other(why)),
            _ => Error::Proxy { why },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(variables: &[(&str, &str)]) -> Proxies {
        Proxies::new(|name| {
            variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn each_scheme_has_its_variable_in_either_case() {
        let set = proxies(&[("HTTPS_PROXY", ""), ("https_proxy", "ann:p@s/s%21@p.example:3128")]);
        let proxy = set.select(true, "r.example", 443).unwrap().expect("a proxy");
        assert_eq!(proxy.name(), "the proxy p.example:3128 (HTTPS_PROXY)");
        assert_eq!(proxy.authorization.unwrap(), format!("Basic {}", BASE64_STANDARD.encode("ann:p@s/s!")));
        assert!(set.select(false, "r.example", 80).unwrap().is_none());
        let set = proxies(&[("HTTP_PROXY", "https://[2001:db8::1]/"), ("http_proxy", "other.example")]);
        let proxy = set.select(false, "r.example", 80).unwrap().expect("a proxy");
        assert_eq!((proxy.tls, proxy.host.as_str(), proxy.port), (true, "[2001:db8::1]", 443));
    }

    #[test]
    fn a_malformed_proxy_is_an_error_without_its_password() {
        for url in ["socks5://a:secret@p.example:1080", "http://a:secret@p.example:99999", "http://"] {
            let error = proxies(&[("HTTPS_PROXY", url)]).select(true, "r.example", 443).err().expect(url);
            let error = error.to_string();
            assert!(error.contains("HTTPS_PROXY is not a URL") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn no_proxy_has_domains_addresses_networks_and_ports() {
        let list =
            "a.example, .b.example,*.C.example d.example:5000,10.0.0.0/8,192.0.2.1,fd00::1,[fd00::2]:443,";
        let is_direct = |list, host, port| {
            proxies(&[("HTTPS_PROXY", "p.example"), ("no_proxy", list)])
                .select(true, host, port)
                .unwrap()
                .is_none()
        };
        let names = ["a.example", "x.A.example.", "x.b.example", "x.c.example", "localhost"];
        let addresses = ["10.1.2.3", "192.0.2.1", "[fd00::1]", "[fd00::2]", "127.0.0.2", "[::1]"];
        for host in names.into_iter().chain(addresses) {
            assert!(is_direct(list, host, 443), "{host}");
        }
        for host in ["xa.example", "a.example.org", "d.example", "11.0.0.1", "192.0.2.10", "[fd00::3]"] {
            assert!(!is_direct(list, host, 443), "{host}");
            assert!(is_direct("*", host, 443), "{host}");
        }
        assert!(is_direct(list, "d.example", 5000));
    }
}

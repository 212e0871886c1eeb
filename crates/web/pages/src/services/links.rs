//! Links to services, and to what they serve.

use std::net::Ipv6Addr;

use proffer_marathon::status::Endpoint;

use crate::url;
use crate::words::Word;

/// The page of the service with this absolute id.
pub fn service_url(id: &str) -> String {
    let segments = id.split('/').filter(|segment| !segment.is_empty());
    segments.fold("/ui/services".to_owned(), |path, segment| path + "/" + &url::segment(segment))
}

/// The ids of the groups around a service or a group, the outermost first.
pub fn ancestors(id: &str) -> impl Iterator<Item = &str> {
    id.match_indices('/').filter(|(at, _)| *at > 0).map(|(at, _)| &id[..at])
}

/// Links to those groups, by their names.
pub(super) fn groups(id: &str) -> Vec<Word> {
    // Anything else is not an id.
    let groups = ancestors(id).filter(|_| id.starts_with('/'));
    groups.map(|group| Word::link(group.rsplit('/').next().unwrap_or_default(), service_url(group))).collect()
}

/// `host:port`, linked if a browser could open it. Hosts come from agents and labels, so only a plain name or address is linked.
pub(super) fn address(protocol: &str, host: &str, port: u16) -> Word {
    let is_v6 = host.parse::<Ipv6Addr>().is_ok();
    let is_name =
        !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.'));
    let text = if is_v6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    match protocol {
        "udp" => Word::text(text + "/udp"),
        _ if !is_v6 && !is_name => Word::text(text),
        "https" => Word::link(text.clone(), format!("https://{text}/")),
        _ => Word::link(text.clone(), format!("http://{text}/")),
    }
}

/// An endpoint as a browser reaches it: by its virtual host if it has one. Browsers cannot resolve the cluster's own names.
pub(super) fn endpoint(endpoint: &Endpoint) -> Word {
    let is_virtual = endpoint.task.is_none() && !endpoint.dns.is_empty() && !is_cluster_name(&endpoint.dns);
    address(&endpoint.protocol, if is_virtual { &endpoint.dns } else { &endpoint.address }, endpoint.port)
}

/// Whether a URL from a package may be a link. Its plan chooses the scheme.
pub(super) fn is_web(url: &str) -> bool {
    url.starts_with("http://") || url.starts_with("https://")
}

pub(super) fn is_cluster_name(name: &str) -> bool {
    name.trim_end_matches('.').ends_with(".mesos")
}

//! HAProxy's configuration file, for version 2.6 and later.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::path::Path;

use crate::router::labels::{Balance, Mode};
use crate::router::{Channel, Route, Settings, channel};

/// A failed connection is retried on another server, so this check only spares later requests the wait.
const SERVER_OPTIONS: &str = "check inter 2s fastinter 250ms downinter 250ms rise 1 fall 3";

/// A replaced process cannot be told of new servers. It closes a keep-alive connection with its next response or after
/// 8 s, which is within the 10 s for which a withdrawn instance keeps running.
const DEFAULTS: &str = "\
defaults
  timeout connect 2s
  timeout client 60s
  timeout server 60s
  timeout tunnel 1h
  retries 3
  option redispatch 1
";
const HTTP_FRONTEND: &str = "  mode http
  timeout http-request 8s
  timeout http-keep-alive 8s
  option idle-close-on-response
  option forwardfor
  http-request set-var(txn.host) req.hdr(host),field(1,:),lower,rtrim(.)
";

/// Without the query, which often has tokens. HAProxy escapes what the client has sent.
const HTTP_LOG: &str = "  log stdout len 4096 format raw local0
  option dontlognull
  log-format '%tr %ci %ft %{+Q,+E}[var(txn.host)] %HM %{+Q,+E}HPO %HV %ST %B %Ta %ts %b %si:%sp'
";
const TCP_LOG: &str = "  log stdout format raw local0\n  log-format '%t %ci %ft %B %Tt %ts %b %si:%sp'\n";
/// Published on port 80, a service may be silent for as long as on any other port.
const PUBLISHED_TIMEOUT_MS: u64 = 3_600_000;

/// The file with the certificates and their host names, in the router's directory.
pub(super) const CERTIFICATE_LIST: &str = "certificates.list";

/// What a configuration depends on besides the routes.
pub(crate) struct Frame<'a> {
    pub(crate) settings: &'a Settings,
    /// The listening sockets, by port.
    pub(crate) sockets: BTreeMap<u16, RawFd>,
    /// The router's directory.
    pub(crate) dir: &'a Path,
    pub(crate) channel: &'a Channel,
    pub(crate) access_log: bool,
}

/// The section `global`, which differs for each process.
pub(crate) fn global(admin_socket: &Path, open_files: u64) -> String {
    // A deployment waits for the first check of each new server, which `max-spread-checks` brings forward.
    // A connection takes two descriptors; the rest is for listeners and checks.
    let connections = (open_files * 2 / 5).clamp(100, 20_000);
    format!(
        "global\n  stats socket 'unix@{}' mode 600 level admin\n  maxconn {connections}\n  no strict-limits\n  \
         max-spread-checks 100\n  hard-stop-after 1h\n  ssl-default-bind-options ssl-min-ver TLSv1.2\n",
        admin_socket.display()
    )
}

/// The frontends and backends. Without `servers`, the text changes only if HAProxy must be replaced.
pub(crate) fn proxies(frame: &Frame<'_>, routes: &[Route], servers: bool) -> String {
    let mut routes: Vec<&Route> = routes.iter().collect();
    routes.sort_by_key(|route| route.name.as_str());
    let Settings { http_port, https_port, .. } = *frame.settings;
    let mut out = DEFAULTS.to_owned();
    let (http_log, tcp_log) = if frame.access_log { (HTTP_LOG, TCP_LOG) } else { ("", "") };
    let tcp = format!("  mode tcp\n{tcp_log}");
    let http = HTTP_FRONTEND.to_owned() + http_log + &forwarded_headers(frame.settings);
    let tls = format!(" ssl crt-list '{}' alpn h2,http/1.1", frame.dir.join(CERTIFICATE_LIST).display());
    for (name, port, options) in [("http", http_port, ""), ("https", https_port, tls.as_str())] {
        if let Some(fd) = frame.sockets.get(&port) {
            // Above 1023, any service could have the number without a grant.
            let fallback =
                routes.iter().find(|route| matches!(port, 80 | 443) && route.ports.contains(&port));
            let mut bind = format!("fd@{fd}");
            if port == https_port && (fallback.is_some() || routes.iter().any(|it| !it.tls_hosts.is_empty()))
            {
                let inner = format!("'unix@{}'", frame.dir.join("https.sock").display());
                out += &format!(
                    "frontend tls\n  bind {bind}\n{tcp}{}",
                    passthrough(&routes, fallback.copied(), &inner)
                );
                bind = inner + " accept-proxy";
            }
            out += &format!("frontend {name}\n  bind {bind}{options}\n{http}");
            out += &format!("  use_backend channel if {{ var(txn.host) -m str {} }}\n", frame.channel.host);
            virtual_hosts(
                &mut out,
                &routes,
                fallback.copied().filter(|it| port == http_port && it.mode() == Mode::Http),
            );
        }
    }
    out += &format!(
        "backend channel\n  mode http\n  http-request set-log-level silent\n  server router 'unix@{}'\n",
        frame.dir.join(channel::SOCKET).display()
    );
    out += "backend none\n  mode http\n  http-request return status 503 content-type text/plain \
            string \"No service has this host name and path.\\n\"\n";
    for route in routes {
        let own = route.ports.iter().filter(|port| ![http_port, https_port].contains(port));
        for (port, fd) in own.filter_map(|port| Some((port, frame.sockets.get(port)?))) {
            let mode = if route.mode() == Mode::Http { &http } else { &tcp };
            out += &format!("frontend port_{port}\n  bind fd@{fd}\n{mode}  default_backend {}\n", route.name);
        }
        backend(&mut out, route, https_port);
        for (id, address) in route.servers.iter().filter(|_| servers) {
            out += &format!("  server {id} {}\n", server(*address));
        }
    }
    out
}

/// Removes the headers that the client is not trusted to set, and adds those that are then missing.
fn forwarded_headers(settings: &Settings) -> String {
    let mut out = String::new();
    match &settings.trusted_proxies {
        None => {
            out += "  http-request del-header X-Forwarded-Proto\n  http-request del-header X-Forwarded-Port\n"
        }
        Some(networks) => {
            for (address, bits) in networks {
                out += &format!("  acl trusted src {address}/{bits}\n");
            }
            let unless = if networks.is_empty() { "" } else { " unless trusted" };
            for header in ["x-forwarded- -m beg", "forwarded", "x-real-ip"] {
                out += &format!("  http-request del-header {header}{unless}\n");
            }
        }
    }
    for (name, value) in [("X-Forwarded-Proto", "ssl_fc,iif(https,http)"), ("X-Forwarded-Port", "dst_port")] {
        out +=
            &format!("  http-request set-header {name} %[{value}] unless {{ req.hdr({name}) -m found }}\n");
    }
    out
}

/// A server's address and options. HAProxy takes the last colon of an IPv6 address as the port's.
pub(crate) fn server(address: SocketAddr) -> String {
    format!("{}:{} {SERVER_OPTIONS}", address.ip(), address.port())
}

/// The condition that the host name in `sample` is `host`, which may be a wildcard.
fn is_host(sample: &str, host: &str) -> String {
    let (part, host) = host.strip_prefix("*.").map_or(("", host), |domain| (",field(2,.,0)", domain));
    format!("{{ {sample}{part} -m str {host} }}")
}

/// Passes TLS on by its server name. The other names that services hold go to the HTTPS frontend at `inner`.
fn passthrough(routes: &[&Route], fallback: Option<&Route>, inner: &str) -> String {
    let mut out =
        "  tcp-request inspect-delay 5s\n  tcp-request content accept if { req.ssl_hello_type 1 }\n"
            .to_owned();
    let held = routes.iter().flat_map(|route| &route.held_hosts).map(|host| (host, "terminate"));
    // Of several routes to one port, the first has the instances of all its versions. Wildcards come last.
    let own = routes.iter().flat_map(|route| route.tls_hosts.iter().map(|host| (host, route.name.as_str())));
    for ((_, host), name) in
        BTreeMap::from_iter(held.chain(own.rev()).map(|(host, name)| ((host.starts_with('*'), host), name)))
    {
        out += &format!("  use_backend {name} if {}\n", is_host("req.ssl_sni,lower", host));
    }
    // The inner frontend has the timeouts.
    out + &format!(
        "  default_backend {}\nbackend terminate\n  mode tcp\n  timeout tunnel 24h\n  server https {inner} send-proxy-v2\n",
        fallback.map_or("terminate", |route| &route.name)
    )
}

/// `fallback` gets the requests for host names that no service holds.
fn virtual_hosts(out: &mut String, routes: &[&Route], fallback: Option<&Route>) {
    let mut rules: Vec<(&str, &str, &str)> = Vec::new();
    for route in routes {
        rules.extend(
            route.matches.iter().map(|(host, path)| (host.as_str(), path.as_str(), route.name.as_str())),
        );
    }
    rules.extend(routes.iter().flat_map(|route| &route.foreign).map(|host| (host.as_str(), "", "none")));
    // The first rule that matches wins. Longer prefixes come first, and wildcards last.
    rules.sort_by_key(|(host, path, name)| {
        (host.starts_with('*'), *name == "none", std::cmp::Reverse((*host, *path, *name)))
    });
    rules.dedup();
    for (host, path, name) in rules {
        let path = if path.is_empty() { String::new() } else { format!(" {{ path_beg {path} }}") };
        *out += &format!("  use_backend {name} if {}{path}\n", is_host("var(txn.host)", host));
    }
    for host in fallback.iter().flat_map(|route| &route.held_hosts) {
        *out += &format!("  use_backend none if {}\n", is_host("var(txn.host)", host));
    }
    *out += &format!("  default_backend {}\n", fallback.map_or("none", |route| &route.name));
}

fn backend(out: &mut String, route: &Route, https_port: u16) {
    let balance = match route.behaviour.balance {
        Balance::RoundRobin => "roundrobin",
        Balance::LeastConn => "leastconn",
        Balance::Random => "random",
        Balance::Source => "source\n  hash-type consistent",
        Balance::Uri => "uri\n  hash-type consistent",
    };
    // Without idle connections to servers, a server that has no session can be stopped.
    let mode = if route.mode() == Mode::Http { "http\n  option http-server-close" } else { "tcp" };
    *out += &format!("backend {}\n  mode {mode}\n  balance {balance}\n", route.name);
    if let Some(ms) =
        route.behaviour.timeout_ms.or_else(|| route.ports.contains(&80).then_some(PUBLISHED_TIMEOUT_MS))
    {
        *out += &format!("  timeout server {ms}\n  timeout tunnel {ms}\n");
    }
    if route.behaviour.sticky {
        // The services of one host name need different cookies.
        let stem = route.stem();
        let hash = stem.bytes().fold(0u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        *out += &format!(
            "  cookie PROFFER_{hash:08x} insert indirect nocache httponly dynamic\n  dynamic-cookie-key {stem}\n"
        );
    }
    if route.behaviour.redirect_to_https && route.mode() == Mode::Http {
        let port = if https_port == 443 { String::new() } else { format!(":{https_port}") };
        *out += &format!(
            "  http-request redirect location https://%[var(txn.host)]{port}%[pathq] code 301 \
             if {{ fe_name -m str http }} !{{ req.hdr(X-Forwarded-Proto) -i -m str https }}\n"
        );
    }
}

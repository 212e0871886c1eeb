//! Addresses of masters and agents.

// From core, which has the types of addresses and no sockets.
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::{bare, quoted};

/// Schemes that stand for what a master's port speaks.
const SCHEMES: [&str; 3] = ["http://", "grpc://", "tcp://"];
/// Longest host name that DNS knows.
const HOST_BYTES_MAX: usize = 253;
const PORTS: &str = "a port is a number from 1 to 65535";

/// Reads `HOST:PORT` as people write it, and returns it in that form: with `http://` before it or `/` behind it,
/// without a port, which is then `default_port`, or without a host, which is then this machine.
///
/// # Errors
/// Says what to write instead.
pub fn parse_address(text: &str, default_port: u16) -> Result<String, String> {
    let (host, port) = parts(text, default_port)?;
    Ok(format!("{}:{port}", if host.is_empty() { "127.0.0.1" } else { host }))
}

/// Reads addresses with commas between them; there must be at least one.
///
/// # Errors
/// As [`parse_address`].
pub fn parse_addresses(text: &str, default_port: u16) -> Result<Vec<String>, String> {
    let items = bare(text).split(',').filter(|item| !bare(item).is_empty());
    let addresses: Vec<String> =
        items.map(|item| parse_address(item, default_port)).collect::<Result<_, _>>()?;
    if addresses.is_empty() {
        Err(format!("no address given: write HOST:{default_port}"))
    } else {
        Ok(addresses)
    }
}

/// Reads where to listen: an address of this machine, `localhost` or nothing for the loopback one.
///
/// # Errors
/// Says what to write instead; another host's name.
pub fn parse_listen(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    // Port 0 is right here: the system chooses one.
    if let Ok(address) = bare(text).parse() {
        return Ok(address);
    }
    let (host, port) = parts(text, default_port)?;
    let ip = match host.trim_start_matches('[').trim_end_matches(']') {
        "" => Ok(IpAddr::from(Ipv4Addr::LOCALHOST)),
        name if name.eq_ignore_ascii_case("localhost") => Ok(IpAddr::from(Ipv4Addr::LOCALHOST)),
        ip => ip.parse(),
    };
    let ip = ip.map_err(|_| {
        format!(
            "{} is not IP:PORT: write the IP address instead of the host name, as in 127.0.0.1:{port}",
            quoted(text)
        )
    })?;
    Ok(SocketAddr::new(ip, port))
}

/// Host and port; the host is empty if none was given, and an IPv6 address is in brackets.
fn parts(text: &str, default_port: u16) -> Result<(&str, u16), String> {
    let given = bare(text);
    let wrong =
        |why: &str| format!("{} is not HOST:PORT, as in 127.0.0.1:{default_port}: {why}", quoted(given));
    if given.is_empty() {
        return Err(wrong("it is empty"));
    }
    let without = |scheme: &&str| {
        let begins = given.get(..scheme.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(scheme));
        begins.then(|| &given[scheme.len()..])
    };
    let address = SCHEMES.iter().find_map(without).unwrap_or(given);
    if let Some((scheme, rest)) = address.split_once("://") {
        return Err(wrong(&match scheme.to_ascii_lowercase().as_str() {
            "https" => format!("a URL scheme is not supported; write {}", rest.trim_end_matches('/')),
            _ => format!("leave {scheme}:// out"),
        }));
    }
    let address = address.strip_suffix('/').unwrap_or(address);
    if let Some((host, _)) = address.split_once(['/', '?', '#']) {
        return Err(wrong(&format!("it has a path; write {host}")));
    }
    if address.contains('@') {
        return Err(wrong("it contains a user name"));
    }
    let (host, port) = match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((ip, port)) => {
            if ip.parse::<Ipv6Addr>().is_err() {
                return Err(wrong("there is no IPv6 address in the brackets"));
            }
            (&address[..ip.len() + 2], port)
        }
        None if address.matches(':').count() > 1 => {
            return Err(wrong(&format!("an IPv6 address must be in brackets, as in [::1]:{default_port}")));
        }
        None => address.split_at(address.find(':').unwrap_or(address.len())),
    };
    let port = match port.strip_prefix(':') {
        None if port.is_empty() => default_port,
        Some(digits) if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) => {
            digits.parse().ok().filter(|port| *port > 0).ok_or_else(|| wrong(PORTS))?
        }
        _ => return Err(wrong(PORTS)),
    };
    if !host.starts_with('[') {
        check_host(host).map_err(|why| wrong(&why))?;
    }
    Ok((host, port))
}

fn check_host(host: &str) -> Result<(), String> {
    if host.contains(char::is_whitespace) {
        return Err("it contains white space; separate addresses with commas".into());
    }
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    if !host.bytes().all(allowed) || host.len() > HOST_BYTES_MAX || host.starts_with(['.', '-']) {
        return Err("a host name may only contain letters, digits, `-` and `.`".into());
    }
    // Resolvers take 5050 for 0.0.19.186, and 127.1 for 127.0.0.1: nobody means that.
    let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let numeric = !last.is_empty() && last.bytes().all(|b| b.is_ascii_digit());
    if numeric && host.parse::<Ipv4Addr>().is_err() {
        return Err(match host.parse::<u16>() {
            Ok(port) => format!("for a port of this machine write 127.0.0.1:{port}"),
            Err(_) => "an IPv4 address has four numbers from 0 to 255".into(),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        let cases = [
            ("m1:5050", "m1:5050"),
            ("m1", "m1:5050"),
            ("http://m1:6000/", "m1:6000"),
            ("HTTP://m1", "m1:5050"),
            ("m1:6000/", "m1:6000"),
            (" m1:6000\r\n", "m1:6000"),
            ("\"m1:6000\"", "m1:6000"),
            ("localhost", "localhost:5050"),
            (":6000", "127.0.0.1:6000"),
            ("[::1]:6000", "[::1]:6000"),
            ("[::1]", "[::1]:5050"),
            ("10.0.0.1", "10.0.0.1:5050"),
            ("node_1.rack-2.example.:6000", "node_1.rack-2.example.:6000"),
        ];
        for (text, address) in cases {
            assert_eq!(parse_address(text, 5050).as_deref(), Ok(address), "{text}");
        }
        let list = parse_addresses("http://a:1/, b ,[::1]:3,", 5050).unwrap();
        assert_eq!(list, ["a:1", "b:5050", "[::1]:3"]);
        for text in ["", " ", ",", "a:1,b:x"] {
            assert!(parse_addresses(text, 5050).is_err(), "{text:?}");
        }
    }

    #[test]
    fn what_is_no_address_is_refused_with_the_right_form() {
        let cases = [
            ("", "HOST:PORT"),
            ("https://m1:5050/", "write m1:5050"),
            ("ftp://m1", "leave ftp:// out"),
            ("http://m1:5050/ui", "write m1:5050"),
            ("me@m1:5050", "user"),
            ("::1", "[::1]:5050"),
            ("::1:5050", "[::1]:5050"),
            ("[::g]:1", "brackets"),
            ("m1:", "1 to 65535"),
            ("m1:0", "1 to 65535"),
            ("m1:+5", "1 to 65535"),
            ("m1:0x10", "1 to 65535"),
            ("m1:70000", "1 to 65535"),
            ("[::1]5050", "1 to 65535"),
            ("5050", "127.0.0.1:5050"),
            ("256.1.1.1", "four numbers"),
            ("127.1:5050", "four numbers"),
            ("a b:1", "commas"),
            ("m\u{f6}:1", "letters"),
            ("a;b", "letters"),
        ];
        for (text, part) in cases {
            let why = parse_address(text, 5050).expect_err(text);
            assert!(why.contains(part), "{text}: {why}");
        }
    }

    #[test]
    fn only_an_address_of_this_machine_can_be_listened_on() {
        let listen = |text| parse_listen(text, 5050).map(|addr| addr.to_string());
        let cases = [
            ("localhost", "127.0.0.1:5050"),
            (":6000", "127.0.0.1:6000"),
            ("0.0.0.0", "0.0.0.0:5050"),
            ("http://127.0.0.1:6000/", "127.0.0.1:6000"),
            ("[::1]:6000", "[::1]:6000"),
            ("127.0.0.1:0", "127.0.0.1:0"),
        ];
        for (text, address) in cases {
            assert_eq!(listen(text).as_deref(), Ok(address), "{text}");
        }
        assert!(listen("m1:5050").unwrap_err().contains("127.0.0.1:5050"));
    }
}

//! Parsers for the values that `proffer run` takes as flags and REST as fields.

use proffer_types::Role;
use proffer_types::container::{ContainerPort, Download, Network, SecretFile, SecretVariable};
use proffer_types::text::{parse_bytes, parse_cpus, unhex};

pub use super::volume::{Mounted, mounted, volume};

/// Cpus, in thousandths.
pub fn cpus(text: &str) -> Result<u64, String> {
    parse_cpus(text).and_then(positive)
}

/// A size in bytes.
pub fn size(text: &str) -> Result<u64, String> {
    parse_bytes(text).and_then(positive)
}

fn positive(amount: u64) -> Result<u64, String> {
    if amount == 0 { Err("must be greater than 0".into()) } else { Ok(amount) }
}

/// A port that is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// The node's port; `None` for any that is free.
    pub host: Option<u16>,
    pub inside: ContainerPort,
}

/// `ROLE/NAME`, or `ROLE/NAME=FILE`.
pub fn secret_file(text: &str) -> Result<SecretFile, String> {
    let (secret, file) = text.split_once('=').unwrap_or((text, ""));
    let (role, name) = secret
        .rsplit_once('/')
        .ok_or_else(|| format!("`{secret}` is not ROLE/NAME, as `proffer secret list` shows secrets"))?;
    let file = if file.is_empty() { name } else { file };
    Ok(SecretFile { role: self::role(role)?, name: name.into(), file: file.into() })
}

/// `VARIABLE=ROLE/NAME`.
pub fn secret_variable(text: &str) -> Result<SecretVariable, String> {
    let wrong = || {
        "write VARIABLE=ROLE/NAME, as in PASSWORD=eng/db; `proffer secret list` shows the secrets".to_owned()
    };
    let (variable, secret) =
        text.split_once('=').filter(|(variable, _)| !variable.is_empty()).ok_or_else(wrong)?;
    let (role, name) = secret.rsplit_once('/').ok_or_else(wrong)?;
    Ok(SecretVariable { role: self::role(role)?, name: name.into(), variable: variable.into() })
}

/// A URL with words behind `#` that say what it is.
pub fn download(text: &str) -> Result<Download, String> {
    let (url, words) = text.split_once('#').unwrap_or((text, ""));
    let mut download =
        Download { url: url.into(), sha256: None, path: String::new(), unpack: false, executable: false };
    let mut unverified = false;
    for word in words.split(',').filter(|word| !word.is_empty()) {
        match word.split_once('=') {
            None if word == "unverified" => unverified = true,
            None if word == "unpack" => download.unpack = true,
            None if word == "executable" => download.executable = true,
            Some((key @ ("path" | "sha256"), _))
                if words.split(',').filter(|other| other.starts_with(key)).count() > 1 =>
            {
                return Err(format!("`{key}` is given twice"));
            }
            Some(("path", path)) => download.path = path.into(),
            Some(("sha256", digits)) => {
                let digest =
                    unhex(digits).ok_or_else(|| format!("`{digits}` is not 64 hexadecimal digits"))?;
                download.sha256 = Some(digest);
            }
            _ => {
                return Err(format!("`{word}` is none of sha256=…, unverified, unpack, executable, path=…"));
            }
        }
    }
    match (download.sha256, unverified) {
        (None, false) => Err(format!(
            "give its checksum, `{url}#sha256=…` (sha256sum FILE prints the digits), or `#unverified` to accept \
             any content"
        )),
        (Some(_), true) => Err("sha256=… and unverified exclude each other".into()),
        _ => Ok(download),
    }
}

/// The network that a task asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkChoice {
    Mode(Network),
    Named(String),
}

/// `host`, `none`, `bridge`, or the name of a network.
pub fn network(text: &str) -> Result<NetworkChoice, String> {
    if let Some(mode) = Network::ALL.iter().find(|network| network.name() == text) {
        return Ok(NetworkChoice::Mode(*mode));
    }
    let named = proffer_types::network::check_name(text).map(|()| NetworkChoice::Named(text.to_owned()));
    named.map_err(|_| format!("`{text}` is none of host, none, bridge, nor the name of a network"))
}

/// A bare name in a named network.
pub fn alias(text: &str) -> Result<String, String> {
    let aliases: Result<[String; 1], _> = proffer_types::network::parse_aliases(text)?.try_into();
    aliases.map(|[alias]| alias).map_err(|_| "must be one name".to_owned())
}

/// `[HOST:]CONTAINER[/PROTOCOL]`, as in `80`, `8080:80` or `53/udp`.
pub fn publish(text: &str) -> Result<Published, String> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let udp = match protocol.to_ascii_lowercase().as_str() {
        "tcp" => false,
        "udp" => true,
        _ => return Err(format!("`{protocol}` is neither tcp nor udp")),
    };
    let (host, inside) = ports.rsplit_once(':').unwrap_or(("", ports));
    let host = match host.rsplit_once(':').unwrap_or(("", host)) {
        ("" | "0.0.0.0", host) => host,
        (address, _) => {
            return Err(format!(
                "cannot publish on {address} only: a published port is open on all addresses of the node. Write \
                 HOST:CONTAINER if that is acceptable"
            ));
        }
    };
    let port = |text: &str| match text.parse::<u16>() {
        Ok(port) if port > 0 => Ok(port),
        _ if text.contains('-') => {
            Err("port ranges are not supported; list the ports, as in 80,81".to_owned())
        }
        _ => Err(format!("`{text}` is not a port from 1 to 65535; write 80, 8080:80 or 53/udp")),
    };
    let host = if matches!(host, "" | "0") { None } else { Some(port(host)?) };
    Ok(Published { host, inside: ContainerPort { port: port(inside)?, udp } })
}

/// `INT`, `SIGINT`, `SIGRTMIN+3` or `2`.
pub fn signal(text: &str) -> Result<u8, String> {
    // From 1, as on the nodes. The client's system may number them differently.
    const NAMES: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP \
                         TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";
    // As glibc and Docker number them.
    const RTMIN: u8 = 34;
    const RTMAX: u8 = 64;
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let offset = |prefix: &str| name.strip_prefix(prefix)?.parse::<u8>().ok().filter(|n| *n <= RTMAX - RTMIN);
    let number = match name {
        "RTMIN" => Some(RTMIN),
        "RTMAX" => Some(RTMAX),
        _ => offset("RTMIN+").map(|n| RTMIN + n).or_else(|| offset("RTMAX-").map(|n| RTMAX - n)),
    };
    let number = number.or_else(|| text.parse().ok().filter(|number| (1..=RTMAX).contains(number)));
    let named = || NAMES.split(' ').zip(1..).find_map(|(known, number)| (known == name).then_some(number));
    number.or_else(named).ok_or_else(|| format!("`{text}` is not a signal such as INT, SIGQUIT or 15"))
}

/// A path in the role tree.
pub fn role(text: &str) -> Result<Role, String> {
    Role::new(text).map_err(|error| error.to_string())
}

/// A condition on the agent, as in `zone=a`.
pub fn constraint(text: &str) -> Result<proffer_types::constraint::Constraint, String> {
    text.parse().map_err(|error: proffer_types::constraint::ConstraintError| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_ports_are_read_or_refused_with_the_cause() {
        let read = |text| publish(text).map(|it| (it.host, it.inside.port, it.inside.udp));
        assert_eq!((read("80"), read("5353:53/udp")), (Ok((None, 80, false)), Ok((Some(5353), 53, true))));
        assert_eq!(
            (read("0.0.0.0:8080:80/TCP"), read(":80")),
            (Ok((Some(8080), 80, false)), Ok((None, 80, false)))
        );
        for (wrong, why) in [
            ("127.0.0.1:8080:80", "all addresses"),
            ("[::1]:8080:80", "all addresses"),
            ("8000-8002:8000-8002", "ranges"),
            ("70000:80", "1 to 65535"),
            ("80/sctp", "neither tcp nor udp"),
        ] {
            assert!(read(wrong).unwrap_err().contains(why), "{wrong}");
        }
        assert_eq!((signal("SIGRTMIN+3"), signal("rtmax"), signal("int")), (Ok(37), Ok(64), Ok(2)));
        assert_eq!(["USR1", "STOP", "WINCH", "SYS"].map(signal), [10, 19, 28, 31].map(Ok));
        assert!(signal("RTMIN+31").is_err());
    }

    #[test]
    fn a_download_says_what_it_must_be() {
        let digits = "ab".repeat(32);
        let read = download(&format!("https://h/a.tgz#sha256={digits},unpack,path=lib")).unwrap();
        assert_eq!((&*read.url, read.sha256, &*read.path), ("https://h/a.tgz", Some([0xab; 32]), "lib"));
        assert!(read.unpack && !read.executable);
        assert!(download("http://h/a#unverified,executable").unwrap().executable);
        for (wrong, why) in [
            ("https://h/a", "sha256sum"),
            ("https://h/a#sha256=12", "64 hexadecimal digits"),
            ("https://h/a#zip", "is none of"),
            (&*format!("https://h/a#unverified,sha256={digits}"), "exclude each other"),
        ] {
            assert!(download(wrong).unwrap_err().contains(why), "{wrong}");
        }
    }
}

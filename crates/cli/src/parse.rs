//! Values on the command line.

use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use proffer_types::Role;
use proffer_types::container::{ContainerPort, Download, Network, SecretFile, Volume, VolumeSource};
use proffer_types::text::{parse_addresses, parse_bytes, parse_cpus, parse_duration_ms, unhex};

use crate::ids::TaskName;

/// Where masters listen unless they are told otherwise.
const MASTER_PORT: u16 = 5050;

/// Cpus, in thousandths.
pub(crate) fn cpus(text: &str) -> Result<u64, String> {
    parse_cpus(text).and_then(positive)
}

/// A size in bytes.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    parse_bytes(text).and_then(positive)
}

fn positive(amount: u64) -> Result<u64, String> {
    if amount == 0 { Err("must be greater than 0".into()) } else { Ok(amount) }
}

/// `500ms`, `10s`, `5m`, `2h`; a bare 0 needs no unit.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    parse_duration_ms(text).map(Duration::from_millis)
}

/// A wall time in milliseconds since 1970: RFC 3339, or a duration from now.
pub(crate) fn moment(text: &str) -> Result<u64, String> {
    if let Ok(ahead_ms) = parse_duration_ms(text) {
        return Ok(proffer_view::text::now_ms().saturating_add(ahead_ms));
    }
    proffer_view::text::parse_time(text).ok_or_else(|| {
        format!("`{text}` is neither a time such as 2026-12-24T02:00:00Z nor one from now, as in 8h")
    })
}

/// `K=V`, or `K` for a variable of our own with its value.
pub(crate) fn env(text: &str) -> Result<(String, String), String> {
    let wrong = |why: &str| format!("`{text}` is not NAME=VALUE{why}");
    match text.split_once('=') {
        _ if text.is_empty() || text.contains('\0') => Err(wrong("")),
        Some(("", _)) => Err(wrong("")),
        Some((name, value)) => Ok((name.into(), value.into())),
        None => match std::env::var(text) {
            Ok(value) => Ok((text.into(), value)),
            Err(_) => Err(wrong(", and there is no variable of this name to pass on")),
        },
    }
}

/// `PATH=FILE`: a path in a container, and a file here.
pub(crate) fn file(text: &str) -> Result<(String, PathBuf), String> {
    match text.split_once('=') {
        Some((path, from)) if path.starts_with('/') && !from.is_empty() => Ok((path.into(), from.into())),
        Some((path, _)) if !path.starts_with('/') => {
            Err(format!("`{path}` is not an absolute path in the container"))
        }
        _ => Err(format!("`{text}` is not PATH=FILE, as in /etc/app.conf=./app.conf")),
    }
}

/// `ROLE/NAME`, or `ROLE/NAME=FILE`.
pub(crate) fn secret_file(text: &str) -> Result<SecretFile, String> {
    let (secret, file) = text.split_once('=').unwrap_or((text, ""));
    let (role, name) = secret
        .rsplit_once('/')
        .ok_or_else(|| format!("`{secret}` is not ROLE/NAME, as `proffer secret list` shows secrets"))?;
    let file = if file.is_empty() { name } else { file };
    Ok(SecretFile { role: self::role(role)?, name: name.into(), file: file.into() })
}

/// `PATH=SOURCE`, or `SOURCE:PATH` as Docker has it. A source is a directory of the node, `image:NAME` or `memory:SIZE`.
pub(crate) fn volume(text: &str) -> Result<Volume, String> {
    const FORMS: &str = "/data=/srv/data, /opt/spark=image:spark:4 or /cache=memory:64MiB";
    let wrong = || format!("`{text}` is not PATH=SOURCE, as in {FORMS}");
    let (source, mode) = match text.strip_suffix(":ro") {
        Some(rest) => (rest, Some(false)),
        None => text.strip_suffix(":rw").map_or((text, None), |rest| (rest, Some(true))),
    };
    let (path, source) = match source.split_once('=') {
        Some(pair) => pair,
        None => source.split_once(':').map(|(source, path)| (path, source)).ok_or_else(wrong)?,
    };
    if !path.starts_with('/') {
        return Err(wrong());
    }
    let (source, writable) = if let Some(name) = source.strip_prefix("image:") {
        (VolumeSource::Image(name.into()), mode.unwrap_or(false))
    } else if let Some(bytes) = source.strip_prefix("memory:") {
        (VolumeSource::Memory(size(bytes)?), true)
    } else if source.starts_with('/') {
        (VolumeSource::Host(source.into()), mode.unwrap_or(true))
    } else {
        return Err(wrong());
    };
    Ok(Volume { path: path.into(), source, writable })
}

/// A URL with words behind `#` that say what it is.
pub(crate) fn download(text: &str) -> Result<Download, String> {
    let (url, words) = text.split_once('#').unwrap_or((text, ""));
    let mut download =
        Download { url: url.into(), sha256: None, path: String::new(), unpack: false, executable: false };
    let mut unverified = false;
    for word in words.split(',').filter(|word| !word.is_empty()) {
        match word.split_once('=') {
            None if word == "unverified" => unverified = true,
            None if word == "unpack" => download.unpack = true,
            None if word == "executable" => download.executable = true,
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
            "say what it must be, `{url}#sha256=…` (sha256sum FILE prints the digits), or `#unverified` to take \
             whatever the server sends"
        )),
        (Some(_), true) => Err("sha256=… and unverified exclude each other".into()),
        _ => Ok(download),
    }
}

/// `host`, `none` or `bridge`.
pub(crate) fn network(text: &str) -> Result<Network, String> {
    let known = Network::ALL.iter().copied().find(|network| network.name() == text);
    known.ok_or_else(|| format!("`{text}` is none of host, none, bridge"))
}

/// `80`, `80/tcp` or `53/udp`.
pub(crate) fn container_port(text: &str) -> Result<ContainerPort, String> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let udp = match protocol {
        "tcp" => false,
        "udp" => true,
        _ => return Err(format!("`{protocol}` is neither tcp nor udp")),
    };
    match port.parse() {
        Ok(port) if port > 0 => Ok(ContainerPort { port, udp }),
        _ => Err(format!("`{text}` is not a port of the container, as in 80 or 53/udp")),
    }
}

/// `INT`, `SIGINT` or `2`.
pub(crate) fn signal(text: &str) -> Result<u8, String> {
    let name = text.to_ascii_uppercase();
    let name = if name.starts_with("SIG") { name } else { format!("SIG{name}") };
    let number = text.parse::<u8>().ok().filter(|number| (1..=64).contains(number));
    let named = || name.parse::<Signal>().ok().and_then(|signal| u8::try_from(signal as i32).ok());
    number.or_else(named).ok_or_else(|| format!("`{text}` is no signal, as INT, SIGQUIT or 15 are"))
}

/// `1-N`; the result is N.
pub(crate) fn array(text: &str) -> Result<u32, String> {
    let number = |text: &str| {
        let digits = text.bytes().all(|b| b.is_ascii_digit());
        text.parse().ok().filter(|n| digits && *n > 0)
    };
    let wrong = || match number(text) {
        Some(count) => format!("`{text}` is not a range: write 1-{count} for {count} tasks"),
        None => format!("`{text}` is not a range 1-N, as in 1-100"),
    };
    text.strip_prefix("1-").and_then(number).ok_or_else(wrong)
}

/// A path in the role tree.
pub(crate) fn role(text: &str) -> Result<Role, String> {
    Role::new(text).map_err(|error| error.to_string())
}

/// Addresses of masters, with commas between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Masters(pub(crate) Vec<String>);

/// Reads addresses of masters.
pub(crate) fn masters(text: &str) -> Result<Masters, String> {
    parse_addresses(text, MASTER_PORT).map(Masters)
}

/// An id. Empty is what an unset variable leaves, and must not be taken for the beginning of any.
pub(crate) fn id(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("it is empty: is a variable not set?".into());
    }
    Ok(text.to_owned())
}

/// `TASK` or `FRAMEWORK/TASK`.
pub(crate) fn task(text: &str) -> Result<TaskName, String> {
    TaskName::parse(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_strictly() {
        assert_eq!(cpus("0.5"), Ok(500));
        assert!(cpus("0").is_err() && cpus("-1").is_err() && cpus("x").is_err());
        assert_eq!(
            (size("64MiB"), size("64M"), size("0.1GiB")),
            (Ok(64 << 20), Ok(64 << 20), Ok(107_374_183))
        );
        assert!(size("64").unwrap_err().contains("64MiB") && size("0").is_err());
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        assert!(duration("10").is_err() && duration("s").is_err());
        assert_eq!(env("A=b=c"), Ok(("A".into(), "b=c".into())));
        assert_eq!(env("A="), Ok(("A".into(), String::new())));
        assert!(env("PROFFER_NO_SUCH_VARIABLE").is_err() && env("=x").is_err() && env("").is_err());
        assert_eq!(env("PATH"), Ok(("PATH".into(), std::env::var("PATH").unwrap())));
        assert_eq!(array("1-1000"), Ok(1000));
        for wrong in ["0-3", "2-3", "1-0", "1-", "3", "1-x", "1--1", "1-+5"] {
            assert!(array(wrong).is_err(), "{wrong}");
        }
        assert!(array("100").unwrap_err().contains("write 1-100"));
        assert_eq!(masters("http://m1/, m2:1,"), Ok(Masters(vec!["m1:5050".into(), "m2:1".into()])));
        assert!(id("").is_err() && id(" ").is_err() && id("1c").is_ok());
    }

    #[test]
    fn volumes_are_read_in_both_orders() {
        let read = |text: &str| volume(text).map(|volume| (volume.path, volume.source, volume.writable));
        let host = |path: &str| VolumeSource::Host(path.into());
        let good = [
            ("/data=/srv/data", ("/data", host("/srv/data"), true)),
            ("/data=/srv/data:ro", ("/data", host("/srv/data"), false)),
            ("/srv/data:/data", ("/data", host("/srv/data"), true)),
            ("/srv/data:/data:ro", ("/data", host("/srv/data"), false)),
            ("/opt/spark=image:spark:4", ("/opt/spark", VolumeSource::Image("spark:4".into()), false)),
            ("/cache=memory:64MiB", ("/cache", VolumeSource::Memory(64 << 20), true)),
        ];
        for (text, (path, source, writable)) in good {
            assert_eq!(read(text), Ok((path.to_owned(), source, writable)), "{text}");
        }
        for wrong in ["", "/data", "data=/srv", "/data=srv", "/cache=memory:much", "srv:data"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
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

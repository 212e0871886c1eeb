//! What the crate writes down before it makes anything, so that a later agent finds it.
//!
//! A record is a symbolic link whose target is the text: it is there whole or not at all, and takes one system call.
//! The records of containers are named by their keys, in 16 hexadecimal digits; `shared` is what all of them use.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use ipnet::Ipv4Net;

use crate::{Error, Port, Protocol};

const SHARED: &str = "shared";

/// A container's address and ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Container {
    pub(crate) address: Ipv4Addr,
    pub(crate) ports: Vec<Port>,
}

/// What the containers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shared {
    pub(crate) subnet: Ipv4Net,
    pub(crate) mtu: u32,
}

/// The directory with the records.
pub(crate) struct Records(PathBuf);

/// All that is written down.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) shared: Option<Shared>,
    pub(crate) containers: BTreeMap<u64, Container>,
}

impl Records {
    pub(crate) fn open(directory: &Path) -> Result<Self, Error> {
        std::fs::create_dir_all(directory).map_err(path("create directory", directory))?;
        Ok(Self(directory.to_owned()))
    }

    /// Reads everything. Containers without the shared record have nothing that could be released.
    pub(crate) fn read(&self) -> Result<Found, Error> {
        let mut found = Found::default();
        for entry in std::fs::read_dir(&self.0).map_err(path("read directory", &self.0))? {
            let file = entry.map_err(path("read directory", &self.0))?.path();
            let target = std::fs::read_link(&file).map_err(path("read record", &file))?;
            let text = target.to_string_lossy();
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let unreadable = || {
                let source = io::Error::new(io::ErrorKind::InvalidData, format!("not a record: {text:?}"));
                Error::Path { operation: "read record", path: file.clone(), source }
            };
            if name == SHARED {
                found.shared = Some(text.parse().map_err(|()| unreadable())?);
            } else {
                let key = u64::from_str_radix(&name, 16).map_err(|_| unreadable())?;
                found.containers.insert(key, text.parse().map_err(|()| unreadable())?);
            }
        }
        Ok(found)
    }

    pub(crate) fn write(&self, key: u64, container: &Container) -> Result<(), Error> {
        self.create(&self.file(key), container)
    }

    /// Writes down what the containers share, in place of what was there.
    pub(crate) fn write_shared(&self, shared: &Shared) -> Result<(), Error> {
        self.remove_shared()?;
        self.create(&self.0.join(SHARED), shared)
    }

    pub(crate) fn remove(&self, key: u64) -> Result<(), Error> {
        remove(&self.file(key))
    }

    pub(crate) fn remove_shared(&self) -> Result<(), Error> {
        remove(&self.0.join(SHARED))
    }

    fn file(&self, key: u64) -> PathBuf {
        self.0.join(format!("{key:016x}"))
    }

    fn create(&self, file: &Path, text: &dyn ToString) -> Result<(), Error> {
        symlink(text.to_string(), file).map_err(path("write record", file))
    }
}

fn remove(file: &Path) -> Result<(), Error> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(path("remove record", file)(error)),
        _ => Ok(()),
    }
}

fn path(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Path { operation, path: path.to_owned(), source }
}

/// `10.200.0.2 tcp:8080:80 udp:5353:53`
impl fmt::Display for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)?;
        let mut ports = self.ports.iter();
        ports.try_for_each(|port| write!(f, " {}:{}:{}", port.protocol, port.host, port.container))
    }
}

impl FromStr for Container {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut words = text.split(' ');
        let address = words.next().and_then(|word| word.parse().ok()).ok_or(())?;
        let port = |word: &str| {
            let (protocol, rest) = word.split_once(':')?;
            let (host, container) = rest.split_once(':')?;
            let protocol = match protocol {
                "tcp" => Protocol::Tcp,
                "udp" => Protocol::Udp,
                _ => return None,
            };
            Some(Port { protocol, host: host.parse().ok()?, container: container.parse().ok()? })
        };
        let ports = words.map(|word| port(word).ok_or(())).collect::<Result<_, ()>>()?;
        Ok(Self { address, ports })
    }
}

/// `10.200.0.0/20 1500`
impl fmt::Display for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.subnet, self.mtu)
    }
}

impl FromStr for Shared {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (subnet, mtu) = text.split_once(' ').ok_or(())?;
        Ok(Self { subnet: subnet.parse().map_err(drop)?, mtu: mtu.parse().map_err(drop)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::PORTS_MAX;

    #[test]
    fn what_is_written_is_read_again() {
        let directory = tempfile::tempdir().unwrap();
        let records = Records::open(&directory.path().join("new")).unwrap();
        let shared = Shared { subnet: "10.200.0.0/20".parse().unwrap(), mtu: 1500 };
        let port = |n: usize| Port {
            protocol: [Protocol::Tcp, Protocol::Udp][n % 2],
            host: 65_535 - n as u16,
            container: 65_535 - n as u16,
        };
        let large =
            Container { address: [192, 168, 255, 254].into(), ports: (0..PORTS_MAX).map(port).collect() };
        let small = Container { address: [10, 200, 0, 2].into(), ports: Vec::new() };
        records.write_shared(&Shared { mtu: 9000, ..shared }).unwrap();
        records.write_shared(&shared).unwrap();
        records.write(u64::MAX, &large).unwrap();
        records.write(0, &small).unwrap();
        let found = records.read().unwrap();
        assert_eq!(found.shared, Some(shared));
        assert_eq!(found.containers, BTreeMap::from([(0, small), (u64::MAX, large)]));

        records.remove(0).unwrap();
        records.remove(0).unwrap();
        records.remove_shared().unwrap();
        let found = records.read().unwrap();
        assert_eq!((found.shared, found.containers.len()), (None, 1));
    }

    #[test]
    fn what_is_no_record_is_named() {
        for (name, text) in [
            ("x", "10.0.0.1"),
            ("1", "10.0.0"),
            ("1", "10.0.0.1 sctp:1:1"),
            ("1", "10.0.0.1 "),
            ("shared", "x"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let records = Records::open(directory.path()).unwrap();
            symlink(text, directory.path().join(name)).unwrap();
            let error = records.read().err().expect(text);
            assert!(error.to_string().ends_with(name), "{error}");
        }
    }
}

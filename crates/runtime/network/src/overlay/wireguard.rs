//! WireGuard devices: the kernel's, or else those of `wireguard-go`. Both outlive the agent, and end when their link is removed.

use std::collections::BTreeSet;
use std::error::Error as StdError;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ipnet::Ipv4Net;
use wireguard_uapi::{DeviceInterface, WgSocket, get, set, xplatform};

use super::kernel;
use super::mesh::{self, Entries, Entry, KEEPALIVE_SECONDS, Mesh};
use crate::Error;
use crate::netlink::Socket;

const PROGRAM: &str = "wireguard-go";
/// Where that program listens for its configuration.
const SOCKETS: &str = "/var/run/wireguard";
/// Launches wait while a device is configured, so a stopped process must not hold them up for long.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(5);
/// WireGuard's sessions end this long after their handshake.
const SESSION: Duration = Duration::from_secs(180);

type Failure = Box<dyn StdError>;

/// Whether this node can have a device. Changes nothing but to load the kernel's module.
///
/// # Errors
/// What to install.
pub fn check_wireguard() -> Result<(), Error> {
    if program().is_ok() || WgSocket::connect().is_ok() { Ok(()) } else { program().map(drop) }
}

fn program() -> Result<PathBuf, Error> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(PROGRAM)).find(|file| file.is_file());
    let remedy = match found {
        Some(file) if Path::new("/dev/net/tun").exists() => return Ok(file),
        Some(_) => "load the module wireguard, or the module tun for wireguard-go",
        None => "install the package wireguard-go, or a kernel with the module wireguard",
    };
    Err(Error::WireGuard(remedy.into()))
}

fn socket_path(name: &str) -> PathBuf {
    Path::new(SOCKETS).join(format!("{name}.sock"))
}

/// Creates a device, down and without a key. `patience` is for the process of a link that was just removed to release the port.
pub(super) fn create(socket: &mut Socket, name: &str, port: u16, patience: Duration) -> Result<(), Error> {
    const POLL: Duration = Duration::from_millis(10);
    // wireguard-go would only log it.
    let mut waited = Duration::ZERO;
    while UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).is_err() {
        if waited >= patience {
            return Err(Error::WireGuard(format!(
                "stop the program that has UDP port {port}, which WireGuard needs"
            )));
        }
        std::thread::sleep(POLL);
        waited += POLL;
    }
    // A process that was killed has left it, and it decides how the device is configured.
    let _ = std::fs::remove_file(socket_path(name));
    match kernel::add_wireguard(socket, name) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {}
        result => return result.map_err(Error::kernel("create a WireGuard link")),
    }
    // It exits once the link and the socket exist, and leaves a daemon.
    let mut command = Command::new(program()?);
    command.arg(name).env_clear().current_dir("/").process_group(0);
    let failure = match command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status() {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(Error::WireGuard(format!("run `{PROGRAM} -f test0` to see why that program fails ({failure})")))
}

/// Gives a device the key and the port of its mesh, and exactly these peers.
pub(super) fn configure(name: &str, mesh: &Mesh, wanted: Entries) -> Result<(), Error> {
    let configure = || -> Result<(), Failure> {
        let mut device = Device::open(name)?;
        let state = device.read()?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let connected = state.peers.iter().filter(|it| now.saturating_sub(it.last_handshake_time) < SESSION);
        let connected = BTreeSet::from_iter(connected.map(|it| it.public_key));
        let found = state.peers.iter().map(|it| (it.public_key, entry(it))).collect();
        let changes = mesh::changes(&found, &connected, wanted);
        let identity = (state.private_key.is_none() || state.listen_port != mesh.port).then_some(mesh);
        if identity.is_none() && changes.is_empty() {
            return Ok(());
        }
        tracing::debug!(link = name, peers = changes.len(), "changing a WireGuard device");
        device.write(identity, &changes)
    };
    configure().map_err(|error| {
        Error::WireGuard(format!("run `ip link delete {name}`, because it cannot be configured: {error}"))
    })
}

fn entry(peer: &get::Peer) -> Entry {
    let subnet = |it: &get::AllowedIp| match it.ipaddr {
        IpAddr::V4(address) => Ipv4Net::new(address, it.cidr_mask).ok(),
        IpAddr::V6(_) => None,
    };
    Entry { endpoint: peer.endpoint, allowed: peer.allowed_ips.iter().filter_map(subnet).collect() }
}

enum Device<'a> {
    Kernel(WgSocket, &'a str),
    Process(PathBuf),
}

impl<'a> Device<'a> {
    fn open(name: &'a str) -> Result<Self, Failure> {
        let path = socket_path(name);
        Ok(if path.exists() { Self::Process(path) } else { Self::Kernel(WgSocket::connect()?, name) })
    }

    fn read(&mut self) -> Result<get::Device, Failure> {
        match self {
            Self::Kernel(socket, name) => Ok(socket.get_device(DeviceInterface::from_name(*name))?),
            Self::Process(path) => {
                let mut lines = request(path, "get=1\n")?;
                // The parser rejects the response of a device that has no settings yet.
                lines.insert(usize::from(lines[0].starts_with("private_key=")), "listen_port=0".into());
                Ok(xplatform::parser::parse(lines.into_iter().map(Ok))?)
            }
        }
    }

    fn write(
        &mut self,
        identity: Option<&Mesh>,
        changes: &[([u8; 32], Option<Entry>)],
    ) -> Result<(), Failure> {
        let subnets = |entry: &Option<Entry>| {
            let all = entry.iter().flat_map(|it| &it.allowed);
            Vec::from_iter(all.map(|it| (IpAddr::V4(it.network()), it.prefix_len())))
        };
        let allowed = Vec::from_iter(changes.iter().map(|(_, entry)| subnets(entry)));
        match self {
            Self::Kernel(socket, name) => {
                let mut device = set::Device::from_ifname(*name);
                (device.private_key, device.listen_port) =
                    identity.map(|it| (&it.key.private, it.port)).unzip();
                for ((key, entry), allowed) in changes.iter().zip(&allowed) {
                    let flag = if entry.is_some() {
                        set::WgPeerF::ReplaceAllowedIps
                    } else {
                        set::WgPeerF::RemoveMe
                    };
                    let allowed = allowed
                        .iter()
                        .map(|(ipaddr, bits)| set::AllowedIp { ipaddr, cidr_mask: Some(*bits) });
                    device.peers.push(set::Peer {
                        flags: vec![flag],
                        endpoint: entry.as_ref().and_then(|it| it.endpoint.as_ref()),
                        persistent_keepalive_interval: entry.as_ref().map(|_| KEEPALIVE_SECONDS),
                        allowed_ips: allowed.collect(),
                        ..set::Peer::from_public_key(key)
                    });
                }
                Ok(socket.set_device(device)?)
            }
            Self::Process(path) => {
                let mut device = xplatform::set::Device::default();
                (device.private_key, device.listen_port) =
                    identity.map(|it| (it.key.private, it.port)).unzip();
                for ((key, entry), allowed) in changes.iter().zip(allowed) {
                    let allowed = allowed
                        .into_iter()
                        .map(|(ipaddr, cidr_mask)| xplatform::set::AllowedIp { ipaddr, cidr_mask });
                    device.peers.push(xplatform::set::Peer {
                        remove: entry.is_none().then_some(true),
                        replace_allowed_ips: entry.as_ref().map(|_| true),
                        endpoint: entry.as_ref().and_then(|it| it.endpoint),
                        persistent_keepalive_interval: entry.as_ref().map(|_| KEEPALIVE_SECONDS),
                        allowed_ips: allowed.collect(),
                        ..xplatform::set::Peer::from_public_key(*key)
                    });
                }
                request(path, &format!("set=1\n{device}")).map(drop)
            }
        }
    }
}

/// The lines of a successful response, up to the empty one that ends it. The library's client has no timeout.
fn request(path: &Path, text: &str) -> Result<Vec<String>, Failure> {
    let mut stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(SOCKET_TIMEOUT))?;
    stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;
    stream.write_all(format!("{text}\n").as_bytes())?;
    let mut lines = Vec::new();
    for line in BufReader::new(stream).lines() {
        let line = line?;
        match line.strip_prefix("errno=") {
            Some("0") => return Ok([lines, vec![line, String::new()]].concat()),
            Some(code) => return Err(format!("{PROGRAM} returns the error {code}").into()),
            None => lines.push(line),
        }
    }
    Err(format!("{PROGRAM} has closed its socket").into())
}

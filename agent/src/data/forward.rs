//! Connects to a task's port from inside its network.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream};
use std::time::Duration;

use nix::net::if_::InterfaceFlags;
use proffer_containerizer::Inside;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ADDRESSES_MAX: usize = 8;

/// Tries loopback first. Many servers listen only on the address that they advertise.
pub(super) fn connect(inside: &Inside, port: u16) -> io::Result<TcpStream> {
    let connect = |address: IpAddr| TcpStream::connect_timeout(&(address, port).into(), CONNECT_TIMEOUT);
    let stream = inside.run(|| {
        connect(Ipv4Addr::LOCALHOST.into()).or_else(|error| {
            // The node's other addresses on these links are VIPs, which lead to other services.
            let links = nix::ifaddrs::getifaddrs()?.filter(|it| {
                !it.flags.contains(InterfaceFlags::IFF_LOOPBACK) && !it.interface_name.starts_with("proffer")
            });
            let own = links.filter_map(|it| Some(IpAddr::from(it.address?.as_sockaddr_in()?.ip())));
            own.take(ADDRESSES_MAX)
                .chain([Ipv6Addr::LOCALHOST.into()])
                .find_map(|it| connect(it).ok())
                .ok_or(error)
        })
    })??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

//! The address at which this node's tasks are reached.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use proffer_support::address;

/// Bounds the DNS lookups of all masters together.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the setting.
pub(crate) fn parse(text: &str) -> Result<IpAddr, String> {
    let bare = text.trim().trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) if address.is_unspecified() || address.is_multicast() => {
            Err(format!("other nodes cannot connect to {address}: give one address of this node"))
        }
        Ok(address) => Ok(address),
        Err(_) => Err(format!(
            "`{text}` is not an IP address without a port, such as 10.0.0.4; a name belongs in --hostname"
        )),
    }
}

/// The local address of the route to the first of `masters` that is not reached over loopback: a node that also runs a
/// master must not advertise 127.0.0.1 to the others. If there is none, it is the machine's primary address, unless the
/// masters are explicitly on loopback.
pub(crate) async fn detect(masters: &[String]) -> Option<IpAddr> {
    let (mut found, mut primary, mut loopback) = (None, None, None);
    let search = async {
        for master in masters {
            let Ok(addresses) = tokio::net::lookup_host(master.as_str()).await else { continue };
            let mut addresses: Vec<SocketAddr> = addresses.collect();
            // Ports of bridge networks are published on IPv4 only.
            addresses.sort_by_key(|it| (it.is_ipv6(), it.ip().is_loopback()));
            let Some(local) = addresses.into_iter().find_map(source_for) else { continue };
            if !local.is_loopback() {
                found = Some(local);
                return;
            }
            loopback.get_or_insert(local);
            if address::is_machine_name(master) {
                primary = address::primary();
            }
        }
    };
    drop(tokio::time::timeout(LOOKUP_TIMEOUT, search).await);
    found.or(primary).or(loopback)
}

/// Connecting a UDP socket selects a route and a source address, and sends nothing.
pub(crate) fn source_for(peer: SocketAddr) -> Option<IpAddr> {
    let any = if peer.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_others_can_use_is_accepted() {
        assert_eq!(parse(" 10.0.0.4"), Ok([10, 0, 0, 4].into()));
        assert_eq!(parse("[fd00::4]"), Ok("fd00::4".parse().unwrap()));
        for wrong in ["0.0.0.0", "::", "224.0.0.1", "10.0.0.4:5051", "node1", ""] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn the_default_is_the_source_of_the_route_to_a_master() {
        assert_eq!(detect(&["no port".into(), "127.0.0.1:5050".into()]).await, Some([127, 0, 0, 1].into()));
        assert_eq!(detect(&[]).await, None);
    }
}

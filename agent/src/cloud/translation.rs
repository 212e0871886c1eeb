//! Finds the local address to which a router translates the advertised one.

use std::net::{IpAddr, UdpSocket};

use anyhow::{Result, anyhow};
use proffer_containerizer::Translation;

use crate::advertise;
use crate::config::Config;

/// The setting `local-address`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalAddress {
    #[default]
    Auto,
    None,
    Given(IpAddr),
}

impl LocalAddress {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.trim() {
            "auto" => Ok(Self::Auto),
            "none" => Ok(Self::None),
            text => advertise::parse(text)
                .map(Self::Given)
                .map_err(|_| format!("`{text}` is not auto, none or an IP address of this node")),
        }
    }
}

pub(crate) async fn detect(config: &Config) -> Result<Option<Translation>> {
    let foreign = config.advertise.filter(|it| !is_own(*it));
    let routed = match foreign.map(|it| advertise::source_for((it, 1).into())) {
        Some(None) => advertise::detect(&config.masters).await,
        routed => routed.flatten(),
    };
    let translation = choose(config.advertise, config.local_address, routed, is_own)
        .map_err(|why| anyhow!("local-address: {why}"))?;
    match (translation, foreign) {
        (Some(it), _) => {
            tracing::info!(advertised = %it.advertised, local = %it.local, "this node is behind NAT")
        }
        (None, Some(advertised)) if config.local_address == LocalAddress::Auto => tracing::warn!(
            %advertised,
            "tasks cannot listen on the advertised address, which is on no interface. Behind NAT, set `local-address` to \
             the address that it is translated to"
        ),
        (None, _) => {}
    }
    Ok(translation)
}

/// `routed` is the source address of the route to the advertised address, or else to the masters.
fn choose(
    advertised: Option<IpAddr>,
    setting: LocalAddress,
    routed: Option<IpAddr>,
    is_own: impl Fn(IpAddr) -> bool,
) -> Result<Option<Translation>, String> {
    let fits = |local: IpAddr| advertised.is_some_and(|it| it.is_ipv4() == local.is_ipv4());
    let local = match setting {
        LocalAddress::None => None,
        // A missing private address may be that of a VPN that starts later. Its servers must not listen outside the VPN.
        LocalAddress::Auto => {
            routed.filter(|it| fits(*it) && is_private(*it) && !advertised.is_some_and(is_private))
        }
        LocalAddress::Given(local) if !fits(local) => {
            return Err(format!(
                "set `advertise` to the address of the same family that is translated to {local}"
            ));
        }
        LocalAddress::Given(local) if local.is_loopback() || !is_own(local) => {
            return Err(format!(
                "{local} is on no network interface of this node: choose one from `ip address`"
            ));
        }
        LocalAddress::Given(local) => Some(local),
    };
    Ok(advertised
        .filter(|it| !is_own(*it))
        .zip(local)
        .map(|(advertised, local)| Translation { advertised, local }))
}

/// With `ip_nonlocal_bind`, any address can be bound, but only a local one can be a source. Nothing is sent.
fn is_own(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).and_then(|socket| socket.connect((address, 1))).is_ok()
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_private() || matches!(v4.octets(), [100, 64..128, ..]),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_public_address_is_translated_without_the_setting() {
        let own = [IpAddr::from([10, 0, 0, 4]), [192, 0, 2, 4].into()];
        let translates = |advertised: &str, setting| {
            let setting = LocalAddress::parse(setting).ok()?;
            let chosen = choose(advertised.parse().ok(), setting, Some(own[0]), |it| own.contains(&it));
            Some(chosen.ok()?.is_some())
        };
        for (advertised, setting, expected) in [
            ("203.0.113.4", "auto", Some(true)),
            ("203.0.113.4", "none", Some(false)),
            ("192.0.2.4", "auto", Some(false)),
            ("100.64.0.4", "auto", Some(false)),
            ("2001:db8::4", "auto", Some(false)),
            ("172.16.0.4", "10.0.0.4", Some(true)),
            ("203.0.113.4", "10.0.0.5", None),
            ("2001:db8::4", "10.0.0.4", None),
            ("", "10.0.0.4", None),
            ("203.0.113.4", "eth0", None),
        ] {
            assert_eq!(translates(advertised, setting), expected, "{advertised} {setting}");
        }
    }
}

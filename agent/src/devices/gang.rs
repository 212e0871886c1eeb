//! Tells NCCL how the members of a gang reach each other. It could otherwise choose a link of the agent, which only this node reaches.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use nix::ifaddrs::getifaddrs;

const VARIABLE: &str = "NCCL_SOCKET_IFNAME";
/// For an address behind NAT: the prefixes that NCCL avoids by default, and the agent's.
const ALL_BUT_LOCAL: &str = "^docker,lo,virbr,proffer-";

/// Changes only the environment of a gang's member, and only if neither the task nor its image names an interface.
pub(super) fn name_interface(env: &mut BTreeMap<String, String>) {
    let Some((hosts, rank)) = env.get("PROFFER_GANG_HOSTS").zip(env.get("PROFFER_RANK")) else { return };
    let own = rank.parse().ok().and_then(|rank| interface_with(hosts.split(',').nth(rank)?.parse().ok()?));
    // Without `=`, a name is a prefix.
    env.entry(VARIABLE.into())
        .or_insert_with(|| own.map_or_else(|| ALL_BUT_LOCAL.into(), |name| format!("={name}")));
}

/// The node's interface that has this address.
fn interface_with(address: Ipv4Addr) -> Option<String> {
    getifaddrs().ok()?.find_map(|it| {
        let own = it.address?.as_sockaddr_in()?.ip();
        (own == address || own.is_loopback() && address.is_loopback()).then_some(it.interface_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_gets_the_interface_of_its_own_address() {
        let named = |more: &[(&str, &str)]| {
            let all = [("PROFFER_GANG_HOSTS", "203.0.113.77,127.0.0.2")].iter().chain(more);
            let mut env = all.map(|&(name, value)| (name.into(), value.into())).collect();
            name_interface(&mut env);
            env.remove(VARIABLE)
        };
        assert_eq!(named(&[]), None);
        assert_eq!(named(&[("PROFFER_RANK", "0")]).unwrap(), ALL_BUT_LOCAL);
        assert_eq!(named(&[("PROFFER_RANK", "1")]).unwrap(), "=lo");
        assert_eq!(named(&[("PROFFER_RANK", "1"), (VARIABLE, "ib")]).unwrap(), "ib");
    }
}

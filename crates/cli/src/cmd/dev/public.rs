//! The edge proxies of a local cluster. Their host names cannot have ports 80 and 443, which may be in use and need root.

use proffer_types::{Ranges, Resources};

/// The edge proxy's HTTP and HTTPS ports lie this far above the first master's.
pub(super) const HTTP_ABOVE: u16 = 80;
pub(super) const HTTPS_ABOVE: u16 = 443;
const SERVICE_PORTS: (u64, u64) = (10_000, 20_000);

/// Adds the edge proxy's ports to the value of `--resources` among `args`, which `--agent-flag` may have replaced.
/// `port` is the first master's; the daemons' own ports lie between it and the HTTP port.
pub(super) fn add_edge_ports(args: &mut [String], port: u16, role: &str) {
    let ranges = |first: u64, last: u64| Ranges::new("ports", [(first, last)]).expect("one range");
    let (http, https) = (u64::from(port + HTTP_ABOVE), u64::from(port + HTTPS_ABOVE));
    let services = ranges(SERVICE_PORTS.0, SERVICE_PORTS.1).without(&ranges(port.into(), http));
    let edge = services.union(&ranges(http, http)).union(&ranges(https, https));
    let Some(flag) = args.iter().position(|arg| arg.split('=').next() == Some("--resources")) else { return };
    let at = flag + usize::from(args[flag] == "--resources");
    let Some(value) = args.get_mut(at) else { return };
    // The agent reports what is wrong with it.
    let Ok(given) = Resources::parse(value.trim_start_matches("--resources=")) else { return };
    if given
        .filter(|attribution| attribution.role().is_some_and(|own| own.is_public() || own.is_edge()))
        .ports()
        .is_empty()
    {
        value.push_str(&format!(";ports({role}):{}", edge.without(&given.ports())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_edge_ports_overlap_neither_the_daemons_nor_the_share() {
        let last = |args: &[&str], port| {
            let mut args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
            add_edge_ports(&mut args, port, "slave_public");
            args.pop().unwrap()
        };
        let usual = "cpus:1;ports(slave_public):[5130-5130,5493-5493,10000-20000]";
        assert_eq!(last(&["--resources", "cpus:1"], 5050), usual);
        let within = "--resources=ports:[20000];ports(slave_public):[10000-14999,15080-19999]";
        assert_eq!(last(&["--resources=ports:[20000]"], 15_000), within);
    }
}

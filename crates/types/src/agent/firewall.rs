//! How an agent reports firewall chains that drop container traffic, and the rules that fix them.
//!
//! The report is an attribute, which masters and clients of every version store and show.

use crate::limits::NAME_BYTES_MAX;

/// The attribute. Its value lists chains as in `docker ip filter FORWARD; nft inet filter forward`.
pub const ATTRIBUTE: &str = "firewall_drops";
/// Names in the attribute are cut to this length, so that one chain always fits.
const NAME_CHARS_MAX: usize = 100;

/// A base chain of nftables that drops or rejects container traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain<'a> {
    /// What manages it: `firewalld`, `ufw`, `docker`, `iptables` or `nft`.
    pub tool: &'a str,
    /// The family of its table.
    pub family: &'a str,
    /// The name of its table.
    pub table: &'a str,
    /// Its own name.
    pub name: &'a str,
}

/// The attribute's value, with as many chains as fit; `None` without chains.
pub fn encode<'a>(chains: impl IntoIterator<Item = Chain<'a>>) -> Option<String> {
    let word = |name: &str| -> String {
        name.chars().take(NAME_CHARS_MAX).map(|c| if is_plain(c) { c } else { '?' }).collect()
    };
    let each = chains.into_iter().map(|it| [it.tool, it.family, it.table, it.name].map(word).join(" "));
    each.reduce(|all, next| {
        let longer = format!("{all}; {next}");
        if longer.len() <= NAME_BYTES_MAX { longer } else { all }
    })
}

/// The chains in the attribute's value. Names end up in commands that operators paste, so unusual ones are skipped.
pub fn decode(value: &str) -> impl Iterator<Item = Chain<'_>> {
    let plain =
        value.split("; ").filter(|chain| chain.chars().all(|c| is_plain(c) || matches!(c, ' ' | '?')));
    plain.filter_map(|chain| match chain.split(' ').collect::<Vec<_>>()[..] {
        [tool, family, table, name] => Some(Chain { tool, family, table, name }),
        _ => None,
    })
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/')
}

impl Chain<'_> {
    /// What is wrong, as a sentence without its full stop.
    pub fn problem(&self) -> String {
        let Self { tool, family, table, name } = *self;
        let owner = match tool {
            "docker" => " (Docker)",
            "ufw" => " (ufw)",
            "iptables" => " (iptables)",
            _ => "",
        };
        format!(
            "chain {name} of the nftables table {family} {table}{owner} drops traffic of tasks in bridge networks"
        )
    }

    /// The commands that let the traffic pass. proffer's own table still drops connections to unpublished ports.
    pub fn remedy(&self) -> String {
        let Self { tool, family, table, name } = *self;
        let nft = |way| format!("insert rule {family} {table} {name} {way}ifname \"proffer-*\" accept");
        let nft = format!("`nft '{}; {}'`", nft('i'), nft('o'));
        let iptables = |chain: &str| {
            let table = if table == "filter" { String::new() } else { format!(" -t {table}") };
            let rule = |way| format!("iptables{table} -I {chain} -{way} proffer-+ -j ACCEPT");
            format!("run `{} && {}`, and add these rules to those loaded at boot", rule('i'), rule('o'))
        };
        match tool {
            "firewalld" => format!(
                "run `firewall-cmd --permanent --zone=trusted --add-interface=proffer-+ && firewall-cmd --reload` \
                 (without firewall-cmd: {nft})"
            ),
            "ufw" => "run `ufw route allow in on proffer-+ && ufw route allow out on proffer-+`".to_owned(),
            "docker" => iptables("DOCKER-USER"),
            "iptables" => iptables(name),
            _ => format!(
                "run {nft}, and add these rules to the firewall's configuration, such as /etc/nftables.conf"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chains_survive_the_attribute_and_names_stay_harmless() {
        let docker = Chain { tool: "docker", family: "ip", table: "filter", name: "FORWARD" };
        let odd = Chain { tool: "nft", family: "inet", table: "a b'; x", name: "pass" };
        let value = encode([docker, odd]).unwrap();
        assert_eq!(decode(&value).collect::<Vec<_>>(), [docker, Chain { table: "a?b???x", ..odd }]);
        assert!(docker.remedy().contains("iptables -I DOCKER-USER -o proffer-+ -j ACCEPT"));
        assert_eq!(decode("nft inet x'y z").count(), 0);
        assert_eq!(encode([]), None);
        let long = "x".repeat(256);
        assert!(encode([Chain { table: &long, name: &long, ..odd }; 9]).unwrap().len() <= NAME_BYTES_MAX);
    }
}

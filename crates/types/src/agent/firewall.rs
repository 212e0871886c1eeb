//! Firewall chains that drop container traffic, and the rules that fix them.

const NAME_CHARS_MAX: usize = 100;

/// A base chain of nftables that drops or rejects container traffic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chain {
    tool: String,
    family: String,
    table: String,
    name: String,
}

impl Chain {
    /// Takes what manages it (`firewalld`, `ufw`, `docker`, `iptables` or `nft`), the family and name of its table, and its
    /// own name. They end up in commands that operators paste, so unusual characters become `?`.
    pub fn new(tool: &str, family: &str, table: &str, name: &str) -> Self {
        let plain = |c: char| if c.is_ascii_alphanumeric() || "_-./".contains(c) { c } else { '?' };
        let word = |text: &str| text.chars().take(NAME_CHARS_MAX).map(plain).collect();
        Self { tool: word(tool), family: word(family), table: word(table), name: word(name) }
    }

    /// Its parts, in the order of [`new`](Self::new).
    pub fn parts(&self) -> [&str; 4] {
        [&self.tool, &self.family, &self.table, &self.name]
    }

    /// What is wrong, as a sentence without its full stop.
    pub fn problem(&self) -> String {
        let [tool, family, table, name] = self.parts();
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
        let [tool, family, table, name] = self.parts();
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
            "ufw" => "run `ufw allow in on proffer-+ to 127.64.0.0/10 && ufw route allow in on proffer-+ && ufw route allow out on proffer-+`".to_owned(),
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
    fn a_remedy_is_safe_to_paste() {
        let docker = Chain::new("docker", "ip", "filter", "FORWARD");
        assert!(docker.remedy().contains("iptables -I DOCKER-USER -o proffer-+ -j ACCEPT"));
        assert!(Chain::new("nft", "inet", "a b'; x", "pass").remedy().contains("rule inet a?b???x pass"));
    }
}

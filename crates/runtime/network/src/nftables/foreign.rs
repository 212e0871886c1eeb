//! Reads the tables of other programs that filter forwarded IPv4 packets.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use libc::{
    NF_INET_FORWARD, NFPROTO_INET, NFPROTO_IPV4, NFT_MSG_GETCHAIN, NFT_MSG_GETRULE, NFT_MSG_GETSETELEM,
    NFT_MSG_GETTABLE,
};

use super::{
    HEADER, NFTA_CHAIN_HOOK, NFTA_CHAIN_NAME, NFTA_CHAIN_POLICY, NFTA_CHAIN_TABLE, NFTA_HOOK_HOOKNUM,
    NFTA_RULE_CHAIN, NFTA_RULE_EXPRESSIONS, NFTA_RULE_TABLE, NFTA_SET_ELEM_LIST_ELEMENTS,
    NFTA_SET_ELEM_LIST_SET, NFTA_SET_ELEM_LIST_TABLE, NFTA_TABLE_NAME, message,
};
use crate::netlink::{Attributes, Socket, attribute, attributes, text};
use crate::options::PREFIX;

const NFTA_TABLE_FLAGS: u16 = 2;
const NFT_TABLE_F_DORMANT: u32 = 1;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
pub(super) const NFTA_LOOKUP_SET: u16 = 1;

/// The tables that have a base chain on the forward hook.
pub(crate) struct Ruleset {
    pub(crate) tables: Vec<Table>,
}

pub(crate) struct Table {
    pub(crate) family: &'static str,
    pub(crate) name: String,
    /// The base chains on the forward hook.
    pub(crate) forward: Vec<String>,
    pub(crate) chains: BTreeMap<String, Chain>,
    /// The sets and maps that rules refer to, each as the netlink attributes of its elements.
    pub(super) sets: BTreeMap<String, Vec<Vec<u8>>>,
}

#[derive(Default)]
pub(crate) struct Chain {
    pub(super) drops_by_policy: bool,
    pub(super) rules: Vec<Vec<Expression>>,
}

pub(super) struct Expression {
    pub(super) name: String,
    /// Its netlink attributes.
    pub(super) data: Vec<u8>,
}

impl Ruleset {
    pub(crate) fn read(socket: &mut Socket) -> io::Result<Self> {
        let mut tables = Vec::new();
        for (number, family) in [(NFPROTO_IPV4 as u8, "ip"), (NFPROTO_INET as u8, "inet")] {
            let listed = match list(socket, number, NFT_MSG_GETTABLE, |_| ()) {
                // A kernel without nf_tables.
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Vec::new(),
                listed => listed?,
            };
            let is_active =
                |table: &&Vec<u8>| field(table, NFTA_TABLE_FLAGS).unwrap_or(0) & NFT_TABLE_F_DORMANT == 0;
            let names = listed.iter().filter(is_active).filter_map(|table| name(table, NFTA_TABLE_NAME));
            let names: Vec<String> = names.filter(|name| !name.starts_with(PREFIX)).collect();
            if names.is_empty() {
                continue;
            }
            let chains = list(socket, number, NFT_MSG_GETCHAIN, |_| ())?;
            for name in names {
                let mut table = Table::with_chains(family, name, &chains);
                if !table.forward.is_empty() {
                    table.read_rules(socket, number)?;
                    tables.push(table);
                }
            }
        }
        Ok(Self { tables })
    }
}

impl Table {
    fn with_chains(family: &'static str, table: String, all: &[Vec<u8>]) -> Self {
        let (mut forward, mut chains) = (Vec::new(), BTreeMap::new());
        for chain in all.iter().filter(|chain| name(chain, NFTA_CHAIN_TABLE).as_ref() == Some(&table)) {
            let Some(name) = name(chain, NFTA_CHAIN_NAME) else { continue };
            let hook = attribute(chain, NFTA_CHAIN_HOOK).and_then(|hook| field(hook, NFTA_HOOK_HOOKNUM));
            if hook == Some(NF_INET_FORWARD as u32) {
                forward.push(name.clone());
            }
            let drops_by_policy = field(chain, NFTA_CHAIN_POLICY) == Some(libc::NF_DROP as u32);
            chains.insert(name, Chain { drops_by_policy, rules: Vec::new() });
        }
        Self { family, name: table, forward, chains, sets: BTreeMap::new() }
    }

    fn read_rules(&mut self, socket: &mut Socket, family: u8) -> io::Result<()> {
        let mut sets = BTreeSet::new();
        for rule in list(socket, family, NFT_MSG_GETRULE, |query| query.text(NFTA_RULE_TABLE, &self.name))? {
            let list = attributes(attribute(&rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default());
            let expression = |(_, content): (u16, &[u8])| Expression {
                name: name(content, NFTA_EXPR_NAME).unwrap_or_default(),
                data: attribute(content, NFTA_EXPR_DATA).unwrap_or_default().to_vec(),
            };
            let expressions: Vec<Expression> = list.map(expression).collect();
            let lookups = expressions.iter().filter(|expression| expression.name == "lookup");
            sets.extend(lookups.filter_map(|lookup| name(&lookup.data, NFTA_LOOKUP_SET)));
            if let Some(chain) = name(&rule, NFTA_RULE_CHAIN).and_then(|chain| self.chains.get_mut(&chain)) {
                chain.rules.push(expressions);
            }
        }
        for set in sets {
            let parts = list(socket, family, NFT_MSG_GETSETELEM, |query| {
                query.text(NFTA_SET_ELEM_LIST_TABLE, &self.name);
                query.text(NFTA_SET_ELEM_LIST_SET, &set);
            });
            let parts = match parts {
                // It was deleted meanwhile, and the notification of that follows.
                Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Vec::new(),
                parts => parts?,
            };
            let lists = parts.iter().filter_map(|part| attribute(part, NFTA_SET_ELEM_LIST_ELEMENTS));
            self.sets.insert(set, lists.flat_map(attributes).map(|(_, element)| element.to_vec()).collect());
        }
        Ok(())
    }
}

/// The attributes of each object of a kind.
fn list(
    socket: &mut Socket,
    family: u8,
    kind: i32,
    query: impl FnOnce(&mut Attributes<'_>),
) -> io::Result<Vec<Vec<u8>>> {
    let answers = socket.dump(message(kind), &[family, 0, 0, 0], query)?;
    Ok(answers.iter().filter_map(|content| Some(content.get(HEADER.len()..)?.to_vec())).collect())
}

/// An attribute that is a number in network byte order.
pub(super) fn field(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(attribute(attributes, kind)?.try_into().ok()?))
}

/// An attribute that is a text.
pub(super) fn name(attributes: &[u8], kind: u16) -> Option<String> {
    attribute(attributes, kind).map(text)
}

//! How a task joins a network.

use crate::discovery;

/// The variable with the id of a task's network.
pub const ID_VARIABLE: &str = "PROFFER_NETWORK_ID";
/// The variable with a task's address in its network.
pub const ADDRESS_VARIABLE: &str = "PROFFER_IP";
/// The variable with the name of the CNI configuration that connects a task.
pub const CNI_VARIABLE: &str = "PROFFER_CNI_CONFIG";
/// The most aliases of a task.
pub const ALIASES_MAX: usize = 16;

/// A task's place in a named network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Membership {
    /// The network's name.
    pub network: String,
    /// The bare names under which the network's other tasks find it.
    pub aliases: Vec<String>,
    /// Container ports that take no port of the node. The entries of `discovery.ports` after those of its host ports describe them.
    pub ports: Vec<u16>,
    /// The host ports that it holds only number its own ports, and are not published.
    pub unpublished: bool,
}

impl Membership {
    /// Membership of the network with this name.
    pub fn new(network: impl Into<String>) -> Self {
        Self { network: network.into(), ..Self::default() }
    }

    /// Checks the names and ports, and brings the aliases into their canonical form.
    ///
    /// # Errors
    /// The field that is wrong, and why.
    #[doc(hidden)]
    pub fn normalized(mut self) -> Result<Self, (&'static str, String)> {
        super::check_name(&self.network).map_err(|why| ("network", why))?;
        self.aliases = parse_aliases(&self.aliases.join(",")).map_err(|why| ("aliases", why))?;
        if self.ports.contains(&0) || self.ports.len() > discovery::PORTS_MAX {
            return Err((
                "ports",
                format!("must list at most {} ports from 1 to 65535", discovery::PORTS_MAX),
            ));
        }
        Ok(self)
    }
}

pub(crate) fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|word| !word.is_empty())
}

/// Parses aliases that are separated by commas.
///
/// # Errors
/// What they must be.
pub fn parse_aliases(list: &str) -> Result<Vec<String>, String> {
    let aliases: Vec<String> = words(list).map(str::to_ascii_lowercase).collect();
    match aliases.iter().find(|alias| !discovery::is_name(alias)) {
        Some(alias) => Err(format!("the alias `{}` {}", alias.escape_debug(), discovery::NAME_RULE)),
        None if aliases.len() > ALIASES_MAX => Err(format!("a task can have at most {ALIASES_MAX} aliases")),
        None => Ok(aliases),
    }
}

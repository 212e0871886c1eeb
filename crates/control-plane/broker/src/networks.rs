//! Operators' changes of named networks: resolves names, authorizes, and explains refusals before anything is proposed.

use proffer_registry::{NetworkError, Registry};
use proffer_types::call::ReplyId;
use proffer_types::command::{AdminId, Command, Refusal};
use proffer_types::event::Refused;
use proffer_types::network::{NamedNetwork, NetworkOrder, Peer};
use proffer_types::{Action, Object, Role, Sight};

use crate::Broker;

/// The network that a caller means by `NAME` or `TEAM/NAME`, among those that it sees.
///
/// # Errors
/// There is none, or there are several.
pub fn find_network<'a>(
    registry: &'a Registry,
    sight: &Sight,
    reference: &str,
) -> Result<&'a NamedNetwork, Refused> {
    let found =
        registry.networks().filter(|network| network.is_called(reference) && sight.sees_network(network));
    match found.collect::<Vec<_>>()[..] {
        [] => Err(Refused::Claim {
            refusal: Refusal::UnknownNetwork,
            message: format!("no network `{reference}`: `proffer network list` shows them"),
        }),
        [network] => Ok(network),
        ref several => {
            let names: Vec<String> = several.iter().map(|network| network.full_name()).collect();
            Err(Refused::Invalid {
                field: "name".into(),
                reason: format!("is ambiguous: use one of {}", names.join(", ")),
            })
        }
    }
}

impl Broker {
    pub(crate) fn change_network(
        &mut self,
        registry: &Registry,
        sight: &Sight,
        reply: Option<ReplyId>,
        call: AdminId,
        order: NetworkOrder<String>,
    ) -> Result<(), Refused> {
        // A retry may name a network that its first attempt has removed.
        if let Some(answer) = registry.admin_answer(call.request) {
            self.answer(reply, crate::calls::reply_of(answer));
            return Ok(());
        }
        let changed = |reference: &str| -> Result<u64, Refused> {
            let network = find_network(registry, sight, reference)?;
            sight.check_network(&network.roles)?;
            Ok(network.id)
        };
        let source = |from: Peer<String>| -> Result<Peer, Refused> {
            let Peer::Network(reference) = from else { return Ok(Peer::Nodes) };
            // A team may admit a network that it does not see, if it knows the full name.
            let named = registry.networks().find(|network| network.full_name() == reference);
            Ok(Peer::Network(named.map_or_else(|| find_network(registry, sight, &reference), Ok)?.id))
        };
        let order = match order {
            NetworkOrder::Create { definition, .. } => {
                sight.check_network(&definition.roles)?;
                let for_cluster = sight.check_network(&[Role::star()]);
                // A CNI network belongs to the site, and no rule restricts what its tasks reach.
                if definition.cni.is_some() {
                    for_cluster.clone()?;
                }
                NetworkOrder::Create {
                    definition,
                    settings: self.network_settings(registry),
                    by_team: for_cluster.is_err(),
                }
            }
            NetworkOrder::RotateKeys => {
                sight.check(Action::ChangeMasters, Object::Cluster)?;
                NetworkOrder::RotateKeys
            }
            NetworkOrder::Remove(network) => NetworkOrder::Remove(changed(&network)?),
            NetworkOrder::Allow { network, from, ports } => {
                NetworkOrder::Allow { network: changed(&network)?, from: source(from)?, ports }
            }
            NetworkOrder::Deny { network, from, ports } => {
                NetworkOrder::Deny { network: changed(&network)?, from: source(from)?, ports }
            }
        };
        registry.check_network_order(&order).map_err(|error| match error {
            NetworkError::Exists(_) => {
                Refused::Claim { refusal: Refusal::NetworkExists, message: error.to_string() }
            }
            _ => Refused::NotNow { reason: error.to_string() },
        })?;
        self.propose_admin(
            registry,
            sight.caller().clone(),
            reply,
            call,
            Command::ChangeNetwork { call, order },
        );
        Ok(())
    }
}

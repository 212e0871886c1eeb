//! `proffer network`

use proffer_client::networks::{NewNetwork, admits};
use proffer_client::orders::RotateNetworkKeysRequest;
use proffer_records::{NamedNetwork, NetworkCheck, NetworkDetails};
use proffer_types::Role;
use proffer_types::network::encryption::State;

use super::Cluster;
use crate::args::network::{CreateArgs, Driver, NetworkVerb, RuleArgs};
use crate::fail::{Code, Failure};
use crate::render::{self, Out};

/// Returns the exit code.
pub(crate) async fn network(cluster: &Cluster, verb: NetworkVerb, out: &Out) -> Result<u8, Failure> {
    let admin = &cluster.admin;
    let shown = match verb {
        NetworkVerb::List => {
            return out
                .list(&Vec::from_iter(admin.networks().await?.into_iter().map(NamedNetwork::from)))
                .map(|()| 0);
        }
        NetworkVerb::Check(it) => {
            let check = NetworkCheck::from(admin.check_network(&it.network).await?);
            out.said(&check, &render::network::check(&check))?;
            return Ok((!check.problems.is_empty()).into());
        }
        NetworkVerb::Remove { named: it, yes } => {
            let mut users = Vec::new();
            // The removal reports what is wrong with the name.
            if let Some(found) = admin.network(&it.network).await.ok().and_then(|it| it.network) {
                let name = format!("{}/{}", found.team, found.name);
                users = super::used_by::report(cluster, "network", &name, !yes && found.tasks == 0).await?;
            }
            admin.remove_network(&it.network).await?;
            let text = format!("removed network {}", render::text::clean(&it.network));
            return out
                .said(&serde_json::json!({ "removed": it.network, "used_by": users }), &text)
                .map(|()| 0);
        }
        NetworkVerb::RotateKeys => {
            admin.order(RotateNetworkKeysRequest::default()).await?;
            let setting = super::encryption::follow(cluster, State::On, out).await?;
            return out.said(&setting, "replaced the keys of all agents").map(|()| 0);
        }
        NetworkVerb::Show(it) => it.network,
        NetworkVerb::Create(mut args) => {
            if args.role.is_empty() {
                let missing =
                    || Failure::new(Code::Usage, "the network needs a role").next("add --role ROLE");
                args.role.push(super::own_role::only(cluster).await.ok_or_else(missing)?);
            }
            let new = definition(args)?;
            admin.create_network(&new).await?;
            format!("{}/{}", new.roles[0].team(), new.name)
        }
        NetworkVerb::Allow(RuleArgs { to, from, ports }) => {
            admin.allow_network(&to.network, &from.to_string(), &ports.unwrap_or_default()).await?;
            to.network
        }
        NetworkVerb::Deny(RuleArgs { to, from, ports }) => {
            admin.deny_network(&to.network, &from.to_string(), &ports.unwrap_or_default()).await?;
            to.network
        }
    };
    let details = NetworkDetails::new(admin.network(&shown).await?, cluster.cell());
    render::network::show(out, &details).map(|()| 0)
}

fn definition(args: CreateArgs) -> Result<NewNetwork, Failure> {
    if args.cni_config.is_some() && args.driver != Driver::Cni {
        return Err(
            Failure::new(Code::Usage, "--cni-config is only for a CNI network").next("add --driver cni")
        );
    }
    let mut new = NewNetwork::new(&args.name, Role::star());
    (new.roles, new.block, new.internal) = (args.role, args.block, args.internal);
    new.subnet = args.subnet.map(|subnet| subnet.to_string());
    new.cni_config = (args.driver == Driver::Cni).then(|| args.cni_config.unwrap_or(args.name));
    Ok(new)
}

/// The role in which a task joins a network: `role`, or in place of the default role the network's own.
pub(crate) async fn role_in(cluster: &Cluster, name: &str, role: &Role) -> Result<Role, Failure> {
    let mut networks = cluster.admin.networks().await?;
    networks.retain(|network| network.name == name);
    if networks.iter().any(|network| admits(network, role)) {
        return Ok(role.clone());
    }
    let roles: Vec<&str> = networks.iter().flat_map(|network| &network.roles).map(String::as_str).collect();
    match roles[..] {
        [] => Err(Failure::new(Code::NotFound, format!("there is no network `{name}`"))
            .next(format!("create it with `proffer network create {name} --role '{role}'`"))),
        [only] if *role == Role::star() => {
            crate::parse::role(only).map_err(|why| Failure::new(Code::Failed, why))
        }
        _ => {
            Err(Failure::new(Code::Denied, format!("tasks of role {role} may not join the network `{name}`"))
                .next(format!("use --role with one of {}", roles.join(", "))))
        }
    }
}

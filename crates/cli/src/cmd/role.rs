//! `proffer role`

use proffer_client::admin::Error;
use proffer_records::Role;
use proffer_types::roles::{RoleChange, RoleSettings};

use super::Cluster;
use crate::args::role::RoleVerb;
use crate::fail::Failure;
use crate::render::Out;

pub(crate) async fn role(cluster: &Cluster, verb: RoleVerb, out: &Out) -> Result<(), Failure> {
    let admin = &cluster.admin;
    let (change, force) = match verb {
        RoleVerb::List => return out.list(&Vec::from_iter(admin.roles().await?.into_iter().map(Role::from))),
        RoleVerb::Show { role } => return out.show(&Role::from(admin.role(&role).await?)),
        RoleVerb::Set { role, settings, force } => (settings.of(role), force),
        RoleVerb::Unset { role, weight, guarantee, limit, lend } => {
            let all = !(weight || guarantee || limit || lend);
            let defaults = RoleChange::to(role, RoleSettings::default());
            let change = RoleChange {
                role: defaults.role,
                weight_milli: defaults.weight_milli.filter(|_| all || weight),
                guarantee: defaults.guarantee.filter(|_| all || guarantee),
                limit: defaults.limit.filter(|_| all || limit),
                lend: defaults.lend.filter(|_| all || lend),
            };
            (change, false)
        }
    };
    admin.set_roles(std::slice::from_ref(&change), force).await.map_err(refusal)?;
    out.show(&Role::from(admin.role(&change.role).await?))
}

/// Names flags instead of the fields of the request.
pub(super) fn refusal(error: Error) -> Failure {
    let failure = Failure::from(error);
    let what = failure.what.replace("roles[0].", "--").replace("force it", "pass --force");
    Failure { what, ..failure }
}

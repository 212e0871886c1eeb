//! Advice for a command that was denied.
//!
//! Most commands read something before they change it. If that read is denied, the master advises a grant that allows the read
//! and not the command.

use proffer_client::access::{self, CheckAccessRequest};
use proffer_types::access::{Permission, Subtree};
use proffer_types::record::GrantExpression;

use crate::args::access::{AuthVerb, SecretVerb, TokenVerb};
use crate::args::role::RoleVerb;
use crate::args::volume::{ReservationVerb, VolumeVerb};
use crate::args::{AdminVerb, AgentVerb, FrameworkVerb, ImageVerb, MasterVerb, Verb};
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::render::text::clean;

/// The permissions that a command needs, as far as its arguments tell.
pub(crate) fn needs(verb: &Verb) -> Vec<(Permission, Subtree)> {
    let everywhere = |action| vec![(action, Subtree::All)];
    let in_role =
        |role: &proffer_types::Role| vec![(Permission::ChangeVolumes, Subtree::Below(role.clone()))];
    let to_grant = |grant: &GrantExpression, users: &[String]| {
        (Permission::ChangeAccess, grant.with_users(users.to_vec()).scope())
    };
    match verb {
        Verb::Agent(AgentVerb::Gone { revoke: true, .. })
        | Verb::Auth(AuthVerb::JoinToken(_) | AuthVerb::Provider(_))
        | Verb::Admin(AdminVerb::FinishRestore)
        | Verb::Framework(FrameworkVerb::Give { .. }) => everywhere(Permission::ChangeAccess),
        Verb::Agent(
            AgentVerb::Drain(_)
            | AgentVerb::Deactivate { .. }
            | AgentVerb::Reactivate { .. }
            | AgentVerb::Gone { .. },
        )
        | Verb::Image(ImageVerb::Pull { .. } | ImageVerb::Prune { .. }) => {
            everywhere(Permission::ChangeAgents)
        }
        Verb::Role(RoleVerb::Set { .. } | RoleVerb::Unset { .. }) => everywhere(Permission::ChangeRoles),
        Verb::Master(MasterVerb::Add { .. } | MasterVerb::Remove { .. } | MasterVerb::Transfer { .. })
        | Verb::Admin(AdminVerb::FinishUpgrade)
        | Verb::Auth(
            AuthVerb::RotateKey | AuthVerb::RotateCa | AuthVerb::RetireCa | AuthVerb::RequireTls { .. },
        ) => everywhere(Permission::ChangeMasters),
        Verb::Auth(AuthVerb::Grant(args) | AuthVerb::Withdraw(args)) => {
            vec![to_grant(&args.grant, &args.as_user)]
        }
        Verb::Auth(AuthVerb::Token(TokenVerb::Create(args))) => {
            args.grant.iter().map(|grant| to_grant(grant, &args.as_user)).collect()
        }
        Verb::Secret(SecretVerb::Put { secret } | SecretVerb::Delete { secret, .. }) => {
            vec![(Permission::ChangeSecret, Subtree::Below(secret.role.clone()))]
        }
        Verb::Run(args) => {
            let secrets =
                args.secret.iter().map(|it| &it.role).chain(args.secret_env.iter().map(|it| &it.role));
            let secrets = secrets.map(|role| (Permission::UseSecret, Subtree::Below(role.clone())));
            let launch = if args.host_access().is_elevated() {
                Permission::LaunchPrivileged
            } else {
                Permission::Launch
            };
            secrets.chain([(launch, Subtree::Below(args.role.clone()))]).collect()
        }
        Verb::Volume(VolumeVerb::Create { name, .. }) => in_role(name.role()),
        Verb::Volume(VolumeVerb::Adopt(copy) | VolumeVerb::Destroy { copy, .. }) => {
            in_role(copy.volume.role())
        }
        Verb::Reservation(
            ReservationVerb::Add { reservation, .. } | ReservationVerb::Remove { reservation, .. },
        ) => in_role(&reservation.role),
        _ => Vec::new(),
    }
}

/// The node's Unix user that a command launches tasks as, if it names one.
pub(crate) fn user(verb: &Verb) -> Option<String> {
    let Verb::Run(args) = verb else { return None };
    args.user.clone().filter(|_| args.image.is_none() || args.host_access().is_elevated())
}

/// Replaces a denial that advises a grant by one about the first of `needs` that the caller lacks.
pub(crate) async fn refine(
    cluster: &Cluster,
    needs: Vec<(Permission, Subtree)>,
    user: Option<String>,
    failure: Failure,
) -> Failure {
    // Anything after the advice, such as an unknown outcome, must not be lost.
    let advises =
        failure.what.contains("`proffer auth grant ") && !failure.what.contains("outcome is unknown");
    // The refusal of one task in an Accept names no grant at all.
    let is_refused = failure.code == Code::NotStarted && failure.what.contains("refused: DENIED");
    if !(is_refused || (failure.code == Code::Denied && advises)) {
        return failure;
    }
    match require(cluster, needs, user).await {
        Ok(()) => failure,
        Err(Failure { what, next, .. }) if next.is_empty() => Failure { what, ..failure },
        Err(denial) => Failure { code: failure.code, ..denial },
    }
}

/// Fails with a denial about the first of `needs` that the caller is known to lack.
pub(crate) async fn require(
    cluster: &Cluster,
    needs: Vec<(Permission, Subtree)>,
    user: Option<String>,
) -> Result<(), Failure> {
    for (action, roles) in needs {
        let request = CheckAccessRequest {
            action: action.name().into(),
            role: roles.to_string(),
            user: user
                .clone()
                .filter(|_| matches!(action, Permission::Launch | Permission::LaunchPrivileged))
                .unwrap_or_default(),
            ..Default::default()
        };
        // Older masters do not know every permission.
        let Ok(answer) = access::check(&cluster.admin, request).await else { continue };
        let Some(grant) = answer.grant.filter(|_| !answer.allowed) else { continue };
        let caller = clean(&answer.caller);
        let account = caller.strip_prefix("account ").unwrap_or(&caller);
        let users = super::user_flag(&grant.users);
        let next = match grant.roles == "*" {
            true => "or name a role that the account has a grant on, with --role",
            false => "",
        };
        let place = match roles {
            Subtree::All => "for the whole cluster".to_owned(),
            Subtree::Below(role) => format!("in role {role}"),
        };
        let what = format!(
            "{caller} lacks the permission {} {place}: an administrator can allow it with `proffer auth grant {account} {}:{}{users}`",
            action.name(),
            grant.policy,
            grant.roles
        );
        return Err(Failure::new(Code::Denied, what).next(next));
    }
    Ok(())
}

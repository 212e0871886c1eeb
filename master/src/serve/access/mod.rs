//! Who may come in: nodes that join, and what administrators say of accounts, tokens and secrets.

mod answers;
pub(super) mod delegation;
mod orders;
pub(super) mod providers;
mod running;

use std::time::Duration;

use proffer_identity::seal::ClusterKey;
use proffer_identity::token::{Kind, Token};
use proffer_registry::Registry;
use proffer_types::access::Permission;
use proffer_types::access::{AccessOrder, KeyId, NodeKind, NodeRole, Protection, Subtree, TokenId};
use proffer_types::call::Call;
use proffer_types::command::{AdminId, Rejection};
use proffer_types::event::Refused;
use proffer_types::maintenance::Moment;
use proffer_types::record::{Grant, Rights};
use proffer_types::{Action, Caller, ErrorReason, MasterId, Object, Role, Sight};
use proffer_wire::access::v1 as pb;
use proffer_wire::access::v1::access_service_server::AccessService;
use proffer_wire::access::v1::change_access_request::Order;
use proffer_wire::malformed::{InvalidField, Malformed};
use proffer_wire::rows::ReadOptions;
use proffer_wire::{from_proto, status};
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};
use tracing::info;

use super::admin::stamp;
use super::scheduler::settle;
use super::{Connection, connection};
use crate::driver::{Handle, View};
use crate::security::{Keeper, KeyRefusal, Proof, Security};
use crate::seen::Seen;

/// How long to wait until authentication reflects a committed change. It takes a moment.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the access service.
#[derive(Clone)]
pub(crate) struct Access {
    handle: Handle,
    security: Security,
    keeper: Keeper,
    running: running::Running,
}

/// A field of a request that cannot be used.
pub(super) fn invalid(path: &str, reason: impl Into<String>) -> Status {
    let field = InvalidField { path: path.into(), reason: reason.into() };
    status::malformed(&Malformed::Invalid { fields: vec![field], more: 0 })
}

pub(super) fn refused(refusal: KeyRefusal) -> Status {
    match refusal {
        KeyRefusal::Refused(refused) => status::refused(&refused),
        other => status::status(Code::FailedPrecondition, ErrorReason::Keys, other.to_string(), &[]),
    }
}

impl Access {
    pub(crate) fn new(handle: Handle, security: Security, keeper: Keeper) -> Self {
        Self { handle, security, keeper, running: running::Running::default() }
    }

    async fn view(&self, sight: Sight, read: ReadOptions) -> Result<View, Status> {
        let view = self.handle.view(sight, read.linearizable, read.min_index).await;
        view.map_err(|refused| status::refused(&refused))
    }

    async fn order(&self, sight: Sight, call: AdminId, order: AccessOrder) -> Result<u64, Status> {
        let reply = self.handle.call(sight, Call::ChangeAccess { call, order }).await;
        Ok(settle(reply.map_err(|refused| status::refused(&refused))?)?.index())
    }

    /// The caller's own session, if the order revokes it. Signing out needs no permission.
    fn own_session(&self, connection: &Connection, order: Option<&Order>) -> Option<TokenId> {
        let Some(Order::RevokeToken(pb::RevokeToken { id })) = order else { return None };
        let (own, current) =
            (connection.token().filter(|it| it.to_string() == *id)?, self.security.current());
        current.known.access.account_of_token(own)?.1.session.is_some().then_some(own)
    }

    /// What a node that has joined is told.
    async fn welcome(&self, registry: &Seen, key: KeyId) -> Result<pb::JoinResponse, Status> {
        let access = registry.access();
        let node = access.node(key).ok_or_else(|| status::refused(&Refused::OutcomeUnknown))?;
        let master = match node.role {
            NodeRole::Agent(_) => None,
            NodeRole::Master(master) => {
                let keyring = self.keeper.keyring().await.map_err(refused)?;
                let authority = access.authorities().last().map(|authority| pb::Authority {
                    sealed_key: authority.key.clone().into(),
                    ..answers::authority(authority)
                });
                let cluster_key = keyring.cluster_key.text().to_string();
                Some(pb::MasterKeys { master_id: master.0, cluster_key, authority })
            }
        };
        let masters = registry.masters().iter().filter(|master| !master.leaves);
        Ok(pb::JoinResponse {
            cluster_id: registry.cluster().unwrap_or_default().to_string(),
            authorities: access.authorities().iter().map(|a| a.certificate.clone().into()).collect(),
            masters: masters
                .map(|master| pb::MasterAddress { id: master.id.0, address: master.address.clone() })
                .collect(),
            master,
        })
    }
}

/// A token's end in words: the log says only that it has ended.
fn ended(rejection: Rejection, until: Moment) -> Status {
    if rejection != Rejection::JoinTokenExpired {
        return status::rejected(rejection);
    }
    let when = proffer_records::text::time(until.wall_ms);
    let text = format!("the join token expired at {when}: create a new one with `proffer auth join-token`");
    status::status(Code::Unauthenticated, ErrorReason::TokenEnded, text, &[])
}

/// Whether there is anything that the caller may change of secrets, or of everything else here.
fn may_change_some(connection: &Connection, secrets: bool) -> Result<(), Status> {
    connection.may(if secrets { Action::ChangeSecret } else { Action::ChangeAccess }, Object::Any)
}

/// Whether the caller may change something in a part of the role tree.
fn may_change(connection: &Connection, action: Action, roles: &Subtree) -> Result<(), Status> {
    match roles {
        Subtree::All => connection.may(action, Object::Cluster),
        Subtree::Below(role) => connection.may(action, Object::Role { role, own: false, user: None }),
    }
}

/// Whether the caller may give or withdraw a grant: nobody gives more than they have.
fn may_grant(
    connection: &Connection,
    registry: &Registry,
    account: &str,
    grant: &Grant,
) -> Result<(), Status> {
    connection.sight.check_delegation(grant).map_err(|denied| connection.denied(&denied))?;
    may_change_account(connection, registry, account)
}

/// Whether the caller may create tokens for an account, or remove it: only if they could give all of its grants.
/// Otherwise a token for another account would escalate their privileges.
fn may_change_account(connection: &Connection, registry: &Registry, account: &str) -> Result<(), Status> {
    let Some(account) = registry.access().account(account) else { return Ok(()) };
    // One without grants may have had larger ones, and get them back.
    if account.grants.is_empty() {
        connection.may(Action::ChangeAccess, Object::Cluster)?;
    }
    let checked = account.grants.iter().try_for_each(|grant| connection.sight.check_delegation(grant));
    checked.map_err(|denied| connection.denied(&denied))
}

#[tonic::async_trait]
impl AccessService for Access {
    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinResponse>, Status> {
        let connection = connection(&request)?;
        let request = request.into_inner();
        let Proof::Key { id: key, .. } = *connection.proof() else {
            return Err(invalid("token", "a node must join over TLS with its own key"));
        };
        let token = Token::parse_as(Kind::Join, &request.token)
            .map_err(|error| invalid("token", error.to_string()))?;
        let state = self.handle.state().await.map_err(|refused| status::refused(&refused))?;
        let known = state.registry.access().join_token(token.id());
        let known = known.filter(|known| token.has_secret(&known.secret));
        let known = known.ok_or_else(|| status::rejected(Rejection::UnknownJoinToken))?;
        let joined = state.registry.access().node(key).is_some();
        let now = Moment { at: state.registry.time(), wall_ms: now_ms() };
        if let Some(rejection) = known.end(now).filter(|_| !joined) {
            return Err(ended(rejection, known.until));
        }
        let master = match (known.node, request.master_id) {
            (NodeKind::Agent, 0) | (NodeKind::Master, 0) => None,
            // `proffer join` learns a token's kind from this refusal, which needs no log entry.
            (NodeKind::Master, u64::MAX) => return Err(status::rejected(Rejection::UnknownMaster)),
            (NodeKind::Master, id) => Some(MasterId(id)),
            (NodeKind::Agent, _) => return Err(status::rejected(Rejection::JoinTokenForOther)),
        };
        self.security.check_audit().await?;
        let name: String = request.hostname.chars().filter(|c| !c.is_control()).take(255).collect();
        info!(%key, token = %token.id(), name, "a new {} joins", known.node.name());
        let order = AccessOrder::Admit { key, kind: known.node, name, token: Some(token.id()), master };
        // The same key and token are the same call, however often they come.
        let mut same = [0; 16];
        same.iter_mut().zip(key.0.iter().zip(known.secret)).for_each(|(to, (a, b))| *to = a ^ b);
        let call = AdminId {
            request: proffer_types::RequestId(u128::from_be_bytes(same).max(1)),
            time: state.registry.time(),
        };
        let node = Sight::new(Caller::anonymous(), Rights::Nobody);
        let index = self.order(node.clone(), call, order).await?;
        // Its next request authenticates with this key.
        let _ = timeout(PUBLISH_TIMEOUT, self.security.until(|access| access.node(key).is_some())).await;
        let view = self.view(node, ReadOptions { min_index: index, linearizable: false }).await?;
        Ok(Response::new(self.welcome(&view.registry, key).await?))
    }

    async fn change_access(
        &self,
        request: Request<pb::ChangeAccessRequest>,
    ) -> Result<Response<pb::ChangeAccessResponse>, Status> {
        let connection = connection(&request)?;
        let caller = connection.caller().clone();
        let request = request.into_inner();
        let is_secret = matches!(request.order, Some(Order::PutSecret(_) | Order::DeleteSecret(_)));
        // First what this order needs, so that a denial advises a grant that allows it.
        if let Some((action, roles)) = request.order.as_ref().and_then(orders::scope) {
            may_change(&connection, action, &roles)?;
        }
        let own_session = self.own_session(&connection, request.order.as_ref());
        if own_session.is_none() {
            may_change_some(&connection, is_secret)?;
        }
        let call = from_proto::admin_call(request.call).map_err(|error| status::malformed(&error))?;
        let order = request.order.ok_or_else(|| invalid("order", "it is missing"))?;
        let needs_no_keys =
            matches!(order, Order::Secure(_)) || (is_secret && self.keeper.stores_unencrypted());
        if *connection.rights() == Rights::Open && !needs_no_keys {
            return Err(refused(KeyRefusal::Open));
        }
        let state = self.handle.state().await.map_err(|refused| status::refused(&refused))?;
        let registry = &state.registry;
        let now = Moment { at: registry.time(), wall_ms: now_ms() };
        // What was done already is answered again, whatever is true by now.
        let repeated = registry.admin_answer(call.request).is_some();
        if !repeated {
            self.security.check_audit().await?;
        }
        let _keys =
            if matches!(order, Order::PutSecret(_)) { Some(self.keeper.hold_keys().await) } else { None };
        let mut masters_without_keys = Vec::new();
        let order = match order {
            Order::Secure(pb::Secure {}) => {
                connection.may(Action::ChangeMasters, Object::Cluster)?;
                self.keeper.secure(&caller, Protection::Optional).await.map_err(refused)?;
                None
            }
            Order::RequireEncryption(pb::RequireEncryption { force }) => {
                connection.may(Action::ChangeMasters, Object::Cluster)?;
                if !force && !repeated {
                    self.keeper
                        .is_ready_to_require(registry)
                        .map_err(|reason| status::refused(&Refused::NotNow { reason }))?;
                }
                Some(AccessOrder::Protect(Protection::Required))
            }
            Order::RotateAuthority(pb::RotateAuthority {}) => {
                connection.may(Action::ChangeMasters, Object::Cluster)?;
                if repeated { None } else { Some(self.keeper.rotate(&caller).await.map_err(refused)?) }
            }
            Order::RetireAuthorities(pb::RetireAuthorities {}) => {
                connection.may(Action::ChangeMasters, Object::Cluster)?;
                let below = registry.access().authorities().last().map_or(0, |last| last.number);
                if !repeated {
                    self.keeper.is_taken_up(registry, below).await.map_err(refused)?;
                }
                Some(AccessOrder::RetireAuthorities { below })
            }
            Order::ReplaceKeys(pb::ReplaceKeys { stolen }) => {
                connection.may(Action::ChangeMasters, Object::Cluster)?;
                let (keeper, caller) = (self.keeper.clone(), caller.clone());
                let change = async move { keeper.replace_keys(&caller, call, stolen).await.map_err(refused) };
                let left_out = self.running.once(call.request, change).await?;
                masters_without_keys.extend(left_out.iter().map(|master| master.0));
                None
            }
            Order::PutSecret(secret) => {
                let (role, name) = orders::secret_name(&secret.role, &secret.name)?;
                connection.may(Action::ChangeSecret, Object::Role { role: &role, own: false, user: None })?;
                let (sealed, sealed_with) =
                    self.keeper.seal(&role, &name, &secret.value).await.map_err(refused)?;
                Some(orders::put_secret(role, name, &secret.value, sealed, sealed_with, now)?)
            }
            Order::RevokeToken(_) if own_session.is_some() => {
                own_session.map(|token| AccessOrder::RevokeToken { token })
            }
            order => Some(orders::parse(&connection, registry, order, now)?),
        };
        let index = match order {
            Some(order) => self.order(connection.sight(), call, order).await?,
            None => registry.applied(),
        };
        let view =
            self.view(connection.sight(), ReadOptions { min_index: index, linearizable: true }).await?;
        Ok(Response::new(pb::ChangeAccessResponse { view: Some(stamp(&view)), masters_without_keys }))
    }

    async fn prepare_keys(
        &self,
        request: Request<pb::PrepareKeysRequest>,
    ) -> Result<Response<pb::PrepareKeysResponse>, Status> {
        let text = request.into_inner().cluster_key;
        if !text.is_empty() {
            let key = ClusterKey::parse(&text).map_err(|error| invalid("cluster_key", error.to_string()))?;
            self.keeper.prepare(key).map_err(refused)?;
        }
        Ok(Response::new(pb::PrepareKeysResponse { authority: self.keeper.signed_by() }))
    }

    async fn get_access(
        &self,
        request: Request<pb::GetAccessRequest>,
    ) -> Result<Response<pb::GetAccessResponse>, Status> {
        let connection = connection(&request)?;
        let request = request.into_inner();
        may_change_some(&connection, request.only_secrets)?;
        let view = self.view(connection.sight(), from_proto::read_options(request.read)).await?;
        let sees = |roles: &Subtree| {
            !request.only_secrets && may_change(&connection, Action::ChangeAccess, roles).is_ok()
        };
        let secrets = |roles: &Subtree| may_change(&connection, Action::ChangeSecret, roles).is_ok();
        let mut answer = answers::access(view.registry.access(), &sees, &secrets);
        answer.view = Some(stamp(&view));
        answer.plain_callers = if sees(&Subtree::All) { self.keeper.plain_callers() } else { Vec::new() };
        Ok(Response::new(answer))
    }

    async fn check_access(
        &self,
        request: Request<pb::CheckAccessRequest>,
    ) -> Result<Response<pb::CheckAccessResponse>, Status> {
        let connection = connection(&request)?;
        let request = request.into_inner();
        let action = Permission::ALL.iter().copied().find(|it| it.name() == request.action);
        let is_privileged = action == Some(Permission::LaunchPrivileged);
        let action = action.ok_or_else(|| {
            let names: Vec<&str> = Permission::ALL.iter().map(|action| action.name()).collect();
            invalid("action", format!("must be one of {}", names.join(", ")))
        })?;
        let role = Some(&request.role).filter(|role| !role.is_empty() && *role != "/");
        let role = role
            .map(|role| Role::new(role))
            .transpose()
            .map_err(|error| invalid("role", error.to_string()))?;
        let user = Some(request.user.as_str()).filter(|user| !user.is_empty());
        // As in a launch, the permission includes root, and the default role is `*`.
        let user = user.filter(|user| !(is_privileged && *user == "root"));
        let role = role.or_else(|| is_privileged.then(Role::star));
        let object = match &role {
            // Whether it may be done to one's own: what is somebody else's has no name here.
            Some(role) => Object::Role { role, own: true, user },
            None => Object::Cluster,
        };
        let (caller, rights) = if request.account.is_empty() {
            (connection.caller().clone(), connection.rights().clone())
        } else {
            connection.may(Action::ChangeAccess, Object::Any)?;
            let state = self.handle.state().await.map_err(|refused| status::refused(&refused))?;
            may_change_account(&connection, &state.registry, &request.account)?;
            let account = state.registry.access().account(&request.account);
            let account = account.ok_or_else(|| status::rejected(Rejection::UnknownAccount))?;
            let kind = proffer_types::CallerKind::Account;
            let caller = Caller { principal: account.name.clone(), kind, revision: account.revision };
            (caller, Rights::Granted(account.grants.clone()))
        };
        let mut response =
            Response::new(answers::verdict(&caller, rights.authorize(&caller, action, object)));
        if let Rights::Granted(grants) = &rights {
            // The SDK exposes the message as a struct, which cannot grow. Clients limit the size of headers.
            let mut room = 4_096_usize;
            let texts = grants
                .iter()
                .map(ToString::to_string)
                .take_while(|text| room.checked_sub(text.len() + 1).map(|rest| room = rest).is_some());
            if let Ok(value) = Vec::from_iter(texts).join(" ").parse() {
                response.metadata_mut().insert("proffer-grants", value);
            }
        }
        Ok(response)
    }
}

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    now.as_millis() as u64
}

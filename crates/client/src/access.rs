//! Who may come in, and what they may do: joins nodes, and reads and changes accounts, tokens, nodes and secrets.
//!
//! Like all calls of [`AdminClient`], these find the leader, and changes are executed once at most.

use std::sync::Arc;
use std::time::Duration;

use proffer_identity::Trust;
use proffer_identity::token::{Kind, Token, TokenError};
use proffer_types::{ClusterId, LaunchId, MasterId};
use proffer_wire::access::v1::access_service_client::AccessServiceClient;
use proffer_wire::agent::v1::GetSecretsRequest;
use proffer_wire::agent::v1::agent_service_client::AgentServiceClient;
use proffer_wire::to_proto;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::admin::{AdminClient, Error, fresh};
use crate::channel::{self, Channel, RECEIVE_BYTES_MAX};
use crate::credentials::Credentials;

pub use proffer_wire::access::v1::change_access_request::Order;
pub use proffer_wire::access::v1::*;

/// How long a join is tried. Whoever has mistyped an address must not wait for long.
const JOIN_DEADLINE: Duration = Duration::from_secs(5);
/// How long another master may take to store a key.
const PREPARE_DEADLINE: Duration = Duration::from_secs(3);

/// Changes accounts, tokens, nodes, secrets, or how connections are protected.
///
/// # Errors
/// If the leader refuses it, or there is none.
pub async fn change(client: &AdminClient, order: Order) -> Result<ChangeAccessResponse, Error> {
    let what = "change the access configuration";
    let call = Some(to_proto::admin_call(client.new_call().await?));
    let request = ChangeAccessRequest { call, order: Some(order) };
    let answer = client.ask_change(what, async |c| service(c).change_access(request.clone()).await).await?;
    client.seen_in(what, answer.view.clone())?;
    Ok(answer)
}

/// Reads everything that there is of these, secrets' values excepted.
///
/// # Errors
/// If the leader refuses it, or there is none.
pub async fn get(client: &AdminClient) -> Result<GetAccessResponse, Error> {
    read(client, "read the access configuration", false).await
}

/// Reads which secrets there are, without their values.
///
/// # Errors
/// If the leader refuses it, or there is none.
pub async fn list_secrets(client: &AdminClient) -> Result<Vec<Secret>, Error> {
    Ok(read(client, "list secrets", true).await?.secrets)
}

async fn read(
    client: &AdminClient,
    what: &'static str,
    only_secrets: bool,
) -> Result<GetAccessResponse, Error> {
    let request = GetAccessRequest { read: fresh(), only_secrets };
    let answer = client.ask_any(what, async |c| service(c).get_access(request).await).await?;
    client.seen_in(what, answer.view.clone())?;
    Ok(answer)
}

/// Returns who the caller is to the masters, and its grants.
///
/// # Errors
/// If its credentials are refused, or there is no leader.
pub async fn identify(client: &AdminClient) -> Result<(String, Vec<String>), Error> {
    let request =
        CheckAccessRequest { action: crate::Permission::KillTask.to_string(), ..Default::default() };
    let call = async |channel| {
        let response = service(channel).check_access(request.clone()).await?;
        let header = response.metadata().get("proffer-grants").and_then(|it| it.to_str().ok());
        let grants = header.unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        Ok(response.map(|answer| (answer.caller, grants)))
    };
    client.ask_any("check the credentials", call).await
}

/// Asks whether an account may do something, and which grant decides.
///
/// ```no_run
/// # use proffer_client::{AdminClient, Permission, access::{self, CheckAccessRequest}};
/// # async fn example(client: AdminClient) -> Result<bool, Box<dyn std::error::Error>> {
/// let request = CheckAccessRequest { action: Permission::KillTask.to_string(), ..Default::default() };
/// Ok(access::check(&client, request).await?.allowed)
/// # }
/// ```
///
/// # Errors
/// If the leader refuses to say, or there is none.
pub async fn check(client: &AdminClient, request: CheckAccessRequest) -> Result<CheckAccessResponse, Error> {
    let what = "check permissions";
    client.ask_any(what, async |c| service(c).check_access(request.clone()).await).await
}

/// Gives another master the next cluster key, or only asks which authority has signed its certificate. For masters.
///
/// # Errors
/// If it does not answer within seconds, or refuses.
pub async fn prepare_keys(
    master: &str,
    credentials: Credentials,
    cluster_key: &str,
) -> Result<PrepareKeysResponse, Error> {
    let client =
        AdminClient::new(&[master.to_owned()]).with_deadline(PREPARE_DEADLINE).with_credentials(credentials);
    let request = PrepareKeysRequest { cluster_key: cluster_key.to_owned() };
    client.ask_any("prepare keys", async |c| service(c).prepare_keys(request.clone()).await).await
}

/// Asks for the values of a launch's secrets, in the order of its container's settings. For the agent on which it starts.
///
/// # Errors
/// If the leader refuses, or there is none.
pub async fn secrets(
    masters: &[String],
    credentials: Credentials,
    launch: LaunchId,
) -> Result<Vec<Vec<u8>>, Error> {
    secrets_from(&AdminClient::new(masters).with_credentials(credentials), launch).await
}

/// The same with any client, such as one without credentials.
///
/// # Errors
/// As for [`secrets`].
#[doc(hidden)]
pub async fn secrets_from(client: &AdminClient, launch: LaunchId) -> Result<Vec<Vec<u8>>, Error> {
    let request = GetSecretsRequest { launch_id: launch.0 };
    let service = |channel| AgentServiceClient::new(channel).max_decoding_message_size(RECEIVE_BYTES_MAX);
    let answer = client.ask_any("get secrets", async |c| service(c).get_secrets(request).await).await?;
    Ok(answer.values.into_iter().map(Into::into).collect())
}

/// What a node is told when it joins.
#[derive(Clone, Debug)]
pub struct Joined {
    pub cluster: ClusterId,
    /// The certificates of the authorities whose masters can be trusted.
    pub authorities: Vec<CertificateDer<'static>>,
    /// Where masters are reached.
    pub masters: Vec<MasterAddress>,
    /// For a master only.
    pub master: Option<MasterKeys>,
    /// Why this node will not be able to connect as a member, such as a wrong clock. Joining ignores dates.
    pub problem: Option<String>,
}

/// Why a node cannot join.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Token(#[from] TokenError),
    /// No master could be reached or trusted, or the leader refused.
    #[error(transparent)]
    Call(#[from] Error),
    #[error("cannot parse the master's response: {0}")]
    Malformed(&'static str),
}

/// Makes the node with this key a part of the cluster. Repeated with the same key, it is the same join.
///
/// `master` is the id of a master that belongs to the cluster already, and gets its keys.
///
/// # Errors
/// Within seconds, if it cannot succeed.
pub async fn join(
    masters: &[String],
    token: &str,
    key: &Arc<proffer_identity::Credentials>,
    hostname: &str,
    master: Option<MasterId>,
) -> Result<Joined, JoinError> {
    let token = Token::parse_as(Kind::Join, token)?;
    let trust = Trust::pin(token.pin()).at_any_date();
    let client = AdminClient::new(masters)
        .with_deadline(JOIN_DEADLINE)
        .with_credentials(Credentials::node(trust, key));
    let request = JoinRequest {
        token: token.text(),
        hostname: hostname.to_owned(),
        master_id: master.map_or(0, |master| master.0),
    };
    let answer = client.ask_any("join", async |c| service(c).join(request.clone()).await).await?;
    let cluster = answer.cluster_id.parse().map_err(|_| JoinError::Malformed("it has no cluster id"))?;
    if answer.authorities.is_empty() {
        return Err(JoinError::Malformed("it has no CA certificates"));
    }
    let authorities: Vec<_> =
        answer.authorities.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
    let trust = Trust::authorities(authorities.clone()).of_cluster(cluster);
    let leader = client.leader().expect("it has just answered");
    let again = channel::idle(&leader, Some(&Credentials::node(trust, key))).await;
    let problem = again.err().map(|error| channel::reason(&error));
    Ok(Joined { cluster, authorities, masters: answer.masters, master: answer.master, problem })
}

fn service(channel: Channel) -> AccessServiceClient<Channel> {
    AccessServiceClient::new(channel).max_decoding_message_size(RECEIVE_BYTES_MAX)
}

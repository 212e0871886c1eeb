//! Identity providers, and signing in with them.

use std::time::Duration;

use proffer_identity::client::Client;
use proffer_identity::{Pin, Trust};
use proffer_wire::signin::v1::sign_in_service_client::SignInServiceClient as Service;
use proffer_wire::to_proto;
use tokio::net::TcpStream;

use crate::admin::{AdminClient, Error};
use crate::credentials::Credentials;

pub use proffer_wire::signin::v1::change_provider_request::Order;
pub use proffer_wire::signin::v1::*;

/// How long the leader may wait for a provider's responses.
const WORK: Duration = Duration::from_secs(25);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pin of the CA that a master presents. Nothing proves that it is the right cluster.
///
/// # Errors
/// Why no TLS connection was made.
pub async fn presented_pin(master: &str) -> Result<Pin, String> {
    connect(master, Trust::any()).await
}

/// Whether a client with this pin trusts a master. After a rotation, that holds for the previous pin until its CA is retired.
pub async fn has_pin(master: &str, pin: Pin) -> bool {
    connect(master, Trust::pin(pin)).await.is_ok()
}

async fn connect(master: &str, trust: Trust) -> Result<Pin, String> {
    let client = Client::new(trust);
    let connected = async { client.connect(TcpStream::connect(master).await?).await };
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, connected).await.map_err(|_| "it does not respond")?;
    let seen = client.seen(&stream.map_err(|error| error.to_string())?).map_err(|why| why.to_string())?;
    Pin::of(&seen.authority).ok_or_else(|| "its CA cannot be parsed".into())
}

/// A client without a token, for [`begin`], [`finish`] and [`exchange`].
pub fn anonymous(masters: &[String], pin: Pin) -> AdminClient {
    AdminClient::new(masters).with_credentials(Credentials::anonymous(pin))
}

/// # Errors
/// The cluster has no such provider, or cannot reach it.
pub async fn begin(client: &AdminClient, request: BeginSignInRequest) -> Result<BeginSignInResponse, Error> {
    client.ask_for("sign in", WORK, async |c| Service::new(c).begin_sign_in(request.clone()).await).await
}

/// # Errors
/// The person is refused, or the provider fails.
pub async fn finish(
    client: &AdminClient,
    request: FinishSignInRequest,
) -> Result<FinishSignInResponse, Error> {
    client.ask_for("sign in", WORK, async |c| Service::new(c).finish_sign_in(request.clone()).await).await
}

/// # Errors
/// The token is refused, or the provider fails.
pub async fn exchange(client: &AdminClient, id_token: String) -> Result<Session, Error> {
    let request = ExchangeTokenRequest { id_token };
    let response = client
        .ask_for("sign in", WORK, async |c| Service::new(c).exchange_token(request.clone()).await)
        .await?;
    Ok(response.session.unwrap_or_default())
}

/// # Errors
/// The leader refuses it, or there is none.
pub async fn change(client: &AdminClient, name: &str, order: Order) -> Result<(), Error> {
    let call = Some(to_proto::admin_call(client.new_call().await?));
    let request = ChangeProviderRequest { call, name: name.into(), order: Some(order) };
    client
        .ask_for("change the provider", WORK, async |c| {
            Service::new(c).change_provider(request.clone()).await
        })
        .await
        .map(drop)
}

/// # Errors
/// The leader refuses it, or there is none.
pub async fn list(client: &AdminClient) -> Result<Vec<Provider>, Error> {
    let call = async |channel| Service::new(channel).list_providers(ListProvidersRequest {}).await;
    Ok(client.ask_for("list the providers", WORK, call).await?.providers)
}

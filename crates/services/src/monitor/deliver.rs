//! Sends one notification. No error contains the URL's path or credentials, or the server's response body.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use axum::body::Bytes;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST, USER_AGENT};
use axum::http::{Method, Request};
use base64::Engine;
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use percent_encoding::percent_decode_str;
use proffer_records::problem::{Destination, Format};
use proffer_types::Role;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use url::{Position, Url};

use super::render::{self, Origin};
use super::subscriber::{AFTER_MS, Message};
use proffer_support::tls::{connector, is_unknown_issuer};

const TIMEOUT: Duration = Duration::from_secs(15);
const ALERTS_PATH: &str = "/api/v2/alerts";
const URL_BYTES_MAX: usize = 4 << 10;
const CA_BYTES_MAX: usize = 64 << 10;
const RECIPIENTS_MAX: usize = 50;
const AFTER_MAX_MS: u64 = 24 * 3_600_000;

/// Checks a new destination and fills in its defaults. Returns it with only the server of its URL, and the whole URL.
pub(crate) fn check(mut it: Destination) -> anyhow::Result<(Destination, String)> {
    ensure!(
        it.url.len() <= URL_BYTES_MAX && it.ca.len() <= CA_BYTES_MAX,
        "the URL or the CA file is too long"
    );
    let expected = "expected a URL that starts with https://, http://, smtp:// or smtps://";
    let mut url = Url::parse(it.url.trim()).context(expected)?;
    let is_mail = matches!(url.scheme(), "smtp" | "smtps");
    ensure!(url.has_host() && (is_mail || matches!(url.scheme(), "http" | "https")), expected);
    let format = it.format.unwrap_or_else(|| match url.host_str().unwrap_or_default() {
        _ if is_mail => Format::Email,
        _ if url.path().ends_with(ALERTS_PATH) => Format::Alertmanager,
        "hooks.slack.com" | "chat.googleapis.com" => Format::Slack,
        "discord.com" | "discordapp.com" if !url.path().ends_with("/slack") => Format::Discord,
        _ => Format::Webhook,
    });
    ensure!(
        is_mail == (format == Format::Email),
        "e-mail needs an smtp:// or smtps:// URL, and no other format takes one"
    );
    if format == Format::Alertmanager && !url.path().ends_with(ALERTS_PATH) {
        url.set_path(&format!("{}{ALERTS_PATH}", url.path().trim_end_matches('/')));
    }
    if is_mail {
        ensure!(
            (1..=RECIPIENTS_MAX).contains(&it.to.len()),
            "e-mail needs 1 to {RECIPIENTS_MAX} recipients: add --to ADDRESS"
        );
        ensure!(
            url.path().len() <= 1 && url.query().is_none(),
            "an SMTP URL has only a server and credentials; percent-encode a password's / ? and #"
        );
        ensure!(!it.plaintext || url.scheme() == "smtp", "--plaintext needs an smtp:// URL");
        let from = it.from.get_or_insert_with(|| it.to[0].clone());
        it.to.iter().chain([&*from]).try_for_each(|address| mailbox(address).map(drop))?;
    } else {
        ensure!(
            it.to.is_empty() && it.from.is_none() && !it.plaintext,
            "--to, --from and --plaintext are for e-mail"
        );
    }
    if format == Format::Heartbeat {
        ensure!(it.role.is_none() && it.after_ms.is_none(), "a heartbeat has no --role and no --after");
    } else {
        ensure!(*it.after_ms.get_or_insert(AFTER_MS) <= AFTER_MAX_MS, "--after can be at most 24h");
    }
    it.role.as_deref().map(Role::new).transpose().context("--role")?;
    ensure!(
        it.ca.is_empty() || it.ca.contains("-----BEGIN CERTIFICATE-----"),
        "--ca has no certificate in PEM format"
    );
    connector(&it.ca, "--ca")?;
    (it.format, it.error, it.waiting) = (Some(format), None, 0);
    it.url = format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPort]);
    Ok((it, url.into()))
}

fn mailbox(address: &str) -> anyhow::Result<Mailbox> {
    address.parse().map_err(|_| anyhow!("{address:?} is not an e-mail address"))
}

fn host(url: &Url) -> String {
    url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

fn credentials(url: &Url) -> Option<(String, String)> {
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    (!url.username().is_empty() || url.password().is_some())
        .then(|| (decode(url.username()), decode(url.password().unwrap_or_default())))
}

pub(super) async fn send(
    to: Destination,
    url: String,
    origin: Origin,
    message: Message,
) -> Result<(), String> {
    let sent = async {
        let url = Url::parse(&url)?;
        match to.format.unwrap_or_default() {
            Format::Email => Box::pin(mail(&to, &url, &origin, &message)).await,
            Format::Heartbeat => Box::pin(http(&to, &url, None)).await,
            format => {
                let body = render::json(&origin, &message, format, crate::now_ms()).to_string();
                Box::pin(http(&to, &url, Some(body))).await
            }
        }
    };
    let result = tokio::time::timeout(TIMEOUT, sent).await;
    result
        .unwrap_or_else(|_| bail!("no response within {TIMEOUT:?}"))
        .map_err(|error| format!("{:.300}", error.to_string()))
}

async fn http(to: &Destination, url: &Url, body: Option<String>) -> anyhow::Result<()> {
    let mut request = Request::builder()
        .uri(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header(USER_AGENT, concat!("proffer/", env!("CARGO_PKG_VERSION")));
    if let Some(body) = &body {
        request = request
            .method(Method::POST)
            .header(CONTENT_TYPE, "application/json")
            .header(CONTENT_LENGTH, body.len());
    }
    if let Some((user, password)) = credentials(url) {
        let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        request = request.header(AUTHORIZATION, format!("Basic {encoded}"));
    }
    let request = request.body(Bytes::from(body.unwrap_or_default()))?;
    let stream = TcpStream::connect((host(url), url.port_or_known_default().unwrap_or(80))).await?;
    let response = if url.scheme() == "https" {
        let ca = to.ca.clone();
        let tls = spawn_blocking(move || connector(&ca, "--ca")).await??;
        match tls.connect(ServerName::try_from(host(url))?, stream).await {
            Err(error) if is_unknown_issuer(&error) => {
                bail!(
                    "its certificate is from an unknown CA: install ca-certificates on the masters, or add --ca FILE"
                )
            }
            connected => proffer_support::http::send(connected?, request).await?,
        }
    } else {
        proffer_support::http::send(stream, request).await?
    };
    match response.status() {
        status if status.is_success() => Ok(()),
        // Another server could get the message and its credentials.
        status if status.is_redirection() => {
            bail!("it redirects ({status}), which is not followed: use the final URL")
        }
        status => bail!("the response is {status}"),
    }
}

async fn mail(to: &Destination, url: &Url, origin: &Origin, message: &Message) -> anyhow::Result<()> {
    let from = mailbox(to.from.as_deref().unwrap_or_default())?;
    // A message that is sent again after a failover has the same id.
    let id = format!("<{}.{}.{}@{}>", message.at_ms, origin.name, origin.cluster, from.email.domain());
    let mut mail =
        lettre::Message::builder().message_id(Some(id)).from(from).subject(render::subject(origin, message));
    for address in &to.to {
        mail = mail.to(mailbox(address)?);
    }
    let mail = mail.header(ContentType::TEXT_PLAIN).body(render::body(message))?;
    let mut parameters = TlsParameters::builder(host(url));
    if !to.ca.is_empty() {
        parameters = parameters.add_root_certificate(Certificate::from_pem(to.ca.as_bytes())?);
    }
    let (tls, port) = match url.scheme() {
        _ if to.plaintext => (Tls::None, 25),
        "smtps" => (Tls::Wrapper(spawn_blocking(|| parameters.build()).await??), 465),
        _ => (Tls::Required(spawn_blocking(|| parameters.build()).await??), 587),
    };
    let mut server = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host(url))
        .port(url.port().unwrap_or(port))
        .tls(tls);
    if let Some(credentials) = credentials(url) {
        server = server.credentials(credentials.into());
    }
    match server.build::<Tokio1Executor>().send(mail).await {
        Err(error) if error.is_client() && error.to_string().contains("STARTTLS") => {
            bail!("the server offers no TLS; for a relay on a trusted network, add --plaintext")
        }
        result => Ok(result.map(drop)?),
    }
}

//! `proffer login --sso` and `--id-token`

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proffer_client::AdminClient;
use proffer_client::sign_in::{self, BeginSignInRequest, BeginSignInResponse, FinishSignInRequest, Session};
use proffer_identity::Pin;
use proffer_identity::token::Token;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::args::context::LoginArgs;
use crate::contexts::Contexts;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{tell, warn};

const PORT: u16 = 8250;
/// The masters refuse an older attempt.
const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const REQUEST_BYTES_MAX: u64 = 64 << 10;

/// Exchanges `id_token`, or has a person sign in.
pub(super) async fn session(args: &LoginArgs, id_token: Option<String>) -> Result<Session, Failure> {
    let masters = &args.address.0;
    let known = args.pin.map(Ok).or_else(|| stored_pin(masters).transpose()).transpose()?;
    let client = sign_in::anonymous(masters, pin(masters, known).await?);
    if let Some(token) = id_token {
        return Ok(sign_in::exchange(&client, token).await?);
    }
    let provider = args.provider.clone().unwrap_or_default();
    let begin = |port: u16| {
        sign_in::begin(&client, BeginSignInRequest { provider: provider.clone(), port: port.into() })
    };
    let person = async {
        if args.browser.is_none() {
            let begun = begin(0).await?;
            if !begun.attempt.is_empty() {
                return poll(&client, begun).await;
            }
            tell!("The provider offers this cluster no device flow, so the browser must be on this machine.");
        }
        let port = args.browser.unwrap_or(PORT);
        let busy = |error| {
            Failure::new(Code::Failed, format!("cannot listen on 127.0.0.1:{port}: {error}"))
                .next("choose another port with --browser=PORT")
        };
        let listener = TcpListener::bind(("127.0.0.1", port)).await.map_err(busy)?;
        await_browser(&client, begin(listener.local_addr().map_err(busy)?.port()).await?, &listener).await
    };
    let late = |_| Failure::new(Code::Timeout, "nobody has signed in within 15 minutes");
    tokio::time::timeout(TIMEOUT, person).await.map_err(late)?
}

fn stored_pin(masters: &[String]) -> Result<Option<Pin>, Failure> {
    let contexts = Contexts::load()?
        .contexts
        .into_values()
        .filter(|it| it.masters.iter().any(|it| masters.contains(it)));
    Ok(contexts.filter_map(|it| Token::parse(&it.token?).ok()).map(|token| token.pin()).next())
}

/// Without a known pin, the first master that responds is trusted, as SSH trusts a new host.
async fn pin(masters: &[String], known: Option<Pin>) -> Result<Pin, Failure> {
    if let Some(pin) = known {
        return check_pin(masters, pin).await.map(|()| pin);
    }
    let mut reasons = Vec::new();
    for master in masters {
        match sign_in::presented_pin(master).await {
            Ok(pin) => {
                warn(&format!(
                    "this cluster is new to this machine. Its pin is {pin}; `proffer auth provider list` shows the real one"
                ));
                return Ok(pin);
            }
            Err(why) => reasons.push(format!("{master}: {why}")),
        }
    }
    Err(Failure::new(
        Code::Unavailable,
        format!("cannot connect to a master with TLS ({})", reasons.join("; ")),
    )
    .next("check the address. A cluster that is not secured has no sign-in: omit --sso"))
}

/// Otherwise a replaced CA would look like a cluster that is down. If no master responds, the sign-in reports that.
async fn check_pin(masters: &[String], pin: Pin) -> Result<(), Failure> {
    let mut results = FuturesUnordered::from_iter(masters.iter().map(async |master| {
        let presented = sign_in::presented_pin(master).await.ok()?;
        Some((presented != pin && !sign_in::has_pin(master, pin).await).then_some((master, presented)))
    }));
    let mut outcome = Ok(());
    while let Some(result) = results.next().await {
        let Some(mismatch) = result else { continue };
        let Some((master, presented)) = mismatch else { return Ok(()) };
        let what = format!(
            "{master} has the pin {presented}, not {pin}: the cluster's CA was replaced, or this is another cluster"
        );
        outcome = Err(Failure::new(Code::Denied, what)
            .next("ask an administrator for the pin that `proffer auth provider list` shows, and pass it with --pin"));
    }
    outcome
}

async fn poll(client: &AdminClient, begun: BeginSignInResponse) -> Result<Session, Failure> {
    tell!(
        "Open this page on any device, and confirm the code {}:\n  {}",
        clean(&begun.user_code),
        clean(&begun.url)
    );
    let (mut interval_ms, mut last) = (begun.interval_ms.max(1_000), None);
    loop {
        tokio::time::sleep(Duration::from_millis(interval_ms)).await;
        let request = FinishSignInRequest { attempt: begun.attempt.clone(), query: String::new() };
        match sign_in::finish(client, request).await.map_err(Failure::from) {
            Ok(sign_in::FinishSignInResponse { session: Some(session), .. }) => return Ok(session),
            Ok(pending) => interval_ms = interval_ms.max(pending.interval_ms),
            // The person may be approving it at this moment.
            Err(failure) if failure.code == Code::Unavailable => {
                if last.replace(failure.what.clone()).is_none() {
                    warn(&format!("{}; retrying", failure.what));
                }
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// The query of a request for the callback.
async fn callback(socket: TcpStream) -> Option<(TcpStream, String)> {
    let mut reader = BufReader::new(socket.take(REQUEST_BYTES_MAX));
    let mut head = String::new();
    while reader.read_line(&mut head).await.ok()? > 2 {}
    let query = head.strip_prefix("GET /callback?")?.split(' ').next()?.to_owned();
    Some((reader.into_inner().into_inner(), query))
}

async fn await_browser(
    client: &AdminClient,
    begun: BeginSignInResponse,
    listener: &TcpListener,
) -> Result<Session, Failure> {
    tell!("Open this page in a browser on this machine:\n  {}", clean(&begun.url));
    // Browsers also open connections on which they send nothing.
    let mut requests = JoinSet::new();
    let (mut socket, query) = loop {
        tokio::select! {
            Ok((socket, _)) = listener.accept() => drop(requests.spawn(callback(socket))),
            Some(request) = requests.join_next() => if let Ok(Some(request)) = request { break request },
        }
    };
    let finished = sign_in::finish(client, FinishSignInRequest { attempt: begun.attempt, query }).await;
    let text = if finished.is_ok() {
        "You are signed in. Return to the terminal."
    } else {
        "The sign-in has failed. The terminal shows why."
    };
    let head = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        text.len()
    );
    let _ = socket.write_all((head + text).as_bytes()).await;
    Ok(finished?.session.unwrap_or_default())
}

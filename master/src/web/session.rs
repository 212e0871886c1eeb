//! Browsers sign in with a token and get a session: another token of the same account, which counts only from their
//! address and ends by itself. It is in a cookie that scripts cannot read and that no other website can make a browser
//! send.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use proffer_identity::token::{Kind, Pin, Token};
use proffer_pages as html;
use proffer_pages::data::SignIn;
use proffer_types::access::{AccessOrder, AccountToken, Network};
use proffer_types::maintenance::Moment;
use proffer_types::{CallerKind, Sight};
use tokio::time::timeout;

use super::forward::FORWARDED;
use super::pages::page_response;
use super::problem::Problem;
use super::{Fault, Web};
use crate::security::Proof;
use crate::serve::{COOKIE, Connection};

pub(super) const SIGN_IN: &str = "/ui/sign-in";
pub(super) const SIGN_OUT: &str = "/ui/sign-out";
/// How long a browser stays signed in.
const SESSION_MS: u64 = 12 * 60 * 60 * 1_000;
/// What a cookie needs so that browsers take its name, and keep it from scripts and from other websites.
const COOKIE_RULES: &str = "Path=/; Secure; HttpOnly; SameSite=Strict";
/// How long this master may take to use what it has in its log.
const PATIENCE: Duration = Duration::from_secs(5);

/// Who has signed in; empty where nobody has to.
pub(super) fn user(connection: &Connection) -> String {
    let caller = connection.caller();
    if caller.kind == CallerKind::Account { caller.principal.to_string() } else { String::new() }
}

/// The sign-in page instead of the one that was asked for. `reason` says what was wrong with what the browser has shown.
pub(super) fn instead(parts: &Parts, reason: &str) -> Response {
    let to = wanted(parts);
    // Browsers keep the cookie back when a link of another website led here. They send it with what this page asks for.
    let from_elsewhere = parts.headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site");
    if from_elsewhere && parts.method == Method::GET && parts.uri.path() != SIGN_IN {
        return page_response(StatusCode::OK, html::come_in(&form_url(&to)));
    }
    let problem = match reason {
        "TOKEN_REQUIRED" => "",
        _ => "Your session has expired, was revoked, or was started from another IP address.",
    };
    page(StatusCode::UNAUTHORIZED, parts, to, problem.to_owned())
}

fn page(status: StatusCode, parts: &Parts, to: String, problem: String) -> Response {
    let host = super::guard::host(parts).filter(|_| !parts.headers.contains_key(FORWARDED));
    let host = host.unwrap_or_default().to_owned();
    page_response(status, html::sign_in(&SignIn { host, to, problem }))
}

/// Answers whoever asks for the sign-in page itself.
pub(super) fn ask(connection: &Connection, parts: &Parts) -> Response {
    let to = wanted(parts);
    if !user(connection).is_empty() && parts.uri.query().is_none() {
        return page(StatusCode::OK, parts, to, String::new());
    }
    lead_to(&to)
}

/// Makes a session for whoever shows a good token, and leads to the page that was asked for.
pub(super) async fn sign_in(
    web: &Web,
    connection: &Connection,
    parts: &Parts,
    body: &Bytes,
) -> Result<Response, Fault> {
    // Before the token is judged: only the leader surely knows it.
    web.handle.state().await?;
    let to = landing(&field(body, "to"));
    if matches!(connection.proof(), Proof::Plain) {
        // Nobody is asked there, and browsers would not take the cookie.
        return Ok(lead_to(&to));
    }
    let from = connection.from();
    let party = match web.security.identify(&Proof::Encrypted, Some(&field(body, "token")), from) {
        Ok(party) => party,
        Err(stranger) => {
            let problem = html::statement(&stranger.to_string());
            return Ok(page(StatusCode::UNAUTHORIZED, parts, to, problem));
        }
    };
    if party.is_services() {
        // A session would outlive the master that the token belongs to.
        let problem = html::statement("the token of proffer-services cannot sign in: use your own");
        return Ok(page(StatusCode::UNAUTHORIZED, parts, to, problem));
    }
    let Some((_, until)) = party.token() else { return Ok(lead_to(&to)) };
    let current = web.security.current();
    let authority = current.known.access.authorities().last();
    let pin = authority.and_then(|authority| Pin::of(&authority.certificate.as_slice().into()));
    let pin =
        pin.ok_or_else(|| Problem::new(503, "KEYS", "this master has not loaded the cluster's keys yet"))?;
    let token = Token::new(Kind::Account, pin);
    let (account, id) = (party.caller.principal.clone(), token.id());
    let session = session(&token, until, from, current.known.now());
    let sight = Sight::new(party.caller, party.rights);
    web.security.check_audit().await?;
    web.handle.change_access(sight, AccessOrder::AddToken { account, token: session }).await?;
    let is_known = web.security.until(move |access| access.account_of_token(id).is_some());
    let _ = timeout(PATIENCE, is_known).await;
    Ok(with_cookie(lead_to(&to), &format!("{COOKIE}={}; {COOKIE_RULES}", token.text())))
}

/// Ends the session.
pub(super) async fn sign_out(
    web: &Web,
    connection: &Connection,
    parts: &Parts,
    body: &Bytes,
) -> Result<Response, Fault> {
    let registry = web.handle.state().await?.registry;
    web.tokens.check(&field(body, "token"), parts.uri.path())?;
    // Somebody may have put another token into the cookie by hand. That stays good for what else uses it.
    let shown = connection.token().and_then(|id| registry.access().account_of_token(id));
    if let Some((_, token)) = shown.filter(|(_, token)| token.browser) {
        let id = token.id;
        web.handle.change_access(connection.sight(), AccessOrder::RevokeToken { token: id }).await?;
        let is_gone = web.security.until(move |access| access.account_of_token(id).is_none());
        let _ = timeout(PATIENCE, is_gone).await;
    }
    Ok(with_cookie(lead_to("/ui"), &format!("{COOKIE}=; Max-Age=0; {COOKIE_RULES}")))
}

/// What the log has of a session. It ends no later than the token with which it was begun.
fn session(token: &Token, until: Option<Moment>, from: IpAddr, now: Moment) -> AccountToken {
    let longest = now.plus_ms(SESSION_MS);
    let until = until.map_or(longest, |end| Moment {
        at: end.at.min(longest.at),
        wall_ms: end.wall_ms.min(longest.wall_ms),
    });
    let bits = if from.to_canonical().is_ipv4() { 32 } else { 128 };
    AccountToken {
        id: token.id(),
        secret: token.secret_hash(),
        until: Some(until),
        from: Network::new(from, bits).into_iter().collect(),
        browser: true,
    }
}

/// The page that a request is about.
fn wanted(parts: &Parts) -> String {
    let path = parts.uri.path();
    if path == SIGN_IN {
        return landing(&field(parts.uri.query().unwrap_or_default().as_bytes(), "to"));
    }
    if parts.method == Method::POST {
        // Each form is one level below its page.
        return landing(path.rsplit_once('/').map_or(path, |(page, _)| page));
    }
    landing(parts.uri.path_and_query().map_or(path, http::uri::PathAndQuery::as_str))
}

/// Where somebody who has signed in lands: on a page of the dashboard, whatever the form says.
fn landing(to: &str) -> String {
    let below = to.strip_prefix("/ui").filter(|rest| rest.is_empty() || rest.starts_with(['/', '?']));
    let is_page = below.is_some_and(|rest| !rest.starts_with("/sign-") && !rest.starts_with("/stream"));
    let is_plain = to.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_page && is_plain { to.to_owned() } else { "/ui".to_owned() }
}

/// The address of the sign-in page that leads on to `to`.
fn form_url(to: &str) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).append_pair("to", to).finish();
    format!("{SIGN_IN}?{query}")
}

pub(super) fn field(form: &[u8], name: &str) -> String {
    let found = form_urlencoded::parse(form).find(|(known, _)| known == name);
    found.map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
}

pub(super) fn lead_to(to: &str) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    let location = HeaderValue::try_from(to).unwrap_or(HeaderValue::from_static("/ui"));
    response.headers_mut().insert(header::LOCATION, location);
    response
}

fn with_cookie(mut response: Response, cookie: &str) -> Response {
    let mut cookie = HeaderValue::try_from(cookie).expect("tokens are letters, digits and `_`");
    cookie.set_sensitive(true);
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    response
}

#[cfg(test)]
mod tests {
    use http::Request;
    use proffer_types::ClusterTime;

    use super::*;

    #[test]
    fn one_lands_on_pages_of_this_site_only() {
        for page in ["/ui", "/ui/tasks?state=RUNNING&q=a%20b", "/ui?x=1", "/ui/agents/agt_1"] {
            assert_eq!(landing(page), page);
        }
        for other in [
            "",
            "/",
            "//evil.example",
            "/ui//evil.example\r\nset-cookie: a=b",
            "/uix",
            "/ui.evil.example",
            "https://evil.example/ui",
            "/ui\\evil",
            "/ui/sign-out",
            "/ui/sign-in?to=/ui",
            "/ui/stream?page=/ui",
            "/api/v1/tasks",
        ] {
            assert_eq!(landing(other), "/ui", "{other}");
        }
    }

    #[test]
    fn the_page_that_was_asked_for_is_remembered() {
        let wanted = |method, uri: &str| {
            let request = Request::builder().method(method).uri(uri).body(()).unwrap();
            super::wanted(&request.into_parts().0)
        };
        assert_eq!(wanted(Method::GET, "/ui/tasks?q=a"), "/ui/tasks?q=a");
        assert_eq!(wanted(Method::GET, "/"), "/ui");
        assert_eq!(wanted(Method::POST, "/ui/tasks/fw_1/a/kill"), "/ui/tasks/fw_1/a");
        assert_eq!(wanted(Method::GET, &form_url("/ui/tasks?q=a&state=b")), "/ui/tasks?q=a&state=b");
        assert_eq!(wanted(Method::GET, "/ui/sign-in?to=//evil.example"), "/ui");
    }

    #[test]
    fn a_session_ends_after_hours_or_with_its_token() {
        let token = Token::new(Kind::Account, Pin([0; 16]));
        let now = Moment { at: ClusterTime(1_000), wall_ms: 5_000 };
        let from: IpAddr = "10.0.0.7".parse().unwrap();
        let lasting = session(&token, None, from, now);
        assert_eq!(lasting.until, Some(now.plus_ms(12 * 60 * 60 * 1_000)));
        assert!(lasting.browser && token.has_secret(&lasting.secret));
        let counts = |address: &str| lasting.from.iter().any(|net| net.contains(address.parse().unwrap()));
        assert!(counts("10.0.0.7") && !counts("10.0.0.8") && lasting.from.len() == 1);
        let end = now.plus_ms(60_000);
        assert_eq!(session(&token, Some(end), from, now).until, Some(end));
        let v6 = session(&token, None, "fd00::7".parse().unwrap(), now);
        assert!(!v6.from[0].contains("fd00::8".parse().unwrap()));
    }
}

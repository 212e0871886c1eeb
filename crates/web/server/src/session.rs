//! Browsers sign in with a token and get a session: another token of the same account, which counts only from their
//! address and ends by itself. It is in a cookie that scripts cannot read and that no other website can make a browser
//! send.

use axum::Extension;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use proffer_pages::data::SignIn;
use proffer_pages::{self as html, Typed};
use proffer_types::{CallerKind, ErrorReason};

use super::forward::FORWARDED;
use super::pages::page_response;
use super::routes::Call;
use super::{Connection, SignedIn, service, unsent};
use super::{Fault, Web};

pub(super) const SIGN_IN: &str = "/ui/sign-in";
pub(super) const SIGN_OUT: &str = "/ui/sign-out";
/// What a cookie needs so that browsers take its name, and keep it from scripts and from other websites.
const COOKIE_RULES: &str = "Path=/; Secure; HttpOnly; SameSite=Strict";

/// The name of the cookie of those who have signed in. With this prefix browsers take it only over TLS, and send it to no other
/// host.
const COOKIE: &str = "__Host-proffer";

/// The token that a caller shows.
pub(super) fn shown_token(headers: &HeaderMap) -> Option<String> {
    if let Some(value) = headers.get(header::AUTHORIZATION) {
        let text = value.to_str().unwrap_or_default();
        let (scheme, token) = text.split_once(' ').unwrap_or(("", text));
        return Some(if scheme.eq_ignore_ascii_case("bearer") { token.trim() } else { text }.to_owned());
    }
    cookie(headers, COOKIE)
}

pub(super) fn cookie(headers: &HeaderMap, wanted: &str) -> Option<String> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == wanted).map(|(_, token)| token.to_owned())
}

/// The token of a request for this path. The APIs of frameworks also accept the forms that Marathon's tools use.
pub fn token(path: &str, headers: &HeaderMap) -> Option<String> {
    if service::Route::of(path).is_some() { token_or_password(headers) } else { shown_token(headers) }
}

/// The token of a request from a tool for Mesos or Marathon, which may send it as the password of Basic authentication.
pub fn token_or_password(headers: &HeaderMap) -> Option<String> {
    service::marathon_token(headers).or_else(|| shown_token(headers))
}

/// Who has signed in; empty where nobody has to.
pub(super) fn user(connection: &Connection) -> String {
    let sight = connection.sight();
    let caller = sight.caller();
    if caller.kind == CallerKind::Account { caller.principal.to_string() } else { String::new() }
}

/// The sign-in page instead of the one that was asked for. `reason` says what was wrong with what the browser has shown.
pub(super) fn instead(web: &Web, parts: &Parts, reason: &str, typed: Typed) -> Response {
    let to = wanted(parts);
    // Browsers keep the cookie back when a link of another website led here. They send it with what this page asks for.
    let from_elsewhere = parts.headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site");
    if from_elsewhere && parts.method == Method::GET && parts.uri.path() != SIGN_IN {
        return page_response(StatusCode::OK, html::come_in(&form_url(&to)));
    }
    let problem = match ErrorReason::from_name(reason) {
        Some(ErrorReason::TokenRequired) => "",
        _ => "Your session has expired, was revoked, or was started from another IP address.",
    };
    page(web, StatusCode::UNAUTHORIZED, parts, to, problem.to_owned(), typed)
}

pub(super) fn page(
    web: &Web,
    status: StatusCode,
    parts: &Parts,
    to: String,
    problem: String,
    typed: Typed,
) -> Response {
    let host = super::guard::host(parts).filter(|_| !parts.headers.contains_key(FORWARDED));
    let host = host.unwrap_or_default().to_owned();
    let providers = super::providers::links(web, &to);
    page_response(status, html::sign_in(&SignIn { host, to, problem, typed, providers }))
}

/// Answers whoever asks for the sign-in page itself.
pub(super) async fn ask(Extension(Call { web, connection, parts, .. }): Extension<Call>) -> Response {
    let to = wanted(&parts);
    if !user(&connection).is_empty() && parts.uri.query().is_none() {
        return page(&web, StatusCode::OK, &parts, to, String::new(), Typed::default());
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
    web.seen(connection).await?;
    let to = landing(&field(body, "to"));
    if !connection.is_encrypted() {
        // Nobody is asked there, and browsers would not take the cookie.
        return Ok(lead_to(&to));
    }
    let mut typed = unsent::typed(&landing(&field(body, "action")), body);
    let kept = |(name, value): (String, String)| Some((name.strip_prefix("typed.")?.to_owned(), value));
    typed.fields = typed.fields.into_iter().filter_map(kept).collect();
    // The form is not performed yet: the account may be another one, and much time may have passed.
    let next = || match typed.fields.as_slice() {
        [] => lead_to(&to),
        _ => {
            let text = "Your form has not been submitted yet.";
            page_response(
                StatusCode::OK,
                html::unsent("You are signed in", text, &typed, &web.tokens.mint(), &to),
            )
        }
    };
    Ok(match web.master.sign_in(&field(body, "token"), connection.from()).await? {
        SignedIn::Session(token) => with_session(next(), &token),
        SignedIn::Unneeded => next(),
        SignedIn::Rejected(why) => {
            page(web, StatusCode::UNAUTHORIZED, parts, to, html::statement(&why), typed)
        }
    })
}

/// Ends the session.
pub(super) async fn sign_out(
    Extension(Call { web, connection, parts, body }): Extension<Call>,
) -> Result<Response, Fault> {
    web.seen(&connection).await?;
    web.tokens.check(&field(&body, "token"), parts.uri.path())?;
    connection.sign_out().await?;
    Ok(with_cookie(lead_to("/ui"), &format!("{COOKIE}=; Max-Age=0; {COOKIE_RULES}")))
}

/// The page that a request is about.
pub(super) fn wanted(parts: &Parts) -> String {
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
pub(super) fn landing(to: &str) -> String {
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
    let location = HeaderValue::from_bytes(to.as_bytes()).unwrap_or(HeaderValue::from_static("/ui"));
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}

pub(super) fn with_session(response: Response, token: &str) -> Response {
    with_cookie(response, &format!("{COOKIE}={token}; {COOKIE_RULES}"))
}

pub(super) fn with_cookie(mut response: Response, cookie: &str) -> Response {
    let mut cookie = HeaderValue::try_from(cookie).expect("its value is letters, digits, `-` and `_`");
    cookie.set_sensitive(true);
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    response
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn a_redirect_keeps_utf_8() {
        assert_eq!(lead_to("/ui/tasks/größe").headers()[header::LOCATION], "/ui/tasks/größe".as_bytes());
    }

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
}

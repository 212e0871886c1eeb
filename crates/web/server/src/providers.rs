//! Signing in to the dashboard with an identity provider.

use axum::response::Response;
use http::request::Parts;
use http::{HeaderValue, StatusCode, header};
use proffer_pages::{self as html, Typed};
use proffer_wire::operations::Rpc;
use tonic::Status;

use super::pages::page_response;
use super::session::{self, field, landing};
use super::{Connection, Fault, Web, guard};

const BEGIN: &str = "/ui/sign-in/provider";
const CALLBACK: &str = "/ui/sign-in/callback";
const COOKIE: &str = "__Host-proffer-attempt";
/// Lax, because the browser returns from the provider's site.
const COOKIE_RULES: &str = "Path=/; Secure; HttpOnly; SameSite=Lax";

pub(super) fn serves(parts: &Parts) -> bool {
    parts.method == http::Method::GET && [BEGIN, CALLBACK].contains(&parts.uri.path())
}

/// Each provider's name, with the URL that begins a sign-in which leads to the page `to`.
pub(super) fn links(web: &Web, to: &str) -> Vec<(String, String)> {
    let link = |(name, origin): (String, String)| {
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("name", &name)
            .append_pair("to", to)
            .finish();
        (name, format!("{origin}{BEGIN}?{query}"))
    };
    web.master.providers().into_iter().map(link).collect()
}

pub(super) async fn serve(web: &Web, connection: &Connection, parts: &Parts) -> Result<Response, Fault> {
    if !connection.is_encrypted() {
        return Ok(session::lead_to("/ui"));
    }
    let _place = connection.admit(Rpc::BeginSignIn)?;
    let query = parts.uri.query().unwrap_or_default();
    let to = landing(&field(query.as_bytes(), "to"));
    let served = match parts.uri.path() {
        BEGIN => begin(web, connection, parts, &field(query.as_bytes(), "name"), &to).await,
        _ => finish(web, connection, parts, query).await,
    };
    match served.map_err(Fault::from) {
        Err(Fault::Problem(problem)) => Ok(session::page(
            web,
            StatusCode::UNAUTHORIZED,
            parts,
            to,
            html::statement(&problem.detail),
            Typed::default(),
        )),
        served => served,
    }
}

async fn begin(
    web: &Web,
    connection: &Connection,
    parts: &Parts,
    name: &str,
    to: &str,
) -> Result<Response, Status> {
    let origin =
        web.master.providers().into_iter().find(|it| it.0 == name && !it.1.is_empty()).map(|it| it.1);
    let origin = origin.unwrap_or_else(|| format!("https://{}", guard::host(parts).unwrap_or_default()));
    let (url, attempt) =
        web.master.begin_sign_in(name, &format!("{origin}{CALLBACK}"), to.into(), connection.from()).await?;
    Ok(session::with_cookie(
        session::lead_to(&url),
        &format!("{COOKIE}={attempt}; Max-Age=900; {COOKIE_RULES}"),
    ))
}

async fn finish(web: &Web, connection: &Connection, parts: &Parts, query: &str) -> Result<Response, Status> {
    let attempt = session::cookie(&parts.headers, COOKIE).unwrap_or_default();
    let (token, to) = web.master.finish_sign_in(&attempt, query, connection.from()).await?;
    // A redirect would still count as coming from the provider's site, and so lack the session's cookie.
    let mut response = session::with_session(page_response(StatusCode::OK, html::come_in(&to)), &token);
    let expired =
        HeaderValue::try_from(format!("{COOKIE}=; Max-Age=0; {COOKIE_RULES}")).expect("it is ASCII");
    response.headers_mut().append(header::SET_COOKIE, expired);
    Ok(response)
}

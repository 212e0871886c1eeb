//! Keeps what was typed into a form that was not performed.

use axum::response::Response;
use http::StatusCode;
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Page, Typed};
use proffer_types::ErrorReason;

use super::pages::page_response;
use super::problem::Problem;
use super::{Connection, Fault, Web, forms};

/// The largest form that is kept for a caller who has not signed in. Anybody can make a master hold this much.
pub(super) const BYTES_MAX: usize = 256 << 10;
/// Each field grows into an element, so their number is limited too.
const FIELDS_MAX: usize = 500;

/// The fields of a form that was sent to `action`.
pub(super) fn typed(action: &str, body: &[u8]) -> Typed {
    // No page may contain the value of a secret.
    let is_kept = |name: &str| name != "token" && !(action.starts_with("/ui/secrets/") && name == "value");
    let fields = form_urlencoded::parse(body).into_owned().filter(|(name, _)| is_kept(name));
    Typed { action: action.to_owned(), fields: fields.take(FIELDS_MAX).collect() }
}

/// A form's own page as the response to its submission.
pub(super) async fn page(
    web: &Web,
    connection: &Connection,
    status: u16,
    render: impl FnOnce(&Frame) -> Page,
) -> Result<Response, Fault> {
    Ok(forms::again(status, render(&Frame { may_act: true, ..web.form_frame(connection).await? })))
}

/// Whether a form may succeed when it is corrected, or sent again later.
pub(super) fn can_retry(problem: &Problem, typed: &Typed) -> bool {
    let is_final = matches!(problem.status, 403..=405) && problem.reason != ErrorReason::StaleForm;
    !typed.fields.is_empty() && !is_final
}

/// The error of a form that has no page of its own for errors.
pub(super) fn refused(web: &Web, problem: &Problem, typed: &Typed, back: &str) -> Response {
    let advice = match problem.status {
        403 => "check your input and submit it again",
        _ => problem.advice.as_deref().unwrap_or_default(),
    };
    let (title, text) = (html::statement(&problem.detail), html::statement(advice));
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    page_response(status, html::unsent(&title, &text, typed, &web.tokens.mint(), back))
}

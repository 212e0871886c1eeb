//! What is shown to somebody who has not signed in.

use askama::Template;

use crate::data::SignIn;
use crate::page::Page;
use crate::url;

#[derive(Template)]
#[template(path = "sign-in.html")]
struct Form<'a> {
    data: &'a SignIn,
}

#[derive(Template)]
#[template(path = "come-in.html")]
struct ComeIn {
    /// A page of this site.
    href: String,
}

/// Asks for a token.
pub fn sign_in(data: &SignIn) -> String {
    Page::of(&Form { data }).html
}

/// Leads on to `href` at once: for browsers that keep a cookie back until a page of this site asks for something.
pub fn come_in(href: &str) -> String {
    Page::of(&ComeIn { href: url::local(href) }).html
}

//! What a URL means: where to ask, what to show there, and how to name it to people.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::Uri;
use percent_encoding::percent_decode_str;

use crate::error::printable;
use crate::mirror::{Mirror, moved};
use crate::net::origin;

/// A URL that can be asked for. Only [`shown`](Self::shown) may be seen by people.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Address {
    /// Without user and password.
    pub(super) url: String,
    /// The value of a `Basic` header.
    pub(super) password: Option<String>,
    /// Without password, and without a query, which often has a token in it.
    pub(super) shown: String,
    /// An operator's mirror stands for the URL's own host.
    pub(super) mirrored: bool,
    /// The last part of the path, as a file's name.
    pub(super) name: Option<String>,
}

impl Address {
    /// Reads a URL, and applies the mirrors to it.
    ///
    /// # Errors
    /// Why it cannot be asked for.
    pub(super) fn new(text: &str, mirrors: &[Mirror]) -> Result<Self, &'static str> {
        let url = text.split('#').next().unwrap_or_default();
        let url: Uri =
            url.parse().map_err(|_| "it contains characters that must be percent-encoded (%XX)")?;
        let (tls, host, port) =
            origin(&url).ok_or("it does not begin with https:// or http:// and a host")?;
        let authority = url.authority().map_or("", |authority| authority.as_str());
        let (user, written) = match authority.rsplit_once('@') {
            Some((user, written)) => (Some(user), written),
            None => (None, authority),
        };
        if url.port_u16().is_none() && !matches!(&written[host.len()..], "" | ":") {
            return Err("its port is not a number up to 65535");
        }
        let host = host.to_ascii_lowercase();
        let usual = port == if tls { 443 } else { 80 };
        let host = if usual { host } else { format!("{host}:{port}") };
        let scheme = if tls { "https" } else { "http" };
        let (path, query) = (url.path(), url.query().map(|query| format!("?{query}")).unwrap_or_default());
        let address = Self {
            url: format!("{scheme}://{host}{path}{query}"),
            password: user.map(password),
            shown: format!("{scheme}://{host}{path}"),
            mirrored: false,
            name: name(path),
        };
        let Some((mirror, moved)) = moved(&format!("{host}{path}"), mirrors) else { return Ok(address) };
        let scheme = if mirror.insecure { "http" } else { "https" };
        // The password is for the host that the URL names.
        Ok(Self { url: format!("{scheme}://{moved}{query}"), password: None, mirrored: true, ..address })
    }
}

/// What people may see of a text that is no usable URL. Nobody can say where its password begins and ends.
pub(super) fn concealed(text: &str) -> String {
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    if rest.contains('@') {
        return if scheme.is_empty() { "…".to_owned() } else { format!("{}://…", printable(scheme)) };
    }
    printable(text.split(['?', '#']).next().unwrap_or_default())
}

fn password(user: &str) -> String {
    let (user, password) = user.split_once(':').unwrap_or((user, ""));
    let decode = |text| percent_decode_str(text).collect::<Vec<u8>>();
    BASE64_STANDARD.encode([decode(user), decode(password)].join(&b':'))
}

fn name(path: &str) -> Option<String> {
    let last = path.rsplit('/').next().unwrap_or_default();
    let decoded = percent_decode_str(last).decode_utf8().ok().map(|name| name.into_owned());
    let name = decoded.filter(|name| !name.contains(['/', '\0'])).unwrap_or_else(|| last.to_owned());
    (!matches!(name.as_str(), "" | "." | "..")).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        Address::new(text, &[]).unwrap_or_else(|why| panic!("{text}: {why}"))
    }

    #[test]
    fn passwords_and_tokens_are_not_shown() {
        let found = address("https://ann:p%40ss%3A@Files.Example:443/a/b%20c.tgz?token=secret#part");
        assert_eq!(found.url, "https://files.example/a/b%20c.tgz?token=secret");
        assert_eq!(found.password, Some(BASE64_STANDARD.encode("ann:p@ss:")));
        assert_eq!(found.shown, "https://files.example/a/b%20c.tgz");
        assert_eq!(found.name.as_deref(), Some("b c.tgz"));
        assert_eq!(address("http://token@h.example").password, Some(BASE64_STANDARD.encode("token:")));

        // Nor those of what is no URL.
        let wrong = [
            "https://ann:secret@h.example:x/a",
            "https://ann:sec/ret@h.example",
            "http://a:b?secret@h.example/",
        ];
        for wrong in wrong {
            assert!(Address::new(wrong, &[]).is_err(), "{wrong}");
            assert!(concealed(wrong).ends_with("://…"), "{wrong}");
        }
        assert_eq!(concealed("ann:secret@h.example"), "…");
        assert_eq!(concealed("https://h.example:x/a b?secret"), "https://h.example:x/a b");
    }

    #[test]
    fn a_name_is_one_part_of_a_path() {
        let name = |url: &str| address(&format!("http://h.example{url}")).name;
        assert_eq!(name("/a.jar").as_deref(), Some("a.jar"));
        assert_eq!(name("/a%2Fb").as_deref(), Some("a%2Fb"));
        assert_eq!(name("/a/%2e%2e"), None);
        assert_eq!(name("/a/"), None);
        assert_eq!(name(""), None);
    }

    #[test]
    fn what_is_no_address_is_refused() {
        for wrong in
            ["", "a", "ftp://h.example/a", "https://", "https:///a", "http://h.example/a b", "file:///a"]
        {
            assert!(Address::new(wrong, &[]).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn mirrors_stand_for_urls_as_for_images() {
        let mirror = |prefix: &str, location: &str, insecure| Mirror {
            prefix: prefix.into(),
            location: location.into(),
            insecure,
            any_scheme: false,
        };
        let mirrors = [
            mirror("repo.example", "m.example", false),
            mirror("repo.example/maven2", "m.example:8081/Maven", true),
            mirror("plain.example:8080", "m.example", false),
        ];
        mirrors.iter().for_each(|mirror| mirror.check().expect("a mirror"));
        let moved = |url: &str| Address::new(url, &mirrors).map(|found| (found.url, found.mirrored));
        let to = |url: &str, mirrored| Ok((url.to_owned(), mirrored));
        assert_eq!(
            moved("https://repo.example/maven2/a.jar?x"),
            to("http://m.example:8081/Maven/a.jar?x", true)
        );
        assert_eq!(
            moved("http://REPO.example:80/maven23/a.jar"),
            to("https://m.example/maven23/a.jar", true)
        );
        assert_eq!(moved("http://plain.example:8080/a"), to("https://m.example/a", true));
        assert_eq!(moved("http://plain.example/a"), to("http://plain.example/a", false));
        // What is shown is what the task said. Its password is not for the mirror.
        let found = Address::new("https://a:b@repo.example/x", &mirrors).expect("an address");
        assert_eq!((found.password, found.shown.as_str()), (None, "https://repo.example/x"));
    }
}

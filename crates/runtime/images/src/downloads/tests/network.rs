//! Downloads through proxies, past rate limits, and after untidy redirects.

use super::{Place, file, get};
use crate::tests::network::Proxy;
use crate::tests::registry::{Manners, Server};
use crate::tests::secured::secure;

#[tokio::test(flavor = "multi_thread")]
async fn the_download_process_uses_the_proxy_of_the_scheme() {
    let server = Server::start().await;
    server.add_file("/a", b"a");
    server.add_file("/b", b"b");
    let (address, certificate) = secure(&server, "198.51.100.7").await;
    let mut place = Place::new();
    let authorities = place.dir.path().join("authorities.pem");
    std::fs::write(&authorities, certificate.pem()).unwrap();
    place.environment = vec![("SSL_CERT_FILE".into(), authorities.into())];
    // Only the proxy is connected to: the address is reserved for documentation.
    for (name, scheme, behind, variable, expected) in [
        ("a", "http", server.address, "HTTP_PROXY", "GET http://198.51.100.7/a?x"),
        ("b", "https", address, "HTTPS_PROXY", "CONNECT 198.51.100.7:443"),
    ] {
        let proxy = Proxy::to(behind).await;
        let wanted = [file(&format!("{scheme}://198.51.100.7/{name}?x"), name.as_bytes())];
        place.proxies = proxy.named(variable, "a:wrong");
        let refused = get(&place, &place.open(), variable, &wanted).await.unwrap_err();
        assert!(refused.contains(&format!("({variable}) requires a valid password")), "{refused}");
        place.proxies = proxy.named(variable, "a:b");
        assert_eq!(get(&place, &place.open(), name, &wanted).await.unwrap(), [format!("{name} 644 {name}")]);
        assert_eq!(*proxy.requests.lock().unwrap(), [expected; 2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_is_waited_for_unless_it_is_long() {
    let server = Server::start().await;
    let wanted = [file(&server.add_file("/a", b"a"), b"a")];
    let place = Place::new();
    let downloads = place.open();
    server.behave(Manners { limited: Some((1, "3600")), ..Manners::default() });
    let refused = get(&place, &downloads, "a", &wanted).await.unwrap_err();
    assert!(refused.contains("HTTP 429 and asks to retry after 3600 s"), "{refused}");
    server.behave(Manners { limited: Some((4, "0")), ..Manners::default() });
    assert_eq!(get(&place, &downloads, "b", &wanted).await.unwrap(), ["a 644 a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unescaped_redirect_to_another_port_is_followed_without_the_password() {
    let (first, second) = (Server::start().await, Server::start().await);
    first.add_file("/latest", b"");
    second.add_file("/tool%202%C3%A9", b"a");
    let redirect = Some(format!("//{}/old/../tool 2é", second.address));
    first.behave(Manners { redirect, ..Manners::default() });
    let place = Place::new();
    let wanted = [file(&format!("http://a:b@{}/latest", first.address), b"a")];
    assert_eq!(get(&place, &place.open(), "a", &wanted).await.unwrap(), ["latest 644 a"]);
    assert_eq!(first.requests(), ["/latest Basic YTpi"]);
    assert_eq!(second.requests(), ["/tool%202%C3%A9"]);
}

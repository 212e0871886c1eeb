//! Registries as they are on real networks: with pull limits, redirects, proxies and broken addresses.

use std::fs;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::build::{Archive, ImageParts, index};
use super::registry::{Manners, Server};
use super::secured::secure;
use super::{Place, Wires, chain, is_root, pull, small};
use crate::Store;
use crate::net::Proxies;
use crate::platform::Machine;

/// An HTTP proxy for the user `a` with the password `b`. It leads to one server, whatever it is asked for.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    /// Request lines, without the version.
    pub(crate) requests: Arc<Mutex<Vec<String>>>,
}

impl Proxy {
    pub(crate) async fn to(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Self { address: listener.local_addr().unwrap(), requests: Arc::default() };
        let requests = Arc::clone(&proxy.requests);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, server, Arc::clone(&requests)));
            }
        });
        proxy
    }

    /// The settings of a client that has only this proxy, under this variable.
    pub(crate) fn named(&self, variable: &str, user: &str) -> Proxies {
        Proxies::new(|name| (name == variable).then(|| format!("http://{user}@{}", self.address)))
    }
}

async fn forward(
    mut client: TcpStream,
    server: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
) -> std::io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(client.read_u8().await?.into());
    }
    requests.lock().unwrap().extend(head.split(" HTTP/").next().map(str::to_owned));
    if !head.contains("proxy-authorization: Basic YTpi\r\n") {
        return client.write_all(b"HTTP/1.1 407 Who\r\ncontent-length: 0\r\n\r\n").await;
    }
    let mut server = TcpStream::connect(server).await?;
    match head.starts_with("CONNECT ") {
        true => client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?,
        false => server.write_all(head.as_bytes()).await?,
    }
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_is_checked_with_head_where_the_registry_supports_it() {
    if !is_root("a_tag_is_checked_with_head_where_the_registry_supports_it") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let place = Place::new(Wires::to(&server));
    pull(&place.open(), &server.name("a:1")).await.unwrap();
    // The tag moves to an index with the cached image.
    server.add_manifest("1", index(&[small().entry(Some(Machine::HERE.architecture), None)]));
    place.open().resolve(&super::reference(&server.name("a:1"))).await.unwrap();
    server.requests();
    let store = place.open();
    assert_eq!(pull(&store, &server.name("a:1")).await.unwrap().digest, small().digest());
    assert_eq!(server.requests(), ["/v2/a/manifests/1 HEAD"]);

    let without_head = [400, 403, 404, 405, 500, 501]
        .map(|status| Manners { head_status: Some(status), ..Manners::default() });
    let others = [Manners::default(), Manners { no_digest: true, ..Manners::default() }];
    for (number, manners) in without_head.into_iter().chain(others).enumerate() {
        let next = ImageParts::new(vec![Archive::new().file("a", &number.to_string()).gzip()]);
        server.add("1", &next);
        server.behave(manners);
        assert_eq!(pull(&store, &server.name("a:1")).await.unwrap().digest, next.digest(), "{number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_is_waited_for_unless_it_is_long() {
    if !is_root("a_rate_limit_is_waited_for_unless_it_is_long") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let name = super::reference(&server.name("a:1"));
    server.behave(Manners { limited: Some((4, "Thu, 01 Jan 2015 00:00:00 GMT")), ..Manners::default() });
    let digest = store.resolve(&name).await.unwrap();
    server.behave(Manners { limited: Some((1, "1")), ..Manners::default() });
    let start = Instant::now();
    store.pull(&name, digest, |_| ()).await.unwrap();
    assert!(start.elapsed().as_secs() >= 1, "a slow machine only waits longer");

    server.behave(Manners { limited: Some((2, "21600")), ..Manners::default() });
    let error = store.resolve(&name).await.unwrap_err().to_string();
    assert!(error.contains("HTTP 429") && error.contains("retry after 21600 s"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_registry_gets_its_own_token_and_no_credentials() {
    if !is_root("a_second_registry_gets_its_own_token_and_no_credentials") {
        return;
    }
    let (first, second) = (Server::start().await, Server::start().await);
    second.add("1", &small());
    let moved = || Some(format!("http://{}", second.address));
    for entry in [r#""auth": "YTpi""#, r#""identitytoken": "YTpi""#, r#""registrytoken": "YTpi""#] {
        // The first registry redirects at once, or after it has checked the password.
        let checked = entry.contains("auth").then_some("Basic YTpi");
        for (basic, asks_for_password) in [(None, false), (None, true), (checked, false), (checked, true)] {
            first.behave(Manners { basic, moved: moved(), ..Manners::default() });
            second.behave(match asks_for_password {
                true => Manners { basic: Some("Basic YTpi"), ..Manners::default() },
                false => Manners { token: Some(None), ..Manners::default() },
            });
            let mut place = Place::new(Wires::to(&first).also(&second.address.to_string(), &second));
            let file = place.dir.path().join("config.json");
            fs::write(&file, format!(r#"{{"auths": {{"{}": {{{entry}}}}}}}"#, first.address)).unwrap();
            place.options.credentials = Some(file);
            let pulled = pull(&place.open(), &first.name("a:1")).await;
            assert_eq!(pulled.is_err(), asks_for_password, "{entry}: {pulled:?}");
            let seen = second.requests();
            assert!(seen.iter().all(|request| !request.contains("YTpi")), "{entry}: {seen:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_does_not_respond_does_not_hold_up_the_next() {
    if !is_root("an_address_that_does_not_respond_does_not_hold_up_the_next") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let addresses = ["2001:db8::1", "2001:db8::2", "198.51.100.7"];
    let mut wires = Wires::default().name("r.example", &addresses).also("198.51.100.7:80", &server);
    wires.lost =
        ["[2001:db8::1]:80", "[2001:db8::2]:80"].map(|address| address.parse::<SocketAddr>().unwrap()).into();
    let mut place = Place::new(wires);
    place.options.mirrors = vec![crate::Mirror {
        prefix: "r.example".into(),
        location: "r.example".into(),
        insecure: true,
        any_scheme: false,
    }];
    // No attempt ends by a timeout while the test runs.
    place.options.silence = std::time::Duration::from_secs(3600);
    let (store, name) = (place.open(), super::reference("r.example/a:1"));
    let resolved = tokio::time::timeout(std::time::Duration::from_secs(60), store.resolve(&name)).await;
    resolved.expect("the second address is tried").unwrap();
    assert_eq!(place.wires.dialed()[1].to_string(), "198.51.100.7:80", "the families alternate");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_is_reached_through_a_proxy_without_dns() {
    if !is_root("a_registry_is_reached_through_a_proxy_without_dns") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let (address, certificate) = secure(&server, "registry.example").await;
    let proxy = Proxy::to(address).await;
    let mut wires = Wires::default().name("local.example", &["169.254.7.7"]);
    wires.servers.insert(proxy.address, proxy.address);
    let place = Place::new(wires);
    let open = |user| {
        let mut setup = place.setup();
        let connector = setup.connector.trusting(vec![certificate.der().clone()]);
        setup.connector = connector.through(proxy.named("https_proxy", user));
        Store::open_with(&place.path(), place.options.clone(), setup).unwrap()
    };
    let error = chain(&pull(&open("a:wrong"), "registry.example/a:1").await.unwrap_err());
    assert!(error.contains("(HTTPS_PROXY) requires a valid password") && !error.contains("wrong"), "{error}");

    let store = open("a:b");
    // The proxy does not open a way to addresses that are refused without it.
    for target in ["https://169.254.7.7/x", "https://local.example/x", "https://127.0.0.1/x"] {
        server.behave(Manners { redirect: Some(target.to_owned()), ..Manners::default() });
        let error = chain(&pull(&store, "registry.example/a:1").await.unwrap_err());
        assert!(error.contains("refused to connect"), "{target}: {error}");
    }
    server.behave(Manners::default());
    pull(&store, "registry.example/a:1").await.unwrap();
    let requests = proxy.requests.lock().unwrap();
    assert!(requests.iter().all(|request| request == "CONNECT registry.example:443"), "{requests:?}");
}

//! Pulls from a registry that keeps to the rules, and from one that is only slow or clumsy.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::build::{Archive, ImageParts, index, noise};
use super::registry::{Manners, Server};
use super::{Place, Wires, chain, is_root, overtake, pull, reference, small, until};
use crate::platform::Machine;
use crate::{Digest, Mirror, Phase, Progress, Prune};

#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_pulled_once() {
    if !is_root("an_image_is_pulled_once") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let name = reference(&server.name("lib/bb:1"));
    let digest = store.resolve(&name).await.unwrap();
    assert_eq!(digest, small().digest());
    let mut seen = Vec::new();
    let image = store.pull(&name, digest, |progress| seen.push(progress)).await.unwrap();

    assert_eq!(image.layers.len(), 2);
    assert_eq!(fs::read_to_string(image.layers[0].join("bin")).unwrap(), "old");
    assert_eq!(fs::read_to_string(image.layers[1].join("bin")).unwrap(), "new");
    assert_eq!(image.config.cmd, ["server"]);
    assert_eq!(image.config.env, [("A".to_owned(), "1".to_owned())]);
    let user = image.user(&image.config.user).unwrap();
    assert_eq!((user.uid, user.gid, user.home.as_str()), (999, 998, "/data"));
    let total_bytes = small().layers.iter().map(|layer| layer.bytes.len() as u64).sum::<u64>();
    assert!(seen.iter().all(|progress| progress.total_bytes == total_bytes), "{seen:?}");

    // The manifest was asked for once, though it was needed twice; nothing is asked for again.
    let requests = server.requests();
    let manifests: Vec<&String> = requests.iter().filter(|path| path.contains("/manifests/")).collect();
    assert_eq!(manifests, ["/v2/lib/bb/manifests/1 HEAD", "/v2/lib/bb/manifests/1"]);
    store.pull(&name, digest, |_| ()).await.unwrap();
    drop(store);
    let store = place.open();
    assert_eq!(store.image(digest).unwrap().layers, image.layers);
    let pinned = reference(&format!("{}@{digest}", server.name("lib/bb")));
    assert_eq!(store.resolve(&pinned).await.unwrap(), digest);
    assert_eq!(server.requests(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_leads_to_this_processor() {
    if !is_root("an_index_leads_to_this_processor") {
        return;
    }
    let server = Server::start().await;
    let other = ImageParts::new(vec![Archive::new().file("a", "other").gzip()]);
    let entries = [
        other.entry(Some("s390x"), None),
        other.entry(Some("unknown"), None),
        small().entry(Some(Machine::HERE.architecture), None),
    ];
    server.add("unused", &small());
    let all = index(&entries);
    server.add_manifest("1", all.clone());
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let image = pull(&store, &server.name("a:1")).await.unwrap();
    assert_eq!(image.digest, small().digest());

    // Who recorded the digest of the index finds the image without the registry.
    let pinned = reference(&format!("{}@{}", server.name("a"), Digest::of(&all)));
    let digest = store.resolve(&pinned).await.unwrap();
    store.pull(&pinned, digest, |_| ()).await.unwrap();
    server.requests();
    drop(store);
    assert_eq!(place.open().resolve(&pinned).await.unwrap(), small().digest());
    assert_eq!(server.requests(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_goes_on_where_it_stopped() {
    if !is_root("a_download_goes_on_where_it_stopped") {
        return;
    }
    let server = Server::start().await;
    let image = ImageParts::new(vec![Archive::new().file("a", &noise(40_000)).gzip()]);
    let length = image.layers[0].bytes.len();
    server.add("1", &image);
    for no_ranges in [false, true] {
        // The last answer has the rest, so a registry without ranges cannot be stopped so often.
        let stop_after = if no_ranges { length - 1 } else { length / 4 };
        server.behave(Manners { stop_after: Some(stop_after), no_ranges, ..Manners::default() });
        let place = Place::new(Wires::to(&server));
        let store = place.open();
        let pulled = pull(&store, &server.name("a:1")).await;
        let requests = server.requests();
        let ranges: Vec<&String> = requests.iter().filter(|request| request.contains("bytes=")).collect();
        if no_ranges {
            let error = chain(&pulled.unwrap_err());
            assert!(error.contains("no response from 127.0.0.1"), "{error}");
            // What is there is kept for the next pull, even by the next process.
            drop(store);
            server.behave(Manners { no_ranges, ..Manners::default() });
            pull(&place.open(), &server.name("a:1")).await.unwrap();
        } else {
            pulled.unwrap();
            let offsets: Vec<String> = (1..4).map(|part| format!("bytes={}-", part * (length / 4))).collect();
            assert!(
                offsets.iter().all(|offset| ranges.iter().any(|range| range.ends_with(offset))),
                "{requests:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn everybody_shares_a_download_and_it_ends_with_the_last() {
    if !is_root("everybody_shares_a_download_and_it_ends_with_the_last") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let gate = Arc::new(Notify::new());
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let name = reference(&server.name("a:1"));
    let digest = store.resolve(&name).await.unwrap();

    let pulls: Vec<_> = (0..10)
        .map(|_| {
            let (store, name) = (store.clone(), name.clone());
            tokio::spawn(async move { store.pull(&name, digest, |_| ()).await.map(|image| image.digest) })
        })
        .collect();
    for pulled in pulls {
        assert_eq!(pulled.await.unwrap().unwrap(), digest);
    }
    let requests = server.requests();
    for blob in small().blobs() {
        let path = format!("/blobs/{}", Digest::of(&blob));
        assert_eq!(requests.iter().filter(|request| request.ends_with(&path)).count(), 1, "{requests:?}");
    }

    // Nobody waits: the next pull of the same image begins again, and is not stuck behind the first.
    let other = ImageParts::new(vec![Archive::new().file("b", "b").gzip()]);
    server.add("2", &other);
    let name = reference(&server.name("a:2"));
    let digest = store.resolve(&name).await.unwrap();
    server.behave(Manners { gate: Some(Arc::clone(&gate)), ..Manners::default() });
    let (started, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let first = {
        let (store, name) = (store.clone(), name.clone());
        tokio::spawn(
            async move { store.pull(&name, digest, move |_| _ = started.send(())).await.map(|_| ()) },
        )
    };
    gate.notify_one();
    begun.recv().await.expect("the layers are asked for");
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    server.behave(Manners::default());
    store.pull(&name, digest, |_| ()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_that_is_overtaken_downloads_nothing_twice() {
    if !is_root("a_pull_that_is_overtaken_downloads_nothing_twice") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let name = server.name(&format!("a@{}", Digest::of(&small().manifest())));
    for steps in 1..=6 {
        let place = Place::new(Wires::to(&server));
        let store = place.open();
        let [slow, fast] =
            overtake(steps, Box::pin(pull(&store, &name)), Box::pin(pull(&store, &name))).await;
        assert_eq!(slow.unwrap().layers, fast.unwrap().layers);
        // The manifest, the configuration and two layers.
        let requests = server.requests();
        assert_eq!(requests.len(), 4, "after {steps} steps: {requests:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_for_those_with_the_password() {
    if !is_root("tokens_are_for_those_with_the_password") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    server.behave(Manners { token: Some(None), ..Manners::default() });
    let mut place = Place::new(Wires::to(&server));
    pull(&place.open(), &server.name("a:1")).await.unwrap();

    // `YTpi` is `a:b`.
    server.behave(Manners { token: Some(Some("Basic YTpi")), ..Manners::default() });
    place = Place::new(Wires::to(&server));
    let error = pull(&place.open(), &server.name("a:1")).await.unwrap_err().to_string();
    assert!(error.contains("denies access") && error.contains("needs a password"), "{error}");
    let file = place.dir.path().join("config.json");
    fs::write(&file, format!(r#"{{"auths": {{"{}": {{"auth": "YTpi"}}}}}}"#, server.address)).unwrap();
    place.options.credentials = Some(file.clone());
    pull(&place.open(), &server.name("a:1")).await.unwrap();

    server.behave(Manners { basic: Some("Basic YTpi"), ..Manners::default() });
    let other = Place::new(Wires::to(&server)).with(&place.options);
    pull(&other.open(), &server.name("a:1")).await.unwrap();

    // Accounts of some registries are elsewhere, and give a token for tokens.
    fs::write(&file, format!(r#"{{"auths": {{"{}": {{"identitytoken": "r+r"}}}}}}"#, server.address))
        .unwrap();
    server.behave(Manners { token: Some(Some("refresh_token=r%2Br")), ..Manners::default() });
    let other = Place::new(Wires::to(&server)).with(&place.options);
    pull(&other.open(), &server.name("a:1")).await.unwrap();
    let elsewhere = Some("http://198.51.100.7/token".to_owned());
    server.behave(Manners { token: Some(None), token_elsewhere: elsewhere, ..Manners::default() });
    let error = pull(&other.open(), &server.name("b:1")).await.unwrap_err().to_string();
    assert!(error.contains("with credentials to another server"), "{error}");

    fs::write(&file, r#"{"credsStore": "pass"}"#).unwrap();
    server.behave(Manners { token: Some(None), ..Manners::default() });
    let other = Place::new(Wires::to(&server)).with(&place.options);
    let store = other.open();
    pull(&store, &server.name("a:1")).await.expect("a public image needs no credential helper");
    server.behave(Manners { token: Some(Some("Basic YTpi")), ..Manners::default() });
    let error = pull(&store, &server.name("a:1")).await.unwrap_err().to_string();
    assert!(error.contains("docker-credential-pass"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_stays_with_the_server_that_asked() {
    if !is_root("a_password_stays_with_the_server_that_asked") {
        return;
    }
    let (server, other) = (Server::start().await, Server::start().await);
    let image = ImageParts::new(vec![Archive::new().file("a", "a").gzip()]);
    server.add("1", &image);
    other.add("1", &image);
    let mut wires = Wires::to(&server);
    wires.servers.insert(other.address, other.address);
    let place = Place::new(wires);
    let layer = format!("http://{}/v2/a/blobs/{}", other.address, image.layers[0].digest());
    let store = place.open();
    let name = reference(&server.name("a:1"));
    server.behave(Manners { token: Some(None), redirect: Some(layer), ..Manners::default() });
    let digest = store.resolve(&name).await.unwrap();
    // The configuration is redirected to the layer as well, which is noticed.
    store.pull(&name, digest, |_| ()).await.unwrap_err();
    assert!(server.requests().iter().any(|request| request.ends_with(" Bearer secret")));
    let elsewhere = other.requests();
    assert!(
        !elsewhere.is_empty() && elsewhere.iter().all(|request| !request.contains("Bearer")),
        "{elsewhere:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_arrive_side_by_side_and_are_safe_until_the_last() {
    if !is_root("layers_arrive_side_by_side_and_are_safe_until_the_last") {
        return;
    }
    let server = Server::start().await;
    let layers = (0..3).map(|n| Archive::new().file(&format!("{n}"), "x").gzip()).collect();
    server.add("1", &ImageParts::new(layers));
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let name = reference(&server.name("a:1"));
    let digest = store.resolve(&name).await.unwrap();
    let gate = Arc::new(Notify::new());
    server.behave(Manners { gate: Some(Arc::clone(&gate)), ..Manners::default() });
    gate.notify_one();
    let pulled = {
        let store = store.clone();
        tokio::spawn(async move { store.pull(&name, digest, |_| ()).await })
    };
    until("the configuration and all layers are asked for", || server.blobs_asked() == 4).await;
    gate.notify_one();
    let arrived = || fs::read_dir(place.path().join("layers")).unwrap().count();
    until("one layer is there", || arrived() == 1).await;
    assert_eq!(store.prune(Prune::UnusedFor(Duration::ZERO)).await.unwrap().images, []);
    assert_eq!(arrived(), 1, "a pull still needs it");
    gate.notify_one();
    gate.notify_waiters();
    let image = pulled.await.unwrap().unwrap();
    assert!((0..3).all(|n| image.layers[n].join(n.to_string()).exists()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_is_asked_instead_and_nobody_else() {
    if !is_root("a_mirror_is_asked_instead_and_nobody_else") {
        return;
    }
    let server = Server::start().await;
    server.add("7.2", &small());
    let mut place = Place::new(Wires::to(&server));
    let location = server.name("hub");
    place.options.mirrors =
        vec![Mirror { prefix: "docker.io".to_owned(), location, insecure: true, any_scheme: false }];
    let store = place.open();
    pull(&store, "redis:7.2").await.unwrap();
    let requests = server.requests();
    assert!(requests.iter().all(|path| path.starts_with("/v2/hub/library/redis/")), "{requests:?}");
    let error = pull(&store, "redis:9").await.unwrap_err().to_string();
    assert!(error.contains("hub/library/redis:9") && error.contains("check the name and the tag"), "{error}");
    assert!(place.wires.dialed().iter().all(|address| *address == server.address));
    assert_eq!(store.list().unwrap().images[0].names, ["docker.io/library/redis:7.2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_reaches_the_end() {
    if !is_root("progress_reaches_the_end") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let gate = Arc::new(Notify::new());
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let name = reference(&server.name("a:1"));
    let digest = store.resolve(&name).await.unwrap();
    server.behave(Manners { gate: Some(Arc::clone(&gate)), ..Manners::default() });
    gate.notify_one();
    let mut seen: Vec<Progress> = Vec::new();
    store
        .pull(&name, digest, |progress| {
            seen.push(progress);
            gate.notify_waiters();
            gate.notify_one();
        })
        .await
        .unwrap();
    let first = seen.first().expect("progress is told at once");
    assert_eq!((first.phase, first.bytes), (Phase::Downloading, 0));
    let last = seen.last().expect("progress is told");
    assert_eq!((last.phase, last.bytes), (Phase::Unpacking, last.total_bytes));
}

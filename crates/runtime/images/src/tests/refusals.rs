//! Registries that are away, lie, or lead elsewhere; images that are for others.
//!
//! The servers are the test's own. No test connects anywhere else: [`Wires`](super::Wires) has no way to, and the tests
//! look at what it was asked for.

use std::time::Duration;

use serde_json::json;

use super::build::{Archive, Blob, ImageParts, index, noise};
use super::registry::{Manners, Server};
use super::{Place, SmallDisk, Wires, chain, is_root, pull, reference, small};
use crate::{Digest, Error, Prune, Store};

async fn error(store: &Store, name: &str) -> String {
    chain(&pull(store, name).await.map(|image| image.digest).expect_err("it is refused"))
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_registry_does_not_have_or_give_is_named() {
    if !is_root("what_a_registry_does_not_have_or_give_is_named") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let missing = error(&store, &server.name("a:2")).await;
    assert!(missing.contains("a:2; check the name and the tag"), "{missing}");

    server.behave(Manners { status: Some((429, "too many\u{1b}[2J pulls")), ..Manners::default() });
    let limited = error(&store, &server.name("a:1")).await;
    assert!(
        limited.contains("returned HTTP 429") && limited.contains("message: too many[2J pulls"),
        "{limited}"
    );
    server.requests();
    server.behave(Manners { status: Some((503, "")), ..Manners::default() });
    assert!(error(&store, &server.name("a:1")).await.contains("returned HTTP 503"));
    assert_eq!(server.requests().len(), 4, "three times HEAD, and one GET for the message");

    let away = error(&store, "127.0.0.1:1/a").await;
    assert!(away.contains("no response from 127.0.0.1"), "{away}");
    let unknown = error(&store, "nowhere.example/a").await;
    assert!(unknown.contains("no response from nowhere.example: no such name"), "{unknown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_has_an_end() {
    if !is_root("silence_has_an_end") {
        return;
    }
    let server = Server::start().await;
    server.behave(Manners { silent: true, ..Manners::default() });
    let mut place = Place::new(Wires::to(&server));
    place.options.silence = Duration::from_millis(100);
    let silent = error(&place.open(), &server.name("a:1")).await;
    assert!(silent.contains("timed out after 100ms"), "{silent}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_that_trickles_is_given_up() {
    if !is_root("a_registry_that_trickles_is_given_up") {
        return;
    }
    let server = Server::start().await;
    server.add("layer", &ImageParts::new(vec![Archive::new().file("a", &noise(10_000)).gzip()]));
    let mut wordy = small();
    wordy.config["author"] = json!(noise(10_000));
    server.add("configuration", &wordy);
    server.behave(Manners { trickle: true, ..Manners::default() });
    let mut place = Place::new(Wires::to(&server));
    place.options.silence = Duration::from_secs(1);
    let store = place.open();
    let names = ["a:layer", "a:configuration"].map(|name| server.name(name));
    for slow in futures_util::future::join_all(names.iter().map(|name| error(&store, name))).await {
        // On a busy machine the server may also fall silent.
        assert!(slow.contains("bytes in 10s; try again") || slow.contains("timed out after 1s"), "{slow}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lies_about_a_blob_are_found() {
    if !is_root("lies_about_a_blob_are_found") {
        return;
    }
    let server = Server::start().await;
    let parts = small();
    server.add("1", &parts);
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let name = reference(&server.name("a:1"));
    let digest = store.resolve(&name).await.unwrap();
    let pull =
        || async { chain(&store.pull(&name, digest, |_| ()).await.map(|image| image.digest).unwrap_err()) };

    for blob in [Digest::of(&parts.config_bytes()), parts.layers[1].digest()] {
        server.behave(Manners { damage: Some(blob), ..Manners::default() });
        let damaged = pull().await;
        let expected = format!("expected {blob}: the source's copy is corrupt");
        assert!(damaged.contains(&expected), "{damaged}");
    }

    // A layer goes on and on, or is shorter than the manifest says.
    let layer = &parts.layers[1];
    server.behave(Manners { surplus: Some(layer.digest()), ..Manners::default() });
    let endless = pull().await;
    assert!(endless.contains(&format!("but its manifest specifies {}", layer.bytes.len())), "{endless}");
    let real = layer.bytes.len();
    let mut manifest = parts.manifest_value();
    manifest["layers"][1]["size"] = json!(real + 1);
    server.behave(Manners::default());
    server.add_manifest("2", manifest.to_string().into_bytes());
    let short = error(&store, &server.name("a:2")).await;
    assert!(short.contains(&format!("has {real} bytes, but its manifest specifies {}", real + 1)), "{short}");

    // Nothing of all this is in the store.
    assert!(store.list().unwrap().images.is_empty());
    store.pull(&name, digest, |_| ()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_must_be_what_the_configuration_says() {
    if !is_root("a_layer_must_be_what_the_configuration_says") {
        return;
    }
    let server = Server::start().await;
    let mut parts = small();
    let (first, second) = (parts.layers[0].diff, parts.layers[1].diff);
    parts.config["rootfs"]["diff_ids"] = json!([second, first]);
    server.add("1", &parts);
    parts.config["rootfs"]["diff_ids"] = json!([first]);
    server.add("2", &parts);
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let swapped = error(&store, &server.name("a:1")).await;
    assert!(swapped.contains("unpacked, has the digest"), "{swapped}");
    let fewer = error(&store, &server.name("a:2")).await;
    assert!(fewer.contains("the manifest lists 2 layers and the configuration 1"), "{fewer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_leads_nowhere_but_to_other_machines() {
    if !is_root("a_registry_leads_nowhere_but_to_other_machines") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let port = server.address.port();
    // The registry is at an address for documentation, and there are names for all that it must not lead to.
    let wires = Wires::default()
        .also("198.51.100.7:443", &server)
        .also("198.51.100.7:80", &server)
        .also(&format!("127.0.0.1:{port}"), &server)
        .name("registry.example", &["198.51.100.7"])
        .name("local.example", &["169.254.7.7"])
        .name("here.example", &["127.0.0.1"])
        .name("both.example", &["169.254.7.7", "198.51.100.7"]);
    let mut place = Place::new(wires);
    let plain = crate::Mirror {
        prefix: "r.example".into(),
        location: "registry.example".into(),
        insecure: true,
        any_scheme: false,
    };
    place.options.mirrors = vec![plain];
    let store = place.open();
    let name = reference("r.example/a:1");
    let digest = store.resolve(&name).await.unwrap();

    for (target, why) in [
        ("http://169.254.7.7/x".to_owned(), "169.254.7.7 is a link-local address"),
        ("http://[fe80::1]/x".to_owned(), "fe80::1 is a link-local address"),
        ("http://[::ffff:169.254.7.7]/x".to_owned(), "is a link-local address"),
        ("http://local.example/x".to_owned(), "refused to connect to local.example"),
        (format!("http://127.0.0.1:{port}/x"), "a loopback address, and the registry is on another host"),
        (format!("http://here.example:{port}/x"), "a loopback address"),
        ("http://registry.example/again".to_owned(), "too many times"),
        ("ftp://registry.example/x".to_owned(), "invalid HTTP URL"),
    ] {
        server.behave(Manners { redirect: Some(target.clone()), ..Manners::default() });
        if target.ends_with("/again") {
            let again = "/v2/a/blobs/".to_owned() + &small().layers[0].digest().to_string();
            server.behave(Manners { redirect: Some(again), ..Manners::default() });
        }
        let refused = chain(&store.pull(&name, digest, |_| ()).await.map(|image| image.digest).unwrap_err());
        assert!(refused.contains(why), "{target}: {refused}");
    }
    let registry = "198.51.100.7:80".parse().unwrap();
    let dialed = place.wires.dialed();
    assert!(dialed.iter().all(|address| *address == registry), "{dialed:?}");

    // A name with several addresses can be used through those that are allowed.
    server.behave(Manners::default());
    let both = reference("both.example/a:1");
    let error = store.resolve(&both).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "only TLS fails: {error}");
    let dialed = place.wires.dialed();
    assert!(!dialed.contains(&"169.254.7.7:443".parse().unwrap()), "{dialed:?}");
    assert!(dialed.contains(&"198.51.100.7:443".parse().unwrap()), "{dialed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn images_for_others_are_named() {
    if !is_root("images_for_others_are_named") {
        return;
    }
    let server = Server::start().await;
    let mut strange = small();
    server.add_manifest(
        "index",
        index(&[strange.entry(Some("s390x"), None), strange.entry(Some("riscv64"), None)]),
    );
    strange.config["architecture"] = json!("s390x");
    server.add("alone", &strange);
    let with = |change: &dyn Fn(&mut serde_json::Value)| {
        let mut manifest = small().manifest_value();
        change(&mut manifest);
        manifest.to_string().into_bytes()
    };
    let chart = "application/vnd.cncf.helm.config.v1+json";
    server.add_manifest("chart", with(&|manifest| manifest["config"]["mediaType"] = json!(chart)));
    let secret = "application/vnd.oci.image.layer.v1.tar+gzip+encrypted";
    server.add_manifest("secret", with(&|manifest| manifest["layers"][1]["mediaType"] = json!(secret)));
    server.add_manifest("new", with(&|manifest| manifest["mediaType"] = json!("application/new+json")));
    server.add_manifest("both", with(&|manifest| manifest["manifests"] = json!([])));
    server.add_manifest("old", br#"{"schemaVersion": 1, "fsLayers": []}"#.to_vec());
    server.add_manifest("text", b"hello".to_vec());
    server.add_manifest("long", vec![b' '; 5 << 20]);
    let own = Digest::of(b"own");
    let entry = json!({ "mediaType": "application/vnd.oci.image.index.v1+json", "digest": own, "size": 1 });
    server.add_manifest("lost", index(&[entry]));

    let place = Place::new(Wires::to(&server));
    let store = place.open();
    for (tag, why) in [
        ("index", "is for linux/s390x, linux/riscv64, but this node is linux/"),
        ("alone", "is for linux/s390x, but this node is linux/"),
        ("chart", "is not a container image: its configuration has the media type \"application/vnd.cncf"),
        ("secret", "+gzip+encrypted\", which is not supported"),
        ("new", "has the media type \"application/new+json\""),
        ("both", "it is both an index and a manifest"),
        ("old", "Docker before 1.10"),
        ("text", "expected value"),
        ("long", "longer than 4 MiB"),
        ("lost", "check the name and the tag"),
    ] {
        let refused = error(&store, &server.name(&format!("a:{tag}"))).await;
        assert!(refused.contains(why), "{tag}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_layer_is_refused_by_name_and_leaves_nothing() {
    if !is_root("a_hostile_layer_is_refused_by_name_and_leaves_nothing") {
        return;
    }
    let server = Server::start().await;
    let hostile: Blob = Archive::new().file("fine", "x").file("../../out", "x").gzip();
    let digest = hostile.digest();
    server.add("1", &ImageParts::new(vec![hostile]));
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let refused = error(&store, &server.name("a:1")).await;
    assert!(refused.contains(&format!("layer {digest}: \"../../out\" has a name with `..`")), "{refused}");
    for directory in ["layers", "parts", "scratch", "images"] {
        let left = std::fs::read_dir(place.path().join(directory)).unwrap().count();
        assert_eq!(left, 0, "{directory}");
    }
}

/// A million empty files take few bytes, and whoever shares the disk can then make none.
#[tokio::test(flavor = "multi_thread")]
async fn files_run_out_before_bytes_do() {
    if !is_root("files_run_out_before_bytes_do") {
        return;
    }
    let server = Server::start().await;
    let mut place = Place::new(Wires::to(&server));
    let options = c"size=64m,nr_inodes=40000";
    let Some(_disk) = SmallDisk::new(&place.path(), "files_run_out_before_bytes_do", options) else { return };
    for (tag, files) in [("few", 5_000), ("many", 30_000)] {
        let layer = (0..files).fold(Archive::new(), |archive, n| archive.file(&format!("{n}"), ""));
        server.add(tag, &ImageParts::new(vec![layer.gzip()]));
    }
    place.options.reserve_bytes = 32 << 20;
    let store = place.open();
    store.hold("task", pull(&store, &server.name("a:few")).await.unwrap().digest).unwrap();
    let full = error(&store, &server.name("a:many")).await;
    store.release("task").unwrap();
    assert!(full.contains("and pulls keep 33554432 bytes free"), "{full}");
    assert_eq!(store.prune(Prune::UntilFree(50 << 20)).await.unwrap().images.len(), 0);
    assert_eq!(store.prune(Prune::UntilFree(60 << 20)).await.unwrap().images.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_told_as_such_and_made_room_on() {
    if !is_root("a_full_disk_is_told_as_such_and_made_room_on") {
        return;
    }
    let server = Server::start().await;
    let mut place = Place::new(Wires::to(&server));
    let test = "a_full_disk_is_told_as_such_and_made_room_on";
    let Some(_disk) = SmallDisk::new(&place.path(), test, c"size=4m") else { return };
    let layer = |bytes| Archive::new().file("a", &noise(bytes)).gzip();
    server.add("small", &ImageParts::new(vec![layer(1_000_000)]));
    server.add("large", &ImageParts::new(vec![layer(3_000_000)]));
    server.add("huge", &ImageParts::new(vec![layer(6_000_000)]));
    let store = place.open();
    store.hold("task", pull(&store, &server.name("a:small")).await.unwrap().digest).unwrap();
    // The one has no room for its files, the other not even for its download.
    for tag in ["large", "huge"] {
        let full = error(&store, &server.name(&format!("a:{tag}"))).await;
        assert!(full.contains("and pulls keep 0 bytes free; remove unused images"), "{tag}: {full}");
    }
    assert_eq!(std::fs::read_dir(place.path().join("scratch")).unwrap().count(), 0);
    pull(&store, &server.name("a:small")).await.unwrap();
    drop(store);

    place.options.reserve_bytes = 3 << 20;
    let store = place.open();
    let reserved = error(&store, &server.name("a:huge")).await;
    assert!(reserved.contains("and pulls keep 3145728 bytes free"), "{reserved}");
    store.release("task").unwrap();
    let pruned = store.prune(Prune::UntilFree(4 << 20)).await.unwrap();
    assert_eq!(pruned.images.len(), 1);
    pull(&store, &server.name("a:small")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_takes_the_room_of_images_that_nobody_holds() {
    let test = "a_pull_takes_the_room_of_images_that_nobody_holds";
    if !is_root(test) {
        return;
    }
    let server = Server::start().await;
    let place = Place::new(Wires::to(&server));
    let Some(_disk) = SmallDisk::new(&place.path(), test, c"size=4m") else { return };
    let store = place.open();
    let mut versions = Vec::new();
    for version in ["1", "2", "3", "4", "5", "6"] {
        let own = Archive::new().file(version, &noise(1_000_000)).gzip();
        let image = ImageParts::new(vec![
            Archive::new().file("base", "x").gzip(),
            own,
            Archive::new().file("top", "x").gzip(),
        ]);
        server.add(version, &image);
        // Several tasks want it at once, and one of the first version goes on running.
        let name = server.name(&format!("a:{version}"));
        futures_util::future::try_join_all((0..3).map(|_| pull(&store, &name))).await.unwrap();
        versions.push(image.digest());
        store.hold("task", versions[0]).unwrap();
    }
    let there = || versions.iter().map(|image| store.image(*image).is_some()).collect::<Vec<_>>();
    assert_eq!(there(), [true, false, false, false, true, true]);

    // Nothing goes for one that could never fit.
    server.add("huge", &ImageParts::new(vec![Archive::new().file("a", &noise(12_000_000)).gzip()]));
    assert!(error(&store, &server.name("a:huge")).await.contains("bytes left"));
    assert_eq!(there(), [true, false, false, false, true, true]);
}

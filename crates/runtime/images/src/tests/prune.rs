//! What is held stays, what is not can go, and the sizes are those of the disk.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::build::{Archive, ImageParts, noise};
use super::registry::Server;
use super::{Place, Wires, du, durable, is_root, pull};
use crate::{Digest, Error, Options, Prune, Store};

/// Three images on the same lowest layer.
fn family() -> [ImageParts; 3] {
    let base = || Archive::new().directory("usr", 0o755).file("usr/base", &noise(400_000)).gzip();
    [0, 1, 2]
        .map(|n| ImageParts::new(vec![base(), Archive::new().file("own", &noise(100_000 * (n + 1))).gzip()]))
}

/// A store with the family, the first one unused for the longest time.
async fn filled(place: &Place, server: &Server) -> (Store, [Digest; 3]) {
    let store = place.open();
    for (n, image) in family().iter().enumerate() {
        server.add(&n.to_string(), image);
        pull(&store, &server.name(&format!("a:{n}"))).await.unwrap();
    }
    durable(&store).await;
    let digests = family().map(|image| image.digest());
    for (hours, digest) in (1..).zip(digests.iter().rev()) {
        let record = File::open(place.path().join("images").join(digest.hex())).unwrap();
        record.set_modified(SystemTime::now() - Duration::from_secs(3600 * hours)).unwrap();
    }
    (store, digests)
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_layers_count_once() {
    if !is_root("shared_layers_count_once") {
        return;
    }
    let server = Server::start().await;
    let place = Place::new(Wires::to(&server));
    let (store, digests) = filled(&place, &server).await;
    let listing = store.list().unwrap();
    assert_eq!(listing.bytes, du(&place.path()));
    assert_eq!(listing.images.iter().map(|image| image.digest).rev().collect::<Vec<_>>(), digests);
    for image in &listing.images {
        let layers = store.image(image.digest).unwrap().layers;
        assert_eq!(image.bytes, layers.iter().map(|layer| du(layer)).sum::<u64>());
        assert_eq!(image.own_bytes, du(&layers[1]));
    }
    drop(store);
    assert_eq!(place.open().list().unwrap().bytes, listing.bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_old_and_unheld_go() {
    if !is_root("only_the_old_and_unheld_go") {
        return;
    }
    let server = Server::start().await;
    let place = Place::new(Wires::to(&server));
    let (store, [first, second, third]) = filled(&place, &server).await;
    store.hold("task-1", first).unwrap();
    store.hold("task-1", first).unwrap();
    assert!(matches!(store.hold("task-1", second), Err(Error::Held { image, .. }) if image == first));
    for key in ["", "a/b", "..", &"k".repeat(201)] {
        assert!(matches!(store.hold(key, first), Err(Error::Key(_))), "{key:?}");
    }
    // Holds are found by the next process, and also those that are written as digests are elsewhere.
    let hold = place.path().join("holds/task-1");
    assert!(fs::read_link(&hold).unwrap().as_os_str().len() < 60);
    drop(store);
    assert_eq!(place.open().held("task-1"), Some(first));
    fs::remove_file(&hold).unwrap();
    std::os::unix::fs::symlink(first.to_string(), &hold).unwrap();
    let store = place.open();
    assert_eq!(store.holds(), [("task-1".to_owned(), first)]);
    assert_eq!(
        (store.keys("task-"), store.keys("task-1."), store.keys("s")),
        (vec!["task-1".into()], vec![], vec![])
    );

    let before = du(&place.path());
    let pruned = store.prune(Prune::UnusedFor(Duration::from_secs(90 * 60))).await.unwrap();
    assert_eq!(pruned.images, [second]);
    assert_eq!(store.list().unwrap().bytes, du(&place.path()));
    assert!(du(&place.path()) + pruned.bytes <= before);
    assert!(store.image(first).is_some() && store.image(second).is_none() && store.image(third).is_some());

    // Released just now, so it is not old any more.
    store.release("task-1").unwrap();
    store.release("task-1").unwrap();
    assert_eq!(store.prune(Prune::UnusedFor(Duration::from_secs(1800))).await.unwrap().images, [third]);
    assert_eq!(store.prune(Prune::UnusedFor(Duration::ZERO)).await.unwrap().images, [first]);
    assert!(store.list().unwrap().images.is_empty());
    assert_eq!(fs::read_dir(place.path().join("layers")).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn room_is_made_from_the_longest_unused_on() {
    if !is_root("room_is_made_from_the_longest_unused_on") {
        return;
    }
    let server = Server::start().await;
    let place = Place::new(Wires::to(&server));
    let (store, [first, second, third]) = filled(&place, &server).await;
    assert_eq!(store.prune(Prune::UntilFree(0)).await.unwrap().images, []);
    // More than any disk has: everything that is not held goes, and the oldest first.
    store.hold("task-1", second).unwrap();
    assert_eq!(store.prune(Prune::UntilFree(u64::MAX)).await.unwrap().images, [first, third]);
    assert!(store.image(second).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_pulls_left_goes_as_well() {
    if !is_root("what_pulls_left_goes_as_well") {
        return;
    }
    let place = Place::new(Wires::default());
    let store = place.open();
    let parts = place.path().join("parts");
    fs::write(parts.join(Digest::of(b"a").hex()), noise(10_000)).unwrap();
    let busy = File::create(parts.join(Digest::of(b"b").hex())).unwrap();
    rustix::fs::flock(&busy, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let pruned = store.prune(Prune::UnusedFor(Duration::ZERO)).await.unwrap();
    assert!(pruned.bytes >= 10_000);
    let left = fs::read_dir(parts).unwrap().map(|part| part.unwrap().file_name());
    assert_eq!(left.collect::<Vec<_>>(), [Digest::of(b"b").hex().as_str()]);
}

/// Layers become durable in the background, and can be removed at any time.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_just_pulled_can_go_at_once() {
    if !is_root("what_was_just_pulled_can_go_at_once") {
        return;
    }
    let server = Server::start().await;
    family().iter().enumerate().for_each(|(n, image)| server.add(&n.to_string(), image));
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    for n in 0..30 {
        pull(&store, &server.name(&format!("a:{}", n % 3))).await.unwrap();
        assert_eq!(store.prune(Prune::UnusedFor(Duration::ZERO)).await.unwrap().images.len(), 1);
    }
    for directory in ["scratch", "layers", "parts", "images"] {
        assert_eq!(fs::read_dir(place.path().join(directory)).unwrap().count(), 0, "{directory}");
    }
}

#[test]
fn holds_may_be_elsewhere_and_older_ones_count() {
    if !is_root("holds_may_be_elsewhere_and_older_ones_count") {
        return;
    }
    let mut place = Place::new(Wires::default());
    let [old, new] = [b"a", b"b"].map(|bytes| Digest::of(bytes));
    place.open().hold("old", old).unwrap();
    let elsewhere = place.path().with_file_name("elsewhere");
    place.options.holds = Some(elsewhere.clone());
    let store = place.open();
    store.hold("new", new).unwrap();
    drop(store);

    let store = place.open();
    assert_eq!(store.holds(), [("new".to_owned(), new), ("old".to_owned(), old)]);
    let names =
        |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>();
    assert_eq!(
        (names(&elsewhere), names(&place.path().join("holds"))),
        (vec!["new".into()], vec!["old".into()])
    );
    // Somebody has emptied the place.
    fs::remove_dir_all(&elsewhere).unwrap();
    store.release("new").unwrap();
    store.release("old").unwrap();
    store.hold("next", new).unwrap();
    drop(store);
    assert_eq!(place.open().holds(), [("next".to_owned(), new)]);
}

#[test]
fn a_store_has_one_owner() {
    if !is_root("a_store_has_one_owner") {
        return;
    }
    let place = Place::new(Wires::default());
    let store = place.open();
    let second = Store::open(&place.path(), Options::default()).err().unwrap();
    assert!(
        second.to_string().contains("is used by another process; give each agent its own directory"),
        "{second}"
    );
    drop(store);
    Store::open(&place.path(), Options::default()).unwrap();
    let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(place.path()).unwrap());
    assert_eq!(mode & 0o7777, 0o700, "setuid programs of layers are for nobody else");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_was_held_until_a_reboot_is_not_old() {
    if !is_root("an_image_that_was_held_until_a_reboot_is_not_old") {
        return;
    }
    let server = Server::start().await;
    let mut place = Place::new(Wires::to(&server));
    let holds = place.path().with_file_name("run");
    place.options.holds = Some(holds.clone());
    let (store, [oldest, others @ ..]) = filled(&place, &server).await;
    store.hold("service", oldest).unwrap();
    fs::remove_dir_all(&holds).unwrap();
    store.prune(Prune::UntilFree(0)).await.unwrap();
    assert!(holds.join("service").is_symlink(), "it is written again");

    drop(store);
    fs::remove_dir_all(&holds).unwrap();
    let pruned = place.open().prune(Prune::UnusedFor(Duration::from_secs(1800))).await.unwrap();
    assert_eq!(pruned.images, others);
}

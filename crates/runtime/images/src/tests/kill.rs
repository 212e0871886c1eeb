//! The process ends at every step of a pull and of what follows, and the next one finds the store whole.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use super::build::{Archive, ImageParts, noise};
use super::registry::Server;
use super::{Place, Wires, du, durable, is_root, pull, reference};
use crate::{Image, Options, Prune, Store, fault};

const NAME: &str = "tests::kill::a_store_survives_the_end_of_its_process_at_every_step";
const REGISTRY: &str = "PROFFER_IMAGES_TEST_REGISTRY";
const STORE: &str = "PROFFER_IMAGES_TEST_STORE";

/// One that needs an additional layer.
fn image() -> ImageParts {
    let base = Archive::new()
        .directory("tmp", 0o1777)
        .file("etc/passwd", "root:x:0:0::/:\n")
        .file("a/b", &noise(3000));
    ImageParts::new(vec![base.gzip(), Archive::new().file("tmp/file", "x").file("a/.wh.b", "").zstd()])
}

/// What the process does that is ended: one pass through everything that changes a store.
async fn live(store: &Store, name: &str) {
    let name = reference(name);
    let digest = store.resolve(&name).await.unwrap();
    store.hold("task-1", digest).unwrap();
    store.pull(&name, digest, |_| ()).await.unwrap();
    durable(store).await;
    store.release("task-1").unwrap();
    store.prune(Prune::UnusedFor(Duration::ZERO)).await.unwrap();
}

/// The files of an image with their properties, but without the times of directories that have no entry.
fn content(image: &Image) -> Vec<String> {
    let find =
        Command::new("find").args(&image.layers).args(["-printf", "%P %y %m %U:%G %s\n"]).output().unwrap();
    let mut lines: Vec<String> = String::from_utf8(find.stdout).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn is_empty(store: &Path) -> bool {
    let directories = ["images", "layers", "parts", "holds", "scratch"];
    directories.iter().all(|name| fs::read_dir(store.join(name)).unwrap().count() == 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_survives_the_end_of_its_process_at_every_step() {
    if let (Ok(registry), Ok(dir)) = (std::env::var(REGISTRY), std::env::var(STORE)) {
        let address = registry.parse().unwrap();
        let place = Place::new(Wires { servers: [(address, address)].into(), ..Wires::default() });
        let options = Options { reserve_bytes: 0, ..place.options.clone() };
        let store = Store::open_with(Path::new(&dir), options, place.setup()).unwrap();
        live(&store, &format!("{registry}/a:1")).await;
        return;
    }
    if !is_root(NAME) {
        return;
    }
    let server = Server::start().await;
    server.add("1", &image());
    let name = server.name("a:1");
    let place = Place::new(Wires::to(&server));
    let whole = pull(&place.open(), &name).await.unwrap();
    assert_eq!(whole.layers.len(), 3);
    let whole = content(&whole);

    for step in fault::STEPS {
        for times in 0.. {
            let place = Place::new(Wires::to(&server));
            let output = end_at(step, times, &server, &place.path()).await;
            if output.status.success() {
                assert!(times > 0, "{step} is never passed");
                assert!(is_empty(&place.path()), "{step}");
                break;
            }
            assert_eq!(
                output.status.signal(),
                Some(9),
                "{step}: {}",
                String::from_utf8_lossy(&output.stderr)
            );
            check(&place, &name, &whole, &format!("{step} {times}")).await;
        }
    }
}

/// Opens what an ended process left, finds everything right, and goes on with it.
async fn check(place: &Place, name: &str, whole: &[String], step: &str) {
    let store = place.open();
    assert_eq!(fs::read_dir(place.path().join("scratch")).unwrap().count(), 0, "{step}");
    durable(&store).await;
    let listing = store.list().unwrap();
    assert_eq!(listing.bytes, du(&place.path()), "{step}");
    for (key, held) in store.holds() {
        assert_eq!((key.as_str(), held), ("task-1", image().digest()), "{step}");
    }
    for listed in listing.images {
        assert_eq!(content(&store.image(listed.digest).unwrap()), whole, "{step}");
    }
    assert_eq!(content(&pull(&store, name).await.unwrap()), whole, "{step}");
    durable(&store).await;
    assert_eq!(store.list().unwrap().bytes, du(&place.path()), "{step}");
    store.release("task-1").unwrap();
    store.prune(Prune::UnusedFor(Duration::ZERO)).await.unwrap();
    assert!(is_empty(&place.path()), "{step}");
}

/// Runs this test's other half in a process that ends at a step.
async fn end_at(step: &str, times: u64, server: &Server, store: &Path) -> Output {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", NAME, "--nocapture"]);
    // It cannot remove its own temporary directory.
    child.env("TMPDIR", store.parent().unwrap());
    child
        .env(fault::VARIABLE, format!("{step} {times}"))
        .env(REGISTRY, server.address.to_string())
        .env(STORE, store);
    tokio::task::spawn_blocking(move || child.output()).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_work_is_not_lost() {
    if !is_root("interrupted_work_is_not_lost") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &image());
    let place = Place::new(Wires::to(&server));
    // Both layers are there, and the image is not.
    end_at("layer renamed", 1, &server, &place.path()).await;
    let store = place.open();
    assert!(store.list().unwrap().images.is_empty());
    drop(store);
    server.requests();
    let inodes = |store: &Path| {
        let layers =
            fs::read_dir(store.join("layers")).unwrap().map(|layer| layer.unwrap().metadata().unwrap().ino());
        layers.collect::<BTreeSet<u64>>()
    };
    let before = inodes(&place.path());
    pull(&place.open(), &server.name("a:1")).await.unwrap();
    let requests = server.requests();
    let layers = image().layers;
    let asked = |request: &String| layers.iter().any(|layer| request.ends_with(&layer.digest().to_string()));
    assert!(!requests.iter().any(asked), "{requests:?}");
    assert!(inodes(&place.path()).is_superset(&before));
}

/// A crash of the machine can damage what had not reached the disk.
#[tokio::test(flavor = "multi_thread")]
async fn only_durable_layers_survive_a_boot() {
    if !is_root("only_durable_layers_survive_a_boot") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &image());
    let mut place = Place::new(Wires::to(&server));
    let store = place.open();
    let pulled = pull(&store, &server.name("a:1")).await.unwrap();
    durable(&store).await;
    drop(store);
    place.boot = "next".to_owned();
    let store = place.open();
    assert!(store.image(pulled.digest).is_some());
    drop(store);

    // Of one layer, the mark was lost. The same boot goes on with it, and the next one does without.
    let mark = pulled.layers[0].with_file_name("durable");
    fs::write(&mark, "").unwrap();
    place.boot = "this".to_owned();
    let store = place.open();
    assert!(store.image(pulled.digest).is_some());
    durable(&store).await;
    assert!(fs::metadata(&mark).unwrap().len() > 0);
    drop(store);
    fs::write(&mark, "").unwrap();
    place.boot = "next".to_owned();
    let store = place.open();
    assert!(store.image(pulled.digest).is_none());
    server.requests();
    assert_eq!(pull(&store, &server.name("a:1")).await.unwrap().digest, pulled.digest);
    let requests = server.requests();
    let asked = |layer: usize| {
        requests.iter().any(|path| path.ends_with(&image().layers[layer].digest().to_string()))
    };
    assert!(asked(0) && !asked(1), "{requests:?}");
}

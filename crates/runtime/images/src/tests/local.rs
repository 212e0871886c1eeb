//! Layout directories and archives.

use std::fs;
use std::path::Path;
use std::process::Command;

use futures_util::future::join_all;
use serde_json::json;
use tar::EntryType;

use super::build::{Archive, ImageParts, gzip, index};
use super::{Place, Wires, chain, is_root, pull, small};

/// Another image than [`small`].
fn other() -> ImageParts {
    ImageParts::new(vec![Archive::new().file("other", "x").zstd()])
}

fn layout(dir: &Path) {
    small().write(dir);
    other().write(dir);
    fs::write(dir.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#).unwrap();
    fs::write(
        dir.join("index.json"),
        index(&[small().entry(None, Some("a")), other().entry(None, Some("b"))]),
    )
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn layouts_and_their_archives_have_tags() {
    if !is_root("layouts_and_their_archives_have_tags") {
        return;
    }
    let place = Place::new(Wires::default());
    let store = place.open();
    let dir = place.dir.path().join("layout");
    layout(&dir);
    let archive = place.dir.path().join("image.tar");
    let tar = Command::new("tar").arg("-cf").args([&archive, Path::new("-C"), &dir, Path::new(".")]).status();
    assert!(tar.unwrap().success());
    let compressed = place.dir.path().join("image.tar.gz");
    fs::write(&compressed, gzip(&fs::read(&archive).unwrap())).unwrap();

    for source in [
        format!("oci:{}", dir.display()),
        format!("oci-archive:{}", archive.display()),
        format!("oci-archive:{}", compressed.display()),
    ] {
        assert_eq!(pull(&store, &format!("{source}:a")).await.unwrap().digest, small().digest());
        assert_eq!(pull(&store, &format!("{source}:b")).await.unwrap().digest, other().digest());
        let several = chain(&pull(&store, &source).await.unwrap_err());
        assert!(
            several.contains("there is not exactly one image; add `:` and the tag of one of: a, b"),
            "{several}"
        );
        let missing = chain(&pull(&store, &format!("{source}:c")).await.unwrap_err());
        assert!(missing.contains("there is no image c; there are: a, b"), "{missing}");
    }
    assert_eq!(fs::read_dir(place.path().join("scratch")).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_is_read_again_only_if_it_has_changed() {
    if !is_root("an_archive_is_read_again_only_if_it_has_changed") {
        return;
    }
    let place = Place::new(Wires::default());
    let store = place.open();
    let (dir, archive) = (place.dir.path().join("layout"), place.dir.path().join("image.tar"));
    layout(&dir);
    let pack = |image: ImageParts| {
        fs::write(dir.join("index.json"), index(&[image.entry(None, Some("a"))])).unwrap();
        let tar =
            Command::new("tar").arg("-cf").args([&archive, Path::new("-C"), &dir, Path::new(".")]).status();
        assert!(tar.unwrap().success());
    };
    let name = format!("oci-archive:{}:a", archive.display());
    pack(small());
    for pulled in join_all((0..50).map(|_| pull(&store, &name))).await {
        assert_eq!(pulled.unwrap().digest, small().digest());
    }
    assert_eq!(pull(&store, &name).await.unwrap().digest, small().digest());
    assert!(store.scratches() < 10, "a few for the first, and none for the others: {}", store.scratches());
    pack(other());
    assert_eq!(pull(&store, &name).await.unwrap().digest, other().digest());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_docker_saves_can_be_read() {
    if !is_root("what_docker_saves_can_be_read") {
        return;
    }
    let image = small();
    let plain: Vec<Vec<u8>> = image
        .layers
        .iter()
        .map(|layer| {
            let mut bytes = Vec::new();
            std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(layer.bytes.as_slice()), &mut bytes)
                .unwrap();
            bytes
        })
        .collect();
    let manifest = json!([{
        "Config": "config.json",
        "RepoTags": ["bb:1"],
        "Layers": ["one/layer.tar", "two/layer.tar"],
    }]);
    // Older versions have links between equal layers.
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let archive = Archive::new()
        .file("real/layer.tar", &text(&plain[0]))
        .link(EntryType::Symlink, "one/layer.tar", "../real/layer.tar")
        .file("two/layer.tar", &text(&plain[1]))
        .file("config.json", &text(&image.config_bytes()))
        .file("manifest.json", &manifest.to_string())
        .bytes();
    let place = Place::new(Wires::default());
    let store = place.open();
    let file = place.dir.path().join("saved.tar");
    fs::write(&file, &archive).unwrap();
    let source = format!("docker-archive:{}", file.display());
    let pulled = pull(&store, &source).await.unwrap();
    assert_eq!(fs::read_to_string(pulled.layers[1].join("bin")).unwrap(), "new");
    assert_eq!(
        pull(&store, &format!("{source}:docker.io/library/bb:1")).await.unwrap().digest,
        pulled.digest
    );
    let missing = chain(&pull(&store, &format!("{source}:bb:2")).await.unwrap_err());
    assert!(missing.contains("there is no image bb:2; there are: bb:1"), "{missing}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layout_is_not_believed() {
    if !is_root("a_layout_is_not_believed") {
        return;
    }
    let place = Place::new(Wires::default());
    let store = place.open();
    let dir = place.dir.path().join("layout");
    let source = format!("oci:{}:a", dir.display());
    let refused = async |why: &str| {
        let found = chain(&pull(&store, &source).await.map(|image| image.digest).unwrap_err());
        assert!(found.contains(why), "expected {why:?}, found {found:?}");
    };
    refused("No such file").await;
    layout(&dir);
    let blob = |digest: crate::Digest| dir.join("blobs/sha256").join(digest.hex());
    fs::write(blob(small().digest()), "{}").unwrap();
    refused(", expected sha256:").await;

    layout(&dir);
    let layer = &small().layers[0];
    fs::write(blob(layer.digest()), &layer.bytes[1..]).unwrap();
    refused("but its manifest specifies").await;
    fs::remove_file(blob(layer.digest())).unwrap();
    refused("No such file").await;
    // Links lead nowhere out of the directory, and its content is not quoted.
    let secret = place.dir.path().join("secret");
    fs::write(&secret, "password").unwrap();
    std::os::unix::fs::symlink(&secret, blob(layer.digest())).unwrap();
    refused("No such file").await;
    fs::write(dir.join("index.json"), "password").unwrap();
    refused("index.json, line 1, cannot be read").await;
    fs::remove_file(dir.join("index.json")).unwrap();
    fs::create_dir(dir.join("index.json")).unwrap();
    refused("index.json is not a file").await;
    let no_file = chain(&pull(&store, "oci-archive:/dev/null").await.unwrap_err());
    assert!(no_file.contains("it is not a file"), "{no_file}");
}

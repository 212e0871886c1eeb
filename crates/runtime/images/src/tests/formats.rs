//! Images as build tools write them, which is often not what the specification says.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;

use serde_json::{Value, json};
use tar::EntryType;

use super::build::{Archive, Blob, ImageParts, gzip, index};
use super::registry::Server;
use super::{Place, Wires, is_root, pull, small};
use crate::platform::Machine;
use crate::{Digest, Overrides};

fn bzip2(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn xz(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = lzma_rust2::XzWriter::new(Vec::new(), lzma_rust2::XzOptions::with_preset(0)).unwrap();
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// With skippable frames around it, as `pzstd` and `zstd:chunked` write them.
fn zstd(bytes: &[u8]) -> Vec<u8> {
    let skippable = |kind| vec![kind, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 7, 7];
    [skippable(0x50), zstd::encode_all(bytes, 1).unwrap(), skippable(0x5e)].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_have_several_members_padding_or_nothing() {
    if !is_root("layers_have_several_members_padding_or_nothing") {
        return;
    }
    let server = Server::start().await;
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    type Compress = fn(&[u8]) -> Vec<u8>;
    let kinds: [(&str, Compress, usize); 5] = [
        ("gzip", gzip, 999),
        ("bzip2", bzip2, 999),
        ("xz", xz, 1000),
        ("zstd", zstd, 0),
        ("BZh9", <[u8]>::to_vec, 0),
    ];
    for (name, compress, padding) in kinds {
        let plain = Archive::new().file(name, name).plain();
        let members = [&plain.bytes[..514], &[], &plain.bytes[514..]].map(compress).concat();
        let layer = Blob { bytes: [members, vec![0; padding]].concat(), ..plain.clone() };
        let empty = Blob { bytes: compress(&[]), diff: Digest::of(&[]), ..plain };
        server.add(name, &ImageParts::new(vec![empty.clone(), layer.clone(), empty, layer]));
        let image = pull(&store, &server.name(&format!("a:{name}"))).await.expect(name);
        assert_eq!(fs::read_to_string(image.layers[3].join(name)).unwrap(), name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fields_are_missing_null_or_written_as_docker_tolerates() {
    if !is_root("fields_are_missing_null_or_written_as_docker_tolerates") {
        return;
    }
    let server = Server::start().await;
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let diff_ids = small().config["rootfs"]["diff_ids"].clone();
    let changes = [
        ("rootfs", json!({ "diff_ids": diff_ids })),
        ("os", json!("")),
        ("architecture", Value::Null),
        ("variant", json!("v8")),
        ("history", json!([null, { "created": 0 }])),
        ("config", json!({ "Entrypoint": [""], "Cmd": ["server"] })),
        ("config", json!({ "entrypoint": "server", "Cmd": null, "Env": ["", "A"], "Labels": { "a": null } })),
        (
            "config",
            json!({ "Cmd": "server", "Volumes": { "/v": null }, "ExposedPorts": [], "StopSignal": 3, "User": null }),
        ),
    ];
    for (field, value) in changes {
        let mut parts = small();
        parts.config[field] = value.clone();
        server.add("1", &parts);
        let image =
            pull(&store, &server.name("a:1")).await.unwrap_or_else(|error| panic!("{value}: {error}"));
        let process = image.config.process(&Overrides::default()).unwrap();
        assert_eq!(process.argv, ["server"], "{value}");
        assert!(process.env.iter().all(|(name, _)| !name.is_empty()), "{value}");
    }

    let mut parts = small();
    parts.config["config"] = json!({ "Cmd": { "a": 1 } });
    server.add("1", &parts);
    let error = pull(&store, &server.name("a:1")).await.unwrap_err().to_string();
    assert!(error.contains("the field Cmd of its configuration has the wrong type"), "{error}");

    // `FROM scratch` and nothing else.
    let mut parts = ImageParts::new(Vec::new());
    parts.config = json!({ "config": null, "rootfs": { "type": "layers", "diff_ids": null } });
    server.add("1", &parts);
    let mut manifest = parts.manifest_value();
    manifest["layers"] = Value::Null;
    server.add_manifest("1", manifest.to_string().into_bytes());
    let image = pull(&store, &server.name("a:1")).await.unwrap();
    assert_eq!(fs::read_dir(&image.layers[0]).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn attestations_and_other_platforms_are_skipped_in_indexes_and_layouts() {
    if !is_root("attestations_and_other_platforms_are_skipped_in_indexes_and_layouts") {
        return;
    }
    let server = Server::start().await;
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    let (other, here) = (ImageParts::new(Vec::new()), Some(Machine::HERE.architecture));
    let mut attestation = other.entry(None, None);
    attestation["annotations"] = json!({ "vnd.docker.reference.type": "attestation-manifest" });
    let mut signature = other.entry(here, None);
    signature["artifactType"] = json!("application/vnd.dev.sigstore.bundle.v0.3+json");
    server.add("unused", &small());
    let layout = place.dir.path().join("layout");
    small().write(&layout);
    for entries in [
        vec![attestation.clone(), small().entry(None, None)],
        vec![signature, other.entry(Some("s390x"), None), small().entry(here, None), attestation],
        vec![small().entry(None, Some("1")), small().entry(None, Some("latest"))],
    ] {
        server.add_manifest("1", index(&entries));
        fs::write(layout.join("index.json"), index(&entries)).unwrap();
        for name in [server.name("a:1"), format!("oci:{}", layout.display())] {
            assert_eq!(pull(&store, &name).await.unwrap().digest, small().digest(), "{name}: {entries:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn owners_that_no_container_has_become_nobody() {
    if !is_root("owners_that_no_container_has_become_nobody") {
        return;
    }
    let server = Server::start().await;
    let layer = Archive::new().file("etc/passwd", "app:x:197609:7::/:\n").entry(
        EntryType::Regular,
        "own",
        "",
        b"",
        |header| {
            header.set_uid(197_609);
            header.set_gid(65_536);
        },
    );
    let mut parts = ImageParts::new(vec![layer.gzip()]);
    parts.config["config"]["User"] = json!("197609:65536");
    server.add("1", &parts);
    let place = Place::new(Wires::to(&server));
    let image = pull(&place.open(), &server.name("a:1")).await.unwrap();
    let own = fs::metadata(image.layers[0].join("own")).unwrap();
    assert_eq!((own.uid(), own.gid()), (65_534, 65_534));
    let ids = |text| image.user(text).map(|user| (user.uid, user.gid)).unwrap();
    assert_eq!(
        [ids("197609:65536"), ids("app"), ids("70000:5")],
        [(197_609, 65_536), (197_609, 7), (70_000, 5)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_with_the_most_layers_still_fits_into_a_root() {
    if !is_root("an_image_with_the_most_layers_still_fits_into_a_root") {
        return;
    }
    let server = Server::start().await;
    let place = Place::new(Wires::to(&server));
    let store = place.open();
    // Files without entries for their directory, so that a layer is added.
    let layers = |count: usize| {
        let upper = (1..count).map(|number| Archive::new().file("tmp/a", &(number % 2).to_string()).plain());
        ImageParts::new([Archive::new().directory("tmp", 0o1777).plain()].into_iter().chain(upper).collect())
    };
    server.add("most", &layers(255));
    assert_eq!(
        pull(&store, &server.name("a:most")).await.unwrap().layers.len(),
        proffer_launcher::LAYERS_MAX
    );
    server.add("more", &layers(256));
    let error = pull(&store, &server.name("a:more")).await.unwrap_err().to_string();
    assert!(error.contains("256 layers, and at most 255"), "{error}");
}

//! Archives: all formats that are known, and what is in them that must not be unpacked, or is harmless.

use std::io::{Cursor, Write};

use tar::EntryType;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use super::{Place, Wanted, archive, get};
use crate::Digest;
use crate::tests::build::{Archive, gzip, noise};
use crate::tests::registry::Server;

/// What is in the archives of all formats. The last file is longer than what is decompressed at once.
fn files() -> Vec<String> {
    let text = format!("text 644 {}", Digest::of(text().as_bytes()));
    ["bin/ 755", "bin/run 755 run", "empty 644 ", "link -> bin/run", &text].map(str::to_owned).to_vec()
}

fn text() -> String {
    noise(700_000)
}

fn tar() -> Vec<u8> {
    let archive = Archive::new()
        .directory("bin", 0o755)
        .entry(EntryType::Regular, "bin/run", "", b"run", |header| header.set_mode(0o4755))
        .file("empty", "")
        .link(EntryType::Symlink, "link", "bin/run")
        .entry(EntryType::Regular, "text", "", text().as_bytes(), |header| header.set_mode(0o666));
    archive.bytes()
}

fn zip() -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default();
    zip.add_directory("bin", options.unix_permissions(0o755)).unwrap();
    let deflated = options.compression_method(CompressionMethod::Deflated);
    zip.start_file("bin/run", deflated.unix_permissions(0o755)).unwrap();
    zip.write_all(b"run").unwrap();
    zip.start_file("empty", options.unix_permissions(0o644)).unwrap();
    zip.add_symlink("link", "bin/run", options).unwrap();
    zip.start_file("text", options.unix_permissions(0o644)).unwrap();
    zip.write_all(text().as_bytes()).unwrap();
    zip.finish().unwrap().into_inner()
}

fn bzip2(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn xz(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = lzma_rust2::XzWriter::new(Vec::new(), lzma_rust2::XzOptions::with_preset(1)).unwrap();
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Serves an archive and has it unpacked.
async fn unpacked(server: &Server, place: &Place, name: &str, bytes: &[u8]) -> Result<Vec<String>, String> {
    let url = server.add_file(&format!("/{name}"), bytes);
    get(place, &place.open(), name, &[archive(&url, bytes)]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_content_says_what_an_archive_is() {
    let (server, place, tar) = (Server::start().await, Place::new(), tar());
    // Several parts one after the other, as parallel compressors write them.
    let halves = |compress: fn(&[u8]) -> Vec<u8>| [compress(&tar[..700]), compress(&tar[700..])].concat();
    for (name, bytes) in [
        ("plain.zip", tar.clone()),
        ("gz.jar", halves(gzip)),
        ("bz2", halves(bzip2)),
        ("xz.gz", halves(xz)),
        ("zst", halves(|part| zstd::encode_all(part, 1).unwrap())),
        ("zip.tar", zip()),
    ] {
        assert_eq!(unpacked(&server, &place, name, &bytes).await, Ok(files()), "{name}");
    }
    // An archive of nothing.
    assert_eq!(unpacked(&server, &place, "nothing", &Archive::new().bytes()).await, Ok(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_leaves_the_directory() {
    let (server, place) = (Server::start().await, Place::new());
    let outside = place.task("outside");
    place.task("outside/there");
    let link = |target: &str| Archive::new().link(EntryType::Symlink, "link", target);
    for (name, archive, why) in [
        ("dots", Archive::new().file("a/../../x", "x"), "\"a/../../x\" has a name with `..`"),
        ("through", link("../outside").file("link/x", "x"), "is under a path that is not a directory"),
        ("through3", link("../outside").file("link/there/x", "x"), "is under a path that is not a directory"),
        (
            "through2",
            link(outside.to_str().unwrap()).file("link/x", "x"),
            "under a path that is not a directory",
        ),
        (
            "hard",
            Archive::new().link(EntryType::Link, "x", "../outside"),
            "is a hard link out of the archive",
        ),
        (
            "hard2",
            Archive::new().link(EntryType::Link, "x", "/etc/passwd"),
            "is a hard link to something that is not",
        ),
        (
            "hard3",
            link("/etc").link(EntryType::Link, "x", "link/passwd"),
            "is a hard link to something that is not",
        ),
    ] {
        let refused = unpacked(&server, &place, name, &archive.gzip().bytes).await.unwrap_err();
        assert!(refused.contains(why), "{name}: {refused}");
    }
    assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 1);
    assert_eq!(std::fs::read_dir(outside.join("there")).unwrap().count(), 0);

    // These are harmless: a name from the root on, a link that nobody has followed, a file in place of a link.
    let archive = link("../outside")
        .file("/etc/x", "x")
        .link(EntryType::Link, "linked", "etc/x")
        .link(EntryType::Symlink, "replaced", "/etc/passwd")
        .file("replaced", "own")
        .link(EntryType::Char, "device", "")
        .link(EntryType::Fifo, "pipe", "")
        .entry(EntryType::Directory, "shared", "", &[], |header| header.set_mode(0o3777));
    let files = unpacked(&server, &place, "harmless", &archive.gzip().bytes).await.unwrap();
    let expected =
        ["etc/ 755", "etc/x 644 x", "link -> ../outside", "linked 644 x", "replaced 644 own", "shared/ 755"];
    assert_eq!(files, expected);

    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    zip.start_file("../x", SimpleFileOptions::default()).unwrap();
    let refused = unpacked(&server, &place, "zip", &zip.finish().unwrap().into_inner()).await.unwrap_err();
    assert!(refused.contains("\"../x\" has a name with `..`"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_archive_is_named() {
    let (server, place) = (Server::start().await, Place::new());
    let noise = noise(10_000).into_bytes();
    let whole = gzip(&Archive::new().file("a", &"a".repeat(100_000)).bytes());
    for (name, bytes, why) in [
        ("page", b"\n<!DOCTYPE html><title>Sign in</title>".to_vec(), "the server sent a web page"),
        ("noise", noise.clone(), "it is not a tar or zip archive"),
        ("one.gz", gzip(&noise), "it is not a tar or zip archive"),
        ("empty", Vec::new(), "it is empty"),
        ("half.gz", whole[..whole.len() / 2].to_vec(), "its archive is damaged"),
        ("half.zip", zip()[..100].to_vec(), "its archive is damaged"),
    ] {
        let refused = unpacked(&server, &place, name, &bytes).await.unwrap_err();
        assert!(refused.contains(&format!("/{name} cannot be unpacked: {why}")), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bombs_are_refused_before_they_fill_the_disk() {
    let (server, place) = (Server::start().await, Place::new());
    // Says that it has more than anything real, and shrinks to nothing.
    let bomb = Archive::new().entry(EntryType::Regular, "zeroes", "", &[], |header| header.set_size(1 << 40));
    let refused = unpacked(&server, &place, "tar", &gzip(&bomb.bytes())).await.unwrap_err();
    assert!(refused.contains("it unpacks to more than"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_placed_is_named() {
    let (server, place) = (Server::start().await, Place::new());
    let (tar, content) = (tar(), b"x");
    let (url, other) = (server.add_file("/tar", &tar), server.add_file("/x", content));
    for (task, path, why) in [
        ("a", "bin", "\"bin\" has the name of a directory"),
        ("b", "text/x", "is under a path that is not a directory"),
        ("c", "link/x", "is under a path that is not a directory"),
        ("d", "../x", "it has a name with `..`"),
    ] {
        let wanted = [archive(&url, &tar), Wanted { path: path.into(), ..super::file(&other, content) }];
        let refused = get(&place, &place.open(), task, &wanted).await.unwrap_err();
        assert!(
            refused.contains(&format!("/x cannot be placed at {path:?}: ")) && refused.contains(why),
            "{refused}"
        );
    }
}

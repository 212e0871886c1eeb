//! What comes out of layers, harmless and hostile ones.

use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rustix::fs::XattrFlags;
use tar::EntryType;
use tempfile::TempDir;

use super::build::{Archive, Blob, ImageParts, noise};
use super::{du, is_root};
use crate::unpack::{Failure, Limits, OPAQUE, Section, Target, Unpacked, unpack};
use crate::{Error, Reference, Refusal, Store};

/// A place for one layer, with something outside of it that must stay as it is.
struct Unpacking {
    dir: TempDir,
    limits: Limits,
}

impl Unpacking {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("proffer-images-").tempdir().unwrap();
        fs::write(dir.path().join("outside"), "untouched").unwrap();
        Self { dir, limits: Limits::default() }
    }

    fn tree(&self) -> PathBuf {
        self.dir.path().join("tree")
    }

    fn unpack(&self, layer: &Blob) -> Result<Unpacked, Failure> {
        let archive = self.dir.path().join("layer");
        fs::write(&archive, &layer.bytes).unwrap();
        let directory = |name: &str| {
            let path = self.dir.path().join(name);
            fs::create_dir(&path).unwrap();
            File::open(path).unwrap().into()
        };
        let target = Target { root: directory("tree"), trash: directory("trash"), reserve: 0 };
        let layer = Section::new(Arc::new(File::open(archive).unwrap()), 0, layer.bytes.len() as u64);
        let unpacked = unpack(layer, target, &self.limits, &Arc::default());
        assert_eq!(fs::read_to_string(self.dir.path().join("outside")).unwrap(), "untouched");
        unpacked
    }
}

/// Unpacks a layer of which every entry is allowed.
fn unpacked(archive: Archive) -> (Unpacking, Unpacked) {
    let (place, layer) = (Unpacking::new(), archive.gzip());
    let unpacked = place.unpack(&layer).expect("it is unpacked");
    assert_eq!(unpacked.digest, layer.diff);
    (place, unpacked)
}

/// Unpacks a layer that is refused, and gives the reason.
fn refused(archive: Archive) -> String {
    match Unpacking::new().unpack(&archive.gzip()) {
        Err(Failure::Refused(refusal)) => refusal.to_string(),
        other => panic!("it is not refused: {other:?}"),
    }
}

fn attribute(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = vec![0; 1000];
    let length = rustix::fs::lgetxattr(path, name, &mut value).ok()?;
    value.truncate(length);
    Some(value)
}

fn is_whiteout(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_char_device() && file.rdev() == 0)
}

#[test]
fn files_are_as_the_layer_describes_them() {
    if !is_root("files_are_as_the_layer_describes_them") {
        return;
    }
    let capability = [1, 0, 0, 2, 0, b'\n', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let long = format!("{}/{}", "d".repeat(120), "f".repeat(120));
    let archive = Archive::new()
        .entry(EntryType::Directory, "./", "", &[], |header| header.set_mode(0o711))
        .entry(EntryType::Directory, "srv/", "", &[], |header| {
            header.set_mode(0o2775);
            header.set_gid(50);
        })
        .entry(EntryType::Regular, "srv/su", "", b"x", |header| {
            header.set_mode(0o6755);
            header.set_uid(1000);
            header.set_gid(65_535);
        })
        .extensions(&[
            ("SCHILY.xattr.user.note", b"line\nline"),
            ("SCHILY.xattr.security.capability", &capability),
            ("SCHILY.xattr.trusted.overlay.redirect", b"/etc"),
            ("SCHILY.xattr.user.overlay.opaque", b"y"),
            ("mtime", b"1234567890.5"),
            ("uid", b"3000000000"),
        ])
        .file("srv/special", "y")
        .extensions(&[("path", long.as_bytes())])
        .file("short", "long")
        .link(EntryType::Symlink, "srv/link", "../../../etc/passwd")
        .link(EntryType::Link, "srv/same", "/srv/su")
        .link(EntryType::Fifo, "srv/pipe", "")
        .file("/absolute/./file", "z");
    let (place, unpacked) = unpacked(archive);
    let at = |name: &str| place.tree().join(name);
    let look = |name: &str| fs::symlink_metadata(at(name)).unwrap();

    assert_eq!(look("").mode() & 0o7777, 0o711);
    assert_eq!(
        (look("srv").mode() & 0o7777, look("srv").gid(), look("srv").mtime()),
        (0o2775, 50, 1_700_000_000)
    );
    let su = look("srv/su");
    assert_eq!((su.mode() & 0o7777, su.uid(), su.gid(), su.nlink()), (0o6755, 1000, 65_535, 2));
    assert_eq!(look("srv/same").ino(), su.ino());
    let special = look("srv/special");
    assert_eq!(
        (special.uid(), special.gid(), special.mtime(), special.mtime_nsec()),
        (65_534, 0, 1_234_567_890, 500_000_000)
    );
    assert_eq!(attribute(&at("srv/special"), "user.note").as_deref(), Some(b"line\nline".as_slice()));
    assert_eq!(attribute(&at("srv/special"), "security.capability").as_deref(), Some(capability.as_slice()));
    assert_eq!(attribute(&at("srv/special"), "trusted.overlay.redirect"), None);
    assert_eq!(attribute(&at("srv/special"), "user.overlay.opaque"), None);
    assert_eq!(fs::read_to_string(at(&long)).unwrap(), "long");
    assert_eq!(fs::read_link(at("srv/link")).unwrap(), Path::new("../../../etc/passwd"));
    assert_eq!(look("srv/link").mtime(), 1_700_000_000);
    assert!(look("srv/pipe").file_type().is_fifo());
    assert_eq!(fs::read_to_string(at("absolute/file")).unwrap(), "z");
    assert_eq!(look("absolute").mode() & 0o7777, 0o755);
    assert_eq!(unpacked.implied.len(), 2, "`absolute` and the long one");
}

#[test]
fn later_entries_replace_earlier_ones() {
    if !is_root("later_entries_replace_earlier_ones") {
        return;
    }
    let archive = Archive::new()
        .file("a", "file")
        .directory("a", 0o750)
        .file("a/b/c", "deep")
        .file("a/b", "flat")
        .link(EntryType::Symlink, "l", "a")
        .file("l/through", "x")
        .file("l", "no link")
        .file("a/b", "again");
    let (place, _) = unpacked(archive);
    let read = |name: &str| fs::read_to_string(place.tree().join(name)).unwrap();
    assert_eq!(
        (read("a/b").as_str(), read("a/through").as_str(), read("l").as_str()),
        ("again", "x", "no link")
    );
    assert_eq!(fs::metadata(place.tree().join("a")).unwrap().permissions().mode() & 0o7777, 0o750);
}

#[test]
fn deletions_become_those_of_overlayfs() {
    if !is_root("deletions_become_those_of_overlayfs") {
        return;
    }
    let archive = Archive::new()
        .file("etc/.wh.motd", "")
        .file("var/.wh..wh..opq", "")
        .file("var/new", "x")
        // What the layer has itself stays, before and after; only lower layers are meant.
        .file("own", "x")
        .file(".wh.own", "")
        .file(".wh.dir", "")
        .file("dir/file", "x")
        .directory("other", 0o755)
        .file(".wh.other", "")
        .file(".wh.late", "")
        .directory("late", 0o755)
        .directory(".wh..wh.plnk", 0o755);
    let (place, _) = unpacked(archive);
    let at = |name: &str| place.tree().join(name);
    let is_opaque = |name: &str| attribute(&at(name), OPAQUE).as_deref() == Some(b"y");
    assert!(is_whiteout(&at("etc/motd")));
    assert!(is_opaque("var") && at("var/new").exists() && !is_opaque("etc"));
    assert_eq!(fs::read_to_string(at("own")).unwrap(), "x");
    assert!(is_opaque("other") && is_opaque("late"));
    assert!(at("dir/file").exists() && is_opaque("dir"));
    let names = fs::read_dir(place.tree()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(names.into_iter().all(|name| !name.to_string_lossy().starts_with(".wh.")));
}

#[test]
fn devices_are_left_out() {
    if !is_root("devices_are_left_out") {
        return;
    }
    let disk = |header: &mut tar::Header| {
        header.set_device_major(8).unwrap();
        header.set_device_minor(0).unwrap();
    };
    let archive = Archive::new()
        .directory("dev", 0o755)
        .entry(EntryType::Block, "dev/sda", "", &[], disk)
        .entry(EntryType::Char, "./dev/null", "", &[], |_| ())
        .link(EntryType::Link, "dev/zero", "dev/null")
        .link(EntryType::Symlink, "dev/fd", "/proc/self/fd");
    let (place, _) = unpacked(archive);
    let names = fs::read_dir(place.tree().join("dev")).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["fd"]);
}

#[test]
fn nothing_leads_out_of_a_layer() {
    if !is_root("nothing_leads_out_of_a_layer") {
        return;
    }
    let link = |target: &str| Archive::new().link(EntryType::Symlink, "l", target);
    let hard = |target: &str| Archive::new().file("a", "x").link(EntryType::Link, "h", target);
    for (archive, why) in [
        (Archive::new().file("../outside", "x"), "\"../outside\" has a name with `..`"),
        (Archive::new().file("a/../../outside", "x"), "has a name with `..`"),
        (Archive::new().file(".wh...", ""), "is a whiteout without a name"),
        (Archive::new().file(".wh.", ""), "is a whiteout without a name"),
        (hard("../outside"), "\"h\" is a hard link to something that is not in its layer"),
        (hard("/etc/hostname"), "is a hard link to something that is not in its layer"),
        (hard("a/b"), "is a hard link to something that is not in its layer"),
        (hard("."), "is a hard link to something that is not in its layer"),
        (
            Archive::new().directory("d", 0o755).link(EntryType::Link, "h", "d"),
            "is a hard link to a directory",
        ),
        // Links lead to where they would lead in a container, and there is nothing.
        (link("../outside").file("l/x", "x"), "is under a dangling symbolic link"),
        (link("/proc/self/root/tmp").file("l/x", "x"), "is under a dangling symbolic link"),
        (link("l").file("l/x", "x"), "is under a dangling symbolic link"),
        (Archive::new().file("a", "x").file("a/b", "x"), "is under a path that is not a directory"),
        (link(""), "is a link without a target"),
        (Archive::new().file(".", "x"), "replaces the root directory with a file"),
        (
            Archive::new().entry(EntryType::new(b'Z'), "z", "", &[], |_| ()),
            "is not a file, directory or link",
        ),
        (
            Archive::new().extensions(&[("path", "n".repeat(300).as_bytes())]).file("n", ""),
            "has a name that is too long",
        ),
        (
            Archive::new().extensions(&[("path", "n/".repeat(3000).as_bytes())]).file("n", ""),
            "has a name that is too long",
        ),
        (
            Archive::new().extensions(&[("path", "n/".repeat(1000).as_bytes())]).file("n", ""),
            "nested in too many directories",
        ),
        (Archive::new().extensions(&[("path", b"a\0b")]).file("n", ""), "has a name with a NUL byte"),
        (Archive::new().extensions(&[("uid", b"4294967295")]).file("n", ""), "invalid pax header"),
    ] {
        let found = refused(archive);
        assert!(found.contains(why), "expected {why:?}, found {found:?}");
    }
    // A link to the root leads to the layer's own.
    let (place, _) = unpacked(link("../../..").file("l/outside", "inside"));
    assert_eq!(fs::read_to_string(place.tree().join("outside")).unwrap(), "inside");
}

#[test]
fn bombs_end_early() {
    if !is_root("bombs_end_early") {
        return;
    }
    // Terabytes of zeroes, said by a header: nothing of it is read.
    let huge = Archive::new().entry(EntryType::Regular, "huge", "", &[], |header| header.set_size(4 << 40));
    assert!(refused(huge).contains("it unpacks to more than"));

    let mut place = Unpacking::new();
    place.limits = Limits { small_bytes: 1 << 20, ratio: 10, ..Limits::default() };
    let many =
        (0..64).fold(Archive::new(), |archive, n| archive.file(&format!("z{n}"), &"\0".repeat(100_000)));
    let many = many.gzip();
    let failure = place.unpack(&many).unwrap_err();
    let allowed = (1 << 20) + 10 * many.bytes.len() as u64;
    assert!(matches!(&failure, Failure::Refused(Refusal::Bytes(bytes)) if *bytes == allowed), "{failure:?}");
    assert!(du(&place.tree()) < 1 << 20, "zeroes take no room");

    let mut place = Unpacking::new();
    place.limits = Limits { entries: 1000, ..Limits::default() };
    let many = (0..1001).fold(Archive::new(), |archive, n| archive.file(&format!("{n}"), "")).gzip();
    let failure = place.unpack(&many).unwrap_err();
    assert!(matches!(failure, Failure::Refused(Refusal::Entries(1000))), "{failure:?}");
    let mut place = Unpacking::new();
    place.limits = Limits { entries: 100, ..Limits::default() };
    let deep = (0..40).fold(Archive::new(), |archive, n| archive.file(&format!("{n}/a/b"), "")).gzip();
    assert!(matches!(place.unpack(&deep).unwrap_err(), Failure::Refused(Refusal::Entries(100))));

    let name = Archive::new().entry(EntryType::GNULongName, "x", "", &vec![b'n'; 2 << 20], |_| ());
    assert!(refused(name.file("x", "")).contains("more than 1 MiB"));
}

#[test]
fn the_extensions_of_an_entry_share_one_limit() {
    if !is_root("the_extensions_of_an_entry_share_one_limit") {
        return;
    }
    let value = vec![b'v'; 600 << 10];
    let extended = |archive: Archive| archive.extensions(&[("SCHILY.xattr.trusted.a", &value)]);
    unpacked(extended(extended(Archive::new()).file("a", "")).file("b", ""));
    assert!(refused(extended(extended(Archive::new())).file("a", "")).contains("more than 1 MiB"));
}

/// Any other failure would be blamed on the node.
#[test]
fn entries_that_the_kernel_rejects_are_refused() {
    if !is_root("entries_that_the_kernel_rejects_are_refused") {
        return;
    }
    let with = |key, value: &str| Archive::new().extensions(&[(key, value.as_bytes())]);
    let sparse = [("GNU.sparse.major", &b"1"[..]), ("GNU.sparse.realsize", b"9223372036854775809")];
    let last_byte = format!("{:\0<512}x", "1\n9223372036854775808\n1\n");
    let wrong = [
        (with("path", &format!(".wh.{}", "n".repeat(300))).file("a", ""), "a name that is too long"),
        (with("linkpath", "a\0b").link(EntryType::Symlink, "a", ""), "a NUL byte"),
        (Archive::new().extensions(&sparse).file("a", &last_byte), "exceeds the maximum file size"),
    ]
    .map(|(archive, why)| match Unpacking::new().unpack(&archive.gzip()) {
        Err(Failure::Refused(refusal)) if refusal.to_string().contains(why) => None,
        other => Some(format!("expected {why:?}, found {other:?}")),
    });
    assert_eq!(wrong, [None, None, None]);
}

#[test]
fn damaged_archives_are_refused() {
    if !is_root("damaged_archives_are_refused") {
        return;
    }
    let whole = Archive::new().file("a", &noise(2000)).plain();
    let cut = |length: usize| Blob { bytes: whole.bytes[..length].to_vec(), ..whole.clone() };
    let mut changed = whole.clone();
    changed.bytes[3] ^= 1;
    let mut gzip = Archive::new().file("a", &noise(2000)).gzip();
    gzip.bytes.truncate(700);
    let with = |bytes: &[u8]| Blob { bytes: bytes.to_vec(), ..whole.clone() };
    for (layer, why) in [
        (cut(100), "it ends in a header"),
        (cut(1000), "it ends in the middle of a file"),
        (changed, "a header's checksum is wrong"),
        (gzip, "its archive is damaged"),
        (with(b"\x04\x22\x4d\x18..."), "it is compressed with lz4"),
        (with(b"BZh91AY"), "its archive is damaged"),
    ] {
        let failure = Unpacking::new().unpack(&layer).unwrap_err();
        let Failure::Refused(refusal) = failure else { panic!("{failure:?}") };
        assert!(refusal.to_string().contains(why), "expected {why:?}, found {refusal}");
    }
    // The end can be missing, but not the last file's data.
    Unpacking::new().unpack(&cut(512 + 2000)).unwrap();
    Unpacking::new().unpack(&cut(512 + 1999)).unwrap_err();
    // Nothing is a layer without files.
    Unpacking::new().unpack(&with(b"")).unwrap();
}

/// GNU tar knows formats that this crate's tests could only write as they are read.
#[test]
fn archives_of_tar_are_unpacked_like_tar_does() {
    if !is_root("archives_of_tar_are_unpacked_like_tar_does") {
        return;
    }
    let source = tempfile::Builder::new().prefix("proffer-images-").tempdir().unwrap();
    let sparse = File::create(source.path().join("sparse")).unwrap();
    let write =
        |text: &str, at| std::os::unix::fs::FileExt::write_all_at(&sparse, text.as_bytes(), at).unwrap();
    // More parts than a header has places for.
    (0..40).for_each(|part| write(&noise(5000), part * (1 << 20)));
    sparse.set_len(100 << 20).unwrap();
    fs::create_dir_all(source.path().join("n".repeat(200)).join("m".repeat(100))).unwrap();
    fs::write(source.path().join("n".repeat(200)).join("plain"), noise(300_000)).unwrap();
    std::os::unix::fs::symlink("t".repeat(300), source.path().join("link")).unwrap();
    let noted = source.path().join("noted");
    fs::write(&noted, "x").unwrap();
    rustix::fs::setxattr(&noted, "user.note", b"a\nb", XattrFlags::empty()).unwrap();

    for (format, options) in [("gnu", "--sparse"), ("pax", "--xattrs")] {
        let output = Command::new("tar")
            .args(["--sparse", options, "--format", format, "-C"])
            .args([source.path().as_os_str(), "-c".as_ref(), ".".as_ref()])
            .output()
            .expect("tar");
        assert!(output.status.success(), "{output:?}");
        let whole = Archive::new().plain();
        let layer = Blob { diff: crate::Digest::of(&output.stdout), bytes: output.stdout, ..whole };
        assert!(layer.bytes.len() < 10 << 20, "the holes are not in the archive");
        let place = Unpacking::new();
        place.unpack(&layer).unwrap();
        let same =
            Command::new("diff").arg("-r").args([source.path(), &place.tree()]).output().expect("diff");
        // `diff` follows the link, which leads nowhere in both.
        let differences = String::from_utf8_lossy(&same.stdout).into_owned();
        assert_eq!(differences, "", "{format}");
        assert_eq!(fs::read_link(place.tree().join("link")).unwrap().as_os_str().len(), 300);
        assert!(du(&place.tree()) < 2 << 20, "{format}: holes stay holes");
        if format == "pax" {
            assert_eq!(
                attribute(&place.tree().join("noted"), "user.note").as_deref(),
                Some(b"a\nb".as_slice())
            );
        }
    }
}

/// Layers without entries for directories must not change those of lower layers.
#[tokio::test(flavor = "multi_thread")]
async fn directories_keep_their_owners_and_modes() -> Result<(), Error> {
    if !is_root("directories_keep_their_owners_and_modes") {
        return Ok(());
    }
    let place = super::Place::new(super::Wires::default());
    let store = place.open();
    let base = Archive::new()
        .directory("./", 0o755)
        .directory("tmp", 0o1777)
        .entry(EntryType::Directory, "home/me", "", &[], |header| header.set_uid(1000))
        .directory("usr", 0o755)
        .file("etc/passwd", "me:x:1000:1000::/home/me:\n");
    let upper = Archive::new().file("tmp/x", "").file("home/me/a/b", "").file("usr/y", "");
    let plain = pull_layout(&store, place.dir.path(), "plain", vec![base.zstd()]).await?;
    let base = plain.layers[0].clone();
    assert_eq!(plain.layers.len(), 1);

    let first = Archive::new()
        .directory("./", 0o755)
        .directory("tmp", 0o1777)
        .entry(EntryType::Directory, "home/me", "", &[], |header| header.set_uid(1000))
        .directory("usr", 0o755)
        .file("etc/passwd", "me:x:1000:1000::/home/me:\n");
    let image = pull_layout(&store, place.dir.path(), "mixed", vec![first.zstd(), upper.plain()]).await?;
    assert_eq!(image.layers.len(), 3, "one more, with directories");
    assert_eq!(image.layers[0], base, "the shared layer is unpacked once");
    let look = |name: &str| fs::metadata(image.layers[2].join(name)).unwrap();
    assert_eq!(look("tmp").mode() & 0o7777, 0o1777);
    assert_eq!((look("home/me").uid(), look("home").uid()), (1000, 0));
    assert!(!image.layers[2].join("usr").exists() && !image.layers[2].join("home/me/a").exists());
    assert_eq!(image.user("me")?.uid, 1000);

    // A layer that hides everything below it needs nothing below it.
    let lower = Archive::new().file("etc/passwd", "me:x:1:1::/:\n").gzip();
    let top = Archive::new().file(".wh..wh..opq", "").file("only", "").gzip();
    let hidden = pull_layout(&store, place.dir.path(), "hidden", vec![lower, top]).await?;
    assert_eq!(hidden.layers.len(), 1);
    assert!(hidden.user("me").is_err());
    Ok(())
}

async fn pull_layout(
    store: &Store,
    dir: &Path,
    name: &str,
    layers: Vec<Blob>,
) -> Result<crate::Image, Error> {
    let layout = dir.join(name);
    let image = ImageParts::new(layers);
    image.write(&layout);
    fs::write(layout.join("index.json"), super::build::index(&[image.entry(None, None)])).unwrap();
    let name: Reference = format!("oci:{}", layout.display()).parse().unwrap();
    store.pull(&name, store.resolve(&name).await?, |_| ()).await
}

/// Users are looked up as a container would see the lists.
#[tokio::test(flavor = "multi_thread")]
async fn users_come_from_the_highest_list() -> Result<(), Error> {
    if !is_root("users_come_from_the_highest_list") {
        return Ok(());
    }
    let place = super::Place::new(super::Wires::default());
    let store = place.open();
    let passwd = |uid: u32| format!("me:x:{uid}:0::/:\n");
    let base = || Archive::new().directory("etc", 0o755).file("etc/passwd", &passwd(1)).gzip();
    let link = |target: &str| Archive::new().link(EntryType::Symlink, "etc/passwd", target);
    for (name, upper, uid) in [
        ("same", Archive::new().file("x", ""), Some(1)),
        ("newer", Archive::new().file("etc/passwd", &passwd(2)), Some(2)),
        ("deleted", Archive::new().file("etc/.wh.passwd", ""), None),
        ("emptied", Archive::new().file("etc/.wh..wh..opq", ""), None),
        ("directory", link("../usr/lib/./passwd").file("usr/lib/passwd", &passwd(3)), Some(3)),
        ("absolute", link("/../../usr/passwd").file("usr/passwd", &passwd(4)), Some(4)),
        ("outside", link("/../../../../../../../etc/hostname"), None),
        ("endless", link("passwd"), None),
        (
            "linked",
            Archive::new()
                .file(".wh.etc", "")
                .link(EntryType::Symlink, "etc", "usr")
                .file("usr/passwd", &passwd(5)),
            Some(5),
        ),
        ("pipe", Archive::new().link(EntryType::Fifo, "etc/passwd", ""), None),
    ] {
        let image = pull_layout(&store, place.dir.path(), name, vec![base(), upper.gzip()]).await?;
        assert_eq!(image.user("me").map(|user| user.uid).ok(), uid, "{name}");
        assert_eq!(image.user("7:8")?.gid, 8, "{name}");
    }
    Ok(())
}

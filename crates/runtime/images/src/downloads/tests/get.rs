//! Servers that keep to the rules, or are only slow or clumsy.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::Notify;

use super::{Place, Wanted, archive, file, get, owner};
use crate::tests::build::{Archive, noise};
use crate::tests::registry::{Manners, Server};
use crate::tests::secured::secure;
use crate::tests::{overtake, until};
use crate::{Digest, Mirror, Phase, Prune};

#[tokio::test(flavor = "multi_thread")]
async fn files_appear_where_they_are_wanted() {
    let server = Server::start().await;
    let tar = Archive::new().directory("bin", 0o755).file("bin/run", "run").gzip().bytes;
    let (jar, conf) = (server.add_file("/a%20b.jar?v=1", b""), server.add_file("/conf", b"new"));
    server.add_file("/a%20b.jar", b"jar");
    let spark = server.add_file("/spark", &tar);
    let place = Place::new();
    let downloads = place.open();
    let wanted = [
        archive(&spark, &tar),
        Wanted { path: "opt/spark".into(), ..archive(&spark, &tar) },
        file(&jar, b"jar"),
        Wanted { path: "lib/".into(), ..file(&jar, b"jar") },
        Wanted { path: "bin/run".into(), executable: true, ..file(&conf, b"new") },
    ];
    let files = get(&place, &downloads, "a", &wanted).await.unwrap();
    let expected = [
        "a b.jar 644 jar",
        "bin/ 755",
        "bin/run 755 new",
        "lib/ 755",
        "lib/a b.jar 644 jar",
        "opt/ 755",
        "opt/spark/ 755",
        "opt/spark/bin/ 755",
        "opt/spark/bin/run 644 run",
    ];
    assert_eq!(files, expected);

    // Nothing is asked for again, and a task can do with its files what it wants.
    assert_eq!(server.requests().len(), 3);
    fs::write(place.dir.path().join("a/a b.jar"), "changed").unwrap();
    assert_eq!(get(&place, &downloads, "b", &wanted).await.unwrap(), expected);
    assert_eq!(server.requests(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_that_ask_side_by_side_share_a_download() {
    let server = Server::start().await;
    let content = noise(300_000).into_bytes();
    let url = server.add_file("/model", &content);
    let gate = Arc::new(Notify::new());
    server.behave(Manners { gate: Some(Arc::clone(&gate)), ..Manners::default() });
    let place = Place::new();
    let downloads = place.open();
    let wanted = [file(&url, &content)];
    let seen = std::sync::Mutex::new(Vec::new());
    let into: Vec<_> = ["a", "b", "c"].iter().map(|name| place.task(name)).collect();
    let all = into.iter().map(|into| {
        downloads.get(&wanted, into, owner(), None, |progress| seen.lock().unwrap().push(progress))
    });
    let open = async {
        until("the server is asked", || !server.requests().is_empty()).await;
        gate.notify_waiters();
        gate.notify_one();
    };
    let (all, ()) = futures_util::future::join(futures_util::future::join_all(all), open).await;
    all.into_iter().for_each(|got| got.unwrap());
    assert_eq!(server.requests(), [""; 0]);
    for into in into {
        assert_eq!(Digest::of(&fs::read(into.join("model")).unwrap()), Digest::of(&content));
    }
    let seen = seen.into_inner().unwrap();
    assert!(seen.iter().any(|progress| progress.phase == Phase::Downloading), "{seen:?}");
    assert!(seen.iter().all(|progress| progress.bytes <= 300_000), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_is_overtaken_downloads_nothing_twice() {
    let server = Server::start().await;
    let wanted = [file(&server.add_file("/a", b"one"), b"one")];
    for steps in 1..=4 {
        let place = Place::new();
        let downloads = place.open();
        let [slow, fast] = ["slow", "fast"].map(|task| Box::pin(get(&place, &downloads, task, &wanted)));
        for files in overtake(steps, slow, fast).await {
            assert_eq!(files.unwrap(), ["a 644 one"]);
        }
        assert_eq!(server.requests(), ["/a"], "after {steps} steps");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_download_goes_on_where_it_was() {
    let server = Server::start().await;
    let content = noise(250_000).into_bytes();
    let url = server.add_file("/a", &content);
    let place = Place::new();
    let downloads = place.open();
    server.behave(Manners { stop_after: Some(100_000), ..Manners::default() });
    get(&place, &downloads, "a", &[file(&url, &content)]).await.unwrap();
    assert_eq!(server.requests(), ["/a", "/a bytes=100000-", "/a bytes=200000-"]);

    // What an earlier process has left, also of a server that does not know ranges.
    let url = server.add_file("/b", &[content.as_slice(), b"b"].concat());
    let content = [content.as_slice(), b"b"].concat();
    let digest = Digest::of(&content);
    fs::write(place.cache.join("parts").join(digest.hex()), &content[..1000]).unwrap();
    server.behave(Manners { no_ranges: true, ..Manners::default() });
    get(&place, &downloads, "b", &[file(&url, &content)]).await.unwrap();
    assert_eq!(server.requests(), ["/b bytes=1000-"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_left_damaged_is_downloaded_anew() {
    let server = Server::start().await;
    let place = Place::new();
    let downloads = place.open();
    for (name, left) in [("other", b"wrong".as_slice()), ("long", &[b'x'; 100])] {
        let content = format!("the content of {name}").into_bytes();
        let url = server.add_file(&format!("/{name}"), &content);
        fs::write(place.cache.join("parts").join(Digest::of(&content).hex()), left).unwrap();
        get(&place, &downloads, name, &[file(&url, &content)]).await.unwrap();
        let from = left.len();
        assert_eq!(server.requests(), [format!("/{name} bytes={from}-"), format!("/{name}")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_digest_whatever_comes_is_taken_each_time() {
    let server = Server::start().await;
    let url = server.add_file("/latest", b"one");
    let place = Place::new();
    let downloads = place.open();
    let wanted = [Wanted { sha256: None, ..file(&url, b"") }];
    assert_eq!(get(&place, &downloads, "a", &wanted).await.unwrap(), ["latest 644 one"]);
    server.add_file("/latest", b"two");
    assert_eq!(get(&place, &downloads, "b", &wanted).await.unwrap(), ["latest 644 two"]);
    for directory in ["files", "parts", "scratch"] {
        assert_eq!(fs::read_dir(place.cache.join(directory)).unwrap().count(), 0, "{directory}");
    }

    // The rest of a broken answer could be another file's, so it is asked for as a whole.
    server.requests();
    server.behave(Manners { stop_after: Some(1), ..Manners::default() });
    let broken = get(&place, &downloads, "c", &wanted).await.unwrap_err();
    assert!(broken.contains("/latest: the connection closed repeatedly after 1 of 3 bytes"), "{broken}");
    assert_eq!(server.requests(), ["/latest"; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn mirrors_are_asked_instead() {
    let server = Server::start().await;
    server.add_file("/Maven/org/a.jar", b"a");
    let mut place = Place::new();
    // The mirror is the operator's, so it may be on the node.
    place.options.loopback = false;
    place.options.mirrors = vec![Mirror {
        prefix: "repo.example/maven2".into(),
        location: format!("{}/Maven", server.address),
        insecure: true,
        any_scheme: false,
    }];
    let downloads = place.open();
    let wanted = |path: &str| [file(&format!("https://ann:secret@repo.example/maven2/{path}"), b"a")];
    assert_eq!(get(&place, &downloads, "a", &wanted("org/a.jar")).await.unwrap(), ["a.jar 644 a"]);
    assert_eq!(server.requests(), ["/Maven/org/a.jar"], "the password is not for the mirror");
    // There is no way back to the place that the URL names.
    let missing = [file("https://repo.example/maven2/b.jar", b"b")];
    let missing = get(&place, &downloads, "b", &missing).await.unwrap_err();
    assert!(
        missing.starts_with("https://repo.example/maven2/b.jar: the server has no such file"),
        "{missing}"
    );
}

/// The process looks up a name and checks a certificate, after it has given up its rights.
#[tokio::test(flavor = "multi_thread")]
async fn servers_have_names_and_certificates() {
    let server = Server::start().await;
    server.add_file("/a", b"a");
    let (address, certificate) = secure(&server, "localhost").await;
    let mut place = Place::new();
    let wanted = [file(&format!("https://localhost:{}/a", address.port()), b"a")];
    let unknown = get(&place, &place.open(), "a", &wanted).await.unwrap_err();
    assert!(unknown.contains("the TLS certificate of localhost is rejected: it is self-signed"), "{unknown}");
    let authorities = place.dir.path().join("authorities.pem");
    fs::write(&authorities, certificate.pem()).unwrap();
    place.environment = vec![("SSL_CERT_FILE".into(), authorities.into())];
    assert_eq!(get(&place, &place.open(), "b", &wanted).await.unwrap(), ["a 644 a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_files_go() {
    let server = Server::start().await;
    let place = Place::new();
    let downloads = place.open();
    let contents = b"abc".map(|byte| vec![byte; 100_000]);
    for (hours, content) in (1..).zip(&contents) {
        let url = server.add_file("/x", content);
        get(&place, &downloads, &hours.to_string(), &[file(&url, content)]).await.unwrap();
        let cached = File::open(place.cache.join("files").join(Digest::of(content).hex())).unwrap();
        cached.set_modified(SystemTime::now() - Duration::from_secs(3600 * hours)).unwrap();
    }
    let there = || {
        let there = |content: &&Vec<u8>| place.cache.join("files").join(Digest::of(content).hex()).exists();
        contents.iter().filter(there).map(|content| char::from(content[0])).collect::<String>()
    };
    let pruned = downloads.prune(Prune::UnusedFor(Duration::from_secs(9000))).await.unwrap();
    assert_eq!((pruned.files, there()), (1, "ab".to_owned()));
    assert!(pruned.bytes >= 100_000);
    assert_eq!(downloads.prune(Prune::UntilFree(0)).await.unwrap().files, 0);
    // Its use makes a file young.
    let url = server.add_file("/x", &contents[1]);
    get(&place, &downloads, "again", &[file(&url, &contents[1])]).await.unwrap();
    assert_eq!(downloads.prune(Prune::UnusedFor(Duration::from_secs(1800))).await.unwrap().files, 1);
    assert_eq!(there(), "b");
    assert_eq!(downloads.prune(Prune::UntilFree(u64::MAX)).await.unwrap().files, 1);
    assert_eq!(there(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_boot_files_are_verified_again() {
    let server = Server::start().await;
    let (good, damaged) = (server.add_file("/good", b"good"), server.add_file("/damaged", b"damaged"));
    let wanted = [file(&good, b"good"), file(&damaged, b"damaged")];
    let mut place = Place::new();
    get(&place, &place.open(), "a", &wanted).await.unwrap();
    server.requests();
    // As if the machine had stopped before the disk had it.
    fs::write(place.cache.join("files").join(Digest::of(b"damaged").hex()), "damag\0\0").unwrap();
    place.boot = "next".to_owned();
    let files = get(&place, &place.open(), "b", &wanted).await.unwrap();
    assert_eq!(files, ["damaged 644 damaged", "good 644 good"]);
    assert!(server.requests().iter().all(|request| request.starts_with("/damaged")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_has_one_owner() {
    let mut place = Place::new();
    place.options.silence = Duration::from_secs(1);
    let _open = place.open();
    let second = super::Downloads::open(&place.cache, super::DownloadOptions::default());
    assert!(second.err().unwrap().to_string().contains("is used by another process"));
}

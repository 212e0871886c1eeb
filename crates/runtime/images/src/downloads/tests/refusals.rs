//! Servers that are away, lie, want a password or lead elsewhere. No test connects to anything but its own servers.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use tokio::sync::Notify;

use super::super::message::{Failure, Fetch, Loopback};
use super::super::process::fetch;
use super::{Place, Wanted, archive, file, get, get_within, owner};
use crate::Digest;
use crate::net::Connector;
use crate::tests::build::{Archive, gzip, noise};
use crate::tests::registry::{Manners, Server};
use crate::tests::{SmallDisk, Wires, until};

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_url_the_reason_and_the_remedy() {
    let server = Server::start().await;
    let url = server.add_file("/a", b"a").replace("http://", "http://mary:secret@") + "?token=secret";
    let place = Place::new();
    let downloads = place.open();
    let status = |status| Manners { status: Some((status, "")), ..Manners::default() };
    for (task, manners, wanted, why) in [
        ("a", status(404), file(&url, b"a"), "the server has no such file; check the URL"),
        (
            "b",
            status(401),
            file(&url, b"a"),
            "denies access (401); check the user and the password in the URL",
        ),
        ("c", status(503), file(&url, b"a"), "the server returned HTTP 503; try again later"),
        ("d", Manners::default(), file(&url, b"b"), "the file has the digest sha256:ca978112"),
        ("e", Manners::default(), archive(&url, b"a"), "cannot be unpacked: it is not a tar or zip archive"),
    ] {
        server.behave(manners);
        let refused = get(&place, &downloads, task, &[wanted]).await.unwrap_err();
        assert!(refused.starts_with(&format!("http://{}/a", server.address)), "{refused}");
        assert!(
            refused.contains(why) && !refused.contains("secret") && !refused.contains("mary"),
            "{refused}"
        );
    }
    // A temporary error is tried again, the others are not.
    assert_eq!(server.requests().len(), 1 + 1 + 3 + 1 + 1);

    server.behave(Manners { basic: Some("Basic bWFyeTpzZWNyZXQ="), ..Manners::default() });
    let without = [file(&format!("http://{}/a", server.address), b"x")];
    let refused = get(&place, &downloads, "f", &without).await.unwrap_err();
    assert!(
        refused.contains("if it requires a password, write the URL as https://USER:PASSWORD@HOST/…"),
        "{refused}"
    );
    get(&place, &downloads, "g", &[Wanted { sha256: None, ..file(&url, b"") }]).await.unwrap();

    let away = get(&place, &downloads, "h", &[file("http://127.0.0.1:1/a", b"x")]).await.unwrap_err();
    assert!(away.contains("no response from 127.0.0.1: Connection refused"), "{away}");
    for (task, wrong) in [("i", "http://mary:secret@h:x/?secret"), ("j", "ftp://mary:secret@h/")] {
        let wrong = get(&place, &downloads, task, &[file(wrong, b"")]).await.unwrap_err();
        assert!(wrong.contains("invalid URL") && !wrong.contains("secret"), "{wrong}");
    }
    let nameless = get(&place, &downloads, "k", &[file("http://127.0.0.1:1/", b"")]).await.unwrap_err();
    assert!(nameless.contains("specify a path for the file"), "{nameless}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_server_can_have_what_another_one_has_not() {
    let (damaged, good) = (Server::start().await, Server::start().await);
    let gate = Arc::new(Notify::new());
    damaged.behave(Manners {
        damage: Some(Digest::of(b"a")),
        gate: Some(Arc::clone(&gate)),
        ..Manners::default()
    });
    let (from_damaged, from_good) =
        ([file(&damaged.add_file("/a", b"a"), b"a")], [file(&good.add_file("/a", b"a"), b"a")]);
    let place = Place::new();
    let downloads = place.open();
    let into = place.task("b");
    let second = async {
        until("the first server is asked", || !damaged.requests().is_empty()).await;
        // Told for the second time, it waits for the first one's download.
        let mut told = 0;
        let progress = |_| {
            told += 1;
            if told == 2 {
                gate.notify_waiters();
            }
        };
        downloads.get(&from_good, &into, owner(), None, progress).await
    };
    let (first, second) = join(get(&place, &downloads, "a", &from_damaged), second).await;
    assert!(first.unwrap_err().contains(", expected sha256:"));
    second.unwrap();
    assert_eq!(good.requests(), ["/a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_has_an_end() {
    let server = Server::start().await;
    let url = server.add_file("/a", b"a");
    server.behave(Manners { silent: true, ..Manners::default() });
    let mut place = Place::new();
    place.options.silence = Duration::from_millis(100);
    let silent = get(&place, &place.open(), "a", &[file(&url, b"a")]).await.unwrap_err();
    assert!(silent.contains("127.0.0.1 sent little or no data for 100ms"), "{silent}");
    let long = noise(100_000).into_bytes();
    let url = server.add_file("/long", &long);
    server.behave(Manners { trickle: true, ..Manners::default() });
    let slow = get(&place, &place.open(), "b", &[file(&url, &long)]).await.unwrap_err();
    assert!(slow.contains("the server sent little or no data for 1s"), "{slow}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_own_loopback_is_for_its_operator() {
    let server = Server::start().await;
    let url = server.add_file("/a", b"a");
    let mut place = Place::new();
    place.options.loopback = false;
    let refused = get(&place, &place.open(), "a", &[file(&url, b"a")]).await.unwrap_err();
    let why = "refused to connect to 127.0.0.1: 127.0.0.1 is a loopback address, which only the node's operator can allow";
    assert!(refused.contains(why), "{refused}");
    assert_eq!(server.requests(), [""; 0]);
}

/// Fetches over a network on which there are only the test's servers.
async fn fetched(wires: Wires, url: &str, loopback: Loopback) -> Result<String, Failure> {
    let silence = Duration::from_secs(10);
    let connector = Connector::new(Arc::new(wires), silence);
    let order = Fetch {
        url: url.to_owned(),
        password: Some("c2VjcmV0".to_owned()),
        from: 0,
        resumes: true,
        loopback,
        proxies: crate::net::Proxies::default(),
        metadata_addresses: Vec::new(),
        bytes_max: 1000,
        silence,
        pause: Duration::from_millis(1),
    };
    let mut content = Vec::new();
    fetch(connector, &order, &mut content, &mut |_| ()).await?;
    Ok(String::from_utf8(content).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_url_leads_to_this_machine_or_its_cloud() {
    let server = Server::start().await;
    server.add_file("/a", b"a");
    let port = server.address.port();
    let wires = || {
        Wires::to(&server)
            .also("198.51.100.7:80", &server)
            .name("files.example", &["198.51.100.7"])
            .name("local.example", &["169.254.7.7"])
            .name("here.example", &["127.0.0.1"])
    };
    for target in
        ["http://169.254.7.7/x", "http://[fe80::1]/x", "http://local.example/x", "http://[::ffff:a9fe:707]/"]
    {
        // As the URL itself, and after a redirect; and whatever an operator allows.
        for loopback in [Loopback::Refused, Loopback::Allowed, Loopback::Followed] {
            let refused = fetched(wires(), target, loopback).await;
            assert!(matches!(refused, Err(Failure::Forbidden { .. })), "{target}: {refused:?}");
            server.behave(Manners { redirect: Some(target.to_owned()), ..Manners::default() });
            let refused = fetched(wires(), "http://files.example/a", loopback).await;
            assert!(matches!(refused, Err(Failure::Forbidden { .. })), "{target}: {refused:?}");
        }
    }
    let home = format!("http://here.example:{port}/a");
    server.behave(Manners { redirect: Some(home.clone()), ..Manners::default() });
    for loopback in [Loopback::Refused, Loopback::Followed] {
        let refused = fetched(wires(), "http://files.example/a", loopback).await;
        assert!(matches!(refused, Err(Failure::Forbidden { .. })), "{refused:?}");
    }

    server.requests();
    server.behave(Manners::default());
    assert!(matches!(fetched(wires(), &home, Loopback::Refused).await, Err(Failure::Forbidden { .. })));
    assert_eq!(server.requests(), [""; 0]);
    assert_eq!(fetched(wires(), &home, Loopback::Followed).await, Ok("a".to_owned()));
    assert_eq!(fetched(wires(), "http://files.example/a", Loopback::Refused).await, Ok("a".to_owned()));
    assert_eq!(server.requests(), ["/a Basic c2VjcmV0"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lengths_that_are_lies_are_found() {
    let server = Server::start().await;
    let long = noise(2000).into_bytes();
    server.add_file("/a", &long);
    let url = format!("http://{}/a", server.address);
    let too_long = Err(Failure::Long { bytes_max: 1000 });
    assert_eq!(fetched(Wires::to(&server), &url, Loopback::Allowed).await, too_long);
    // Not announced, and it goes on and on.
    server.behave(Manners { surplus: Some(Digest::of(&long)), ..Manners::default() });
    assert_eq!(fetched(Wires::to(&server), &url, Loopback::Allowed).await, too_long);
    // The same beginning again and again.
    server.behave(Manners { stop_after: Some(500), no_ranges: true, ..Manners::default() });
    server.add_file("/a", &long[..900]);
    let short = Err(Failure::Short { bytes: 500, announced: Some(900) });
    assert_eq!(fetched(Wires::to(&server), &url, Loopback::Allowed).await, short);
}

#[tokio::test(flavor = "multi_thread")]
async fn files_take_no_more_than_their_task_may_write() {
    let place = Place::new();
    let server = Server::start().await;
    let downloads = place.open();
    let large = noise(2_000_000).into_bytes();
    let wanted = [file(&server.add_file("/large", &large), &large)];
    let refused = async |task: &str, wanted: &[Wanted]| {
        let said = get_within(Some(1_000_000), &place, &downloads, task, wanted).await.unwrap_err();
        assert!(said.contains("exceed the task's disk limit of 1000000 bytes"), "{task}: {said}");
    };
    let count = |dir: &str| fs::read_dir(place.cache.join(dir)).unwrap().flatten();
    for (task, surplus) in [("announced", None), ("silently", Some(Digest::of(&large)))] {
        server.behave(Manners { surplus, ..Manners::default() });
        refused(task, &wanted).await;
        assert!(count("parts").map(|part| part.metadata().unwrap().len()).sum::<u64>() <= 1_000_000);
    }
    server.behave(Manners::default());
    // Each of these fits.
    let part = |n: usize| file(&server.add_file(&format!("/{n}"), &large[n..600_000]), &large[n..600_000]);
    refused("together", &(0..20).map(part).collect::<Vec<_>>()).await;
    assert!(count("files").count() < 10, "the others are not asked for");
    let packed = |name: &str, tar: Archive| {
        let bytes = gzip(&tar.bytes());
        archive(&server.add_file(name, &bytes), &bytes)
    };
    let zeroes = |name: &str| packed(name, Archive::new().file(&name[1..], &"0".repeat(600_000)));
    refused("unpacked", &[zeroes("/a"), zeroes("/b")]).await;
    let empty = (0..5_000).fold(Archive::new(), |tar, n| tar.file(&n.to_string(), ""));
    refused("entries", &[packed("/empty", empty)]).await;
    // Who shares a download has a limit of its own.
    let enough = get_within(Some(2_001_000), &place, &downloads, "enough", &wanted);
    tokio::join!(refused("shared", &wanted), enough).1.unwrap();
    refused("cached", &wanted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_keeps_nothing_and_is_told() {
    let place = Place::new();
    if place.user.is_none() {
        eprintln!("SKIPPED: a_full_disk_keeps_nothing_and_is_told: only root can mount a small disk");
        return;
    }
    let test = "a_full_disk_keeps_nothing_and_is_told";
    let small = |name: &str| SmallDisk::new(&place.dir.path().join(name), test, c"size=4m");
    let (Some(_cache), Some(_tasks)) = (small("cache"), small("tasks")) else { return };
    let server = Server::start().await;
    let downloads = place.open();
    let huge = noise(6_000_000).into_bytes();
    let wanted = file(&server.add_file("/huge", &huge), &huge);
    let told = "the disk of";
    // Announced, and not announced.
    for surplus in [None, Some(Digest::of(&huge))] {
        server.behave(Manners { surplus, ..Manners::default() });
        let full = get(&place, &downloads, "tasks/a", std::slice::from_ref(&wanted)).await.unwrap_err();
        assert!(full.contains(told) && full.contains("/cache has"), "{full}");
        fs::remove_dir(place.dir.path().join("tasks/a")).unwrap();
        assert_eq!(fs::read_dir(place.cache.join("parts")).unwrap().count(), 0);
    }
    server.behave(Manners::default());
    let zeroes = gzip(&Archive::new().file("zeroes", &"0".repeat(6_000_000)).bytes());
    let wanted = archive(&server.add_file("/zeroes", &zeroes), &zeroes);
    let full = get(&place, &downloads, "tasks/b", &[wanted]).await.unwrap_err();
    assert!(full.contains(told) && full.contains("/tasks/b has"), "{full}");
}

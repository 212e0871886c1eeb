//! What is seen of download processes from outside.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::{Place, USER, file, get, owner};
use crate::tests::registry::{Manners, Server};
use crate::tests::{is_root, until};

/// The thread that works. The test harness has another one.
fn worker(process: &Path) -> Option<String> {
    let user = format!("Uid:\t{USER}\t{USER}\t{USER}\t{USER}\n");
    let threads = fs::read_dir(process.join("task")).ok()?;
    let mut status = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok());
    // The filter is the last thing that it does before it works.
    status.find(|status| status.contains(&user) && status.contains("Seccomp:\t2\n"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_process_has_no_rights_and_no_secret_in_sight() {
    if !is_root("a_download_process_has_no_rights_and_no_secret_in_sight") {
        return;
    }
    let server = Server::start().await;
    let url = server.add_file("/a", b"a").replace("http://", "http://ann:secret@") + "?secret";
    server.behave(Manners { gate: Some(Arc::new(Notify::new())), ..Manners::default() });
    let mut place = Place::new();
    // Nobody ends before it is ended.
    place.options.silence = Duration::from_secs(600);
    let (downloads, into) = (place.open(), place.task("a"));
    let wanted = [file(&url, b"a")];
    let waiting = {
        let into = into.clone();
        tokio::spawn(async move { downloads.get(&wanted, &into, owner(), None, |_| ()).await })
    };
    // One that fetches, and one that keeps.
    until("the server is asked", || !server.requests().is_empty()).await;
    until("both processes work", || place.processes().iter().filter_map(|path| worker(path)).count() == 2)
        .await;
    for process in place.processes() {
        let status = worker(&process).expect("it works");
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a field");
            line.trim().to_owned()
        };
        for set in ["CapInh:", "CapPrm:", "CapEff:", "CapBnd:", "CapAmb:"] {
            assert_eq!(field(set), "0000000000000000", "{set}");
        }
        assert_eq!((field("Groups:"), field("NoNewPrivs:")), (String::new(), "1".to_owned()));
        for entry in fs::read_dir(process.join("fd")).unwrap() {
            let target = fs::read_link(entry.unwrap().path()).unwrap_or_default();
            let is_part = target.starts_with(place.cache.join("parts"));
            assert!(!target.is_absolute() || is_part || target == Path::new("/dev/null"), "{target:?}");
        }
        for name in ["cmdline", "environ"] {
            let text = String::from_utf8_lossy(&fs::read(process.join(name)).unwrap()).into_owned();
            assert!(!text.contains("secret"), "{text}");
        }
    }

    // Nobody waits any more.
    waiting.abort();
    until("no process is left", || place.processes().is_empty()).await;
    assert_eq!(fs::read_dir(&into).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_does_not_work_is_ended_and_named() {
    let mut place = Place::new();
    place.options.silence = Duration::from_millis(10);
    let wanted = [file("http://127.0.0.1:1/a", b"a")];
    place.script = Some("exec sleep 1000");
    let late = get(&place, &place.open(), "a", &wanted).await.unwrap_err();
    assert!(late.contains("the download process failed: it made no progress for 100ms"), "{late}");
    place.options.silence = Duration::from_secs(10);
    place.script = Some("echo broken >&2; exit 3");
    let ended = get(&place, &place.open(), "b", &wanted).await.unwrap_err();
    assert!(
        ended.contains("the download process failed: exit status: 3, with the output: broken"),
        "{ended}"
    );
    assert_eq!(place.processes().len(), 0);
}

//! The agent and the download processes end at every step, and the next ones go on with what is there.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::sync::Notify;

use super::{Place, archive, get};
use crate::tests::build::{Archive, noise};
use crate::tests::registry::{Manners, Server};
use crate::tests::until;
use crate::{Digest, fault};

const NAME: &str = "downloads::tests::kill::downloads_survive_the_end_of_every_process_at_every_step";
const URL: &str = "PROFFER_DOWNLOADS_TEST_URL";
const DIR: &str = "PROFFER_DOWNLOADS_TEST_DIR";

fn content() -> Vec<u8> {
    Archive::new().file("a", &noise(300_000)).file("b", "b").bytes()
}

/// This test's other half: an agent, which ends at a step.
fn agent(step: &str, times: u64, url: &str, place: &Place) -> Command {
    let dir = place.dir.path();
    let mut agent = Command::new(std::env::current_exe().unwrap());
    // It may not live to remove its own temporary directory.
    agent.args(["--exact", NAME, "--nocapture"]).env("TMPDIR", dir);
    agent.env(fault::VARIABLE, format!("{step} {times}")).env(URL, url).env(DIR, dir);
    agent
}

#[tokio::test(flavor = "multi_thread")]
async fn downloads_survive_the_end_of_every_process_at_every_step() {
    let content = content();
    if let (Ok(url), Ok(dir)) = (std::env::var(URL), std::env::var(DIR)) {
        let dir = PathBuf::from(dir);
        let mut place = Place::new();
        place.mark = dir.file_name().unwrap().to_string_lossy().into_owned();
        place.cache = dir.join("cache");
        // Nobody ends before it is ended.
        place.options.silence = Duration::from_secs(600);
        get(&place, &place.open(), "a", &[archive(&url, &content)]).await.unwrap();
        return;
    }
    let server = Server::start().await;
    let url = server.add_file("/a", &content);
    let expected = [format!("a 644 {}", Digest::of(noise(300_000).as_bytes())), "b 644 b".to_owned()];
    for (step, is_process) in fault::DOWNLOAD_STEPS {
        for times in 0.. {
            let mut place = Place::new();
            let mut ended = false;
            if is_process {
                // Each one that is started ends there.
                place.environment = vec![(fault::VARIABLE.into(), format!("{step} {times}").into())];
                let got = get(&place, &place.open(), "a", &[archive(&url, &content)]).await;
                match got {
                    Ok(files) => assert_eq!(files, expected, "{step} {times}"),
                    Err(error) => {
                        assert!(error.contains("failed: exit status: 137"), "{step} {times}: {error}");
                        ended = true;
                    }
                }
                place.environment.clear();
            } else {
                let mut agent = agent(step, times, &url, &place);
                let output = tokio::task::spawn_blocking(move || agent.output()).await.unwrap().unwrap();
                ended = output.status.signal() == Some(9);
                let said = String::from_utf8_lossy(&output.stderr);
                assert!(ended || output.status.success(), "{step} {times}: {said}");
            }
            assert!(ended || times > 0, "{step} is never passed");
            until("no process is left", || place.processes().is_empty()).await;
            let wanted = [archive(&url, &content)];
            assert_eq!(get(&place, &place.open(), "b", &wanted).await.unwrap(), expected, "{step} {times}");
            if !ended {
                break;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_download_processes_are_replaced() {
    let server = Server::start().await;
    let (content, gate) = (content(), Arc::new(Notify::new()));
    let url = server.add_file("/a", &content);
    server.behave(Manners { gate: Some(Arc::clone(&gate)), ..Manners::default() });
    let place = Place::new();
    let downloads = place.open();
    let kill = async {
        until("the server is asked", || !server.requests().is_empty()).await;
        for process in place.processes() {
            let pid = process.file_name().unwrap().to_str().unwrap().parse().unwrap();
            rustix::process::kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
        }
        until("the server is asked again", || !server.requests().is_empty()).await;
        server.behave(Manners::default());
        gate.notify_waiters();
    };
    let wanted = [archive(&url, &content)];
    let (got, ()) = futures_util::future::join(get(&place, &downloads, "a", &wanted), kill).await;
    assert_eq!(got.unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn download_processes_end_with_their_agent() {
    let server = Server::start().await;
    let url = server.add_file("/a", &content());
    server.behave(Manners { silent: true, ..Manners::default() });
    let place = Place::new();
    let mut agent = agent("placed", 0, &url, &place).stdout(Stdio::null()).spawn().unwrap();
    until("the server is asked", || !server.requests().is_empty()).await;
    assert_eq!(place.processes().len(), 2);
    agent.kill().unwrap();
    agent.wait().unwrap();
    until("no process is left", || place.processes().is_empty()).await;
}

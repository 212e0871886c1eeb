//! Ports, files and output of running containers, by the names of their services and jobs.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::Desk;
use crate::LIMIT;

#[tokio::test]
async fn a_forwarded_port_carries_all_bytes_and_follows_a_restart() {
    let Some(desk) = Desk::start("a_forwarded_port_carries_all_bytes_and_follows_a_restart", &[]).await
    else {
        return;
    };
    desk.push("exec busybox nc -ll -p 7000 -e cat");
    desk.ok("proffer service run eng/echo --image $IMAGE --network bridge --wait").await;
    let (_child, address) = desk.forward("proffer port-forward eng/echo 0:7000").await;
    let sent = Vec::from_iter((0..500_000_u32).flat_map(u32::to_be_bytes));
    for step in ["true", "proffer service restart eng/echo --wait"] {
        desk.ok(step).await;
        desk.until("proffer exec eng/echo -- busybox netstat -tln", "7000").await;
        let ((mut from, mut to), mut received) =
            (TcpStream::connect(&address).await.unwrap().into_split(), Vec::new());
        let send = async { to.write_all(&sent).await.and(to.shutdown().await) };
        timeout(LIMIT, async { tokio::try_join!(send, from.read_to_end(&mut received)) })
            .await
            .unwrap()
            .unwrap();
        assert!(received == sent, "{} bytes", received.len());
    }
    desk.says("PROFFER_CONTEXT=reader proffer port-forward eng/echo 0:7000", 4, "").await;
    desk.says("PROFFER_CONTEXT=ads proffer port-forward eng/echo 0:7000", 3, "").await;
    desk.says("proffer port-forward eng/echo sql", 3, "no port").await;
    desk.says("proffer image list -o json", 0, "lib/web").await;
    assert!(!desk.ok("PROFFER_CONTEXT=ads proffer image list -o json").await.contains("lib/web"));
}

#[tokio::test]
async fn cp_reaches_what_the_tasks_user_can_and_nothing_else() {
    let Some(desk) = Desk::start("cp_reaches_what_the_tasks_user_can_and_nothing_else", &[]).await else {
        return;
    };
    desk.push("exec sleep 3600");
    desk.write("in/sub/a", "copied");
    desk.ok("proffer service run eng/shop/web --image $IMAGE --persistent data=64MiB --wait
        proffer service run eng/plain --image $IMAGE --user 1000 --wait
        proffer exec eng/shop/web -- sh -c \"busybox ln -s /srv/index.html /link; busybox ln -s $PWD/admin.token /out\"
        proffer exec -u 0 eng/plain -- sh -c 'umask 077; echo x > /private'").await;
    desk.says("proffer cp eng/shop/web:/link -", 0, "hello").await;
    desk.says(
        "proffer cp in/sub/a eng/shop/web:/srv/index.html; proffer exec eng/shop/web -- cat /link",
        0,
        "copied",
    )
    .await;
    desk.ok(
        "D=eng/shop/web:/mnt/proffer/sandbox/data; proffer cp in $D; proffer cp $D/in out; diff -r in out",
    )
    .await;
    desk.ok("echo new > in/sub/a; D=eng/shop/web:/mnt/proffer/sandbox/data/in; proffer cp in/. $D; proffer cp $D/. out; diff -r in out").await;
    for to in ["/srv", "fresh/", "/mnt/proffer/sandbox/data"] {
        desk.says(&format!("D=eng/shop/web:{to}; proffer cp in/. $D; proffer cp ${{D%/}}/sub/a -"), 0, "new")
            .await;
    }
    desk.says("proffer cp in/. eng/shop/web:/missing/in", 3, "No such file").await;
    for (script, code, text) in [
        ("proffer cp in/sub/a eng/shop/web:/missing/", 3, "No such file"),
        ("proffer cp eng/shop/web:/link missing/", 3, "no directory"),
        ("proffer cp in eng/shop/web:data", 6, "in a volume"),
        ("proffer cp eng/shop/web:/out -", 3, "No such file"),
        ("proffer cp eng/shop/web:/proc/meminfo -", 6, "kernel"),
        ("proffer cp eng/plain:/private -", 6, "Permission denied"),
        ("proffer cp in eng/plain:/etc", 6, "Permission denied"),
        ("PROFFER_CONTEXT=reader proffer cp eng/shop/web:/link -", 4, ""),
    ] {
        desk.says(script, code, text).await;
    }
}

#[tokio::test]
async fn lines_have_times_and_reach_a_collector() {
    let Some(desk) = Desk::start("lines_have_times_and_reach_a_collector", &[]).await else { return };
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let links = desk
        .ok("work=$(dirname $(find $PWD -maxdepth 4 -name sandboxes)); mkdir $work/log-links; printf $work")
        .await;
    let example = std::fs::read_to_string(crate::python::repository("deploy/rsyslog.conf")).unwrap();
    let example = example
        .replace("/var/lib/proffer/agent", &links)
        .replace("logs.example.com", "127.0.0.1")
        .replace("514", &server.local_addr().unwrap().port().to_string());
    desk.write(
        "rsyslog.conf",
        &example.replace("/var/lib/proffer-rsyslog", &desk.dir.path().to_string_lossy()),
    );
    let _collector = desk.shell("exec rsyslogd -n -i NONE -f $PWD/rsyslog.conf").spawn().unwrap();

    desk.ok("proffer job create eng/report -- sh -c 'mkfifo next; echo one; cat next; exec sleep 3600'; proffer job run eng/report").await;
    desk.until("proffer logs eng/report", "one").await;
    let between = desk.ok("date -u +%FT%T.%3NZ").await;
    desk.until("proffer exec eng/report -- sh -c 'echo two > next'", "").await;
    desk.until("proffer logs eng.report", "two").await;
    let printed = desk.ok("proffer logs eng/report --timestamps").await;
    let [first, "one", second, "two"] = Vec::from_iter(printed.split_whitespace())[..] else {
        panic!("{printed}")
    };
    assert!(first < between.trim() && between.trim() < second, "{printed}{between}");
    for flag in ["-n 1".to_owned(), format!("--since {second}")] {
        assert_eq!(desk.ok(&format!("proffer logs eng/report -t {flag}")).await, format!("{second} two\n"));
    }
    let receive = async { BufReader::new(server.accept().await?.0).lines().next_line().await };
    let line = timeout(LIMIT, receive).await.unwrap().unwrap().unwrap();
    assert!(line.contains(" stdout - eng,job:eng.report:") && line.ends_with(" one"), "{line}");
}

//! Times a service's scaling until every agent resolves the new instances, and the edge proxy has them as servers.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use proffer_tests::cluster::{Cluster, Failure, Options, audit};
use proffer_tests::load::{Usage, secure};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UnixStream};

use super::{Api, Args, FIRST_PORT, LIMIT, POLL, millis, simulate, spread};

/// Listing a thousand servers costs HAProxy a few milliseconds.
const EDGE_POLL: Duration = Duration::from_millis(50);

/// Moves this process into a network namespace of its own: the proxy listens on port 80, and the instances' ports are open on all
/// addresses. Must be called before there are other threads.
pub(super) fn isolate() -> Result<(), Failure> {
    if !Path::new("/usr/sbin/haproxy").exists() {
        return Err("--scale-by needs HAProxy: apt-get install haproxy".into());
    }
    unshare(CloneFlags::CLONE_NEWNET).map_err(|error| format!("--scale-by needs root: {error}"))?;
    let status = std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status()?;
    if status.success() { Ok(()) } else { Err(format!("ip link set lo up: {status}").into()) }
}

pub(super) async fn measure(args: &Args, by: u32) -> Result<(), Failure> {
    let options =
        Options { containerizer: "linux", agent_flags: &["--public", "true"], ..Options::default() };
    let mut cluster = Cluster::start(options).await;
    let keys = secure(&mut cluster, args.agents as usize).await?;
    let api = Api(cluster.admin().with_credentials(keys.framework.clone()).with_deadline(LIMIT));
    let services = cluster.add_services();
    std::fs::write(services.dir.join("token"), &keys.token)?;
    services.start();
    api.wait("/v2/apps", POLL, |_| true).await?;
    let mut fleet = simulate(args, &cluster, &api, Some(&keys)).await?;
    // The proxy adds an instance once it accepts connections.
    for port in FIRST_PORT..=FIRST_PORT + args.share() {
        let listener = TcpListener::bind(("0.0.0.0", u16::try_from(port)?)).await;
        let listener = listener.map_err(|error| format!("port {port}: {error}: raise --agents"))?;
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    }
    api.call("POST", "/proffer/v1/services", args.apps()).await?;
    api.deployed(Duration::from_millis(250)).await?;
    let app = json!({
        "id": "/front", "cmd": "serve", "instances": 1, "cpus": 0.1, "mem": 64, "constraints": [["rack", "LIKE", "r.*"]],
        "labels": {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "www.example.com"},
    });
    api.call("POST", "/v2/apps", app).await?;

    let cpu_s = |cluster: &Cluster| {
        [&cluster.masters[0], &cluster.services[0]].map(|it| Usage::of(it.pid().as_raw()).cpu_s)
    };
    let mut results: [Vec<f64>; 6] = Default::default();
    for _ in 0..args.rounds {
        tokio::try_join!(fleet.resolving(args.instances as usize + 1), at_edge(&cluster, 1))?;
        api.deployed(Duration::from_millis(250)).await?;
        let (bytes, before, load_s) =
            (fleet.endpoint_bytes(), cpu_s(&cluster), fleet.cpu_s().iter().sum::<f64>());
        let begun = Instant::now();
        api.call("PUT", "/v2/apps/front", json!({"instances": 1 + by})).await?;
        let (dns_ms, edge_ms) = tokio::try_join!(
            async { fleet.resolving((args.instances + 1 + by) as usize).await.map(|()| millis(begun)) },
            async { at_edge(&cluster, 1 + by as usize).await.map(|()| millis(begun)) },
        )?;
        let (after, load_s) = (cpu_s(&cluster), fleet.cpu_s().iter().sum::<f64>() - load_s);
        let bytes = (fleet.endpoint_bytes() - bytes) as f64 / f64::from(by);
        let round = [dns_ms, edge_ms, bytes, after[0] - before[0], after[1] - before[1], load_s];
        results.iter_mut().zip(round).for_each(|(all, value)| all.push((value * 100.0).round() / 100.0));
        api.call("PUT", "/v2/apps/front?force=true", json!({"instances": 1})).await?;
    }
    let [dns, edge, bytes, leader, services, load] = results.map(spread);
    let result = json!({
        "by": by, "dns_ms": dns, "edge_ms": edge, "bytes_per_agent_and_instance": bytes,
        "leader_cpu_s": leader, "services_cpu_s": services, "load_cpu_s": load,
    });
    args.print("scale_out", result);
    Ok(())
}

/// Waits until HAProxy has exactly this many servers.
async fn at_edge(cluster: &Cluster, instances: usize) -> Result<(), Failure> {
    let begun = Instant::now();
    loop {
        let found = servers(&cluster.agents[0].dir).await;
        if found == Some(instances) {
            return Ok(());
        }
        if begun.elapsed() > LIMIT {
            return Err(
                format!("the edge proxy has {found:?} servers after {LIMIT:?}, not {instances}").into()
            );
        }
        tokio::time::sleep(EDGE_POLL).await;
    }
}

/// Asks the runtime API, whose socket is in the working directory of the agent's only task.
async fn servers(work_dir: &Path) -> Option<usize> {
    let sandboxes =
        audit::contained(work_dir).into_iter().map(|pid| PathBuf::from(format!("/proc/{pid}/cwd")));
    let files = sandboxes.filter_map(|dir| std::fs::read_dir(dir).ok()).flatten().flatten();
    let socket = files
        .map(|file| file.path())
        .find(|path| path.file_name().is_some_and(|it| it.to_string_lossy().starts_with("haproxy-")))?;
    let (mut stream, mut text) = (UnixStream::connect(socket).await.ok()?, String::new());
    stream.write_all(b"show servers state\n").await.ok()?;
    stream.read_to_string(&mut text).await.ok()?;
    Some(text.lines().filter(|line| line.contains(" 127.")).count())
}

//! Two services: a stateless one that is redeployed all the time, and Redis on a persistent volume with its client.
//! Both are in a named network, unless the previous release takes part.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use proffer_client::AdminClient;
use proffer_client::api::Request;
use proffer_client::networks::NewNetwork;
use proffer_client::volumes::VolumeFilter;
use proffer_simulate::Rng;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{DATA, Part, SHARED, Shared, script_prefix};
use crate::chaos::Result;
use crate::chaos::testbed::{Testbed, retry};

const INSTANCES: u64 = 3;
const DEPLOY_INTERVAL: Duration = Duration::from_secs(10);
const INSERT_INTERVAL: Duration = Duration::from_millis(50);
const DATABASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Rows are padded so that the database soon needs another page of a full disk.
const ROW_BYTES: usize = 200;
/// The file in which the database's task publishes its address.
const ADDRESS: &str = "database";
const NETWORK: &str = "chaos";
/// Few enough addresses that they are reused often.
const SUBNET: &str = "10.64.0.0/25";
const BLOCK: u8 = 29;

fn app(shared: &Path, named: bool, script: &str, instances: u64) -> Value {
    let network = if named {
        json!({"mode": "container", "name": NETWORK})
    } else {
        json!({"mode": "container/bridge"})
    };
    json!({
        "cmd": script, "instances": instances, "cpus": 0.5, "mem": 128,
        "backoffSeconds": 1, "backoffFactor": 1, "taskKillGracePeriodSeconds": 1,
        "container": {"volumes": [{"containerPath": SHARED, "hostPath": shared, "mode": "RW"}]},
        "networks": [network],
    })
}

/// The stateless service. A new `version` replaces all instances. Each creates a file once it has reached the database by name.
fn web(shared: &Path, named: bool, version: u64, instances: u64) -> Value {
    let wait = if named { "until timeout 2 redis-cli -h db ping; do sleep 1; done;" } else { "" };
    let script = format!(
        "{} {wait} touch {SHARED}/reached-$PROFFER_TASK_ID; VERSION={version} exec sleep infinity",
        script_prefix(false)
    );
    app(shared, named, &script, instances)
}

fn database(shared: &Path, named: bool) -> Value {
    let script = format!(
        "{} echo $HOST:$PORT0 > {SHARED}/{ADDRESS}; exec {SHARED}/redis-server --bind 0.0.0.0 \
         --protected-mode no --dir {DATA} --save '' --appendonly yes --appendfsync always",
        script_prefix(true)
    );
    let mut app = app(shared, named, &script, 1);
    let volume = json!({"containerPath": DATA, "mode": "RW", "persistent": {"size": 64}});
    app["container"]["volumes"].as_array_mut().expect("it is an array").push(volume);
    app["container"]["portMappings"] = json!([{"containerPort": 6379, "hostPort": 0}]);
    app
}

pub(super) async fn call(admin: &AdminClient, request: Request) -> Result<Value> {
    let response = admin.call_framework("marathon", request).await?;
    match response.status {
        200..300 => Ok(serde_json::from_slice(&response.body)?),
        status => Err(format!("{status}: {}", String::from_utf8_lossy(&response.body)).into()),
    }
}

async fn put(admin: &AdminClient, id: &str, app: &Value) -> Result<Value> {
    call(admin, Request::new("PUT", &format!("/v2/apps/{id}?force=true")).with_json(app.to_string())).await
}

/// Deploys both services. Returns the index of the database's agent.
pub(super) async fn deploy(testbed: &Testbed) -> Result<usize> {
    let mut network = NewNetwork::new(NETWORK, proffer_types::Role::star());
    (network.subnet, network.block) = (Some(SUBNET.into()), Some(BLOCK));
    let (dir, named) = (&testbed.shared, !testbed.is_mixed);
    if named {
        retry("create the network", async || Ok(testbed.admin.ensure_network(&network).await?)).await?;
    }
    for (id, app) in [("db", database(dir, named)), ("web", web(dir, named, 0, INSTANCES))] {
        retry(&format!("deploy {id}"), async || put(&testbed.admin, id, &app).await).await?;
    }
    retry("create the database's volume", async || {
        let volumes = testbed.admin.volumes(&VolumeFilter::default()).await?;
        let agent = volumes.first().ok_or("there is no volume")?.agent_id;
        Ok(testbed.agent_ids.iter().position(|id| id.0 == agent).ok_or("its agent is unknown")?)
    })
    .await
}

/// Keeps upgrading and scaling the stateless service, whether or not the previous deployment has finished.
pub(super) async fn redeploy(shared: Arc<Shared>, admin: AdminClient, mut rng: Rng) {
    for version in 1.. {
        sleep(DEPLOY_INTERVAL).await;
        if shared.stopping.load(Relaxed) {
            return;
        }
        drop(
            put(&admin, "web", &web(&shared.dir, !shared.is_mixed, version, 1 + rng.below(INSTANCES + 1)))
                .await,
        );
    }
}

/// Deploys a last version unless it is current, and fails while a deployment runs. Returns the number of instances of
/// both services.
pub(super) async fn deploy_last(testbed: &Testbed) -> Result<usize> {
    let (admin, last) = (&testbed.admin, web(&testbed.shared, !testbed.is_mixed, u64::MAX, INSTANCES));
    if call(admin, Request::new("GET", "/v2/apps/web")).await?["app"]["cmd"] != last["cmd"] {
        put(admin, "web", &last).await?;
    }
    match call(admin, Request::new("GET", "/v2/deployments")).await? {
        running if running == json!([]) => network_is_healthy(testbed).await.map(|()| INSTANCES as usize + 1),
        running => Err(format!("deployments are running: {running}").into()),
    }
}

/// Whether the tasks have distinct addresses and have reached the database, and their agents reach each other.
async fn network_is_healthy(testbed: &Testbed) -> Result<()> {
    if testbed.is_mixed {
        return Ok(());
    }
    let tasks = testbed.admin.network(NETWORK).await?.tasks;
    let addresses = BTreeSet::from_iter(tasks.iter().map(|task| &task.address));
    let reached =
        tasks.iter().filter(|task| testbed.shared.join(format!("reached-{}", task.task_id)).exists());
    if addresses.len() != tasks.len() || reached.count() != INSTANCES as usize {
        return Err(
            format!("not all tasks have an address of their own and reach the database: {tasks:?}").into()
        );
    }
    let problems = testbed.admin.check_network(NETWORK).await?.problems;
    problems.first().map_or(Ok(()), |problem| Err(format!("the network has the problem {problem:?}").into()))
}

/// A connection to Redis, which takes commands as lines of text.
struct Redis(BufReader<TcpStream>);

impl Redis {
    async fn connect(shared: &Shared) -> Result<Self> {
        let address: std::net::SocketAddr =
            std::fs::read_to_string(shared.dir.join(ADDRESS))?.trim().parse()?;
        Ok(Self(BufReader::new(timeout(DATABASE_TIMEOUT, TcpStream::connect(address)).await??)))
    }

    /// Returns the first line of the response.
    async fn command(&mut self, command: &str) -> Result<String> {
        self.0.write_all(format!("{command}\r\n").as_bytes()).await?;
        self.line().await
    }

    async fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        timeout(DATABASE_TIMEOUT, self.0.read_line(&mut line)).await??;
        Ok(line.strip_suffix("\r\n").ok_or("the connection was closed")?.to_owned())
    }
}

/// Inserts rows, and records those that the database acknowledges.
pub(super) async fn insert_rows(shared: Arc<Shared>) {
    let (mut row, padding) = (0, "x".repeat(ROW_BYTES));
    loop {
        sleep(INSERT_INTERVAL).await;
        let Ok(mut redis) = Redis::connect(&shared).await else { continue };
        loop {
            row += 1;
            if !redis.command(&format!("HSET rows {row} {padding}")).await.is_ok_and(|reply| reply == ":1") {
                break;
            }
            shared.lock().history.rows_acknowledged.insert(row);
            shared.advance(Part::DatabaseWrites);
            sleep(INSERT_INTERVAL).await;
        }
    }
}

/// Reads all rows.
pub(super) async fn rows(shared: &Shared) -> Result<BTreeSet<u64>> {
    let mut redis = Redis::connect(shared).await?;
    let header = redis.command("HKEYS rows").await?;
    let count: usize = header.strip_prefix('*').ok_or(header.as_str())?.parse()?;
    let mut rows = BTreeSet::new();
    for _ in 0..count {
        // Each element is a line with its length, and a line with its content.
        redis.line().await?;
        rows.insert(redis.line().await?.parse()?);
    }
    Ok(rows)
}

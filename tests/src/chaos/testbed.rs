//! A secured cluster in network namespaces, with a small disk for each master and agent.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proffer_client::AdminClient;
use proffer_client::access;
use proffer_client::credentials::Credentials;
use proffer_client::node::NodeKeys;
use proffer_identity::Credentials as KeyPair;
use proffer_identity::authority::Key;
use proffer_identity::keyring::{Keyring, dir_of, services_dir_of};
use proffer_types::access::NodeKind;
use proffer_types::{AgentId, MasterId};

use super::host::{Host, clock_library};
use super::{Config, Result};
use crate::cluster::{Cluster, Daemon, Options, secure};

/// The deadline of every wait. It only has to tell a stuck cluster from a slow one on a busy machine.
pub(super) const WAIT_LIMIT: Duration = Duration::from_secs(180);
/// Lets the client raise its timeout for one master several times, so that a starved leader can still respond.
const CALL_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);
/// The instances of `proffer-services`. One standby is enough to test the takeover, and each costs CPU time.
const SERVICES: usize = 2;
/// Room for the log between two snapshots.
const MASTER_DISK_MIB: u32 = 384;
const AGENT_DISK_MIB: u32 = 192;
/// Debian's `redis-tools` has the server under this name, and does not install a service.
pub(super) const REDIS: &str = "/usr/bin/redis-check-rdb";
/// The role of the batch framework.
pub(super) const ROLE: &str = "chaos";
const TOKEN_TTL_MS: u64 = 30 * 24 * 3_600_000;

/// Retries until `attempt` succeeds. After [`WAIT_LIMIT`] it returns the last error.
pub(super) async fn retry<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(why) if start.elapsed() > WAIT_LIMIT => {
                return Err(format!("{what}: not within {WAIT_LIMIT:?}: {why}").into());
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

/// The cluster under test.
pub(super) struct Testbed {
    /// The masters' machines, then the agents'; none without hardware faults. Dropped before the cluster, so that no disk
    /// is frozen when that cleans up.
    pub(super) hosts: Vec<Host>,
    pub(super) cluster: Cluster,
    /// A client with all permissions.
    pub(super) admin: AdminClient,
    /// The batch framework's credentials.
    pub(super) framework: Credentials,
    /// The id of the master on each master machine.
    pub(super) master_ids: Vec<MasterId>,
    pub(super) agent_ids: Vec<AgentId>,
    /// The directory that all tasks mount.
    pub(super) shared: PathBuf,
    /// Whether the previous release takes part, which has neither jobs nor named networks.
    pub(super) is_mixed: bool,
    /// The first master's keys, for the CA's record and pin.
    keyring: Keyring,
}

impl Testbed {
    /// Prepares the namespaces. Fails only if the machine does not support them.
    pub(super) fn prepare(masters: usize, agents: usize) -> Result<Cluster, String> {
        Cluster::prepare_in_namespaces(&Options {
            masters,
            agents,
            containerizer: "linux",
            resources: "cpus:4;mem:2GiB;disk:128MiB;ports:[31000-31099]",
            heartbeat_ms: 1_000,
            offer_timeout_ms: 5_000,
            // A tmpfs supports idmapped mounts only since Linux 6.3.
            agent_flags: &["--user-namespaces", "off"],
        })
    }

    /// Bootstraps one secured master, and joins the other machines with tokens, as `proffer join` does.
    pub(super) async fn start(mut cluster: Cluster, config: &Config) -> Result<Self> {
        let shared = shared_dir(cluster.dir())?;
        let hosts = mount_disks(&mut cluster, config.hardware)?;
        for index in 0..cluster.masters.len() {
            cluster.masters[index].drop_switch("--insecure");
            cluster.masters[index].flag("--secure", "true");
            cluster.masters[index].flag("--join", "false");
        }
        for index in 0..SERVICES {
            let dir = services_dir_of(&cluster.masters[index].dir);
            fs::create_dir(&dir)?;
            cluster.add_services().replace_flag("--token-file", &dir.join("token").to_string_lossy());
            hosts.get(index).inspect(|host| host.share_clock(&mut cluster.services[index]));
        }
        if let Some(dir) = &config.previous {
            // The first master is among them, so the cluster has the previous version.
            let all = [&mut cluster.masters, &mut cluster.agents, &mut cluster.services];
            all.into_iter()
                .flat_map(|daemons| daemons.iter_mut().step_by(2))
                .try_for_each(|it| run_from(it, dir))?;
        }
        let first = &mut cluster.masters[0];
        first.replace_flag("--peers", &format!("1={}", first.address));
        let keyring = secure::bootstrap(&mut cluster).await?;
        let root = secure::root(&cluster, &keyring)?.with_deadline(WAIT_LIMIT);
        // Root's certificate is revoked when the first master is replaced, so accounts are used from here on.
        let admin = cluster.admin().with_credentials(account(&root, &keyring, "admin", "/").await?);
        let admin = admin.with_deadline(CALL_LIMIT);
        let framework = account(&root, &keyring, "framework", ROLE).await?;
        let (master_ids, agent_ids) = (vec![keyring.master], Vec::new());
        let is_mixed = config.previous.is_some();
        let mut testbed =
            Self { hosts, cluster, admin, framework, master_ids, agent_ids, shared, is_mixed, keyring };
        for index in 1..testbed.cluster.masters.len() {
            let keys = testbed.new_master_keys().await?;
            testbed.master_ids.push(keys.master);
            testbed.configure_master(index, &keys)?;
            testbed.cluster.masters[index].start();
            add_master(testbed.admin.clone(), keys.master, None).await?;
        }
        for index in 0..testbed.cluster.agents.len() {
            testbed.start_agent(index).await?;
        }
        testbed.cluster.services.iter_mut().for_each(|daemon| daemon.start());
        Ok(testbed)
    }

    /// Has the cluster assign an id and keys to a new master.
    pub(super) async fn new_master_keys(&self) -> Result<Keyring> {
        let key = Key::generate();
        let joined = self.join(&KeyPair::node(&key), NodeKind::Master).await?;
        secure::master_keys(&self.keyring, joined, key)
    }

    /// Sets a stopped master without data up to join as `keys.master`.
    pub(super) fn configure_master(&mut self, index: usize, keys: &Keyring) -> Result<()> {
        self.master_ids[index] = keys.master;
        let peers =
            self.master_ids.iter().zip(self.cluster.addresses()).filter(|(id, _)| **id != keys.master);
        let peers: Vec<String> = peers.map(|(id, address)| format!("{}={address}", id.0)).collect();
        let master = &mut self.cluster.masters[index];
        master.replace_flag("--id", &keys.master.0.to_string());
        master.replace_flag("--peers", &peers.join(","));
        master.replace_flag("--join", "true");
        Ok(keys.save(&dir_of(&master.dir))?)
    }

    async fn start_agent(&mut self, index: usize) -> Result<()> {
        let (dir, hostname) = (self.cluster.agents[index].dir.clone(), format!("agent-{}", index + 1));
        let mut keys = NodeKeys::create(&dir)?;
        let joined = self.join(keys.key(), NodeKind::Agent).await?;
        keys.save_cluster(joined.cluster, &joined.authorities)?;
        let agent = &mut self.cluster.agents[index];
        agent.flag("--hostname", &hostname);
        agent.flag("--volume-dirs", &self.shared.parent().expect("it was joined").to_string_lossy());
        agent.start();
        let id = retry("register an agent", async || {
            let agents = self.admin.agents().await?;
            Ok(agents.iter().find(|agent| agent.hostname == hostname).ok_or("it is not listed")?.id)
        })
        .await?;
        self.agent_ids.push(id);
        Ok(())
    }

    async fn join(&self, key: &std::sync::Arc<KeyPair>, node: NodeKind) -> Result<access::Joined> {
        let admin = self.admin.clone().with_deadline(WAIT_LIMIT);
        let token = secure::join_token(&admin, &self.keyring, node, 1).await?;
        let masters = self.cluster.addresses();
        retry("join", async || Ok(access::join(&masters, &token.text(), key, "chaos", None).await?)).await
    }
}

/// Gives each master and agent a disk. With `hardware` it belongs to a [`Host`].
fn mount_disks(cluster: &mut Cluster, hardware: bool) -> Result<Vec<Host>> {
    let sizes =
        cluster.masters.iter().map(|_| MASTER_DISK_MIB).chain(cluster.agents.iter().map(|_| AGENT_DISK_MIB));
    let dirs = cluster.masters.iter().chain(&cluster.agents).map(|daemon| daemon.dir.clone());
    let disks: Vec<(PathBuf, u32)> = dirs.zip(sizes).collect();
    if !hardware {
        disks.iter().try_for_each(|(dir, size_mib)| cluster.mount_tmpfs(dir, *size_mib))?;
        return Ok(Vec::new());
    }
    // In memory, so that the real disk gets no load. Each power loss copies an image, and the old one may stay in use.
    let files = cluster.dir().join("hardware");
    fs::create_dir(&files)?;
    cluster.mount_tmpfs(&files, 8 * disks.iter().map(|(_, size_mib)| size_mib).sum::<u32>())?;
    let library = clock_library(&files)?;
    cluster.mounts.extend(disks.iter().map(|(dir, _)| dir.clone()));
    let daemons = cluster.masters.iter_mut().chain(&mut cluster.agents);
    daemons.zip(disks).map(|(daemon, (_, size_mib))| Host::new(daemon, size_mib, &library)).collect()
}

/// Has a daemon started from the program of the same name in `dir`.
fn run_from(daemon: &mut Daemon, dir: &Path) -> Result<()> {
    let program = dir.join(daemon.program.file_name().unwrap_or_default());
    daemon.program = program.canonicalize().map_err(|error| format!("{}: {error}", program.display()))?;
    Ok(())
}

/// Retries until the cluster lists the master.
pub(super) async fn add_master(admin: AdminClient, id: MasterId, replaces: Option<MasterId>) -> Result<()> {
    retry(&format!("add master {}", id.0), async move || {
        if !admin.masters().await?.iter().any(|master| master.id == id) {
            admin.add_master(id, replaces).await?;
        }
        Ok(())
    })
    .await
}

/// Creates an account that is named after its policy.
async fn account(root: &AdminClient, keyring: &Keyring, policy: &str, roles: &str) -> Result<Credentials> {
    let (account, grant) = (format!("chaos-{policy}"), format!("{policy}:{roles}"));
    let token = secure::account_token(root, keyring, &account, &[&grant], TOKEN_TTL_MS).await?;
    Ok(Credentials::token(&token.text())?)
}

/// Creates the directory that all tasks mount. It is not on a disk that gets filled.
fn shared_dir(cluster: &Path) -> Result<PathBuf> {
    let (allowed, shared) = (cluster.join("host"), cluster.join("host/shared"));
    fs::create_dir_all(&shared)?;
    // An agent mounts a host directory writable only if users of the host cannot reach it.
    fs::set_permissions(allowed, fs::Permissions::from_mode(0o700))?;
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o777))?;
    // Redis selects its mode by its program name.
    symlink(REDIS, shared.join("redis-server"))?;
    Ok(shared)
}

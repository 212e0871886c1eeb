//! Makes what launches need before their containers can start: images, volumes of images, files by URL, and secrets.
//!
//! Nothing is decided here. The [core](crate::core) asks, and hears what became of it. Each thing is made by a task of its own, so
//! that one that is slow delays nobody. An image is held under the launch's id from before it is pulled until the launch has ended,
//! so after a restart the agent finds again which image a launch has, even if its tag has moved.

mod compose;
mod downloads;
mod fill;
mod hosts;
mod images;
mod names;
mod preflight;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use proffer_client::{access, admin};
use proffer_containerizer::{ContainerSpec, DiskRule, NamedAddress, RoleDir, Secret, Volume, VolumeFiles};
use proffer_types::limits::VOLUMES_MAX;
use proffer_types::record::{Assignment, LaunchOrder};
use proffer_types::volume::VolumeName;
use proffer_types::{LaunchId, Reason};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use crate::core::{Core, Need};
use crate::discovery::Discovery;
use crate::keys::Keys;
use crate::networks::{self, Networks};
use crate::session::chain;
use crate::volumes::{self, Volumes};
use compose::{DIRS_BYTES_MAX, OfImage};
use downloads::Files;
pub(crate) use images::{Images, PULL_PREFIX, words};
pub(crate) use names::Names;
pub(crate) use preflight::Preflight;

pub use images::Settings;

/// How much of the disk stays free if what is kept for later tasks can make room.
const FREE_PERCENT: u64 = 10;
/// How long to wait between two questions for secrets while no master leads.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Where it is written down which launches have which images.
pub(crate) fn holds(runtime_dir: &Path) -> PathBuf {
    runtime_dir.join("image-holds")
}

/// What has become of things that launches wait for.
#[derive(Debug)]
pub enum News {
    /// It is known which image a launch has: the SHA-256 of what its name leads to.
    Resolved { launch: LaunchId, digest: [u8; 32] },
    /// How far it is, for people.
    Making { launch: LaunchId, message: String },
    /// It is there.
    Made { launch: LaunchId, need: Need, made: Made },
    /// It cannot be had.
    NotMade { launch: LaunchId, reason: Reason, message: String },
    /// Of persistent volumes, which outlive launches.
    Volumes(volumes::Event),
    /// What named networks need to know of the node, as attributes.
    Networks(proffer_types::agent::Underlay),
    /// Whether most other nodes do not respond through the tunnel.
    Isolated(bool),
    /// The node's part in their encryption.
    Encryption(proffer_types::network::encryption::Report),
}

/// What was made.
#[derive(Debug)]
pub enum Made {
    Image(Box<OfImage>),
    /// The layers of a volume's image, lowest first.
    Volume(Vec<PathBuf>),
    Secrets(Vec<Secret>),
    /// The directory with what was downloaded.
    Downloads(PathBuf),
    Attachment(NamedAddress),
}

/// Why something cannot be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unmade {
    #[error("{0}")]
    Name(#[from] proffer_images::ReferenceError),
    #[error("{path} is not in a host directory from which this role may load images (the agent's --image-dirs and --role-image-dirs)", path = .0.display())]
    Path(PathBuf),
    #[error("only the role {0} and those below it may use its pushed images")]
    Owner(String),
    #[error("{}", with_remedy(.0))]
    Image(#[from] proffer_images::Error),
    #[error("{0}")]
    Download(#[from] proffer_images::DownloadError),
    #[error("make the directory {path}: {1}", path = .0.display())]
    Directory(PathBuf, std::io::Error),
    #[error(
        "the image names more than {VOLUMES_MAX} volumes, or paths of more than {DIRS_BYTES_MAX} bytes; build it with fewer"
    )]
    Volumes,
    #[error(
        "{0}; outside `proffer dev`, only an agent of a secured cluster gets secrets: see `proffer init`"
    )]
    NoKeys(String),
    #[error(
        "the secret for the variable {0} is not UTF-8 or contains a NUL byte; pass it as a file with --secret"
    )]
    SecretNotText(String),
    #[error("{0}")]
    Secrets(#[from] admin::Error),
    #[error("{0}")]
    Process(#[from] proffer_images::ProcessError),
    #[error("{0}")]
    Fill(String),
}

impl Unmade {
    /// Whether the node's disk is full, read-only or failing. Another node may be able to run the task.
    fn is_fault_of_node(&self, work_dir: &Path) -> bool {
        use std::io::ErrorKind::{ReadOnlyFilesystem, StorageFull};
        let error = match self {
            Self::Directory(_, error) => Some(error),
            Self::Image(proffer_images::Error::Path { source, .. }) => Some(&**source),
            // A download may have run into the task's own disk limit.
            _ => None,
        };
        let is_of_disk = |error: &std::io::Error| {
            matches!(error.kind(), StorageFull | ReadOnlyFilesystem)
                || error.raw_os_error() == Some(nix::libc::EIO)
        };
        error.is_some_and(is_of_disk) || proffer_containerizer::lack_of_room(work_dir).is_some()
    }
}

fn with_remedy(error: &proffer_images::Error) -> String {
    match error.remedy() {
        Some(remedy) => format!("{}; {remedy}", chain(error)),
        None => chain(error),
    }
}

/// The makers, and what they have made for launches that have not ended.
pub struct Makers {
    images: Arc<Images>,
    files: Arc<Files>,
    /// Where all of it lies.
    pub(crate) work_dir: PathBuf,
    masters: Vec<String>,
    keys: Keys,
    pub(crate) discovery: Discovery,
    pub(crate) volumes: Volumes,
    pub(crate) networks: Networks,
    pub(crate) cloud: Option<crate::cloud::Cloud>,
    pub(crate) shared_dirs: Vec<RoleDir>,
    /// Those of the containerizer, unless it is a fake.
    pub(crate) options: Option<Arc<proffer_containerizer::Options>>,
    pub(crate) news: mpsc::UnboundedSender<News>,
    launches: BTreeMap<LaunchId, Things>,
}

/// What a launch has, and what is being made for it.
#[derive(Default)]
struct Things {
    image: Option<Box<OfImage>>,
    volumes: BTreeMap<usize, Vec<PathBuf>>,
    secrets: Vec<Secret>,
    files: Option<PathBuf>,
    named: Option<NamedAddress>,
    making: Vec<AbortHandle>,
}

impl Drop for Things {
    fn drop(&mut self) {
        self.making.iter().for_each(AbortHandle::abort);
    }
}

impl Makers {
    pub fn new(
        work_dir: &Path,
        runtime_dir: &Path,
        settings: Settings,
        (disk, volumes): (Option<DiskRule>, volumes::Store),
        masters: Vec<String>,
        keys: Keys,
        discovery: Discovery,
    ) -> (Self, mpsc::UnboundedReceiver<News>) {
        let (news, heard) = mpsc::unbounded_channel();
        let files = Arc::new(Files::new(work_dir, settings.mirrors.clone(), disk));
        let pushed = crate::pushed::Pushed::new(work_dir, masters.clone(), keys.clone());
        let images = Arc::new(Images::new(
            work_dir.join("images"),
            holds(runtime_dir),
            settings,
            discovery.clone(),
            pushed,
        ));
        let (work_dir, volumes) = (work_dir.to_owned(), Volumes::start(volumes, news.clone()));
        (
            Self {
                images,
                files,
                work_dir,
                masters,
                keys,
                discovery,
                volumes,
                networks: Networks::default(),
                shared_dirs: Vec::new(),
                options: None,
                cloud: None,
                news,
                launches: BTreeMap::new(),
            },
            heard,
        )
    }

    pub(crate) fn images(&self) -> Arc<Images> {
        self.images.clone()
    }

    /// Begins to make something for a launch.
    pub(crate) fn make(&mut self, order: &LaunchOrder, need: Need) {
        let launch = order.launch;
        if need == Need::Attachment {
            return self.attach(order);
        }
        if need == Need::Image
            && order.spec.container.pull_secret.is_none()
            && fill::wanted(order).is_empty()
            && let Some(made) = self.images.at_hand(order, &self.news)
        {
            self.launches.entry(launch).or_default();
            let _ = self.news.send(News::Made { launch, need, made });
            return;
        }
        let (news, order) = (self.news.clone(), order.clone());
        let (images, files) = (self.images.clone(), self.files.clone());
        let (masters, keys) = (self.masters.clone(), self.keys.clone());
        let (work_dir, volumes) = (self.work_dir.clone(), self.volumes.clone());
        let making = tokio::spawn(async move {
            let make = async {
                let login = || pull_secret(&masters, &keys, &order);
                match need {
                    Need::Image => images.of_launch(&order, login().await?, &volumes, &news).await,
                    Need::Volume(at) => {
                        images.of_volume(&order, at, login().await?, &news).await.map(Made::Volume)
                    }
                    Need::Secrets => secrets(&masters, &keys, &order).await.map(Made::Secrets),
                    Need::Fetch => files.of_launch(&order, &news).await.map(Made::Downloads),
                    _ => unreachable!("the containerizer provisions {need:?}"),
                }
            };
            let _ = news.send(match make.await {
                Ok(made) => News::Made { launch, need, made },
                Err(error) => {
                    let reason = match need {
                        _ if need != Need::Secrets && error.is_fault_of_node(&work_dir) => {
                            Reason::LaunchFailed
                        }
                        // The same reason whichever of its makers finds the secret missing.
                        _ if matches!(error, Unmade::NoKeys(_) | Unmade::Secrets(_) | Unmade::Fill(_)) => {
                            Reason::ContainerRefused
                        }
                        Need::Fetch => Reason::DownloadFailed,
                        Need::Secrets => Reason::ContainerRefused,
                        _ => Reason::ImageFailed,
                    };
                    News::NotMade { launch, reason, message: error.to_string() }
                }
            });
        });
        self.launches.entry(launch).or_default().making.push(making.abort_handle());
    }

    fn attach(&mut self, order: &LaunchOrder) {
        let (launch, news) = (order.launch, self.news.clone());
        let report = move |attached| {
            let _ = news.send(match attached {
                Ok(named) => News::Made { launch, need: Need::Attachment, made: Made::Attachment(named) },
                Err((reason, message)) => News::NotMade { launch, reason, message },
            });
        };
        let things = self.launches.entry(launch).or_default();
        if let Some(named) = self.networks.at_hand(order) {
            return report(Ok(named));
        }
        let attaching = self.networks.attach(order);
        things.making.push(tokio::spawn(async move { report(attaching.await) }).abort_handle());
    }

    /// Keeps what was made, if the launch still wants it.
    pub(crate) fn take_in(&mut self, launch: LaunchId, need: Need, made: Made) -> bool {
        let Some(things) = self.launches.get_mut(&launch) else { return false };
        match (need, made) {
            (_, Made::Image(image)) => things.image = Some(image),
            (Need::Volume(at), Made::Volume(layers)) => drop(things.volumes.insert(at, layers)),
            (_, Made::Volume(_)) => {}
            (_, Made::Secrets(secrets)) => things.secrets = secrets,
            (_, Made::Downloads(dir)) => things.files = Some(dir),
            (_, Made::Attachment(named)) => things.named = Some(named),
        }
        true
    }

    /// Stops making things for a launch, and lets go of what was made.
    pub(crate) fn unmake(&mut self, launch: LaunchId) {
        self.launches.remove(&launch);
        self.images.release(launch);
        self.files.release(launch);
        self.networks.cni.iter().for_each(|cni| cni.release(launch));
    }

    /// Lets go of what earlier lives of the agent made for launches that have ended.
    pub(crate) fn keep(&self, living: BTreeSet<LaunchId>) {
        self.files.keep(&living);
        self.networks.cni.iter().for_each(|cni| cni.keep(&living));
        self.images.keep(living);
    }

    /// Removes what no launch has had for long, and more while the disk has little room.
    pub(crate) fn collect(&self) {
        let room = nix::sys::statvfs::statvfs(&self.work_dir)
            .map_or(0, |disk| disk.blocks() * disk.fragment_size() / 100 * FREE_PERCENT);
        let (images, files) = (self.images.clone(), self.files.clone());
        tokio::spawn(async move {
            images.collect(room).await;
            files.collect(room).await;
            Box::pin(images.pushed.clone().collect()).await;
        });
    }

    /// Puts what was made into a launch's spec, and the persistent volumes that the core has given it.
    pub(crate) fn complete(
        &self,
        core: &Core,
        order: &LaunchOrder,
        mut spec: ContainerSpec,
    ) -> ContainerSpec {
        let asked = &order.spec.container;
        if let Some(names) = asked.image.is_empty().then(|| self.discovery.names()).flatten() {
            spec.node_files = names.node_files(order);
        }
        let nothing = Things::default();
        let things = self.launches.get(&order.launch).unwrap_or(&nothing);
        spec.files.clone_from(&things.files);
        // A member without an address must fail to start, and not run on the bridge.
        let unattached = || NamedAddress {
            address: networks::assigned(order).unwrap_or(std::net::Ipv4Addr::UNSPECIFIED),
            namespace: None,
            dns: None,
        };
        spec.named = order.spec.membership.as_ref().map(|_| things.named.clone().unwrap_or_else(unattached));
        spec.network_owner = core.network_owner(order);
        let (files, variables) =
            things.secrets.split_at(order.spec.container.secrets.len().min(things.secrets.len()));
        let persistent = |name: &VolumeName| {
            let found = core.volume(name);
            // The containerizer refuses an empty path.
            let dir = found.and_then(|volume| self.volumes.store.data_dir(volume)).unwrap_or_default();
            VolumeFiles::Persistent { dir, shared: found.is_some_and(|volume| volume.shared) }
        };
        let (mut in_root, mut others) =
            compose::divide(&order.spec.container, files, &things.volumes, persistent);
        let volumes = if asked.image.is_empty() { &mut others.volumes } else { &mut in_root.volumes };
        for RoleDir { dir, .. } in self.shared_dirs.iter().filter(|scope| order.role.is_within(&scope.role)) {
            // A volume that the task declares at this path or above takes precedence.
            if !volumes.iter().any(|volume| dir.starts_with(&volume.path)) {
                let (path, files) = (dir.to_string_lossy().into_owned(), VolumeFiles::Shared(dir.clone()));
                volumes.push(Volume { path, files, writable: true });
            }
        }
        spec.mounted = others;
        if let Some(image) = &things.image {
            spec = image.complete(order, spec, in_root);
        }
        if let Some(NamedAddress { address, dns: Some(dns), .. }) = &things.named {
            spec.env.push(Assignment::address_variable(*address));
            names::apply_network_dns(order, dns, &mut spec);
        }
        for Secret { file: variable, value } in variables {
            spec.env.retain(|(name, _)| name != variable);
            spec.env.push((variable.clone(), String::from_utf8_lossy(value).into_owned()));
        }
        spec
    }
}

/// The values of all secrets of a launch, in the order of `all_secrets`. Waits while no master leads.
async fn secret_values(masters: &[String], keys: &Keys, launch: LaunchId) -> Result<Vec<Vec<u8>>, Unmade> {
    let credentials = keys.credentials();
    loop {
        let client = crate::session::masters::client(keys, masters);
        match access::secrets_from(&client, launch).await {
            Err(admin::Error::Unavailable { .. }) => tokio::time::sleep(ASK_AGAIN).await,
            Err(error) if credentials.is_none() => return Err(Unmade::NoKeys(error.to_string())),
            answer => return Ok(answer?),
        }
    }
}

/// The registry credentials of a launch, under the secret's role and name.
async fn pull_secret(masters: &[String], keys: &Keys, order: &LaunchOrder) -> Result<Option<Secret>, Unmade> {
    let Some(secret) = &order.spec.container.pull_secret else { return Ok(None) };
    let value = secret_values(masters, keys, order.launch).await?.pop();
    Ok(value.map(|value| Secret { file: format!("{}/{}", secret.role, secret.name), value }))
}

/// The secrets that a launch gets: its files, then its variables, each under its name.
async fn secrets(masters: &[String], keys: &Keys, order: &LaunchOrder) -> Result<Vec<Secret>, Unmade> {
    let values = secret_values(masters, keys, order.launch).await?;
    let container = &order.spec.container;
    let files = container.secrets.iter().map(|secret| (&secret.file, false));
    let names = files.chain(container.secret_env.iter().map(|secret| (&secret.variable, true)));
    let secret = |((name, is_variable), value): ((&String, bool), Vec<u8>)| {
        if is_variable && (value.contains(&0) || std::str::from_utf8(&value).is_err()) {
            return Err(Unmade::SecretNotText(name.clone()));
        }
        Ok(Secret { file: name.clone(), value })
    };
    names.zip(values).map(secret).collect()
}

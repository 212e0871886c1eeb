//! Tests with whole images: built here, served from loopback, pulled, and looked at on the disk.

mod backups;
pub(crate) mod build;
mod formats;
mod kill;
mod layers;
mod local;
pub(crate) mod network;
mod prune;
mod pull;
mod refusals;
pub(crate) mod registry;
mod roles;
pub(crate) mod secured;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::net::{Connector, Eventually, Network};
use crate::platform::Machine;
use crate::store::Setup;
use crate::unpack::Limits;
use crate::{Image, Options, Reference, Store};

use build::ImageParts;
use registry::Server;

/// A network on which there are only the test's own servers. No other address is ever connected to, whatever the code
/// under test asks for.
#[derive(Default)]
pub(crate) struct Wires {
    names: HashMap<&'static str, Vec<IpAddr>>,
    /// Servers of the test, by the addresses at which they are reached.
    servers: HashMap<SocketAddr, SocketAddr>,
    /// Addresses at which a connection neither succeeds nor fails.
    lost: Vec<SocketAddr>,
    /// What was to be connected to.
    dialed: Mutex<Vec<SocketAddr>>,
}

impl Wires {
    pub(crate) fn to(server: &Server) -> Self {
        Self { servers: [(server.address, server.address)].into(), ..Self::default() }
    }

    pub(crate) fn name(mut self, name: &'static str, addresses: &[&str]) -> Self {
        let addresses = addresses.iter().map(|address| address.parse().expect("an address"));
        self.names.insert(name, addresses.collect());
        self
    }

    /// Reaches a server also at another address.
    pub(crate) fn also(mut self, address: &str, server: &Server) -> Self {
        self.servers.insert(address.parse().expect("an address"), server.address);
        self
    }

    pub(crate) fn dialed(&self) -> Vec<SocketAddr> {
        self.dialed.lock().unwrap().clone()
    }
}

impl Network for Wires {
    fn lookup<'a>(&'a self, host: &'a str, port: u16) -> Eventually<'a, io::Result<Vec<SocketAddr>>> {
        let found =
            self.names.get(host).map(|addresses| addresses.iter().map(|ip| (*ip, port).into()).collect());
        Box::pin(std::future::ready(found.ok_or_else(|| io::Error::other("no such name"))))
    }

    fn connect(&self, address: SocketAddr) -> Eventually<'_, io::Result<TcpStream>> {
        self.dialed.lock().unwrap().push(address);
        match self.servers.get(&address) {
            None if self.lost.contains(&address) => Box::pin(std::future::pending()),
            Some(server) => Box::pin(TcpStream::connect(*server)),
            None => Box::pin(std::future::ready(Err(io::ErrorKind::ConnectionRefused.into()))),
        }
    }
}

/// A store in a directory of its own.
struct Place {
    dir: TempDir,
    wires: Arc<Wires>,
    options: Options,
    limits: Limits,
    boot: String,
}

impl Drop for Place {
    fn drop(&mut self) {
        // The store's last thread can still mark layers, each one once.
        while std::fs::remove_dir_all(self.path())
            .is_err_and(|error| error.kind() == io::ErrorKind::DirectoryNotEmpty)
        {}
    }
}

impl Place {
    fn new(wires: Wires) -> Self {
        let dir = tempfile::Builder::new().prefix("proffer-images-").tempdir().expect("a directory");
        let options = Options { reserve_bytes: 0, ..Options::default() };
        Self { dir, wires: Arc::new(wires), options, limits: Limits::default(), boot: "this".to_owned() }
    }

    fn with(mut self, options: &Options) -> Self {
        self.options = options.clone();
        self
    }

    fn path(&self) -> std::path::PathBuf {
        self.dir.path().join("store")
    }

    fn setup(&self) -> Setup {
        Setup {
            connector: Connector::new(Arc::clone(&self.wires) as Arc<dyn Network>, self.options.silence),
            machine: Machine::HERE,
            limits: self.limits,
            pause: Duration::from_millis(1),
            boot: self.boot.clone(),
            patience: Duration::from_secs(10),
            leisure: Duration::ZERO,
        }
    }

    fn open(&self) -> Store {
        Store::open_with(&self.path(), self.options.clone(), self.setup()).expect("a store")
    }
}

/// A small disk, until it is dropped.
pub(crate) struct SmallDisk(std::path::PathBuf);

impl SmallDisk {
    /// Makes the directory for it. Says aloud that the test is skipped if there is no such disk.
    pub(crate) fn new(path: &Path, test: &str, options: &std::ffi::CStr) -> Option<Self> {
        std::fs::create_dir(path).expect("a new directory");
        let flags = rustix::mount::MountFlags::empty();
        if let Err(error) = rustix::mount::mount("proffer-images", path, "tmpfs", flags, options) {
            eprintln!("SKIPPED: {test}: no tmpfs: {error}");
            return None;
        }
        Some(Self(path.to_owned()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH).expect("it is mounted");
    }
}

/// Says aloud that a test is skipped, if it is.
pub(crate) fn is_root(test: &str) -> bool {
    let root = rustix::process::geteuid().is_root();
    if !root {
        eprintln!("SKIPPED: {test}: owners and whiteouts of layers need root");
    }
    root
}

fn reference(text: &str) -> Reference {
    text.parse().expect("a name")
}

async fn pull(store: &Store, name: &str) -> Result<Image, crate::Error> {
    let name = reference(name);
    let digest = store.resolve(&name).await?;
    store.pull(&name, digest, |_| ()).await
}

/// Waits for a condition.
pub(crate) async fn until(what: &str, mut is_met: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_met() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Lets `slow` take so many steps. Just before its next one, `fast` runs to its end; then `slow` does.
pub(crate) async fn overtake<T>(
    steps: usize,
    slow: impl Future<Output = T>,
    fast: impl Future<Output = T>,
) -> [T; 2] {
    struct Woken(Notify);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.notify_one();
        }
    }
    let woken = Arc::new(Woken(Notify::new()));
    let waker = Waker::from(Arc::clone(&woken));
    let mut slow = Box::pin(slow);
    for _ in 0..steps {
        if let Poll::Ready(early) = slow.as_mut().poll(&mut Context::from_waker(&waker)) {
            return [early, fast.await];
        }
        woken.0.notified().await;
    }
    let fast = fast.await;
    [slow.await, fast]
}

/// Waits until everything that was pulled is durable.
async fn durable(store: &Store) {
    until("layers are durable", || store.is_durable()).await;
}

/// An error with its causes.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    text
}

/// What `du` says of a directory.
fn du(path: &Path) -> u64 {
    let output = std::process::Command::new("du").args(["-s", "-B1"]).arg(path).output().expect("du");
    let text = String::from_utf8(output.stdout).expect("digits");
    text.split_whitespace().next().expect("a number").parse().expect("a number")
}

/// A small image with two layers.
fn small() -> ImageParts {
    let base = build::Archive::new()
        .directory("etc", 0o755)
        .file("etc/passwd", "root:x:0:0::/root:\nredis:x:999:998::/data:\n")
        .file("etc/group", "root:x:0:\nredis:x:998:\n")
        .file("bin", "old");
    let upper = build::Archive::new().file("bin", "new").file("big", &"x".repeat(100_000));
    ImageParts::new(vec![base.gzip(), upper.gzip()])
}

//! What a container has that is not the host's: files of an image, and a network.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Write};
use std::net::Ipv4Addr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::Instant;

use proffer_launcher::{
    Owners, RootDir, RootFile, RootMount, RootSpec, RootUpper, Roots, Step, loopback_network,
};
use proffer_network::{LazyMaker, Maker, Port, Protocol};
use proffer_types::LaunchId;
use proffer_types::container::{Container, File, Network};
use proffer_types::ports::{PortMapping, mappings};
use rustix::fs::{OFlags, ResolveFlags};
use rustix::io::Errno;

use super::devices::is_in_dev;
use super::disk::DiskLimits;
use super::kept_layers::{self, KeptLayers};
use super::owner_layers::OwnerLayers;
use super::role_dirs::{HostDirs, RoleDir};
use super::volumes::{self, Own};
use crate::cgroup::{name, parse};
use crate::error::chain;
use crate::{ContainerSpec, Error, ImageFiles, NamedAddress, Options, Secret, Volume};

/// Makers of what containers have of their own. Most nodes never need one of them, so each is opened when it is first needed.
pub(super) struct Attachments {
    /// Where the writable layers are.
    pub(super) layers: PathBuf,
    pub(super) owners: OwnerLayers,
    kept: KeptLayers,
    /// Whether sandboxes can be idmapped, once that is known.
    pub(super) has_idmap: Option<bool>,
    /// Each launch's own directories there.
    own: BTreeMap<LaunchId, Vec<PathBuf>>,
    /// In the names of the layers that this life of the agent makes.
    life: u64,
    made: u64,
    images: PathBuf,
    /// Directories of the node that tasks may have.
    volume_dirs: Vec<PathBuf>,
    role_volume_dirs: Vec<RoleDir>,
    volume_stores: Vec<PathBuf>,
    services_program: PathBuf,
    networks: proffer_network::Options,
    pub(super) disk: DiskLimits,
    roots: Option<Roots>,
    network: LazyMaker,
    /// Removes directories, which may have many files.
    remover: Sender<PathBuf>,
    removing: Option<JoinHandle<()>>,
}

impl Attachments {
    pub(super) fn new(options: &Options) -> Self {
        let (remover, removed) = channel::<PathBuf>();
        // It ends with the sender. Without it, directories stay until the agent starts again.
        let spawned = std::thread::Builder::new().name("remover".into()).spawn(move || {
            removed.into_iter().for_each(|path| remove(&path));
        });
        let removing = spawned
            .inspect_err(|error| tracing::warn!(%error, "start the thread that removes containers' files"));
        Self {
            layers: options.work_dir.join("layers"),
            owners: OwnerLayers::default(),
            kept: KeptLayers::default(),
            has_idmap: None,
            own: BTreeMap::new(),
            life: getrandom::u64().expect("the kernel has random numbers"),
            made: 0,
            images: options.work_dir.join("images"),
            volume_dirs: options.volume_dirs.clone(),
            role_volume_dirs: options.role_volume_dirs.clone(),
            volume_stores: options.volume_stores.clone(),
            services_program: options.executor.with_file_name("proffer-services"),
            networks: options.networks(),
            disk: DiskLimits::new(options),
            roots: None,
            network: options.maker.clone(),
            remover,
            removing: removing.ok(),
        }
    }

    /// Removes the writable layer of a launch, or keeps it for a successor.
    pub(super) fn remove_layer(&mut self, launch: LaunchId) {
        let dirs = self.own.remove(&launch).unwrap_or_default();
        self.kept.release(launch, dirs, Instant::now()).into_iter().for_each(|dir| self.discard(dir));
    }

    /// No successor gets the layer of this launch, because its root cannot be made.
    pub(super) fn abandon_layer(&mut self, launch: LaunchId) {
        if self.own.contains_key(&launch) {
            self.kept.exclude(launch);
        }
    }

    /// Removes the unused owner layers and kept layers that are not worth keeping, or `all` unused ones.
    pub(super) fn evict_layers(&mut self, all: bool) {
        let now = Instant::now();
        let dirs = [self.owners.evict(now, all), self.kept.evict(now, all)];
        dirs.into_iter().flatten().for_each(|dir| self.discard(dir));
    }

    /// A new name each time, so that what is being removed is never taken for the next.
    fn name_layer(&mut self, launch: LaunchId) -> String {
        self.made += 1;
        format!("{}.{:016x}.{}", name(launch), self.life, self.made)
    }

    /// Where a launch writes: in the directory that has its limit, or else in two directories among all others, because each
    /// directory more takes time.
    fn layer(&mut self, launch: LaunchId, key: Option<String>) -> RootUpper {
        if let Some(dir) = self.own.get(&launch).and_then(|dirs| dirs.first()) {
            return RootUpper::own(dir.clone());
        }
        let prefix = self.name_layer(launch) + "." + &key.map(|key| key + ".").unwrap_or_default();
        let dirs = [RootUpper::UPPER, RootUpper::WORK].map(|name| self.layers.join(prefix.clone() + name));
        let is_reused = self.kept.reuse(&dirs[0]);
        self.own.insert(launch, dirs.into());
        RootUpper { dir: self.layers.clone(), prefix, is_reused }
    }

    /// Makes the directories that a container writes to, if they have a limit: its sandbox, and its layer or its `tmp`.
    pub(super) fn limit(&mut self, spec: &ContainerSpec, sandbox: &Path, tmp: &Path) -> Result<(), Error> {
        let Some(bytes) = self.disk.of(spec)? else { return Ok(()) };
        let mut written = tmp.to_owned();
        if spec.image.is_some() {
            let name = self.name_layer(spec.launch);
            written = self.layers.join(name);
            self.own.insert(spec.launch, vec![written.clone()]);
        }
        let dirs = [sandbox, &written];
        dirs.iter().try_for_each(|dir| make_private(dir))?;
        self.disk.limit(spec.launch, &dirs, bytes)
    }

    /// Ends a launch's limit, and removes the directory that was made for its layer.
    pub(super) fn release_limit(&mut self, launch: LaunchId) {
        self.remove_layer(launch);
        self.disk.release(launch);
    }

    pub(super) fn roots(&mut self) -> Result<&Roots, Error> {
        if self.roots.is_none() {
            // Tasks without an image need it for their secrets and volumes, maybe before any image was pulled.
            make_private(&self.images)?;
            make_private(&self.layers)?;
            self.roots = Some(Roots::new(&self.images, &self.layers).map_err(root_error)?);
        }
        Ok(self.roots.as_ref().expect("it was made above"))
    }

    /// Opens the sources of secrets and volumes.
    pub(super) fn mounts(
        &mut self,
        secrets: &[Secret],
        volumes: &[Volume],
        own: &Own<'_>,
    ) -> Result<Vec<RootMount>, Error> {
        if secrets.is_empty() && volumes.is_empty() {
            return Ok(Vec::new());
        }
        self.roots()?;
        let dirs = HostDirs {
            role: own.role,
            shared: &self.volume_dirs,
            scoped: &self.role_volume_dirs,
            stores: &self.volume_stores,
        };
        volumes::mounts(
            secrets,
            volumes,
            own,
            &dirs,
            &self.services_program,
            self.roots.as_ref().expect("it was made above"),
            &self.owners,
        )
    }

    /// What the root of a container is made of, and who makes it.
    pub(super) fn plan_root(
        &mut self,
        spec: &ContainerSpec,
        image: &ImageFiles,
        own: &Own<'_>,
    ) -> Result<(&Roots, RootSpec), Error> {
        let owners = self.owners.of(spec.launch, &image.layers);
        let upper =
            self.layer(spec.launch, kept_layers::key(spec, own.ids.filter(|_| owners != Owners::Idmapped)));
        let file = |file: &File| RootFile {
            path: PathBuf::from(&file.path),
            bytes: file.content.clone(),
            mode: file.mode,
            uid: file.owner.map_or(image.uid, |(uid, _)| uid),
            gid: file.owner.map_or(image.gid, |(_, gid)| gid),
        };
        let root = RootSpec {
            layers: image.layers.clone(),
            upper: Some(upper),
            ids: own.ids,
            owners,
            usual: image.usual.iter().map(file).collect(),
            files: image.files.iter().map(file).collect(),
            dirs: image
                .dirs
                .iter()
                .map(|path| RootDir { path: path.clone(), uid: image.uid, gid: image.gid })
                .collect(),
            mounts: self.mounts(&image.secrets, &image.volumes, own)?,
            links: spec.devices.links.iter().filter(|link| !is_in_dev(link)).cloned().collect(),
        };
        Ok((self.roots()?, root))
    }

    /// The network of a container that does not have the host's, and its address in a bridge network. `raw` is as in [`Maker::make_at`].
    pub(super) fn network(
        &mut self,
        spec: &ContainerSpec,
        raw: Option<BorrowedFd<'_>>,
    ) -> Result<Option<(OwnedFd, Option<Ipv4Addr>)>, Error> {
        match spec.container.network {
            Network::Host => Ok(None),
            Network::None => loopback_network().map(|network| Some((network, None))).map_err(root_error),
            Network::Bridge => {
                if let Some(NamedAddress { address, namespace: Some(path), .. }) = &spec.named {
                    let failed = |source| Error::Path {
                        operation: "open network namespace",
                        path: path.clone(),
                        source,
                    };
                    return Ok(Some((fs::File::open(path).map_err(failed)?.into(), Some(*address))));
                }
                let maker = self.maker()?;
                // Releasing that of an earlier attempt may have failed.
                maker.release(spec.launch.0).map_err(network_error)?;
                let ports = ports(&spec.ports, &spec.container);
                let made = match (&spec.named, spec.container.group_network) {
                    (Some(named), _) => maker.make_at(named.address, spec.launch.0, &ports, raw),
                    // Not kept as a spare when this member exits: others may still run in it.
                    (None, true) => maker.make(spec.launch.0, &ports),
                    // Nor may another task inherit its sysctls.
                    (None, false) if !spec.options.sysctls.is_empty() => maker.make(spec.launch.0, &ports),
                    (None, false) => maker.make_for(spec.framework.0, spec.launch.0, &ports),
                };
                made.map(|made| Some((made.namespace, Some(made.address)))).map_err(network_error)
            }
        }
    }

    /// Publishes a container's ports in the network that another member of its group has at `address`.
    pub(super) fn join_network(&mut self, spec: &ContainerSpec, address: Ipv4Addr) -> Result<(), Error> {
        if spec.named.as_ref().is_some_and(|named| named.namespace.is_some()) {
            return Ok(());
        }
        let maker = self.maker()?;
        maker.release(spec.launch.0).map_err(network_error)?;
        maker.join(address, spec.launch.0, &ports(&spec.ports, &spec.container)).map_err(network_error)
    }

    fn maker(&self) -> Result<Arc<Maker>, Error> {
        self.network.open(&self.networks).map_err(network_error)
    }

    pub(super) fn release_network(&self, launch: LaunchId) {
        if let Some(Err(error)) = self.network.get().map(|maker| maker.release(launch.0)) {
            tracing::warn!(launch.id = launch.0, error = chain(&error), "release a network");
        }
    }

    fn discard(&self, layer: PathBuf) {
        // If there is no thread for it, it stays until the agent starts again.
        let _ = self.remover.send(layer);
    }

    /// The launches that have a layer. To be called before any root is made, with the first id of each container.
    pub(super) fn list_layers(&mut self, ranges: &[(LaunchId, u32)]) -> Vec<LaunchId> {
        for entry in fs::read_dir(&self.layers).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let (launch, suffix) = name.split_once('.').unwrap_or((&name, ""));
            match parse(launch) {
                // The first releases renamed a layer before they removed it.
                Some(_) if suffix.starts_with("gone-") => self.discard(entry.path()),
                Some(launch) => self.own.entry(launch).or_default().push(entry.path()),
                None if self.kept.adopt(&entry.path(), Instant::now()) => {}
                // It may not be ours: the work directory may be shared, or a disk with volumes be mounted here.
                None => self.owners.adopt(entry.path(), ranges),
            }
        }
        self.own.keys().copied().collect()
    }

    /// Removes the files that roots share, if no launch has a root. To be called before any is made.
    pub(super) fn remove_shared_files(&self) {
        if self.own.is_empty()
            && let Err(error) = Roots::remove_usual(&self.images)
        {
            tracing::warn!(error = chain(&error), "remove the files that launches have shared");
        }
    }

    /// The launches that have a network.
    pub(super) fn list_networks(&mut self) -> Vec<LaunchId> {
        match self.networks.directory.exists().then(|| self.maker()) {
            Some(Ok(maker)) => return maker.list().into_iter().map(LaunchId).collect(),
            Some(Err(error)) => tracing::warn!(error = chain(&error), "look for networks of ended tasks"),
            None => {}
        }
        Vec::new()
    }

    /// Removes what all launches have left, and what the node has for networks.
    pub(super) fn remove_all(mut self) {
        self.list_layers(&[]).into_iter().for_each(|launch| self.remove_layer(launch));
        self.evict_layers(true);
        self.remove_shared_files();
        self.disk.list().into_iter().for_each(|launch| self.disk.release(launch));
        self.list_networks().into_iter().for_each(|launch| self.release_network(launch));
        if let Some(Err(error)) = self.network.get().as_deref().map(Maker::close) {
            tracing::warn!(error = chain(&error), "restore the node's network configuration");
        }
        // It stays if it still has records.
        let _ = fs::remove_dir(&self.networks.directory);
        drop(self.remover);
        let _ = self.removing.map(JoinHandle::join);
    }

    /// Whether networks wait for their next containers, and go in time if none comes.
    pub(super) fn has_spares(&self) -> bool {
        self.network.get().as_deref().is_some_and(Maker::has_spares)
    }

    /// Repairs the rules of networks if others have removed them, and removes those that have waited too long.
    pub(super) fn refresh(&self) {
        if let Some(Err(error)) = self.network.get().as_deref().map(Maker::refresh) {
            tracing::warn!(error = chain(&error), "repair the rules of networks");
        }
    }
}

/// Appends a line to the /etc/hosts that was written for a container. No code of the task has run yet.
pub(super) fn add_host(root: &OwnedFd, address: Ipv4Addr, names: &str) -> Result<(), Error> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_XDEV | ResolveFlags::NO_MAGICLINKS;
    let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let written = match proffer_launcher::open_confined(root, "etc/hosts", flags, resolve) {
        Ok(file) => fs::File::from(file).write_all(format!("{address} {names}\n").as_bytes()),
        // A volume covers it, whose files are not ours to change.
        Err(Errno::XDEV) => Ok(()),
        Err(errno) => Err(errno.into()),
    };
    written.map_err(|source| Error::System { operation: "write the container's /etc/hosts", source })
}

/// Where the task's ports lead: each to the port that its spec names, or to the same number.
fn ports(held: &[u16], container: &Container) -> Vec<Port> {
    let port = |PortMapping { host, container, udp }| Port {
        protocol: if udp { Protocol::Udp } else { Protocol::Tcp },
        host,
        container,
    };
    mappings(held, container).into_iter().map(port).collect()
}

/// What overlayfs leaves to work with of a container that has written nothing, the deepest first.
const UNWRITTEN: [&str; 4] = ["work/incompat/volatile", "work/incompat", "work", ""];

fn remove(path: &Path) {
    // By name first, since most containers write nothing: to look through the directories is a third of the work.
    let is_gone = if path.as_os_str().as_encoded_bytes().ends_with(RootUpper::WORK.as_bytes()) {
        let _ = fs::remove_file(path.join("work/incompat/volatile/dirty"));
        UNWRITTEN.iter().all(|name| fs::remove_dir(path.join(name)).is_ok())
    } else {
        fs::remove_dir(path).is_ok()
    };
    // What is not there was never made, because the launch failed before.
    if !is_gone
        && let Err(error) = fs::remove_dir_all(path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "remove a container's files");
    }
}

/// A directory that no user of the host reaches: a task may leave programs with the setuid bit there.
fn make_private(path: &Path) -> Result<(), Error> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|source| Error::Path { operation: "create directory", path: path.to_owned(), source })
}

/// Tells a path that a task has chosen badly from a fault of the node.
pub(super) fn root_error(error: proffer_launcher::Error) -> Error {
    let field = match error.step {
        Step::RootFile => Some("container.files"),
        Step::RootMount => Some("container.volumes"),
        _ => None,
    };
    let why = match Errno::from_raw_os_error(error.errno) {
        Errno::BUSY => Some(
            "/proc, /sys, /dev and /mnt/proffer are reserved, and nothing can cover / or /mnt; choose another path",
        ),
        Errno::ISDIR => Some("the image has a directory there; name a file in it"),
        Errno::NOTDIR => Some("a file is where this path needs a directory; choose another path"),
        Errno::LOOP => {
            Some("a symbolic link in the path cannot be followed; give the path that it points to")
        }
        Errno::NOENT if error.step == Step::RootMount => {
            Some("it is in another volume, which has no mount point for it; create that first")
        }
        Errno::INVAL | Errno::PERM if error.step == Step::RootMount => Some(
            "its file system, or one that is mounted below it, does not support idmapped mounts (NFS and most FUSE \
             file systems do not); choose a directory without such mounts, or set `container.users` to HOST",
        ),
        _ => None,
    };
    match (field, &error.object, why) {
        (Some(field), Some(path), Some(why)) => {
            Error::Refused { field: field.into(), why: format!("{path}: {why}") }
        }
        _ => Error::System { operation: "create the container's files or network", source: error.into() },
    }
}

pub(super) fn network_error(error: proffer_network::Error) -> Error {
    match error.is_invalid_request() {
        true => Error::Refused { field: "container.network".into(), why: chain(&error) },
        false => Error::System {
            operation: "create the container's network",
            source: std::io::Error::other(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_lead_where_the_spec_says_in_their_order() {
        use proffer_types::container::ContainerPort;
        let inside = [ContainerPort { port: 80, udp: false }, ContainerPort { port: 53, udp: true }];
        let inside = Container { ports: inside.into(), ..Container::default() };
        let led: Vec<(u16, u16, bool)> = ports(&[31_007, 31_002, 31_009], &inside)
            .iter()
            .map(|port| (port.host, port.container, port.protocol == Protocol::Udp))
            .collect();
        assert_eq!(led, [(31_007, 80, false), (31_002, 53, true), (31_009, 31_009, false)]);
    }
}

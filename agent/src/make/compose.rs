//! What a container with an image is: what the image says of it, and what the task says, which counts more.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Once;

use proffer_containerizer::{ContainerSpec, ImageFiles, Secret, Volume, VolumeFiles};
use proffer_images::{Image, Overrides};
use proffer_types::container::{Container, File, Network, UserNamespace, VolumeSource};
use proffer_types::event::LaunchOrder;
use proffer_types::limits::VOLUMES_MAX;

use super::Unmade;

/// Where systemd-resolved has the name servers that it asks. Its own address is the node's loopback.
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";
/// Of the paths of an image's working directory and volumes together. Other launches wait while they are made.
pub(super) const DIRS_BYTES_MAX: usize = 8 << 10;

/// What an image says of a launch's container.
#[derive(Debug)]
pub struct OfImage {
    argv: Vec<String>,
    env: Vec<(String, String)>,
    working_directory: String,
    stop_signal: Option<u8>,
    files: ImageFiles,
}

impl OfImage {
    /// Reads what the image says where the task is silent. Reads files, and blocks.
    pub(super) fn read(order: &LaunchOrder, image: &Image) -> Result<Self, Unmade> {
        let asked = &order.spec.container;
        let process = image.config.process(&Overrides {
            entrypoint: asked.no_entrypoint.then(Vec::new),
            args: order.spec.argv.clone(),
            user: Some(order.spec.user.clone()).filter(|user| !user.is_empty()),
            ..Overrides::default()
        })?;
        let user = image.user(&process.user)?;
        let own = asked.files.iter().cloned();
        let is_own = |path: &str| asked.files.iter().any(|file| file.path == path);
        let files = system_files(asked, image, &user)?.into_iter().filter(|file| !is_own(&file.path));
        // With a name of its own, a launch hardly has files like another's.
        let (usual, files): (_, Vec<File>) = match asked.hostname.is_empty() {
            true => (files.collect(), own.collect()),
            false => (Vec::new(), files.chain(own).collect()),
        };
        let has_signal = asked.stop_signal == 0 && !image.config.stop_signal.is_empty();
        let dirs = dirs(asked, &files, &process.working_dir, &image.config.volumes)?;
        Ok(Self {
            argv: process.argv,
            env: [("HOME".to_owned(), user.home)].into_iter().chain(process.env).collect(),
            working_directory: process.working_dir,
            stop_signal: has_signal.then(|| u8::try_from(process.stop_signal).unwrap_or(0)),
            files: ImageFiles {
                layers: image.layers.clone(),
                uid: user.uid,
                gid: user.gid,
                groups: user.groups,
                usual,
                files,
                dirs,
                secrets: Vec::new(),
                volumes: Vec::new(),
            },
        })
    }

    /// Puts it into the launch's spec, with secrets, and the layers of volumes by their places.
    pub(super) fn complete(
        &self,
        order: &LaunchOrder,
        mut spec: ContainerSpec,
        secrets: &[Secret],
        volumes: &BTreeMap<usize, Vec<PathBuf>>,
    ) -> ContainerSpec {
        let said = |name: &str| order.spec.env.contains_key(name) || order.env.contains_key(name);
        spec.env = environment(spec.env, &said, self.env.iter().cloned());
        spec.argv.clone_from(&self.argv);
        if spec.container.working_directory.is_empty() {
            spec.container.working_directory.clone_from(&self.working_directory);
        }
        if let Some(signal) = self.stop_signal {
            spec.container.stop_signal = signal;
        }
        if spec.container.users == UserNamespace::Default {
            // Root of an image must be nobody on the node.
            spec.container.users = UserNamespace::Private;
        }
        let volume = |(at, volume): (usize, &proffer_types::container::Volume)| Volume {
            path: volume.path.clone(),
            files: match &volume.source {
                VolumeSource::Image(_) => VolumeFiles::Layers(volumes.get(&at).cloned().unwrap_or_default()),
                VolumeSource::Host(path) => VolumeFiles::Host(path.into()),
                VolumeSource::Memory(bytes) => VolumeFiles::Memory(*bytes),
            },
            writable: volume.writable,
        };
        spec.image = Some(ImageFiles {
            secrets: secrets.to_vec(),
            volumes: order.spec.container.volumes.iter().enumerate().map(volume).collect(),
            ..self.files.clone()
        });
        spec
    }
}

/// The directories that an image counts on and need not have: its working directory and its volumes, unless the task puts
/// something else there.
fn dirs(
    asked: &Container,
    files: &[File],
    working: &str,
    volumes: &[String],
) -> Result<Vec<PathBuf>, Unmade> {
    let named = || volumes.iter().map(String::as_str).chain([working]);
    if volumes.len() > VOLUMES_MAX || named().map(str::len).sum::<usize>() > DIRS_BYTES_MAX {
        return Err(Unmade::Volumes);
    }
    let mut dirs: BTreeSet<PathBuf> = named().map(|path| Path::new("/").join(path)).collect();
    let files = files.iter().map(|file| file.path.as_str());
    for taken in files.chain(asked.volumes.iter().map(|volume| volume.path.as_str())).chain(["/"]) {
        dirs.remove(Path::new(taken));
    }
    Ok(dirs.into_iter().collect())
}

/// Puts an image's variables between those that every task has, and those that the task has asked for. The facts about the task
/// stay as they are.
fn environment(
    env: Vec<(String, String)>,
    said: &dyn Fn(&str) -> bool,
    of_image: impl Iterator<Item = (String, String)>,
) -> Vec<(String, String)> {
    const USUAL: [&str; 4] = ["PATH", "HOME", "TMPDIR", "LANG"];
    let mut env: BTreeMap<String, String> = env.into_iter().collect();
    for (name, value) in of_image {
        let is_usual = USUAL.contains(&name.as_str());
        let is_fact = env.contains_key(&name) && !is_usual && !said(&name);
        if !said(&name) && !is_fact {
            env.insert(name, value);
        }
    }
    env.into_iter().collect()
}

/// What programs look for in every root, and images do not have.
fn system_files(asked: &Container, image: &Image, user: &proffer_images::User) -> Result<Vec<File>, Unmade> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let node = read("/proc/sys/kernel/hostname");
    let host = match asked.hostname.as_str() {
        "" => node.trim(),
        own => own,
    };
    let hosts = format!("127.0.0.1 localhost\n::1 localhost ip6-localhost\n127.0.1.1 {host}\n");
    let hosts = match asked.network {
        // The node's names lead to the same places there.
        Network::Host => hosts + &read("/etc/hosts"),
        Network::None | Network::Bridge => hosts,
    };
    let resolver = read("/etc/resolv.conf");
    let resolver = match asked.network {
        Network::Bridge => {
            for_bridge(&resolver).or_else(|| for_bridge(&read(RESOLVED))).unwrap_or_else(|| {
                static WARNED: Once = Once::new();
                WARNED.call_once(|| {
                    tracing::warn!(
                        "tasks in bridge networks cannot resolve names: add an IPv4 name server to \
                         /etc/resolv.conf that is not on the loopback"
                    )
                });
                resolver
            })
        }
        Network::Host | Network::None => resolver,
    };
    let file = |path: &str, text: String| File {
        path: path.into(),
        content: text.into_bytes(),
        mode: 0o644,
        owner: Some((0, 0)),
    };
    let mut files = vec![
        file("/etc/hosts", hosts),
        file("/etc/hostname", format!("{host}\n")),
        file("/etc/resolv.conf", resolver),
    ];
    // Java and Hadoop ask for the name of their user, and stop if there is none.
    let passwd = image.text(Path::new("/etc/passwd"))?;
    let uid = user.uid.to_string();
    if !passwd.lines().any(|line| line.split(':').nth(2) == Some(&*uid)) {
        let end = if passwd.is_empty() || passwd.ends_with('\n') { "" } else { "\n" };
        let entry = format!("task:x:{uid}:{}::{}:/bin/sh\n", user.gid, user.home);
        files.push(file("/etc/passwd", format!("{passwd}{end}{entry}")));
    }
    Ok(files)
}

/// A resolv.conf without the name servers that a bridge network cannot reach: those on the node's loopback, and those of IPv6.
/// `None` if no server is left.
fn for_bridge(resolver: &str) -> Option<String> {
    let is_reached = |line: &str| {
        let address = line.trim().strip_prefix("nameserver")?.split_whitespace().next()?;
        Some(address.parse::<Ipv4Addr>().is_ok_and(|address| !address.is_loopback()))
    };
    let kept = resolver.split_inclusive('\n').filter(|line| is_reached(line) != Some(false));
    resolver.lines().any(|line| is_reached(line) == Some(true)).then(|| kept.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_network_gets_the_name_servers_that_it_reaches() {
        let mixed = "search example\nnameserver\t127.0.0.1\nnameserver ::1\nnameserver 192.0.2.1 # second\n";
        assert_eq!(for_bridge(mixed).as_deref(), Some("search example\nnameserver 192.0.2.1 # second\n"));
        assert_eq!(for_bridge("# nameserver 192.0.2.1\nnameserver  127.0.0.53\noptions edns0"), None);
    }

    fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn variables_of_an_image_stand_behind_the_tasks() {
        let task = pairs(&[("A", "task"), ("HOME", "/mnt"), ("PATH", "/bin"), ("PORT0", "31000")]);
        let image = pairs(&[
            ("HOME", "/root"),
            ("A", "image"),
            ("B", "image"),
            ("PORT0", "80"),
            ("PATH", "/opt/bin"),
        ]);
        let merged = environment(task, &|name| name == "A", image.into_iter());
        let expected =
            [("A", "task"), ("B", "image"), ("HOME", "/root"), ("PATH", "/opt/bin"), ("PORT0", "31000")];
        assert_eq!(merged, pairs(&expected));
    }
}

//! What a container with an image is: what the image says of it, and what the task says, which counts more.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proffer_containerizer::{ContainerSpec, ImageFiles, Mounted, Secret, Volume, VolumeFiles};
use proffer_images::{Image, Overrides};
use proffer_types::container::{Container, File, Network, UserNamespace, VolumeSource};
use proffer_types::discovery;
use proffer_types::limits::VOLUMES_MAX;
use proffer_types::record::LaunchOrder;
use proffer_types::resources::ScalarKind;
use proffer_types::volume::VolumeName;

use super::names::{HOSTS, Names, RESOLVER, host_name, system_file};
use super::{Unmade, hosts};
use crate::devices::linker_cache;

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

/// The DNS names of the task's own address, each after a space. A server looks them up as it starts, before DNS has them.
fn own_names(order: &LaunchOrder) -> String {
    let is_own = |name: &&String| {
        name.ends_with(discovery::CONTAINER_DOMAIN)
            && name.split('.').all(discovery::is_label)
            && order.spec.membership.is_some()
    };
    let aliases =
        order.spec.membership.iter().filter(|_| order.spec.traffic.stable_address).flat_map(|it| &it.aliases);
    order
        .spec
        .env
        .get("HOST")
        .filter(is_own)
        .into_iter()
        .chain(aliases)
        .flat_map(|name| [" ", name])
        .collect()
}

/// Whether a launch gets a copy of its image's linker cache, for the libraries of a GPU's driver.
pub(super) fn needs_linker_cache(order: &LaunchOrder) -> bool {
    order.resources.scalar(ScalarKind::Gpus) > 0
}

impl OfImage {
    /// Reads what the image says where the task is silent. Reads files, and blocks.
    pub(super) fn read(order: &LaunchOrder, image: &Image, names: &Names) -> Result<Self, Unmade> {
        let asked = &order.spec.container;
        let process = image.config.process(&Overrides {
            entrypoint: asked.no_entrypoint.then(Vec::new),
            args: order.spec.argv.clone(),
            user: Some(order.spec.user.clone()).filter(|user| !user.is_empty()),
            ..Overrides::default()
        })?;
        let mut user = image.user(&process.user)?;
        for group in &order.spec.options.groups {
            user.groups.push(image.user(&format!(":{group}"))?.gid);
        }
        let own = asked.files.iter().filter(|file| file.path.starts_with('/')).cloned();
        let is_own = |path: &str| asked.files.iter().any(|file| file.path == path);
        let host = &host_name(&asked.hostname);
        let files =
            system_files(order, image, &user, names, host)?.into_iter().filter(|file| !is_own(&file.path));
        let has_address = asked.network == Network::Bridge && !is_own(HOSTS);
        // With a name or an address of its own, a launch hardly has such a file like another's.
        let is_usual = |file: &File| asked.hostname.is_empty() && !(has_address && file.path == HOSTS);
        let (usual, mut files): (Vec<File>, Vec<File>) = files.partition(is_usual);
        files.extend(own);
        if needs_linker_cache(order) && !is_own(linker_cache::PATH) {
            // Without a cache, the driver's libraries are found through a variable.
            let cache = image.read(Path::new(linker_cache::PATH)).ok().filter(|it| !it.is_empty());
            files.extend(
                cache.map(|content| File { content, ..system_file(linker_cache::PATH, String::new()) }),
            );
        }
        let has_signal = asked.stop_signal == 0 && !image.config.stop_signal.is_empty();
        let has_own_directory = asked.working_directory.starts_with('/');
        let working = if has_own_directory { &asked.working_directory } else { &process.working_dir };
        let dirs = dirs(asked, &files, working, &image.config.volumes)?;
        let env = [("HOME".to_owned(), user.home), ("HOSTNAME".to_owned(), host.clone())];
        Ok(Self {
            argv: process.argv,
            env: env.into_iter().chain(process.env).collect(),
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
                bridge_names: has_address.then(|| hosts::names(host) + &own_names(order)),
            },
        })
    }

    /// Puts it into the launch's spec, with the secrets and volumes of its root.
    pub(super) fn complete(
        &self,
        order: &LaunchOrder,
        mut spec: ContainerSpec,
        in_root: Mounted,
    ) -> ContainerSpec {
        let said = |name: &str| order.spec.env.contains_key(name) || order.env.contains_key(name);
        if order.spec.options.docker_defaults {
            // Programs such as initdb choose their locale by these.
            spec.env.retain(|(name, _)| said(name) || !["LANG", "TMPDIR"].contains(&name.as_str()));
        }
        spec.env = environment(spec.env, &said, self.env.iter().cloned());
        spec.argv.clone_from(&self.argv);
        spec.container.no_init |= is_init_system(&self.argv);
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
        spec.image =
            Some(ImageFiles { secrets: in_root.secrets, volumes: in_root.volumes, ..self.files.clone() });
        spec
    }
}

/// Divides a launch's files, secrets and volumes into those of its image's root and all others. `layers` has the layers of image
/// volumes by their indexes.
pub(super) fn divide(
    asked: &Container,
    secrets: &[Secret],
    layers: &BTreeMap<usize, Vec<PathBuf>>,
    persistent: impl Fn(&VolumeName) -> VolumeFiles,
) -> (Mounted, Mounted) {
    let volumes = asked.volumes.iter().enumerate().map(|(at, volume)| Volume {
        path: volume.path.clone(),
        files: match &volume.source {
            VolumeSource::Image(_) => VolumeFiles::Layers(layers.get(&at).cloned().unwrap_or_default()),
            VolumeSource::Host(path) if volume.is_from_sandbox() => VolumeFiles::Sandbox(path.into()),
            VolumeSource::Host(path) => VolumeFiles::Host(path.into()),
            VolumeSource::Memory(bytes) => VolumeFiles::Memory(*bytes),
        },
        writable: volume.writable,
    });
    let shared = asked.group_volumes.iter().map(|volume| Volume {
        path: volume.path.clone(),
        files: VolumeFiles::Group(volume.name.clone()),
        writable: volume.writable,
    });
    let persistent = asked.persistent.iter().map(|mount| Volume {
        path: mount.path.clone(),
        files: persistent(&mount.volume),
        writable: mount.writable,
    });
    let has_image = !asked.image.is_empty();
    let is_in_root = |path: &str| has_image && path.starts_with('/');
    let (mut in_root, mut others) = (Mounted::default(), Mounted::default());
    (in_root.files, others.files) = asked.files.iter().cloned().partition(|file| is_in_root(&file.path));
    (in_root.volumes, others.volumes) =
        volumes.chain(shared).chain(persistent).partition(|volume| is_in_root(&volume.path));
    let is_secret_in_root =
        |secret: &Secret| is_in_root(&secret.file) || (has_image && !secret.file.contains('/'));
    (in_root.secrets, others.secrets) = secrets.iter().cloned().partition(is_secret_in_root);
    (in_root, others)
}

/// Whether a command starts an init system, which must be PID 1: directly, or as the only command of a shell.
fn is_init_system(argv: &[String]) -> bool {
    const INITS: [&str; 14] = [
        "catatonit",
        "docker-init",
        "dumb-init",
        "my_init",
        "openrc-init",
        "podman-init",
        "runit",
        "runit-init",
        "s6-linux-init",
        "s6-overlay-suexec",
        "s6-svscan",
        "systemd",
        "tini",
        "tini-static",
    ];
    // Elsewhere, a file called `init` is more likely an application's script.
    const SYSTEM_DIRS: [&str; 7] =
        ["", "/bin", "/sbin", "/usr/bin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin"];
    fn split(path: &str) -> (&str, &str) {
        path.rsplit_once('/').unwrap_or(("", path))
    }
    let program = match argv {
        // Docker's shell form.
        [shell, flag, script, ..]
            if flag == "-c" && ["sh", "bash", "ash", "dash"].contains(&split(shell).1) =>
        {
            let is_simple = !script.trim().contains([';', '&', '|', '\n']);
            let mut words = script.split_whitespace();
            match words.next() {
                Some("exec") => words.next(),
                first => first.filter(|_| is_simple),
            }
        }
        [wrapper, program, ..] if ["env", "busybox"].contains(&split(wrapper).1) => Some(program.as_str()),
        _ => argv.first().map(String::as_str),
    };
    let (dir, name) = split(program.unwrap_or_default());
    INITS.contains(&name) || (name == "init" && SYSTEM_DIRS.contains(&dir))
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
    let files = files.chain(asked.secrets.iter().map(|secret| secret.file.as_str()));
    let files = files.chain(asked.persistent.iter().map(|mount| mount.path.as_str()));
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
    const USUAL: [&str; 5] = ["PATH", "HOME", "HOSTNAME", "TMPDIR", "LANG"];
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
fn system_files(
    order: &LaunchOrder,
    image: &Image,
    user: &proffer_images::User,
    names: &Names,
    host: &str,
) -> Result<Vec<File>, Unmade> {
    let asked = &order.spec.container;
    let mut files = vec![
        system_file(HOSTS, names.hosts(asked.network, &asked.hostname) + &names.extra_hosts(order)),
        system_file("/etc/hostname", format!("{host}\n")),
        system_file(RESOLVER, names.resolver_of(order)),
    ];
    // Java and Hadoop ask for the name of their user, and stop if there is none.
    let passwd = image.text(Path::new("/etc/passwd"))?;
    let uid = user.uid.to_string();
    if !passwd.lines().any(|line| line.split(':').nth(2) == Some(&*uid)) {
        let end = if passwd.is_empty() || passwd.ends_with('\n') { "" } else { "\n" };
        let entry = format!("task:x:{uid}:{}::{}:/bin/sh\n", user.gid, user.home);
        files.push(system_file("/etc/passwd", format!("{passwd}{end}{entry}")));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use proffer_containerizer::InstanceId;
    use proffer_types::record::{Assignment, Link};
    use proffer_types::{AgentId, CellTag};

    use super::*;
    use crate::core::{Place, container_spec, stories};

    #[test]
    fn init_systems_are_recognised() {
        let is_init = |line: &str| is_init_system(&line.split(',').map(str::to_owned).collect::<Vec<_>>());
        for init in ["/init", "/sbin/init", "tini,--,x", "/lib/systemd/systemd", "/usr/bin/env,dumb-init,x"] {
            assert!(is_init(init), "{init}");
        }
        assert!(is_init("/bin/sh,-c,/init") && is_init("sh,-c,exec tini -- x"));
        for other in
            ["/app/init", "./init", "git,init", "/init.sh", "sh,-c,/init && serve", "sh,-c,", "initdb"]
        {
            assert!(!is_init(other), "{other}");
        }
    }

    fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// An image's labels do not even reach [`OfImage`].
    #[test]
    fn variables_of_an_image_change_neither_the_container_nor_its_address() {
        let forged = [
            ("PROFFER_IP", "10.6.6.6"),
            ("PROFFER_NETWORK_ID", "6"),
            ("PROFFER_CNI_CONFIG", "other"),
            ("proffer.privileged", "true"),
            ("NVIDIA_VISIBLE_DEVICES", "all"),
        ];
        let mut order = stories::order(1, 1);
        order
            .assignment
            .insert(Assignment { network: 7, link: Link::Overlay([10, 0, 0, 9].into()) }.into())
            .export(&mut order.env);
        let place = Place {
            agent: AgentId(1),
            address: None,
            cell: CellTag(1),
            sandbox: Path::new("/s"),
            group: None,
            executor_socket: None,
        };
        let with = |env| {
            let files = ImageFiles {
                layers: vec![],
                uid: 0,
                gid: 0,
                groups: vec![],
                usual: vec![],
                files: vec![],
                dirs: vec![],
                secrets: vec![],
                volumes: vec![],
                bridge_names: None,
            };
            let image =
                OfImage { argv: vec![], env, working_directory: "/".into(), stop_signal: None, files };
            let mut spec =
                image.complete(&order, container_spec(&order, InstanceId(1), place), Mounted::default());
            spec.env.retain(|(name, _)| order.env.contains_key(name));
            spec
        };
        for subset in 0..1 << forged.len() {
            let env = pairs(&forged).into_iter().enumerate().filter(|(at, _)| subset >> at & 1 == 1);
            assert_eq!(with(env.map(|(_, pair)| pair).collect()), with(Vec::new()));
        }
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

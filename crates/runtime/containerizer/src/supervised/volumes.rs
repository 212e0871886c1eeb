//! What is mounted in a container besides its image.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use proffer_launcher::{IdRange, RootFile, RootMount, RootSource, RootSpec, Roots, beneath, detached_mount};
use proffer_types::canonical::digest;
use proffer_types::container::{SECRETS_DIR, SERVICES_PROGRAM};
use proffer_types::record::MountOptions;
use proffer_types::text::hex;
use proffer_types::{LaunchId, Role};
use rustix::fs::{
    AtFlags, CWD, Dir, Gid, Mode, OFlags, ResolveFlags, StatVfsMountFlags, Uid, chmodat, fchown, fstat,
    fstatvfs, openat,
};
use rustix::io::Errno;

use super::attach::root_error;
use super::grafts::{Sandbox, path_error};
use super::owner_layers::OwnerLayers;
use super::role_dirs::HostDirs;
use super::user::Account;
use crate::{Error, Secret, Volume, VolumeFiles};

const PAGE: u64 = 4_096;
const LOCALTIME: &str = "/etc/localtime";
const TIMEZONE: &str = "/etc/timezone";
/// Where a task without a group has its group volumes: in its sandbox, so that its disk limit applies.
const OWN_VOLUMES: &str = ".volumes";

/// The launch for which mounts are made.
pub(super) struct Own<'a> {
    pub(super) launch: LaunchId,
    pub(super) role: &'a Role,
    pub(super) ids: Option<IdRange>,
    pub(super) sandbox: &'a Sandbox,
    /// The directory of its group on the host, which no task can reach.
    pub(super) group: Option<&'a Path>,
    pub(super) has_image: bool,
    pub(super) is_elevated: bool,
    pub(super) options: &'a BTreeMap<String, MountOptions>,
}

/// The mounts of secrets and volumes. `dirs` are the directories of the node that tasks may have.
pub(super) fn mounts(
    secrets: &[Secret],
    volumes: &[Volume],
    own: &Own<'_>,
    dirs: &HostDirs<'_>,
    services_program: &Path,
    roots: &Roots,
    owners: &OwnerLayers,
) -> Result<Vec<RootMount>, Error> {
    let mut mounts = secret_mounts(secrets, own);
    for volume in volumes {
        let options = own.options.get(&volume.path);
        let source = match &volume.files {
            VolumeFiles::Layers(layers) => {
                let other = RootSpec {
                    layers: layers.clone(),
                    ids: own.ids,
                    owners: owners.of(own.launch, layers),
                    ..RootSpec::default()
                };
                RootSource::Mount(roots.make(other).map_err(root_error)?)
            }
            VolumeFiles::Host(path) if path == Path::new(SERVICES_PROGRAM) && !volume.writable => {
                let opened = openat(CWD, services_program, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
                RootSource::Path(opened.map_err(|errno| Error::Refused {
                    field: "container.volumes".into(),
                    why: format!("{}: {errno}; install it on this node", services_program.display()),
                })?)
            }
            VolumeFiles::Host(path)
                if !volume.writable && [LOCALTIME, TIMEZONE].map(Path::new).contains(&path.as_path()) =>
            {
                RootSource::File(RootFile {
                    path: PathBuf::new(),
                    bytes: time_zone(path),
                    mode: 0o644,
                    uid: 0,
                    gid: 0,
                })
            }
            VolumeFiles::Host(path) if !volume.writable && own.is_elevated && is_for_exporters(path) => {
                let opened = openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
                RootSource::Shared(opened.map_err(path_error("container.volumes", &path.to_string_lossy()))?)
            }
            VolumeFiles::Host(path) => {
                let opened = options
                    .and_then(|it| it.mode)
                    .map_or(Ok(()), |mode| dirs.create(path, mode))
                    .and_then(|()| dirs.open(path, volume.writable))
                    .and_then(|dir| check_owner(&dir, volume.writable, own).map(|()| dir));
                // These file systems support no id mapping.
                let is_kernel = !volume.writable && (path.starts_with("/proc") || path.starts_with("/sys"));
                let source = if is_kernel { RootSource::Shared } else { RootSource::Path };
                source(opened.map_err(|why| Error::Refused {
                    field: "container.volumes".into(),
                    why: format!("{}: {why}", path.display()),
                })?)
            }
            VolumeFiles::Shared(path) => {
                RootSource::Shared(dirs.open(path, volume.writable).map_err(|why| Error::Refused {
                    field: "the agent's --role-shared-dirs".into(),
                    why: format!("{}: {why}", path.display()),
                })?)
            }
            VolumeFiles::Trusted(path) => {
                let opened = openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
                let opened = opened.map_err(|errno| Error::Refused {
                    field: "container.volumes".into(),
                    why: format!("{}, which the agent provides: {errno}", path.display()),
                })?;
                // Without an id mapping, which the node's root file system may not support.
                RootSource::Mount(detached_mount(opened.as_fd(), !volume.writable, None).map_err(root_error)?)
            }
            VolumeFiles::Memory(bytes) => {
                let MountOptions { mode, uid, gid, noexec, .. } = options.cloned().unwrap_or_default();
                RootSource::Tmpfs {
                    bytes: *bytes,
                    mode: mode.unwrap_or(0o1777),
                    owner: (uid, gid),
                    noexec,
                    files: Vec::new(),
                }
            }
            VolumeFiles::Sandbox(path) => {
                let failed = path_error("container.volumes", &path.to_string_lossy());
                let dir = own.sandbox.provide(path, true).map_err(&failed)?;
                if let Some(mode) = options.and_then(|it| it.mode).filter(|_| volume.writable) {
                    chmodat(&dir, c".", Mode::from_raw_mode(mode & 0o1777), AtFlags::empty())
                        .map_err(failed)?;
                }
                RootSource::Shared(dir)
            }
            VolumeFiles::Group(name) => RootSource::Shared(
                group_volume(name, own).map_err(path_error("container.group_volumes", name))?,
            ),
            VolumeFiles::Persistent { dir, shared } => {
                let opened = match options {
                    Some(options) => part_of_volume(dir, &options.subpath, volume.writable, own),
                    None => persistent(dir, volume.writable, *shared, own),
                };
                RootSource::Path(opened.map_err(|errno| Error::Refused {
                    field: "container.persistent_volumes".into(),
                    why: format!("{}: cannot open the volume's directory: {errno}", volume.path),
                })?)
            }
        };
        let read_only = !volume.writable;
        mounts.push(RootMount { target: PathBuf::from(&volume.path), source, read_only });
    }
    // A volume below another one is mounted after it.
    mounts.sort_by(|a, b| a.target.cmp(&b.target));
    super::mount_points::provide(&mounts, volumes, own)?;
    Ok(mounts)
}

/// Whether every role may mount this host path read-only.
pub(super) fn is_built_in(path: &Path) -> bool {
    [SERVICES_PROGRAM, LOCALTIME, TIMEZONE].map(Path::new).contains(&path)
}

/// Whether an elevated task may mount this host path read-only. Its role could already be root on the node.
pub(super) fn is_for_exporters(path: &Path) -> bool {
    ["/", "/proc", "/sys"].map(Path::new).contains(&path)
}

/// The node's `/etc/localtime` or `/etc/timezone`. Many distributions lack the latter, and an empty former means UTC.
fn time_zone(path: &Path) -> Vec<u8> {
    std::fs::read(path).unwrap_or_else(|_| {
        let link = std::fs::read_link(LOCALTIME).unwrap_or_default();
        let zone =
            link.to_str().and_then(|it| it.rsplit_once("zoneinfo/")).map_or("Etc/UTC", |(_, zone)| zone);
        if path == Path::new(TIMEZONE) { format!("{zone}\n").into_bytes() } else { Vec::new() }
    })
}

/// Opens a file or directory of a persistent volume. Only an empty directory of root is given to the task's user.
fn part_of_volume(dir: &Path, subpath: &str, writable: bool, own: &Own<'_>) -> Result<OwnedFd, Errno> {
    let volume = openat(CWD, dir, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    // The tasks that share it may have different users.
    let dir = match beneath::directory(&volume, subpath, 0o777) {
        Err(Errno::NOTDIR) => return beneath::open(&volume, subpath, OFlags::PATH),
        opened => opened?,
    };
    let Account { uid, gid } = own.sandbox.account;
    // The first two entries are `.` and `..`.
    if writable && uid != 0 && fstat(&dir)?.st_uid == 0 && Dir::read_from(&dir)?.nth(2).is_none() {
        fchown(&dir, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
    }
    Ok(dir)
}

/// Refuses a volume that the task could not use, because its user namespace lacks the owner or the group. The kernel
/// then denies all writes, and root has no privileges over it.
fn check_owner(volume: &OwnedFd, writable: bool, own: &Own<'_>) -> Result<(), String> {
    let Some(ids) = own.ids else { return Ok(()) };
    let stat = fstat(volume).map_err(|errno| errno.to_string())?;
    let (uid, gid, account) = (stat.st_uid, stat.st_gid, own.sandbox.account);
    let class = [(uid == account.uid, 6), (gid == account.gid, 3)].into_iter().find(|(is_in, _)| *is_in);
    let is_readable = (stat.st_mode >> class.map_or(0, |(_, shift)| shift)) & 0o4 != 0;
    // Root of an image may switch to the owner.
    let is_readable = is_readable || (own.has_image && account.uid == 0 && uid < ids.count);
    if uid.max(gid) < ids.count || (is_readable && !writable) {
        return Ok(());
    }
    Err(format!(
        "it belongs to {uid}:{gid}, but a user namespace has only the ids 0 to {}; give it a lower owner and group{}",
        ids.count - 1,
        if is_readable { ", or mount it read-only" } else { "" }
    ))
}

/// Opens a persistent volume, and gives its top directory to the task's user. Mounts are idmapped, so owners on disk are those
/// that the container sees, whichever range of ids it has.
fn persistent(dir: &Path, writable: bool, shared: bool, own: &Own<'_>) -> Result<OwnedFd, Errno> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let dir = openat(CWD, dir, flags, Mode::empty())?;
    let Account { uid, gid } = own.sandbox.account;
    // Root of an image can use any file, and may have given the volume to the user that its server runs as.
    let keeps_owner = shared || (own.has_image && own.ids.is_some() && uid == 0);
    // Besides `.` and `..`.
    let has_files = || Dir::read_from(&dir).map(|entries| entries.take(3).count() > 2);
    if writable && !(keeps_owner && has_files()?) {
        fchown(&dir, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
    }
    Ok(dir)
}

fn group_volume(name: &str, own: &Own<'_>) -> Result<OwnedFd, Errno> {
    let dir = match own.group {
        // Nothing that a client named is part of a path outside the sandbox.
        Some(group) => {
            let group = Sandbox { dir: group.to_owned(), account: own.sandbox.account };
            group.provide(Path::new(&hex(&digest(&name))), true)?
        }
        None => own.sandbox.provide(&Path::new(OWN_VOLUMES).join(name), true)?,
    };
    // Members may be of different users.
    chmodat(&dir, c".", Mode::from_raw_mode(0o777), AtFlags::empty())?;
    Ok(dir)
}

/// One mount for each secret that has a path, and one for the directory of all others.
fn secret_mounts(secrets: &[Secret], own: &Own<'_>) -> Vec<RootMount> {
    let account = own.sandbox.account;
    // Root of an image may read them only after it has become another user, as PostgreSQL's does.
    let mode = if own.has_image && account.uid == 0 { 0o444 } else { 0o400 };
    let file = |secret: &Secret| {
        let given = own.options.get(&*Path::new(SECRETS_DIR).join(&secret.file).to_string_lossy());
        let owner = given.map(|it| (it.uid, it.gid)).filter(|owner| *owner != (0, 0));
        let (uid, gid) = owner.unwrap_or((account.uid, account.gid));
        let mode = given.and_then(|it| it.mode).unwrap_or(mode);
        RootFile { path: PathBuf::from(&secret.file), bytes: secret.value.clone(), mode, uid, gid }
    };
    let mount = |target: &str, source| RootMount { target: target.into(), source, read_only: true };
    let (placed, named): (Vec<&Secret>, Vec<&Secret>) =
        secrets.iter().partition(|secret| secret.file.contains('/'));
    let files: Vec<RootFile> = named.into_iter().map(file).collect();
    // Each file takes whole pages, and the directory one.
    let pages = files.iter().map(|file| file.bytes.len() as u64 / PAGE + 1).sum::<u64>() + 1;
    let dir = (!files.is_empty())
        .then(|| mount(SECRETS_DIR, RootSource::Memory { bytes: pages * PAGE, mode: 0o755, files }));
    placed.into_iter().map(|secret| mount(&secret.file, RootSource::File(file(secret)))).chain(dir).collect()
}

/// Opens something of the node that tasks may have. Links lead nowhere out of the directory that is allowed, whoever makes them.
pub(super) fn open(dirs: &[PathBuf], path: &Path, writable: bool) -> Result<OwnedFd, String> {
    let Some((dir, below)) = dirs.iter().find_map(|dir| Some((dir, path.strip_prefix(dir).ok()?))) else {
        return Err(match dirs {
            [] => "this agent lets tasks have no directory of its node (its --volume-dirs)".into(),
            _ => "is in none of the directories of its node that the agent lets tasks have (its \
                  --volume-dirs)"
                .into(),
        });
    };
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let failed = |errno: Errno| match errno {
        Errno::XDEV => format!("points outside {}", dir.display()),
        _ => std::io::Error::from(errno).to_string(),
    };
    let allowed = openat(CWD, dir, flags | OFlags::DIRECTORY, Mode::empty()).map_err(failed)?;
    if writable && is_open_to_others(&allowed).map_err(failed)? {
        return Err(format!(
            "cannot be written to: other users of the node could run programs that a task leaves there with the \
             set-user-id bit. Let only root enter {0} (chown root {0}; chmod go-x {0}), or mount it with nosuid",
            dir.display()
        ));
    }
    let below = if below.as_os_str().is_empty() { Path::new(".") } else { below };
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    let volume = proffer_launcher::open_confined(&allowed, below, flags, resolve).map_err(failed)?;
    // If `nosuid` is all that protects the allowed directory, every file system that the task can write to needs it.
    let needs_nosuid = writable && admits_others(&allowed).map_err(failed)?;
    if needs_nosuid && !is_nosuid(&volume).map_err(failed)? {
        return Err(
            "cannot be writable: other users of the node can reach it; mount its file system with nosuid"
                .into(),
        );
    }
    super::submounts::check(&volume, needs_nosuid)?;
    Ok(volume)
}

/// Whether set-user-id programs in a directory work for other users of the node than root. If an access control list lets one
/// of them enter, the group's bit says so.
fn is_open_to_others(dir: impl AsFd) -> Result<bool, Errno> {
    Ok(admits_others(&dir)? && !is_nosuid(&dir)?)
}

fn admits_others(dir: impl AsFd) -> Result<bool, Errno> {
    fstat(dir).map(|found| found.st_uid != 0 || found.st_mode & 0o011 != 0)
}

pub(super) fn is_nosuid(file: impl AsFd) -> Result<bool, Errno> {
    fstatvfs(file).map(|found| found.f_flag.contains(StatVfsMountFlags::NOSUID))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_allowed_directories_are_opened_and_none_is_left() {
        let place = tempfile::tempdir().expect("a directory");
        let (allowed, other) = (place.path().join("allowed"), place.path().join("other"));
        fs::create_dir_all(allowed.join("a/b")).expect("directories");
        fs::create_dir_all(&other).expect("a directory");
        symlink(&other, allowed.join("out")).expect("a link");
        symlink("a/b", allowed.join("in")).expect("a link");
        let mode = |mode| fs::set_permissions(&allowed, Permissions::from_mode(mode)).expect("permissions");
        let dirs = [allowed.clone()];
        let why = |path: &Path, writable| open(&dirs, path, writable).expect_err("refused");

        mode(0o755);
        assert!(open(&dirs, &allowed.join("a/b"), false).is_ok() && open(&dirs, &allowed, false).is_ok());
        assert!(open(&dirs, &allowed.join("in"), false).is_ok());
        assert!(why(&allowed.join("out"), false).contains("points outside"));
        assert!(why(&allowed.join("missing"), false).contains("No such file"));
        assert!(why(&other, false).contains("is in none of the directories"));
        assert!(why(&place.path().join("allowed-too"), false).contains("is in none of the directories"));
        assert!(open(&[], &other, false).expect_err("refused").contains("lets tasks have no directory"));

        let is_root = rustix::process::geteuid().is_root();
        for (open_to, others) in [(0o755, true), (0o750, true), (0o701, true), (0o740, false), (0o700, false)]
        {
            mode(open_to);
            match open(&dirs, &allowed.join("a"), true) {
                Ok(_) => assert!(!others && is_root, "{open_to:o}"),
                Err(why) => assert!((others || !is_root) && why.contains("chmod go-x"), "{open_to:o}: {why}"),
            }
        }
    }

    #[test]
    fn renames_elsewhere_do_not_fail_a_link_through_a_parent_directory() {
        let place = tempfile::tempdir().expect("a directory");
        let at = |path: &str| place.path().join(path);
        for path in ["allowed/a", "allowed/b", "renamed"] {
            fs::create_dir_all(at(path)).expect("directories");
        }
        symlink("../b", at("allowed/a/up")).expect("a link");
        let (dirs, link) = ([at("allowed")], at("allowed/a/up"));
        std::thread::scope(|scope| {
            let renames = scope.spawn(|| {
                for _ in 0..10_000 {
                    fs::rename(at("renamed"), at("other")).expect("rename");
                    fs::rename(at("other"), at("renamed")).expect("rename back");
                }
            });
            while !renames.is_finished() {
                assert_eq!(open(&dirs, &link, false).err(), None);
            }
        });
    }
}

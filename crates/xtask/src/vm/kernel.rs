//! The machine's kernel: Debian's own, by its package manager.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::process::{self, Read};
use crate::{install, workspace};

/// Packages that depend on the newest kernel of their line; the first that is known is taken. From 6.3 on a tmpfs can be
/// mounted with other user ids.
const LINES: [&str; 2] = ["linux-image-6.12-cloud-amd64", "linux-image-cloud-amd64"];
const APT_LIMIT: Duration = Duration::from_secs(180);
/// What tests mount: disks in files, roots of containers, and file systems with quotas. And the links and rules of networks.
const MODULES: [&str; 20] = [
    "loop",
    "overlay",
    "quota_v2",
    "xfs",
    "btrfs",
    "veth",
    "macvlan",
    "vxlan",
    "wireguard",
    "bridge",
    "dummy",
    "nf_tables",
    "nf_conntrack_netlink",
    "nft_chain_nat",
    "nft_nat",
    "nft_masq",
    "nft_ct",
    "nft_fib_inet",
    "nft_reject_inet",
    "nft_limit",
];

/// A kernel that qemu can boot. Root on ext4 on an NVMe disk is built into it, so that it boots without modules, and it
/// unpacks itself in two seconds.
pub(crate) struct Kernel {
    /// The package it comes from, with its version in the name.
    pub(super) package: String,
    /// The bootable file.
    pub(super) image: PathBuf,
    /// The directory with [`MODULES`] and those that they need, named in the order in which they must be loaded.
    pub(super) modules: PathBuf,
}

/// The kernel that was fetched before, or else fetches one.
///
/// # Errors
/// If the package manager is not there or does not have it.
pub(super) fn get() -> Result<Kernel> {
    // Only the modules that were wanted then are kept of a kernel.
    let wanted = BuildHasherDefault::<DefaultHasher>::default().hash_one(MODULES);
    let dir = workspace::scratch(&format!("vm/linux-{wanted:016x}/x"))?.with_file_name("");
    if let Some(kernel) = cached(&dir) {
        return Ok(kernel);
    }
    // Lists that were never fetched name nothing, and old ones name what is no longer there.
    if fetch(&dir).is_err() {
        ensure!(install::allowed(), "cannot download a kernel, and --no-install forbids `apt-get update`");
        apt("apt-get", &["-q", "update"], &dir)?;
        fetch(&dir)?;
    }
    cached(&dir).context("the kernel's package holds no kernel")
}

fn cached(dir: &Path) -> Option<Kernel> {
    let entries = std::fs::read_dir(dir).ok()?.flatten();
    let mut packages: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    packages.retain(|name| name.starts_with("linux-image-") && dir.join(name).is_dir());
    packages.sort();
    let package = packages.pop()?;
    let boot = std::fs::read_dir(dir.join(&package).join("boot")).ok()?.flatten();
    let mut images = boot.map(|entry| entry.path());
    let image = images
        .find(|path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"vmlinuz")))?;
    Some(Kernel { modules: dir.join(&package).join("modules"), package, image })
}

/// Downloads the package and unpacks it into a directory of its name.
fn fetch(dir: &Path) -> Result<()> {
    let mut package = None;
    for line in LINES {
        let text = apt("apt-cache", &["depends", line], dir).unwrap_or_default();
        package = text
            .lines()
            .find_map(|line| line.trim().strip_prefix("Depends: linux-image-").map(str::to_owned));
        if package.is_some() {
            break;
        }
    }
    let package = format!("linux-image-{}", package.context("apt knows no kernel for clouds")?);
    println!("getting {package}");
    // Several of us may do this at a time: each in a place of its own, and the first rename wins.
    let own = dir.join(format!("get-{}", std::process::id()));
    let result = unpack(&package, &own, dir);
    let _ = std::fs::remove_dir_all(&own);
    result
}

fn unpack(package: &str, own: &Path, dir: &Path) -> Result<()> {
    std::fs::create_dir_all(own).with_context(|| format!("create {}", own.display()))?;
    apt("apt-get", &["-q", "download", package], own)?;
    let mut files = std::fs::read_dir(own).context("the download")?.flatten().map(|entry| entry.path());
    let file = files
        .find(|path| path.extension().is_some_and(|kind| kind == "deb"))
        .context("apt-get download left no file")?;
    let tree = own.join("tree");
    apt("dpkg", &["-x", &file.to_string_lossy(), &tree.to_string_lossy()], own)?;
    take_modules(&tree)?;
    // The other modules are most of it.
    let _ = std::fs::remove_dir_all(tree.join("lib"));
    let _ = std::fs::remove_dir_all(tree.join("usr"));
    let place = dir.join(package);
    match std::fs::rename(&tree, &place) {
        Err(error) if !place.is_dir() => Err(error).with_context(|| format!("create {}", place.display())),
        _ => Ok(()),
    }
}

/// Moves [`MODULES`] and those that they need to a directory of their own.
fn take_modules(tree: &Path) -> Result<()> {
    let versions = std::fs::read_dir(tree.join("lib/modules")).context("the package's modules")?;
    let version = versions.flatten().next().context("the package has no modules")?;
    let name = version.file_name();
    apt("depmod", &["-b", &tree.to_string_lossy(), &name.to_string_lossy()], tree)?;
    let list = std::fs::read_to_string(version.path().join("modules.dep")).context("read modules.dep")?;
    std::fs::create_dir(tree.join("modules")).context("make a directory for modules")?;
    for (at, module) in in_order(&list).into_iter().enumerate() {
        let file = module.rsplit('/').next().unwrap_or(module);
        std::fs::rename(version.path().join(module), tree.join(format!("modules/{at:02}-{file}")))
            .with_context(|| format!("move {module}"))?;
    }
    Ok(())
}

/// [`MODULES`] in the order in which they can be loaded, from the lines of modules.dep: `MODULE: NEEDED…`, of which the last
/// comes first.
fn in_order(list: &str) -> Vec<&str> {
    let mut order = Vec::new();
    for wanted in MODULES {
        let file = format!("/{wanted}.ko");
        let line =
            list.lines().filter_map(|line| line.split_once(':')).find(|(module, _)| module.contains(&file));
        // What is built into the kernel has no file. Other releases compress them.
        let Some((module, needed)) = line else { continue };
        for module in needed.split_whitespace().rev().chain([module]) {
            if !order.contains(&module) {
                order.push(module);
            }
        }
    }
    order
}

fn apt(program: &str, args: &[&str], dir: &Path) -> Result<String> {
    let mut command = Command::new(program);
    command.args(args).current_dir(dir).env("LC_ALL", "C");
    let (ended, text) = process::text(command, APT_LIMIT, Read::Both)?;
    if !ended.ok() {
        bail!("{program} {}: {}: {}", args.join(" "), ended.how(), text.trim().replace('\n', "; "));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_come_after_those_they_need() {
        let list =
            "fs/xfs/xfs.ko: lib/crc.ko\nfs/btrfs/btrfs.ko: lib/xor.ko lib/raid.ko lib/crc.ko\nlib/crc.ko:\n";
        let order = ["lib/crc.ko", "fs/xfs/xfs.ko", "lib/raid.ko", "lib/xor.ko", "fs/btrfs/btrfs.ko"];
        assert_eq!(in_order(list), order);
    }
}

//! Packs the files of a release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::platform::{GLIBC, Platform};
use super::tree::{Tree, mode, tool};
use crate::workspace;

/// Run by dpkg before and after it changes files.
const SCRIPTS: [(&str, &str); 3] = [
    ("postinst", include_str!("../../../../deploy/debian/postinst")),
    ("prerm", include_str!("../../../../deploy/debian/prerm")),
    ("postrm", include_str!("../../../../deploy/debian/postrm")),
];

/// Writes a tree in each format.
pub(super) struct Packer<'a> {
    pub(super) tree: &'a Tree,
    pub(super) platform: Platform,
    pub(super) version: &'a str,
    pub(super) to: &'a Path,
    /// Whether to compress only lightly, for tests.
    pub(super) is_quick: bool,
}

impl Packer<'_> {
    pub(super) fn deb(&self) -> Result<PathBuf> {
        let control = self.tree.dir.join("DEBIAN");
        fs::create_dir_all(&control).context("create DEBIAN")?;
        mode(&control, 0o755)?;
        let size = tool(Command::new("du").args(["-sk", "--apparent-size"]).arg(self.tree.dir.join("usr")))?;
        let kib = size.split_whitespace().next().context("du")?;
        let fields = format!(
            "Package: proffer\nVersion: {}\nArchitecture: {}\nSection: admin\nPriority: optional\n\
             Maintainer: The proffer authors <root@localhost>\nInstalled-Size: {kib}\n\
             Depends: libc6 (>= {GLIBC}), ca-certificates, init-system-helpers, passwd, systemd\n\
             Recommends: haproxy (>= 2.4), restic (>= 0.18)\n\
             Description: two-level resource scheduler for Linux clusters\n \
             Masters pool the resources of many nodes and offer them to frameworks, which decide what to run. Agents run\n \
             the tasks in containers. Nothing is started before it has a file in /etc/proffer.\n",
            package_version(self.version),
            self.platform.debian_architecture(),
        );
        fs::write(control.join("control"), fields).context("write control")?;
        let sums = "find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum";
        let sums = tool(Command::new("sh").args(["-c", sums]).current_dir(&self.tree.dir))?;
        fs::write(control.join("md5sums"), sums).context("write md5sums")?;
        for (name, text) in SCRIPTS {
            fs::write(control.join(name), text).with_context(|| format!("write {name}"))?;
            mode(&control.join(name), 0o755)?;
        }
        let package = self.place(&deb_name(self.platform, self.version))?;
        let mut build = Command::new("dpkg-deb");
        build.arg("--root-owner-group").args(if self.is_quick { ["-Zgzip", "-z1"] } else { ["-Zxz", "-z6"] });
        tool(build.arg("--build").arg(&self.tree.dir).arg(&package).env("SOURCE_DATE_EPOCH", changed()?))?;
        fs::remove_dir_all(&control).context("remove DEBIAN")?;
        Ok(package)
    }

    pub(super) fn rpm(&self) -> Result<PathBuf> {
        let name = rpm_name(self.platform, self.version);
        let package = self.place(&name)?;
        let (deploy, work) = (workspace::root().join("deploy"), self.tree.dir.join("rpmbuild"));
        let mut build = Command::new("rpmbuild");
        build.args(["-bb", "--quiet", "--target", &format!("{}-linux", self.platform.architecture())]);
        for definition in [
            format!("proffer_version {}", package_version(self.version)),
            format!("proffer_glibc {GLIBC}"),
            format!("proffer_tree {}", self.tree.dir.display()),
            format!("_sourcedir {}", deploy.display()),
            format!("_topdir {}", work.display()),
            format!("_dbpath {}/db", work.display()),
            format!("_rpmdir {}", self.to.display()),
            format!("_rpmfilename {name}"),
            format!("_binary_payload {}", if self.is_quick { "w1.gzdio" } else { "w6.xzdio" }),
        ] {
            build.arg("--define").arg(definition);
        }
        tool(build.arg(deploy.join("proffer.spec")).env("SOURCE_DATE_EPOCH", changed()?))?;
        fs::remove_dir_all(&work).context("remove rpmbuild's directory")?;
        Ok(package)
    }

    /// It has `usr` in a directory of its own name.
    pub(super) fn tarball(&self) -> Result<PathBuf> {
        let name = tarball_name(self.platform, self.version);
        let archive = self.place(&name)?;
        let mut tar = Command::new("tar");
        tar.args(["--create", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
        tar.arg(format!("--use-compress-program=gzip -n{}", if self.is_quick { 1 } else { 9 }));
        tar.arg(format!("--mtime=@{}", changed()?));
        tar.arg(format!("--transform=s,^usr,{}/usr,", name.trim_end_matches(".tar.gz")));
        tool(tar.arg("--file").arg(&archive).arg("--directory").arg(&self.tree.dir).arg("usr"))?;
        Ok(archive)
    }

    fn place(&self, name: &str) -> Result<PathBuf> {
        fs::create_dir_all(self.to).with_context(|| format!("create {}", self.to.display()))?;
        Ok(self.to.join(name))
    }
}

/// The install script looks for these names.
pub(super) fn file_names(platform: Platform, version: &str) -> Vec<String> {
    let mut names = vec![tarball_name(platform, version)];
    if platform.is_linux() {
        names.extend([deb_name(platform, version), rpm_name(platform, version)]);
    }
    names
}

fn deb_name(platform: Platform, version: &str) -> String {
    format!("proffer_{version}_{}.deb", platform.debian_architecture())
}

fn rpm_name(platform: Platform, version: &str) -> String {
    format!("proffer-{version}-1.{}.rpm", platform.architecture())
}

fn tarball_name(platform: Platform, version: &str) -> String {
    let system = if platform.is_linux() { "linux" } else { "macos" };
    format!("proffer-{version}-{}-{system}.tar.gz", platform.architecture())
}

/// With a tilde, dpkg and RPM sort a pre-release before its release.
fn package_version(version: &str) -> String {
    version.replace('-', "~")
}

/// When the sources were changed last (Unix time). Everything is as old as that, so the same sources give the same bytes.
fn changed() -> Result<String> {
    let mut git = Command::new("git");
    git.current_dir(workspace::root()).args(["log", "-1", "--format=%ct"]);
    Ok(tool(&mut git)?.trim().to_owned())
}

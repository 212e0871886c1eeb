//! Packs the files of a release.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::tree::{Tree, mode, tool};
use crate::workspace;

/// Run by dpkg before and after it changes files.
const SCRIPTS: [(&str, &str); 3] = [
    ("postinst", include_str!("../../../../deploy/debian/postinst")),
    ("prerm", include_str!("../../../../deploy/debian/prerm")),
    ("postrm", include_str!("../../../../deploy/debian/postrm")),
];

/// Makes `proffer_VERSION_ARCHITECTURE.deb` in a directory below that of cargo. `compression` are flags of dpkg-deb.
///
/// # Errors
/// If one of dpkg's tools fails.
pub(super) fn deb(tree: &Tree, version: &str, to: &str, compression: &[&str]) -> Result<PathBuf> {
    let architecture = tool(Command::new("dpkg").arg("--print-architecture"))?;
    let architecture = architecture.trim();
    let control = tree.dir.join("DEBIAN");
    fs::create_dir_all(&control).context("create DEBIAN")?;
    let size = tool(Command::new("du").args(["-sk", "--apparent-size"]).arg(tree.dir.join("usr")))?;
    let kib = size.split_whitespace().next().context("du")?;
    let fields = format!(
        "Package: proffer\nVersion: {version}\nArchitecture: {architecture}\nSection: admin\nPriority: optional\n\
         Maintainer: The proffer authors <root@localhost>\nInstalled-Size: {kib}\n\
         Depends: {libraries}, ca-certificates, init-system-helpers, passwd, systemd\n\
         Recommends: haproxy (>= 2.6)\n\
         Description: two-level resource scheduler for Linux clusters\n \
         Masters pool the resources of many nodes and offer them to frameworks, which decide what to run. Agents run\n \
         the tasks in containers. Nothing is started before it has a file in /etc/proffer.\n",
        libraries = libraries(tree)?,
    );
    fs::write(control.join("control"), fields).context("write control")?;
    let sums = "find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum";
    let sums = tool(Command::new("sh").args(["-c", sums]).current_dir(&tree.dir))?;
    fs::write(control.join("md5sums"), sums).context("write md5sums")?;
    for (name, text) in SCRIPTS {
        fs::write(control.join(name), text).with_context(|| format!("write {name}"))?;
        mode(&control.join(name), 0o755)?;
    }
    let package = place(to, &format!("proffer_{version}_{architecture}.deb"))?;
    let mut build = Command::new("dpkg-deb");
    build.arg("--root-owner-group").args(compression).arg("--build").arg(&tree.dir).arg(&package);
    tool(build.env("SOURCE_DATE_EPOCH", changed()?))?;
    fs::remove_dir_all(&control).context("remove DEBIAN")?;
    Ok(package)
}

/// Makes `proffer-VERSION-ARCHITECTURE-linux.tar.gz` there, with `usr` in a directory of that name.
///
/// # Errors
/// If tar fails.
pub(super) fn tarball(tree: &Tree, to: &str) -> Result<PathBuf> {
    let name = format!("proffer-{}-{}-linux", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    let archive = place(to, &format!("{name}.tar.gz"))?;
    let mut tar = Command::new("tar");
    tar.args([
        "--create",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "--use-compress-program=gzip -9n",
    ]);
    tar.arg(format!("--mtime=@{}", changed()?)).arg(format!("--transform=s,^usr,{name}/usr,"));
    tool(tar.arg("--file").arg(&archive).arg("--directory").arg(&tree.dir).arg("usr"))?;
    Ok(archive)
}

fn place(to: &str, name: &str) -> Result<PathBuf> {
    let dir = workspace::target().join(to);
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir.join(name))
}

/// The packages whose libraries the programs are linked with, with their versions.
fn libraries(tree: &Tree) -> Result<String> {
    // The tool insists on a source package.
    let source = workspace::scratch(&format!("dist/source-{}/debian/control", std::process::id()))?;
    fs::write(&source, "Source: proffer\n\nPackage: proffer\nArchitecture: any\n")
        .context("write a control file")?;
    let dir = source.ancestors().nth(2).context("two directories above")?;
    let mut command = Command::new("dpkg-shlibdeps");
    command.current_dir(dir).arg("-O");
    for program in fs::read_dir(tree.dir.join("usr/bin")).context("the programs")?.flatten() {
        command.arg(program.path());
    }
    let found = tool(&mut command);
    let _ = fs::remove_dir_all(dir);
    let found = found?;
    found
        .trim()
        .strip_prefix("shlibs:Depends=")
        .map(str::to_owned)
        .context("dpkg-shlibdeps names no packages")
}

/// When the sources were changed last (Unix time). Everything is as old as that, so the same sources give the same bytes.
fn changed() -> Result<String> {
    let mut git = Command::new("git");
    git.current_dir(workspace::root()).args(["log", "-1", "--format=%ct"]);
    Ok(tool(&mut git)?.trim().to_owned())
}

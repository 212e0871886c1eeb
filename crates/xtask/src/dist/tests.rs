//! The install script with the real package managers, on an overlay of this machine. The programs are stand-ins.

use super::tree::mode;
use super::*;
use crate::process::{self, Limit, Read};
use crate::vm::Staging;

const MANUAL: &str =
    r#"[ "$1" = completions ] || { mkdir -p "$1/man/man1" "$1/man/man8" && echo >"$1/man/man1/proffer.1"; }"#;

fn script(path: PathBuf, text: &str) -> Result<PathBuf> {
    fs::write(&path, format!("#!/bin/sh\n{text}\n"))?;
    mode(&path, 0o755).map(|()| path)
}

/// Runs a function of `tests.sh`.
fn case(name: &str) -> Result<()> {
    if !nix::unistd::geteuid().is_root()
        || !["apt-get", RPM.0, "curl", "busybox", "systemd-sysusers"].into_iter().all(install::exists)
    {
        println!("SKIPPED: needs root, apt-get, rpmbuild, curl, busybox and systemd-sysusers");
        return Ok(());
    }
    let staging = Staging::new(&format!("install-{name}"))?;
    let dir = staging.dir();
    fs::create_dir(dir)?;
    let manual = script(dir.join("manual"), MANUAL)?;
    for version in ["0.9.0", "0.10.0"] {
        let programs =
            PROGRAMS.iter().map(|(name, _)| script(dir.join(name), &format!("echo {name} {version}")));
        let tree = &Tree::node(&programs.collect::<Result<Vec<_>>>()?, &manual)?;
        let to = &dir.join(version);
        let packer = Packer { tree, platform: Platform::HOST, version, to, is_quick: true };
        packer.deb().and_then(|_| packer.rpm()).and_then(|_| packer.tarball())?;
        Packer { platform: Platform::MacosArm64, ..packer }.tarball()?;
        add_checksums(to, version)?;
    }
    fs::write(dir.join("tests.sh"), include_str!("tests.sh"))?;
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--net", "--pid", "--kill-child", "sh", "tests.sh", "isolated", name])
        .current_dir(dir);
    command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    let (ended, text) = process::text(command, Limit::NONE, Read::Both)?;
    assert!(ended.ok(), "{text}");
    Ok(())
}

#[test]
fn bad_files_and_unsupported_machines_change_nothing() -> Result<()> {
    case("refusals")
}

#[test]
fn the_client_installs_without_root_and_on_macos() -> Result<()> {
    case("client")
}

#[test]
fn the_tarball_survives_a_full_disk_and_an_interruption() -> Result<()> {
    case("tarball")
}

#[test]
fn the_debian_package_survives_an_interruption() -> Result<()> {
    case("deb")
}

#[test]
fn the_rpm_upgrades_and_is_removed() -> Result<()> {
    case("rpm_package")
}

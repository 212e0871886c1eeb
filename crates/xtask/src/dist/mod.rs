//! `cargo xtask dist`: what is released, a Debian package and a tarball with the same files.

mod package;
mod tree;
pub(crate) mod trial;

use std::path::PathBuf;

use anyhow::{Context, Result};

use package::deb;
use tree::Tree;

use crate::install::{self, Needed};
use crate::workspace::{self, Built};

/// The released programs, with their packages.
const PROGRAMS: [(&str, &str); 5] = [
    ("proffer", "proffer-cli"),
    ("proffer-master", "proffer-master"),
    ("proffer-agent", "proffer-agent"),
    ("proffer-executor", "proffer-executor"),
    ("proffer-services", "proffer-services"),
];

/// What packing takes.
const TOOLS: [Needed; 4] = [
    ("dpkg-deb", "dpkg", "to make the Debian package"),
    ("dpkg-shlibdeps", "dpkg-dev", "to find the libraries that the programs need"),
    ("strip", "binutils", "to make the programs smaller"),
    ("gzip", "gzip", "to compress man pages"),
];

/// Builds and packs.
pub(crate) fn run() -> Result<bool> {
    install::need(&TOOLS)?;
    let mut flags = vec!["--profile=dist"];
    PROGRAMS.iter().for_each(|(_, package)| flags.extend(["-p", package]));
    let programs = workspace::build(&flags)?;
    let tree = Tree::make(&find(&programs)?, &man_page_generator()?)?;
    for made in [package::deb(&tree, &version(), "dist", &["-Zxz"])?, package::tarball(&tree, "dist")?] {
        let size = made.metadata().with_context(|| made.display().to_string())?.len();
        println!("{} ({:.1} MB)", made.display(), size as f64 / 1e6);
    }
    Ok(true)
}

/// Builds it without optimization, which would take as long as for all released programs. With the workspace's features, it shares the tests' crates.
fn man_page_generator() -> Result<PathBuf> {
    one(&workspace::build(&["--workspace", "--example", "man-pages"])?, "man-pages")
}

/// The released programs among what was built.
fn find(built: &[Built]) -> Result<Vec<PathBuf>> {
    PROGRAMS.iter().map(|(name, _)| one(built, name)).collect()
}

/// A program among what was built.
fn one(built: &[Built], name: &str) -> Result<PathBuf> {
    let found = built.iter().find(|built| !built.test && built.name == name);
    found.map(|built| built.program.clone()).with_context(|| format!("cargo built no {name}"))
}

/// As Debian writes it: a pre-release sorts before its release.
fn version() -> String {
    env!("CARGO_PKG_VERSION").replace('-', "~")
}

//! Embeds `packages/` as the built-in repository.

#![allow(clippy::disallowed_methods, reason = "only the library is free of I/O")]

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=packages");
    let mut code = String::from("&[");
    for package in entries(&env::current_dir()?.join("packages"))? {
        let files = entries(&package)?.into_iter().chain(entries(&package.join("files")).unwrap_or_default());
        code += "&[";
        for file in files.filter(|file| file.is_file()) {
            let name = file.strip_prefix(&package).map_err(io::Error::other)?;
            let _ = write!(code, "({name:?}, include_str!({file:?})),");
        }
        code += "],";
    }
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("cargo sets OUT_DIR"))?;
    fs::write(Path::new(&out).join("packages.rs"), code + "]")
}

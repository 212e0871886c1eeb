//! Where packages come from: the built-in repository, the user's repositories, and directories.
//!
//! A user's repository is an entry of one directory: a link to a directory of packages, or a git clone.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use proffer_packages::{BYTES_MAX, Package};
use serde::Serialize;

use crate::args::package::RepoVerb;
use crate::fail::{Code, Failure};
use crate::nearest::nearest;
use crate::render::text::clean;
use crate::render::{Out, tell};

const BUILT_IN: &str = "built-in";
const MANIFEST: &str = "package.json";
const FILES: [&str; 8] = [
    MANIFEST,
    "config.json",
    "resource.json",
    "marathon.json.mustache",
    "plan.toml",
    "commands.toml",
    "install.toml",
    "layout.toml",
];
/// Universe keeps a package in `repo/packages/K/kafka`.
const DEPTH_MAX: usize = 4;

/// A package of the catalog.
pub(crate) struct Entry {
    pub(crate) repository: String,
    pub(crate) package: Package,
}

/// A source of packages.
#[derive(Serialize)]
pub(crate) struct Repository {
    pub(crate) name: String,
    pub(crate) source: String,
    pub(crate) packages: usize,
}

fn home() -> Result<PathBuf, Failure> {
    let config = std::env::var_os("XDG_CONFIG_HOME").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let config = config.or_else(|| Some(std::env::home_dir()?.join(".config")));
    let config =
        config.ok_or_else(|| Failure::new(Code::Failed, "there is no home directory").next("set HOME"))?;
    Ok(config.join("proffer/repositories"))
}

fn failed(path: &Path, cause: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Usage, clean(&format!("{}: {cause}", path.display())))
}

/// The entries of a directory by name, without hidden ones.
fn children(dir: &Path) -> BTreeMap<String, PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let named = entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()));
    named.filter(|(name, _)| !name.starts_with('.')).collect()
}

/// The directory itself if it is a package, or its newest release: Universe numbers them.
fn release(dir: &Path) -> Option<PathBuf> {
    let numbered =
        || children(dir).into_iter().filter_map(|(name, path)| Some((name.parse::<u64>().ok()?, path)));
    let newest = || numbered().filter(|(_, path)| path.join(MANIFEST).is_file()).max().map(|(_, path)| path);
    dir.join(MANIFEST).is_file().then(|| dir.to_owned()).or_else(newest)
}

fn releases(dir: &Path, depth: usize) -> Vec<PathBuf> {
    match release(dir) {
        Some(found) => vec![found],
        None if depth == DEPTH_MAX => Vec::new(),
        None => {
            let below = children(dir).into_values().filter(|path| path.is_dir() && !path.is_symlink());
            below.flat_map(|path| releases(&path, depth + 1)).collect()
        }
    }
}

fn read(dir: &Path) -> Result<Package, Failure> {
    let more = children(&dir.join("files")).into_keys().map(|name| format!("files/{name}"));
    let root = dir.canonicalize().map_err(|error| failed(dir, error))?;
    let mut files = BTreeMap::new();
    for name in FILES.into_iter().map(str::to_owned).chain(more) {
        let path = dir.join(&name);
        if !path.is_file() {
            continue;
        }
        // A link in somebody else's repository must not send a local file to the cluster.
        if !path.canonicalize().is_ok_and(|target| target.starts_with(&root)) {
            return Err(failed(&path, "a link must not point outside the package"));
        }
        let mut text = String::new();
        let limited = fs::File::open(&path).map(|file| file.take(BYTES_MAX as u64 + 1));
        limited.and_then(|mut file| file.read_to_string(&mut text)).map_err(|error| failed(&path, error))?;
        files.insert(name, text);
    }
    Package::from_files(files).map_err(|error| failed(dir, error))
}

/// All packages, the built-in ones first. Unreadable ones are reported and left out.
pub(crate) fn catalog() -> Vec<Entry> {
    let built_in = proffer_packages::built_in().into_iter();
    let mut entries: Vec<Entry> =
        built_in.map(|package| Entry { repository: BUILT_IN.into(), package }).collect();
    for (repository, dir) in home().map(|home| children(&home)).unwrap_or_default() {
        for path in releases(&dir, 0) {
            match read(&path) {
                Ok(package) => entries.push(Entry { repository: repository.clone(), package }),
                Err(failure) => tell!("proffer: warning: {}", failure.what),
            }
        }
    }
    entries
}

fn named(entries: &[Entry], typed: &str) -> Option<Package> {
    let is_named = |entry: &&Entry| {
        let name = &entry.package.about().name;
        name.eq_ignore_ascii_case(typed) || format!("{}/{name}", entry.repository) == typed
    };
    entries.iter().find(is_named).map(|entry| entry.package.clone())
}

/// For a name that the user has not typed, which must not select whatever the working directory has.
pub(super) fn in_catalog(name: &str, next: &str) -> Result<Package, Failure> {
    named(&catalog(), name).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("the catalog has no package `{}`", clean(name))).next(next)
    })
}

/// The package that `typed` names: `NAME`, `REPOSITORY/NAME` or a directory.
pub(super) fn find(typed: &str) -> Result<Package, Failure> {
    let entries = catalog();
    if let Some(package) = named(&entries, typed) {
        return Ok(package);
    }
    let path = Path::new(typed);
    if path.is_dir() {
        return read(&release(path).ok_or_else(|| failed(path, "the directory has no package.json"))?);
    }
    let all = || entries.iter().map(|entry| entry.package.about());
    let tagged =
        all().find(|about| about.tags.iter().any(|tag| tag == typed)).map(|about| about.name.as_str());
    let next = match nearest(typed, all().map(|about| about.name.as_str())).or(tagged) {
        Some(name) => format!("did you mean {name}?"),
        None => "`proffer package search` lists the packages".into(),
    };
    Err(Failure::new(Code::NotFound, format!("there is no package `{}`", clean(typed))).next(next))
}

fn git(dir: &Path, args: &[&str]) -> Result<String, Failure> {
    let output = Command::new("git").current_dir(dir).args(args).output();
    let output = output.map_err(|error| Failure::new(Code::Failed, format!("cannot run git: {error}")))?;
    if !output.status.success() {
        let cause = clean(String::from_utf8_lossy(&output.stderr).trim());
        return Err(Failure::new(Code::Failed, format!("git {} failed: {cause}", args[0])));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Removes a link or a clone, never the directory that a link points to.
fn remove(path: &Path) -> Result<(), Failure> {
    fs::remove_dir_all(path).map_err(|error| failed(path, error))
}

pub(super) fn repo(verb: RepoVerb, out: &Out) -> Result<(), Failure> {
    let home = home()?;
    match verb {
        RepoVerb::List => {}
        RepoVerb::Add { name, source } => {
            let path = home.join(&name);
            if path.symlink_metadata().is_ok() || name == BUILT_IN {
                return Err(Failure::new(Code::Conflict, format!("the repository {name} exists already")));
            }
            fs::create_dir_all(&home).map_err(|error| failed(&home, error))?;
            match Path::new(&source).canonicalize() {
                Ok(dir) => std::os::unix::fs::symlink(dir, &path).map_err(|error| failed(&path, error))?,
                Err(_) if source.contains(':') => {
                    drop(git(&home, &["clone", "--depth=1", "--", &source, &name])?)
                }
                Err(error) => return Err(failed(Path::new(&source), error)),
            }
            if releases(&path, 0).is_empty() {
                remove(&path)?;
                return Err(failed(Path::new(&source), "no directory in it has a package.json"));
            }
        }
        RepoVerb::Update => {
            for clone in children(&home).values().filter(|path| !path.is_symlink()) {
                git(clone, &["fetch", "--depth=1", "origin", "HEAD"])?;
                git(clone, &["checkout", "--force", "FETCH_HEAD"])?;
            }
        }
        RepoVerb::Remove { name } => {
            let missing = || Failure::new(Code::NotFound, format!("you have added no repository {name}"));
            remove(children(&home).get(&name).ok_or_else(missing)?)?;
        }
    }
    let packages = proffer_packages::built_in().len();
    let mut all = vec![Repository { name: BUILT_IN.into(), source: String::new(), packages }];
    for (name, path) in children(&home) {
        let linked = fs::read_link(&path).map(|dir| dir.display().to_string());
        let source = linked.or_else(|_| git(&path, &["remote", "get-url", "origin"]))?;
        all.push(Repository { name, source, packages: releases(&path, 0).len() });
    }
    out.list(&all)
}

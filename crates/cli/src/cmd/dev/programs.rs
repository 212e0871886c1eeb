//! The programs that `proffer dev` starts, and how to get those that are missing.

use std::path::{Path, PathBuf};

use crate::fail::{Code, Failure};

/// Each is installed by the package of the same name.
const PROGRAMS: [&str; 4] = ["proffer-master", "proffer-agent", "proffer-executor", SERVICES];
const SERVICES: &str = "proffer-services";
/// The package of this program.
const OWN: &str = env!("CARGO_PKG_NAME");
/// The source to install from if cargo has no record of one.
const CLONE: &str = "--git file://PATH_OF_YOUR_CLONE";

/// The directory that has all of them: this program's own.
pub(super) fn find(services: bool) -> Result<PathBuf, Failure> {
    beside(PROGRAMS.into_iter().filter(|program| services || *program != SERVICES))
}

/// This program's directory, if it has the others too.
pub(crate) fn beside<'a>(needed: impl Iterator<Item = &'a str>) -> Result<PathBuf, Failure> {
    let failed =
        |error| Failure::new(Code::Failed, format!("cannot find the directory of this binary: {error}"));
    let own = std::env::current_exe().map_err(failed)?;
    let dir = own.parent().expect("a program lies in a directory");
    let missing: Vec<&str> = needed.filter(|program| !dir.join(program).is_file()).collect();
    if missing.is_empty() {
        return Ok(dir.to_owned());
    }
    let list = dir.parent().map(|root| root.join(".crates.toml"));
    let installed = list.and_then(|list| std::fs::read_to_string(list).ok()).unwrap_or_default();
    let what = format!("not beside {}: {}", own.display(), missing.join(", "));
    Err(Failure::new(Code::Failed, what).next(format!("run `{}`", install(dir, &installed, &missing))))
}

/// The command after which all programs are in one directory. `installed` is cargo's list of what it has installed there.
fn install(dir: &Path, installed: &str, missing: &[&str]) -> String {
    match dir.parent().filter(|_| dir.ends_with("bin")) {
        Some(root) => {
            let source = source(installed).unwrap_or_else(|| CLONE.into());
            format!("cargo install --locked --root {} {source} {}", root.display(), missing.join(" "))
        }
        // cargo installs into no directory of another name.
        None => {
            let more = missing.iter().copied().filter(|program| !PROGRAMS.contains(program));
            let all: Vec<&str> = PROGRAMS.into_iter().chain(more).collect();
            format!("cargo install --locked {CLONE} {OWN} {}", all.join(" "))
        }
    }
}

/// The repository and commit that this program was installed from, by cargo's line
/// `"proffer-cli 0.1.0 (git+URL?branch=main#COMMIT)" = ["proffer"]`.
fn source(installed: &str) -> Option<String> {
    let line = installed.lines().find_map(|line| line.strip_prefix(&format!("\"{OWN} ")))?;
    let (url, commit) = line.split_once("(git+")?.1.split_once(')')?.0.split_once('#')?;
    Some(format!("--git {} --rev {commit}", url.split('?').next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_come_from_where_this_one_does() {
        let list = "[v1]\n\"other 1.0.0 (git+https://o#1)\" = [\"o\"]\n\
                    \"proffer-cli 0.1.0 (git+https://host/proffer?branch=main#abc)\" = [\"proffer\"]\n";
        let command = |dir: &str, list| install(Path::new(dir), list, &["proffer-agent", "proffer-executor"]);
        let others = "proffer-agent proffer-executor";
        assert_eq!(
            command("/home/u/.cargo/bin", list),
            format!(
                "cargo install --locked --root /home/u/.cargo --git https://host/proffer --rev abc {others}"
            )
        );
        let clone = "file://PATH_OF_YOUR_CLONE";
        assert_eq!(
            command("/usr/bin", ""),
            format!("cargo install --locked --root /usr --git {clone} {others}")
        );
        let all =
            format!("cargo install --locked --git {clone} proffer-cli proffer-master {others} {SERVICES}");
        assert_eq!(command("/src/target/debug", list), all);
    }
}

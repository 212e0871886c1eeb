//! `cargo xtask api`: compares the public API with the listings of the last release.
//!
//! Each line of a listing is a fact that users may rely on, and must still hold. `proto/released.txt` does this for protos.

mod flags;
mod json;
mod routes;
mod rust;
mod rustdoc;
mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::process::{self, Read};
use crate::test::output::Report;
use crate::{lint, workspace};
use source::Source;

const RELEASED: &str = "crates/xtask/released";
/// The SDK takes an action by its name, so no signature reaches that type.
const SDK: [&str; 3] = ["proffer_client", "proffer_testkit", "proffer_types::Action"];

type Listing = BTreeSet<String>;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Args {
    /// For a release: replace each listing with the current API, if that is compatible with it.
    #[arg(long)]
    bless: bool,
}

pub(crate) fn run(args: &Args) -> Result<bool> {
    let mut report = Report::default();
    check(args, &mut report)?;
    Ok(report.failed == 0)
}

/// Each listing counts as one test.
pub(crate) fn check(args: &Args, report: &mut Report) -> Result<()> {
    let root = workspace::root();
    let files = Vec::from_iter(workspace::tracked()?.into_iter().filter(|file| is_product(file)));
    let texts: Vec<_> =
        files.iter().map(|file| fs::read_to_string(root.join(file))).collect::<Result<_, _>>()?;
    let sources: Vec<_> = files.iter().zip(&texts).map(|(file, text)| Source::new(file, text)).collect();
    let sdk = |rustdoc: rustdoc::Rustdoc| rust::list(&SDK, |name| rustdoc.json(name));
    for (name, current) in [
        ("flags", Ok(flags::list(&sources))),
        ("routes", Ok(routes::list(&sources))),
        ("json", Ok(json::list(&sources))),
        ("python", python(&root.join("python/proffer"))),
        ("rust", rustdoc::Rustdoc::new().and_then(sdk)),
    ] {
        let file = format!("{RELEASED}/{name}.txt");
        let result = current.and_then(|current| {
            let released = fs::read_to_string(root.join(&file)).with_context(|| format!("read {file}"))?;
            let found = breaks(name, &released.lines().map(str::to_owned).collect(), &current);
            ensure!(
                found.is_empty(),
                "{}\n  Keep what {file} lists. Edit a line only if no user can notice the change.",
                found.join("\n  ")
            );
            if args.bless {
                fs::write(root.join(&file), Vec::from_iter(current).join("\n") + "\n")?;
            }
            Ok(())
        });
        lint::tell(&format!("released API: {name}"), result.map_err(|error| format!("{error:#}")), report);
    }
    Ok(())
}

fn breaks(name: &str, released: &Listing, current: &Listing) -> Vec<String> {
    let extends = match name {
        "json" => json::extends,
        "rust" => rust::extends,
        _ => |_: &str, _: &str| false,
    };
    // Only a new line can extend a released one. Otherwise any large object would hide a change to a small one.
    let added: Vec<_> = current.difference(released).collect();
    let gone = released.difference(current).filter(|old| !added.iter().any(|new| extends(old, new)));
    let frozen = added.iter().filter(|new| {
        new.split_once(rust::EXHAUSTIVE)
            .is_some_and(|(head, _)| head.contains(": struct") || head.contains(": enum"))
    });
    gone.map(|line| format!("changed or removed: {line}"))
        .chain(frozen.map(|line| format!("new or changed, and not #[non_exhaustive]: {line}")))
        .collect()
}

fn is_product(file: &Path) -> bool {
    let has = |name: &str| file.with_extension("").iter().any(|part| part == name);
    file.extension().is_some_and(|kind| kind == "rs") && has("src") && !has("tests") && !has("xtask")
}

fn python(package: &Path) -> Result<Listing> {
    let mut python = Command::new("python3");
    python.arg(workspace::root().join("crates/xtask/src/api/exports.py")).arg(package);
    Ok(output(python)?.lines().map(str::to_owned).collect())
}

fn output(command: Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let (ended, text) = process::text(command, lint::LIMIT, Read::Out)?;
    ensure!(ended.ok(), "{program}: {}", ended.how());
    Ok(text)
}

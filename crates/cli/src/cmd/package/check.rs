//! `proffer package check`: whether the images of a package have what its `layout.toml` lists.

use proffer_packages::client::Layout;
use proffer_packages::template::{Escape, render};
use serde::Serialize;

use super::task::{self, AWAIT_FILE, Target};
use super::{given, invalid, repository};
use crate::args::package::CheckArgs;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::render::Out;
use crate::render::text::clean;

/// The task of a check ends when this file exists.
const DONE: &str = "/mnt/proffer/sandbox/checked";
/// For a path, some shells' `command -v` tests only that it exists.
const FIND_PROGRAM: &str =
    r#"path=$(command -v -- "$0") && [ -f "$path" ] && [ -x "$path" ] && echo "$path""#;

/// One requirement, and what an image has.
#[derive(Serialize)]
pub(crate) struct Finding {
    pub(crate) image: String,
    pub(crate) expected: String,
    pub(crate) found: String,
    pub(crate) ok: bool,
}

pub(super) async fn check(cluster: &Cluster, args: CheckArgs, out: &Out) -> Result<u8, Failure> {
    let package = repository::find(&args.package)?;
    let options = package.options(&given(&package, &args.options)?)?;
    let layouts = package.layouts()?;
    if layouts.is_empty() {
        return Err(invalid(format!("{} has no layout.toml that lists an image", package.about().name))
            .next("`proffer package render` checks its other files"));
    }
    let mut findings = Vec::new();
    for layout in &layouts {
        let image = render(&layout.name, &options, Escape::None)?;
        let mut line =
            vec![format!("--image={image}"), format!("--role={}", args.role), "--mem=256MiB".into()];
        line.extend(layout.user.iter().map(|user| format!("--user={user}")));
        line.extend(["--", "sh", "-c", AWAIT_FILE, DONE, "true"].map(str::to_owned));
        let inspect = async |target: &Target| {
            findings.extend(inspect(cluster, target, &image, layout).await?);
            task::output(cluster, target, &["touch", DONE]).await.map(drop)
        };
        let code = task::run(cluster, &task::unique("package-check"), line, out, inspect).await?;
        if code != 0 {
            return Ok(code);
        }
    }
    out.list(&findings)?;
    match findings.iter().filter(|finding| !finding.ok).count() {
        0 => Ok(0),
        failed => {
            let what = format!("{failed} of {} checks of {} failed", findings.len(), package.about().name);
            Err(Failure::new(Code::Failed, clean(&what)).next("select another image with --set"))
        }
    }
}

async fn inspect(
    cluster: &Cluster,
    target: &Target,
    image: &str,
    layout: &Layout,
) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    let mut ask = async |expected: String, argv: &[&str], accepts: &dyn Fn(&str) -> bool| {
        let (succeeded, text) = task::output(cluster, target, argv).await?;
        // A JVM may print notices before its version.
        let line = text.lines().find(|line| accepts(line)).or_else(|| text.lines().next());
        let found = line.filter(|_| succeeded).unwrap_or("missing").to_owned();
        findings.push(Finding { image: image.to_owned(), expected, ok: succeeded && accepts(&found), found });
        Ok::<(), Failure>(())
    };
    if let Some(uid) = layout.uid {
        ask(format!("user id {uid}"), &["id", "-u"], &|found| found.parse() == Ok(uid)).await?;
    }
    for program in &layout.programs {
        ask(format!("program {program}"), &["sh", "-c", FIND_PROGRAM, program], &|_| true).await?;
    }
    for variable in &layout.env {
        ask(format!("variable {variable}"), &["printenv", variable], &|_| true).await?;
    }
    if let Some(least) = layout.java {
        let accepts = |line: &str| java_major(line).is_some_and(|major| major >= least);
        ask(format!("Java {least} or later"), &["java", "-version"], &accepts).await?;
    }
    Ok(findings)
}

/// The major version in a line like `openjdk version "17.0.2"`. Up to 8, it follows `1.`.
fn java_major(line: &str) -> Option<u32> {
    let version = line.split_once("version \"")?.1;
    version.strip_prefix("1.").unwrap_or(version).split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn java_versions_are_read_in_both_schemes() {
        assert_eq!(java_major(r#"openjdk version "17.0.2" 2022-01-18"#), Some(17));
        assert_eq!(java_major(r#"openjdk version "21" 2023-09-19"#), Some(21));
        assert_eq!(java_major(r#"java version "1.8.0_292""#), Some(8));
        assert_eq!(java_major("Picked up JAVA_TOOL_OPTIONS: -Xmx1g"), None);
    }
}

//! Changes of an installed package: upgrade, rollback and uninstall.

use std::io::IsTerminal;

use proffer_packages::Package;
use proffer_packages::plan::records::{Detail, Preview, State};
use serde_json::{Value, json};

use super::{detail, request, wait};
use crate::args::package::{ChangeArgs, WaitArgs};
use crate::cmd::Cluster;
use crate::cmd::service::api;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{Out, package as render, tell};

fn ask(question: &str) -> String {
    tell!("{question}");
    std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default().trim().to_lowercase()
}

fn cancelled() -> Failure {
    Failure::new(Code::Failed, "cancelled: nothing was changed")
}

/// Asks on a terminal. Scripts continue, because these changes lose no data.
pub(super) fn confirm(question: &str, yes: bool) -> Result<(), Failure> {
    let agreed =
        yes || !std::io::stdin().is_terminal() || ["y", "yes"].contains(&&*ask(&format!("{question} [y/N]")));
    agreed.then_some(()).ok_or_else(cancelled)
}

/// The pod type that the package protects, if another package uses it.
pub(super) fn protected_kind(detail: &Detail) -> Option<String> {
    let kind = Package::from_files(detail.files.clone()).ok()?.installation().ok()?.protect;
    kind.filter(|_| !detail.used_by.is_empty() && detail.summary.state == State::Installed)
}

/// Asks before `action` stops the packages that use this one. Scripts need `--yes`.
pub(super) fn confirm_outage(action: &str, detail: &Detail) -> Result<(), Failure> {
    let what = clean(&format!("{action} would stop {}", detail.used_by.join(", ")));
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new(Code::Usage, what).next("nothing was changed: add --yes to confirm"));
    }
    confirm(&format!("{what}. Continue?"), false)
}

/// Asks before a change loses what only the stopped tasks have. Scripts need `--yes`.
pub(super) fn confirm_losses(loses: &[String]) -> Result<(), Failure> {
    if loses.is_empty() { Ok(()) } else { crate::cmd::confirm(&clean(&loses.join("; "))) }
}

pub(super) fn fits(preview: &Preview) -> Result<(), Failure> {
    if preview.fits {
        return Ok(());
    }
    let missing: Vec<String> = preview.missing.iter().map(|sentence| clean(sentence)).collect();
    Err(Failure::new(
        Code::Usage,
        format!("{} does not fit:\n  {}", clean(&preview.name), missing.join("\n  ")),
    )
    .next("nothing was changed; ask for less with --set, add an agent, or stop other services"))
}

/// `route` ends with `?` or `&`.
pub(super) async fn update(
    cluster: &Cluster,
    name: &str,
    (method, route, body): (&str, &str, Value),
    args: ChangeArgs,
    out: &Out,
) -> Result<(), Failure> {
    let request =
        |dry_run: bool| request(method, &format!("{route}dry_run={dry_run}")).with_json(body.to_string());
    let mut preview: Preview = api::call(cluster, request(true)).await?;
    render::warn(&preview.warnings);
    if args.dry_run || args.yes {
        render::warn(&preview.loses);
    }
    if args.dry_run {
        out.said(&preview, &render::changes(&preview))?;
        return fits(&preview);
    }
    if !out.is_quiet() {
        tell!("{}", render::changes(&preview));
    }
    fits(&preview)?;
    if args.yes || preview.loses.is_empty() {
        confirm("Apply?", args.yes)?;
    } else {
        confirm_losses(&preview.loses)?;
    }
    api::call::<Detail>(cluster, request(false)).await?;
    let detail = deployed(cluster, name, args.wait).await?;
    render::warn_once(&detail.warnings, &mut preview.warnings);
    report(name, &detail, out)
}

/// Waits until a change is deployed or rolled back.
pub(super) async fn deployed(cluster: &Cluster, name: &str, wait: WaitArgs) -> Result<Detail, Failure> {
    let detail = wait::settled(cluster, name, wait).await.map_err(|failure| match failure.code {
        Code::Failed => {
            let next = format!("{}\n  `proffer package rollback {name}` undoes the change", failure.next);
            failure.next(next)
        }
        _ => failure,
    })?;
    let logs =
        detail.rolled_back.as_ref().and_then(|why| why.split_once("`proffer logs ")?.1.split_once('`'));
    if let Some((task, _)) = logs {
        Box::pin(wait::show_errors(cluster, &detail, task)).await;
    }
    Ok(detail)
}

pub(super) fn report(name: &str, detail: &Detail, out: &Out) -> Result<(), Failure> {
    if let Some(why) = &detail.rolled_back {
        return Err(Failure::new(
            Code::Failed,
            clean(&format!("the change of {name} was rolled back, because {why}")),
        )
        .next("it runs with its earlier version and options"));
    }
    let summary = &detail.summary;
    let done = format!("{name} runs {} {}, revision {}", summary.package, summary.version, summary.revision);
    out.said(&render::Shown::of(detail), &clean(&done))
}

pub(super) async fn uninstall(
    cluster: &Cluster,
    name: &str,
    delete_data: bool,
    yes: bool,
    wait: WaitArgs,
    out: &Out,
) -> Result<(), Failure> {
    let before = detail(cluster, name).await?;
    if !before.used_by.is_empty() {
        render::warn(&[format!("{name} is used by {}", before.used_by.join(", "))]);
    }
    let is_used = !before.used_by.is_empty() && before.summary.state == State::Installed;
    if !delete_data && !yes && (is_used || !before.uninstall_loses.is_empty()) {
        if is_used {
            confirm_outage(&format!("uninstalling {name}"), &before)?;
        }
        confirm_losses(&before.uninstall_loses)?;
    } else if !delete_data {
        confirm(&format!("Stop and uninstall {name}? Its volumes are kept."), yes)?;
    } else if !yes {
        let preview: Preview =
            api::call(cluster, request("DELETE", &format!("{name}?delete_data=true&dry_run=true"))).await?;
        let volumes = if preview.destroys.is_empty() {
            String::new()
        } else {
            format!(" ({})", clean(&preview.destroys.join(", ")))
        };
        let what = format!("--delete-data destroys all volumes of {name}{volumes}, which cannot be undone");
        if !std::io::stdin().is_terminal() {
            return Err(Failure::new(Code::Usage, what).next("nothing was changed: add --yes to confirm"));
        }
        (ask(&format!("{what}. Type `{name}` to continue:")) == name).then_some(()).ok_or_else(cancelled)?;
    }
    api::call::<Value>(cluster, request("DELETE", &format!("{name}?delete_data={delete_data}"))).await?;
    Box::pin(super::viewer::dismiss(cluster, &before)).await;
    let is_done = |detail: &Detail| !delete_data && detail.summary.state == State::Uninstalled;
    let left = wait::until(cluster, name, wait, is_done).await?.map(|detail| detail.left).unwrap_or_default();
    let mut text = format!("{name} is uninstalled; nothing is left");
    if !left.is_empty() {
        let kept: Vec<String> =
            left.iter().map(|one| clean(&format!("{} {} on {}", one.kind, one.name, one.host))).collect();
        let destroy = format!("`proffer package uninstall {name} --delete-data` destroys them");
        text = format!(
            "{name} is uninstalled. Kept for a new installation:\n  {}\n{destroy}",
            kept.join("\n  ")
        );
    }
    out.said(&json!({"name": name, "left": left}), &text)
}

//! Sub-commands that change an installation's options in several steps.

use proffer_packages::client::{Steps, words};
use proffer_packages::plan::records::{Detail, Preview};
use proffer_packages::{Package, merge};
use serde_json::{Value, json};

use super::change::{confirm, confirm_losses, deployed, fits, report};
use super::request;
use crate::args::package::ChangeArgs;
use crate::cmd::Cluster;
use crate::cmd::service::api;
use crate::fail::Failure;
use crate::render::text::clean;
use crate::render::{Out, package as render, tell};

/// If a step is rolled back, the earlier ones are undone too.
pub(super) async fn perform(
    cluster: &Cluster,
    before: &Detail,
    (spec, context): (&Steps, &Value),
    args: ChangeArgs,
    out: &Out,
) -> Result<(), Failure> {
    let (name, package) = (&before.summary.name, Package::from_files(before.files.clone())?);
    let patch = |options: &Value, query: &str| {
        let body = json!({"options": options, "replace_options": true});
        request("PATCH", &format!("{name}?{query}")).with_json(body.to_string())
    };
    let (mut options, mut steps, mut loses) = (json!({}), Vec::new(), Vec::from_iter(spec.warning.clone()));
    merge(&mut options, &before.given);
    for step in &spec.steps {
        let assignments = words(step, context)?;
        assignments.iter().try_for_each(|assignment| package.set(&mut options, assignment))?;
        let preview: Preview = api::call(cluster, patch(&options, "dry_run=true")).await?;
        fits(&preview)?;
        loses.extend(preview.loses);
        let flags = String::from_iter(assignments.iter().map(|it| format!(" --set {it}")));
        steps
            .push((clean(&format!("proffer package upgrade {name} --keep-version{flags}")), options.clone()));
    }
    let commands = Vec::from_iter(steps.iter().map(|(command, _)| command.as_str()));
    if args.dry_run {
        render::warn(&loses);
        return out.said(&json!({"steps": commands}), &commands.join("\n"));
    }
    if !out.is_quiet() {
        tell!("If this command is interrupted, run the remaining steps:\n  {}", commands.join("\n  "));
    }
    match (args.yes, loses.is_empty()) {
        (true, _) => render::warn(&loses),
        (false, true) => confirm("Apply?", false)?,
        (false, false) => confirm_losses(&loses)?,
    }
    let mut detail = before.clone();
    for (index, (_, options)) in steps.iter().enumerate() {
        if !out.is_quiet() {
            tell!("step {} of {}", index + 1, steps.len());
        }
        // Without `force`, a pod that converts its data for over 10 minutes would be rolled back.
        api::call::<Detail>(cluster, patch(options, "force=true")).await?;
        detail = deployed(cluster, name, args.wait).await?;
        if detail.rolled_back.is_some() {
            api::call::<Detail>(cluster, patch(&before.given, "force=true")).await?;
            deployed(cluster, name, args.wait).await?;
            return report(name, &detail, out);
        }
    }
    render::warn(&detail.warnings);
    report(name, &detail, out)
}

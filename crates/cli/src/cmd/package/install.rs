//! `proffer package install`

use proffer_catalog::client::{Requirement, words};
use proffer_catalog::{Package, merge};
use proffer_client::api::Request;
use proffer_plans::records::{Detail, Install, Preview, State};
use proffer_types::resources::milli;
use serde_json::{Value, json};

use super::change::{confirm, fits};
use super::{check_client_files, find, given, installed, invalid, repository, wait};
use crate::args::package::InstallArgs;
use crate::args::service::{ChangeArgs, WaitArgs};
use crate::cmd::Cluster;
use crate::cmd::service::{self, api};
use crate::fail::{Code, Failure};
use crate::render::text::{clean, size};
use crate::render::{Out, package as render, tell};

pub(super) async fn install(cluster: &Cluster, args: InstallArgs, out: &Out) -> Result<u8, Failure> {
    let package = repository::find(&args.package)?;
    let mut given = given(&package, &args.options)?;
    if package.file("plan.toml").is_none() {
        return install_app(cluster, &package, &given, &args, out).await;
    }
    let options = package.options(&given).map_err(|error| {
        invalid(error)
            .next(format!("`proffer package describe {} --options` lists the options", clean(&args.package)))
    })?;
    check_client_files(&package)?;
    let name = args.name.clone().unwrap_or_else(|| package.about().name.clone());
    let installation = package.installation()?;
    // Parsed now, so that a missing file is refused before anything starts.
    let then = words(&installation.then, &options)?;
    let then = (!then.is_empty()).then(|| installed::parse(&name, &package, &then)).transpose()?;
    let requires: Vec<&Requirement> =
        installation.requires.iter().filter(|it| it.applies(&options)).collect();

    let mut missing = Vec::new();
    for required in &requires {
        let existing = find(cluster, &required.package).await?;
        if existing.is_none_or(|detail| detail.summary.state != State::Installed) {
            let (package, mut given) = (repository::find(&required.package)?, json!({}));
            words(&required.set, &options)?
                .iter()
                .try_for_each(|assignment| package.set(&mut given, assignment))?;
            missing.push(Install { name: None, role: args.role.clone(), package, options: given });
        }
    }
    let mut own =
        Install { name: Some(name.clone()), role: args.role.clone(), package, options: given.clone() };
    let mut previews: Vec<Preview> = Vec::new();
    for install in missing.iter().chain([&own]) {
        let preview = api::call(cluster, post(install, true)).await?;
        if !out.is_quiet() {
            tell!("{}{}", render::terms(install.package.about()), render::preview(out, &preview));
        }
        previews.push(preview);
    }
    previews.iter().try_for_each(fits)?;
    if !missing.is_empty() {
        fit_together(cluster, &previews).await?;
    }
    if args.change.dry_run {
        return out.said(&json!({"packages": previews}), "nothing was installed").map(|()| 0);
    }
    confirm("Install?", args.change.yes)?;

    for install in &missing {
        api::call::<Detail>(cluster, post(install, false)).await?;
    }
    for required in requires {
        let detail = wait::settled(cluster, &required.package, args.change.wait).await?;
        own.package.set(&mut given, &required.assignment(&options, &addresses(&detail, required)?))?;
    }
    merge(&mut own.options, &given);
    api::call::<Detail>(cluster, post(&own, false)).await?;
    let detail = wait::settled(cluster, &name, args.change.wait).await?;
    if let Some(then) = then {
        let code = Box::pin(installed::perform(cluster, &detail, &then, out)).await?;
        if code != 0 {
            tell!("proffer: {name} is installed, but `proffer {name} {}` failed; run it again", then.name());
            return Ok(code);
        }
    }
    out.said(&render::Shown::of(&detail), &render::installed(out, &detail, own.package.about()))?;
    Ok(0)
}

fn post(install: &Install, dry_run: bool) -> Request {
    api::request("POST", &format!("packages?dry_run={dry_run}")).with_json(json!(install).to_string())
}

/// Each preview assumes that the other packages take nothing.
async fn fit_together(cluster: &Cluster, previews: &[Preview]) -> Result<(), Failure> {
    let summary = cluster.admin.status().await?.1;
    let (total, used) = (&summary.total, &summary.used);
    let lack = |of: fn(&Preview) -> u64, free: u64| {
        let needed: u64 = previews.iter().map(of).sum();
        (needed > free).then(|| (needed, needed - free))
    };
    let memory = lack(|it| it.mem_bytes, total.memory_bytes().saturating_sub(used.memory_bytes()));
    let cpus = lack(|it| it.cpus_milli, total.cpus_milli().saturating_sub(used.cpus_milli()));
    let what = match (memory, cpus) {
        (Some((needed, missing)), _) => {
            format!("these packages need {} of memory together: {} is missing", size(needed), size(missing))
        }
        (_, Some((needed, missing))) => {
            format!("these packages need {} CPUs together: {} are missing", milli(needed), milli(missing))
        }
        (None, None) => return Ok(()),
    };
    Err(Failure::new(Code::Usage, what).next("nothing was installed; add an agent or stop other services"))
}

fn addresses(detail: &Detail, required: &Requirement) -> Result<Vec<String>, Failure> {
    let endpoints = detail.endpoints.iter().filter(|endpoint| endpoint.name == required.endpoint);
    let addresses: Vec<String> = endpoints.map(render::address).collect();
    if addresses.is_empty() {
        let (name, endpoint) = (clean(&required.package), clean(&required.endpoint));
        return Err(Failure::new(
            Code::Conflict,
            format!("{name} is installed, but no {endpoint} is started"),
        )
        .next(format!("start one (see `proffer {name} --help`), then install again")));
    }
    Ok(addresses)
}

/// A Universe package becomes an ordinary service.
async fn install_app(
    cluster: &Cluster,
    package: &Package,
    given: &Value,
    args: &InstallArgs,
    out: &Out,
) -> Result<u8, Failure> {
    let mut app = package.marathon_app(&package.options(given)?)?;
    for (field, value) in [("id", &args.name), ("role", &args.role)] {
        if let Some(value) = value {
            app[field] = json!(value);
        }
    }
    let id = format!("/{}", app["id"].as_str().unwrap_or_default().trim_matches('/'));
    if api::services(cluster).await?.iter().any(|service| service.id == id) {
        return Err(Failure::new(Code::Conflict, format!("the service {} exists already", clean(&id)))
            .next("use --name for another instance"));
    }
    if !out.is_quiet() {
        tell!(
            "{}It becomes the service {}; manage it with `proffer service`.",
            render::terms(package.about()),
            clean(&id)
        );
    }
    if args.change.dry_run {
        return out.document(&app).map(|()| 0);
    }
    confirm("Install?", args.change.yes)?;
    let change =
        ChangeArgs { force: false, wait: WaitArgs { wait: true, timeout: args.change.wait.timeout } };
    service::add(cluster, app.to_string().into_bytes(), change, out).await
}

//! `proffer package install`

use proffer_client::api::Request;
use proffer_packages::client::{Requirement, words};
use proffer_packages::plan::records::{Detail, Install, Preview, State};
use proffer_packages::{Package, merge};
use proffer_types::resources::milli;
use serde_json::{Value, json};

use super::change::{confirm, fits};
use super::{account, check_client_files, find, given, installed, invalid, repository, viewer, wait};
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
    let validated = |given: &Value| {
        let next =
            || format!("`proffer package describe {} --options` lists the options", clean(&args.package));
        package.options(given).map_err(|error| invalid(error).next(next()))
    };
    let new_options = validated(&given);
    check_client_files(&package)?;
    let name = args.name.clone().unwrap_or_else(|| package.about().name.clone());
    let installation = package.installation()?;
    let earlier = match args.reset_options {
        true => None,
        false => {
            earlier_options(cluster, args.role.as_deref(), &name, &package).await.or_else(|failure| {
                // A mistake in the options is reported also without a cluster.
                new_options.clone().and(Err(failure))
            })?
        }
    };
    if let Some(mut earlier) = earlier {
        merge(&mut earlier, &given);
        given = earlier;
    }
    if let Some(it) = &installation.viewer {
        viewer::locate(cluster, &package, it, &mut given).await?;
    }
    let options = validated(&given)?;
    // Parsed now, so that a missing file is refused before anything starts.
    let then = words(&installation.then, new_options.as_ref().unwrap_or(&options))?;
    let then = (!then.is_empty()).then(|| installed::parse(&name, &package, &then)).transpose()?;

    let (mut requires, mut providers, mut missing) = (Vec::new(), Vec::new(), Vec::new());
    for required in installation.requires.iter().filter(|it| it.is_wanted(&options)) {
        let names = provider_names(&required.package).filter(|candidate| *candidate != name);
        let names: Vec<String> = names.collect();
        let existing = installed_provider(cluster, args.role.as_deref(), required, &names).await?;
        if existing.is_none() && required.optional {
            continue;
        }
        requires.push(required);
        if let Some(existing) = existing {
            providers.push(existing);
            continue;
        }
        let next = "it is required: install it first, or add its repository with `proffer package repo add`";
        let (package, mut given) = (repository::in_catalog(&required.package, next)?, json!({}));
        words(&required.set, &options)?
            .iter()
            .try_for_each(|assignment| package.set(&mut given, assignment))?;
        let mut install = Install {
            name: None,
            role: args.role.clone(),
            network: args.network.clone(),
            package,
            options: given,
            replace_options: false,
        };
        let free = free_name(cluster, required, &names, install.clone()).await?;
        if free != required.package && !out.is_quiet() {
            tell!("The name {} is in use, so that package gets the name {free}.", clean(&required.package));
        }
        install.name = Some(free.clone());
        providers.push(free);
        missing.push(install);
    }
    let mut own = Install {
        name: Some(name.clone()),
        role: args.role.clone(),
        network: args.network.clone(),
        package,
        options: given.clone(),
        replace_options: true,
    };
    // Its pods may depend on whether it has addresses, which are known only later.
    let mut expected = own.clone();
    for (required, provider) in requires.iter().zip(&providers) {
        own.package.set(&mut expected.options, &required.assignment(&options, &[format!("{provider}:1")]))?;
    }
    let mut previews: Vec<Preview> = Vec::new();
    for install in missing.iter().chain([&expected]) {
        let preview: Preview = api::call(cluster, post(install, true)).await?;
        render::warn(&preview.warnings);
        if !out.is_quiet() {
            tell!("{}{}", render::terms(install.package.about()), render::preview(out, &preview));
        }
        previews.push(preview);
    }
    previews.iter().try_for_each(fits)?;
    if !missing.is_empty() && !previews.iter().any(|preview| preview.preempts) {
        fit_together(cluster, &previews).await?;
    }
    let role = previews.last().map(|it| it.role.clone()).unwrap_or_default();
    let mut admitted = None;
    if let Some(it) = &installation.viewer
        && viewer::needs_account(cluster, it, &given, &role).await?
    {
        tell!("It gets the account {}, which can view the whole cluster.", clean(&viewer::account(&role)));
        admitted = Some(it);
    }
    if args.change.dry_run {
        return out.said(&json!({"packages": previews}), "nothing was installed").map(|()| 0);
    }
    confirm("Install?", args.change.yes)?;

    for install in &missing {
        let installed: Detail = api::call(cluster, post(install, false)).await?;
        let own = providers.iter_mut().filter(|name| install.name.as_ref() == Some(name));
        own.for_each(|name| name.clone_from(&installed.summary.name));
    }
    for (required, provider) in requires.into_iter().zip(&providers) {
        let detail = wait::settled(cluster, provider, args.change.wait).await?;
        own.package.set(&mut given, &required.assignment(&options, &addresses(&detail, required)?))?;
        if let Some(it) = &required.account {
            let name = it.name_for(&options, &role);
            let secret = Box::pin(account::create(cluster, &detail, it, (&name, &role))).await?;
            own.package.set(&mut given, &format!("{}={name}", it.name))?;
            own.package.set(&mut given, &format!("{}={secret}", it.secret))?;
        }
    }
    if let Some(it) = admitted {
        Box::pin(viewer::admit(cluster, &own.package, it, &mut given, &role)).await?;
    }
    merge(&mut own.options, &given);
    let name = api::call::<Detail>(cluster, post(&own, false)).await?.summary.name;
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

/// The options that were given to an uninstalled installation whose volumes are kept.
async fn earlier_options(
    cluster: &Cluster,
    role: Option<&str>,
    name: &str,
    package: &Package,
) -> Result<Option<Value>, Failure> {
    let kept = find_in(cluster, role, name).await?.filter(|earlier| {
        earlier.summary.state == State::Uninstalled && earlier.summary.package == package.about().name
    });
    Ok(kept.map(|earlier| earlier.given).filter(Value::is_object))
}

/// The installation with this name, under `role` if that is given.
async fn find_in(cluster: &Cluster, role: Option<&str>, name: &str) -> Result<Option<Detail>, Failure> {
    let Some(parent) = role else { return find(cluster, name).await };
    let role = format!("{parent}/{}", name.split('.').next().unwrap_or(name));
    match super::list(cluster, true).await?.into_iter().find(|summary| summary.role == role) {
        Some(summary) => find(cluster, &summary.name).await,
        None => Ok(None),
    }
}

/// The names that a required package's installation may have. A service may have taken the first.
fn provider_names(package: &str) -> impl Iterator<Item = String> {
    std::iter::once(package.to_owned()).chain((2..=5).map(move |number| format!("{package}-{number}")))
}

async fn installed_provider(
    cluster: &Cluster,
    role: Option<&str>,
    required: &Requirement,
    names: &[String],
) -> Result<Option<String>, Failure> {
    for name in names {
        let mut found = find_in(cluster, role, name).await?;
        if found.is_none() && role.is_some() {
            found = find(cluster, name).await?;
        }
        let Some(detail) = found else { continue };
        // A user's own variant of the package can stand in for it under its name.
        let stands_in = *name == required.package
            && detail.endpoints.iter().any(|endpoint| endpoint.name == required.endpoint);
        if detail.summary.state == State::Installed
            && (detail.summary.package == required.package || stands_in)
        {
            return Ok(Some(detail.summary.name));
        }
    }
    Ok(None)
}

/// The first of `names` that the cluster accepts for `install`.
async fn free_name(
    cluster: &Cluster,
    required: &Requirement,
    names: &[String],
    mut install: Install,
) -> Result<String, Failure> {
    let mut why = String::new();
    for name in names {
        install.name = Some(name.clone());
        match api::call::<Preview>(cluster, post(&install, true)).await {
            Ok(_) => return Ok(name.clone()),
            // The server's advice to use --name is for the package that the user named.
            Err(failure) if failure.code == Code::Conflict => {
                let cause = failure.what.trim_end_matches("; choose another one with --name");
                cause.trim_end_matches(", or choose another name with --name").clone_into(&mut why);
            }
            Err(failure) => return Err(failure),
        }
        // Another name would start empty beside the data of this one.
        if find(cluster, name).await?.is_some_and(|kept| kept.summary.package == required.package) {
            break;
        }
    }
    let (package, option) = (clean(&required.package), clean(&required.option));
    Err(Failure::new(Code::Conflict, format!("cannot install the required package {package}: {why}")).next(format!(
        "run `proffer package install {package} --name NAME`, and give the addresses from `proffer package endpoints NAME` \
         as --set {option}=…"
    )))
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
    if let Some(vip) = endpoints.clone().find_map(|endpoint| endpoint.vip.clone()) {
        return Ok(vec![vip]);
    }
    let addresses: Vec<String> = endpoints.map(render::address).collect();
    if addresses.is_empty() {
        let (name, endpoint) = (clean(&detail.summary.name), clean(&required.endpoint));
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
    if let Some(network) = args.network.as_ref().filter(|network| *network != "host") {
        if app["container"]["docker"]["network"].is_string()
            || app["networks"][0]["mode"] == "host"
            || app["portDefinitions"].get(0).is_some()
        {
            let what = "this package's definition chooses its own network or host ports, so --network cannot isolate it";
            return Err(Failure::new(Code::Usage, what)
                .next("print the definition with --dry-run, edit it, and use `proffer service add`"));
        }
        app["networks"] = json!([{"mode": "container", "name": network}]);
    }
    let mut id = format!("/{}", app["id"].as_str().unwrap_or_default().trim_matches('/'));
    // A service can have a role other than the default only in the group of that name.
    if let Some(role) = args.role.as_ref().filter(|role| *role != "services" && !id[1..].contains('/')) {
        id = format!("/{role}{id}");
        app["id"] = json!(id);
    }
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
    service::add(cluster, app.to_string().into_bytes(), change, false, out).await
}

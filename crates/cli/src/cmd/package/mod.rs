//! `proffer package`, and the sub-commands of installed packages.

mod account;
mod change;
pub(crate) mod check;
mod install;
pub(crate) mod installed;
mod pods;
pub(crate) mod repository;
mod steps;
mod task;
mod upload;
mod viewer;
mod wait;

use std::io::Read;
use std::time::Duration;

use proffer_client::api::Request;
use proffer_marathon::PathId;
use proffer_packages::plan::records::{Detail, Summary};
use proffer_packages::{Package, merge};
use serde_json::{Value, json};

use super::Cluster;
use super::service::api;
use crate::args::package::{OptionArgs, PackageVerb};
use crate::fail::{Code, Failure};
use crate::nearest::nearest;
use crate::render::text::clean;
use crate::render::{Out, package as render, tell};

const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const OPTIONS_BYTES_MAX: u64 = 1 << 20;

pub(crate) async fn package(cluster: &Cluster, verb: PackageVerb, out: &Out) -> Result<u8, Failure> {
    match verb {
        PackageVerb::Search { words } => {
            let found = repository::catalog().into_iter().filter(|entry| {
                let about = entry.package.about();
                let text =
                    format!("{} {} {}", about.name, about.description, about.tags.join(" ")).to_lowercase();
                words.iter().all(|word| text.contains(&word.to_lowercase()))
            });
            out.list(&found.map(render::Listed::from).collect::<Vec<_>>())?;
        }
        PackageVerb::Describe { package, options: true } => {
            out.list(&repository::find(&package)?.settings())?
        }
        PackageVerb::Describe { package, .. } => render::describe(out, &repository::find(&package)?)?,
        PackageVerb::Render { package, options } => {
            let package = repository::find(&package)?;
            let given = given(&package, &options)?;
            check_client_files(&package)?;
            if package.file("plan.toml").is_some() {
                let preview = proffer_packages::plan::check(&package, &given).map_err(invalid)?;
                out.said(&preview, &render::preview(out, &preview))?;
            } else {
                out.document(&rendered_app(&package, &given)?)?;
            }
        }
        PackageVerb::Check(args) => return Box::pin(check::check(cluster, args, out)).await,
        PackageVerb::Repo(verb) => repository::repo(verb, out)?,
        PackageVerb::Install(args) => return Box::pin(install::install(cluster, args, out)).await,
        PackageVerb::List { all } => out.list(&list(cluster, all).await?)?,
        PackageVerb::Show(name) => render::show(out, &detail(cluster, &name.installed).await?)?,
        PackageVerb::Endpoints(name) => out.list(&detail(cluster, &name.installed).await?.endpoints)?,
        PackageVerb::Upgrade { name, from, keep_version, force, options, change } => {
            let old = detail(cluster, &name.installed).await?;
            let package = if keep_version {
                Package::from_files(old.files)?
            } else if let Some(from) = from {
                repository::find(&from)?
            } else {
                let next = "name its directory with --from, or change only options with --keep-version";
                repository::in_catalog(&old.summary.package, next)?
            };
            check_client_files(&package)?;
            let body = json!({"options": given(&package, &options)?, "package": package});
            let route = format!("{}?force={force}&", name.installed);
            change::update(cluster, &name.installed, ("PATCH", &route, body), change, out).await?;
        }
        PackageVerb::Rollback { name, change } => {
            let route = format!("{}/rollback?", name.installed);
            change::update(cluster, &name.installed, ("POST", &route, json!({})), change, out).await?;
        }
        PackageVerb::Uninstall { name, delete_data, yes, wait } => {
            change::uninstall(cluster, &name.installed, delete_data, yes, wait, out).await?;
        }
        PackageVerb::Pod { name, verb, kind, pods } => {
            pods::Order { name: &name.installed, kind: &kind, verb: &verb, args: &pods }
                .perform(cluster, out)
                .await?;
        }
    }
    Ok(0)
}

/// The app of a Universe package, with warnings for what `install` would refuse.
fn rendered_app(package: &Package, given: &Value) -> Result<Value, Failure> {
    let options = match package.options(given) {
        // Some packages require options that have no valid default.
        Err(error) if *given == json!({}) => {
            tell!("proffer: warning: {}", invalid(error).what);
            package.defaults()
        }
        options => options?,
    };
    let app = package.marathon_app(&options)?;
    if let Err(error) = proffer_marathon::parse_app(&app, &PathId::root()) {
        tell!("proffer: warning: the app would be refused: {}", invalid(error).what);
    }
    Ok(app)
}

fn request(method: &str, route: &str) -> Request {
    api::request(method, &format!("packages/{route}"))
}

/// The installations that the caller may see.
pub(crate) async fn list(cluster: &Cluster, all: bool) -> Result<Vec<Summary>, Failure> {
    api::items(api::call(cluster, api::request("GET", &format!("packages?all={all}"))).await?, "packages")
}

/// The same without retries, for commands that have to work without `proffer-services`.
async fn list_once(cluster: &Cluster) -> Vec<Summary> {
    let call = async {
        let response =
            cluster.admin.call_framework("marathon", api::request("GET", "packages")).await.ok()?;
        api::items(serde_json::from_slice(&response.body).ok()?, "packages").ok()
    };
    tokio::time::timeout(DRAIN_TIMEOUT, call).await.ok().flatten().unwrap_or_default()
}

/// Asks before a drain loses what only the agent's pods have.
pub(crate) async fn confirm_drain(cluster: &Cluster, agent: &str) -> Result<(), Failure> {
    let all = list_once(cluster).await.into_iter();
    change::confirm_losses(&Vec::from_iter(all.filter_map(|mut it| it.drain_loses.remove(agent)).flatten()))
}

async fn find(cluster: &Cluster, name: &str) -> Result<Option<Detail>, Failure> {
    match api::call(cluster, request("GET", name)).await {
        Err(failure) if failure.code == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

async fn detail(cluster: &Cluster, name: &str) -> Result<Detail, Failure> {
    if let Some(detail) = find(cluster, name).await? {
        return Ok(detail);
    }
    let all = list(cluster, false).await.unwrap_or_default();
    let next = match nearest(name, all.iter().map(|summary| summary.name.as_str())) {
        Some(similar) => format!("did you mean {}?", clean(similar)),
        None => "`proffer package list` shows the installed packages".into(),
    };
    Err(Failure::new(Code::NotFound, format!("no package is installed as {name}")).next(next))
}

/// The options of `--options` and `--set`.
fn given(package: &Package, args: &OptionArgs) -> Result<Value, Failure> {
    let mut given = json!({});
    if let Some(path) = &args.file {
        let unreadable = |cause: String| invalid(format!("{}: {cause}", path.display()));
        let mut bytes = Vec::new();
        let file = std::fs::File::open(path).map(|file| file.take(OPTIONS_BYTES_MAX));
        file.and_then(|mut file| file.read_to_end(&mut bytes))
            .map_err(|error| unreadable(error.to_string()))?;
        let options = proffer_marathon::read_json(&bytes).map_err(|error| unreadable(error.to_string()))?;
        for warning in proffer_marathon::repeated_keys(&bytes) {
            crate::render::tell!("warning: {}: {warning}", path.display());
        }
        merge(
            &mut given,
            Some(&options)
                .filter(|value| value.is_object())
                .ok_or_else(|| unreadable("expected a JSON object".into()))?,
        );
    }
    args.set.iter().try_for_each(|assignment| package.set(&mut given, assignment))?;
    Ok(given)
}

/// The daemon does not read these files, so they are checked before it gets the package.
fn check_client_files(package: &Package) -> Result<(), Failure> {
    package.commands()?;
    package.installation()?;
    package.layouts()?;
    Ok(())
}

fn invalid(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Usage, render::lines(&error.to_string()).replace('\n', "\n  "))
}

impl From<proffer_packages::Error> for Failure {
    fn from(error: proffer_packages::Error) -> Self {
        invalid(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_package_is_valid_and_says_what_was_tested() {
        let all = proffer_packages::built_in();
        for package in &all {
            let about = package.about();
            if let Err(error) = proffer_packages::plan::check(package, &json!({})) {
                panic!("{}: {error}", about.name);
            }
            assert!(about.tested.is_some() && !about.licenses.is_empty(), "{}", about.name);
            assert!(!package.layouts().unwrap().is_empty(), "{}", about.name);
            installed::definition(&about.name, package).unwrap().debug_assert();
            for required in package.installation().unwrap().requires {
                assert!(
                    all.iter().any(|other| other.about().name == required.package),
                    "{}",
                    required.package
                );
            }
        }
    }
}

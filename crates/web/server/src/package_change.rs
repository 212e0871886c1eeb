//! Changes of an installed package. A form performs only the change whose dry run it has shown.

use axum::response::Response;
use proffer_client::api::Request;
use proffer_packages::plan::records::{Detail, Preview};
use proffer_packages::{Package, Setting, merge};
use proffer_pages::data::Frame;
use proffer_pages::{self as html, PackageAction, PackageChange, Page, PodVerb, service_url};
use proffer_types::ErrorReason;
use proffer_types::text::hex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::forms::again;
use super::packages::{Installed, api_path, default_text, error_text, expecting, option_text, upgrade};
use super::problem::Problem;
use super::query::invalid;
use super::routes::Call;
use super::service_pages::{get, send};
use super::session::{field, lead_to};
use super::{Connection, Fault, Web};

/// `/ui/packages/NAME/…`.
pub(super) async fn page(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    name: &str,
    path: &[&str],
) -> Result<Page, Fault> {
    let (form, _) = preview(web, connection, name, path, None).await?;
    Ok(html::package_change(&frame, &form))
}

/// Performs the change if it is still the one that the reader saw. Otherwise shows the form again with the new dry run.
pub(super) async fn submit(
    Call { web, connection, body, .. }: &Call,
    name: &str,
    path: &[&str],
) -> Result<Response, Fault> {
    let (mut form, request) = preview(web, connection, name, path, Some(body)).await?;
    let refusal = match request {
        Err(problem) => Some(problem),
        Ok(_) if field(body, "action") != "apply" => None,
        Ok(_) if field(body, "reviewed") != form.digest => {
            let problem = Problem::new(
                409,
                ErrorReason::NotReviewed,
                "nothing was changed yet: the form or the package differs from the last preview",
            );
            Some(problem.advice("check what will change, and submit it again"))
        }
        Ok(_) if form.is_destructive() && field(body, "name") != form.name => Some(
            Problem::new(400, ErrorReason::NotConfirmed, "nothing was changed")
                .advice(format!("type {} to confirm", form.name)),
        ),
        Ok(request) => {
            match send(web, connection, request).await.and_then(|reply| Ok(reply.parse::<Value>()?)) {
                Ok(_) => return Ok(lead_to(&service_url(&form.name))),
                Err(Fault::Problem(problem)) => Some(problem),
                Err(other) => return Err(other),
            }
        }
    };
    form.error = refusal.as_ref().map(error_text).unwrap_or_default();
    let page = html::package_change(&web.form_frame(connection).await?, &form);
    Ok(again(refusal.map_or(200, |problem| problem.status), page))
}

/// The form with its dry run, and the request that performs the change or why it is refused.
async fn preview(
    web: &Web,
    connection: &Connection,
    name: &str,
    path: &[&str],
    submitted: Option<&[u8]>,
) -> Result<(PackageChange, Result<Request, Problem>), Fault> {
    let Installed { detail, fingerprint, .. } = get(web, connection, &api_path(name)?).await?;
    if detail.given.is_null() {
        return Err(Problem::new(403, ErrorReason::Denied, "your account may not change this package").into());
    }
    let (mut form, package) = fill(&detail, path.strip_suffix(&["submit"]).unwrap_or(path), submitted)?;
    let dry_run = async {
        let reply = send(web, connection, request(&form, &package, true)?).await?;
        Ok::<_, Fault>((reply.parse::<Preview>()?, request(&form, &package, false)?))
    };
    match dry_run.await {
        Ok((preview, request)) => {
            let state = json!([
                request.path,
                request.query,
                detail.summary.revision,
                detail.summary.changed_ms,
                preview.destroys,
                // A volume may have been replaced by another one of the same name.
                (!preview.destroys.is_empty()).then_some(&fingerprint)
            ]);
            form.digest =
                hex(&Sha256::new().chain_update(state.to_string()).chain_update(&request.body).finalize());
            form.preview = Some(preview);
            Ok((form, Ok(expecting(request, &fingerprint))))
        }
        Err(Fault::Problem(problem)) => {
            Ok((PackageChange { error: error_text(&problem), ..form }, Err(problem)))
        }
        Err(other) => Err(other),
    }
}

/// The form for a path, and the package that the installation would run.
fn fill(
    detail: &Detail,
    path: &[&str],
    submitted: Option<&[u8]>,
) -> Result<(PackageChange, Package), Problem> {
    let unknown = || Problem::new(404, ErrorReason::UnknownRoute, "there is no such page");
    let mut package =
        Package::from_files(detail.files.clone()).map_err(|error| invalid("package", &error.message))?;
    let mut free = Vec::new();
    if matches!(path, ["add"] | ["pods", _, _, "add"]) {
        let kinds = proffer_packages::plan::check(&package, &detail.given)
            .map_err(|error| invalid("package", &error.to_string()))?
            .pods;
        let unused = |kind: &String| {
            (0..).find(|index| !detail.pods.iter().any(|pod| pod.kind == *kind && pod.index == *index))
        };
        free.extend(kinds.into_iter().filter_map(|it| Some((it.kind.clone(), unused(&it.kind)?))));
    }
    let action = match path {
        ["options"] => PackageAction::Options,
        ["upgrade"] => {
            let same = || {
                Problem::new(
                    409,
                    ErrorReason::UpToDate,
                    "the built-in catalog has no other version of this package",
                )
            };
            package = upgrade(detail).ok_or_else(same)?.clone();
            PackageAction::Upgrade
        }
        ["rollback"] => PackageAction::Rollback,
        // The pods of the last phase are usually those that scale.
        ["add"] => free
            .last()
            .cloned()
            .map(|(kind, index)| PackageAction::Pod { kind, index, verb: PodVerb::Add })
            .ok_or_else(unknown)?,
        // The type becomes a segment of the API's path.
        ["pods", kind, index, verb]
            if kind.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) =>
        {
            let (index, verb) = index.parse().ok().zip(PodVerb::named(verb)).ok_or_else(unknown)?;
            PackageAction::Pod { kind: (*kind).to_owned(), index, verb }
        }
        _ => return Err(unknown()),
    };
    let has_options = matches!(action, PackageAction::Options | PackageAction::Upgrade);
    let flags = action.flags().iter().map(|(flag, _)| *flag);
    let form = PackageChange {
        name: detail.summary.name.clone(),
        versions: (detail.summary.version.clone(), package.about().version.clone()),
        options: if has_options {
            options(&package, &detail.given, submitted.unwrap_or_default())
        } else {
            Vec::new()
        },
        flags: flags.filter(|flag| submitted.is_some_and(|form| !field(form, flag).is_empty())).collect(),
        action,
        free,
        ..PackageChange::default()
    };
    Ok((form, package))
}

/// Each option with its current value and its text. A field that was not edited follows the current value, so a form
/// that has been open for a while does not undo later changes.
fn options(package: &Package, given: &Value, form: &[u8]) -> Vec<(Setting, String, String)> {
    let mut values = package.defaults();
    merge(&mut values, given);
    let option = |setting: Setting| {
        let value = setting.key.split('.').fold(&values, |value, name| &value[name]).clone();
        let current = default_text(&Setting { default: value, ..setting.clone() });
        // Browsers omit a checkbox that is not checked.
        let text = option_text(form, &format!("option.{}", setting.key))
            .or_else(|| (setting.kind == "boolean").then(|| "false".into()));
        let edited =
            option_text(form, &format!("was.{}", setting.key)).zip(text).filter(|(was, text)| was != text);
        (setting, current.clone(), edited.map_or(current, |(_, text)| text))
    };
    package.settings().into_iter().map(option).collect()
}

fn request(form: &PackageChange, package: &Package, dry_run: bool) -> Result<Request, Problem> {
    let path = api_path(&form.name)?;
    Ok(match &form.action {
        PackageAction::Options | PackageAction::Upgrade => {
            let mut options = json!({});
            for assignment in form.assignments() {
                package.set(&mut options, &assignment).map_err(|error| invalid("options", &error.message))?;
            }
            let body = json!({"options": options, "package": (form.action == PackageAction::Upgrade).then_some(package)});
            Request::new("PATCH", &format!("{path}?dry_run={dry_run}")).with_json(body.to_string())
        }
        PackageAction::Rollback => Request::new("POST", &format!("{path}/rollback?dry_run={dry_run}")),
        PackageAction::Pod { kind, index, verb } => {
            let flags = String::from_iter(form.flags.iter().map(|flag| format!("&{flag}=true")));
            Request::new(
                "POST",
                &format!("{path}/pods/{kind}/{index}/{}?dry_run={dry_run}{flags}", verb.name()),
            )
        }
    })
}

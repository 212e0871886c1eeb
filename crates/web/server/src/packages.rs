//! The dashboard's catalog, and its pages of installed packages. Like those of services, they use the API of
//! `proffer-services` as the reader.

use std::sync::LazyLock;

use axum::response::Response;
use http::StatusCode;
use proffer_client::api::Request;
use proffer_packages::plan::records::{Detail, Install, Summary};
use proffer_packages::template::{Escape, render};
use proffer_packages::{About, Package, Setting};
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Catalog, InstallForm, Page, service_url};
use proffer_types::ErrorReason;
use serde::Deserialize;
use serde_json::{Value, json};

use super::pages::page_response;
use super::problem::Problem;
use super::query::invalid;
use super::service_pages::{get, may_act, send, sentences};
use super::session::{field, lead_to};
use super::{Connection, Fault, Web};

static BUILT_IN: LazyLock<Vec<Package>> = LazyLock::new(proffer_packages::built_in);

#[derive(Deserialize)]
struct List {
    packages: Vec<Summary>,
}

/// The response of `GET /packages/NAME`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Installed {
    #[serde(flatten)]
    pub(super) detail: Detail,
    volumes: Vec<String>,
    pub(super) fingerprint: String,
}

/// The installed packages. Pages that list them also work without `proffer-services`.
pub(super) async fn installed(web: &Web, connection: &Connection) -> Vec<Summary> {
    get::<List>(web, connection, "/packages").await.map(|list| list.packages).unwrap_or_default()
}

/// `/ui/catalog`.
pub(super) async fn catalog(web: &Web, connection: &Connection, frame: &Frame, q: String) -> Page {
    let packages = BUILT_IN.iter().map(|package| package.about().clone()).collect();
    html::catalog(frame, &Catalog { packages, installed: installed(web, connection).await, q })
}

fn find(name: &str) -> Result<&'static Package, Problem> {
    let found = BUILT_IN.iter().find(|package| package.about().name == name);
    found.ok_or_else(|| {
        Problem::new(404, ErrorReason::UnknownPackage, "the built-in catalog has no such package")
    })
}

/// The built-in version of an installation's package, if its files differ.
pub(super) fn upgrade(detail: &Detail) -> Option<&'static Package> {
    find(&detail.summary.package).ok().filter(|package| json!(package) != json!(detail.files))
}

/// The text of an option's field. Browsers submit each line break as CRLF.
pub(super) fn option_text(form: &[u8], name: &str) -> Option<String> {
    super::forms::typed(form, name).map(|text| text.replace("\r\n", "\n"))
}

/// An option's default, as its field shows it.
pub(super) fn default_text(setting: &Setting) -> String {
    match &setting.default {
        Value::Null if setting.kind == "boolean" => "false".into(),
        Value::Null => String::new(),
        Value::String(text) => text.replace('\r', ""),
        other => other.to_string(),
    }
}

/// Whether an installation with these options has steps that only the CLI performs.
fn needs_cli(package: &Package, options: &Value) -> bool {
    let is_plain = package.installation().is_ok_and(|steps| {
        steps.then.is_empty() && !steps.requires.iter().any(|required| required.applies(options))
    });
    package.file("plan.toml").is_none() || !is_plain
}

/// The form with its defaults, or as it was submitted.
fn filled(package: &Package, submitted: Option<&[u8]>) -> InstallForm {
    let mut form = InstallForm {
        about: package.about().clone(),
        needs_cli: needs_cli(package, &package.defaults()),
        name: submitted.map_or_else(|| package.about().name.clone(), |form| field(form, "name")),
        role: field(submitted.unwrap_or_default(), "role"),
        ..InstallForm::default()
    };
    for setting in package.settings() {
        let (name, default) = (format!("option.{}", setting.key), default_text(&setting));
        let text = match submitted.map(|form| option_text(form, &name)) {
            Some(Some(text)) => text,
            // Browsers omit a checkbox that is not checked.
            Some(None) if setting.kind == "boolean" => "false".into(),
            _ => default.clone(),
        };
        if text != default {
            form.assignments.push(format!("{}={text}", setting.key));
        }
        form.options.push((setting, text));
    }
    form
}

/// Sends the form to `proffer-services`. Without `dry_run`, this installs the package.
async fn request<T: serde::de::DeserializeOwned>(
    web: &Web,
    connection: &Connection,
    package: &Package,
    form: &InstallForm,
    dry_run: bool,
) -> Result<T, Fault> {
    let mut options = json!({});
    for assignment in &form.assignments {
        package.set(&mut options, assignment).map_err(|error| invalid("options", &error.message))?;
    }
    if package.options(&options).is_ok_and(|all| needs_cli(package, &all)) {
        let why = "with these options it requires another package; use `proffer package install`";
        return Err(invalid("options", why).into());
    }
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let install = Install {
        name: given(&form.name),
        role: given(&form.role),
        network: None,
        package: package.clone(),
        options,
        replace_options: false,
    };
    let request =
        Request::new("POST", &format!("/packages?dry_run={dry_run}")).with_json(json!(install).to_string());
    Ok(send(web, connection, request).await?.parse()?)
}

/// Adds the installations of the package, and the result of a dry run if `preview` is set. Returns the page's status.
async fn complete(
    web: &Web,
    connection: &Connection,
    package: &Package,
    form: &mut InstallForm,
    preview: bool,
) -> Result<u16, Fault> {
    form.installed = installed(web, connection).await;
    form.installed.retain(|installed| installed.package == form.about.name);
    if preview && !form.needs_cli && may_act(connection, None) {
        match request(web, connection, package, form, true).await {
            Ok(preview) => form.preview = Some(preview),
            Err(Fault::Problem(problem)) => {
                form.error = error_text(&problem);
                return Ok(problem.status);
            }
            Err(other) => return Err(other),
        }
    }
    Ok(200)
}

/// Errors about options start with their keys, which must not be capitalized.
pub(super) fn error_text(problem: &Problem) -> String {
    if problem.advice.is_none() { problem.detail.clone() } else { sentences(problem) }
}

/// `/ui/catalog/NAME`. `live` is a request for updates, of which this page has none.
pub(super) async fn form(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    name: &str,
    live: bool,
) -> Result<Page, Fault> {
    let package = find(name)?;
    let mut form = filled(package, None);
    // A name that is taken is no error yet: the page lists the installations.
    if complete(web, connection, package, &mut form, !live).await? == 409 && !form.installed.is_empty() {
        form.error.clear();
    }
    Ok(html::install_form(&Frame { may_act: may_act(connection, None), ..frame }, &form))
}

/// Installs a package, or only checks its fit. Unless it was installed, the form is shown again with the same values.
pub(super) async fn install(
    web: &Web,
    connection: &Connection,
    name: &str,
    body: &[u8],
) -> Result<Response, Fault> {
    let package = find(name)?;
    let mut form = filled(package, Some(body));
    if form.needs_cli {
        return Err(Problem::new(
            409,
            ErrorReason::NeedsCli,
            "only `proffer package install` can install this package",
        )
        .into());
    }
    let mut refusal = None;
    if field(body, "action") == "install" {
        match request::<Detail>(web, connection, package, &form, false).await {
            Ok(detail) => return Ok(lead_to(&service_url(&detail.summary.name))),
            Err(Fault::Problem(problem)) => refusal = Some(problem),
            Err(other) => return Err(other),
        }
    }
    let mut status = complete(web, connection, package, &mut form, true).await?;
    if let Some(problem) = refusal {
        (form.error, status) = (error_text(&problem), problem.status);
    }
    let frame = Frame { may_act: may_act(connection, None), ..web.form_frame(connection).await? };
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    Ok(page_response(status, html::install_form(&frame, &form).html))
}

/// The path of an installation in the API. Its name is a DNS name, such as `kafka` or `kafka.eng`.
pub(super) fn api_path(id: &str) -> Result<String, Problem> {
    let name = id.trim_start_matches('/');
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if !name.split('.').all(is_label) {
        return Err(Problem::new(
            404,
            ErrorReason::UnknownPackage,
            "no package is installed under this name",
        ));
    }
    Ok(format!("/packages/{name}"))
}

/// `/ui/services/NAME`, if that is a package.
pub(super) async fn one(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    registry: &proffer_queries::seen::Seen,
    id: &str,
) -> Result<Page, Fault> {
    let Installed { detail, volumes, fingerprint } = get(web, connection, &api_path(id)?).await?;
    let about = detail.files.get("package.json").and_then(|text| serde_json::from_str::<About>(text).ok());
    // Viewers get no context, and so no notes.
    let notes = about.and_then(|about| about.post_install_notes).filter(|_| !detail.context.is_null());
    let notes =
        notes.and_then(|notes| render(&notes, &detail.context, Escape::None).ok()).unwrap_or_default();
    let frame = Frame { may_act: may_act(connection, Some(&detail.summary.role)), ..frame };
    let usage = web.usage.history(registry, &detail.framework, &detail.summary.role);
    let upgrade = upgrade(&detail).map(|package| package.about().version.as_str());
    Ok(html::package(&frame, &detail, &notes, &usage, upgrade, (&volumes, &fingerprint)))
}

/// The request for the form that uninstalls a package.
pub(super) fn uninstall(id: &str, form: &[u8]) -> Result<Request, Problem> {
    let path = api_path(id)?;
    if field(form, "name") != id.trim_start_matches('/') {
        return Err(invalid("name", "does not match the package's name, so nothing was uninstalled"));
    }
    let target = format!("{path}?delete_data={}", !field(form, "delete_data").is_empty());
    Ok(expecting(Request::new("DELETE", &target), &field(form, "expect")))
}

/// Adds the precondition of a change. An empty one matches no installation.
pub(super) fn expecting(request: Request, fingerprint: &str) -> Request {
    let query = form_urlencoded::Serializer::new(request.query).append_pair("expect", fingerprint).finish();
    Request { query, ..request }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_fields_become_options() {
        let config = json!({"properties": {
            "tls": {"type": "boolean", "default": true},
            "motd": {"type": "string", "default": "a"},
            "node": {"properties": {"mem": {"type": "integer", "default": 64}}},
        }});
        let files = [("package.json", json!({"name": "x", "version": "1"})), ("config.json", config)];
        let package =
            Package::from_files(files.map(|(path, json)| (path.to_owned(), json.to_string())).into())
                .unwrap();
        let changed = |form: &str| filled(&package, Some(form.as_bytes())).assignments;
        assert!(filled(&package, None).assignments.is_empty());
        assert!(changed("option.tls=true&option.motd=a&option.node.mem=64").is_empty());
        assert_eq!(
            changed("option.motd=+%22b%26&option.node.mem=9"),
            ["motd= \"b&", "node.mem=9", "tls=false"]
        );
    }
}

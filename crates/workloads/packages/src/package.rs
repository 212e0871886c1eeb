//! The files of a package, and the app of a Universe package.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Error, template};

/// The most bytes that a package's files have together.
pub const BYTES_MAX: usize = 256 << 10;
/// The most files of a package.
pub const FILES_MAX: usize = 64;

const APP: &str = "marathon.json.mustache";

/// A package. In JSON it is an object with the text of each file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, String>", into = "BTreeMap<String, String>")]
pub struct Package {
    files: BTreeMap<String, String>,
    about: About,
    schema: Value,
    resource: Value,
}

/// The content of `package.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all(deserialize = "camelCase"))]
pub struct About {
    /// The name in the catalog, and the default name of an installation.
    pub name: String,
    /// The version of the software that runs.
    pub version: String,
    /// One or two sentences.
    pub description: String,
    /// More words for searching.
    pub tags: Vec<String>,
    /// The software's licenses.
    pub licenses: Vec<License>,
    /// The software's home page.
    pub website: Option<String>,
    /// Shown before the confirmation.
    pub pre_install_notes: Option<String>,
    /// Shown after the installation.
    pub post_install_notes: Option<String>,
    /// Shown after the removal.
    pub post_uninstall_notes: Option<String>,
    /// By pod type, what is lost when a task stops, such as `all running jobs`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stop_loses: BTreeMap<String, String>,
    /// What was tested, and on which image.
    pub tested: Option<String>,
    /// The versions that this one can replace; `*` is any.
    pub upgrades_from: Vec<String>,
    /// The versions that can replace this one.
    pub downgrades_to: Vec<String>,
}

/// A software license.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct License {
    /// Its name or SPDX identifier.
    pub name: String,
    /// Where its text is.
    pub url: String,
}

impl Package {
    /// Reads a package from the text of its files, by relative path.
    ///
    /// # Errors
    /// If it is too large, or a JSON file is missing or malformed.
    pub fn from_files(mut files: BTreeMap<String, String>) -> Result<Self, Error> {
        let bytes: usize = files.iter().map(|(path, text)| path.len() + text.len()).sum();
        if files.len() > FILES_MAX || bytes > BYTES_MAX {
            let count = files.len();
            let limit = format!("at most {FILES_MAX} files and {BYTES_MAX} bytes are allowed");
            return Err(Error::new(format!("the package has {count} files and {bytes} bytes; {limit}")));
        }
        // Editors on Windows add a byte order mark and carriage returns, which break JSON and scripts.
        for text in files.values_mut() {
            *text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        }
        let object = |path: &str| match files.get(path).map_or("{}", String::as_str).parse::<Value>() {
            Ok(value @ Value::Object(_)) => Ok(value),
            Ok(_) => Err(Error::in_file(path, "expected a JSON object")),
            Err(error) => Err(Error::in_file(path, error)),
        };
        let about = About::deserialize(object("package.json")?)
            .map_err(|error| Error::in_file("package.json", error))?;
        let is_name = about.name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && about.name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if !is_name || about.version.is_empty() {
            return Err(Error::in_file(
                "package.json",
                "needs a `version`, and a `name` of letters, digits and dashes",
            ));
        }
        Ok(Self { about, schema: object("config.json")?, resource: object("resource.json")?, files })
    }

    /// The text of a file.
    pub fn file(&self, path: &str) -> Option<&str> {
        self.files.get(path).map(String::as_str)
    }

    /// The content of `package.json`.
    pub fn about(&self) -> &About {
        &self.about
    }

    /// The content of `resource.json`, or an empty object.
    pub fn resource(&self) -> &Value {
        &self.resource
    }

    pub(crate) fn schema(&self) -> &Value {
        &self.schema
    }

    /// Whether an installation of `installed` may be changed to this package.
    pub fn may_replace(&self, installed: &Self) -> bool {
        let (new, old) = (&self.about, &installed.about);
        let lists = |versions: &[String], version: &str| {
            versions.iter().any(|listed| listed == "*" || listed == version)
        };
        new.name == old.name
            && (new.version == old.version
                || lists(&new.upgrades_from, &old.version)
                || lists(&old.downgrades_to, &new.version))
    }

    /// The Marathon app of a Universe package, with the labels that DC/OS adds.
    ///
    /// # Errors
    /// If the package has no template, or it does not render to a JSON object.
    pub fn marathon_app(&self, options: &Value) -> Result<Value, Error> {
        let template =
            self.file(APP).ok_or_else(|| Error::new(format!("{} has no {APP}", self.about.name)))?;
        let mut context = options.clone();
        crate::merge(&mut context, &json!({"resource": self.resource}));
        let text =
            template::render_universe(template, &context).map_err(|error| Error::in_file(APP, error))?;
        let mut app: Value = serde_json::from_str(&text)
            .map_err(|error| Error::in_file(APP, format!("the rendered text is not JSON: {error}")))?;
        if !app.is_object() {
            return Err(Error::in_file(APP, "the rendered text is not a JSON object"));
        }
        let metadata: Value =
            self.file("package.json").and_then(|text| text.parse().ok()).unwrap_or_default();
        let encoded = |value: &Value| STANDARD.encode(value.to_string());
        let labels = json!({
            "DCOS_PACKAGE_NAME": self.about.name,
            "DCOS_PACKAGE_VERSION": self.about.version,
            "DCOS_PACKAGE_SOURCE": "proffer",
            "DCOS_PACKAGE_METADATA": encoded(&metadata),
            "DCOS_PACKAGE_OPTIONS": encoded(options),
            "DCOS_PACKAGE_DEFINITION": encoded(&json!({"metadata": metadata, "resource": self.resource})),
        });
        crate::merge(&mut app, &json!({"labels": labels}));
        Ok(app)
    }
}

impl TryFrom<BTreeMap<String, String>> for Package {
    type Error = Error;

    fn try_from(files: BTreeMap<String, String>) -> Result<Self, Error> {
        Self::from_files(files)
    }
}

impl From<Package> for BTreeMap<String, String> {
    fn from(package: Package) -> Self {
        package.files
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn package(files: &[(&str, &str)]) -> Result<Package, Error> {
        let all = [("package.json", r#"{"name": "web", "version": "1"}"#)].iter().chain(files);
        Package::from_files(all.map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect())
    }

    #[test]
    fn a_universe_package_renders_with_resources_and_labels() {
        let package = package(&[
            ("config.json", "\u{feff}{\"properties\": {\"motd\": {\"default\": \"say \\\"hi\\\"\"}}}\r\n"),
            ("resource.json", r#"{"image": "nginx"}"#),
            (APP, r#"{"cmd": "{{motd}}", "image": "{{resource.image}}", "labels": {"own": "1"}}"#),
        ]);
        let package = package.unwrap();
        let options = package.options(&Value::Null).unwrap();
        let app = package.marathon_app(&options).unwrap();
        assert_eq!((&app["cmd"], &app["image"]), (&json!("say \"hi\""), &json!("nginx")));
        assert_eq!(
            (&app["labels"]["own"], &app["labels"]["DCOS_PACKAGE_NAME"]),
            (&json!("1"), &json!("web"))
        );
        let stored = STANDARD.decode(app["labels"]["DCOS_PACKAGE_OPTIONS"].as_str().unwrap()).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&stored).unwrap(), options);
    }

    #[test]
    fn broken_packages_name_the_file() {
        let error = |path, text: &str| {
            package(&[(path, text)]).and_then(|package| package.marathon_app(&json!({}))).unwrap_err().message
        };
        assert!(error("config.json", "{").starts_with("config.json: EOF"));
        assert!(error("package.json", r#"{"name": "../a", "version": "1"}"#).contains("`name`"));
        assert!(error(APP, "[]").ends_with("not a JSON object"));
        assert!(error("files/big", &"x".repeat(BYTES_MAX)).contains("at most 64 files"));
    }

    #[test]
    fn versions_change_only_along_declared_paths() {
        let version =
            |text: &str| package(&[("package.json", &format!(r#"{{"name": "web", {text}}}"#))]).unwrap();
        let (one, two) = (version(r#""version": "1""#), version(r#""version": "2", "upgradesFrom": ["1"]"#));
        assert!(two.may_replace(&one) && two.may_replace(&two) && !one.may_replace(&two));
        assert!(one.may_replace(&version(r#""version": "3", "downgradesTo": ["*"]"#)));
    }
}

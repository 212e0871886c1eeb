//! Runs rustdoc on the metadata that clippy has built.
//!
//! Its JSON output needs `RUSTC_BOOTSTRAP`. Given to cargo, that variable would rerun build scripts and rebuild everything.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use super::output;
use super::rust::{array, text};
use crate::{lint, workspace};

pub(super) struct Rustdoc {
    /// Cargo's messages about what it has built.
    messages: Vec<Value>,
    metadata: Value,
}

impl Rustdoc {
    pub(super) fn new() -> Result<Self> {
        let mut clippy = workspace::cargo();
        clippy.args(["clippy", "--message-format=json-render-diagnostics"]).args(&lint::CLIPPY[1..]);
        let messages = output(clippy).context("the Rust API can only be listed once clippy passes")?;
        let mut metadata = workspace::cargo();
        metadata.args(["metadata", "--format-version=1", "--filter-platform=host-tuple"]);
        Ok(Self {
            messages: messages.lines().map(serde_json::from_str).collect::<Result<_, _>>()?,
            metadata: serde_json::from_str(&output(metadata)?)?,
        })
    }

    /// Libraries that were only checked, and procedural macros. Those with an rlib are for build scripts.
    fn libraries(&self) -> impl Iterator<Item = &Value> {
        self.messages.iter().filter(|it| {
            let is_checked = text(&it["filenames"][0]).ends_with(".rmeta") && it["profile"]["test"] == false;
            let kind = text(&it["target"]["kind"][0]);
            kind == "proc-macro" || (kind.ends_with("lib") && is_checked)
        })
    }

    /// The documentation of a crate of the workspace.
    pub(super) fn json(&self, name: &str) -> Result<Value> {
        let own = self
            .libraries()
            .find(|it| it["target"]["name"] == name)
            .with_context(|| format!("find {name}"))?;
        let (target, package) = (&own["target"], &own["package_id"]);
        let mut rustdoc = command();
        rustdoc.args(["--cap-lints=allow", "--crate-type=lib", "--crate-name", name]);
        rustdoc.args(["--edition", text(&target["edition"]), text(&target["src_path"])]);
        // Cargo gives each crate a directory of its own.
        let dirs = self.libraries().filter_map(|it| Path::new(text(&it["filenames"][0])).parent());
        rustdoc.args(dirs.map(|dir| format!("-Ldependency={}", dir.display())));
        rustdoc.args(array(&own["features"]).map(|feature| format!("--cfg=feature={feature}")));
        rustdoc.env("CARGO_PKG_VERSION", env!("CARGO_PKG_VERSION"));
        let built = self.messages.iter().filter(|it| it["package_id"] == *package);
        rustdoc.envs(built.filter_map(|it| Some(("OUT_DIR", it["out_dir"].as_str()?))));
        let nodes = array(&self.metadata["resolve"]["nodes"]).filter(|node| node["id"] == *package);
        for dependency in nodes.flat_map(|node| array(&node["deps"])) {
            if let Some(library) = self.libraries().find(|it| it["package_id"] == dependency["pkg"]) {
                rustdoc.arg(format!(
                    "--extern={}={}",
                    text(&dependency["name"]),
                    text(&library["filenames"][0])
                ));
            }
        }
        Ok(serde_json::from_str(&output(rustdoc)?)?)
    }
}

/// A rustdoc that prints JSON.
pub(super) fn command() -> Command {
    let mut rustdoc = Command::new("rustdoc");
    rustdoc.current_dir(workspace::root()).env("RUSTC_BOOTSTRAP", "1");
    rustdoc.args(["-Zunstable-options", "--output-format=json", "--document-hidden-items", "-o", "-"]);
    rustdoc
}

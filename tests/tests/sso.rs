//! Signing in with OpenID Connect providers. The scenarios are in `tests/browser/sso`.

use std::fs;
use std::time::Duration;

use proffer_tests::cluster::program;
use tokio::process::Command;

use crate::dev::{Dev, free_ports};
use crate::python::{done, kept, online, repository};

const KEYCLOAK: &str = "26.7.3";
const LIMIT: Duration = Duration::from_secs(25 * 60);

async fn run(scenario: &str, masters: &str, arguments: &[&str]) {
    let (script, browser) = match crate::browser::script().await {
        Ok(found) => found,
        Err(why) => return println!("SKIPPED: {why}"),
    };
    let dir = tempfile::tempdir().expect("a directory");
    fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("it is ours");
    std::os::unix::fs::symlink(script.with_file_name("node_modules"), dir.path().join("node_modules"))
        .expect("a link");
    for file in fs::read_dir(repository("tests/browser/sso")).expect("the scenarios").flatten() {
        fs::copy(file.path(), dir.path().join(file.file_name())).expect("a copy");
    }
    let (port, state) = (free_ports().to_string(), format!("--dir={}/cluster", dir.path().display()));
    let mut dev =
        Dev::start(dir.path(), &["--secure", "--port", &port, "--masters", masters, "--agents=1", &state])
            .await;
    let line = dev.lines.next_line().await.expect("text").expect("the administrator's token");
    let mut node = Command::new("node");
    node.arg(scenario).args(arguments).current_dir(dir.path());
    node.env("PROFFER", program("proffer")).env("MASTERS", &dev.masters).env("CHROMIUM", browser);
    node.env("ADMIN_TOKEN", crate::secured::tokens(&line, "pft_").remove(0));
    done(&mut node, LIMIT).await.unwrap_or_else(|problems| panic!("{problems}"));
    dev.interrupt().await;
}

#[tokio::test]
async fn people_sign_in_through_failovers_and_new_keys_in_a_browser() {
    run("people.mjs", "3", &["oidc-provider"]).await;
}

#[tokio::test]
#[ignore = "starts Keycloak; `cargo xtask test --long` runs it"]
async fn people_sign_in_with_keycloak() {
    let mut maven = online("mvn");
    maven.args(["--batch-mode", "--quiet", "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy"]);
    maven.arg(format!("-Dartifact=org.keycloak:keycloak-quarkus-dist:{KEYCLOAK}:tar.gz"));
    maven.arg(format!("-DoutputDirectory={}", kept("keycloak").display()));
    if let Err(why) = done(&mut maven, LIMIT).await {
        return println!("SKIPPED: {why}");
    }
    let archive = kept("keycloak").join(format!("keycloak-quarkus-dist-{KEYCLOAK}.tar.gz"));
    run("people.mjs", "3", &["keycloak", &archive.to_string_lossy()]).await;
}

#[tokio::test]
async fn wrong_responses_of_a_provider_are_refused_in_a_browser() {
    run("refusals.mjs", "1", &[]).await;
}

#[tokio::test]
async fn a_pipeline_exchanges_only_its_own_identity_token() {
    run("pipelines.mjs", "1", &[]).await;
}

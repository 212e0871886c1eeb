use std::path::Path;

use serde_json::json;

use super::{compose, web};
use crate::listed_files;

#[test]
fn an_included_project_has_its_own_directory_and_variables() {
    let db = "services: {db: {image: 'pg:$TAG', environment: [OWN], env_file: more.env, volumes: ['./a.conf:/a:ro'], cap_drop: [CHOWN]}}";
    let db = compose(
        "include: [db/compose.yaml, {path: [again.yaml]}]\nservices: {web: {image: nginx, depends_on: [db]}}",
    )
    .file("again.yaml", "include: [db/compose.yaml]")
    .file("db/compose.yaml", db)
    .file(".env", "TAG=outer")
    .file("db/.env", "TAG=inner\nOWN=1")
    .file("db/more.env", "MORE=2")
    .file("db/a.conf", "text")
    .app("db");
    let docker = &db["container"]["docker"];
    assert_eq!(
        json!([docker["image"], docker["parameters"], db["env"], db["labels"]["PROFFER_FILE:/a"]]),
        json!(["pg:outer", [{"key": "cap-drop", "value": "CHOWN"}, {"key": "docker-defaults", "value": "true"}], {"OWN": "1", "MORE": "2"}, "text"])
    );
}

#[test]
fn the_variables_of_an_included_project_are_not_copied() {
    let project = compose("include: [{path: db.yaml, env_file: vars}]")
        .file("db.yaml", "services: {db: {image: pg, volumes: ['./vars:/vars:ro']}}")
        .file("vars", "PASSWORD=1")
        .project();
    assert!(project.secrets.len() == 1 && !project.definition().to_string().contains("PASSWORD"));
}

#[test]
fn a_service_extends_others_across_files() {
    let base = "services: {b: {extends: c, environment: [A=b, B=b]}, c: {extends: {file: more/d.yaml, service: d}, user: c}}";
    let app = web("extends: {file: lib/base.yaml, service: b}, environment: {A: web}, user: !reset null")
        .file("lib/base.yaml", base)
        .file("lib/more/d.yaml", "services: {d: {image: other, command: run, env_file: [{path: ../d.env}]}}")
        .file("lib/d.env", "D=d")
        .app("web");
    assert_eq!(
        json!([app["container"]["docker"]["image"], app["args"], app["env"], app["user"]]),
        json!(["nginx", ["run"], {"A": "web", "B": "b", "D": "d"}, null])
    );
}

#[test]
fn broken_references_are_refused() {
    web("extends: web").assert_refused(&[("services.web.extends", "cycle")]);
    for (entry, path, cause) in [
        ("loop.yaml", "include[0]", "cycle"),
        ("none.yaml", "include[0]", "no file './none.yaml'"),
        ("'oci://example.org/a'", "include[0]", "download it"),
        ("{path: []}", "include[0].path", "is a list"),
        ("typo.yaml", "servces", "did you mean services"),
    ] {
        web("")
            .then(format!("include: [{entry}]"))
            .file("loop.yaml", "include: [loop.yaml]")
            .file("typo.yaml", "servces: {}")
            .assert_refused(&[(path, cause)]);
    }
}

#[test]
fn includes_that_multiply_are_cut_off() {
    let machine = (0..30).fold(compose("include: [f0]").file("f30", "{}"), |machine, level| {
        machine.file(&format!("f{level}"), format!("include: [f{0}, f{0}]", level + 1))
    });
    let refusals = crate::translate(&machine.input, &machine).unwrap_err();
    assert!(refusals.0[0].message.contains("16 MiB"), "{refusals:?}");
}

#[test]
fn compose_file_comes_from_the_environment_and_then_from_dotenv() {
    let machine = compose("").file(".env", "COMPOSE_FILE=a.yaml:/b.yaml");
    assert_eq!(listed_files(&machine.input, &machine), ["/home/shop/a.yaml", "/b.yaml"].map(Path::new));
    let machine = machine.variable("COMPOSE_FILE", "/c;/d").variable("COMPOSE_PATH_SEPARATOR", ";");
    assert_eq!(listed_files(&machine.input, &machine), ["/c", "/d"].map(Path::new));
}

#[test]
fn an_env_file_sees_the_environment_of_its_service() {
    assert_eq!(web("environment: [A=1], env_file: vars").file("vars", "B=$A").app("web")["env"]["B"], "1");
}

//! Docker's defaults, and the services that keep those of release 0.5.

use proffer_marathon::project::ImageFacts;
use serde_json::{Value, json};

use super::{Machine, compose, web};

const KEYS: &str = "tty: true, volumes: [./id_rsa:/key:ro, ./motto:/motto:ro]";

fn machine(keys: &str) -> Machine {
    let mut machine = web(keys).file("id_rsa", "key").file("motto", "hello");
    machine
        .input
        .images
        .insert("nginx".into(), ImageFacts { volumes: vec!["/tmp".into()], ..ImageFacts::default() });
    machine
}

fn deployed(keys: &str, app: &Value) -> Machine {
    let mut machine = machine(keys);
    machine.input.survey.deployed.insert("/shop/web".parse().unwrap(), app.clone());
    machine
}

fn parameters(app: &Value) -> Vec<String> {
    let all = app["container"]["docker"]["parameters"].as_array().unwrap();
    all.iter()
        .map(|it| format!("{}={}", it["key"].as_str().unwrap(), it["value"].as_str().unwrap()))
        .collect()
}

#[test]
fn a_deployed_service_keeps_its_defaults_whatever_the_cluster_has() {
    let new = machine(KEYS).app("web");
    assert_eq!(
        parameters(&new),
        ["tty=true", "file-mode=/key:mode=600,uid=1000,gid=100", "docker-defaults=true"]
    );
    assert_eq!(
        (&new["labels"]["PROFFER_RESTART"], &new["container"]["volumes"]),
        (&json!("on-failure"), &json!([]))
    );

    let mut upgraded = machine(KEYS);
    upgraded.input.survey.has_0_5_defaults = true;
    let old = upgraded.app("web");
    assert!(parameters(&old).is_empty() && old["labels"]["PROFFER_RESTART"].is_null());
    assert_eq!(old["container"]["volumes"][0]["containerPath"], "/tmp");
    for (app, has_0_5_defaults) in [(&old, false), (&new, true)] {
        let mut again = deployed(KEYS, app);
        again.input.survey.has_0_5_defaults = has_0_5_defaults;
        assert_eq!(again.app("web"), *app);
    }
    for start in [
        "services.web: has no restart policy",
        "services.web.tty: is ignored",
        "services.web: gets its read-only",
    ] {
        deployed(KEYS, &old).assert_warns(start);
    }

    let changed = deployed(&format!("{KEYS}, x-proffer: {{docker_defaults: true}}"), &old).app("web");
    assert_eq!(
        (parameters(&changed), &changed["container"]["volumes"]),
        (parameters(&new), &old["container"]["volumes"])
    );
    assert_eq!(machine(&format!("{KEYS}, x-proffer: {{docker_defaults: false}}")).app("web"), old);
}

#[test]
fn only_a_single_instance_without_a_policy_can_finish() {
    for keys in [
        "restart: always",
        "scale: 2",
        "deploy: {mode: global}",
        "x-proffer: {autoscale: {max: 2, cpu: 50%}}",
    ] {
        assert!(web(keys).app("web")["labels"]["PROFFER_RESTART"].is_null(), "{keys}");
    }
}

#[test]
fn only_volumes_with_a_source_can_be_borrowed() {
    let project = |lender: &str| {
        compose(format!(
            "services: {{db: {{image: db, {lender}}}, web: {{image: web, volumes_from: [db]}}}}\nvolumes: {{data: }}"
        ))
    };
    let app = project("volumes: [data:/data]").app("web");
    assert_eq!(app["dependencies"], json!(["/shop/db"]));
    assert!(app["labels"]["PROFFER_VOLUME:/data"].as_str().unwrap().starts_with("shop__volume.data"));
    project("volumes: [/data]")
        .assert_refused(&[("services.web.volumes_from[0]", "mount a named volume there")]);
    let mut machine = project("");
    machine
        .input
        .images
        .insert("db".into(), ImageFacts { volumes: vec!["/srv".into()], ..ImageFacts::default() });
    machine.assert_refused(&[("services.web.volumes_from[0]", "the anonymous volume at '/srv'")]);
}

//! The settings in labels.

use serde_json::{Value, json};

use super::{app, paths, try_app};
use crate::status::Setup;
use crate::{Invalid, Options, PathId, Service, Sizing, Spec, Tree, Version, labels, parse_pod};

fn pod(labels: &Value, own: &Value) -> Result<Spec, Invalid> {
    let resources = json!({"cpus": 1, "mem": 32, "gpus": 2});
    let member =
        json!({"name": "a", "labels": own, "resources": resources, "exec": {"command": {"shell": "a"}}});
    Ok(parse_pod(&json!({"id": "web", "labels": labels, "containers": [member]}), &PathId::root())?.0.into())
}

#[test]
fn each_label_restarts_instances_or_not() {
    let both = |labels: Value| [app(json!({"labels": labels})).into(), pod(&labels, &json!({})).unwrap()];
    for (key, value, restarts) in [
        ("PROFFER_AUTOSCALE", "max=3,cpu=0.5", false),
        ("PROFFER_PROGRESS_DEADLINE", "1m", false),
        ("PROFFER_AUTO_REVERT", "true", false),
        ("PROFFER_CANARY", "1", false),
        ("PROFFER_MIN_HEALTHY", "1s", false),
        ("PROFFER_BLUE_GREEN", "true", false),
        ("PROFFER_FILE:a", "text", true),
        ("PROFFER_COPIED_DIRS", "[]", false),
        ("PROFFER_ALIASES", "db", true),
        ("PROFFER_PLAIN_ENV", "true", true),
        ("PROFFER_PINNED", "true", true),
        ("PROFFER_PER_AGENT", "true", true),
        ("PROFFER_TIMEOUT", "1h", true),
        ("PROFFER_CANARY_NOTE", "1", true),
        ("com.docker.compose.project", "shop", true),
        ("team", "a", true),
    ] {
        for (old, new) in both(json!({})).iter().zip(&both(json!({key: value}))) {
            assert_eq!(
                [Spec::needs_restart(old, new), Spec::needs_restart(new, old)],
                [restarts; 2],
                "{key}"
            );
        }
    }
}

#[test]
fn a_stored_service_keeps_its_spelling_and_its_configuration() {
    let labels =
        json!({"PROFFER_AUTOSCALE": " max=3, cpu=50%", "PROFFER_PLAIN_ENV": "TRUE", "PROFFER_FILE:a": "b"});
    let given = json!({"role": "services", "portDefinitions": [], "labels": labels});
    let mut stored = json!(Service::new(app(given.clone()).into(), Version(1_000)));
    assert_eq!(stored["spec"]["app"]["labels"], labels);
    let service: Service = serde_json::from_value(stored.clone()).unwrap();
    assert!(matches!(service.spec.sizing(), Sizing::Auto(it) if it.max == 3));

    let tree = Tree::from_parts([service.into()], []);
    let mut edit = tree.edit(Version(2_000), &Options::default());
    edit.put(app(given));
    assert_eq!(json!(*edit.finish().unwrap().services()["/web"]), stored);

    stored["spec"]["app"]["labels"]["PROFFER_AUTOSCALE"] = json!("malformed");
    assert_eq!(serde_json::from_value::<Service>(stored).unwrap().spec.sizing(), Sizing::Fixed);
}

#[test]
fn a_viewers_copy_has_no_text_of_a_file_and_cannot_be_deployed() {
    let mut copy = json!({"PROFFER_FILE:a": "hunter2", "team": labels::HIDDEN, "PROFFER_CANARY": "1"});
    let parsed = app(json!({"labels": copy})).labels;
    assert_eq!(json!(parsed.visible(true)), copy);
    labels::redact(&mut copy);
    assert_eq!(json!(parsed.visible(false)), copy);
    assert_eq!(paths(&try_app(json!({"labels": copy})).unwrap_err()), ["/labels/PROFFER_FILE:a"]);
    let both = ["/labels/PROFFER_FILE:a", "/containers(0)/labels/PROFFER_FILE:a"];
    assert_eq!(paths(&pod(&copy, &copy).unwrap_err()), both);
}

#[test]
fn the_setup_presents_settings_as_fields() {
    let shared = json!({"PROFFER_FILE:/a": "abc", "PROFFER_ALIASES": "DB, sql,", labels::PROJECT: "shop"});
    let spec = pod(&shared, &json!({"PROFFER_FILE:b": ""})).unwrap();
    let files = json!([
        {"path": "/a", "container": null, "size_bytes": 3}, {"path": "b", "container": "a", "size_bytes": 0},
    ]);
    let expected =
        json!({"gpus": 2, "network": null, "aliases": ["db", "sql"], "files": files, "project": "shop"});
    assert_eq!(json!(Setup::of(&spec, true)), expected);
    assert_eq!(Setup::of(&spec, false).files[0].size_bytes, None);
    assert_eq!(labels::listed(spec.labels()).count(), 0);
}

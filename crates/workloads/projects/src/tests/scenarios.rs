use proffer_marathon::project::RolloutRequest;

use super::model::{Model, app, deploy, id, migrate, shop, spec};
use crate::Manifest;

fn deployed() -> Model {
    let mut model = Model::new();
    model.add(vec![deploy("db", "v1"), deploy("web", "v1")], false);
    model.settle();
    assert_eq!(model.census(), "db=v1 web=v1");
    model
}

fn migrating() -> Model {
    let mut model = deployed();
    model.add(vec![migrate("migrate", "v2"), deploy("web", "v2")], false);
    model.work();
    assert_eq!(model.migrations, ["v2"]);
    model
}

#[test]
fn a_write_during_a_migration_wins_even_if_it_changes_nothing() {
    for cmd in ["v3", "v1"] {
        let mut model = migrating();
        model.put(spec(&app("web", cmd)));
        model.fail_over();
        model.settle();
        assert_eq!(model.census(), format!("db=v1 web={cmd}"));
        assert_eq!(model.status().error.unwrap(), "ada has changed /shop/web meanwhile");
    }
}

#[test]
fn a_write_to_another_service_of_the_group_ends_nothing() {
    let (mut model, mut tool) = (migrating(), app("tool", "v1"));
    tool["labels"].take();
    model.put(spec(&tool));
    model.settle();
    assert_eq!(model.census(), "db=v1 tool=v1 web=v2");
}

#[test]
fn a_removed_project_does_not_return_with_a_new_service() {
    let mut model = deployed();
    model.add(vec![migrate("migrate", "v2"), deploy("new", "v2")], false);
    model.work();
    model.remove_group();
    model.settle();
    assert_eq!(model.census(), "");
}

#[test]
fn a_migration_waits_for_a_renamed_or_removed_one() {
    for is_removed in [false, true] {
        let mut model = migrating();
        if is_removed {
            model.remove_job("shop.migrate");
        }
        model.add(vec![migrate("upgrade", "v3"), deploy("web", "v3")], false);
        model.work();
        assert!(model.status().warnings[0].contains("shop.migrate"));
        model.settle();
        assert_eq!(model.census(), "db=v1 web=v3");
    }
}

#[test]
fn cancelling_a_rename_resumes_the_old_service() {
    for replaces in [false, true] {
        let mut model = deployed();
        model.add(vec![deploy("db2", "bad")], replaces);
        model.settle();
        assert_eq!(model.census(), "web=v1");
        model.fail_over();
        model.cancel("db2");
        model.settle();
        assert_eq!(model.census(), "db=v1 web=v1");
    }
}

#[test]
fn a_service_that_a_user_has_scaled_to_0_is_not_resumed() {
    let mut model = deployed();
    model.add(vec![deploy("db2", "bad")], false);
    model.settle();
    model.put(model.desired.tree().get(&id("db")).unwrap().spec.clone());
    model.cancel("db2");
    model.settle();
    assert_eq!(model.census(), "web=v1");
}

#[test]
fn a_manifest_stays_in_its_group() {
    let request = |step| RolloutRequest { steps: vec![deploy("web", "v1"), step], ..Default::default() };
    let outside = RolloutRequest { remove: [(id("/ads/web"), 0)].into(), ..request(deploy("db", "v1")) };
    for (request, cause) in [
        (request(deploy("web", "v2")), "defined twice"),
        (request(deploy("/ads/web", "v1")), "/ads/web"),
        (request(migrate("inner.job", "v1")), "must be in the group"),
        (outside, "must be in the group"),
    ] {
        let message = Manifest::parse(&shop(), &request).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
}

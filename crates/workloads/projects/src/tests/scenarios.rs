use proffer_marathon::labels;
use proffer_marathon::project::{Prune, RolloutRequest, Step};
use serde_json::json;

use super::model::{KEY, Model, app, deploy, id, migrate, shop, spec, with_key};
use crate::{Manifest, bridge};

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

fn web(cmd: &str, key: &str) -> Step {
    Step::Deploy(vec![with_key(app("web", cmd), key)])
}

#[test]
fn a_failed_release_leaves_the_old_one_its_secret() {
    for (migration, cmd, put) in [("bad", "v2", None), ("v2", "bad", None), ("bad", "v2", Some("put"))] {
        let mut model = Model::new();
        model.add(vec![web("v1", "old")], false);
        model.settle();
        let old = model.desired.tree().get(&id("web")).unwrap().spec.clone();
        model.add(vec![migrate("migrate", migration), web(cmd, "new")], false);
        model.work();
        assert_eq!([&model.secrets[KEY], model.key_for(&old)], ["new", "old"]);
        model.secrets.extend(put.map(|it| (KEY.into(), it.into())));
        model.settle();
        if cmd == "bad" {
            assert_eq!(model.key_for(&old), "old");
            model.cancel("web");
            model.settle();
        }
        assert_eq!([&model.secrets[KEY], model.key_for(&old)], [put.unwrap_or("old"); 2]);
        assert!(model.projects.get(&shop()).unwrap().is_settled());
    }
}

#[test]
fn a_rollback_restores_the_last_other_revision_that_worked() {
    let mut model = Model::new();
    for steps in [
        vec![deploy("db", "v1"), migrate("migrate", "v1"), web("v1", "one")],
        vec![deploy("db2", "v2"), migrate("migrate", "v2"), deploy("cache", "v2"), web("v2", "two")],
        vec![deploy("db2", "v2"), migrate("migrate", "bad"), deploy("cache", "v2"), web("v3", "three")],
    ] {
        model.submit(steps, false, Prune::WhenHealthy, None);
        model.settle();
    }
    for (census, key, job) in [("cache=v2 db2=v2 web=v2", "two", "v2"), ("db=v1 web=v1", "one", "v1")] {
        model.fail_over();
        model.roll_back().unwrap();
        model.settle();
        assert_eq!([&model.census(), &model.secrets[KEY]], [census, key]);
        assert_eq!(model.jobs.specs().map(super::model::cmd).next(), Some(job));
    }
    assert_eq!(model.migrations, ["v1", "v2", "bad"]);
}

#[test]
fn pruning_waits_for_health_and_for_a_migration_and_yields_to_a_user() {
    let mut model = migrating();
    model.submit(vec![deploy("site", "bad")], false, Prune::WhenHealthy, None);
    model.work();
    assert_eq!(model.census(), "db=v1 web=v1");
    model.submit(vec![deploy("site", "v3")], false, Prune::WhenHealthy, None);
    model.put(spec(&app("db", "mine")));
    model.work();
    assert_eq!(model.census(), "db=mine site=v3");
    assert_eq!(Vec::from_iter(model.status().to_prune), ["shop.migrate"]);
    model.settle();
    assert_eq!(Vec::from_iter(model.status().pruned), ["/shop/web", "shop.migrate"]);
}

#[test]
fn a_revoked_grant_ends_a_rename_and_resumes_the_old_service() {
    let mut model = deployed();
    model.add(vec![deploy("db2", "v2")], false);
    while model.census().contains("db=") {
        model.run_project();
        model.run_services();
        model.run_agent();
    }
    model.is_revoked = true;
    model.settle();
    assert_eq!((&*model.census(), model.status().error), ("db=v1 web=v1", Some("denied".into())));
}

#[test]
fn a_service_leaves_a_segment_only_after_the_old_instances_have_gone() {
    let apps = |segments: [&str; 2]| {
        let joined = |(name, segments): (&str, &str)| {
            let mut app = app(name, "v1");
            app["labels"][labels::SEGMENTS] = segments.into();
            app["networks"] = json!([{"mode": "container", "name": "shop"}]);
            app
        };
        Step::Deploy(["api", "web"].into_iter().zip(segments).map(joined).collect())
    };
    let mut model = Model::new();
    model.add(vec![apps(["a", "a"])], false);
    model.settle();
    assert_eq!(model.census(), "api=v1 web=v1");
    for (wanted, first) in [(["b", "b"], Some(["a,b", "a,b"])), (["a,b", "a"], None), (["b", "c"], None)] {
        let mut request = RolloutRequest { steps: vec![apps(wanted)], ..Default::default() };
        let manifest = Manifest::parse(&shop(), &request).unwrap();
        bridge(&mut request, &manifest, model.observed());
        Manifest::parse(&shop(), &request).unwrap();
        assert_eq!(request.steps, Vec::from_iter(first.into_iter().chain([wanted]).map(apps)));
    }
}

#[test]
fn a_service_that_a_partial_release_has_not_replaced_keeps_its_secret() {
    let mut model = Model::new();
    for (migration, key) in [("v1", "old"), ("bad", "new")] {
        let db = Step::Deploy(vec![with_key(app("db", "v1"), key)]);
        model.add(vec![db, migrate("migrate", migration), web("v1", key)], false);
        model.settle();
    }
    let keys = |model: &Model| {
        ["db", "web"].map(|name| model.key_for(&model.desired.tree().get(&id(name)).unwrap().spec).clone())
    };
    assert_eq!(keys(&model), ["new", "old"]);
    model.roll_back().unwrap();
    model.settle();
    assert_eq!(keys(&model), ["old", "old"]);
    assert!(model.projects.get(&shop()).unwrap().is_settled());
}

#[test]
fn the_successor_of_a_database_has_its_name_until_the_old_clients_have_gone() {
    let step = |name, aliases: Option<&str>| {
        let mut app = app(name, "v1");
        app["networks"] = json!([{"mode": "container", "name": "shop"}]);
        aliases.into_iter().for_each(|it| app["labels"][labels::ALIASES] = it.into());
        Step::Deploy(vec![app])
    };
    let mut model = Model::new();
    model.add(vec![step("db", None), step("web", None)], false);
    model.settle();
    let renamed = vec![step("db2", None), migrate("migrate", "bad"), step("web", None)];
    let bridged = [&[step("db2", Some("db"))], &renamed[1..], &renamed[..1]].concat();
    // The second time, the first attempt has failed at its migration.
    for suspend in [[(id("db"), 0)].into(), Default::default()] {
        let mut request = RolloutRequest { steps: renamed.clone(), suspend, ..Default::default() };
        let manifest = Manifest::parse(&shop(), &request).unwrap();
        bridge(&mut request, &manifest, model.observed());
        Manifest::parse(&shop(), &request).unwrap();
        assert_eq!(request.steps, bridged);
        model.add(bridged[..3].into(), false);
        model.settle();
        assert_eq!(model.census(), "db2=v1 web=v1");
    }
}

#[test]
fn a_revision_knows_which_copies_of_its_files_are_intact() {
    let step = |number: &str, content: &str| {
        let mut app = app("web", content);
        (app["instances"], app["labels"][labels::CONTENT]) = (json!(0), content.into());
        app["labels"][format!("{}/site", labels::VOLUME)] = format!("shop__copy{number}.web.site,ro").into();
        RolloutRequest { steps: vec![Step::Deploy(vec![app])], ..Default::default() }
    };
    let mut model = Model::new();
    let names = ["", "2", "3"].map(|number| format!("shop__copy{number}.web.site"));
    names.iter().for_each(|name| model.create_volume(name));
    for (number, content) in [("", "a"), ("2", "b")] {
        model.add(step(number, content).steps, false);
        model.settle();
    }
    let state = |model: &Model| {
        let copies = model.observed().copies(
            &shop(),
            names.iter().map(|it| (it.as_str(), 0)).collect(),
            &Default::default(),
        );
        let lost = model
            .projects
            .releases(&shop())
            .iter()
            .map(|it| it.lost_copies(&shop(), model.desired.tree()).len());
        (
            Vec::from_iter(copies.into_iter().map(|it| it.content.unwrap_or_default())).join(","),
            Vec::from_iter(lost),
        )
    };
    assert_eq!(state(&model), ("b,a,".into(), vec![0, 0]));
    model.projects.overwrite_copies(&shop(), &Manifest::parse(&shop(), &step("", "c")).unwrap());
    model.fail_over();
    assert_eq!(state(&model), ("b,,".into(), vec![1, 0]));
}

#[test]
fn the_ten_newest_releases_are_kept() {
    let mut model = Model::new();
    for number in 0..12 {
        model.add(vec![deploy("web", &format!("v{number}"))], false);
        model.settle();
    }
    let kept = Vec::from_iter(
        model.projects.releases(&shop()).iter().map(|it| super::model::cmd(&it.services[0].spec)),
    );
    assert_eq!((kept.len(), kept[0]), (10, "v2"));
}

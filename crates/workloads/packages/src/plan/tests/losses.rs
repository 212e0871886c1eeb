//! Changes of the catalog's packages that need a confirmation, or another package.

use proffer_cluster::testing::unreserved;
use proffer_types::Quantities;
use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::Package;
use crate::plan::{Installation, Release, Verb};

fn built_in(name: &str) -> Package {
    crate::built_in().into_iter().find(|it| it.about().name == name).unwrap()
}

fn running(package: Package, options: Value) -> Cluster {
    let (mut cluster, name) = (Cluster::new(3), package.about().name.clone());
    let total = Cluster::total().saturating_add(&Quantities::scalars(8_000, 32 << 30, 200 << 30, 0));
    cluster
        .masters
        .agents
        .values_mut()
        .for_each(|it| (it.total, it.features) = (unreserved(total.clone()), None));
    let (release, actual) = (Release::new(package, options).unwrap(), cluster.observed());
    cluster.stored =
        Some(Installation::new((&name, "services"), release, None, [0; 32], (&actual, 0)).unwrap());
    assert!(cluster.run().detail().summary.settled, "{name}: {:?}", cluster.detail().summary.waiting);
    cluster
}

#[test]
fn every_change_that_stops_a_jobmanager_without_recovery_names_the_loss() {
    let with = |about: Value| {
        let mut files = std::collections::BTreeMap::from(built_in("flink"));
        files.insert("package.json".into(), about.to_string());
        Package::from_files(files).unwrap()
    };
    let loses = json!({"jobmanager": "all running jobs and their state"});
    let declared = with(json!({"name": "own", "version": "1", "description": "", "stopLoses": loses}));
    assert!(running(built_in("flink"), json!({})).detail().uninstall_loses.is_empty());
    for package in [declared, with(json!({"name": "flink", "version": "2.3.0", "description": ""}))] {
        let mut cluster = running(package, json!({}));
        let actual = cluster.update(json!({"jobmanager": {"mem": 1100}})).observed();
        let (old, now) = (cluster.installed(), cluster.now);
        let loses = |new: Installation| new.preview(Some(old), &actual, now).loses;
        let orders = [Verb::Restart, Verb::Stop, Verb::Replace { delete_data: false }];
        let orders = orders.map(|verb| cluster.ordered("jobmanager-0", verb, false).unwrap());
        let update = cluster.updated(&json!({"jobmanager": {"mem": 1200}}));
        for new in orders.into_iter().chain([update, old.rollback(now).unwrap(), old.uninstall(false, now)]) {
            assert_eq!(loses(new)[0], "stopping jobmanager-0 loses all running jobs and their state");
        }
        let drained = &cluster.detail().summary.drain_loses[&cluster.pod("jobmanager-0").agent.unwrap()];
        assert!(drained[0].contains("all running jobs"), "{drained:?}");
        for harmless in [json!({}), json!({"taskmanager": {"count": 3}})] {
            assert_eq!(loses(cluster.updated(&harmless)), [""; 0]);
        }
    }
}

#[test]
fn every_required_package_knows_its_user_whose_updates_need_it() {
    for package in crate::built_in() {
        for required in package.installation().unwrap().requires {
            let options =
                if required.package == "kafka" { json!({"broker": {"count": 1}}) } else { json!({}) };
            let mut cluster = running(built_in(&required.package), options);
            let endpoint =
                cluster.detail().endpoints.into_iter().find(|it| it.name == required.endpoint).unwrap();
            let address = endpoint.vip.unwrap_or_else(|| format!("{}:{}", endpoint.address, endpoint.port));
            let mut given = json!({});
            package.set(&mut given, &required.assignment(&package.defaults(), &[address])).unwrap();
            let (release, actual) = (Release::new(package.clone(), given).unwrap(), cluster.observed());
            let user = Installation::new(("user", "services"), release, None, [0; 32], (&actual, 0)).unwrap();
            let user = user.relinked(cluster.stored.iter()).unwrap();
            assert!(cluster.installed().is_used_by(&user), "{required}");
            assert_eq!(user.check_required(&user, cluster.stored.iter()), Ok(()));
            assert!(user.check_required(&user, [].iter()).is_err(), "{required}");
        }
    }
}

#[test]
fn an_update_needs_the_addresses_of_a_newly_required_package() {
    let cluster = running(built_in("jupyter"), json!({}));
    let new = cluster.updated(&json!({"spark": {"enabled": true}}));
    let error = new.check_required(cluster.installed(), [].iter()).unwrap_err();
    assert!(error.to_string().contains("--set use.spark="), "{error}");
}

#[test]
fn a_fixed_option_changes_only_as_its_template_allows() {
    let update = |cluster: &Cluster, options| {
        cluster.installed().update(Release::new(built_in("flink"), options).unwrap(), true, 0).map(drop)
    };
    let error = update(&running(built_in("flink"), json!({})), json!({"zookeeper": "a:1"})).unwrap_err();
    assert!(error.to_string().starts_with("zookeeper cannot change"), "{error}");
    assert_eq!(
        update(&running(built_in("flink"), json!({"zookeeper": "a:1"})), json!({"zookeeper": "b:1"})),
        Ok(())
    );
}

#[test]
fn sizes_that_cannot_work_are_refused_with_the_least_that_does() {
    let check =
        |options| Release::new(built_in("hadoop"), options).map(drop).map_err(|error| error.to_string());
    let refusal =
        "node.mem=1536 has no room for node.container_mem=1153 and 384 more; set node.mem=1537 or more";
    assert_eq!(check(json!({"node": {"container_mem": 1153}})), Err(refusal.into()));
    assert_eq!(check(json!({"node": {"container_mem": 1152}})), Ok(()));
    assert!(check(json!({"task_mem": 2048})).unwrap_err().contains("node.container_mem=2048"));
}

#[test]
fn a_certificate_is_the_same_in_every_daemon_and_is_not_shown() {
    let cluster = running(built_in("seaweedfs"), json!({}));
    let secrets = || cluster.installed().passwords(cluster.installed().release());
    assert!(
        secrets()["certificate"].as_str().unwrap().contains("BEGIN CERTIFICATE") && secrets() == secrets()
    );
    let shown = cluster.detail().secrets;
    assert!(shown["admin"].is_string() && shown["certificate"].is_null());
}

#[test]
fn backups_can_follow_only_another_type_with_volumes() {
    for kind in ["store", "gateway", "absent"] {
        let mut files = std::collections::BTreeMap::from(built_in("seaweedfs"));
        let plan =
            files["plan.toml"].replace("backup_after = \"metadata\"", &format!("backup_after = {kind:?}"));
        files.insert("plan.toml".into(), plan);
        let error = Release::new(Package::from_files(files).unwrap(), json!({})).unwrap_err();
        assert!(error.to_string().contains("backup_after"), "{kind}: {error}");
    }
}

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
fn every_change_that_stops_flinks_jobmanager_names_the_loss() {
    let mut released = std::collections::BTreeMap::from(built_in("flink"));
    released.entry("package.json".into()).and_modify(|text| *text = text.replace("stopLoses", "unknown"));
    for package in [built_in("flink"), Package::from_files(released).unwrap()] {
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

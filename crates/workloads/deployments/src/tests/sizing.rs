//! Per-agent and autoscaled services.

use std::collections::BTreeMap;

use serde_json::json;

use super::cluster::{Cluster, agent};
use super::{app, path};
use crate::*;

fn labelled(id: &str, cmd: &str, label: &str, value: &str) -> proffer_marathon::Spec {
    app(id, cmd, 1, json!({"labels": {label: value}}))
}

fn logs(cmd: &str) -> proffer_marathon::Spec {
    labelled("/logs", cmd, "PROFFER_PER_AGENT", "true")
}

fn web(cmd: &str) -> proffer_marathon::Spec {
    labelled("/web", cmd, "PROFFER_AUTOSCALE", "min=2, max=6, cpu=50%, window=1m")
}

fn size(cluster: &Cluster) -> u32 {
    cluster.desired.tree().get(&path("/web")).unwrap().spec.instances()
}

/// The autoscaler, and the counter that all tasks share.
#[derive(Default)]
struct Load(Autoscaler, Sample);

impl Load {
    /// Spreads `milli` thousandths of a CPU over the instances for five seconds.
    fn review(&mut self, cluster: &mut Cluster, milli: u64) {
        cluster.wait(5_000);
        self.1.at_usec += 5_000_000;
        self.1.cpu_usec += 5_000 * milli / u64::from(size(cluster));
        let samples = BTreeMap::from_iter(cluster.tasks.keys().map(|id| (id.clone(), self.1)));
        for change in self.0.review(&cluster.desired, &cluster.actual, samples, cluster.now) {
            cluster.change(cluster.desired.resize(&change).unwrap());
            self.0.applied(&change, cluster.now);
        }
    }
}

#[test]
fn a_per_agent_service_follows_agents_and_rolls() {
    let mut cluster = Cluster::new(2, 4);
    cluster.deploy(logs("v1"));
    cluster.masters.join(agent(2, 4, "*"));
    cluster.masters.join(agent(3, 4, "slave_public"));
    cluster.cycle();
    cluster.settle();
    assert_eq!(cluster.spread(), [1, 1, 1, 0]);
    cluster.deploy(logs("sick"));
    assert_eq!(cluster.census(), "sick=1 v1=2");
    cluster.deploy(logs("v2"));
    assert!(cluster.census() == "v2=3" && cluster.is_idle());
    let refusal = cluster.try_edit(true, |edit| _ = edit.scale(&path("/logs"), 5)).unwrap_err();
    assert!(refusal.to_string().contains("scale to 0"), "{refusal}");
    cluster.agent(0).draining = true;
    for (instances, spread) in [(0, [0; 4]), (1, [0, 1, 1, 0])] {
        cluster.try_edit(true, |edit| _ = edit.scale(&path("/logs"), instances)).unwrap();
        cluster.settle();
        assert_eq!(cluster.spread(), spread);
    }
    cluster.masters.join(agent(4, 0, "*"));
    cluster.cycle();
    let why = cluster.why("/logs");
    assert!(why.agents.len() == 1 && why.message.contains(&cluster.agent(4).host), "{why:?}");
}

#[test]
fn the_count_follows_lasting_load_only() {
    let (mut cluster, mut load) = (Cluster::new(2, 8), Load::default());
    cluster.deploy(web("v1"));
    let version = cluster.desired.tree().version();
    for (reviews, milli, expected) in
        [(9, 1_080, 2), (2, 9_000, 2), (1, 1_000, 2), (12, 9_000, 6), (10, 0, 6), (4, 0, 2), (9, 1_900, 4)]
    {
        (0..reviews).for_each(|_| load.review(&mut cluster, milli));
        assert_eq!(size(&cluster), expected, "{reviews} reviews at {milli}");
    }
    cluster.deploy(web("v1"));
    assert_eq!((size(&cluster), cluster.desired.tree().version()), (4, version));
}

#[test]
fn new_bounds_take_effect_without_a_restart() {
    let (mut cluster, mut load) = (Cluster::new(2, 8), Load::default());
    cluster.deploy(web("v1"));
    for max in [6, 9, 3] {
        let before = cluster.tasks_of("/web");
        cluster.deploy(labelled("/web", "v1", "PROFFER_AUTOSCALE", &format!("max={max},cpu=50%")));
        cluster.fail_over();
        cluster.cycle();
        (0..12).for_each(|_| load.review(&mut cluster, 9_000));
        let after = cluster.tasks_of("/web");
        let kept = before.iter().filter(|task| after.contains(task)).count();
        assert_eq!((after.len(), kept), (max, before.len().min(max)));
    }
}

#[test]
fn bad_labels_are_refused_with_their_path() {
    for text in ["", "max=3", "min=4,max=3,cpu=0.5", "max=3,cpu=60", "max=3,cpus=1", "min=0,max=3,mem=1"] {
        let value = json!({"id": "a", "cmd": "x", "labels": {"PROFFER_AUTOSCALE": text}});
        let invalid = proffer_marathon::parse_app(&value, &path("/")).unwrap_err();
        assert!(invalid.to_string().contains("/labels/PROFFER_AUTOSCALE"), "{invalid}");
    }
}

#[test]
fn random_histories_keep_one_per_agent_and_the_bounds() {
    for seed in 0..20 {
        let (mut cluster, mut load) =
            (Cluster::with((0..4).map(|id| agent(id, 20, "*")).collect(), seed), Load::default());
        cluster.put([logs("v1"), web("v1")]);
        for _ in 0..150 {
            let (cmd, milli) = (cluster.pick(&["v1", "v2", "sick"]).unwrap(), cluster.below(5_000) as u64);
            match cluster.below(12) {
                0 => drop(cluster.put([logs(cmd)])),
                1 => drop(cluster.put([web("v2")])),
                2 => super::properties::disturb(&mut cluster),
                3 => (0..4).for_each(|_| load.review(&mut cluster, milli)),
                4 => {
                    let before = size(&cluster);
                    cluster.fail_over();
                    cluster.cycle();
                    load = Load::default();
                    assert_eq!(size(&cluster), before, "seed {seed}");
                }
                _ => drop(cluster.step()),
            }
            assert!((2..=6).contains(&size(&cluster)), "seed {seed}");
        }
        for index in 0..4 {
            cluster.agent(index).draining = false;
            cluster.set_unreachable(index, false);
        }
        cluster.put([logs("last")]);
        cluster.wait(60_000);
        assert!(
            cluster.census().starts_with("last=4") && cluster.tasks_of("/logs").len() == 4,
            "seed {seed}"
        );
    }
}

#[test]
fn a_per_agent_upgrade_without_checks_waits_for_each_instance() {
    let unchecked =
        |cmd| app("/logs", cmd, 1, json!({"healthChecks": [], "labels": {"PROFFER_PER_AGENT": "true"}}));
    let mut cluster = Cluster::new(3, 4);
    cluster.deploy(unchecked("v1"));
    cluster.wait(6_000);
    cluster.deploy(unchecked("v2"));
    assert_eq!(cluster.census(), "v1=2 v2=1");
    cluster.wait(20_000);
    assert_eq!(cluster.census(), "v2=3");
}

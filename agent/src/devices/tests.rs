//! Specs and checks, from their files to the inventory. Links to /dev/null stand for device nodes, so that root is not needed.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_types::{AttributeValue, Resources};
use serde_json::{Value, json};

use super::settings::{parse_offer, parse_shared};
use super::{Scanner, Settings, check, check_counts, scan};
use crate::core::Inventory;

/// Written by `nvidia-ctk cdi generate` 1.20.2, for a mock driver in /mnt/driver with two GPUs.
const NVIDIA: &str = include_str!("../../tests/golden/nvidia-cdi.yaml");
const UUIDS: [&str; 2] =
    ["GPU-11111111-2222-3333-4444-555555555555", "GPU-aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"];
const LIBCUDA: &str = "usr/lib64/libcuda.so.570.86.15";

struct Node {
    dir: tempfile::TempDir,
    scanner: Scanner,
}

impl Node {
    /// With the mock driver's files, and its spec in the first of two directories.
    fn new(offers: &[&str], shared: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("proffer-cdi").tempdir().unwrap();
        for name in ["etc", "run", "dev", "usr/bin", "usr/lib64"] {
            fs::create_dir_all(dir.path().join(name)).unwrap();
        }
        for name in ["nvidia0", "nvidia1", "nvidiactl", "nvidia-uvm", "nvidia-uvm-tools", "a", "b", "c"] {
            symlink("/dev/null", dir.path().join("dev").join(name)).unwrap();
        }
        for name in ["usr/bin/nvidia-smi", LIBCUDA, "usr/lib64/libnvidia-ml.so.570.86.15"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let settings = Settings {
            dirs: vec![dir.path().join("etc"), dir.path().join("run")],
            offers: (!offers.is_empty())
                .then(|| offers.iter().map(|text| parse_offer(text).unwrap()).collect()),
            consents: shared.iter().map(|text| parse_shared(text).unwrap()).collect(),
            ..Settings::default()
        };
        let node = Self { scanner: Scanner::new(settings, None, dir.path()), dir };
        node.write("etc/nvidia.yaml", NVIDIA);
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text.replace("/mnt/driver", self.dir.path().to_str().unwrap())).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o644)).unwrap();
    }

    /// The usable devices of a resource, and all problems.
    fn scan(&mut self, resource: &str) -> (Vec<String>, String) {
        let inventory = self.scanner.scan();
        let devices = inventory.pools.get(resource).into_iter().flat_map(|pool| &pool.devices);
        let usable = devices.filter(|device| device.is_usable).map(|device| device.name.clone()).collect();
        (usable, inventory.problems.join("\n"))
    }
}

/// A spec of the kind `a.b/c`. Each device has the nodes that its letters name.
fn spec(devices: &[(&str, &str)], edits: &Value) -> String {
    let node =
        |name: char| json!({"path": format!("/dev/{name}"), "hostPath": format!("/mnt/driver/dev/{name}")});
    let device = |(name, nodes): &(&str, &str)| json!({"name": name, "containerEdits": {"deviceNodes": nodes.chars().map(node).collect::<Vec<_>>()}});
    let devices: Vec<Value> = devices.iter().map(device).collect();
    json!({"cdiVersion": "1.1.0", "kind": "a.b/c", "devices": devices, "containerEdits": edits}).to_string()
}

#[test]
fn nvidias_five_entries_are_two_gpus() {
    let mut node = Node::new(&[], &[]);
    assert_eq!(node.scan("gpus"), (UUIDS.map(str::to_owned).to_vec(), String::new()));
    let inventory = node.scanner.scan();
    let [common, own] = &inventory.pools["gpus"].devices[0].edits[..] else { panic!("{inventory:?}") };
    assert_eq!(own.nodes.iter().map(|node| &node.path).collect::<Vec<_>>(), [Path::new("/dev/nvidia1")]);
    assert_eq!((common.nodes.len(), common.mounts.len(), common.links.len()), (3, 4, 3));
    assert!(common.mounts.iter().all(|mount| !mount.writable));
    assert_eq!(common.library_dirs, ["/usr/lib64"]);

    let fits =
        |inventory: &Inventory, text: &str| check_counts(inventory, &Resources::parse(text).unwrap()).is_ok();
    assert_eq!(
        ["gpus:1", "gpus:2", "gpus:3", "gpus:1.5"].map(|text| fits(&inventory, text)),
        [true, true, false, false]
    );
    assert!(fits(&Inventory::default(), "gpus:3"), "without devices it is a plain count");
}

#[test]
fn a_missing_library_withdraws_the_kind_until_the_spec_is_regenerated() {
    let mut node = Node::new(&[], &[]);
    fs::rename(node.path(LIBCUDA), node.path("usr/lib64/libcuda.so.580.1")).unwrap();
    let (usable, problems) = node.scan("gpus");
    assert!(usable.is_empty() && problems.contains(LIBCUDA) && problems.lines().count() == 1, "{problems}");
    node.write("etc/nvidia.yaml", &NVIDIA.replace("libcuda.so.570.86.15", "libcuda.so.580.1"));
    assert_eq!(node.scan("gpus").0, UUIDS);

    fs::remove_file(node.path("dev/nvidia1")).unwrap();
    let (usable, problems) = node.scan("gpus");
    assert!(usable == UUIDS[1..] && problems.contains("nvidia1 is missing"), "{problems}");
    fs::remove_file(node.path("etc/nvidia.yaml")).unwrap();
    assert!(node.scanner.scan().pools["gpus"].devices.is_empty(), "it does not become a plain count");
}

#[test]
fn a_bad_spec_affects_only_its_own_devices() {
    let mut node = Node::new(&["gpus=nvidia.com/gpu", "cards=a.b/c"], &[]);
    let with = |edits: Value| spec(&[("x", "a")], &edits);
    let good = with(json!({}));
    for (text, why) in [
        ("{".to_owned(), "is ignored"),
        (" ".repeat(2 << 20), "larger than 1 MiB"),
        (good.replace("1.1.0", "2.0.0"), "cdiVersion 2.0.0"),
        (good.replace("a.b/c", "c"), "not a CDI name"),
        (good.replace("\"/dev/a\"", "\"/dev/../etc/a\""), "without `..`"),
        (good.replace("\"/dev/a\"", "\"/etc/a\""), "must be in /dev"),
        (spec(&[("x", "a"), ("x", "b")], &json!({})), "occurs twice"),
        (with(json!({"future": []})), "unknown field"),
        (with(json!({"intelRdt": {}})), "intelRdt"),
        (with(json!({"hooks": [{"path": "/bin/setup"}]})), "--cdi-skip-hooks setup"),
        (with(json!({"mounts": [{"hostPath": "/tmp", "containerPath": "/proc/x"}]})), "only bind mounts"),
    ] {
        node.write("etc/other.json", &text);
        let (usable, problems) = node.scan("cards");
        assert!(usable.is_empty() && problems.contains(why), "{why}: {problems}");
        assert_eq!(node.scan("gpus").0, UUIDS, "{why}");
    }
    node.scanner.settings.skip_hooks.push("setup".into());
    node.write("etc/other.json", &with(json!({"hooks": [{"path": "/bin/setup"}]})));
    assert_eq!(node.scan("cards").0, ["x"]);
    fs::set_permissions(node.path("etc/other.json"), fs::Permissions::from_mode(0o646)).unwrap();
    let (usable, problems) = node.scan("cards");
    assert!(usable.is_empty() && problems.contains("chmod go-w"), "{problems}");
    node.write("etc/broken.yaml", "a: [\n");
    assert!(node.scan("gpus").1.contains("broken.yaml is ignored"));
}

#[test]
fn no_hardware_is_offered_twice() {
    let mut node = Node::new(&["small=a.b/c:0:*", "cards=a.b/c"], &["a.b/c=1", "/dev/zero@eng"]);
    node.write(
        "etc/other.json",
        &spec(&[("0", "a"), ("0:0", "ab"), ("old", "c"), ("all", "abc")], &json!({})),
    );
    node.write("run/other.json", &spec(&[("1", "c")], &json!({})));
    assert_eq!(node.scan("small").0, ["0:0"]);
    assert_eq!(
        node.scan("cards").0,
        ["1"],
        "neither a partitioned device, nor one that a later spec replaces"
    );
    let shared = node.scanner.scan().shared;
    assert!(shared["/dev/zero"].is_ok());
    assert!(shared["a.b/c=1"].as_ref().is_err_and(|why| why.contains("also offered as cards")));
    assert!(scan::matches("MIG-*-a", "MIG-1-a") && !scan::matches("MIG-*-a", "MIG-1-b"));
    assert!(["gpus", "mem=a.b/c", "gpus=c", "gpus=a.b/c:"].iter().all(|text| parse_offer(text).is_err()));
}

#[test]
fn the_check_sets_health_and_attributes_and_a_failed_one_changes_nothing() {
    let mut node = Node::new(&[], &[]);
    let line = |name: &str, healthy: bool, model: &str| {
        json!({"name": name, "healthy": healthy, "model": model, "memory_bytes": 80_u64 << 30}).to_string()
    };
    node.scanner.on_check(check::parse((line("0", true, "A100") + &line(UUIDS[1], true, "A100")).as_bytes()));
    let attributes = node.scanner.scan().attributes;
    assert_eq!(attributes["gpu_model"], AttributeValue::Text("A100".into()));
    assert_eq!(attributes["gpu_memory"], AttributeValue::Milli(81_920_000));
    node.scanner.on_check(check::parse((line("0", true, "A100") + &line("1", true, "T4")).as_bytes()));
    assert!(node.scanner.scan().attributes.is_empty());

    node.scanner.on_check(check::parse((line("0", false, "") + &line("1", true, "T4")).as_bytes()));
    node.scanner.on_check(check::parse(b"Unable to determine the device handle"));
    let (usable, problems) = node.scan("gpus");
    assert_eq!(usable, UUIDS[1..]);
    assert!(problems.contains(UUIDS[0]) && problems.contains("must print a JSON object"), "{problems}");
}

#[test]
fn a_device_stays_unhealthy_through_a_restart_while_there_is_a_check() {
    let mut node = Node::new(&[], &[]);
    node.scanner.on_check(check::parse(br#"{"name":"0","healthy":false}"#));
    for (check, usable) in [(Some("sleep 600".to_owned()), &UUIDS[1..]), (None, &UUIDS[..])] {
        node.scanner =
            Scanner::new(Settings { check, ..node.scanner.settings.clone() }, None, node.dir.path());
        assert_eq!(node.scan("gpus").0, usable);
    }
}

#[tokio::test]
async fn a_check_that_hangs_floods_or_fails_is_reported() {
    let long = Duration::from_secs(120);
    for (command, limit, why) in [
        ("sleep 600", Duration::from_millis(50), "did not finish"),
        ("yes", long, "more than 1 MiB"),
        ("exit 3", long, "ended with"),
        ("true", long, "printed nothing"),
    ] {
        let mut killed = None;
        let error = check::run(command, limit, &mut killed).await.unwrap_err();
        assert!(error.contains(why), "{command}: {error}");
        if let Some(mut child) = killed {
            assert!(!child.wait().await.unwrap().success());
        }
    }
    let reports = check::run(r#"echo '{"name":"0","healthy":true}'"#, long, &mut None).await;
    assert_eq!(reports.map(|reports| reports.len()), Ok(1));
}

#[test]
fn a_stopped_daemons_socket_and_the_mode_of_a_directory_withhold_nothing() {
    let mut node = Node::new(&["cards=a.b/c"], &[]);
    let edits = json!({
        "mounts": [{"hostPath": "/mnt/driver/run/socket", "containerPath": "/run/daemon/socket"}],
        "hooks": [{"path": "/bin/hook", "args": ["hook", "chmod", "--mode", "755", "--path", "/dev/dri"]}],
    });
    node.write("etc/other.json", &spec(&[("x", "a")], &edits));
    for mounts in [0, 1] {
        assert_eq!(node.scan("cards").0, ["x"]);
        assert_eq!(node.scanner.scan().pools["cards"].devices[0].edits[0].mounts.len(), mounts);
        node.write("run/socket", "");
    }
}

#[tokio::test]
async fn with_the_example_check_a_lost_gpu_is_withheld_until_it_returns() {
    let mut node = Node::new(&[], &[]);
    node.write("usr/bin/nvidia-smi", r#"#!/bin/sh
[ "$1" != -L ] || for it in $ALIVE; do printf 'GPU 0: A100 (UUID: %s)\n  MIG 1g.5gb Device 0: (UUID: MIG-%s)\n' $it ${it#GPU-}; done
[ -n "$4" ] || [ $(echo $ALIVE | wc -w) = 2 ] || { echo Unable to determine the device handle; exit 15; }
[ "$1" = -L ] || for it in ${4:-$ALIVE}; do echo "$it, A100, 40960, 00000000:3B:00.0, 0"; done"#);
    fs::set_permissions(node.path("usr/bin/nvidia-smi"), fs::Permissions::from_mode(0o755)).unwrap();
    for alive in [&UUIDS[..], &UUIDS[1..], &[], &UUIDS[..]] {
        let (bin, script) = (node.path("usr/bin"), include_str!("../../../deploy/nvidia-check.sh"));
        let command = format!("export ALIVE='{}' PATH={}:$PATH\n{script}", alive.join(" "), bin.display());
        let reports = check::run(&command, Duration::from_secs(120), &mut None).await.unwrap();
        assert_eq!(
            reports.iter().filter(|it| it.healthy && it.name.starts_with("MIG-")).count(),
            alive.len()
        );
        node.scanner.on_check(Ok(reports));
        assert_eq!(node.scan("gpus").0, alive);
    }
}

#[test]
fn groups_come_from_sysfs() {
    let dir = tempfile::tempdir().unwrap();
    for (above, address, numa) in [
        ("pci0000:00/0000:00:01.0/0000:01:00.0/0000:02:08.0", "0000:3b:00.0", "1\n"),
        ("pci0000:00/0000:00:02.0", "0001:05:00.0", "-1\n"),
    ] {
        let device = dir.path().join(above).join(address);
        fs::create_dir_all(&device).unwrap();
        fs::write(device.join("numa_node"), numa).unwrap();
        symlink(&device, dir.path().join(address)).unwrap();
    }
    let groups = |address: &str| check::groups(dir.path(), address);
    assert_eq!(groups("00000000:3B:00.0"), [Some("0000:01:00.0".to_owned()), Some("1".to_owned())]);
    assert_eq!(groups("00000001:05:00.0"), [None, None]);
}

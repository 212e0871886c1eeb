//! CNI networks, with Debian's reference plugins.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use proffer_tests::cluster::{until, until_true};
use serde_json::json;

use super::site::{Host, cli, prepare, show};
use crate::{LIMIT, good, ran_on};

const TEST: &str = "plugins_connect_tasks_and_keep_no_address_after_faults";
const PLUGINS: &str = "/usr/lib/cni";
/// The second of a chain. Its `ADD` waits for the file `go`.
const SLOW: &str = r#"#!/bin/sh
[ "$CNI_COMMAND" = ADD ] || exit 0
touch "$CNI_PATH/waiting"
n=0; until [ -e "$CNI_PATH/go" ] || [ $((n += 1)) -gt 1200 ]; do sleep 0.1; done
echo '{"code": 11, "msg": "not today"}'; exit 1
"#;

#[tokio::test]
async fn plugins_connect_tasks_and_keep_no_address_after_faults() {
    if !Path::new(PLUGINS).join("host-local").exists() {
        return println!("SKIPPED: {TEST}: there are no CNI plugins in {PLUGINS}");
    }
    let Some(mut cluster) = prepare(TEST, 1) else { return };
    let [plugins, configs, leases] = ["plugins", "net.d", "leases"].map(|name| cluster.dir().join(name));
    [&plugins, &configs].iter().for_each(|dir| fs::create_dir(dir).expect("a directory"));
    for name in ["bridge", "host-local"] {
        symlink(Path::new(PLUGINS).join(name), plugins.join(name)).expect("a link");
    }
    fs::write(plugins.join("slow"), SLOW).expect("a file");
    fs::set_permissions(plugins.join("slow"), fs::Permissions::from_mode(0o755)).expect("ours");
    for (number, name, more) in [(1, "site", None), (2, "stuck", Some(json!({"type": "slow"})))] {
        let ipam = json!({"type": "host-local", "subnet": format!("10.88.{number}.0/24"), "dataDir": leases});
        let dns = json!({"nameservers": ["10.88.1.53"], "domain": "site.test"});
        let bridge = json!({"type": "bridge", "bridge": format!("cni{number}"), "isGateway": true, "ipam": ipam, "dns": dns});
        let config = json!({"cniVersion": "1.0.0", "cniVersions": ["1.1.0"], "name": name, "plugins": Vec::from_iter([bridge].into_iter().chain(more))});
        fs::write(configs.join(format!("{name}.conflist")), config.to_string()).expect("a file");
    }
    cluster.agents[0].flag("--cni-config-dir", &configs.to_string_lossy());
    cluster.agents[0].flag("--cni-plugin-dir", &plugins.to_string_lossy());
    let mut cluster = cluster.started().await;
    let leased = |network: &str| {
        let files = fs::read_dir(leases.join(network)).into_iter().flatten().flatten();
        files.filter(|file| file.file_name().to_string_lossy().starts_with("10.")).count()
    };
    for name in ["site", "stuck", "absent"] {
        good(cli(&cluster, &format!("network create {name} --role * --driver cni")).await);
    }
    assert!(cli(&cluster, "network allow site --from nodes").await.stderr.contains("plugins decide"));
    assert!(good(cli(&cluster, "network show absent").await).contains("no CNI configuration `absent`"));
    assert!(cli(&cluster, "run --network site -p 80 -- true").await.stderr.contains("cannot publish ports"));

    good(cli(&cluster, "run -d --name hung --network stuck -- true").await);
    until_true("the plugin hangs", LIMIT, || plugins.join("waiting").exists()).await;
    let [one, two] = [
        Host::run(&cluster, "one", 0, "--network site").await,
        Host::run(&cluster, "two", 0, "--network site").await,
    ];
    assert_eq!(good(cli(&cluster, "exec one -- printenv PROFFER_IP").await).trim(), one.address.to_string());
    let resolver = good(cli(&cluster, "exec one -- grep ^[ns] /etc/resolv.conf").await);
    assert_eq!(resolver, "nameserver 10.88.1.53\nsearch site.test\n");
    let server = two.serve(80);
    assert_eq!(one.connect(server).await.1, one.address);
    let is_reported = async || {
        (show(&cluster, "site").await["tasks"][0]["address"] == one.address.to_string()).then_some(())
    };
    until("the masters know its address", LIMIT, is_reported).await;

    assert_eq!(leased("stuck"), 1);
    cluster.agents[0].kill();
    cluster.agents[0].start();
    fs::write(plugins.join("go"), "").expect("a file");
    until_true("the interrupted ADD is undone", LIMIT, || leased("stuck") == 0).await;
    let failed = cli(&cluster, "run --network stuck -- true").await;
    assert!(failed.stderr.contains("ADD of plugin `slow` failed: not today (code 11)"), "{failed:?}");
    until_true("the failed ADD is undone", LIMIT, || leased("stuck") == 0).await;

    // DEL uses the recorded configuration.
    fs::remove_file(configs.join("site.conflist")).expect("ours");
    one.connect(server).await;
    good(cli(&cluster, "kill one").await);
    until_true("its address is free", LIMIT, || leased("site") == 1).await;
    // The agent unmounts and removes the pin only after DEL.
    let pins = cluster.agents[0].dir.with_file_name("run").join("cni");
    until_true("its pin is gone", LIMIT, || fs::read_dir(&pins).expect("its pins").count() == 1).await;

    // A reboot takes the tasks, the mounts and the runtime directory, and leaves the records on the disk.
    cluster.agents[0].kill();
    let (records, aside) = (cluster.agents[0].dir.join("cni"), cluster.dir().join("aside"));
    fs::rename(&records, &aside).expect("ours");
    for pin in fs::read_dir(&pins).expect("its pins").flatten() {
        nix::mount::umount2(&pin.path(), nix::mount::MntFlags::MNT_DETACH).expect("the agent's mount");
        fs::remove_file(pin.path()).expect("ours");
    }
    assert!(cluster.agents[0].run_to_end(&["--clean-up"]).status.success());
    fs::rename(&aside, &records).expect("ours");
    assert_eq!(leased("site"), 1);
    cluster.agents[0].start();
    until_true("nothing is left", LIMIT, || {
        leased("site") == 0 && fs::read_dir(&records).is_ok_and(|mut all| all.next().is_none())
    })
    .await;
    ran_on();
}

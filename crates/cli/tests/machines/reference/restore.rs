//! All three machines are destroyed under traffic, and the site returns on others as `docs/backups.md` says.

use std::collections::BTreeSet;
use std::time::Instant;

use proffer_records::text::second;
use serde_json::{Value, json};

use super::database::{await_writes, install, ledger, now_ms, settle, start_registry};
use super::visitors::Visitors;
use super::{HOSTS, PAGE, faults, workload};
use crate::backups::{self, json, refused, site_with};
use crate::operator::Operator;
use crate::site::Site;

const NEW: [&str; 3] = ["new-1", "new-2", "new-3"];
const LOSS_MAX_MS: u64 = 60_000;
const S3: &str = "AWS_ACCESS_KEY_ID=site AWS_SECRET_ACCESS_KEY=not-a-secret setsid weed server -dir=. -ip=127.0.0.1 \
    -ip.bind=0.0.0.0 -s3 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=30 >weed.log 2>&1 &";
/// A pushed image with one file, which only the cluster has.
const PUSH: &str = "mkdir -p root/bin; cp /bin/busybox root/bin/; echo pushed >root/note; tar -C root -cf layer.tar .
    umoci init --layout layout; umoci new --image layout:tool; umoci raw add-layer --image layout:tool layer.tar
    proffer image push oci:layout:tool tool:1 --role eng";

fn numbers(text: &str) -> BTreeSet<u64> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn ledgers(operator: &Operator) -> Vec<(u64, u64)> {
    HOSTS.iter().flat_map(|host| ledger(operator, host)).collect()
}

#[test]
fn a_destroyed_site_returns_from_its_backups() {
    let names = [HOSTS[0], HOSTS[1], HOSTS[2], NEW[0], NEW[1], NEW[2], "store"];
    let Some(site) = site_with("a_destroyed_site_returns_from_its_backups", names, &["restic", "weed"])
    else {
        return;
    };
    let (mut operator, storage) = (Operator::new(&site, PAGE), std::env::var("PROFFER_SITE_IMAGES").ok());
    operator.on("store", S3);
    operator.on(HOSTS[0], workload::NEW_CERTIFICATE);
    ["Machines", "Teams", "Certificate"].into_iter().for_each(|heading| drop(operator.follow(heading, 1)));
    workload::create(&operator);
    operator.on(HOSTS[0], PUSH);
    storage.iter().for_each(|storage| install(&operator, storage));
    let visitors = Visitors::start(&site);

    operator.turn_to(backups::PAGE);
    operator.fill("https://s3.example.com", "http://store.example:8333");
    operator.fill("KEY_ID SECRET", "site not-a-secret");
    // The server accepts connections before it can store an object.
    let curl = "curl -sSf --aws-sigv4 aws:amz:us-east-1:s3 -u site:not-a-secret -H x-amz-content-sha256:UNSIGNED-PAYLOAD 127.0.0.1:8333/backups";
    operator.until("store", &format!("{curl} -X PUT >/dev/null || true; seq 99999 >probe; {curl}/probe -T probe; {curl}/probe | tail -n 1"), |last| *last == 99_999);
    ["Start", "Schedule"].into_iter().for_each(|heading| drop(operator.follow(heading, 1)));
    assert!(operator.follow("Reading backups with restic alone", 1).contains("of=eng/"));
    if let Some(storage) = &storage {
        return_a_dropped_table(&site, &mut operator, storage);
    }
    operator.follow("Verify", 1);
    let stored = |operator: &Operator, host| {
        numbers(&operator.on(host, "proffer service exec eng/db -- redis-cli smembers rows"))
    };
    let before = stored(&operator, HOSTS[0]);
    operator.on(HOSTS[0], "proffer backup run eng/db --wait");
    let after = stored(&operator, HOSTS[0]);
    assert_eq!(
        json(&operator, HOSTS[0], "problems")["problems"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|it| it.to_string().contains("backup_")),
        None
    );
    if storage.is_some() {
        // Only the log can have these rows.
        let start = now_ms();
        operator.until(HOSTS[0], "date +%s", |now| now.as_u64() > Some((start + LOSS_MAX_MS) / 1_000 + 15));
    }

    operator.copy(HOSTS[0], NEW[0], &["s3.env", "recovery.key", "eng.token", "site.crt"]);
    let (acknowledged, destroyed_ms) = (storage.as_ref().map(|_| ledgers(&operator)), now_ms());
    for machine in &site.machines[..3] {
        site.net.cut(machine.node);
        machine.end();
    }
    drop(visitors);
    let began = Instant::now();
    storage.iter().for_each(|storage| NEW.iter().for_each(|host| start_registry(&operator, host, storage)));
    operator.fill("new-1.example", &operator.machine(NEW[0]).address.clone());
    println!("{}", operator.follow("The whole site", 1));
    let flags = format!(
        "-sSf -m 5 -o /dev/null -w '%{{http_code}}' --cacert site.crt https://{}/ --connect-to",
        workload::SITE_NAME
    );
    NEW.iter()
        .for_each(|host| operator.until(NEW[0], &format!("curl {flags} ::{host}:"), |status| *status == 200));
    let seconds = began.elapsed().as_secs();

    operator.until(NEW[0], "proffer service exec eng/db -- redis-cli scard rows", |_| true);
    let restored = stored(&operator, NEW[0]);
    assert!(
        !before.is_empty() && before.is_subset(&restored) && restored.is_subset(&after),
        "{before:?} {restored:?} {after:?}"
    );
    let pushed = "PROFFER_TOKEN=$(cat eng.token) proffer run -q --role eng --cpus 0.1 --image tool:1 -- /bin/busybox cat /note";
    assert_eq!(operator.on(NEW[0], pushed).trim(), "pushed");
    let lost_ms = acknowledged.map(|rows| {
        operator.until(NEW[0], "proffer package show postgresql -o json", |it| it["settled"] == true);
        let stored = numbers(&operator.on(NEW[0], "proffer postgresql psql -U shop -Atc 'table rows'"));
        let lost = rows
            .iter()
            .filter(|(row, _)| !stored.contains(row))
            .map(|(_, at)| destroyed_ms.saturating_sub(*at));
        lost.max().unwrap_or(0)
    });
    assert!(lost_ms <= Some(LOSS_MAX_MS), "{lost_ms:?}");
    operator.on(NEW[0], "proffer backup run eng/db --wait");
    assert_eq!(json(&operator, NEW[0], "master list")["masters"].as_array().map(Vec::len), Some(3));
    println!("{}", json!({"name": "site-restore", "seconds": seconds, "database_lost_ms": lost_ms}));
}

/// The base backup is from before a failover, and the chosen second is after it.
fn return_a_dropped_table(site: &Site, operator: &mut Operator, storage: &str) {
    let leads = |pod: &&Value| pod["leads"] == true;
    let shown = settle(operator);
    let primary = shown["pods"].as_array().into_iter().flatten().find(leads).expect("a primary");
    let machine = site.machines.iter().find(|it| primary["host"] == it.name).expect("its machine");
    let others = Vec::from_iter(HOSTS.into_iter().filter(|host| *host != machine.name));
    let failed_ms = now_ms();
    faults::without_machine(site, operator, machine, true, || await_writes(operator, &others));
    start_registry(operator, machine.name, storage);
    settle(operator);
    await_writes(operator, &HOSTS);
    let chosen_ms = now_ms() / 1_000 * 1_000;
    await_writes(operator, &HOSTS);
    let rows = ledgers(operator);
    operator.on(HOSTS[0], "proffer postgresql psql -U shop -c 'drop table rows'");
    let bases =
        json(operator, HOSTS[0], "backup list postgresql")["backups"].as_array().expect("a list").clone();
    assert!(
        bases.iter().all(|it| it["time_ms"].as_u64() < Some(failed_ms)),
        "the failover has left a gap: {bases:?}"
    );
    refused(
        operator,
        HOSTS[0],
        "proffer backup restore postgresql --at 2h",
        "it can be restored to any time from",
    );

    operator.fill("2026-12-24T02:00:00Z", &second(chosen_ms));
    println!("{}", operator.follow("A database at a chosen time", 1));
    operator.until(HOSTS[0], "proffer package show postgresql-restored -o json", |it| it["settled"] == true);
    let stored =
        numbers(&operator.on(HOSTS[0], "proffer postgresql-restored psql -U shop -Atc 'table rows'"));
    // A row is the time, in nanoseconds, at which it was sent.
    assert_eq!(stored.iter().find(|row| **row / 1_000_000 > chosen_ms), None);
    assert_eq!(rows.iter().find(|(row, at)| *at < chosen_ms && !stored.contains(row)), None);
    println!("{} rows of the dropped table have returned", stored.len());
    let load = "{ echo 'begin; create table rows (n bigint); copy rows from stdin;'; proffer postgresql-restored psql -U shop -Atc 'table rows'; echo '\\.'; echo 'commit;'; }";
    operator.on(HOSTS[0], &format!("{load} | proffer postgresql psql -U shop"));
    operator.on(HOSTS[0], "proffer package uninstall postgresql-restored --yes");
    HOSTS.iter().for_each(|host| {
        drop(operator.on(host, "truncate -s 0 /var/lib/proffer/*/volumes/*writer*/data/ledger"))
    });
    await_writes(operator, &HOSTS);
}

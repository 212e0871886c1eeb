//! Restores, and what can go wrong with a target.

use super::{FIRST, cluster, inside, json, listed, refused, site_with};
use crate::operator::Operator;

const SUM: &str = "find . ! -type d -printf \"%p %y %m %U %l %Ts\\n\" | sort; cat blob | md5sum";
const FILL: &str =
    "head -c 3000000 /dev/urandom >blob; mkdir -m 700 dir; echo 1 >dir/one; ln -s /etc/passwd link";

fn has_problem(operator: &Operator, kind: &str) {
    operator.until(FIRST, "proffer problems -o json || true", |it| {
        it["problems"].as_array().into_iter().flatten().any(|it| it["kind"] == kind)
    });
}

#[test]
fn volumes_return_to_their_team_and_nothing_is_overwritten() {
    let test = "volumes_return_to_their_team_and_nothing_is_overwritten";
    let Some(site) = site_with(test, [FIRST, "host-2"], &["restic"]) else { return };
    let operator = cluster(&site);
    let (on, no) = (
        |script: &str| operator.on(FIRST, script),
        |script: &str, cause: &str| refused(&operator, FIRST, script, cause),
    );
    let [eng, ads] = ["eng", "ads"].map(|team| format!("PROFFER_TOKEN=$(cat {team}.token) proffer"));
    let within = |volume: &str, script: &str| inside(&operator, FIRST, volume, script);
    on("for name in files cache; do proffer volume create eng/$name --size 16MiB --agent host-2; done");
    let first = within("eng/files", &format!("{FILL}; {SUM}"));
    no("proffer backup run", "proffer backup target URL");
    no(&format!("{eng} backup target $TARGET"), "grant");
    on(&format!("{eng} backup exclude eng/cache; proffer backup target $TARGET; proffer backup run --wait"));
    assert!(listed(&operator, "eng/cache").is_empty());
    let at = proffer_records::text::second(
        listed(&operator, "eng/files").last().and_then(|it| it["time_ms"].as_u64()).expect("a time"),
    );
    let second = within("eng/files", &format!("echo 2 >two; rm dir/one; {SUM}"));
    on(&format!("{eng} backup run eng/files --wait"));
    assert!(
        listed(&operator, "eng/files").last().is_some_and(|it| it["added_bytes"].as_u64() < Some(30_000))
    );

    assert_eq!(
        on(&format!("{ads} backup list -q; {ads} backup status -o json | grep -c eng/ || true")).trim(),
        "0"
    );
    no(&format!("{ads} backup restore eng/files --as ads/stolen"), "has no volume and no backup");
    no(&format!("{eng} backup restore eng/files --as ads/gift"), "grant");
    no(&format!("{eng} backup restore eng/files"), "--overwrite");
    // The first is named like the volume of an instance of the service eng/web.
    on(
        "for name in eng_web.0.data web/data; do proffer volume create eng/$name --size 8MiB --agent host-1; done",
    );
    for (id, volume) in [("eng/web", "eng/eng_web.0.data"), ("eng/web/", "eng/web/data")] {
        assert_eq!(
            json(&operator, FIRST, &format!("backup exclude {id}"))["names"],
            serde_json::json!([volume])
        );
    }
    no(&format!("{eng} backup restore eng/files --at 2h --overwrite"), "has no backup from");
    assert_eq!(within("eng/files", SUM), second);
    on(&format!("{eng} backup restore eng/files --at {at} --overwrite"));
    assert_eq!(within("eng/files", SUM), first);

    operator.machine("host-2").end();
    on("proffer agent gone host-2 --yes; proffer backup restore --machine host-2");
    assert_eq!([within("eng/files", SUM), within("eng/cache", "ls")], [second, String::new()]);
    on("proffer backup schedule --keep last=1; proffer backup prune");
    assert_eq!(listed(&operator, "eng/files").len(), 1);

    no("rm -r $TARGET/team-eng; proffer backup verify eng/files", "no repository");
    operator.until(FIRST, "proffer backup run eng/files --wait -o json", |_| true);
    on("proffer backup verify eng/files");

    let rotated = on(
        "proffer auth recovery-key >old.key; proffer auth rotate-key 2>&1; proffer auth recovery-key >new.key",
    );
    assert!(!rotated.contains("still need"), "{rotated}");
    on(
        "RESTIC_PASSWORD=$(printf 'team-eng %s' $(cat new.key) | sha256sum | cut -c-64) restic -r $TARGET/team-eng check",
    );
    on(&format!(
        "{eng} backup remove eng/files --yes; proffer backup prune; [ $(du -sk $TARGET/team-eng | cut -f1) -lt 2000 ]"
    ));
}

#[test]
fn a_bad_target_is_reported_with_its_cause() {
    let Some(site) = site_with("a_bad_target_is_reported_with_its_cause", [FIRST], &["restic"]) else {
        return;
    };
    let operator = cluster(&site);
    let (on, no) = (
        |script: &str| operator.on(FIRST, script),
        |script: &str, cause: &str| refused(&operator, FIRST, script, cause),
    );
    on("mount -t tmpfs -o size=12m tmpfs $TARGET; proffer volume create eng/files --size 32MiB");
    on(
        "echo other >password; restic init -p password -r $TARGET/other/cluster; proffer auth recovery-key >key",
    );
    no("proffer backup target $TARGET/other", "another cluster");
    no("proffer backup target rest:http://127.0.0.1:9/", "connection refused");
    no("proffer backup target s3:http://127.0.0.1:9/bucket", "--env-file");
    let restore = "proffer init --config-dir $PWD/etc --data-dir $PWD/data --listen 127.0.0.1:6000 --skip-checks --recovery-key key";
    no(&format!("{restore} --restore $TARGET/other"), "does not open");
    no(&format!("{restore} --restore $TARGET/none"), "has no backups");
    no("proffer init --restore $TARGET --recovery-key key", "a running cluster");
    assert_eq!(json(&operator, FIRST, "backup status")["mode"], "off");

    let sum = inside(&operator, FIRST, "eng/files", &format!("{FILL}; {SUM}"));
    assert!(
        on("[ ! -e etc ]; proffer backup target $TARGET 2>&1; proffer backup run --wait")
            .contains("lost with the site")
    );
    on("mount -o remount,ro $TARGET");
    no("proffer backup run eng/files --wait", "read-only file system");
    on(
        "proffer backup restore eng/files --as eng/copy; proffer backup exclude eng/copy; mount -o remount,rw $TARGET",
    );
    assert_eq!(inside(&operator, FIRST, "eng/copy", SUM), sum);

    let sum = inside(&operator, FIRST, "eng/files", &format!("head -c 16000000 /dev/urandom >blob; {SUM}"));
    no("proffer backup run eng/files --wait", "no space left");
    has_problem(&operator, "backup_failing");
    on(
        "mount -o remount,size=64m $TARGET; proffer backup run eng/files --wait; proffer backup verify eng/files",
    );

    on(
        "for pack in $(find $TARGET/team-eng/data -type f -size +1M); do echo damage | dd of=$pack bs=1 seek=500000 conv=notrunc; done",
    );
    no("proffer backup restore eng/files --overwrite", "damaged");
    assert_eq!(inside(&operator, FIRST, "eng/files", SUM), sum);
    on(
        "proffer backup run eng/files --wait; proffer backup verify eng/files; rm -r $TARGET/team-eng.r1/data/*",
    );
    // Without a backup that could follow, the problem stays.
    on("mount -o remount,ro $TARGET");
    no("proffer backup verify eng/files", "damaged");
    no("proffer backup restore eng/files --as eng/broken", "damaged");
    operator.until(FIRST, "proffer problems -o json || true", |it| {
        it.to_string().contains("The restore of eng/broken has failed")
    });
}

#[test]
fn a_machine_that_dies_in_a_prune_blocks_nothing_and_a_restore_needs_room() {
    let test = "a_machine_that_dies_in_a_prune_blocks_nothing_and_a_restore_needs_room";
    let Some(site) = site_with(test, [FIRST, "host-2"], &["restic"]) else { return };
    let operator = cluster(&site);
    let on = |script: &str| operator.on(FIRST, script);
    on(
        "proffer volume create eng/files --size 32MiB --agent host-2; proffer backup schedule --verify '* * * * *'",
    );
    let sum = inside(&operator, FIRST, "eng/files", &format!("{FILL}; {SUM}"));
    on("proffer backup target $TARGET; proffer backup run --wait");
    operator
        .until(FIRST, "proffer backup list eng/files -o json", |it| it["backups"][0]["verified_ms"].is_u64());

    // restic reads the index after it has taken the lock, and so waits for the pipe.
    let pipe = format!("$TARGET/team-eng/index/{}", "0".repeat(64));
    on(&format!(
        "proffer backup schedule --verify never; mkfifo {pipe}; proffer backup prune >/dev/null 2>&1 &
        until [ -n \"$(ls $TARGET/team-eng/locks)\" ]; do sleep 0.1; done"
    ));
    operator.machine("host-2").end();
    on(&format!("rm {pipe}; proffer agent gone host-2 --yes"));

    let volumes = "/var/lib/proffer/agent/volumes";
    on(&format!("mount -t tmpfs -o size=2m tmpfs {volumes}"));
    refused(&operator, FIRST, "proffer backup restore --machine host-2", "too little room");
    on(&format!("mount -o remount,size=64m {volumes}; proffer backup restore eng/files"));
    assert_eq!(inside(&operator, FIRST, "eng/files", SUM), sum);
    on("proffer backup run eng/files --wait");
}

#[test]
fn a_drill_takes_over_with_the_newest_data_or_says_why_not() {
    let test = "a_drill_takes_over_with_the_newest_data_or_says_why_not";
    let Some(site) = site_with(test, [FIRST, "new-1"], &["restic"]) else { return };
    let mut operator = Operator::new(&site, super::PAGE);
    let target = site.machines[0].dir.with_file_name("target");
    [FIRST, "new-1"]
        .into_iter()
        .for_each(|host| operator.keep_in_shell(host, &format!("TARGET={}", target.display())));
    let (old, new) = (|script: &str| operator.on(FIRST, script), |script: &str| operator.on("new-1", script));
    let write = |text: &str| {
        ["eng/a", "eng/b", "eng/c"]
            .map(|volume| inside(&operator, FIRST, volume, &format!("echo {text} >file")))
    };
    old("mkdir $TARGET; proffer init --agent; proffer auth recovery-key >key; proffer backup target $TARGET");
    old(
        "for name in a b c; do proffer volume create eng/$name --size 8MiB; done; proffer backup run eng --wait",
    );
    write("early");
    old("proffer backup run --wait; proffer backup run cluster --wait");
    operator.copy(FIRST, "new-1", &["key"]);
    new("for _ in 1 2; do proffer init --restore $TARGET --recovery-key key --agent; done");
    new("proffer backup restore eng/a; proffer backup restore eng/b --at 0s");
    refused(&operator, "new-1", "proffer backup run", "take-over");

    write("late");
    old("proffer backup run --wait");
    refused(&operator, "new-1", "proffer backup take-over --yes", "a newer state");
    // As if the original had been lost before it could back up its state again.
    old("systemctl stop proffer-master");
    new("export RESTIC_REPOSITORY=$TARGET/cluster RESTIC_PASSWORD=$(printf 'cluster %s' $(cat key) | sha256sum | cut -c-64)
        restic unlock --remove-all; restic forget $(restic list snapshots --no-lock)");
    new("proffer backup take-over --yes");
    let read = ["eng/a", "eng/b", "eng/c"].map(|volume| inside(&operator, "new-1", volume, "cat file"));
    assert_eq!(read, ["late\n", "early\n", "late\n"]);
    old("systemctl start proffer-master");
    operator.until(FIRST, "proffer backup status -o json", |it| it["mode"] == "replaced");
}

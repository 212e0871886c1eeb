//! MariaDB and SQLite in the volumes of a Compose project, under writes.

use serde_json::json;

use super::{FIRST, cluster, is_ordered, listed, site_with};

const BACKUPS: usize = 20;
const SERVER: &str =
    "install -d -o mysql /run/mysqld; mariadbd --user=mysql --skip-networking --innodb-buffer-pool-size=32M";
const MARIADB: &str = "chown -R mysql: /var/lib/mysql; mariadb-install-db --user=mysql >/dev/null; SERVER &
    until mariadb -e 'create database if not exists test; create table test.t (n int primary key auto_increment, v text)'; do sleep 1; done
    yes 'insert into t (v) values (md5(rand()));' | mariadb test";
const SQLITE: &str =
    "{ echo 'pragma busy_timeout=9000; pragma journal_mode=wal; create table t (n integer primary key, v);'
    yes 'insert into t (v) values (randomblob(32));'; } | sqlite3 /data/db";
const COUNT: &str = "select count(*) from t";

#[test]
fn databases_open_from_every_backup_with_all_earlier_commits() {
    let test = "databases_open_from_every_backup_with_all_earlier_commits";
    let Some(site) = is_ordered(test).then(|| site_with(test, [FIRST], &["restic"])).flatten() else {
        return;
    };
    let operator = cluster(&site);
    let on = |script: &str| operator.on(FIRST, script);
    operator.until(
        FIRST,
        &format!(
            "proffer -o json image push oci:{}/../layout:mariadb mariadb:10 --role shop",
            std::env::var("PROFFER_SITE_IMAGES").expect("images")
        ),
        |_| true,
    );
    let service = |script: &str, mount: &str| json!({"image": "mariadb:10", "command": ["sh", "-c", script], "volumes": [mount], "cpus": 0.1, "mem_limit": "512m"});
    let services = json!({"maria": service(&MARIADB.replace("SERVER", SERVER), "maria:/var/lib/mysql"), "lite": service(SQLITE, "lite:/data")});
    let project = json!({"name": "shop", "services": services, "volumes": {"maria": {}, "lite": {}}});
    on(&format!(
        "cat >compose.json <<'END'\n{project}\nEND\nproffer service add compose.json --wait; proffer backup target $TARGET"
    ));
    let live = [
        format!("maria -- mariadb test -Ne '{COUNT}'"),
        format!("lite -- sqlite3 -cmd '.timeout 9000' /data/db '{COUNT}'"),
    ]
    .map(|it| format!("proffer exec shop/{it}"));
    live.iter().for_each(|command| operator.until(FIRST, command, |count| count.as_u64() > Some(0)));
    let gapless = "select count(*) from t having count(*) = max(n)";
    let checks = [
        (
            "maria:/var/lib/mysql",
            format!(
                "{SERVER} 2>/dev/null & until mariadb -e \"\" 2>/dev/null; do kill -0 $! || exit; sleep 0.2; done; mariadb test -Ne \"check table t extended\" | cut -f4; mariadb test -Ne \"{gapless}\""
            ),
        ),
        ("lite:/data", format!("sqlite3 /data/db \"pragma integrity_check; {gapless}\"")),
    ];
    let mut previous = [0; 2];
    for round in 0..BACKUPS {
        let committed = live.each_ref().map(|command| on(command).trim().parse::<u64>().expect("a count"));
        assert!(committed[0] > previous[0] && committed[1] > previous[1], "the writers have stopped");
        previous = committed;
        on("proffer backup run shop --wait");
        for ((mount, check), committed) in checks.iter().zip(committed) {
            let (name, path) = mount.split_once(':').expect("NAME:PATH");
            let copy = format!("shop/copy{round}{name}");
            on(&format!(
                "proffer backup restore shop/shop__volume.{name} --as {copy}; proffer backup exclude {copy}"
            ));
            let text = on(&format!(
                "proffer run -q --role shop --mem 512MiB --image mariadb:10 --volume {path}=volume:{copy} -- sh -c '{check}'"
            ));
            let (verdict, count) = text.trim().split_once('\n').unwrap_or_else(|| panic!("{copy}: {text}"));
            assert!(
                verdict.eq_ignore_ascii_case("ok") && count.parse().ok() >= Some(committed),
                "{copy} lacks some of {committed}: {text}"
            );
            on(&format!("until proffer volume destroy {copy} --yes; do sleep 0.2; done"));
        }
    }
    let pauses = Vec::from_iter(listed(&operator, "shop").iter().filter_map(|it| it["pause_ms"].as_u64()));
    println!(
        "{}",
        json!({"name": "backup-databases", "backups": BACKUPS, "rows": previous, "pauses_ms": pauses})
    );
}

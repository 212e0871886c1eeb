//! What users of `docker compose` expect of a project.

use proffer_tests::cluster::{program, ran};
use tokio::process::Command;

use super::Desk;
use crate::python::repository;
use crate::{LIMIT, good};

const ADD: &str = "proffer service add compose.yaml --project eng/shop --wait";

impl Desk {
    fn compose(&self, services: &str) {
        self.push("exec sleep 3600");
        let base = format!("{{image: '{}', network_mode: host, stop_grace_period: 0s}}", self.image());
        self.write("compose.yaml", &format!("x-base: &base {base}\nservices:{services}"));
    }
}

#[tokio::test]
async fn containers_see_what_was_recorded_in_docker() {
    if crate::images::busybox("containers_see_what_was_recorded_in_docker").is_none() {
        return;
    }
    let mut test = Command::new("python3");
    test.arg("-B").arg(repository("tests/compose/conformance/run.py"));
    test.arg("--recorded").arg("--proffer").arg(program("proffer"));
    good(ran(test, 3 * LIMIT).await);
}

#[tokio::test]
async fn a_service_without_a_restart_policy_succeeds_once() {
    let Some(desk) = Desk::start("a_service_without_a_restart_policy_succeeds_once", &[]).await else {
        return;
    };
    desk.compose(
        "
  My_DB: {<<: *base, volumes: [data:/data]}
  seed: {<<: *base, volumes: [data:/data], command: [sh, -c, 'echo -n x >>/data/runs; grep -q xx /data/runs']}
volumes: {data: }",
    );
    desk.says(ADD, 0, "are restarted after a failure").await;
    desk.until("proffer service show eng/shop/seed -o json", "\"SUSPENDED\"").await;
    assert_eq!(desk.ok("proffer service exec eng/shop/My_DB -- cat /data/runs").await, "xx");
}

#[tokio::test]
async fn a_deleted_file_leaves_its_volume_unless_that_has_data() {
    let Some(desk) = Desk::start("a_deleted_file_leaves_its_volume_unless_that_has_data", &[]).await else {
        return;
    };
    desk.compose("\n  web: {<<: *base, volumes: [./conf:/conf]}");
    ["a", "b", "c", "d"].iter().for_each(|name| desk.write(&format!("conf/{name}"), name));
    let files = async || desk.ok("proffer service exec eng/shop/web -- sh -c 'echo /conf/*'").await;
    desk.ok(ADD).await;
    desk.says(&format!("rm conf/a; {ADD}"), 0, "conf/a was deleted here, and is set aside").await;
    assert_eq!(files().await, "/conf/b /conf/c /conf/d\n");

    let fresh =
        format!("mkdir -p fresh/conf; cp compose.yaml fresh; cp conf/c conf/d fresh/conf; cd fresh; {ADD}");
    desk.says(&fresh, 0, "conf/b was deleted here, and stays in its writable volume; --prune-files").await;
    desk.ok(&format!(
        "{ADD}; proffer service exec eng/shop/web -- sh -c 'echo row >/conf/d'; rm conf/c conf/d"
    ))
    .await;
    desk.says(ADD, 0, "conf/c was deleted here, and stays").await;
    assert_eq!(files().await, "/conf/b /conf/c /conf/d\n");
    desk.says(&format!("{ADD} --prune-files"), 0, "conf/d was deleted here, and stays").await;
    assert_eq!(files().await, "/conf/b /conf/d\n");
    let archive = desk.ok("proffer volume backup eng/eng_shop__files.conf - --live | tar t").await;
    assert_eq!(
        archive.lines().filter(|it| it.contains("set-aside/") && !it.ends_with('/')).count(),
        2,
        "{archive}"
    );
}

#[tokio::test]
async fn a_removal_deletes_only_the_volumes_that_are_the_projects_alone() {
    const REMOVE: &str = "proffer service remove --recursive --volumes eng/shop";
    let Some(desk) = Desk::start("a_removal_deletes_only_the_volumes_that_are_the_projects_alone", &[]).await
    else {
        return;
    };
    let project = |former: &str| {
        format!(
            "
  db: {{<<: *base, volumes: [own:/a, named:/b, lent:/c, found:/d, former:/e, ./local:/f, /g]}}
volumes: {{own: , named: {{name: named}}, lent: {{name: lent}}, found: {{name: found}}, former: {{name: former{former}}}}}"
        )
    };
    desk.ok("proffer volume create eng/found --size 8MiB --shared").await;
    for former in ["", ", external: true"] {
        desk.compose(&project(former));
        desk.ok(ADD).await;
    }
    desk.ok("proffer service exec eng/shop/db -- touch /a/row /g/row
        proffer job create eng.report --role eng --cpus 0.1 --volume /v=volume:eng/lent --image $IMAGE -- true")
        .await;
    let volumes =
        async || desk.ok("proffer -q volume list").await.split_whitespace().collect::<Vec<_>>().join(" ");
    let before = volumes().await;
    desk.says(REMOVE, 2, "eng/eng_shop__volume.own").await;
    desk.says(&format!("PROFFER_CONTEXT=ads {REMOVE} --yes"), 4, "").await;
    assert_eq!(volumes().await, before);

    desk.ok("proffer service remove --recursive eng/shop --wait").await;
    desk.says(&format!("{REMOVE} --yes"), 0, "volume eng/lent is kept, because /eng/report uses it").await;
    let kept = "eng/eng_shop__files.local eng/former eng/found eng/lent";
    assert_eq!(volumes().await, kept);
    desk.ok(&format!("{ADD}; proffer service exec eng/shop/db -- sh -c '! ls /a/row && ! ls /g/row'")).await;
    desk.says(&format!("{REMOVE} --yes"), 0, "volume eng/named deleted").await;
    assert_eq!(volumes().await, kept);
}

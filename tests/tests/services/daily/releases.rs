//! Tags that move, and releases that fail.

use serde_json::json;

use super::Desk;

#[tokio::test]
async fn a_version_keeps_its_image_until_the_tag_is_pulled() {
    let Some(desk) = Desk::start("a_version_keeps_its_image_until_the_tag_is_pulled", &[]).await else {
        return;
    };
    for (id, always_pulls) in [("eng/fixed", false), ("eng/latest", true)] {
        let docker = json!({"image": desk.image(), "forcePullImage": always_pulls});
        desk.write(
            "web.json",
            &json!({"id": id, "cpus": 0.1, "taskKillGracePeriodSeconds": 1, "container": {"docker": docker}})
                .to_string(),
        );
        let logs = format!("proffer logs {id}");
        desk.push("echo first; exec sleep 3600");
        desk.ok("proffer service add web.json --wait").await;
        desk.says("proffer service add web.json --pull", 0, "unchanged").await;
        desk.push("echo second; exec sleep 3600");
        if !always_pulls {
            desk.says("proffer service add web.json", 0, "which is not deployed").await;
        }
        desk.ok(&format!("proffer service add web.json --wait {}", if always_pulls { "" } else { "--pull" }))
            .await;
        desk.until(&logs, "second").await;
        desk.ok(&format!("proffer service rollback {id} --wait")).await;
        desk.until(&logs, "first").await;
    }
    desk.ok("proffer service update eng/fixed -e A=1 --wait").await;
    desk.until("proffer logs eng/fixed", "first").await;
    desk.ok("proffer service run eng/db --image $IMAGE --persistent data=64MiB --wait").await;
    desk.says("proffer service update eng/db --image ${IMAGE}7", 6, "would stop first").await;
    desk.registry.make_private();
    desk.says("proffer service restart eng/fixed --wait", 0, "keeps the image").await;
    desk.until("proffer logs eng/fixed", "first").await;
    desk.says("proffer service update eng/fixed --pull", 6, "cannot be checked").await;
    desk.says("proffer service update eng/fixed --image $IMAGE", 6, "cannot be checked").await;
}

#[tokio::test]
async fn a_failing_release_is_replaced_and_a_rollback_skips_it() {
    let Some(desk) = Desk::start("a_failing_release_is_replaced_and_a_rollback_skips_it", &[]).await else {
        return;
    };
    let check = json!({"protocol": "COMMAND", "command": {"value": "[ $R = good ]"}, "delaySeconds": 0, "intervalSeconds": 1});
    let app = json!({"id": "eng/web", "cpus": 0.1, "cmd": "echo is $R; [ $R = good ] && exec sleep 3600", "env": {"R": "good"}, "healthChecks": [check], "dependencies": ["/eng/dv"]});
    desk.write("web.json", &app.to_string());
    desk.says(
        "proffer service add web.json --wait; proffer service scale eng/web 2 --wait",
        0,
        "/eng/dv was not found",
    )
    .await;
    for release in ["bad", "worse"] {
        let printed = desk
            .says(
                &format!("proffer service update eng/web -e R={release} --mem 64MiB --wait"),
                1,
                &format!("stdout] is {release}"),
            )
            .await;
        assert!(printed.contains("~ env.R\n") && !printed.contains("instances"), "{printed}");
    }
    desk.says("proffer service rollback eng/web --wait; proffer exec eng/web -- printenv R", 0, "good\n")
        .await;
    desk.says("proffer service rollback eng/web", 6, "fully deployed").await;
    desk.says("proffer service add web.json", 0, "~ instances: 2 -> 1").await;
    desk.says("PROFFER_CONTEXT=reader proffer service update eng/web --cpus 1", 4, "").await;
}

#[tokio::test]
async fn the_edge_proxy_uses_green_instances_after_their_promotion() {
    let Some(desk) = Desk::start("the_edge_proxy_uses_green_instances_after_their_promotion", &[]).await
    else {
        return;
    };
    desk.push("echo $COLOUR > /srv/index.html; exec httpd -f -p $PORT0 -h /srv");
    let labels =
        json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "a.example", "PROFFER_BLUE_GREEN": "true"});
    let check = json!({"protocol": "MESOS_HTTP", "path": "/", "delaySeconds": 0, "intervalSeconds": 1});
    let app = json!({"id": "eng/web", "cpus": 0.1, "container": {"docker": {"image": desk.image()}}, "env": {"COLOUR": "blue"}, "labels": labels, "healthChecks": [check]});
    desk.write("web.json", &app.to_string());
    let visit =
        format!("for n in 1 2 3 4; do curl -sfH 'Host: a.example' 127.0.0.1:{}; done", desk.port + 80);
    desk.ok("proffer service add web.json --wait").await;
    desk.until(&visit, "blue").await;
    let deployment = desk.ok("proffer -q service update eng/web -e COLOUR=green --wait").await;
    assert_eq!(desk.ok(&visit).await, "blue\n".repeat(4));
    desk.ok(&format!("proffer deployment promote --wait {deployment}")).await;
    assert_eq!(desk.ok(&visit).await, "green\n".repeat(4));
}

#[tokio::test]
async fn a_release_without_checks_that_crashes_late_replaces_nothing() {
    let Some(desk) = Desk::start("a_release_without_checks_that_crashes_late_replaces_nothing", &[]).await
    else {
        return;
    };
    let app = json!({"id": "eng/web", "cpus": 0.1, "cmd": "sleep $T; exit 3", "env": {"T": "3600"}});
    desk.write("web.json", &app.to_string());
    desk.ok("proffer service add web.json --wait").await;
    let good = desk.ok("proffer exec eng/web -- printenv MESOS_TASK_ID").await;
    desk.says("proffer service update eng/web -e T=1 --wait", 1, "keeps failing").await;
    desk.ok("proffer service rollback eng/web --wait").await;
    desk.says("proffer exec eng/web -- printenv MESOS_TASK_ID", 0, good.lines().next().unwrap()).await;
}

//! `proffer apply` changes nothing after an error in any file, and prunes only its own.

use super::Desk;

const APPLY: &str = "proffer apply d --team eng --set shop --prune --wait";
const LIST: &str = "export PROFFER_CONTEXT=admin; echo $(proffer -q service list) $(proffer -q job list)";

fn app(id: &str, more: &str) -> String {
    format!("---\nid: {id}\ncpus: 0.1\ncmd: exec sleep 3600\n{more}\n")
}

fn job(id: &str, more: &str) -> String {
    format!("---\nid: {id}\nrun: {{cmd: date, cpus: 0.1, mem: 32}}\n{more}\n")
}

#[tokio::test]
async fn one_bad_file_keeps_all_from_being_applied() {
    let Some(desk) = Desk::start("one_bad_file_keeps_all_from_being_applied", &[]).await else { return };
    desk.write("d/good.yaml", &(app("eng/web", "") + &job("eng/report", "")));
    for (text, code, cause) in [
        (String::new(), 2, "empty"),
        (app("eng/web", ""), 2, "also defined in"),
        (app("eng/b", "env:\n\tA: b"), 2, "tab"),
        (app("ads/b", ""), 4, ""),
        (app("eng/b", "networks: [{mode: container, name: nowhere}]"), 2, "no network"),
        (job("eng/b", "dependencies: [{id: eng/missing}]"), 2, "no job"),
        ("name: shop\nservices: {web: {}}".into(), 2, "no image"),
    ] {
        desk.write("d/z.yml", &text);
        desk.says(APPLY, code, cause).await;
    }
    desk.says(&format!("rm d/z.yml; {APPLY} --dry-run"), 0, "job eng.report is created").await;
    assert_eq!(desk.ok(LIST).await, "\n");
}

#[tokio::test]
async fn a_set_prunes_only_what_it_created_in_its_roles() {
    let Some(desk) = Desk::start("a_set_prunes_only_what_it_created_in_its_roles", &[]).await else { return };
    desk.push("exec sleep 3600");
    let volume = "container: {volumes: [{containerPath: data, persistent: {size: 64}}]}";
    desk.write("ads.yaml", &app("ads/web", ""));
    desk.write("other.yaml", &app("eng/other", ""));
    desk.write("d/old.yaml", &app("eng/old", ""));
    desk.write("d/web.yaml", &app("eng/web", "ports: [15001]"));
    desk.write(
        "d/db.yaml",
        &(app("eng/db", volume) + &job("eng/a", "dependencies: [{id: eng/b}]") + &job("eng/b", "")),
    );
    desk.write(
        "d/blog/compose.yaml",
        &format!(
            "services: {{app: {{image: '{}', stop_grace_period: 1s, volumes: ['./conf.json:/conf']}}}}",
            desk.image()
        ),
    );
    desk.write("d/blog/conf.json", "{{ not JSON");
    desk.ok("PROFFER_CONTEXT=ads proffer apply ads.yaml --set shop; proffer apply other.yaml --set other; proffer service add d/old.yaml --wait").await;
    desk.says(APPLY, 0, "/eng/old was not created by this set").await;
    assert_eq!(desk.ok(APPLY).await.matches("is unchanged").count(), 6);
    desk.says(&format!("{APPLY} other.yaml"), 6, "belongs to the set other").await;
    desk.says(&format!("rm -r d/*; {APPLY}"), 2, "defines no service").await;
    desk.write(
        "d/web.yaml",
        &app("eng/broken", &format!("container: {{docker: {{image: '{}7'}}}}", desk.image())),
    );
    desk.says("proffer apply d --set shop --prune", 1, "keeps failing").await;
    desk.ok("proffer service remove eng/broken --wait").await;
    assert_eq!(
        desk.ok(LIST).await,
        "/ads/web /eng/blog/app /eng/db /eng/old /eng/other /eng/web eng.a eng.b\n"
    );

    desk.write("d/web.yaml", &app("eng/renamed", "ports: [15001]"));
    desk.says(&format!("PROFFER_CONTEXT=admin {APPLY}"), 0, "/ads/web is not pruned").await;
    desk.until(LIST, "/ads/web /eng/old /eng/other /eng/renamed\n").await;
    desk.says("proffer volume list", 0, "eng_db").await;
}

#[tokio::test]
async fn cancelling_a_failed_rename_restores_the_service() {
    let Some(desk) = Desk::start("cancelling_a_failed_rename_restores_the_service", &[]).await else {
        return;
    };
    desk.push("exec sleep 3600");
    desk.write(
        "d/side/compose.yaml",
        &format!("services:\n  car: {{image: '{}', cpus: 0.1, network_mode: host}}\n", desk.image()),
    );
    desk.write("d/web.yaml", &app("eng/web", "ports: [15001]"));
    desk.ok(APPLY).await;
    desk.write("d/web.yaml", &app("eng/new", "ports: [15001]\nmem: 900000000"));
    desk.says(APPLY, 1, "proffer deployment cancel").await;
    desk.ok("proffer deployment cancel $(proffer -q deployment list | head -1)").await;
    desk.until("proffer exec eng/web -- echo restored", "restored").await;
}

#[tokio::test]
async fn waiting_reports_an_unchanged_service_that_is_down() {
    let Some(desk) = Desk::start("waiting_reports_an_unchanged_service_that_is_down", &[]).await else {
        return;
    };
    desk.write("d/db.yaml", &app("eng/db", "mem: 900000000"));
    desk.ok("proffer apply d --set shop").await;
    desk.write("d/web.yaml", &app("eng/web", ""));
    desk.says(APPLY, 1, "partly applied").await;
    desk.write(
        "both.yaml",
        &(app("eng/db", "mem: 900000000\nlabels: {PROFFER_SET: shop}") + &app("eng/api", "")),
    );
    desk.says("proffer service add both.yaml --wait", 1, "/eng/db").await;
}

/// A project whose migration waits for the file `/state/go`, a service and a job.
fn write_set(desk: &Desk, version: &str, service: &str) {
    let text = format!(
        "x-base: &base {{image: '{}', network_mode: host, stop_grace_period: 0s, volumes: ['state:/state']}}
volumes: {{state: {{x-proffer: {{size: 8m}}}}}}
services:
  gate: *base
  migrate: {{<<: *base, depends_on: [gate], command: [sh, -c, 'until rm /state/go; do sleep 0.1; done']}}
  app: {{<<: *base, environment: {{V: '{version}'}}, depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}",
        desk.image()
    );
    desk.write("d/blog/compose.yaml", &text);
    let variables = format!("env: {{V: '{version}'}}");
    desk.write("d/rest.yaml", &(app(service, &variables) + &job(&format!("eng/report{version}"), "")));
}

#[tokio::test]
async fn the_cluster_completes_a_set_unless_a_user_writes_to_it() {
    let Some(desk) = Desk::start("the_cluster_completes_a_set_unless_a_user_writes_to_it", &[]).await else {
        return;
    };
    desk.push("exec sleep 3600");
    let interrupted = "proffer apply d --team eng --set shop --prune --timeout 1ms";
    let (migrates, open) = (
        "proffer job runs eng.blog.migrate -o json | grep -c '\"running\": *1'",
        "proffer exec eng/blog/gate -- touch /state/go",
    );
    for (version, service, all) in [
        ("1", "eng/old", "/eng/blog/app /eng/blog/gate /eng/old eng.blog.migrate eng.report1\n"),
        ("2", "eng/web", "/eng/blog/app /eng/blog/gate /eng/web eng.blog.migrate eng.report2\n"),
    ] {
        write_set(&desk, version, service);
        desk.says(interrupted, 124, "the cluster applies the rest").await;
        desk.until(migrates, "1").await;
        assert!(!desk.ok(LIST).await.contains(service));
        desk.ok(open).await;
        desk.until(LIST, all).await;
    }

    write_set(&desk, "3", "eng/web");
    let interfere = async {
        desk.until(migrates, "1").await;
        desk.says(
            "proffer service update eng/web -e V=mine --wait",
            0,
            "unfinished deployment of the set shop",
        )
        .await;
        desk.ok(open).await;
    };
    tokio::join!(desk.says(APPLY, 1, "has changed /eng/web meanwhile"), interfere);
    assert_eq!(
        desk.ok("proffer exec eng/web -- printenv V; proffer -q job list").await,
        "mine\neng.blog.migrate\neng.report2\n"
    );
}

#[tokio::test]
async fn a_project_takes_the_port_of_a_service_that_has_left_its_set() {
    let test = "a_project_takes_the_port_of_a_service_that_has_left_its_set";
    let Some(desk) = Desk::start(test, &[]).await else { return };
    desk.push("exec sleep 3600");
    let port = crate::dev::free_ports();
    desk.write("d/old.yaml", &(app("eng/web", &format!("ports: [{port}]")) + &app("eng/other", "")));
    desk.ok(&format!("{APPLY}; rm d/old.yaml")).await;
    let service = format!("{{image: '{}', ports: ['{port}:80'], stop_grace_period: 0s}}", desk.image());
    desk.write("d/blog/compose.yaml", &format!("services: {{app: {service}}}"));
    desk.says("proffer apply d --team eng --set shop", 2, "is used by /eng/web").await;
    assert_eq!(desk.ok("proffer -q network list").await, "");
    let after = "depends_on: {migrate: {condition: service_completed_successfully}}";
    let migration =
        format!("services: {{app: {{{after}}}, migrate: {{image: '{}', command: 'false'}}}}", desk.image());
    desk.write("d/blog/compose.override.yaml", &migration);
    desk.says(APPLY, 1, "applying them again continues").await;
    desk.ok("proffer exec eng/web -- true; rm d/blog/compose.override.yaml").await;
    desk.says(APPLY, 0, "/eng/other is pruned").await;
    desk.until(LIST, "/eng/blog/app\n").await;
}

#[tokio::test]
async fn of_two_racing_sets_one_is_deployed_whole() {
    let Some(desk) = Desk::start("of_two_racing_sets_one_is_deployed_whole", &[]).await else { return };
    let race = "for it in x y; do (proffer apply $it --set shop --prune >&2 && echo $it) & done; wait";
    for round in 0..4 {
        for name in ["x", "y"] {
            let variables = format!("env: {{V: {name}{round}}}\nlabels: {{PROFFER_MIN_HEALTHY: 1s}}");
            desk.write(&format!("{name}/all.yaml"), &(app("eng/a", &variables) + &app("eng/b", &variables)));
        }
        let succeeded = desk.ok(race).await;
        let running = desk.ok("for it in a b; do proffer exec eng/$it -- printenv V; done | uniq").await;
        assert!(succeeded.lines().any(|it| running == format!("{it}{round}\n")), "{succeeded:?} {running:?}");
    }
}

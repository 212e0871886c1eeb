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

//! The dashboard's forms for jobs and Compose projects. `tests/browser/team.mjs` covers networks and permissions.

use proffer_tests::cluster::{Options, until};
use serde_json::json;

use super::cli::Cli;
use super::job_commands::newest;
use super::{Services, compose};
use crate::LIMIT;
use crate::volumes::web::{page, submit};

/// Submits a form, and returns the page of a response that must have this status and text.
async fn expect(master: &str, html: &str, action: &str, typed: &str, (status, text): (u16, &str)) -> String {
    let (found, next) = submit(master, html, action, typed).await;
    assert!(found == status && next.contains(text), "{typed}: expected {status} {text}, got {found} {next}");
    next
}

#[tokio::test]
async fn a_job_is_created_edited_and_run_once_by_its_forms() {
    let services = Services::start(Options::default(), 1).await;
    let (cli, master) = (Cli(&services.cluster), &services.cluster.masters[0].address);
    let save = async |html: &str, typed: &str, result| {
        expect(master, html, "save", &format!("{typed}&id=eng.report&cmd=exit+3&cpus=0.1&mem=32"), result)
            .await
    };
    let new = page(master, "/ui/job-editor").await;
    save(&new, "cron=<often>", (422, "value=\"&#60;often&#62;\"")).await;
    save(&new, "preview=json", (200, "\"cmd\": \"exit 3\"")).await;
    save(&new, "preview=on", (200, "is created")).await;
    // The year keeps the schedule from starting a run during the test.
    for _click in 0..2 {
        save(&new, "cron=30+2+*+*+*+2090&timezone=Asia/Tokyo", (303, "")).await;
    }
    save(&new, "description=another", (409, "already exists")).await;
    assert_eq!(cli.json("job show eng.report").await["schedules"][0]["timezone"], "Asia/Tokyo");

    let editor = page(master, "/ui/job-editor?job=eng.report").await;
    save(&editor, "description=first", (303, "")).await;
    let again = save(&editor, "description=Sales", (412, "<del>&#34;first&#34;</del>")).await;
    save(&again, "description=Sales", (303, "")).await;
    assert_eq!(cli.json("job show eng.report").await["schedules"], json!([]));
    assert!(page(master, "/ui/tasks?q=sales").await.contains("href=\"/ui/jobs/eng.report\""));

    let job = page(master, "/ui/jobs/eng.report").await;
    let click = || Box::pin(expect(master, &job, "run", "", (303, "")));
    tokio::join!(click(), click());
    click().await;
    newest(&cli, "eng.report", "FAILED").await;
    assert_eq!(cli.json("job runs eng.report").await["runs"].as_array().map(Vec::len), Some(1));

    save(&new, "id=huge&cpus=999", (200, "Saved with warnings")).await;
    cli.exits(0, "job run huge").await;
    until("both jobs on the overview", LIMIT, async || {
        let html = page(master, "/ui").await;
        (html.contains("Job eng.report has failed") && html.contains("Job huge can never fit")).then_some(())
    })
    .await;
}

const PROJECT: &str = "
services:
  seed:
    image: lib/box
    network_mode: host
    command: sh -c 'echo $WORD > /data/word'
    volumes: [data:/data]
  web:
    image: lib/box
    network_mode: host
    command: sh -c 'cat /data/word; exec sleep 3600'
    stop_grace_period: 1s
    volumes: [data:/data]
    depends_on: {seed: {condition: service_completed_successfully}}
volumes:
  data: {x-proffer: {size: 8m}}
";

#[tokio::test]
async fn a_pasted_project_is_deployed_as_previewed() {
    let (test, resources) = ("a_pasted_project_is_deployed_as_previewed", "cpus:2;mem:2GiB;disk:1GiB");
    let Some((cluster, _registry)) = compose::cluster(test, 1, resources).await else { return };
    let services = Services::on(cluster, 1).await;
    let (cli, master) = (Cli(&services.cluster), &services.cluster.masters[0].address);
    let deploy = async |html: &str, file: &str, rest: &str, result| {
        let file = file.replace("lib/box", "lib/box:1");
        expect(master, html, "deploy", &format!("project=shop&file={file}&variables={rest}"), result).await
    };
    let (empty, local) = (page(master, "/ui/compose").await, PROJECT.replace("[data:", "[./site:"));
    let refused = deploy(&empty, &local, "WORD=a", (422, "compose.yaml --project shop")).await;
    assert!(refused.contains("[./site:/data]") && refused.contains("WORD=a"), "{refused}");
    let preview = deploy(&empty, PROJECT, "WORD=a&preview=on", (200, "The job shop.seed is run")).await;
    let preview = deploy(&preview, PROJECT, "WORD=b", (412, "<b>/shop/web</b> is created")).await;
    assert_eq!(cli.json("volume list").await["volumes"], json!([]));
    for _click in 0..2 {
        deploy(&preview, PROJECT, "WORD=b", (303, "")).await;
    }
    page(master, "/ui/services/shop").await;
    compose::prints(&cli, "shop/web", "b").await;
    assert!(page(master, "/ui/tasks?q=shop").await.contains("href=\"/ui/services/shop\""));
    services.api.deployed().await;

    let without_job = "services: {idle: {image: lib/box, network_mode: host, scale: 0}}";
    let preview =
        deploy(&empty, without_job, "&preview=on", (200, "/shop/web is no longer in the file")).await;
    deploy(&preview, without_job, "", (303, "")).await;
    cli.exits(0, "service show shop/idle").await;
    cli.exits(0, "service remove --recursive shop").await;
    services.api.deployed().await;
}

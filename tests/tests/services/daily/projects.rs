//! A project's revisions: their secrets, their author's grants, and rollbacks.

use serde_json::json;

use super::Desk;

const ADD: &str = "proffer service add compose.yaml --project eng/shop --wait";
/// The version, the secret and the file that a running instance has.
const STATE: &str = "proffer service exec eng/shop/web -- sh -c 'echo $V $(cat /run/secrets/key /etc/motto)'";
/// The value of the secret for any new task.
const STORED: &str =
    "proffer -q run --role eng --cpus 0.1 --mem 32MiB --secret eng/shop-key=key -- cat /run/secrets/key";

impl Desk {
    /// Writes a version of the project. Its migration runs `script`.
    fn release(&self, version: &str, script: &str, more: &str) {
        let image = self.image();
        let text = format!(
            "x-base: &base {{image: '{image}', network_mode: host, stop_grace_period: 0s, secrets: [key]}}
secrets: {{key: {{file: key}}}}
services:
  migrate: {{<<: *base, command: [sh, -c, '{script}'], volumes: ['state:/state']}}
  web:
    <<: *base
    environment: {{V: '{version}'}}
    volumes: ['./motto:/etc/motto:ro', 'state:/state']
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
volumes:
  state: {{x-proffer: {{size: 8m}}}}
{more}"
        );
        self.write("compose.yaml", &text);
        self.write("key", &format!("key{version}\n"));
        self.write("motto", &format!("motto{version}\n"));
    }

    async fn awaits_migration(&self) {
        self.until("proffer job runs eng.shop.migrate -o json | grep -c '\"running\": *1'", "1").await;
    }
}

const GATED: &str =
    "until [ -s /state/go ]; do sleep 0.1; done; code=$$(cat /state/go); rm /state/go; exit $$code";

fn open_gate(code: u8) -> String {
    format!("proffer service exec eng/shop/web -- sh -c 'echo {code} >/state/go'")
}

#[tokio::test]
async fn a_project_is_rolled_back_with_its_secrets_files_and_images() {
    let test = "a_project_is_rolled_back_with_its_secrets_files_and_images";
    let Some(desk) = Desk::start(test, &[]).await else { return };
    desk.push("echo first >/state/image; exec sleep 3600");
    desk.release("1", "true", "");
    desk.ok(ADD).await;
    desk.says("proffer service rollback eng/shop", 6, "no earlier revision").await;
    desk.push("echo second >/state/image; exec sleep 3600");
    desk.release("2", "true", "");
    desk.write(
        "more.yaml",
        "services: {cache: {extends: {file: compose.yaml, service: migrate}, command: sleep 3600}}",
    );
    desk.ok(&format!("{ADD} more.yaml")).await;
    desk.until("proffer service versions eng/shop -o json | grep -c '\"version\"'", "2").await;

    desk.says("proffer service rollback eng/shop", 2, "eng/shop-key").await;
    desk.says("PROFFER_CONTEXT=ads proffer service rollback eng/shop --yes", 3, "does not exist").await;
    assert_eq!(desk.ok(STATE).await, "2 key2 motto2\n");
    let said =
        desk.says("proffer service rollback eng/shop --yes --wait", 0, "migrations are not undone").await;
    assert!(said.contains("/eng/shop/cache removed"), "{said}");
    assert_eq!(desk.ok(STATE).await, "1 key1 motto1\n");
    desk.until("proffer service exec eng/shop/web -- cat /state/image", "first").await;

    desk.ok("echo mine | proffer secret put eng/shop-key").await;
    desk.says("proffer service rollback eng/shop --wait", 0, "changed outside the project").await;
    assert_eq!(desk.ok(STATE).await, "2 mine motto2\n");
    desk.says(&format!("{ADD} more.yaml"), 0, "changed outside the project, and is kept").await;
    assert_eq!(desk.ok(STORED).await, "mine\n");
    assert_eq!(desk.ok("proffer secret list | grep -o '^eng/[^ ]*'").await, "eng/shop-key\n");
    desk.ok("proffer service remove --recursive eng/shop --wait").await;
    desk.says("proffer service rollback eng/shop --yes", 3, "does not exist").await;
}

#[tokio::test]
async fn a_refused_or_failed_release_leaves_the_old_one_its_secret() {
    let test = "a_refused_or_failed_release_leaves_the_old_one_its_secret";
    let Some(desk) = Desk::start(test, &[]).await else { return };
    desk.push("exec sleep 3600");
    desk.release("1", "true", "");
    desk.ok(&format!("{ADD}; PROFFER_CONTEXT=admin proffer role set eng --limit disk:64MiB")).await;
    let volumes = desk.ok("proffer -q volume list").await;

    desk.release("2", "true", "  a: {x-proffer: {size: 8m}}\n  b: {x-proffer: {size: 128m}}");
    desk.write("more.yaml", "services: {web: {volumes: ['a:/a', 'b:/b']}}");
    desk.says(&format!("{ADD} more.yaml"), 6, "limit").await;
    assert_eq!(desk.ok(STORED).await, "key1\n");
    desk.until("[ $(proffer -q volume list | wc -l) = 1 ] && proffer -q volume list", &volumes).await;

    let routed = json!({"image": desk.image(), "ports": ["80"], "x-proffer": {"routes": [{"hosts": "a.test", "certificate": "eng/typo"}]}});
    desk.release("2", "true", "");
    desk.write("more.yaml", &json!({"services": {"front": routed}}).to_string());
    desk.says(&format!("{ADD} more.yaml"), 2, "no certificate eng/typo").await;
    assert_eq!(desk.ok("proffer -q network list").await, "");

    desk.release("3", GATED, "");
    let interfere = async {
        desk.awaits_migration().await;
        assert_eq!(desk.ok(STORED).await, "key3\n");
        let show = "proffer -o json service show eng/shop/web | grep -o 'eng_shop_web[^\"]*' | head -1";
        let task = desk.ok(show).await;
        desk.ok(&format!("proffer task kill {task}")).await;
        desk.until(&format!("! proffer -q ps | grep {} && {STATE}", task.trim()), "motto1").await;
        assert_eq!(desk.ok(STATE).await, "1 key1 motto1\n");
        desk.ok(&open_gate(1)).await;
    };
    tokio::join!(desk.says(ADD, 1, "eng.shop.migrate"), interfere);
    desk.until(STORED, "key1").await;
}

#[tokio::test]
async fn ci_stores_only_its_projects_secrets_and_only_while_it_has_its_grant() {
    let test = "ci_stores_only_its_projects_secrets_and_only_while_it_has_its_grant";
    let Some(desk) = Desk::start(test, &[]).await else { return };
    desk.push("exec sleep 3600");
    desk.release("1", "true", "");
    desk.ok(
        "echo theirs | proffer secret put eng/db-key
        PROFFER_CONTEXT=admin proffer auth token create ci --grant framework:eng --grant logs:eng > ci.token",
    )
    .await;
    let ci = |script: &str| format!("export PROFFER_TOKEN=$(cat ci.token); {script}");
    desk.says(&ci(ADD), 4, "framework+project.secrets:eng").await;
    desk.ok("PROFFER_CONTEXT=admin proffer auth grant ci framework+project.secrets:eng").await;
    desk.ok(&ci(ADD)).await;
    desk.says(&ci("echo x | proffer secret put eng/shop-key"), 4, "secret.change").await;

    let post = |route: &str, body: serde_json::Value| {
        let url = format!("https://127.0.0.1:{}/proffer/v1/projects/eng/{route}", desk.port);
        format!("curl -sk -H \"Authorization: Bearer $(cat ci.token)\" --json '{body}' {url}")
    };
    desk.ok(&post("db::identity", json!({"name": "eng/db", "secrets": ["db-key"]}))).await;
    desk.says(&ci("proffer service add compose.yaml --project eng/db --force"), 4, "secret.change").await;
    let app = json!({"id": "/eng/shop/web", "cmd": "true"});
    let foreign = json!({"name": "eng/shop", "steps": [{"deploy": [app]}], "secrets": {"certificate": "x"}});
    desk.says(&post("shop::deploy", foreign), 0, "must start with shop-").await;

    desk.release("2", GATED, "");
    desk.says(&ci(&format!("{ADD} --timeout 1ms")), 124, "").await;
    desk.awaits_migration().await;
    desk.ok(&format!("PROFFER_CONTEXT=admin proffer auth withdraw ci framework:eng; {}", open_gate(0))).await;
    desk.until(STORED, "key1").await;
    assert_eq!(desk.ok(STATE).await, "1 key1 motto1\n");
    let incomplete = "proffer problems -o json | grep -c project_incomplete || true";
    desk.until(incomplete, "1").await;
    desk.release("3", "true", "");
    desk.ok(ADD).await;
    desk.until(incomplete, "0").await;
}

#[tokio::test]
async fn a_change_of_networks_and_its_rollback_pass_through_both() {
    let Some(desk) = Desk::start("a_change_of_networks_and_its_rollback_pass_through_both", &[]).await else {
        return;
    };
    for (network, said) in [("a", ""), ("b", "/eng/shop/db is replaced twice")] {
        desk.push(&format!("echo {network} >/image; exec sleep 3600"));
        let service =
            |network| json!({"image": desk.image(), "networks": [network], "stop_grace_period": "0s"});
        let services = json!({"db": service(network), "web": service(network), "other": service("c")});
        desk.write(
            "compose.yaml",
            &json!({"services": services, "networks": {"a": {}, "b": {}, "c": {}}}).to_string(),
        );
        desk.says(ADD, 0, said).await;
    }
    desk.says("proffer service rollback eng/shop --wait", 0, "/eng/shop/db is replaced twice").await;
    desk.until("proffer service exec eng/shop/db -- cat /image", "a").await;
    let versions = desk.ok("proffer service versions eng/shop/db -o json").await;
    let versions = serde_json::from_str::<serde_json::Value>(&versions).expect("JSON")["versions"].take();
    let images = [0, 1, 2, 4].map(|at| &versions[at]["resolved_images"]);
    assert!(images[0] == images[1] && images[1] != images[2] && images[1] == images[3], "{versions}");
    desk.says("proffer service show eng/shop/db --definition", 0, r#""PROFFER_SEGMENTS": "a""#).await;
}

#[tokio::test]
async fn a_renamed_service_keeps_its_port_until_its_successor_works() {
    let test = "a_renamed_service_keeps_its_port_until_its_successor_works";
    let Some(desk) = Desk::start(test, &[]).await else { return };
    desk.push("echo $NAME >/srv/index.html; [ $NAME != broken ] && exec httpd -f -p 8080 -h /srv");
    let (port, add) = (crate::dev::free_ports(), format!("{ADD} --prune"));
    let rename = |name: &str, text: &str| {
        let check = json!({"test": "wget -qO- 127.0.0.1:8080", "interval": "1s"});
        let ports = [format!("{port}:8080")];
        let service = json!({"image": desk.image(), "ports": ports, "environment": {"NAME": text}, "healthcheck": check, "stop_grace_period": "0s", "volumes": ["./large:/large:ro"]});
        desk.write("compose.yaml", &json!({"services": {name: service}}).to_string());
    };
    let visit = format!("curl -sf 127.0.0.1:{port}");
    desk.write("large", &"x".repeat(100_000));
    rename("web", "first");
    desk.ok(&add).await;
    desk.until(&visit, "first").await;
    rename("site", "broken");
    desk.says(&add, 1, "keeps failing").await;
    assert_eq!(desk.ok(&visit).await, "first\n");
    rename("site", "second");
    let visits =
        format!("({add}; touch done) & until [ -e done ]; do {visit}; sleep 0.05; done >seen; wait $!");
    desk.ok(&visits).await;
    desk.until("proffer -q service list | xargs echo all:", "all: /eng/shop/site\n").await;
    assert_eq!(desk.ok(&format!("{visit} >>seen; sort -u seen")).await, "first\nsecond\n");
}

#[tokio::test]
async fn old_clients_reach_a_renamed_database_after_a_failed_migration() {
    let test = "old_clients_reach_a_renamed_database_after_a_failed_migration";
    let Some(desk) = Desk::start(test, &[]).await else { return };
    desk.push("exec sleep 3600");
    let release = |db: &str, migration: &str| {
        let text = format!(
            "x-base: &base {{image: '{}', stop_grace_period: 0s}}
volumes: {{data: {{x-proffer: {{size: 8m}}}}}}
services:
  {db}: {{<<: *base, volumes: ['data:/srv'], command: [sh, -c, 'echo rows >/srv/index.html; exec httpd -f -p 8080 -h /srv']}}
  migrate: {{<<: *base, command: '{migration}', depends_on: [{db}]}}
  web: {{<<: *base, environment: {{DB: {db}}}, depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}",
            desk.image()
        );
        desk.write("compose.yaml", &text);
    };
    let query = "proffer service exec eng/shop/web -- sh -c 'echo $DB $(wget -qO- $DB:8080)'";
    release("db", "true");
    desk.ok(ADD).await;
    release("pg", "false");
    desk.says(ADD, 1, "/eng/shop/pg is replaced twice").await;
    desk.until(query, "db rows").await;
    release("pg", "true");
    desk.ok(ADD).await;
    desk.until(query, "pg rows").await;
    desk.ok("! proffer service show eng/shop/pg --definition | grep PROFFER_ALIASES").await;
}

#[tokio::test]
async fn uploaded_read_only_files_belong_to_their_revision() {
    let Some(desk) = Desk::start("uploaded_read_only_files_belong_to_their_revision", &[]).await else {
        return;
    };
    desk.push("exec sleep 3600");
    let release = |version: &str, script: &str| {
        desk.release("1", script, "");
        desk.write("motto", &format!("{version}\n{}", "x".repeat(100_000)));
    };
    let motto = "proffer service exec eng/shop/web -- head -1 /etc/motto";
    for version in ["a", "b"] {
        release(version, "true");
        desk.ok(ADD).await;
    }
    release("c", "false");
    desk.says(ADD, 1, "eng.shop.migrate").await;
    assert_eq!(desk.ok(motto).await, "b\n");
    let oldest = desk
        .ok("proffer service versions eng/shop -o json | grep '\"version\"' | tail -1 | cut -d'\"' -f4")
        .await;
    let roll_back = format!("proffer service rollback eng/shop {} --wait", oldest.trim());
    desk.ok(&roll_back).await;
    assert_eq!(desk.ok(motto).await, "a\n");

    for version in ["d", "e", "f"] {
        release(version, "true");
        assert!(!desk.ok(ADD).await.contains("is kept"));
    }
    assert_eq!(desk.ok("proffer -q volume list | grep -c __copy").await, "3\n");
    desk.says(&roll_back, 6, "replaced its read-only files").await;
    desk.ok("proffer service rollback eng/shop --wait").await;
    assert_eq!(desk.ok(motto).await, "e\n");
}

#[tokio::test]
async fn two_clients_never_upload_to_the_same_copy() {
    let Some(desk) = Desk::start("two_clients_never_upload_to_the_same_copy", &[]).await else { return };
    desk.push("exec sleep 3600");
    // A client that has yet to upload its files.
    let begin = |content: &str| {
        let labels = json!({"com.docker.compose.project": "eng/shop", "PROFFER_CONTENT": content, "PROFFER_VOLUME:/motto": "eng_shop__copy.web.motto,ro"});
        let app = json!({"id": "/eng/shop/web", "cmd": "true", "labels": labels});
        let volumes = json!({"eng_shop__copy.web.motto": {"bytes": 1 << 23}});
        let manifest = json!({"name": "eng/shop", "steps": [{"deploy": [app]}], "volumes": volumes, "has_uploads": true});
        let url = format!("https://127.0.0.1:{}/proffer/v1/projects/eng/shop::deploy", desk.port);
        format!("curl -sk -H \"Authorization: Bearer $(cat eng.token)\" --json '{manifest}' {url}")
    };
    desk.says(&begin("first"), 0, "created_volumes").await;
    desk.says(&begin("second"), 0, "has begun meanwhile").await;
    desk.release("1", "true", "");
    desk.write("motto", &"x".repeat(100_000));
    desk.says(ADD, 0, "eng_shop__copy2.web.motto gets local files").await;
}

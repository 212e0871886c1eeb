//! What a definition refers to is checked before an instance stops, and its removal names its users.

use serde_json::{Value, json};

use super::Desk;
use crate::images::registry::Parts;

impl Desk {
    /// Sends `bad.json` to Marathon's API.
    async fn refuses_put(&self, route: &str, text: &str) {
        let url = format!("https://127.0.0.1:{}/v2/{route}?force=true", self.port);
        let curl = format!(
            "curl -skX PUT -w %{{http_code}} -H \"Authorization: Bearer $(cat eng.token)\" --json @bad.json {url}"
        );
        let response = self.says(&curl, 0, text).await;
        assert!(response.ends_with("422"), "{response}");
    }
}

#[tokio::test]
async fn a_broken_reference_stops_no_instance() {
    let Some(desk) = Desk::start("a_broken_reference_stops_no_instance", &[]).await else { return };
    desk.push("exec sleep 3600");
    let data = json!({"containerPath": "data", "persistent": {"size": 16}});
    let db = json!({
        "id": "/eng/db", "cpus": 0.1, "env": {"PW": {"secret": "pw"}}, "secrets": {"pw": {"source": "one"}},
        "container": {"docker": {"image": desk.image(), "parameters": []}, "volumes": [data]},
        "user": "root", "fetch": [], "labels": {}, "constraints": [],
    });
    let pod = json!({
        "id": "/eng/pod", "environment": db["env"], "secrets": db["secrets"],
        "containers": [{"name": "a", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": "exec sleep 3600"}}}],
    });
    desk.write("db.json", &db.to_string());
    desk.write("pod.json", &pod.to_string());
    desk.says("proffer service add db.json", 0, "no secret eng/one").await;
    desk.ok("echo 1 | proffer secret put eng/one; echo 2 | proffer secret put eng/two; proffer service add pod.json --wait").await;
    desk.until("proffer task list --state RUNNING", "eng_db").await;
    desk.ok("proffer service add db.json --force --wait; sed -i s/one/two/ db.json; proffer service add db.json --force --wait").await;
    let tasks = desk.ok("proffer -q ps").await;

    let write = |good: &Value, pointer: &str, value: Value| {
        let mut bad = good.clone();
        *bad.pointer_mut(pointer).expect("a field") = value;
        desk.write("bad.json", &bad.to_string());
    };
    let host_path = json!({"containerPath": "/x", "hostPath": "/srv/typo", "mode": "RO"});
    for (pointer, value, text) in [
        ("/secrets/pw/source", json!("typo"), "no secret eng/typo"),
        ("/labels", json!({"PROFFER_VOLUME:/x": "typo"}), "no volume eng/typo"),
        ("/user", json!("typo"), "typo"),
        ("/container/volumes", json!([data, host_path]), "/srv/typo"),
        ("/container/docker/image", json!("oci:/srv/typo"), "/srv/typo"),
        (
            "/container/docker/image",
            json!(format!("{}@sha256:{}", desk.image(), "0".repeat(64))),
            "the image",
        ),
        ("/container/docker/parameters", json!([{"key": "device", "value": "/dev/typo"}]), "/dev/typo"),
        ("/fetch", json!([{"uri": format!("http://{}", desk.registry.image("typo"))}]), "/typo"),
    ] {
        write(&db, pointer, value);
        for command in ["apply", "service add", "service add --dry-run"] {
            desk.says(&format!("proffer {command} bad.json"), 2, text).await;
        }
        desk.refuses_put("apps/eng/db", text).await;
    }
    write(&db, "/constraints", json!([["hostname", "IS", "elsewhere"]]));
    desk.says("proffer service add bad.json --dry-run", 0, "stays with its volume").await;
    write(&pod, "/secrets/pw/source", json!("typo"));
    desk.refuses_put("pods/eng/pod", "no secret eng/typo").await;
    write(&db, "/secrets/pw/source", json!("ads/typo"));
    desk.says("proffer service add bad.json", 4, "secret.use").await;
    desk.says("proffer secret delete eng/one", 0, "used by service /eng/pod").await;
    desk.says("proffer service rollback eng/db", 2, "no secret eng/one").await;
    desk.says("proffer service restart eng/pod", 2, "no secret eng/one").await;
    assert_eq!(desk.ok("proffer -q ps").await, tasks);

    desk.ok("proffer service scale eng 0 --wait").await;
    desk.says("proffer volume destroy eng/eng_db.0.data", 2, "used by service /eng/db").await;
    write(&db, "/secrets/pw/source", json!("eng/two"));
    desk.ok("export PROFFER_CONTEXT=admin; sed -i s,/eng/db,/ads/db, bad.json; proffer service add bad.json
        proffer cluster set edge-certificate eng/two")
        .await;

    let job = json!({"id": "eng.dump", "run": {
        "cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0, "env": db["env"], "secrets": {"pw": {"source": "two"}},
        "networks": [{"mode": "container", "name": "back"}],
    }});
    desk.write("job.json", &job.to_string());
    desk.says("proffer apply job.json", 0, "no network `back`").await;
    write(&job, "/run/secrets/pw/source", json!("typo"));
    desk.says("proffer apply bad.json", 2, "no secret eng/typo").await;
    desk.says(
        "proffer network create back --role eng; proffer network remove back",
        0,
        "used by job eng.dump",
    )
    .await;
    desk.says("PROFFER_CONTEXT=ads proffer secret delete eng/two 2>&1 | grep -c 'used by'", 1, "0").await;
    let users =
        "job eng.dump, service /eng/db, the cluster setting edge-certificate, 1 that you may not view";
    desk.says("proffer secret delete eng/two", 0, users).await;
    desk.says("proffer job run eng.dump", 2, "no secret eng/two").await;

    let create = "proffer job create eng.report --force --image $IMAGE";
    desk.says(&format!("{create} -- true; {create} --user typo -- true"), 0, "cannot start on").await;
}

#[tokio::test]
async fn a_private_image_keeps_its_volume() {
    let Some(desk) = Desk::start("a_private_image_keeps_its_volume", &[]).await else { return };
    let config = json!({"Env": ["PATH=/bin"], "Cmd": ["sleep", "3600"], "Volumes": {"/data": {}}});
    desk.registry.push(&Parts::new("web", vec![desk.layer.clone()], config));
    desk.write("login", &desk.registry.make_private());
    let write = |login: &str, password: Value| {
        let own = json!({"container": {"docker": {"pullConfig": {"secret": "pull"}}}, "secrets": {"pull": {"source": login}}});
        let db = json!({"image": desk.image(), "secrets": ["login", "pw"], "stop_grace_period": "1s", "x-proffer": own});
        let project = json!({"name": "eng", "services": {"db": db}, "secrets": {"login": {"file": "login"}, "pw": password}});
        desk.write("compose.yaml", &project.to_string());
    };
    desk.ok("echo 1 | proffer secret put eng/pw").await;
    for (login, code, text) in [("typo", 6, "eng/typo"), ("ads/login", 4, "secret.use"), ("eng-login", 0, "")]
    {
        write(login, json!({"external": true}));
        desk.says("proffer service add compose.yaml --wait", code, text).await;
    }
    desk.ok("proffer service exec eng/db -- touch /data/row").await;
    write("eng-login", json!({"external": true, "name": "typo"}));
    desk.says("proffer service add compose.yaml --dry-run", 2, "no secret eng/typo").await;
    // The project stores this secret itself, after its dry runs.
    write("eng-login", json!({"file": "eng.token"}));
    desk.says("proffer apply compose.yaml --wait; proffer service exec eng/db -- ls /data", 0, "row").await;

    let renamed = r#"sed 's/"db":{/"pg":{"user":"typo",/' compose.yaml >renamed.yaml; proffer service add renamed.yaml --prune"#;
    desk.says(renamed, 2, "typo").await;
    desk.ok("proffer service exec eng/db -- true").await;

    let after = json!({"migrate": {"condition": "service_completed_successfully"}});
    let services = json!({"migrate": {"image": desk.image(), "secrets": ["typo"]}, "web": {"image": desk.image(), "depends_on": after}});
    desk.write(
        "compose.yaml",
        &json!({"name": "eng", "services": services, "secrets": {"typo": {"external": true}}}).to_string(),
    );
    desk.says("proffer service add compose.yaml --dry-run", 2, "no secret eng/typo").await;
}

#[tokio::test]
async fn a_move_stops_no_instance_whose_secret_is_missing() {
    let Some(desk) = Desk::start("a_move_stops_no_instance_whose_secret_is_missing", &["--agents=2"]).await
    else {
        return;
    };
    let db = json!({
        "id": "/eng/db", "cmd": "exec sleep 3600", "env": {"PW": {"secret": "pw"}}, "secrets": {"pw": {"source": "pw"}},
        "container": {"type": "MESOS", "volumes": [{"containerPath": "data", "persistent": {"size": 16}}]},
    });
    desk.write("db.json", &db.to_string());
    desk.ok("echo 1 | proffer secret put eng/pw; proffer service add db.json --wait; proffer secret delete eng/pw").await;
    let tasks = desk.ok("proffer -q ps").await;
    let moves =
        "for to in $(proffer -q agent list); do proffer volume move eng/eng_db.0.data --to $to || exit; done";
    desk.says(moves, 6, "no secret eng/pw").await;
    assert_eq!(desk.ok("proffer -q ps").await, tasks);
}

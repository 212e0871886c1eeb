//! Teams that share a node, of which one has the credentials of a private registry.

use proffer_tests::cluster::{Cluster, Options};

use super::registry::Registry;
use super::{LIMIT, busybox, good, json, ran_on};

#[tokio::test]
async fn only_the_role_with_the_credentials_runs_a_private_image() {
    let Some(busybox) = busybox("only_the_role_with_the_credentials_runs_a_private_image") else { return };
    let (private, public) = (Registry::start(busybox).await, Registry::start(busybox).await);
    let mut cluster = Cluster::prepare(&Options { agents: 1, containerizer: "linux", ..Options::default() });
    let file = cluster.dir().join("eng.json");
    std::fs::write(&file, private.make_private()).expect("a file of ours");
    cluster.agents[0].flag("--role-image-credentials", &format!("eng={}", file.display()));
    let cluster = cluster.started().await;

    // An operator can pull it ahead of its tasks, which does not open it to other roles.
    let tagged = private.image("lib/box:1");
    let pulled = json(cluster.run(LIMIT, &["image", "pull", &tagged, "-o", "json"]).await);
    let digest = pulled["agents"][0]["digest"].as_str().expect("a digest");
    let pinned = private.image(&format!("lib/box@{digest}"));
    for image in [&tagged, &pinned] {
        let volume = format!("/private=image:{image}");
        let as_root = ["--image", image, "--", "cat /srv/index.html"];
        let as_volume = [
            "--image",
            &public.image("lib/other:1"),
            "--volume",
            &volume,
            "--",
            "cat /private/srv/index.html",
        ];
        for typed in [&as_root[..], &as_volume] {
            let run = |role| [&["run", "--role", role][..], typed].concat();
            assert_eq!(good(cluster.run(LIMIT, &run("eng/build")).await), "hello\n");
            let refused = cluster.run(LIMIT, &run("engine")).await;
            assert!(
                refused.stdout.is_empty() && refused.stderr.contains("--role-image-credentials"),
                "{refused:?}"
            );
        }
    }
    assert_eq!(private.blobs_served(), 2, "the configuration and the layer, once each");
    ran_on();
}

#[tokio::test]
async fn a_credential_helper_serves_its_role_and_its_output_stays_private() {
    let Some(busybox) = busybox("a_credential_helper_serves_its_role_and_its_output_stays_private") else {
        return;
    };
    let registry = Registry::start(busybox).await;
    registry.make_private();
    let image = registry.image("lib/box:1");
    let host = image.split('/').next().expect("a host");
    let mut cluster = Cluster::prepare(&Options { agents: 1, containerizer: "linux", ..Options::default() });
    let dir = cluster.dir().to_owned();
    let works = format!(
        r#"[ "$1 $(cat)" = "get {host}" ] && [ -d "$HOME" ] && echo '{{"Username": "a", "Secret": "b"}}'"#
    );
    let files =
        [("eng", works.as_str()), ("ops", "echo hunter2; echo hunter2 >&2; exit 3")].map(|(role, script)| {
            let (helper, file) =
                (dir.join(format!("docker-credential-{role}")), dir.join(format!("{role}.json")));
            std::fs::write(&helper, format!("#!/bin/sh\n{script}\n")).expect("a file of ours");
            std::fs::set_permissions(&helper, std::os::unix::fs::PermissionsExt::from_mode(0o755))
                .expect("ours");
            // The stored password has expired.
            let config = serde_json::json!({"auths": {host: {"auth": "YTpj"}}, "credHelpers": {host: role}});
            std::fs::write(&file, config.to_string()).expect("a file of ours");
            format!("{role}={}", file.display())
        });
    cluster.agents[0].flag("--role-image-credentials", &files.join(","));
    cluster.agents[0].variable("HOME", "");
    cluster.agents[0].variable("PATH", &format!("{}:/usr/bin:/bin:/usr/sbin", dir.display()));
    let cluster = cluster.started().await;

    let run = |role| ["run", "--role", role, "--image", image.as_str(), "--", "echo pulled"];
    assert_eq!(good(cluster.run(LIMIT, &run("eng")).await), "pulled\n");
    for (role, why) in [("ops", "docker-credential-ops failed"), ("web", "--role-image-credentials")] {
        let refused = cluster.run(LIMIT, &run(role)).await;
        assert!(refused.stderr.contains(why) && !refused.stderr.contains("hunter2"), "{refused:?}");
    }

    // An outage leaves the cached image usable, and a logout does not.
    let fail_with = |text: &str| {
        std::fs::write(dir.join("docker-credential-eng"), format!("#!/bin/sh\necho {text}; exit 1\n"))
            .expect("ours");
    };
    fail_with("service unavailable");
    assert_eq!(good(cluster.run(LIMIT, &run("eng")).await), "pulled\n");
    fail_with("credentials not found in native keychain");
    let refused = cluster.run(LIMIT, &run("eng")).await;
    assert!(refused.stderr.contains("has no credentials"), "{refused:?}");
    ran_on();
}

//! Compose projects with external networks, static addresses, and services in another's network.

use super::Desk;

impl Desk {
    /// Its services serve `PROJECT/NAME` on the port `$PORT`, by default 80.
    fn serve_project(&self, name: &str, text: &str) {
        let script = format!(
            "mkdir /www; echo {name}/$$NAME >/www/index.html; exec busybox httpd -f -p $${{PORT:-80}} -h /www"
        );
        let base =
            format!("{{image: '{}', command: [sh, -c, '{script}'], stop_grace_period: 0s}}", self.image());
        self.write(&format!("{name}.yaml"), &format!("x-base: &base {base}\nservices:{text}"));
    }

    /// Waits until `client` gets `expected` from `server`, and checks that it then gets nothing else.
    async fn reaches(&self, client: &str, server: &str, expected: &str) {
        self.until(&attempt(client, server), expected).await;
        assert_eq!(
            self.ok(&fetch(client, server, 8)).await,
            format!("{expected}\n").repeat(8),
            "{client} to {server}"
        );
    }
}

fn add(name: &str) -> String {
    format!("proffer service add {name}.yaml --project eng/{name} --wait")
}

fn fetch(client: &str, server: &str, times: usize) -> String {
    let once = format!("busybox wget -qO- http://{server}/;");
    format!("proffer service exec eng/{client} -- sh -ec '{}'", once.repeat(times))
}

/// For a server that may not be reachable, where a dropped packet would block a [`fetch`] for minutes.
fn attempt(client: &str, server: &str) -> String {
    format!(
        "proffer service exec eng/{client} -- sh -ec 'busybox timeout 3 busybox wget -qO- http://{server}/;'"
    )
}

#[tokio::test]
async fn projects_in_an_external_network_keep_their_own_names() {
    let Some(desk) =
        Desk::start("projects_in_an_external_network_keep_their_own_names", &["--agents=2"]).await
    else {
        return;
    };
    desk.push("true");
    for name in ["shop", "blog"] {
        let text = format!(
            "
  web: {{<<: *base, environment: [NAME=web], networks: {{default: , proxy: {{aliases: [{name}]}}}}}}
  db: {{<<: *base, environment: [NAME=db]}}
networks: {{proxy: {{external: true}}}}"
        );
        desk.serve_project(name, &text);
    }
    desk.ok("PROFFER_CONTEXT=ads proffer network create proxy --role ads").await;
    desk.says(&add("shop"), 6, "run `proffer network create proxy --role eng`").await;
    desk.ok(&format!("proffer network create proxy --role eng; {}; {}", add("shop"), add("blog"))).await;
    for (own, other) in [("shop", "blog"), ("blog", "shop")] {
        desk.reaches(&format!("{own}/web"), "db", &format!("{own}/db")).await;
        desk.reaches(&format!("{own}/web"), other, &format!("{other}/web")).await;
        desk.says(&fetch(&format!("{own}/db"), other, 1), 1, "bad address").await;
    }
    let address = async || {
        desk.ok("proffer service exec eng/shop/web -- busybox nslookup -type=a db.proxy.internal").await
    };
    let before = address().await;
    desk.ok("proffer service restart eng/shop/db --wait; proffer service remove --recursive eng/blog --wait")
        .await;
    assert_eq!(address().await, before);
    desk.reaches("shop/web", "db", "shop/db").await;
}

#[tokio::test]
async fn a_static_address_leads_to_its_service_only_from_its_networks() {
    let Some(desk) =
        Desk::start("a_static_address_leads_to_its_service_only_from_its_networks", &["--agents=2"]).await
    else {
        return;
    };
    desk.push("true");
    let text = "
  db: {<<: *base, environment: [NAME=db], networks: {back: {ipv4_address: 172.29.2.9}}}
  web: {<<: *base, networks: [back]}
  other: {<<: *base}
  alone: {<<: *base, network_mode: none}
networks: {back: {ipam: {config: [{subnet: 172.29.2.0/24}]}}}";
    for name in ["shop", "blog"] {
        desk.serve_project(name, text);
        desk.ok(&add(name)).await;
    }
    desk.ok("proffer service restart eng/shop/db --wait").await;
    desk.reaches("shop/web", "172.29.2.9", "shop/db").await;
    desk.reaches("blog/web", "172.29.2.9", "blog/db").await;
    desk.reaches("shop/db", "172.29.2.9", "shop/db").await;
    desk.ok(&format!("! {}", attempt("shop/other", "172.29.2.9"))).await;
    desk.says(&fetch("shop/alone", "other", 1), 1, "bad address").await;
}

#[tokio::test]
async fn a_service_stays_in_anothers_network_when_that_is_replaced() {
    let Some(desk) =
        Desk::start("a_service_stays_in_anothers_network_when_that_is_replaced", &["--agents=3"]).await
    else {
        return;
    };
    desk.push("true");
    let text = "
  vpn: {<<: *base, environment: [NAME=vpn]}
  app: {<<: *base, environment: [NAME=app, PORT=81], network_mode: 'service:vpn', volumes: [data:/data]}
  db: {<<: *base, environment: [NAME=db]}
volumes: {data: }";
    desk.serve_project("shop", text);
    desk.ok(&add("shop")).await;
    for _ in 0..2 {
        desk.reaches("shop/db", "vpn:81", "shop/app").await;
        desk.reaches("shop/app", "127.0.0.1", "shop/vpn").await;
        desk.reaches("shop/app", "db", "shop/db").await;
        desk.ok("proffer service restart eng/shop/vpn --wait").await;
    }
    // `app` is not in that deployment, and is replaced only after the old `vpn` has ended.
    desk.reaches("shop/app", "127.0.0.1", "shop/vpn").await;
    let inside =
        |service: &str, script: &str| format!("proffer service exec eng/shop/{service} -- sh -c '{script}'");
    let name = desk.ok(&inside("vpn", "busybox hostname")).await;
    desk.ok(&inside("app", "echo mine >/mine; echo first >/dev/shm/start")).await;
    let task = desk.ok(&inside("vpn", "echo -n $PROFFER_TASK_ID")).await;
    desk.ok(&format!("PROFFER_CONTEXT=admin proffer kill {task}")).await;
    desk.until(&inside("app", "test ! -e /dev/shm/start && cat /mine"), "mine").await;
    assert_eq!(desk.ok(&inside("vpn", "busybox hostname")).await, name);
    let thief = r#"{"id": "/ads/thief", "role": "ads", "networks": [{"mode": "container/bridge"}], "container": {"type": "DOCKER", "portMappings": [],
        "docker": {"image": "IMAGE", "parameters": [{"key": "network", "value": "container:/eng/shop/vpn"}]}}}"#;
    desk.write("thief.json", &thief.replace("IMAGE", &desk.image()));
    desk.ok("PROFFER_CONTEXT=ads proffer service add thief.json").await;
    desk.until("PROFFER_CONTEXT=ads proffer service explain ads/thief", "whose network it uses").await;
}

#[tokio::test]
async fn no_team_takes_an_address_in_a_network_that_it_shares() {
    let Some(desk) = Desk::start("no_team_takes_an_address_in_a_network_that_it_shares", &[]).await else {
        return;
    };
    desk.push("true");
    desk.ok("PROFFER_CONTEXT=admin proffer network create all --role '*'").await;
    let joins = "x-proffer: {networks: [{mode: container, name: all}]}";
    let text = format!(
        "
  db: {{<<: *base, {joins}, environment: [NAME=db], networks: {{default: {{ipv4_address: 172.29.2.9}}}}}}
  web: {{<<: *base, {joins}}}"
    );
    desk.serve_project("shop", &text);
    desk.ok(&add("shop")).await;
    desk.reaches("shop/web", "db", "shop/db").await;
    desk.ok(&format!("! {}", attempt("shop/web", "172.29.2.9"))).await;
}

#[tokio::test]
async fn projects_in_one_network_cannot_have_the_same_static_address() {
    let Some(desk) = Desk::start("projects_in_one_network_cannot_have_the_same_static_address", &[]).await
    else {
        return;
    };
    desk.push("true");
    let text = "
  db: {<<: *base, networks: {default: {ipv4_address: 172.29.2.9}, proxy: }}
networks: {proxy: {external: true}}";
    ["shop", "blog"].iter().for_each(|name| desk.serve_project(name, text));
    desk.ok(&format!("proffer network create proxy --role eng; {0}; {0}", add("shop"))).await;
    desk.says(&add("blog"), 2, "another project in the network proxy has this address").await;
}

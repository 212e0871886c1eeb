//! `proffer volume`, `proffer reservation` and `run --volume`.

use std::fs;

use proffer_client::{Conversion, Labels, NewVolume, Options, Plan};
use proffer_tests::cluster::{Cluster, Framework, info, until};
use proffer_types::{FrameworkInfo, Resources, Role};
use proffer_wire::admin::v1 as pb;
use proffer_wire::admin::v1::admin_service_client::AdminServiceClient;
use serde_json::{Value, json as value};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Child;

use super::{cli, cluster, create, directories, hold, refused, sh, show, until_volume};
use crate::{LIMIT, completed, good, json};

async fn list(cluster: &Cluster, what: &str, flags: &str) -> Vec<Value> {
    let all = json(cli(cluster, &format!("{what} list -o json {flags}")).await);
    all[format!("{what}s")].as_array().expect("a list").clone()
}

async fn agents(cluster: &Cluster) -> Vec<String> {
    good(cli(cluster, "agent list -q").await).lines().map(str::to_owned).collect()
}

/// Starts `cat data/note` on a volume, and returns once `run` has printed `why` it waits.
async fn waiting(cluster: &Cluster, volume: &str, why: &str) -> Child {
    let args = ["run", "--volume", &format!("data=volume:{volume}"), "--", "cat", "data/note"];
    let mut child = cluster.proffer(&cluster.addresses(), &args).spawn().expect("started");
    let mut lines = BufReader::new(child.stderr.as_mut().expect("piped")).lines();
    let mut said = String::new();
    while !said.contains(why) {
        let line = tokio::time::timeout(LIMIT, lines.next_line()).await.ok().and_then(Result::ok).flatten();
        said += &line.unwrap_or_else(|| panic!("no `{why}` in `{said}`"));
    }
    child
}

async fn printed(child: Child) -> String {
    let output =
        tokio::time::timeout(LIMIT, child.wait_with_output()).await.expect("in time").expect("output");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the status line and everything after it.
async fn post(cluster: &Cluster, path: &str, body: &Value) -> String {
    let (address, body) = (&cluster.masters[0].address, body.to_string());
    let request = format!(
        "POST /api/v1{path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n{body}",
        body.len()
    );
    let (mut stream, mut response) =
        (TcpStream::connect(address).await.expect("a connection"), String::new());
    stream.write_all(request.as_bytes()).await.expect("sent");
    tokio::time::timeout(LIMIT, stream.read_to_string(&mut response)).await.expect("in time").expect("text");
    response
}

#[tokio::test]
async fn a_volume_keeps_its_data_on_its_agent_until_it_is_destroyed() {
    let Some(cluster) = cluster("a_volume_keeps_its_data_on_its_agent_until_it_is_destroyed", 2).await else {
        return;
    };
    let agent = agents(&cluster).await.remove(1);
    let volume = create(&cluster, "db/pg", &format!("--agent {agent} --label tier=gold")).await;
    let fields = ["state", "agent_id", "size_bytes", "labels", "framework_id"].map(|key| volume[key].clone());
    assert_eq!(value!(fields), value!(["READY", agent, 16 << 20, { "tier": "gold" }, null]));
    assert!(volume["size_enforced"].is_boolean(), "{volume}");

    good(sh(&cluster, "db/pg", "echo kept > data/note").await);
    assert_eq!(good(sh(&cluster, "db/pg:ro", "cat data/note && ! touch data/other").await), "kept\n");
    let tasks = list(&cluster, "task", "").await;
    assert!(tasks.len() == 2 && tasks.iter().all(|task| task["agent_id"] == *agent && task["role"] == "db"));
    assert_eq!(json(cli(&cluster, "volume grow db/pg --size 32MiB -o json").await)["size_bytes"], 32 << 20);
    assert_eq!(completed(|| cli(&cluster, "__complete -- volume show d")).await, "db/pg\tREADY\n");
    assert_eq!(
        completed(|| cli(&cluster, "__complete -- run -v /x=volume:")).await,
        "/x=volume:db/pg\tREADY\n"
    );

    refused(&cli(&cluster, "volume destroy db/pg").await, 2, "add --yes");
    assert_eq!(good(sh(&cluster, "db/pg", "cat data/note").await), "kept\n");
    assert_eq!(json(cli(&cluster, "volume destroy db/pg --yes -o json").await)["deleted"], true);
    assert!(directories(&cluster, 0).is_empty() && directories(&cluster, 1).is_empty());
    assert!(
        list(&cluster, "volume", "").await.is_empty() && list(&cluster, "reservation", "").await.is_empty()
    );
    refused(&sh(&cluster, "db/pg", "true").await, 125, "proffer volume create db/pg");
    let events = good(cli(&cluster, "events").await);
    assert!(
        events.contains("volume db/pg is READY") && events.contains("volume db/pg was removed"),
        "{events}"
    );
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn run_waits_for_an_exclusive_volume_and_says_why() {
    let Some(cluster) = cluster("run_waits_for_an_exclusive_volume_and_says_why", 1).await else { return };
    create(&cluster, "db/pg", "").await;
    good(sh(&cluster, "db/pg", "echo kept > data/note").await);
    hold(&cluster, "db/pg", "first").await;
    assert_eq!(show(&cluster, "db/pg").await["users"][0]["task_id"], "first");
    let second = waiting(&cluster, "db/pg", "/first uses it").await;
    assert_eq!(json(cli(&cluster, "volume grow db/pg --size 32MiB -o json").await)["size_bytes"], 32 << 20);
    refused(&cli(&cluster, "volume destroy db/pg --yes").await, 6, "first");
    good(cli(&cluster, "kill first").await);
    assert_eq!(printed(second).await, "kept\n");

    // The tasks of an array take turns on an exclusive volume, and share a shared one.
    let array = |volume, script| ["run", "--array", "1-3", "--volume", volume, "--", "sh", "-c", script];
    good(
        cluster
            .run(LIMIT, &array("data=volume:db/pg", "mkdir data/lock && sleep 0.2 && rmdir data/lock"))
            .await,
    );
    create(&cluster, "db/all", "--shared").await;
    let meet = "touch data/$PROFFER_ARRAY_INDEX; until [ $(ls data | wc -l) = 3 ]; do sleep 0.1; done";
    good(cluster.run(LIMIT, &array("data=volume:db/all", meet)).await);
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn drain_and_gone_name_the_volumes_and_still_work_in_scripts() {
    let Some(mut cluster) = cluster("drain_and_gone_name_the_volumes_and_still_work_in_scripts", 1).await
    else {
        return;
    };
    let agent = agents(&cluster).await.remove(0);
    create(&cluster, "db/pg", "").await;
    good(sh(&cluster, "db/pg", "echo kept > data/note").await);
    let drained = cli(&cluster, &format!("agent drain {agent} --wait")).await;
    assert!(drained.code == Some(0) && drained.stderr.contains("db/pg (16MiB, READY)"), "{drained:?}");
    let run = waiting(&cluster, "db/pg", "it is DRAINED").await;
    good(cli(&cluster, &format!("agent reactivate {agent}")).await);
    assert_eq!(printed(run).await, "kept\n");

    cluster.agents[0].stop().await;
    until_volume(&cluster, "db/pg", "agent_connected", false).await;
    let gone = cli(&cluster, &format!("agent gone {agent}")).await;
    assert!(
        gone.code == Some(0) && gone.stderr.contains("will be LOST") && gone.stderr.contains("db/pg"),
        "{gone:?}"
    );
    refused(&sh(&cluster, "db/pg", "true").await, 125, "is LOST");

    // The node returns as a new agent, and its data is adopted.
    cluster.agents[0].start();
    let unclaimed =
        async || list(&cluster, "volume", "").await.into_iter().find(|one| one["state"] == "UNCLAIMED");
    let unclaimed = until("an unclaimed volume", LIMIT, unclaimed).await;
    refused(&cli(&cluster, "volume destroy db/pg --yes").await, 6, "--agent");
    refused(&cli(&cluster, "volume create db/pg --size 16MiB").await, 6, "db/pg");
    assert_eq!(json(cli(&cluster, "volume adopt db/pg -o json").await)["agent_id"], unclaimed["agent_id"]);
    assert_eq!(good(sh(&cluster, "db/pg", "cat data/note").await), "kept\n");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_reservation_is_kept_for_its_role_and_listed_as_idle() {
    let cluster =
        Cluster::start(proffer_tests::cluster::Options { containerizer: "process", ..super::options(1) })
            .await;
    let agent = agents(&cluster).await.remove(0);
    let change = async |line: &str| cli(&cluster, &format!("reservation {line} --agent {agent}")).await;
    good(change("add db cpus:3;mem:1GiB;ports:[31000-31001]").await);
    good(change("add db/pg cpus(db):1 --label use=backup").await);
    assert_eq!(list(&cluster, "reservation", "--role db/pg").await[0]["labels"], value!({ "use": "backup" }));
    refused(&change("remove db/pg").await, 3, "labels");
    good(change("remove db/pg --label use=backup").await);
    assert_eq!(good(cli(&cluster, "run --ports 1 -- printenv PORT0").await), "31002\n");
    let idle = list(&cluster, "reservation", "--idle").await;
    assert_eq!(
        value!([idle[0]["role"], idle[0]["reserved"]["cpus"], idle[0]["dynamic"]]),
        value!(["db", 3.0, true])
    );
    refused(&change("add ads cpus:2").await, 6, "proffer: cannot reserve cpus:2 for ads");

    good(cli(&cluster, "run -d --name big --role db --cpus 2 -- sleep 3600").await);
    assert_eq!(list(&cluster, "reservation", "--role db").await[0]["used"]["cpus"], 2.0);
    assert!(list(&cluster, "reservation", "--idle").await.is_empty());
    assert!(list(&cluster, "reservation", "--role ads").await.is_empty());
    refused(&change("remove db").await, 6, "using");
    good(change("remove db cpus:1").await);
    assert_eq!(list(&cluster, "reservation", "").await[0]["reserved"]["cpus"], 2.0);
    // Clients of version 0.2 read these, and must be able to parse them.
    assert_eq!(json(cli(&cluster, "task show big -o json").await)["cpus"], 2.0);
    assert_eq!(cluster.agent_rows().await[0].used.cpus_milli(), 2_000);

    good(cli(&cluster, "kill big").await);
    until("an idle reservation", LIMIT, async || list(&cluster, "reservation", "--idle").await.pop()).await;
    good(change("remove db").await);
    good(cli(&cluster, "run --cpus 4 -- true").await);
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn bad_input_is_refused_and_touches_no_data() {
    let Some(cluster) = cluster("bad_input_is_refused_and_touches_no_data", 2).await else { return };
    let [one, two] = agents(&cluster).await.try_into().expect("two agents");
    create(&cluster, "db/pg", &format!("--agent {one}")).await;
    create(&cluster, "db/far", &format!("--agent {two}")).await;
    good(sh(&cluster, "db/pg", "echo kept > data/note").await);
    for (line, code, part) in [
        ("volume create db/pg --size 16MiB", 6, "db/pg"),
        ("volume create db/.. --size 16MiB", 2, "must have a name"),
        ("volume create db/../x --size 16MiB", 2, "role"),
        ("volume create pg --size 16MiB", 2, "ROLE/NAME"),
        ("volume create db/x --size 0", 2, "--size"),
        ("volume create db/x --size 1KiB", 2, "1MiB"),
        ("volume create db/x --size 2GiB", 6, "2GiB"),
        ("volume create db/x --size 18446744073709551616", 2, "--size"),
        ("volume create db/x --size 99999999999TiB", 2, "--size"),
        ("volume create db/x --size 16MiB --agent nowhere", 3, "nowhere"),
        ("volume create db/x --size 16MiB --disk none", 6, "disk"),
        ("volume grow db/pg --size 8MiB", 2, "16MiB"),
        ("volume grow db/pg --size 2GiB", 6, "db/pg"),
        ("volume grow db/x --size 2GiB", 3, "db/x"),
        ("volume adopt db/pg", 6, "db/pg"),
        ("volume destroy db/x --yes", 3, "db/x"),
        (&format!("volume destroy db/pg --yes --agent {two}"), 3, "db/pg"),
        (&format!("reservation add * cpus:1 --agent {one}"), 2, "`*`"),
        (&format!("reservation remove ads --agent {one}"), 3, "ads"),
        ("run -v ../data=volume:db/pg -- true", 2, "`..`"),
        ("run --role ads -v data=volume:db/pg -- true", 2, "only in role db"),
        ("run -v a=volume:db/pg -v b=volume:db/far -- true", 125, "one agent"),
    ] {
        let ran = cli(&cluster, line).await;
        assert!(ran.code == Some(code) && ran.stderr.contains(part), "{line}: {ran:?}");
    }
    assert_eq!(good(cli(&cluster, "volume list -q").await), "db/far\ndb/pg\n");
    assert_eq!(show(&cluster, "db/pg").await["size_bytes"], 16 << 20);
    assert_eq!(good(sh(&cluster, "db/pg", "cat data/note").await), "kept\n");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_directory_deleted_by_hand_is_missing_and_never_replaced() {
    let Some(mut cluster) = cluster("a_directory_deleted_by_hand_is_missing_and_never_replaced", 1).await
    else {
        return;
    };
    create(&cluster, "db/pg", "").await;
    cluster.agents[0].stop().await;
    fs::remove_dir_all(directories(&cluster, 0).remove(0)).expect("the test's own");
    cluster.agents[0].start();
    until_volume(&cluster, "db/pg", "state", "MISSING").await;
    refused(&sh(&cluster, "db/pg", "true").await, 125, "is MISSING");
    refused(&cli(&cluster, "volume create db/pg --size 16MiB").await, 6, "db/pg");
    assert!(directories(&cluster, 0).is_empty());
    good(cli(&cluster, "volume destroy db/pg --yes").await);
    create(&cluster, "db/pg", "").await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn rest_creates_mounts_and_destroys_a_volume() {
    let Some(cluster) = cluster("rest_creates_mounts_and_destroys_a_volume", 1).await else { return };
    let run = value!({ "name": "w", "command": ["sh", "-c", "echo rest > data/note"], "volumes": ["data=volume:db/pg"] });
    for (path, body, status, part) in [
        ("/tasks", run.clone(), 404, "UNKNOWN_VOLUME"),
        ("/volumes", value!({ "name": "db/pg" }), 400, "size_bytes"),
        ("/volumes", value!({ "name": "db/..", "size_bytes": 1 << 24 }), 400, "name"),
        ("/volumes", value!({ "name": "db/pg", "size_bytes": u64::MAX }), 400, ""),
        ("/volumes", value!({ "name": "db/pg", "size_bytes": 1 << 24 }), 200, ""),
        ("/tasks", run, 200, "task_id"),
    ] {
        let response = post(&cluster, path, &body).await;
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(part),
            "{body}: {response}"
        );
    }
    assert_eq!(good(sh(&cluster, "db/pg", "cat data/note").await), "rest\n");
    assert!(post(&cluster, "/volumes/db%2Fpg/destroy", &value!({})).await.starts_with("HTTP/1.1 200"));
    until("no volume", LIMIT, async || list(&cluster, "volume", "").await.is_empty().then_some(())).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn teardown_names_what_becomes_orphans_and_keeps_it() {
    let Some(cluster) = cluster("teardown_names_what_becomes_orphans_and_keeps_it", 1).await else { return };
    let info = FrameworkInfo { roles: vec![Role::new("db").expect("a role")], ..info("maker") };
    let options = Options { volumes: true, ..Options::default() };
    let mut framework = Framework::connect_with(&cluster.addresses(), info, options).await;
    let offer = framework.until("an offer", LIMIT, |framework| framework.offers.first().cloned()).await;
    let (name, bytes) = ("db/pg".parse().expect("a name"), 16 << 20);
    let volume = NewVolume { name, bytes, shared: false, labels: Labels::new() };
    let plan = Plan::new(vec![offer.id])
        .then(Conversion::Reserve {
            resources: Resources::parse("cpus:1").expect("amounts"),
            labels: Labels::new(),
        })
        .then(Conversion::Create {
            volume,
            from: offer.resources.disk_for(&offer.role, None, bytes).expect("room"),
        });
    framework.handle.accept_plans(vec![plan], true, None).await.expect("accepted");
    let volume = until_volume(&cluster, "db/pg", "state", "READY").await;
    assert_eq!(value!([volume["framework_name"], volume["orphan"]]), value!(["maker", false]));
    assert!(list(&cluster, "volume", "--orphans").await.is_empty());

    let ran =
        cli(&cluster, &format!("framework teardown {}", volume["framework_id"].as_str().expect("an id")))
            .await;
    assert!(
        ran.code == Some(0) && ran.stderr.contains("db/pg") && ran.stderr.contains("reservations are kept"),
        "{ran:?}"
    );
    assert_eq!(good(cli(&cluster, "volume list --orphans -q").await), "db/pg\n");
    assert_eq!(list(&cluster, "reservation", "--orphans --idle").await[0]["reserved"]["cpus"], 1.0);
    good(sh(&cluster, "db/pg", "touch data/note").await);
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn pages_end_between_agents_and_idle_volumes_are_not_free() {
    let Some(cluster) = cluster("pages_end_between_agents_and_idle_volumes_are_not_free", 2).await else {
        return;
    };
    let [one, two] = agents(&cluster).await.try_into().expect("two agents");
    for (name, agent) in [("db/c", &one), ("db/a", &two), ("db/b", &one)] {
        create(&cluster, name, &format!("--agent {agent}")).await;
    }
    let mut client = AdminServiceClient::connect(format!("http://{}", cluster.masters[0].address))
        .await
        .expect("a client");
    let (mut pages, mut token) = (Vec::new(), String::new());
    while pages.len() < 3 && (pages.is_empty() || !token.is_empty()) {
        let request =
            pb::ListVolumesRequest { page: Some(pb::Page { size: 1, token }), ..Default::default() };
        let page = client.list_volumes(request).await.expect("a page").into_inner();
        pages.push(page.volumes.into_iter().map(|volume| volume.name).collect::<Vec<_>>().join(" "));
        token = page.next;
    }
    assert_eq!(pages, ["db/b db/c", "db/a"]);

    hold(&cluster, "db/a", "user").await;
    assert_eq!(
        json(cli(&cluster, "status -o json").await)["resources"]["free"]["disk_bytes"],
        (2_u64 << 30) - (48 << 20)
    );
    good(cli(&cluster, "kill user").await);
    cluster.all_free(LIMIT).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

//! Real software from images: servers as their makers wrote them, used by their own clients. Redis, nginx and PostgreSQL start
//! as root and become another user, as in the images of Docker's library; the others have a user from the start.

mod hostile;
mod many;
mod registry;

use std::fs;
use std::process::Stdio;

use proffer_tests::cluster::{Cluster, Options, until};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::images::page;
use super::{LIMIT, good, json, ran_on};
pub(super) use registry::Registry;

/// A cluster whose images come from `registry` and nowhere else.
async fn cluster(registry: &Registry, resources: &'static str) -> Cluster {
    let options = Options { containerizer: "linux", resources, ..Options::default() };
    let mut cluster = Cluster::prepare(&options);
    cluster.agents[0].flag("--image-mirrors", &format!("docker.io={}", registry.address));
    cluster.started().await
}

/// The value of `--file` for a file with this text.
fn file(cluster: &Cluster, path: &str, text: &str) -> String {
    let own = cluster.dir().join(path.replace('/', "-"));
    fs::write(&own, text).expect("a file of ours");
    format!("{path}={}", own.display())
}

/// Starts a task and leaves it running. No word has a space.
async fn start(cluster: &Cluster, name: &str, args: &str) {
    let args: Vec<&str> = args.split_whitespace().collect();
    good(cluster.run(LIMIT, &[&["run", "--detach", "--name", name][..], &args].concat()).await);
    // `exec` needs a running task, and a pull takes long on a busy machine.
    until("its start", LIMIT, async || {
        let task = json(cluster.run(LIMIT, &["task", "show", name, "-o", "json"]).await);
        (task["state"] != "STAGING" && task["state"] != "STARTING").then_some(())
    })
    .await;
}

/// What a program in a task's container says.
async fn inside(cluster: &Cluster, task: &str, command: &[&str]) -> String {
    good(cluster.run(LIMIT, &[&["exec", task, "--"][..], command].concat()).await)
}

/// The exit code of a task that was told to end, which is reported a little later.
async fn end(cluster: &Cluster, task: &str) -> serde_json::Value {
    until("its end", LIMIT, async || {
        let task = json(cluster.run(LIMIT, &["task", "show", task, "-o", "json"]).await);
        (task["state"] == "KILLED").then(|| task["exit_code"].clone())
    })
    .await
}

#[tokio::test]
async fn redis_keeps_what_it_is_told() {
    let Some(registry) = Registry::of_software("redis_keeps_what_it_is_told").await else { return };
    let cluster = cluster(&registry, "cpus:4;mem:4GiB;ports:[31751]").await;
    // It opens the log when it is another user already.
    let settings = "protected-mode no\nmaxmemory 7mb\nlogfile /dev/stdout\n";
    let settings = file(&cluster, "/etc/own.conf", settings);
    let server = format!("--image redis --publish 6379 --file {settings} -- redis-server /etc/own.conf");
    start(&cluster, "db", &server).await;
    // From another container.
    let ask = async |words: &[&str]| {
        let client = ["run", "--image", "redis", "--", "redis-cli", "-h", "127.0.0.1", "-p", "31751"];
        cluster.run(LIMIT, &[&client[..], words].concat()).await
    };
    until("it answers", LIMIT, async || (ask(&["ping"]).await.stdout == "PONG\n").then_some(())).await;
    assert_eq!(good(ask(&["set", "bird", "canary"]).await), "OK\n");
    assert_eq!(good(ask(&["get", "bird"]).await), "canary\n");
    assert_eq!(good(ask(&["config", "get", "maxmemory"]).await), "maxmemory\n7340032\n");
    assert_eq!(good(ask(&["save"]).await), "OK\n");
    let owner = ["stat", "--format", "%U", "/data", "/data/dump.rdb"];
    assert_eq!(inside(&cluster, "db", &owner).await, "redis\nredis\n");
    let said = async || good(cluster.run(LIMIT, &["logs", "db"]).await);
    until("its log", LIMIT, async || said().await.contains("Ready to accept connections").then_some(()))
        .await;
    // Its user is told to end, too.
    good(cluster.run(LIMIT, &["kill", "--grace", "100s", "db"]).await);
    assert_eq!(end(&cluster, "db").await, 0);
    ran_on();
}

#[tokio::test]
async fn two_web_servers_of_a_node_have_the_same_port() {
    let test = "two_web_servers_of_a_node_have_the_same_port";
    let Some(registry) = Registry::of_software(test).await else { return };
    let cluster = cluster(&registry, "cpus:4;mem:4GiB;ports:[31752-31753]").await;
    for name in ["one", "two"] {
        let index = file(&cluster, "/usr/share/nginx/html/index.html", name);
        start(&cluster, name, &format!("--image nginx --network bridge --publish 80 --file {index}")).await;
    }
    for name in ["one", "two"] {
        let port = inside(&cluster, name, &["printenv", "PORT0"]).await.trim().parse().expect("a port");
        until("its page", LIMIT, async || (page(port).await? == name).then_some(())).await;
        // Root has made it for the workers.
        let owner = ["stat", "--format", "%U", "/var/lib/nginx/body"];
        assert_eq!(inside(&cluster, name, &owner).await, "www-data\n");
        let said = async || good(cluster.run(LIMIT, &["logs", name]).await);
        until("its log", LIMIT, async || said().await.contains("GET / HTTP").then_some(())).await;
    }
    ran_on();
}

/// Asked with SIGTERM, it would wait for its clients.
#[tokio::test]
async fn postgresql_stops_cleanly_under_a_client() {
    let Some(registry) = Registry::of_software("postgresql_stops_cleanly_under_a_client").await else {
        return;
    };
    let cluster = cluster(&registry, "cpus:4;mem:4GiB;ports:[31754]").await;
    let server = "--image postgres --cpus 1 --mem 256MiB --publish 5432 --env POSTGRES_PASSWORD=canary";
    start(&cluster, "db", server).await;

    start(&cluster, "client", "--image postgres --env PGPASSWORD=canary -- sleep infinity").await;
    let psql = "psql --no-psqlrc --tuples-only --no-align --host=127.0.0.1 --port=31754 --username=postgres";
    let psql: Vec<&str> = psql.split(' ').collect();
    let ask = async |command: &str| {
        let typed = [&["exec", "client", "--"], &psql[..], &["--command", command]].concat();
        cluster.run(LIMIT, &typed).await
    };
    until("it answers", LIMIT, async || (ask("select 6 * 7").await.stdout == "42\n").then_some(())).await;
    good(ask("create table birds (name text, weight int)").await);
    good(ask("insert into birds select 'canary ' || n, n from generate_series(1, 1000) n").await);
    assert_eq!(good(ask("select sum(weight) from birds where name like 'canary %'").await), "500500\n");
    let owner = ["stat", "--format", "%U", "/var/lib/postgresql/data/postmaster.pid"];
    assert_eq!(inside(&cluster, "db", &owner).await, "postgres\n");

    // Somebody is connected, and stays.
    let typed = [&["exec", "--interactive", "client", "--"], &psql[..]].concat();
    let mut client = cluster.proffer(&cluster.addresses(), &typed);
    let mut client = client.stdin(Stdio::piped()).spawn().expect("it starts");
    let mut questions = client.stdin.take().expect("a pipe");
    questions.write_all(b"select count(*) from birds;\n").await.expect("read by the client");
    let mut answers = BufReader::new(client.stdout.take().expect("a pipe")).lines();
    assert_eq!(answers.next_line().await.expect("its output").as_deref(), Some("1000"));
    good(cluster.run(LIMIT, &["kill", "--grace", "100s", "db"]).await);
    let said = cluster.run(LIMIT, &["logs", "--follow", "db"]).await.stderr;
    for line in ["received fast shutdown request", "database system is shut down"] {
        assert!(said.contains(line), "{said}");
    }
    assert_eq!(end(&cluster, "db").await, 0);
    ran_on();
}

const TOMCAT: &str = r#"<Server port="-1"><Service name="Catalina">
    <Connector port="8080"/>
    <Engine name="Catalina" defaultHost="localhost"><Host name="localhost" appBase="webapps"/></Engine>
</Service></Server>"#;
const APPLICATION: &str = r#"<web-app xmlns="https://jakarta.ee/xml/ns/jakartaee" version="6.0">
    <servlet>
        <servlet-name>jsp</servlet-name>
        <servlet-class>org.apache.jasper.servlet.JspServlet</servlet-class>
    </servlet>
    <servlet-mapping><servlet-name>jsp</servlet-name><url-pattern>*.jsp</url-pattern></servlet-mapping>
    <welcome-file-list><welcome-file>index.jsp</welcome-file></welcome-file-list>
</web-app>"#;
/// The server compiles it when it is first asked for.
const JAVA: &str =
    r#"<%= System.getProperty("user.name") + " " + java.util.stream.IntStream.range(0, 10).sum() %>"#;

#[tokio::test]
async fn a_java_program_answers() {
    let Some(registry) = Registry::of_software("a_java_program_answers").await else { return };
    let cluster = cluster(&registry, "cpus:4;mem:4GiB;ports:[31755]").await;
    let mut server = "--image tomcat --cpus 2 --mem 512MiB --publish 8080".to_owned();
    for (path, text) in [
        ("/srv/tomcat/conf/server.xml", TOMCAT),
        ("/srv/tomcat/webapps/ROOT/WEB-INF/web.xml", APPLICATION),
        ("/srv/tomcat/webapps/ROOT/index.jsp", JAVA),
    ] {
        server += &format!(" --file {}", file(&cluster, path, text));
    }
    start(&cluster, "web", &server).await;
    until("its answer", LIMIT, async || (page(31755).await? == "tomcat 45").then_some(())).await;
    ran_on();
}

const PYTHON: &str = "
import getpass, flask
app = flask.Flask(__name__)
@app.get('/')
def answer():
    return f'{getpass.getuser()} {sum(range(10))}'
";

#[tokio::test]
async fn a_python_program_answers() {
    let Some(registry) = Registry::of_software("a_python_program_answers").await else { return };
    let cluster = cluster(&registry, "cpus:4;mem:4GiB;ports:[31756]").await;
    let program = file(&cluster, "/srv/app/app.py", PYTHON);
    let server = "--image gunicorn --cpus 1 --mem 128MiB --publish 8000 --file";
    start(&cluster, "web", &format!("{server} {program} -- --bind 0.0.0.0:8000 app:app")).await;
    until("its answer", LIMIT, async || (page(31756).await? == "app 45").then_some(())).await;
    ran_on();
}

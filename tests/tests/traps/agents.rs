//! Agents that have joined and lie: each claims what is another's.

use std::fs;
use std::sync::Arc;

use proffer_client::AdminClient;
use proffer_client::access::{self, Order};
use proffer_client::credentials::Credentials;
use proffer_client::logs::{LogReader, LogRequest};
use proffer_tests::cluster::{Failure, Framework, Identity, PlayedAgent, info, spec, until_true};
use proffer_types::container::SecretFile;
use proffer_types::event::{AgentOrder, AgentReport};
use proffer_types::record::Status;
use proffer_types::{CellTag, LaunchId, Reason, Role, Source, TaskId, TaskSpec, TaskState};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_service_client::AgentServiceClient;
use proffer_wire::messages::LogStream;
use proffer_wire::status::reason;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use crate::LIMIT;
use crate::access::Secured;

/// One that has a task with a secret, and one whose id only begins like the first one's (Nomad, CVE-2025-4922).
struct Pair {
    credentials: [Credentials; 2],
    identities: [Identity; 2],
    agents: [PlayedAgent; 2],
}

impl Pair {
    async fn join(secured: &Secured, cell: CellTag) -> Self {
        let master = secured.addresses().remove(0);
        let mut credentials = Vec::new();
        for _ in 0..2 {
            credentials.push(Credentials::node(secured.keyring.trust(), &secured.agent().await));
        }
        let credentials: [Credentials; 2] = credentials.try_into().expect("two");
        let mut first = Identity::new(1);
        let honest = PlayedAgent::open(&master, &credentials[0], &mut first).await.expect("a session");
        for n in 2.. {
            // The same node, installed anew again and again.
            let mut second = Identity::new(n);
            let liar = PlayedAgent::open(&master, &credentials[1], &mut second).await.expect("a session");
            if liar.id.text(cell).starts_with(&honest.id.text(cell)) {
                return Self { credentials, identities: [first, second], agents: [honest, liar] };
            }
        }
        unreachable!("numbers go on")
    }
}

fn with_secret() -> Arc<TaskSpec> {
    let role = Role::star();
    let mut spec = (*spec("cpus:1;mem:1GiB", &["true"])).clone();
    spec.container.image = "box".into();
    spec.container.secrets = vec![SecretFile { role, name: "db".into(), file: "db".into() }];
    Arc::new(spec)
}

/// Waits for an order that `pick` takes, or the end of the session.
async fn next<T>(agent: &mut PlayedAgent, pick: impl Fn(AgentOrder) -> Option<T>) -> Result<T, Failure> {
    let found = async {
        loop {
            if let Some(found) = pick(agent.order().await?) {
                return Ok(found);
            }
        }
    };
    timeout(LIMIT, found).await.expect("the master says something")
}

/// Opens the connection for which an agent was given a ticket.
async fn redeem(agent: &PlayedAgent, ticket: [u8; 16]) -> Result<mpsc::Sender<pb::DataChunk>, tonic::Status> {
    let (chunks, stream) = mpsc::channel(1);
    let first = pb::DataChunk { ticket: ticket.to_vec().into(), ..pb::DataChunk::default() };
    chunks.send(first).await.expect("room");
    let mut client = AgentServiceClient::new(agent.channel.clone());
    let mut requests = client.data(ReceiverStream::new(stream)).await?.into_inner();
    tokio::spawn(async move { while let Ok(Some(_)) = requests.message().await {} });
    Ok(chunks)
}

#[tokio::test]
async fn an_agent_gets_nothing_of_another_s_and_the_attempt_is_written_down() {
    let secured = Secured::start().await;
    let masters = secured.addresses();
    let secret =
        access::PutSecret { role: "*".into(), name: "db".into(), value: b"swordfish".to_vec().into() };
    secured.change(Order::PutSecret(secret)).await;
    let cell = secured.root().status().await.expect("the status").0.cluster.tag();
    let Pair { credentials, identities, agents: [mut honest, mut liar] } = Pair::join(&secured, cell).await;
    let account = Credentials::token(&secured.token("ci", &["operator:/"], 0).await.text()).expect("a token");
    let mut framework =
        Framework::connect_as(Some(account.clone()), &masters, info("ci"), Default::default()).await;
    framework.launch(LIMIT, "t", &with_secret(), Some(honest.id)).await;
    let launch = next(&mut honest, |order| match order {
        AgentOrder::Launch(order) => Some(order.launch),
        _ => None,
    });
    let launch = launch.await.expect("its session");
    let ask = async |who: usize, launch| access::secrets(&masters, credentials[who].clone(), launch).await;

    // Its secrets, as if there were no such launch.
    let refused = ask(1, launch).await.expect_err("it runs elsewhere").to_string();
    assert_eq!(refused, ask(1, LaunchId(1 << 40)).await.expect_err("it never was").to_string());
    // Its status.
    let lie = Status { task_seq: 1, ..Status::new(TaskState::Failed, Reason::None, Source::Agent) };
    liar.say(liar.id, &[AgentReport::Status { launch, status: lie }]).expect("it is heard");
    let confirmed = |order| matches!(order, AgentOrder::Confirm { .. }).then_some(());
    next(&mut liar, confirmed).await.expect("its session");
    let task = secured.root().tasks(&Default::default()).await.expect("the tasks").remove(0);
    assert_eq!(task.status.state, TaskState::Staging);
    // What an operator reads there.
    let admin = AdminClient::new(&masters).with_credentials(account);
    let request = LogRequest {
        framework: framework.id(),
        task: TaskId::new("t").expect("a name"),
        stream: LogStream::Stdout,
        offset: 0,
        follow: false,
        patience: LIMIT,
    };
    let mut reader = LogReader::new(admin, request);
    let reading = tokio::spawn(async move { reader.next().await });
    let ticket = next(&mut honest, |order| match order {
        AgentOrder::OpenData { ticket, .. } => Some(ticket),
        _ => None,
    });
    let ticket = ticket.await.expect("its session");
    let refused = redeem(&liar, ticket).await.map(drop).expect_err("the ticket is another's");
    assert_eq!(reason(&refused), "UNKNOWN_TICKET");
    let output = redeem(&honest, ticket).await.expect("it is its own");
    let (data, end) = (b"mine".to_vec().into(), true);
    output.send(pb::DataChunk { data, end, ..pb::DataChunk::default() }).await.expect("it is read");
    let read = reading.await.expect("no panic").expect("the output").expect("some of it");
    assert_eq!(&read.data[..], b"mine");
    // Its place.
    liar.say(honest.id, &[AgentReport::Cleaned(Vec::new())]).expect("it is sent");
    let end = next(&mut liar, |_| None::<()>).await.expect_err("the end");
    assert!(end.to_string().contains("from another agent"), "{end}");
    let mut stolen = identities[0].clone();
    let refused = PlayedAgent::open(&masters[0], &credentials[1], &mut stolen).await.map(|agent| agent.id);
    assert_eq!(refused.expect_err("it has another key").to_string(), "WRONG_INSTANCE");

    assert_eq!(ask(0, launch).await.expect("they are its own"), [b"swordfish"]);

    let log = secured.cluster.masters[0].dir.join("audit.jsonl");
    let other = identities[0].known.expect("it was welcomed").0.text(cell);
    for claim in ["secrets of task t", "status of task t", "data", "identity"] {
        let claim = format!("\"{claim}, agent {other}\"");
        until_true(&claim, LIMIT, || fs::read_to_string(&log).expect("a log").contains(&claim)).await;
    }
}

//! Streams that end and begin. Events that are queued before the driver runs are read as one batch.

use proffer_containerizer::InstanceId;
use proffer_containerizer::fake::{Fake, Node};
use proffer_types::event::{AgentReport, LaunchKind};
use proffer_types::{BootId, ExecutorId, LaunchId};
use proffer_wal::FsDisk;
use proffer_wire::agent::v1 as pb;
use proffer_wire::executor::v1::event::Event as ToExecutor;
use proffer_wire::from_proto;
use tempfile::TempDir;

use super::*;
use crate::core::stories::{config, epoch, order, started, welcome};
use crate::make::Settings;

/// A driver that has recovered, does not run yet, and gets the events of its session from the test.
struct Rig {
    driver: Driver,
    handle: Handle,
    session: mpsc::Sender<session::Event>,
    _dir: TempDir,
}

impl Rig {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("proffer-agent").tempdir().unwrap();
        let (store, _) = Store::open(Arc::new(FsDisk), dir.path(), BootId(1)).unwrap();
        let mut core = Core::recover(config(1), None, [], fresh_instance());
        core.on_container_event(containers::Event::Recovered);
        let keys = Keys::open(dir.path(), "node", false).unwrap();
        let makers = Makers::new(
            dir.path(),
            dir.path(),
            Settings::default(),
            (None, crate::volumes::Store::new(dir.path(), &[])),
            Vec::new(),
            keys.clone(),
            Default::default(),
        );
        let (containerizer, events) = (Box::new(Fake::new(&Node::new())), mpsc::unbounded_channel().1);
        let masters = vec!["127.0.0.1:0".to_owned()];
        let (mut driver, handle) = Driver::new(core, store, containerizer, events, masters, keys, makers);
        let (session, heard) = mpsc::channel(MESSAGES_QUEUED);
        driver.session = heard;
        // The worker ends before it has connected.
        driver.wanted = watch::channel(false).0;
        Self { driver, handle, session, _dir: dir }
    }

    /// With a running executor that has not subscribed yet.
    fn with_executor(launch: u64) -> Self {
        let (mut rig, mut order) = (Self::new(), order(1, launch));
        let driver = &mut rig.driver;
        order.kind = LaunchKind::Executor(ExecutorId::new("ex").unwrap());
        driver.core.on_connected(fresh_instance());
        driver.core.on_orders(epoch(5), vec![welcome(0), welcome(0), AgentOrder::Launch(Box::new(order))]);
        driver.end_batch().unwrap();
        driver.on_container(started(launch));
        driver.end_batch().unwrap();
        let socket = driver.effects.containerizer.executor_socket(LaunchId(launch), InstanceId(0));
        std::fs::remove_file(socket).unwrap();
        rig
    }

    /// Queues a new stream, and returns the master's end of it.
    fn connect(&self, stream: u64) -> mpsc::Receiver<pb::AgentMessage> {
        let (outbound, sent) = mpsc::channel(16);
        let (address, guard) = (format!("master-{stream}"), oneshot::channel().0);
        self.session
            .try_send(session::Event::Connected { stream, address, local: None, outbound, guard })
            .unwrap();
        sent
    }

    fn say(&self, stream: u64, orders: Vec<AgentOrder>) {
        let orders = orders.into_iter().map(Order::Known).collect();
        self.session.try_send(session::Event::Orders { stream, epoch: epoch(5), orders }).unwrap();
    }

    fn lose(&self, stream: u64) {
        self.session.try_send(session::Event::Lost { stream, why: String::new() }).unwrap();
    }
}

async fn next_reports(sent: &mut mpsc::Receiver<pb::AgentMessage>) -> Vec<AgentReport> {
    from_proto::agent_message(sent.recv().await.expect("the stream stays open")).unwrap().reports
}

#[tokio::test]
async fn a_new_stream_gets_no_report_that_was_meant_for_the_one_before() {
    let rig = Rig::new();
    let _first = rig.connect(1);
    rig.say(1, vec![AgentOrder::Ping { n: 1 }]);
    rig.lose(1);
    let mut second = rig.connect(2);
    tokio::spawn(rig.driver.run());
    let reports = next_reports(&mut second).await;
    assert!(matches!(reports[..], [AgentReport::Hello(_)]), "{reports:?}");
    assert!(rig.handle.is_alive().await);
    assert_eq!(second.try_recv().ok(), None);
}

#[tokio::test]
async fn a_new_stream_is_not_closed_for_what_came_on_the_one_before() {
    let rig = Rig::new();
    let _first = rig.connect(1);
    // An order before the welcome makes the agent leave a stream.
    rig.say(1, vec![AgentOrder::Launch(Box::new(order(1, 100)))]);
    rig.lose(1);
    let mut second = rig.connect(2);
    tokio::spawn(rig.driver.run());
    next_reports(&mut second).await;
    assert_eq!(rig.handle.view().await.unwrap().master.as_deref(), Some("master-2"));
}

#[tokio::test]
async fn a_stream_that_is_left_gets_no_reports_without_their_epoch() {
    let rig = Rig::new();
    let mut sent = rig.connect(1);
    rig.say(1, vec![welcome(0), welcome(0), AgentOrder::Ping { n: 1 }]);
    rig.session.try_send(session::Event::Orders { stream: 1, epoch: epoch(4), orders: Vec::new() }).unwrap();
    tokio::spawn(rig.driver.run());
    while let Some(message) = sent.recv().await {
        let has_epoch = message.epoch.is_some();
        let reports = from_proto::agent_message(message).unwrap().reports;
        assert!(has_epoch || matches!(reports[..], [AgentReport::Hello(_)]), "{reports:?}");
    }
}

#[tokio::test]
async fn an_executor_that_subscribes_twice_is_greeted_once_on_its_new_stream() {
    let mut rig = Rig::with_executor(100);
    let (say, said) = mpsc::channel(2);
    rig.driver.executors.said = said;
    let [_first, (mut second, _answered)] = [(); 2].map(|()| {
        let ((events, told), (answer, answered)) = (mpsc::channel(16), oneshot::channel());
        let subscribe = Said::Subscribe { executor: LaunchId(100), launches: Vec::new(), events, answer };
        assert!(say.try_send(subscribe).is_ok());
        (told, answered)
    });
    tokio::spawn(rig.driver.run());
    assert!(matches!(second.recv().await.unwrap().event.event, Some(ToExecutor::Subscribed(_))));
    assert!(rig.handle.is_alive().await);
    assert!(second.try_recv().is_err());
}

#[tokio::test]
async fn a_stream_whose_executor_never_took_the_answer_is_lost() {
    let mut rig = Rig::with_executor(101);
    let (executor, (events, _told), (answer, answered)) =
        (LaunchId(101), mpsc::channel(16), oneshot::channel());
    rig.driver.on_said(Said::Subscribe { executor, launches: Vec::new(), events, answer }).unwrap();
    assert!(rig.driver.executors.lost.is_empty());
    drop(answered);
    assert_eq!(rig.driver.executors.lost.try_recv(), Ok((executor, 1)));
}

//! The description of a test.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use proffer_simulate::{Fault, Kind, Node, Program, State};
use proffer_types::Task;
use proffer_types::event::LaunchOrder;

use crate::report::{Report, SEED_VARIABLE};

pub(crate) type Start = Box<dyn Fn(Vec<String>) -> LocalBoxFuture<'static, Result<(), String>>>;
type Test<T> = Box<dyn Fn(&T) -> bool>;

/// A scheduler, the cluster that it runs on, and what it must achieve.
#[must_use]
pub struct Scenario {
    pub(crate) start: Start,
    pub(crate) instances: usize,
    pub(crate) nodes: Vec<Node>,
    pub(crate) program: Arc<dyn Fn(&LaunchOrder) -> Program + Send + Sync>,
    pub(crate) chaos: Duration,
    pub(crate) settle: Duration,
    pub(crate) faults: Test<Fault>,
    pub(crate) goals: Vec<(String, Test<State>)>,
    pub(crate) wanted: Test<Task>,
    pub(crate) allowed: Vec<Kind>,
}

impl Scenario {
    /// `scheduler` is called for each start of the scheduler, with the masters to pass to the SDK. As under a service
    /// manager, it is started again after it was killed or has returned an error.
    pub fn new<F, E>(scheduler: impl Fn(Vec<String>) -> F + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + 'static,
        E: Display,
    {
        let start: Start = Box::new(move |masters| {
            let running = scheduler(masters);
            Box::pin(async move { running.await.map_err(|error| error.to_string()) })
        });
        Self {
            start,
            instances: 1,
            nodes: Node::standard(4),
            program: Arc::new(|order| Program::of_command(&order.spec.argv)),
            chaos: Duration::from_secs(60),
            settle: Duration::from_secs(120),
            faults: Box::new(|_| true),
            goals: Vec::new(),
            wanted: Box::new(|_| true),
            allowed: Vec::new(),
        }
    }

    /// How many instances of the scheduler run at once. Default 1; more are for standbys.
    pub fn instances(self, instances: usize) -> Self {
        Self { instances, ..self }
    }

    /// The agents. Default: four [standard](Node::standard) ones.
    pub fn agents(self, nodes: Vec<Node>) -> Self {
        Self { nodes, ..self }
    }

    /// Decides what each task does. Default: [`Program::of_command`].
    pub fn program(self, program: impl Fn(&LaunchOrder) -> Program + Send + Sync + 'static) -> Self {
        Self { program: Arc::new(program), ..self }
    }

    /// For how long faults happen. Default 60 s.
    pub fn chaos_for(self, chaos: Duration) -> Self {
        Self { chaos, ..self }
    }

    /// Skips the faults for which `keep` is false.
    pub fn faults(self, keep: impl Fn(&Fault) -> bool + 'static) -> Self {
        Self { faults: Box::new(keep), ..self }
    }

    /// How long the scheduler has after the last fault to reach its goals and clean up. Default 120 s.
    pub fn settle_within(self, settle: Duration) -> Self {
        Self { settle, ..self }
    }

    /// Adds a condition that must become true after the faults, and stay true for 15 s.
    pub fn goal(mut self, name: &str, holds: impl Fn(&State) -> bool + 'static) -> Self {
        self.goals.push((name.to_owned(), Box::new(holds)));
        self
    }

    /// Reports a task as orphaned if it remains at the end although `wanted` is false.
    pub fn wanted(self, wanted: impl Fn(&Task) -> bool + 'static) -> Self {
        Self { wanted: Box::new(wanted), ..self }
    }

    /// Does not report this kind, for example for a scheduler that keeps reservations on purpose.
    pub fn allow(mut self, kind: Kind) -> Self {
        self.allowed.push(kind);
        self
    }

    /// Runs one seed. It creates its own runtime, so call it from a plain `#[test]`.
    pub fn run(&self, seed: u64) -> Report {
        crate::run::run(self, seed)
    }

    /// Runs the seeds, or only the one in the variable `PROFFER_SEED`.
    ///
    /// # Panics
    /// At the first seed with findings, with its report.
    #[track_caller]
    pub fn check(&self, seeds: impl IntoIterator<Item = u64>) {
        if let Ok(text) = std::env::var(SEED_VARIABLE) {
            let seed = text.trim().parse();
            let report =
                self.run(seed.unwrap_or_else(|_| panic!("{SEED_VARIABLE}: `{text}` is not a number")));
            eprintln!("{}", report.trace.join("\n"));
            return assert!(report.findings.is_empty(), "{report}");
        }
        for seed in seeds {
            let report = self.run(seed);
            assert!(report.findings.is_empty(), "{report}");
        }
    }
}

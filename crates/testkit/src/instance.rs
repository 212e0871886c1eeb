//! One instance of the scheduler under test, through its kills and restarts.

use std::cell::{Cell, RefCell};
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use proffer_client::in_process::{Network, Registration};
use proffer_simulate::{Cluster, Finding, Kind, Rng};
use tokio::io::DuplexStream;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::scenario::Start;

pub(crate) const MASTERS: [&str; 3] =
    ["master-1.invalid:5050", "master-2.invalid:5050", "master-3.invalid:5050"];
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// The network as one process sees it. Tasks that the process has spawned outlive its kill, but cannot connect.
struct Process {
    cluster: Cluster,
    client: u64,
    alive: AtomicBool,
    rng: Mutex<Rng>,
}

impl Network for Process {
    fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        if !self.alive.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (near, far) = tokio::io::duplex(64 << 10);
        // The address that the process was given stands for the first master.
        let master = MASTERS.iter().position(|master| *master == address).unwrap_or(0);
        self.cluster.attach(master, self.client, far);
        Ok(near)
    }

    fn random(&self) -> u64 {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner).draw()
    }
}

pub(crate) struct Instance {
    pub(crate) number: u64,
    killed: Notify,
    downtime: Cell<Duration>,
}

impl Instance {
    pub(crate) fn new(number: u64) -> Self {
        Self { number, killed: Notify::new(), downtime: Cell::default() }
    }

    pub(crate) fn kill(&self, downtime: Duration) {
        self.downtime.set(downtime);
        self.killed.notify_waiters();
    }

    /// Returns when the scheduler has returned `Ok`.
    pub(crate) async fn run(
        &self,
        start: &Start,
        cluster: &Cluster,
        mut rng: Rng,
        found: &RefCell<Vec<Finding>>,
    ) {
        let note = |what: &str| cluster.note(format!("scheduler {} {what}", self.number));
        loop {
            let (alive, rng) = (AtomicBool::new(true), Mutex::new(Rng(rng.draw())));
            let process = Arc::new(Process { cluster: cluster.clone(), client: self.number, alive, rng });
            let registration = Registration::new(process.clone());
            note("starts");
            let running = AssertUnwindSafe(start(vec![registration.address().to_owned()])).catch_unwind();
            let ended = tokio::select! {
                biased;
                () = self.killed.notified() => None,
                ended = running => Some(ended),
            };
            process.alive.store(false, Ordering::Relaxed);
            cluster.disconnect(self.number);
            match &ended {
                None => note("is killed"),
                Some(Ok(Ok(()))) => return note("has finished"),
                // The address differs between runs of the same seed.
                Some(Ok(Err(error))) => {
                    note(&format!("fails: {}", error.replace(registration.address(), MASTERS[0])))
                }
                Some(Err(panic)) => {
                    let text = panic.downcast_ref::<String>().map(String::as_str);
                    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
                    note(&format!("panics: {text}"));
                    found.borrow_mut().push(Finding { kind: Kind::Panic, detail: text.to_owned() });
                }
            }
            sleep(ended.map_or_else(|| self.downtime.get(), |_| RESTART_PAUSE)).await;
        }
    }
}

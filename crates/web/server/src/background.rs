//! A thread for work that may take long and that nobody waits for as they wait for a launch: pages of the dashboard, and
//! what has changed on them.
//!
//! It does one thing at a time and has a low priority. On a large cluster a page takes megabytes and a tenth of a second;
//! launches must not notice.

use std::sync::OnceLock;
use std::sync::mpsc::{Sender, channel};

use tokio::sync::oneshot;

use super::Fault;
use super::problem::Problem;

type Job = Box<dyn FnOnce() + Send>;

/// As `nice` gives it to a program.
const NICE: i32 = 10;

/// Does `work` when its turn comes. If it panics, the next ones are still done.
pub(super) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Fault> {
    static JOBS: OnceLock<Sender<Job>> = OnceLock::new();
    let (done, result) = oneshot::channel();
    let job: Job = Box::new(move || {
        // Whoever has gone needs no answer, and the work is not begun.
        if !done.is_closed() {
            let _ = done.send(work());
        }
    });
    let sent = JOBS.get_or_init(start).send(job);
    let failed = || Fault::from(Problem::new(500, "", "cannot render the page: see the master's log"));
    sent.map_err(|_| failed())?;
    result.await.map_err(|_| failed())
}

fn start() -> Sender<Job> {
    let (jobs, waiting) = channel::<Job>();
    let work = move || {
        // On Linux this holds for the calling thread alone.
        if let Err(error) = rustix::process::setpriority_process(None, NICE) {
            tracing::warn!(%error, "cannot lower the priority of the dashboard thread");
        }
        for job in waiting {
            let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job));
        }
    };
    if let Err(error) = std::thread::Builder::new().name("pages".into()).spawn(work) {
        tracing::warn!(%error, "cannot start the dashboard thread");
    }
    jobs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_ends_only_its_own_work() {
        let before = rustix::process::getpriority_process(None);
        assert_eq!(run(|| 7).await.ok(), Some(7));
        assert!(run(|| -> u8 { panic!("on purpose") }).await.is_err());
        let nice = run(|| rustix::process::getpriority_process(None)).await.ok().expect("it goes on");
        assert!(nice.unwrap() >= NICE);
        assert_eq!(rustix::process::getpriority_process(None), before, "only that thread gives way");
    }
}

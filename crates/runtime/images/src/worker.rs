//! Threads for files: what blocks on a disk does not hold up the tasks of the network.

use std::thread;

use tokio::sync::oneshot;

use crate::Error;

/// Reads a few files. Launches do it one after the other, and a new thread would take longer than the files.
pub(crate) async fn read<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.expect("the work neither panics nor is aborted")
}

/// Runs something on a thread of its own. If the result is no longer awaited, the thread still ends its work.
pub(crate) async fn run<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (done, result) = oneshot::channel();
    let thread = thread::Builder::new().name(format!("images-{name}"));
    thread.spawn(move || done.send(work())).map_err(|source| Error::system("start a thread", source))?;
    result.await.expect("the thread does not panic")
}

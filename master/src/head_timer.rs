//! The timeouts of an HTTP/1 connection between requests.
//!
//! hyper has one timeout from the end of a response to the end of the next request's head. Clients reuse connections after
//! minutes, while a head that has begun must arrive quickly. This timer shortens hyper's timeout once bytes arrive.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};

/// How long a connection may be idle after a response.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a request's head may take from its first byte.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The HTTP/1 timer of one connection.
pub(crate) struct HeadTimer {
    read: Arc<AtomicU64>,
    is_first: AtomicBool,
}

impl HeadTimer {
    /// `read` counts the bytes that were read from the connection.
    pub(crate) fn new(read: Arc<AtomicU64>) -> Self {
        Self { read, is_first: AtomicBool::new(true) }
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(Instant::now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        // The start of the first head was read already, to detect the HTTP version.
        let idle_at =
            if self.is_first.swap(false, Ordering::Relaxed) { 0 } else { self.read.load(Ordering::Relaxed) };
        let sleep = Box::pin(tokio::time::sleep_until(deadline.into()));
        Box::pin(HeadSleep { sleep, read: self.read.clone(), idle_at: Some(idle_at) })
    }
}

struct HeadSleep {
    sleep: Pin<Box<tokio::time::Sleep>>,
    read: Arc<AtomicU64>,
    /// The value of `read` while the connection is idle; `None` once a head has begun.
    idle_at: Option<u64>,
}

impl Future for HeadSleep {
    type Output = ();

    /// hyper polls this after each read that leaves the head incomplete.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.idle_at.is_some_and(|idle_at| self.read.load(Ordering::Relaxed) > idle_at) {
            self.idle_at = None;
            self.sleep.as_mut().reset(tokio::time::Instant::now() + HEAD_TIMEOUT);
        }
        self.sleep.as_mut().poll(cx)
    }
}

impl Sleep for HeadSleep {}

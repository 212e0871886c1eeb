//! Wakes the connections once per turn of the driver. From another thread, waking each task would be a system call.

use tokio::runtime::Handle;
use tokio::sync::oneshot;

#[derive(Default)]
pub(super) struct Wakes {
    /// The connections' runtime. `None` if that is the driver's own.
    pub(super) runtime: Option<Handle>,
    pending: Vec<Box<dyn FnOnce() + Send>>,
}

impl Wakes {
    pub(super) fn defer(&mut self, wake: impl FnOnce() + Send + 'static) {
        if self.runtime.is_some() { self.pending.push(Box::new(wake)) } else { wake() }
    }

    pub(super) fn reply<T: Send + 'static>(&mut self, to: oneshot::Sender<T>, value: T) {
        self.defer(move || drop(to.send(value)));
    }

    pub(super) fn flush(&mut self) {
        if let Some(runtime) = self.runtime.as_ref().filter(|_| !self.pending.is_empty()) {
            let pending = std::mem::take(&mut self.pending);
            runtime.spawn(async move { pending.into_iter().for_each(|wake| wake()) });
        }
    }
}

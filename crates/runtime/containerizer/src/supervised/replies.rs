//! How makers on other threads answer.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use proffer_lifecycle::Need;
use proffer_types::LaunchId;

use super::Shared;
use crate::Error;

/// With the descriptor of a root.
type Made = Result<Option<OwnedFd>, Error>;

pub(super) struct Replies {
    sender: Sender<(LaunchId, Need, Made)>,
    receiver: Receiver<(LaunchId, Need, Made)>,
    shared: Arc<Shared>,
}

/// Is sent when it is dropped, so that no launch waits for a thread that is gone.
pub(super) struct Reply {
    launch: LaunchId,
    need: Need,
    made: Option<Made>,
    sender: Sender<(LaunchId, Need, Made)>,
    shared: Arc<Shared>,
}

impl Replies {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let (sender, receiver) = channel();
        Self { sender, receiver, shared }
    }

    pub(super) fn expect(&self, launch: LaunchId, need: Need) -> Reply {
        Reply { launch, need, made: None, sender: self.sender.clone(), shared: self.shared.clone() }
    }

    pub(super) fn next(&self) -> Option<(LaunchId, Need, Made)> {
        self.receiver.try_recv().ok()
    }

    pub(super) fn wait_for_all(self) {
        drop(self.sender);
        self.receiver.iter().for_each(drop);
    }
}

impl Reply {
    pub(super) fn send(mut self, made: Made) {
        self.made = Some(made);
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        let made = self.made.take().unwrap_or_else(|| {
            let source = std::io::Error::other("the thread for it did not start, or has ended");
            Err(Error::System { operation: "create the container's files", source })
        });
        if self.sender.send((self.launch, self.need, made)).is_ok() {
            self.shared.wake();
        }
    }
}

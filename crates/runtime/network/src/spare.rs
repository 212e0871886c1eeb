//! Namespaces whose containers have ended, kept for the next ones of the same owner.
//!
//! The kernel takes longer to make and remove a network namespace than for all else of a short task. What one leaves in it
//! (measured round trips, for example) only its owner's next containers can see.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use crate::route;

/// Each takes some 100 KiB of the kernel's memory.
const SPARE_MAX: usize = 64;
/// How long one waits for its next container.
const SPARE_TIME: Duration = Duration::from_secs(30);

/// A connected namespace.
pub(crate) struct Connected {
    /// Whose containers may have it.
    pub(crate) owner: u64,
    pub(crate) namespace: OwnedFd,
    pub(crate) place: route::Port,
}

/// The namespaces that may be used again.
#[derive(Default)]
pub(crate) struct Spares {
    /// Of containers that run, by their keys.
    used: BTreeMap<u64, Connected>,
    /// Without a container, the newest last.
    idle: Vec<(Instant, Connected)>,
}

impl Spares {
    /// Remembers whose namespace a container has.
    pub(crate) fn note(&mut self, key: u64, connected: Connected) {
        self.used.insert(key, connected);
    }

    /// A container has ended: its namespace, if it is known.
    pub(crate) fn end(&mut self, key: u64) -> Option<Connected> {
        self.used.remove(&key)
    }

    /// Keeps a namespace in which nothing is left. Returns the address of the one that has to go for it.
    pub(crate) fn keep(&mut self, connected: Connected) -> Option<Ipv4Addr> {
        self.idle.push((Instant::now(), connected));
        (self.idle.len() > SPARE_MAX).then(|| self.idle.remove(0).1.place.address)
    }

    /// Whether there are any without a container.
    pub(crate) fn are_there(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Of the namespaces that this owner's containers have left, the one that has waited for longest: who still means to
    /// speak to an ended container should not reach the next.
    pub(crate) fn take(&mut self, owner: u64) -> Option<Connected> {
        let at = self.idle.iter().position(|(_, connected)| connected.owner == owner)?;
        Some(self.idle.remove(at).1)
    }

    /// Drops those that nobody has wanted for long, and returns their addresses.
    pub(crate) fn expire(&mut self) -> Vec<Ipv4Addr> {
        let (old, idle) = std::mem::take(&mut self.idle)
            .into_iter()
            .partition::<Vec<_>, _>(|(since, _)| since.elapsed() >= SPARE_TIME);
        self.idle = idle;
        old.into_iter().map(|(_, connected)| connected.place.address).collect()
    }

    /// Drops all of them: the link that they are on is gone. Returns the addresses of those without a container.
    pub(crate) fn clear(&mut self) -> Vec<Ipv4Addr> {
        self.used.clear();
        self.idle.drain(..).map(|(_, connected)| connected.place.address).collect()
    }
}

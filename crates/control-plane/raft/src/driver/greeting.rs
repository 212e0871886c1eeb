//! Connections that have not yet said which master is there. An honest master says so within milliseconds. So when they
//! become too many, the oldest is closed, and whoever only holds a place keeps nobody out.

use std::collections::VecDeque;

/// Places for connections from the addresses of known masters, and as many for all others.
const PLACES: usize = 32;

/// The sockets of these connections, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Greeting {
    peers: VecDeque<u64>,
    others: VecDeque<u64>,
}

impl Greeting {
    /// Gives a socket a place. Returns the one that must be closed for it.
    pub(super) fn enter(&mut self, socket: u64, from_peer: bool) -> Option<u64> {
        let places = if from_peer { &mut self.peers } else { &mut self.others };
        places.push_back(socket);
        if places.len() > PLACES { places.pop_front() } else { None }
    }

    pub(super) fn leave(&mut self, socket: u64) {
        self.peers.retain(|other| *other != socket);
        self.others.retain(|other| *other != socket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_gives_way_and_strangers_never_displace_peers() {
        let mut greeting = Greeting::default();
        for socket in 0..32 {
            assert_eq!(greeting.enter(socket, true), None);
        }
        for socket in 100..132 {
            assert_eq!(greeting.enter(socket, false), None);
        }
        for socket in 132..1_000 {
            assert_eq!(greeting.enter(socket, false), Some(socket - 32));
        }
        greeting.leave(0);
        assert_eq!(greeting.enter(32, true), None);
        assert_eq!(greeting.enter(33, true), Some(1));
    }
}

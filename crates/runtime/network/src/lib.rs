//! Networks for the containers of one node.
//!
//! The crate connects containers and nothing else: it starts no process but `wireguard-go`, gives out no host ports (they
//! belong to a task already), knows nothing of tasks, and changes no link, rule or namespace that it has not made. What it makes
//! is called `proffer…`. The exceptions are one setting of the node's own links (`gateway.rs`) and the routing rules that
//! restrict it (`guard.rs`).
//!
//! ```no_run
//! use proffer_network::{Maker, Options, Port, Protocol};
//!
//! # fn start(network: std::os::fd::OwnedFd) {}
//! # fn main() -> Result<(), proffer_network::Error> {
//! let maker = Maker::open(Options::new("default", "/run/proffer/agent/network"))?;
//! let port = Port { protocol: Protocol::Tcp, host: 31_000, container: 80 };
//! let made = maker.make(7, &[port])?; // 7 was written down before
//! start(made.namespace); // its processes keep the network alive, and the agent may end
//! // … when the container has ended, or after a crash, for every key of `maker.list()` that nobody knows:
//! maker.release(7)?;
//! # Ok(())
//! # }
//! ```
//!
//! # Who reaches whom
//!
//! | from | to | |
//! |---|---|---|
//! | anywhere: other machines, the node by any of its addresses and by 127.0.0.1, every container | a mapped port | yes, over IPv4 |
//! | other machines and containers | a port that is not mapped | no |
//! | the node | a container's address | yes, every port |
//! | a container | other machines | yes, from the node's address |
//! | a container | the node's other addresses | yes, like another machine: a framework that runs in a container needs its master |
//! | a container | the node's 127.0.0.1 and abstract sockets | no, except by [`Options::redirects`] |
//! | a container | link-local addresses, such as a cloud's metadata service | only DNS and NTP, unless in [`Options::link_local`] |
//!
//! A namespace from [`isolated`] reaches itself and nothing else. Containers in named networks ([`Maker::apply`]) reach each other
//! across nodes: see `overlay/mod.rs`.
//!
//! # What is written down
//!
//! A [`Maker`] has a directory with a record for each container, written first and removed last. From these an agent
//! that was restarted, and one of another version, writes all rules anew in one transaction. Nothing else must be
//! remembered: a namespace without processes and descriptors disappears with the link in it.
//!
//! # Why it is made like this
//!
//! Containers have macvlan links on one pair of links of the agent. The usual way is a pair for each container, with
//! one end in a bridge. The kernel makes 1.5 to 2 times as many of the former per second, because each is one link
//! and not two. Nothing appears on the node at which udev would look, and there is no limit of 1,023 containers.
//! Packets took the same time either way.
//!
//! Most of the time goes into making and removing the namespace itself. So one that is left without a socket is given to the
//! next container of the same owner ([`Maker::make_for`]), with its link and address.
//!
//! Mapped ports are elements of a map of nftables. To change one takes 10 µs by netlink, and 4 to 6 ms by a run of
//! `nft` or `iptables`. A proxy on the node, such as `passt` or Docker's, hides who calls, and `socat` carried a
//! third of the traffic. BPF programs would need connection tracking of their own.
//!
//! `cargo run --release -p proffer-network --example rate` compares the whole with C programs. Containers that start
//! together need no batches: several threads make no more networks per second than one, because the kernel changes
//! one link at a time.

mod conntrack;
mod error;
mod firewall;
mod gateway;
mod guard;
mod lazy;
mod link_local;
mod maker;
mod namespace;
mod netlink;
mod nftables;
mod options;
pub mod overlay;
mod ports;
mod precedence;
mod record;
mod redirect;
mod route;
mod spare;
mod sysctl;
#[cfg(test)]
mod tests;
mod watch;

pub use error::Error;
pub use firewall::{Blocker, watch_firewall};
pub use ipnet::Ipv4Net;
pub use lazy::LazyMaker;
pub use link_local::LinkLocal;
pub use maker::{Made, Maker};
pub use namespace::isolated;
pub use options::{Options, parse_subnet};
pub use ports::{Port, Protocol};
pub use redirect::{LocalRedirects, Redirect};
pub use watch::Watch;

//! Listening sockets for the privileged ports that a task holds on the host's network.
//!
//! `CAP_NET_BIND_SERVICE` would let the task bind every such port, and NFS and rsh servers trust their use as source ports.
//! So the agent binds exactly the task's ports, and the program inherits the sockets.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;

use proffer_launcher::INHERITED_MAX;
use rustix::io::Errno;
use rustix::net::sockopt::set_socket_reuseaddr;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with};

use crate::Error;

pub(super) fn open(ports: &[u16]) -> Result<Vec<OwnedFd>, Error> {
    let refused = |why: String| Error::Refused { field: "resources".into(), why };
    if ports.len() > INHERITED_MAX {
        return Err(refused(format!(
            "a task can inherit sockets for at most {INHERITED_MAX} ports below 1024"
        )));
    }
    let one = |&port: &u16| {
        listen_on(port).map_err(|errno| match errno {
            Errno::ADDRINUSE => refused(format!(
                "another program of the node listens on port {port}; stop it, or remove the port from the agent's --resources"
            )),
            _ => Error::System { operation: "listen on a task's port", source: errno.into() },
        })
    };
    ports.iter().map(one).collect()
}

fn listen_on(port: u16) -> Result<OwnedFd, Errno> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    // The previous task's connections may still be in TIME_WAIT.
    set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port))?;
    // The kernel limits it to net.core.somaxconn.
    listen(&socket, i32::MAX)?;
    Ok(socket)
}

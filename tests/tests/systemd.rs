//! What masters and agents tell the service manager that starts them. The story plays systemd's part.

use std::os::unix::net::UnixDatagram;

use nix::sys::signal::Signal;
use proffer_tests::cluster::{Cluster, Daemon, Options, until};

use super::LIMIT;

/// Where one daemon's messages arrive.
struct Manager {
    socket: UnixDatagram,
}

impl Manager {
    /// Has the daemon started as a unit with `Type=notify` and a watchdog.
    fn of(daemon: &mut Daemon) -> Self {
        let path = daemon.log.with_extension("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket.set_nonblocking(true).expect("a socket");
        daemon.variable("NOTIFY_SOCKET", path.to_str().expect("text"));
        daemon.variable("WATCHDOG_USEC", "300000");
        Self { socket }
    }

    /// Waits for the next message with this line; what comes before is dropped.
    async fn hears(&self, line: &str) {
        until(line, LIMIT, async || {
            let mut buffer = [0; 1_024];
            while let Ok(length) = self.socket.recv(&mut buffer) {
                if String::from_utf8_lossy(&buffer[..length]).lines().any(|said| said == line) {
                    return Some(());
                }
            }
            None
        })
        .await;
    }
}

#[tokio::test]
async fn daemons_tell_when_they_are_ready_alive_and_ending() {
    let mut cluster = Cluster::prepare(&Options { masters: 1, agents: 1, ..Options::default() });
    // The agent first: it must count as started without a master.
    for daemon in cluster.agents.iter_mut().chain(&mut cluster.masters) {
        let manager = Manager::of(daemon);
        daemon.start();
        manager.hears("READY=1").await;
        for _ in 0..3 {
            manager.hears("WATCHDOG=1").await;
        }
        daemon.signal(Signal::SIGHUP);
        manager.hears("RELOADING=1").await;
        manager.hears("READY=1").await;
        daemon.signal(Signal::SIGTERM);
        manager.hears("STOPPING=1").await;
        // Unread watchdog messages would fill the socket, and then block the daemon.
        drop(manager);
        assert!(daemon.ended().await.success());
    }
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// By default systemd gives up after five starts in ten seconds, as on a full disk.
#[test]
fn the_units_restart_their_daemons_without_a_limit() {
    let master = include_str!("../../deploy/proffer-master.service");
    for unit in [
        master,
        include_str!("../../deploy/proffer-agent.service"),
        include_str!("../../deploy/proffer-services.service"),
    ] {
        let (general, service) = unit.split_once("[Service]").expect("two sections");
        let has = |section: &str, setting: &str| section.lines().any(|line| line == setting);
        // It has no effect in the other section.
        assert!(has(general, "StartLimitIntervalSec=0"), "{unit}");
        assert!(has(service, "Restart=always") && has(service, "RestartSec=2"), "{unit}");
    }
}

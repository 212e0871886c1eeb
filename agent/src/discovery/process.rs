//! The DNS server's process: how the agent finds, starts and stops it, and what it does.
//!
//! It is a process of the agent's binary that keeps running when the agent exits, as supervisors do. Tasks have no other DNS
//! server, and their connections to VIPs go through it. It exits when neither the agent nor a supervisor is left.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use std::{env, io};

use crate::dns::{Addresses, DNS_PORT, PROXY_PORT, Shared, VIP_PREFIX};
use anyhow::{Context, Result, bail};
use proffer_containerizer::{Ipv4Net, LocalRedirects, Protocol, Redirect, has_supervisors};
use proffer_wire::from_proto;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use super::journal::{Reader, replace};
use super::{Files, Masters, TICK};

const ARGUMENT: &str = "--serve-dns";
/// How long a killed server may take to release its sockets.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The rules that lead from a block's VIPs to the proxy at `server`. Nothing listens on UDP there, so datagrams are refused.
fn vip_redirects(from: Addresses, server: Ipv4Addr) -> [Redirect; 2] {
    let (from, to) = (Ipv4Net::new_assert(from.vip(0), VIP_PREFIX), SocketAddrV4::new(server, PROXY_PORT));
    [Protocol::Tcp, Protocol::Udp].map(|protocol| Redirect { from, protocol, port: None, to })
}

/// The rules that lead from bridge networks to the server.
pub(super) fn bridge_redirects(server: Ipv4Addr) -> Vec<Redirect> {
    let (from, to) = (Addresses::BRIDGE.server().into(), SocketAddrV4::new(server, DNS_PORT));
    let dns =
        [Protocol::Tcp, Protocol::Udp].map(|protocol| Redirect { from, protocol, port: Some(DNS_PORT), to });
    [dns, vip_redirects(Addresses::BRIDGE, server)].concat()
}

/// The file that names the running server. A server that it does not name exits.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Identity {
    pid: u32,
    agent_pid: u32,
    pub(super) address: Ipv4Addr,
}

impl Identity {
    pub(super) fn read(files: &Files) -> Option<Self> {
        serde_json::from_slice(&fs::read(files.identity()).ok()?).ok()
    }

    /// The server's arguments after its runtime directory; `None` if the process is gone, or is another one by now.
    fn settings(&self, files: &Files) -> Option<Vec<String>> {
        let line = fs::read(format!("/proc/{}/cmdline", self.pid)).ok()?;
        let mut words = line.strip_suffix(&[0])?.split(|byte| *byte == 0).skip(1);
        let is_ours =
            words.next()? == ARGUMENT.as_bytes() && words.next()? == files.runtime.as_os_str().as_bytes();
        is_ours.then(|| words.map(|word| String::from_utf8_lossy(word).into_owned()).collect())
    }

    pub(super) fn is_running(&self, files: &Files) -> bool {
        self.settings(files).is_some()
    }

    fn signal(&self, files: &Files, signal: Signal) {
        if let Some(pid) = self.pid.try_into().ok().and_then(Pid::from_raw).filter(|_| self.is_running(files))
        {
            let _ = kill_process(pid, signal);
        }
    }

    /// Kills the server, and waits until its sockets are free.
    pub(super) fn stop(&self, files: &Files) {
        if self.is_running(files) {
            self.signal(files, Signal::KILL);
            let deadline = Instant::now() + STOP_TIMEOUT;
            while Sockets::bind(self.address).is_err() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
    }
}

/// The server's DNS sockets, which the agent binds so that no query is refused while the process starts.
pub(super) struct Sockets(UdpSocket, TcpListener);

impl Sockets {
    pub(super) fn bind(address: Ipv4Addr) -> io::Result<Self> {
        Ok(Self(UdpSocket::bind((address, DNS_PORT))?, TcpListener::bind((address, DNS_PORT))?))
    }
}

/// The agent's hold on its server.
pub(super) struct Server {
    address: Ipv4Addr,
    /// Its arguments after the runtime directory: the version, and the DNS servers if they are not the node's.
    settings: Vec<String>,
    sockets: Option<Sockets>,
    running: Option<Identity>,
    /// If this agent started it.
    child: Option<Child>,
}

impl Server {
    pub(super) fn new(address: Ipv4Addr, sockets: Option<Sockets>, upstreams: &[SocketAddr]) -> Self {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let settings = std::iter::once(version).chain(upstreams.iter().map(SocketAddr::to_string)).collect();
        Self { address, settings, sockets, running: None, child: None }
    }

    /// Takes over the server of an earlier agent, or stops it if it has other settings or is about to exit.
    pub(super) fn adopt(&mut self, files: &Files, found: Identity) -> io::Result<()> {
        if found.settings(files).as_ref() == Some(&self.settings) && has_supervisors(&files.runtime) {
            return self.record(files, found.pid);
        }
        found.stop(files);
        Ok(())
    }

    fn record(&mut self, files: &Files, pid: u32) -> io::Result<()> {
        let identity =
            self.running.insert(Identity { pid, agent_pid: std::process::id(), address: self.address });
        replace(&files.identity(), &serde_json::to_vec(identity)?).map(drop)
    }

    /// Starts the process unless it runs.
    pub(super) fn ensure(&mut self, files: &Files) -> io::Result<()> {
        let runs = match &mut self.child {
            Some(child) => child.try_wait()?.is_none(),
            None => self.running.is_some_and(|running| running.is_running(files)),
        };
        match self.running {
            Some(running) if runs && !files.identity().exists() => return self.record(files, running.pid),
            Some(_) if runs => return Ok(()),
            Some(_) => tracing::warn!("the DNS server has exited; starting another"),
            None => {}
        }
        (self.running, self.child) = (None, None);
        let Sockets(udp, tcp) = self.sockets.take().map_or_else(|| Sockets::bind(self.address), Ok)?;
        // This path leads to the agent's binary even if an upgrade has replaced the file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("proffer-dns").arg(ARGUMENT).arg(&files.runtime).args(&self.settings);
        command.env_clear().current_dir("/").process_group(0);
        command.stdin(OwnedFd::from(udp)).stdout(OwnedFd::from(tcp));
        command.stderr(File::options().create(true).append(true).open(files.log())?);
        let pid = self.child.insert(command.spawn()?).id();
        self.record(files, pid)
    }

    /// Makes the server read its files now. SIGWINCH does no harm to a process that has no handler yet.
    pub(super) fn notify(&self, files: &Files) {
        if let Some(running) = self.running {
            running.signal(files, Signal::WINCH);
        }
    }
}

/// Never returns in a process that was started as the DNS server. To be called first in `main`.
pub fn dns_process() {
    let mut arguments = env::args_os().skip(1);
    if arguments.next().is_none_or(|first| first != ARGUMENT) {
        return;
    }
    let _ = rustix::thread::set_name(c"proffer-dns");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let ended = runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(serve(arguments)));
    if let Err(error) = &ended {
        eprintln!("{error:#}");
    }
    std::process::exit(ended.is_err().into());
}

async fn serve(mut arguments: impl Iterator<Item = OsString>) -> Result<()> {
    let files = Files { runtime: PathBuf::from(arguments.next().unwrap_or_default()) };
    let upstreams: Vec<SocketAddr> = arguments.filter_map(|text| text.to_str()?.parse().ok()).collect();
    let udp = UdpSocket::from(io::stdin().as_fd().try_clone_to_owned()?);
    let tcp = TcpListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    let Ok(SocketAddr::V4(own)) = udp.local_addr() else { bail!("{ARGUMENT} is internal to the agent") };
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    let (udp, tcp) = (tokio::net::UdpSocket::from_std(udp)?, tokio::net::TcpListener::from_std(tcp)?);

    let mut wakes = signal(SignalKind::window_change())?;
    let (address, state) = (*own.ip(), Shared::default());
    let table = Reader::new(files.table());
    let mut follower =
        Follower { files, upstreams, table, state: state.clone(), address, vips: None, warned: false };
    follower.refresh().await;
    let mut dns = tokio::spawn(crate::dns::serve_dns(udp, tcp, Addresses::around(address), state));
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + TICK, TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
                    ended = &mut dns => return ended?.context("serve DNS"),
                    _ = wakes.recv() => {}
                    _ = ticks.tick() => if has_descriptors() && !is_needed(&follower.files) && has_descriptors() {
                        return Ok(());
                    },
        }
        if has_descriptors() {
            follower.refresh().await;
        }
    }
}

/// While clients hold all file descriptors, every file seems to be missing.
fn has_descriptors() -> bool {
    [(); 8].map(|()| File::open("/")).iter().all(Result::is_ok)
}

fn is_needed(files: &Files) -> bool {
    Identity::read(files).is_some_and(|identity| {
        let has_agent =
            fs::read(format!("/proc/{}/cmdline", identity.agent_pid)).is_ok_and(|line| !line.is_empty());
        identity.pid == std::process::id() && (has_agent || has_supervisors(&files.runtime))
    })
}

/// Keeps the served state equal to the files.
struct Follower {
    files: Files,
    /// Empty for the node's.
    upstreams: Vec<SocketAddr>,
    table: Reader,
    state: Shared,
    address: Ipv4Addr,
    /// Missing until the first VIP, because NAT rules make the kernel track every connection of the node.
    vips: Option<LocalRedirects>,
    warned: bool,
}

impl Follower {
    async fn refresh(&mut self) {
        // The agent removes this file after it has written the table, so it is read first.
        let is_outdated = self.files.outdated().exists();
        // Without a readable file the last table stays in use.
        let changes = self.table.changes().unwrap_or_default();
        let records = || changes.iter().flat_map(|change| &change.records);
        let described =
            records().flat_map(|it| it.discovery.iter().chain(it.member.iter().flat_map(|it| &it.discovery)));
        let brings_vips = described.flat_map(|d| &d.ports).any(|p| !p.vips.is_empty());
        // Before the names resolve, so that no client connects too early.
        if self.vips.is_none() && (brings_vips || self.state.read().zone.has_vips()) {
            match self.start_proxy().await {
                Ok(vips) => self.vips = Some(vips),
                Err(error) if !std::mem::replace(&mut self.warned, true) => {
                    eprintln!("VIPs do not work: {error:#}")
                }
                Err(_) => {}
            }
        }
        let upstreams = match &self.upstreams[..] {
            [] => crate::dns::name_servers(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default()),
            given => given.to_vec(),
        };
        let masters = fs::read(self.files.masters()).ok().and_then(|text| serde_json::from_slice(&text).ok());
        let lost = fs::read(self.files.lost()).ok().and_then(|text| serde_json::from_slice(&text).ok());
        let translation = crate::cloud::saved(&self.files.runtime).translation;
        let mut state = self.state.write();
        state.translation = translation;
        state.upstreams = upstreams;
        state.zone.lost = lost.unwrap_or_default();
        if let Some(Masters { leader, all }) = masters {
            (state.zone.leader, state.zone.masters) = (leader, all);
        }
        for change in changes {
            if change.reset {
                state.zone.clear();
            }
            change.removed.into_iter().for_each(|id| state.zone.remove(id));
            for record in change.records {
                let id = record.id;
                match from_proto::endpoint_record(record) {
                    Ok(record) => state.zone.put(id, record),
                    // Of a later version.
                    Err(_) => state.zone.remove(id),
                }
            }
        }
        state.doubtful = if is_outdated { state.zone.lost_addresses() } else { Default::default() };
    }

    async fn start_proxy(&self) -> Result<LocalRedirects> {
        let address = self.address;
        let listener = tokio::net::TcpListener::bind((address, PROXY_PORT)).await;
        let listener = listener.with_context(|| format!("listen on {address}:{PROXY_PORT}"))?;
        let redirects = vip_redirects(Addresses::around(address), address);
        let vips = LocalRedirects::install(&format!("vips-{:08x}", address.to_bits()), &redirects)?;
        tokio::spawn(crate::dns::serve_vips(listener, self.state.clone()));
        Ok(vips)
    }
}

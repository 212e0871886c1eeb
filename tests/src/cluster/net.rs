//! A network of namespaces on a bridge, one namespace for each daemon.
//!
//! A partition takes ports off the bridge: packets are lost without a word in both directions, as with a dead switch.
//! (The interfaces inside stay up, so nobody gets an error that a real loss would not give.) The test itself is on the
//! bridge, too. Faults of single links are nftables rules inside the namespaces.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};

static NETWORKS: AtomicU8 = AtomicU8::new(0);

/// The number of the test's own address on the bridge.
pub const HOST: u8 = 254;

/// Packet loss in one direction between two namespaces, or between one and [`HOST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    pub from: u8,
    pub to: u8,
    /// From 1 to 100.
    pub percent: u8,
}

/// The bridge and its namespaces; gone when dropped.
#[derive(Debug)]
pub struct Net {
    mark: String,
    subnet: String,
    nodes: u8,
    /// The rules that each namespace has.
    rules: Mutex<BTreeMap<u8, String>>,
}

impl Net {
    /// Makes a bridge without namespaces.
    ///
    /// # Errors
    /// What this machine lacks.
    pub fn new() -> Result<Self, String> {
        let pid = std::process::id();
        let n = NETWORKS.fetch_add(1, Ordering::Relaxed);
        // An interface's name has at most 15 bytes.
        let mark = format!("{:x}{n:x}", pid & 0x3f_ffff);
        let subnet = format!("10.213.{}", (pid + u32::from(n)) % 250);
        let net = Self { mark, subnet, nodes: 0, rules: Mutex::default() };
        run("ip", &["link", "add", &net.bridge(), "type", "bridge"])?;
        // The agent of another test drops what crosses links that do not forward. With br_netfilter, that includes bridged packets.
        let forwarding = format!("/proc/sys/net/ipv4/conf/{}/forwarding", net.bridge());
        std::fs::write(&forwarding, "1").map_err(|error| format!("{forwarding}: {error}"))?;
        run("ip", &["addr", "add", &format!("{}.{HOST}/24", net.subnet), "dev", &net.bridge()])?;
        run("ip", &["link", "set", &net.bridge(), "up"])?;
        Ok(net)
    }

    /// Makes one more namespace on the bridge; its number and its address.
    ///
    /// # Errors
    /// What this machine lacks.
    pub fn add(&mut self) -> Result<(u8, String), String> {
        self.nodes += 1;
        let node = self.nodes;
        let (space, port) = (self.namespace(node), self.port(node));
        let address = format!("{}.{node}", self.subnet);
        run("ip", &["netns", "add", &space])?;
        run("ip", &["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &space])?;
        run("ip", &["-n", &space, "addr", "add", &format!("{address}/24"), "dev", "eth0"])?;
        run("ip", &["-n", &space, "link", "set", "eth0", "up"])?;
        run("ip", &["-n", &space, "link", "set", "lo", "up"])?;
        run("ip", &["link", "set", &port, "master", &self.bridge(), "up"])?;
        Ok((node, address))
    }

    /// The name of a namespace.
    pub fn namespace(&self, node: u8) -> String {
        format!("proffer-{node}-{}", self.mark)
    }

    /// Cuts a namespace off from everybody.
    ///
    /// # Panics
    /// If the kernel refuses.
    pub fn cut(&self, node: u8) {
        run("ip", &["link", "set", &self.port(node), "nomaster"]).unwrap();
    }

    /// Undoes [`Net::cut`].
    ///
    /// # Panics
    /// If the kernel refuses.
    pub fn heal(&self, node: u8) {
        run("ip", &["link", "set", &self.port(node), "master", &self.bridge()]).unwrap();
    }

    /// Silently drops packets on these links, and on no others.
    ///
    /// # Errors
    /// If `nft` is missing or fails.
    ///
    /// # Panics
    /// If an earlier call panicked.
    pub fn set_losses(&self, losses: &[Loss]) -> Result<(), String> {
        let mut current = self.rules.lock().expect("no earlier panic");
        for node in 1..=self.nodes {
            let rule = |field: &str, peer: u8, percent: u8| {
                let chance =
                    if percent < 100 { format!("numgen random mod 100 < {percent}") } else { String::new() };
                format!("ip {field} {}.{peer} {chance} drop;", self.subnet)
            };
            // The receiver drops, because a sender that does gets an error. The host's rules are never changed, so
            // packets to it are the exception.
            let inbound = losses.iter().filter(|loss| loss.to == node);
            let inbound: String = inbound.map(|loss| rule("saddr", loss.from, loss.percent)).collect();
            let outbound = losses.iter().filter(|loss| loss.from == node && loss.to == HOST);
            let outbound: String = outbound.map(|loss| rule("daddr", HOST, loss.percent)).collect();
            // One transaction. Declaring the table first lets the deletion succeed if there was none.
            let rules = format!(
                "table ip proffer-loss; delete table ip proffer-loss; table ip proffer-loss {{ \
                 chain inbound {{ type filter hook prerouting priority -400; {inbound} }}; \
                 chain outbound {{ type filter hook postrouting priority 400; {outbound} }}; }}"
            );
            if current.get(&node) != Some(&rules) {
                run("nsenter", &[&format!("--net=/run/netns/{}", self.namespace(node)), "nft", &rules])?;
                current.insert(node, rules);
            }
        }
        Ok(())
    }

    /// Runs `action`, and returns how often `marker` crossed the bridge meanwhile.
    ///
    /// # Panics
    /// If `tcpdump` does not start.
    pub fn count_on_the_wire(&self, marker: &str, action: impl FnOnce()) -> usize {
        use std::io::BufRead;

        const END: &str = "the-end-of-the-capture";

        struct Running(std::process::Child);
        impl Drop for Running {
            fn drop(&mut self) {
                let _ = self.0.kill();
                let _ = self.0.wait();
            }
        }

        let mut command = Command::new("tcpdump");
        command.args(["-i", &self.bridge(), "-Z", "root", "--immediate-mode", "-U", "-w", "-"]);
        let mut dump =
            Running(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("tcpdump"));
        let mut errors = std::io::BufReader::new(dump.0.stderr.take().expect("a pipe")).lines();
        assert!(errors.any(|line| line.expect("text").contains("listening on")), "tcpdump has failed");
        let mut search = Command::new("grep");
        search.args(["-oaF", "--line-buffered", "-e", marker, "-e", END]).env("LC_ALL", "C");
        search.stdin(dump.0.stdout.take().expect("a pipe")).stdout(Stdio::piped());
        let mut search = Running(search.spawn().expect("grep"));
        let found = std::io::BufReader::new(search.0.stdout.take().expect("a pipe")).lines();
        let count = std::thread::spawn(|| found.map_while(Result::ok).position(|line| line == END));
        action();
        // Once a later packet is found, the capture has caught up with the action.
        let socket = std::net::UdpSocket::bind(format!("{}.{HOST}:0", self.subnet)).expect("a port");
        socket.set_broadcast(true).expect("a socket");
        while !count.is_finished() {
            socket.send_to(format!("{END}\n").as_bytes(), format!("{}.255:9", self.subnet)).expect("a route");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        count.join().expect("no panic").expect("tcpdump runs to the end")
    }

    fn bridge(&self) -> String {
        format!("pfb{}", self.mark)
    }

    fn port(&self, node: u8) -> String {
        format!("pf{node}x{}", self.mark)
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for node in 1..=self.nodes {
            let _ = run("ip", &["link", "del", &self.port(node)]);
            let _ = run("ip", &["netns", "del", &self.namespace(node)]);
        }
        let _ = run("ip", &["link", "del", &self.bridge()]);
    }
}

fn run(program: &str, args: &[&str]) -> Result<(), String> {
    let what = format!("{program} {}", args.join(" "));
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{what}: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{what}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

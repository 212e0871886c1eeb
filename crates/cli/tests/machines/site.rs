//! Test machines: each is a set of namespaces with its own network, processes, host name, settings and state.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::net::Net;

const PROFFER: &str = env!("CARGO_BIN_EXE_proffer");
pub(crate) const PROGRAMS: [&str; 5] =
    ["proffer", "proffer-master", "proffer-agent", "proffer-executor", "proffer-services"];
/// What is a machine's own. The last lines keep its first process, which inherits the orphans, alive.
const BEGIN: &str = r#"set -e
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$DIR/etc,workdir=$DIR/work" /etc
# An agent names its cgroups after the real path of its work directory, and all machines share the host's cgroups.
own=$(basename "$(dirname "$DIR")")-$NAME
mount -t tmpfs -o mode=755 tmpfs /var
mkdir -m 1777 /var/tmp
mkdir /var/log "/var/$own"
ln -s "$own" /var/lib
mount --bind "$DIR/lib" /var/lib
mount --bind "$DIR/log" /var/log
mount -t tmpfs tmpfs /run
mount --bind "$BIN" /usr/local/bin
hostname "$NAME"
echo ready
while :; do sleep 1000 & wait; done"#;

/// A machine that runs. Everything on it ends when this is dropped.
pub(crate) struct Machine {
    pub(crate) name: &'static str,
    pub(crate) address: String,
    pub(crate) dir: PathBuf,
    pub(crate) bin: PathBuf,
    network: String,
    /// Its number in the [`Net`].
    pub(crate) node: u8,
    /// While it is on: the parent of its first process, and the id of that process.
    first: Mutex<Option<(Child, String)>>,
}

impl Machine {
    fn start(name: &'static str, dir: &Path, bin: &Path, net: &mut Net) -> Result<Self, String> {
        let (node, address) = net.add()?;
        let dir = dir.join(name);
        for part in ["etc", "work", "lib", "log"] {
            fs::create_dir_all(dir.join(part)).map_err(|error| error.to_string())?;
        }
        let network = format!("/run/netns/{}", net.namespace(node));
        let first = Mutex::new(Some(begin(name, &dir, bin, &network)?));
        Ok(Self { name, address, dir, bin: bin.to_owned(), network, node, first })
    }

    /// Runs a line in a shell, as root of this machine.
    pub(crate) fn shell(&self, line: &str) -> Output {
        let mut command = Command::new("nsenter");
        let pid = self.first().as_ref().expect("the machine is on").1.clone();
        command.args(["-t", &pid, "-m", "-n", "-p", "-u", "--", "sh", "-c", line]).stdin(Stdio::null());
        command.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command.output().expect("nsenter starts")
    }

    /// What a line prints that must succeed.
    pub(crate) fn good(&self, line: &str) -> String {
        let output = self.shell(line);
        let errors = text(&output.stderr);
        assert!(
            output.status.success(),
            "{}# {line}\n{}{errors}\n{}",
            self.name,
            text(&output.stdout),
            self.logs()
        );
        text(&output.stdout)
    }

    /// The exit code and message of a line that must fail.
    pub(crate) fn bad(&self, line: &str) -> (i32, String) {
        let output = self.shell(line);
        assert!(!output.status.success(), "{}# {line}\n{}", self.name, text(&output.stdout));
        (output.status.code().expect("an exit code"), text(&output.stderr))
    }

    pub(crate) fn logs(&self) -> String {
        let log = |name: &str| {
            let text = fs::read_to_string(self.dir.join("log/proffer").join(name)).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            format!("==> {} {name} <==\n{}\n", self.name, lines[lines.len().saturating_sub(40)..].join("\n"))
        };
        ["master.log", "services.log", "agent.log"].map(log).concat()
    }

    fn first(&self) -> MutexGuard<'_, Option<(Child, String)>> {
        self.first.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts it again after [`Self::end`], with a new boot id and no daemons.
    pub(crate) fn boot(&self) {
        *self.first() =
            Some(begin(self.name, &self.dir, &self.bin, &self.network).expect("it has run before"));
        // A user namespace may mount /proc only while one mount of it is entirely visible.
        self.good(
            "set -e; mkdir /run/proc; mount -t proc proc /run/proc; cd /proc/sys/kernel/random
             cat uuid >/run/boot_id; mount --bind /run/boot_id boot_id",
        );
    }

    /// Kills all its processes.
    pub(crate) fn end(&self) {
        let Some((mut parent, pid)) = self.first().take() else { return };
        // All others end with the first process of a machine, and its parent returns after the last of them.
        let _ = kill(Pid::from_raw(pid.parse().expect("a number")), Signal::SIGKILL);
        let _ = parent.wait();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.end();
        if !self.dir.join("etc/proffer/agent.toml").exists() {
            return;
        }
        // Cgroups are the host's, and outlive the machine.
        if let Ok(first) = begin(self.name, &self.dir, &self.bin, &self.network) {
            *self.first() = Some(first);
            let cleaned = self.shell("proffer-agent --clean-up");
            if !cleaned.status.success() {
                println!("{}: --clean-up: {}", self.name, text(&cleaned.stderr));
            }
            self.end();
        }
    }
}

fn begin(name: &str, dir: &Path, bin: &Path, network: &str) -> Result<(Child, String), String> {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={network}")).args(["--", "unshare", "--mount", "--pid", "--uts", "--fork"]);
    command
        .args(["--mount-proc", "--kill-child", "sh", "-c", BEGIN])
        .env("DIR", dir)
        .env("BIN", bin)
        .env("NAME", name);
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn();
    let mut child = child.map_err(|error| format!("nsenter: {error}"))?;
    let mut line = String::new();
    let said = BufReader::new(child.stdout.take().expect("a pipe")).read_line(&mut line);
    let parent = child.id();
    let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
    match (said, line.trim(), children.trim()) {
        (Ok(_), "ready", pid) if !pid.is_empty() => Ok((child, pid.to_owned())),
        _ => {
            let _ = child.kill();
            let _ = child.wait();
            Err("namespaces with mounts of their own".into())
        }
    }
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Machines with the programs, and what they stand on.
pub(crate) struct Site {
    pub(crate) machines: Vec<Machine>,
    pub(crate) net: Net,
    _dir: tempfile::TempDir,
    _bin: tempfile::TempDir,
}

impl Site {
    /// Installs the programs of `cargo xtask site --programs`, if it has that flag.
    pub(crate) fn use_given_programs(&self) {
        let Ok(dir) = std::env::var("PROFFER_SITE_PROGRAMS") else { return };
        for program in PROGRAMS {
            fs::copy(format!("{dir}/{program}"), self.machines[0].bin.join(program)).expect(program);
        }
    }
}

/// `None` where that is not possible, which is said aloud.
pub(crate) fn site<const N: usize>(test: &str, names: [&'static str; N]) -> Option<Site> {
    let built = |name: &&str| Path::new(PROFFER).with_file_name(name).is_file();
    if !nix::unistd::geteuid().is_root() || !PROGRAMS.iter().all(built) {
        println!("SKIPPED: {test}: needs root, and all programs beside {PROFFER}");
        return None;
    }
    let open = |prefix: &str, place: &str| {
        let dir = tempfile::Builder::new().prefix(prefix).tempdir_in(place).expect("a directory");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(dir.path(), mode).expect("tasks' users pass through it");
        dir
    };
    let (dir, bin) = (open("proffer-machines-", "/tmp"), open("proffer-bin-", "/opt"));
    for program in PROGRAMS {
        // By another process: while this one has the copy open, a child of another test could inherit that.
        let from = Path::new(PROFFER).with_file_name(program);
        assert!(Command::new("cp").arg(from).arg(bin.path()).status().expect("cp").success());
    }
    let mut made = Vec::new();
    let net = Net::new().and_then(|mut net| {
        for name in names {
            made.push(Machine::start(name, dir.path(), bin.path(), &mut net)?);
        }
        Ok(net)
    });
    match net {
        Ok(net) => Some(Site { machines: made, net, _dir: dir, _bin: bin }),
        Err(missing) => {
            println!("SKIPPED: {test}: {missing}");
            None
        }
    }
}

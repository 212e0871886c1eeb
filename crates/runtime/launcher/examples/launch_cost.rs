//! What a container costs: `cargo run -p proffer-launcher --example launch_cost [LAUNCHES [PROGRAM]]`, as root.
//!
//! One after another, each from clone to the reaped init, of `/bin/true` or another program that does nothing; five
//! interleaved rounds. Processor time (of this process, of all its children and of the maker of roots) is what other work
//! on the machine disturbs least, so that it is what to compare.
//!
//! The roots of images are made by another process, as by an agent, and sent here. Their image has the program and what it
//! is linked with, in the first of five layers.

#![allow(clippy::print_stdout, reason = "its figures are for people")]

use std::error::Error;
use std::fs::{self, File};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{UsageWho, getrusage};
use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;
use proffer_launcher::seccomp::{Profile, Program};
use proffer_launcher::{
    Event, IdRange, Isolation, Request, RootFile, RootSpec, RootUpper, Roots, Sandbox, Template,
    UserNamespace, heap, seqpacket, spawn,
};

const ROUNDS: usize = 5;
const LAUNCHES: usize = 200;
const LAYERS: usize = 5;
const IDS: IdRange = IdRange { first: 0x5000_0000, count: 65_536 };
/// The argument of the process that makes roots.
const MAKE_ROOTS: &str = "--make-roots";

struct Kind {
    name: &'static str,
    linux: bool,
    uid: u32,
    mapped: bool,
    filtered: bool,
    root: Root,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Root {
    Host,
    /// Of an image, which it cannot write to.
    ReadOnly,
    Image,
    /// With four small files of its own.
    Files,
}

fn main() -> Result<(), Box<dyn Error>> {
    if std::env::args().nth(1).as_deref() == Some(MAKE_ROOTS) {
        let dir = std::env::args().nth(2).ok_or("a directory")?;
        return make_roots(Path::new(&dir));
    }
    let launches = std::env::args().nth(1).map_or(Ok(LAUNCHES), |text| text.parse())?;
    let program = std::env::args().nth(2).unwrap_or_else(|| "/bin/true".into());
    let dir = std::env::temp_dir().join(format!("proffer-launch-cost-{}", std::process::id()));
    fs::create_dir(&dir)?;
    let maker = Maker::start(&dir, &program)?;
    let template = Template::build(&[])?;
    let namespace = UserNamespace::new(IDS)?;
    let bare = [Profile::parse(r#"{"defaultAction":"SCMP_ACT_ALLOW"}"#)?.compile()?];
    let sandbox = File::open(&dir)?;
    heap::allocate_from_heap_only();
    heap::keep_out_of_children();
    let kind =
        |name, linux, uid, mapped, filtered| Kind { name, linux, uid, mapped, filtered, root: Root::Host };
    let image = |name, root, mapped| Kind { root, ..kind(name, true, 65_534, mapped, true) };
    let kinds = [
        kind("plain process", false, 65_534, false, false),
        kind("contained", true, 65_534, false, true),
        kind("contained, every call allowed", true, 65_534, false, false),
        kind("contained, user namespace", true, 65_534, true, true),
        kind("contained, user 0 of the host", true, 0, false, true),
        image("image, read-only", Root::ReadOnly, false),
        image("image", Root::Image, false),
        image("image, four files", Root::Files, false),
        image("image, user namespace", Root::Image, true),
    ];
    let mut cpu = kinds.iter().map(|_| Vec::new()).collect::<Vec<_>>();
    let mut wall = cpu.clone();
    for _ in 0..ROUNDS {
        for (index, kind) in kinds.iter().enumerate() {
            let (before, start) = (cpu_micros()? + maker.cpu_micros()?, Instant::now());
            for _ in 0..launches {
                let root = match kind.root {
                    Root::Host => None,
                    root => Some(maker.make(root, kind.mapped)?),
                };
                let root = root.as_ref().map(AsFd::as_fd);
                launch(&program, kind, root, &template, &namespace, &bare, &sandbox)?;
            }
            cpu[index].push((cpu_micros()? + maker.cpu_micros()? - before) / launches as f64);
            wall[index].push(start.elapsed().as_secs_f64() * 1e6 / launches as f64);
        }
    }
    println!("{:32} {:>22} {:>22}", "us per launch, median (range)", "cpu", "wall");
    for (index, kind) in kinds.iter().enumerate() {
        println!("{:32} {:>22} {:>22}", kind.name, summary(&mut cpu[index]), summary(&mut wall[index]));
    }
    let (before, start) = (cpu_micros()?, Instant::now());
    for _ in 0..launches {
        UserNamespace::new(IDS)?;
    }
    let (cpu, wall) = (cpu_micros()? - before, start.elapsed().as_secs_f64() * 1e6);
    let each = |sum: f64| format!("{:.0}", sum / launches as f64);
    println!("{:32} {:>22} {:>22}", "a user namespace", each(cpu), each(wall));
    drop(maker);
    fs::remove_dir_all(&dir)?;
    Ok(())
}

/// The process that makes roots, as seen from here.
struct Maker {
    process: Child,
    connection: OwnedFd,
}

impl Maker {
    fn start(dir: &Path, program: &str) -> Result<Self, Box<dyn Error>> {
        fs::create_dir(dir.join("launches"))?;
        install(&dir.join("images/0"), program)?;
        for number in 1..LAYERS {
            fs::create_dir_all(dir.join(format!("images/{number}/usr/share/{number}")))?;
        }
        let (connection, other) = seqpacket::pair()?;
        let mut command = Command::new(std::env::current_exe()?);
        let process = command.arg(MAKE_ROOTS).arg(dir).stdin(other).spawn()?;
        Ok(Maker { process, connection })
    }

    fn make(&self, root: Root, mapped: bool) -> Result<OwnedFd, Box<dyn Error>> {
        seqpacket::send(self.connection.as_fd(), &[root as u8, mapped.into()], &[])?;
        let answer = receive(self.connection.as_fd())?.ok_or("the maker has ended")?;
        Ok(answer.descriptors.into_iter().next().ok_or("no root")?)
    }

    fn cpu_micros(&self) -> nix::Result<f64> {
        let time = clock_getcpuclockid(Pid::from_raw(self.process.id() as i32)).and_then(ClockId::now)?;
        Ok(time.tv_sec() as f64 * 1e6 + time.tv_nsec() as f64 / 1e3)
    }
}

impl Drop for Maker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn receive(connection: BorrowedFd<'_>) -> Result<Option<seqpacket::Datagram>, Box<dyn Error>> {
    poll(&mut [PollFd::new(connection, PollFlags::POLLIN)], PollTimeout::NONE)?;
    Ok(seqpacket::recv(connection)?)
}

/// Copies a program and what it is linked with.
fn install(layer: &Path, program: &str) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(layer)?;
    let linked = Command::new("ldd").arg(program).output()?;
    let text = String::from_utf8_lossy(&linked.stdout).into_owned();
    let libraries = text.split_whitespace().filter(|word| word.starts_with('/'));
    let copied = Command::new("cp").args(["-L", "--parents", program]).args(libraries).arg(layer).status()?;
    if copied.success() { Ok(()) } else { Err(format!("{program} cannot be copied").into()) }
}

/// What an agent does.
fn make_roots(dir: &Path) -> Result<(), Box<dyn Error>> {
    let roots = Roots::new(&dir.join("images"), &dir.join("launches"))?;
    let layers = (0..LAYERS).map(|number| dir.join(format!("images/{number}"))).collect::<Vec<PathBuf>>();
    let stdin = std::io::stdin();
    for number in 0u64.. {
        let Some(request) = receive(stdin.as_fd())? else { break };
        let writes = request.body[0] != Root::ReadOnly as u8;
        let upper = dir.join(format!("launches/{number:016x}"));
        if writes {
            fs::create_dir(&upper)?;
        }
        let names = ["hosts", "hostname", "passwd", "resolv.conf"];
        let names = if request.body[0] == Root::Files as u8 { &names[..] } else { &[] };
        let file = |name: &&str| {
            let bytes = format!("{name} {number}\n").into_bytes();
            RootFile { path: Path::new("/etc").join(name), bytes, mode: 0o644, uid: 0, gid: 0 }
        };
        let root = roots.make(RootSpec {
            dirs: Vec::new(),
            layers: layers.clone(),
            upper: writes.then_some(RootUpper::own(upper)),
            ids: (request.body[1] == 1).then_some(IDS),
            owners: Default::default(),
            usual: Vec::new(),
            files: names.iter().map(file).collect(),
            mounts: Vec::new(),
            links: Vec::new(),
        })?;
        seqpacket::send(stdin.as_fd(), b"root", &[root.as_fd()])?;
    }
    Ok(())
}

fn launch(
    program: &str,
    kind: &Kind,
    root: Option<BorrowedFd<'_>>,
    template: &Template,
    namespace: &UserNamespace,
    bare: &[Program],
    sandbox: &File,
) -> Result<(), Box<dyn Error>> {
    let argv = [program.to_owned()];
    let null = template.null();
    let isolation = if kind.linux { Isolation::Linux(template) } else { Isolation::Process };
    heap::keep_out_of_children();
    let container = spawn(&Request {
        uid: kind.uid,
        gid: kind.uid,
        hostname: "inside",
        sandbox: kind.linux.then_some(Sandbox::Dir(sandbox.as_fd())),
        root,
        user_namespace: kind.mapped.then_some(namespace),
        seccomp: if kind.filtered || !kind.linux { &[] } else { bare },
        ..Request::new(&argv, isolation, [null, null, null])
    })?;
    poll(&mut [PollFd::new(container.pidfd(), PollFlags::POLLIN)], PollTimeout::from(10_000u16))?;
    let mut said = Vec::new();
    while let Some(event) = container.event().filter(|event| *event != Event::Closed) {
        said.push(event);
    }
    container.reap()?;
    if said != [Event::Started, Event::Exited(0)] {
        return Err(format!("{}: {said:?}", kind.name).into());
    }
    Ok(())
}

fn cpu_micros() -> nix::Result<f64> {
    let mut sum = 0.0;
    for who in [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN] {
        let usage = getrusage(who)?;
        for time in [usage.user_time(), usage.system_time()] {
            sum += time.tv_sec() as f64 * 1e6 + time.tv_usec() as f64;
        }
    }
    Ok(sum)
}

fn summary(figures: &mut [f64]) -> String {
    figures.sort_by(f64::total_cmp);
    let (first, middle, last) = (figures[0], figures[figures.len() / 2], figures[figures.len() - 1]);
    format!("{middle:.0} ({first:.0}-{last:.0})")
}

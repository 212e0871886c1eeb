//! `bench launch --attached`: tasks with the files of an image and a network of their own, in turn with those that have
//! the node's, and with what others take for the same.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::cluster::{Cluster, Programs, Shape};
use super::floor::{compile, pinned};
use super::load::Load;
use super::{LIMIT, Medians, commit, go_on, images, launch, number, peers, tell};
use crate::process::{self, Read};
use crate::workspace;

/// What tasks run. The image has it where the node does.
const TRUE: &str = "busybox true";
const HELD: &str = "busybox sleep 3600";
/// Networks that the C program makes for one figure.
const NETWORKS: u32 = 300;
/// Below the ports that the kernel gives to connections, and those of this bench's clusters.
const PORT: u32 = 10_000;
/// Containers that start at once: few, and many.
const AT_ONCE: [u32; 2] = [200, 1_000];

/// What a task has of its own.
#[derive(Clone, Copy)]
struct Kind {
    name: &'static str,
    image: bool,
    network: &'static str,
}

const KINDS: [Kind; 4] = [
    Kind { name: "host", image: false, network: "host" },
    Kind { name: "image", image: true, network: "host" },
    Kind { name: "bridge", image: false, network: "bridge" },
    Kind { name: "image and bridge", image: true, network: "bridge" },
];

/// A cluster whose agent has room for so many tasks, each with a port.
struct Node {
    cluster: Cluster,
    load: Load,
    image: String,
}

impl Node {
    fn start(programs: &Programs, slots: u32, port: u32) -> Result<Self> {
        let last = port + slots - 1;
        let resources = format!("cpus:{slots};mem:{}MiB;ports:[{port}-{last}]", slots * 16);
        let cluster =
            Cluster::start(programs, &Shape { masters: 1, containerizer: "linux", resources: &resources })?;
        let image = images::make(&cluster.dir().join("images"), 1)?.remove(0);
        let load = Load::start(&cluster, 1, "cpus:1;mem:16MiB")?;
        Ok(Self { cluster, load, image })
    }

    /// Has the node get the image, and names it from now on as `proffer run` does for all tasks but the first.
    fn get_image(&mut self) -> Result<()> {
        self.turn_to(KINDS[1])?;
        self.load.order(&format!("single 1 {TRUE}"))?;
        self.image = images::pinned(&self.image)?;
        Ok(())
    }

    /// How long the first launches of this node take (microseconds): one with the node's files, and the second with an image.
    fn first(&mut self) -> Result<[f64; 2]> {
        let mut launch = |kind| {
            self.turn_to(kind)?;
            number(&self.load.order(&format!("single 1 {TRUE}"))?, "launch_p50_us")
        };
        let host = launch(KINDS[0])?;
        launch(KINDS[1])?;
        Ok([host, launch(KINDS[1])?])
    }

    fn turn_to(&mut self, kind: Kind) -> Result<()> {
        let image = if kind.image { &self.image } else { "" };
        self.load.order(format!("images {image}").trim_end())?;
        self.load.order(&format!("network {}", kind.network))?;
        Ok(())
    }

    fn stop(self) -> Result<()> {
        self.load.stop()?;
        self.cluster.stop()
    }
}

pub(super) fn run(args: &launch::Args) -> Result<bool> {
    let programs = Programs::find(&args.which)?;
    let source = workspace::root().join("crates/runtime/network/examples/floor.c");
    let network = compile(&source, "floor-network", &["-O2", "-Wall"])?;
    let mut node = Node::start(&programs, args.slots, PORT)?;
    let mut crowd = Node::start(&programs, AT_ONCE[1], PORT + args.slots)?;
    node.get_image()?;
    crowd.get_image()?;
    let root = node.cluster.dir().join("images/root");
    let crun = peers::Crun::of_root(&root, &["/bin/busybox", "true"])?;
    let (mut rates, mut ratios) = (Medians::default(), Medians::default());
    for round in 0..=args.rounds {
        go_on()?;
        // The first round makes what only has to be made once.
        let is_told = round > 0;
        let mut of_round = std::collections::BTreeMap::new();
        for at in 0..KINDS.len() {
            let kind = KINDS[(at + round) % KINDS.len()];
            node.turn_to(kind)?;
            let rate = node.load.order(&format!("rate {} {TRUE}", args.tasks))?;
            of_round.insert(format!("{} per_second", kind.name), number(&rate, "per_second")?);
            let single = node.load.order(&format!("single {} {TRUE}", args.singles.max(1)))?;
            of_round.insert(format!("{} launch_p50_us", kind.name), number(&single, "launch_p50_us")?);
        }
        if let Some(crun) = &crun {
            let rate = number(&crun.measure("0,1", round)?, "per_second")?;
            of_round.insert("crun per_second".into(), rate);
        }
        of_round.insert("C network per_second".into(), networks(&network)?);
        // Before the crowd, whose removal goes on after its end.
        let mut fresh = Node::start(&programs, 1, PORT + args.slots + AT_ONCE[1])?;
        let [host, image] = fresh.first()?;
        fresh.stop()?;
        of_round.insert("a node's first launch us".into(), host);
        of_round.insert("second launch of an image us".into(), image);
        for containers in AT_ONCE {
            crowd.turn_to(KINDS[3])?;
            let held = crowd.load.order(&format!("hold {containers} {HELD}"))?;
            of_round.insert(format!("{containers} at once seconds"), number(&held, "seconds")?);
            crowd.load.order("drop")?;
        }
        if is_told {
            note(round, &of_round, &mut rates, &mut ratios);
        }
    }
    if let Some(dir) = &args.unpack {
        unpack(&programs, dir)?;
    }
    tell(&json!({
        "bench": "launch", "what": "attached, summary", "commit": commit(), "rounds": args.rounds, "tasks": args.tasks,
        "slots": args.slots, "profile": programs.profile, "figures": rates.json(), "ratios": ratios.json(),
    }));
    node.stop()?;
    crowd.stop()?;
    Ok(true)
}

/// Tells one round's figures, and what the goals compare.
fn note(
    round: usize,
    figures: &std::collections::BTreeMap<String, f64>,
    rates: &mut Medians,
    ratios: &mut Medians,
) {
    let mut told = serde_json::Map::new();
    let [few, many] = AT_ONCE.map(|count| format!("{count} at once seconds"));
    let compared = [
        ("image of host", "image per_second", "host per_second", 1.0),
        ("image of crun", "image per_second", "crun per_second", 1.0),
        ("bridge of C", "bridge per_second", "C network per_second", 1.0),
        ("launch with image of host's", "image launch_p50_us", "host launch_p50_us", 1.0),
        (
            "second of an image of a node's first",
            "second launch of an image us",
            "a node's first launch us",
            1.0,
        ),
        ("each of many at once of few", &*many, &*few, f64::from(AT_ONCE[0]) / f64::from(AT_ONCE[1])),
    ];
    for (name, one, other, times) in compared {
        if let (Some(one), Some(other)) = (figures.get(one), figures.get(other)) {
            ratios.note(name, one / other * times);
            told.insert(name.to_owned(), json!(one / other * times));
        }
    }
    figures.iter().for_each(|(name, value)| rates.note(name, *value));
    tell(
        &json!({ "bench": "launch", "what": "attached", "round": round, "figures": figures, "ratios": told }),
    );
}

/// How many networks with a mapped port the C program makes and gives back per second.
fn networks(program: &Path) -> Result<f64> {
    let mut command = pinned("0,1", program);
    command.args(["macvlan", &NETWORKS.to_string()]);
    let (ended, text) = process::text(command, LIMIT, Read::Out)?;
    ensure!(ended.ok(), "floor macvlan: {}", ended.how());
    text.trim().parse().with_context(|| format!("floor macvlan says no rate: {text}"))
}

/// Unpacks a directory as a layer, in turn with `tar`.
fn unpack(programs: &Programs, dir: &Path) -> Result<()> {
    let mut command = Command::new(programs.unpack()?);
    command.arg(dir).arg("5");
    let (ended, text) = process::text(command, LIMIT, Read::Out)?;
    ensure!(ended.ok(), "bench_unpack: {}", ended.how());
    for line in text.lines() {
        tell(&serde_json::from_str::<Value>(line).with_context(|| line.to_owned())?);
    }
    Ok(())
}

//! The program behind `proffer dev --simulate`: a simulated cluster on loopback ports, in real time.

#![allow(clippy::print_stdout, reason = "the addresses and the findings are its output")]

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use clap::Parser;
use proffer_simulate::{Chaos, Cluster, Fault, Finding, Node, OfferWatch, Program, Settings, leftovers};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

/// Connections from outside cannot be told apart, so faults of schedulers hit all of them.
const CLIENT: u64 = 0;

/// Serves a simulated cluster for testing schedulers. Usually started as `proffer dev --simulate N`.
#[derive(Debug, Parser)]
#[command(name = "proffer-simulate", version)]
struct Args {
    /// Number of agents.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=5_000))]
    agents: u16,
    /// Number of masters.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=5))]
    masters: u16,
    /// Port of the first master; further masters use the following ports.
    #[arg(long, default_value_t = 5050, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: u16,
    /// Cause a fault every few seconds. SIGUSR1 ends the faults.
    #[arg(long)]
    chaos: bool,
    /// Decides the sequence of faults [default: from the clock].
    #[arg(long)]
    seed: Option<u64>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match Box::pin(serve(Args::parse())).await {
        Ok(findings) => ExitCode::from(u8::from(!findings.is_empty())),
        Err(error) => {
            eprintln!("proffer-simulate: {error:#}");
            ExitCode::from(2)
        }
    }
}

async fn serve(args: Args) -> anyhow::Result<Vec<Finding>> {
    let (mut interrupt, mut term) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut calm = signal(SignalKind::user_defined1())?;
    let masters: Vec<String> = (0..args.masters).map(|n| format!("127.0.0.1:{}", args.port + n)).collect();
    let mut listeners = Vec::new();
    for address in &masters {
        let listener = TcpListener::bind(address).await;
        listeners.push(
            listener.with_context(|| format!("listen on {address} (choose another port with --port)"))?,
        );
    }
    let wall_ms = UNIX_EPOCH.elapsed()?.as_millis() as u64;
    let seed = args.seed.unwrap_or(wall_ms % 1_000_000);
    let cluster = Cluster::start(Settings {
        seed,
        masters: masters.clone(),
        nodes: Node::standard(args.agents.into()),
        program: Arc::new(|order| Program::of_command(&order.spec.argv)),
        wall_ms,
        trace: Arc::new(|at, text| eprintln!("{:8.3} {text}", at.as_secs_f64())),
    })
    .await;
    for (n, listener) in listeners.into_iter().enumerate() {
        tokio::spawn(accept(cluster.clone(), n, listener));
    }
    println!("ready master={}", masters.join(","));
    eprintln!(
        "{} simulated agents, seed {seed}. Tasks are not executed. Ctrl-C stops and reports",
        args.agents
    );
    let chaos = args.chaos.then(|| tokio::spawn(cause_faults(cluster.clone(), seed)));
    let (mut offers, mut findings) = (OfferWatch::default(), Vec::new());
    loop {
        tokio::select! {
            _ = interrupt.recv() => break,
            _ = term.recv() => break,
            _ = calm.recv() => {
                chaos.iter().for_each(tokio::task::JoinHandle::abort);
                cluster.note("no more faults".into());
            }
            () = tokio::time::sleep(Duration::from_secs(1)) => findings.extend(offers.check(&cluster).await),
        }
    }
    findings.extend(leftovers(&cluster.state().await, |_| true));
    findings.iter().for_each(|finding| println!("{finding}"));
    println!("{} findings with seed {seed}", findings.len());
    Ok(findings)
}

async fn accept(cluster: Cluster, master: usize, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                drop(stream.set_nodelay(true));
                cluster.attach(master, CLIENT, stream);
            }
            // Out of descriptors: connections will close.
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn cause_faults(cluster: Cluster, seed: u64) {
    let mut chaos = Chaos::new(seed);
    loop {
        let fault = match chaos.next(&cluster).await {
            // The scheduler is another program's process.
            Fault::SchedulerRestarts(_) => Fault::SchedulerDisconnected,
            fault => fault,
        };
        cluster.inject(fault, CLIENT);
    }
}

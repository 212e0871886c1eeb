//! How many networks of containers are made and released per second, compared with C programs that do nothing else.
//!
//! `cargo run --release -p proffer-network --example rate [ROUNDS]` needs root and a C compiler. Everything happens in
//! network namespaces of the program's own.

#![allow(clippy::print_stdout, reason = "it is a program")]

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use nix::sched::{CloneFlags, unshare};
use proffer_network::{Maker, Options, Port, Protocol};

const COUNT: u16 = 1000;
const ROUNDS: usize = 5;

fn main() -> Result<(), Box<dyn Error>> {
    let rounds = std::env::args().nth(1).map_or(Ok(ROUNDS), |text| text.parse())?;
    unshare(CloneFlags::CLONE_NEWNET)?;
    let directory = tempfile::tempdir()?;
    let floor = directory.path().join("floor");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/floor.c");
    if !Command::new("cc")
        .args(["-std=gnu23", "-O2", "-o"])
        .args([floor.as_path(), Path::new(source)])
        .status()?
        .success()
    {
        return Err("cc cannot compile floor.c".into());
    }
    let maker = Maker::open(Options::new("rate", directory.path().join("network")))?;
    let mut rates: [Vec<f64>; 3] = Default::default();
    // In turn, because the machine may have other work.
    for _ in 0..rounds {
        rates[0].push(measure(&maker)?);
        rates[1].push(run(&floor, "macvlan")?);
        rates[2].push(run(&floor, "veth")?);
    }
    let [own, same, bridge] = rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[rates.len() / 2]
    });
    println!("proffer-network                       {own:>6.0}/s");
    println!(
        "C, the same links                     {same:>6.0}/s   proffer-network has {:.2} of it",
        own / same
    );
    println!(
        "C, a pair of links in a bridge        {bridge:>6.0}/s   proffer-network has {:.2} of it",
        own / bridge
    );
    Ok(())
}

fn measure(maker: &Maker) -> Result<f64, Box<dyn Error>> {
    let start = Instant::now();
    for n in 0..COUNT {
        let port = Port { protocol: Protocol::Tcp, host: 20_000 + n, container: 80 };
        drop(maker.make(n.into(), &[port])?);
        maker.release(n.into())?;
    }
    Ok(f64::from(COUNT) / start.elapsed().as_secs_f64())
}

fn run(floor: &Path, link: &str) -> Result<f64, Box<dyn Error>> {
    let output = Command::new(floor).args([link, &COUNT.to_string()]).output()?;
    let text = String::from_utf8(output.stdout)?;
    text.trim().parse().map_err(|_| String::from_utf8_lossy(&output.stderr).into())
}

//! What a limit costs: `cargo run --release -p proffer-disks --example cost -- DIRECTORY [COUNT]`, as root.
//!
//! In the directory it makes COUNT pairs of directories one after another, limits and releases each, and removes them. The
//! first line has the same without limits.

#![allow(clippy::print_stdout, reason = "it is a program")]

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use proffer_disks::quota::Quotas;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let place = arguments.next().ok_or("which directory?")?;
    let count: u32 = arguments.next().map_or(Ok(1_000), |text| text.parse())?;
    let place = Path::new(&place).join(format!("proffer-cost-{}", std::process::id()));
    fs::create_dir(&place)?;
    let result = measure(&place, count);
    fs::remove_dir_all(&place)?;
    result
}

fn measure(place: &Path, count: u32) -> Result<(), Box<dyn Error>> {
    let quotas = Quotas::open(place, &place.join("record"))?;
    let [first, second] = ["first", "second"].map(|name| place.join(name));
    for limited in [false, true] {
        let [mut made, mut limit, mut removed, mut release] = [Duration::ZERO; 4];
        for key in 0..count.into() {
            timed(&mut made, || fs::create_dir(&first).and_then(|()| fs::create_dir(&second)))?;
            if limited {
                timed(&mut limit, || quotas.limit(key, &[&first, &second], 1 << 30))?;
            }
            timed(&mut removed, || fs::remove_dir(&first).and_then(|()| fs::remove_dir(&second)))?;
            if limited {
                timed(&mut release, || quotas.release(key))?;
            }
        }
        let [made, limit, removed, release] =
            [made, limit, removed, release].map(|sum| sum.as_secs_f64() * 1e6 / f64::from(count));
        println!("make {made:.1} µs, limit {limit:.1} µs, remove {removed:.1} µs, release {release:.1} µs");
    }
    let start = Instant::now();
    let left = quotas.list().len();
    println!("{}: {left} keys wait for the disk, listed in {:?}", quotas.kind(), start.elapsed());
    // On btrfs that takes until the next commit, every 30 seconds.
    while !quotas.list().is_empty() {
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn timed<T>(sum: &mut Duration, action: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = action();
    *sum += start.elapsed();
    result
}

//! Times the unpacking of one layer beside `tar`, and prints one JSON object per compression.
//!
//! `bench_unpack DIRECTORY [ROUNDS]`: the layer is an archive of the directory; 3 rounds unless told otherwise, in each
//! of which both take their turn. It needs root, `tar`, `gzip` and `zstd`.
//!
//! Neither waits for the disk. Figures of a machine that does other things are worth little.
#![allow(clippy::print_stdout, reason = "a stopwatch prints")]

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use proffer_images::{Digest, Options, Prune, Reference, Store};
use serde_json::json;

/// What `tar` is told, and what compresses.
const COMPRESSIONS: [(&str, Option<&[&str]>); 3] =
    [("none", None), ("gzip", Some(&["gzip", "-6"])), ("zstd", Some(&["zstd", "-q", "-3", "-T1"]))];

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let Some(directory) = args.next().map(PathBuf::from) else {
        eprintln!("usage: bench_unpack DIRECTORY [ROUNDS]");
        std::process::exit(2);
    };
    let rounds: usize = args.next().map_or(Ok(3), |rounds| rounds.parse())?;
    let place = tempfile::Builder::new().prefix("proffer-bench-").tempdir()?;
    let plain = place.path().join("layer");
    run(Command::new("tar").arg("-cf").arg(&plain).arg("-C").arg(&directory).arg("."))?;
    let diff = digest(&plain)?;

    for (name, compressor) in COMPRESSIONS {
        let layer = place.path().join(format!("layer.{name}"));
        let packed = File::create(&layer)?;
        match compressor {
            Some([program, options @ ..]) => {
                run(Command::new(program).args(options).arg("-c").stdin(File::open(&plain)?).stdout(packed))?;
            }
            _ => drop(fs::copy(&plain, &layer)?),
        }
        let layout = layout(place.path(), &layer, diff)?;
        let (mut ours, mut tar) = (Vec::new(), Vec::new());
        let store = Store::open(&place.path().join("store"), Options::default())?;
        for _ in 0..rounds {
            let reference: Reference = format!("oci:{}", layout.display()).parse()?;
            let digest = store.resolve(&reference).await?;
            let start = Instant::now();
            store.pull(&reference, digest, |_| ()).await?;
            ours.push(start.elapsed().as_secs_f64());
            store.prune(Prune::UnusedFor(Duration::ZERO)).await?;
            run(Command::new("sync").arg("-f").arg(place.path()))?;

            let target = place.path().join("tar");
            fs::create_dir(&target)?;
            let start = Instant::now();
            let mut command = Command::new("tar");
            command.arg("-xpf").arg(&layer).arg("--numeric-owner").arg("-C").arg(&target);
            if let Some([program, ..]) = compressor {
                command.arg(format!("--{program}"));
            }
            run(&mut command)?;
            tar.push(start.elapsed().as_secs_f64());
            fs::remove_dir_all(&target)?;
            run(Command::new("sync").arg("-f").arg(place.path()))?;
        }
        let [ours, tar] = [ours, tar].map(|mut times| {
            times.sort_by(f64::total_cmp);
            times[times.len() / 2]
        });
        let line = json!({
            "bench": "unpack",
            "compression": name,
            "bytes": fs::metadata(&plain)?.len(),
            "seconds": ours,
            "tar_seconds": tar,
            "speed_of_tar": tar / ours,
            "rounds": rounds,
            "optimised": !cfg!(debug_assertions),
        });
        println!("{line}");
    }
    Ok(())
}

fn run(command: &mut Command) -> Result<(), Box<dyn Error>> {
    let status = command.status().map_err(|error| format!("{command:?}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{command:?}: {status}").into()) }
}

fn digest(path: &Path) -> Result<Digest, Box<dyn Error>> {
    Ok(Digest::of(&fs::read(path)?))
}

/// Makes an image of one layer.
fn layout(place: &Path, layer: &Path, diff: Digest) -> Result<PathBuf, Box<dyn Error>> {
    let layout = place.join("layout");
    let _ = fs::remove_dir_all(&layout);
    fs::create_dir_all(layout.join("blobs/sha256"))?;
    let blob = |digest: Digest| layout.join("blobs").join(digest.to_string().replace(':', "/"));
    let own = digest(layer)?;
    let bytes = fs::metadata(layer)?.len();
    fs::rename(layer, blob(own))?;
    std::os::unix::fs::symlink(blob(own), layer)?;
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "rootfs": { "type": "layers", "diff_ids": [diff] },
    });
    let media = |kind: &str| format!("application/vnd.oci.image.{kind}");
    let write = |value: &serde_json::Value| -> Result<_, Box<dyn Error>> {
        let text = value.to_string();
        let digest = Digest::of(text.as_bytes());
        fs::write(blob(digest), &text)?;
        Ok((digest, text.len()))
    };
    let (digest, length) = write(&config)?;
    let manifest = json!({
        "schemaVersion": 2,
        "config": { "mediaType": media("config.v1+json"), "digest": digest, "size": length },
        "layers": [{ "mediaType": media("layer.v1.tar"), "digest": own, "size": bytes }],
    });
    let (digest, length) = write(&manifest)?;
    let entry = json!({ "mediaType": media("manifest.v1+json"), "digest": digest, "size": length });
    fs::write(layout.join("index.json"), json!({ "schemaVersion": 2, "manifests": [entry] }).to_string())?;
    Ok(layout)
}

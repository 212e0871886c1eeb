//! Pulls an image into a store, and prints what it is and how it would be started.
//!
//! `pull STORE NAME [CREDENTIALS]`: a directory for the store, an image's name, and a file like Docker's `config.json`.
#![allow(clippy::print_stdout, reason = "a program that prints")]

use std::error::Error;
use std::path::Path;
use std::time::Instant;

use proffer_images::{Options, Overrides, Reference, Store};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (dir, name, credentials) = match args.as_slice() {
        [dir, name] => (dir, name, None),
        [dir, name, credentials] => (dir, name, Some(credentials.into())),
        _ => {
            eprintln!("usage: pull STORE NAME [CREDENTIALS]");
            std::process::exit(2);
        }
    };
    let store = Store::open(Path::new(dir), Options { credentials, ..Options::default() })?;
    let name: Reference = name.parse()?;
    let start = Instant::now();
    let digest = store.resolve(&name).await?;
    println!("{name} is {digest}");
    let image = store.pull(&name, digest, |progress| println!("{progress:?}")).await?;
    println!("here after {:?}", start.elapsed());
    image.layers.iter().for_each(|layer| println!("layer {}", layer.display()));
    println!("{:#?}", image.config);
    let process = image.config.process(&Overrides::default())?;
    println!("{process:#?}");
    println!("{:#?}", image.user(&process.user)?);
    for listed in store.list()?.images {
        println!(
            "{} {:?}: {} bytes, {} of its own",
            listed.digest, listed.names, listed.bytes, listed.own_bytes
        );
    }
    Ok(())
}

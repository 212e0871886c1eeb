//! Downloads a file, or unpacks what it has in it, into a directory.
//!
//! `download CACHE DIRECTORY URL [SHA256 [unpack]]`: a directory for the cache and a new one for the files.
#![allow(clippy::print_stdout, reason = "a program that prints")]

use std::error::Error;
use std::path::Path;
use std::time::Instant;

use proffer_images::{Digest, DownloadOptions, Downloads, Wanted, download_process};

fn main() -> Result<(), Box<dyn Error>> {
    download_process();
    tokio::runtime::Runtime::new()?.block_on(download())
}

async fn download() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [cache, into, url, rest @ ..] = args.as_slice() else {
        eprintln!("usage: download CACHE DIRECTORY URL [SHA256 [unpack]]");
        std::process::exit(2);
    };
    let digest = rest.first().map(|digits| format!("sha256:{digits}").parse::<Digest>()).transpose()?;
    let wanted = Wanted {
        url: url.clone(),
        sha256: digest.map(Digest::bytes),
        path: String::new(),
        unpack: rest.len() > 1,
        executable: false,
    };
    let options = DownloadOptions { loopback: true, ..DownloadOptions::default() };
    let downloads = Downloads::open(Path::new(cache), options)?;
    std::fs::create_dir(into)?;
    let owner = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    let start = Instant::now();
    downloads.get(&[wanted], Path::new(into), owner, None, |progress| println!("{progress:?}")).await?;
    println!("here after {:?}", start.elapsed());
    Ok(())
}

//! Every page, rendered from a made-up cluster.

mod cluster;
mod content;
mod data;
mod forms;
mod hostile;
mod jobs;
mod markup;
mod networks;
mod packages;
mod services;
mod structure;
mod tools;
mod trouble;
mod volumes;

use std::path::Path;

use proffer_pages::{ASSETS, POLICY};

/// With `PROFFER_PAGES_DIR=DIR`, writes all pages and what they need below that directory, to be served from there and
/// looked at.
#[test]
fn pages_can_be_looked_at() {
    let Some(dir) = std::env::var_os("PROFFER_PAGES_DIR") else { return };
    let assets = Path::new(&dir).join("ui/assets");
    std::fs::create_dir_all(&assets).unwrap();
    for (name, _, bytes) in ASSETS {
        std::fs::write(assets.join(name), bytes).unwrap();
    }
    for (name, page) in data::pages(&data::Data::default()) {
        std::fs::write(Path::new(&dir).join(name).with_extension("html"), page.html).unwrap();
    }
}

#[test]
fn the_policy_allows_what_pages_use_and_no_more() {
    assert!(POLICY.starts_with("default-src 'none'; style-src 'self'; script-src 'self'"));
    assert!(
        POLICY.ends_with("frame-ancestors 'none'") && !POLICY.contains("  ") && !POLICY.contains("unsafe")
    );
    for (name, kind, bytes) in ASSETS {
        assert!(!bytes.is_empty() && kind.contains('/'), "{name}");
    }
}

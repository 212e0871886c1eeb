//! Makes copies of the manual's scheduler with one mistake each, for this crate's tests.

use std::path::Path;
use std::{env, fs};

const EXAMPLE: &str = "../client/examples/replicas.rs";
/// The name of a copy, a text of the example, and its replacement.
const MISTAKES: [(&str, &str, &str); 4] = [
    ("correct", "Scheduler::standby", "Scheduler::standby"),
    ("forgets_its_framework", "Scheduler::standby", "Scheduler::connect"),
    ("never_declines", "handle.decline(vec![offer.id], None).await?;", ""),
    ("never_revives", "handle.revive(Vec::new()).await?", "tokio::task::yield_now().await"),
];

fn main() {
    println!("cargo::rerun-if-changed={EXAMPLE}");
    let example = fs::read_to_string(EXAMPLE).expect("the example is in the repository");
    let mut modules = String::new();
    for (name, right, wrong) in MISTAKES {
        assert!(example.contains(right), "{EXAMPLE} no longer contains `{right}`");
        modules += &format!(
            "#[allow(dead_code, reason = \"its main\")]\nmod {name} {{\n{}}}\n",
            example.replace(right, wrong)
        );
    }
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&out).join("replicas.rs"), modules).expect("the build directory is writable");
}

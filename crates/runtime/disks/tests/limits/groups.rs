//! What only btrfs has.

use crate::disk::{Filesystem, as_user, until, with, write, write_too_much};

/// With other quotas it counts for nobody, and a filter must forbid it.
#[test]
fn simple_quotas_count_what_a_program_makes_a_subvolume_of() {
    with(Filesystem::SimpleBtrfs, |disk| {
        let quotas = disk.open();
        let dir = disk.directory("a");
        quotas.limit(1, &[&dir], 20 << 20).unwrap();
        let inner = dir.join("inner");
        as_user("btrfs", &["subvolume", "create", inner.to_str().unwrap()]).unwrap();
        write(&inner.join("x"), 10).unwrap();
        write_too_much(&inner.join("y"), 20);
        std::fs::remove_dir_all(&dir).unwrap();
        quotas.release(1).unwrap();
        until("nothing is left", || quotas.list().is_empty());
    });
}

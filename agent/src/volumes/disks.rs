//! The setting `volume-disks`, and what is offered of those disks.

use std::path::Component;

use anyhow::{Context, Result, ensure};
use proffer_disks::volumes::{ExtraDisk, Store};
use proffer_support::settings::parse_dir;
use proffer_types::Resources;
use proffer_types::resources::{bytes, parse_bytes};
use proffer_types::volume::check_component;

use crate::detect;

const MIB: u64 = 1 << 20;

/// Reads a list of `NAME=DIR[:SIZE]`.
pub(crate) fn parse_disks(text: &str) -> Result<Vec<ExtraDisk>, String> {
    let mut disks: Vec<ExtraDisk> = Vec::new();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let (name, place) = item
            .split_once('=')
            .ok_or_else(|| format!("`{item}` is not NAME=DIR[:SIZE], as in fast=/mnt/ssd"))?;
        check_component(name).map_err(|why| format!("`{item}` {why}"))?;
        let (dir, bytes) = match place.rsplit_once(':') {
            Some((dir, size)) => (dir, Some(parse_bytes(size).map_err(|why| format!("`{item}`: {why}"))?)),
            None => (place, None),
        };
        let dir = parse_dir(dir)?;
        if dir.components().any(|part| part == Component::ParentDir) {
            return Err(format!("`{item}` has a path with `..`"));
        }
        if bytes.is_some_and(|bytes| bytes < MIB) {
            return Err(format!("`{item}` has a size below 1MiB"));
        }
        if let Some(other) = disks.iter().find(|other| other.name == name || other.dir == dir) {
            return Err(format!("`{item}` repeats the name or the directory of disk {}", other.name));
        }
        disks.push(ExtraDisk { name: name.to_owned(), dir, bytes });
    }
    Ok(disks)
}

/// The resources of the disks that are mounted. The others must not keep the agent from running tasks.
pub(crate) fn offered(disks: &[ExtraDisk], store: &Store) -> Result<Resources> {
    let mut offered = Resources::new();
    for ExtraDisk { name, dir, bytes: given } in disks {
        if let Err(error) = store.check(name) {
            tracing::error!(%error, "a disk is not offered, and its volumes cannot be used");
            continue;
        }
        let size =
            detect::disk_bytes(dir).with_context(|| format!("volume-disks: {}", dir.display()))? / MIB * MIB;
        ensure!(
            given.is_none_or(|given| given <= size),
            "volume-disks: disk {name} at {} has only {}: declare no more, or omit the size",
            dir.display(),
            bytes(size)
        );
        offered = offered.checked_add(&Resources::extra_disk(name, given.unwrap_or(size)))?;
    }
    Ok(offered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_have_a_name_a_directory_and_perhaps_a_size() {
        let disk = |name: &str, dir: &str, bytes| ExtraDisk { name: name.into(), dir: dir.into(), bytes };
        assert_eq!(
            parse_disks("fast=/mnt/ssd:2GiB, big=/mnt/hdd"),
            Ok(vec![disk("fast", "/mnt/ssd", Some(2 << 30)), disk("big", "/mnt/hdd", None)])
        );
        for wrong in [
            "/mnt/a",
            "=/a",
            "..=/a",
            "a=mnt",
            "a=/b/../c",
            "a=/a:0",
            "a=/a:99999999TiB",
            "a=/a,a=/b",
            "a=/a,b=/a/",
        ] {
            assert!(parse_disks(wrong).is_err(), "{wrong}");
        }
    }
}

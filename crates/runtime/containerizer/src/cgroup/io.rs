//! A group's share of the disks, and its limits on them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use proffer_types::container::{Io, IoLimit};

use super::write;
use crate::Error;

/// What a group weighs that asks for nothing; the kernel's own default too.
const WEIGHT_DEFAULT: u32 = 100;
/// The most that bfq takes, where v2 in general takes ten times as much.
const WEIGHT_BFQ_MAX: u32 = 1000;

/// Sets what a group that was just made is to have. `root` is the root group of its hierarchy. What the kernel would take
/// but not keep is refused.
pub(super) fn set(dir: &Path, root: &Path, io: &Io, v2: bool) -> Result<(), Error> {
    if !v2 {
        io.limits.iter().try_for_each(|(device, limit)| refuse_writes(device, *limit))?;
    }
    if io.weight != 0 {
        let schedulers = schedulers();
        if !weighs(&schedulers, v2.then(|| root.join("io.cost.qos"))) {
            return Err(no_weights(&schedulers, v2));
        }
        set_weight(dir, io.weight, v2)?;
    }
    io.limits.iter().try_for_each(|(device, limit)| set_limit(dir, device, *limit, v2))
}

/// v1 limits only what a process writes past the cache (O_DIRECT): everything else is written later by threads of the
/// kernel, which are in no container's group.
fn refuse_writes(device: &str, limit: IoLimit) -> Result<(), Error> {
    let field = match limit {
        IoLimit { write_bytes: 1.., .. } => "write_bytes",
        IoLimit { write_ops: 1.., .. } => "write_ops",
        _ => return Ok(()),
    };
    let why = "this agent has cgroup v1, which does not limit ordinary writes; read_bytes and read_ops work here, \
               limits of writes on agents with cgroup v2";
    Err(Error::Refused { field: format!("container.io.limits[{device}].{field}"), why: why.to_owned() })
}

/// The disks of this machine and their schedulers, the one in use in brackets.
fn schedulers() -> Vec<(String, String)> {
    let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let scheduler = |disk: fs::DirEntry| {
        let text = fs::read_to_string(disk.path().join("queue/scheduler")).ok()?;
        Some((disk.file_name().to_string_lossy().into_owned(), text.trim().to_owned()))
    };
    disks.filter_map(scheduler).collect()
}

/// Whether any disk is shared by weight: by its scheduler, or on v2 by iocost, which is switched on in the root group.
fn weighs(schedulers: &[(String, String)], iocost: Option<PathBuf>) -> bool {
    let iocost = iocost.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
    schedulers.iter().any(|(_, text)| text.contains("[bfq]")) || iocost.contains("enable=1")
}

fn no_weights(schedulers: &[(String, String)], v2: bool) -> Error {
    let disk = schedulers.iter().map(|(disk, _)| disk.as_str()).find(|disk| !disk.starts_with("loop"));
    let disk = disk.unwrap_or("DISK");
    let iocost = if v2 { ", or iocost (io.cost.qos)" } else { "" };
    let why = format!(
        "no disk of this agent has an I/O scheduler that supports weights; bfq does (echo bfq \
         >/sys/block/{disk}/queue/scheduler){iocost}"
    );
    Error::Refused { field: "container.io.weight".into(), why }
}

fn set_weight(dir: &Path, weight: u32, v2: bool) -> Result<(), Error> {
    let bfq = bfq_weight(weight);
    let files: &[(&str, u32)] =
        if v2 { &[("io.weight", weight), ("io.bfq.weight", bfq)] } else { &[("blkio.bfq.weight", bfq)] };
    let mut any = false;
    for (file, weight) in files {
        match write(&dir.join(file), &weight.to_string()) {
            Ok(()) => any = true,
            Err(Error::Path { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    if any { Ok(()) } else { Err(no_weights(&schedulers(), v2)) }
}

/// From 1 to 10,000 around 100, to 1 to 1,000 around 100.
fn bfq_weight(weight: u32) -> u32 {
    if weight <= WEIGHT_DEFAULT {
        return weight;
    }
    WEIGHT_DEFAULT + (weight - WEIGHT_DEFAULT) * (WEIGHT_BFQ_MAX - WEIGHT_DEFAULT) / (10_000 - WEIGHT_DEFAULT)
}

fn set_limit(dir: &Path, device: &str, limit: IoLimit, v2: bool) -> Result<(), Error> {
    let IoLimit { read_bytes, write_bytes, read_ops, write_ops } = limit;
    if v2 {
        let value = |most: u64| if most == 0 { "max".to_owned() } else { most.to_string() };
        let line = format!(
            "{device} rbps={} wbps={} riops={} wiops={}",
            value(read_bytes),
            value(write_bytes),
            value(read_ops),
            value(write_ops)
        );
        return write(&dir.join("io.max"), &line).map_err(|error| refused(device, error));
    }
    for (file, most) in [
        ("blkio.throttle.read_bps_device", read_bytes),
        ("blkio.throttle.write_bps_device", write_bytes),
        ("blkio.throttle.read_iops_device", read_ops),
        ("blkio.throttle.write_iops_device", write_ops),
    ] {
        if most != 0 {
            // The kernel keeps operations in 32 bits.
            let most = if file.contains("iops") { most.min(u64::from(u32::MAX)) } else { most };
            write(&dir.join(file), &format!("{device} {most}")).map_err(|error| refused(device, error))?;
        }
    }
    Ok(())
}

/// What the kernel answers to a limit of a device that a task named.
fn refused(device: &str, error: Error) -> Error {
    let Error::Path { path, source, operation } = error else { return error };
    let why = match source.raw_os_error() {
        Some(libc::ENODEV | libc::ENXIO) => "this agent has no such block device".to_owned(),
        Some(libc::EINVAL | libc::ERANGE) => "the kernel rejects the device or the limit".to_owned(),
        Some(libc::ENOENT) => "this agent's kernel cannot limit disk I/O".to_owned(),
        _ => return Error::Path { path, source, operation },
    };
    Error::Refused { field: format!("container.io.limits[{device}]"), why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weight_needs_a_scheduler_that_heeds_it() {
        let disks =
            |text: &str| vec![("loop0".to_owned(), "none".to_owned()), ("sda".into(), text.to_owned())];
        assert!(weighs(&disks("mq-deadline [bfq] none"), None));
        assert!(!weighs(&disks("[mq-deadline] bfq none"), None), "there, but not in use");
        let refused = no_weights(&disks("[none]"), false).to_string();
        assert!(
            refused.starts_with("container.io.weight: ") && refused.contains("/sys/block/sda/"),
            "{refused}"
        );
    }

    #[test]
    fn weights_keep_their_order() {
        assert_eq!([1, 50, 100, 10_000].map(bfq_weight), [1, 50, 100, 1000]);
        assert!(bfq_weight(5_000) > bfq_weight(200));
    }
}

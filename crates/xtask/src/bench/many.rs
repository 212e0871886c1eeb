//! `bench many`: a thousand containers at once, and ten thousand one after the other.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::cluster::{Cluster, Programs, Shape, Which};
use super::load::Load;
use super::{LIMIT, commit, go_on, images, look, number, tell};
use crate::process;

/// How long the node may take to let go of what has ended.
const SETTLE: Duration = Duration::from_secs(30);

/// Most groups beside the supervisors' in a hierarchy: those that an agent keeps for the next launches, and the one that
/// all containers are in.
const GROUPS_KEPT: u64 = 128 + 1;

/// Most descriptors that a supervisor keeps for the next tasks: one for each of 256 user namespaces.
const DESCRIPTORS_KEPT: u64 = 256;
/// Most that an agent keeps: six files of each of the 192 cgroups that were used last, and a user namespace for each range
/// of ids. How many it has at a moment differs.
const AGENT_DESCRIPTORS_KEPT: u64 = 6 * 192 + 1_024;

/// Below the ports that the kernel gives to connections, and those of this bench's clusters.
const PORT: u32 = 10_000;

/// Most mounts that a thread of the agent keeps for the next roots: two for each of 1,024 ranges of user ids.
const AGENT_MOUNTS_KEPT: u64 = 2 * 1_024;

/// As many looks without a change are taken for the end of changes.
const QUIET_LOOKS: u32 = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Containers at once.
    #[arg(long, default_value_t = 1_000)]
    containers: u32,
    /// How often they are launched and destroyed.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Tasks that run to their end, in ten parts after each of which the node is looked at; 0 for none.
    #[arg(long, default_value_t = 10_000)]
    launches: u32,
    /// How many masters.
    #[arg(long, default_value_t = 1)]
    masters: u16,
    /// Tasks have so many images in turn instead of the node's files, and each a port in a network of its own.
    #[arg(long, default_value_t = 0)]
    images: u32,
    /// How tasks are kept apart.
    #[arg(long, default_value = "linux", value_name = "linux|process")]
    containerizer: String,
    #[command(flatten)]
    which: Which,
}

pub(super) fn run(args: &Args) -> Result<bool> {
    ensure!(args.containers > 0 && args.rounds > 0, "at least one container and one round");
    let programs = Programs::find(&args.which)?;
    let mut resources = format!("cpus:{};mem:{}MiB", args.containers, args.containers * 16);
    if args.images > 0 {
        resources += &format!(";ports:[{PORT}-{}]", PORT + args.containers - 1);
    }
    let shape = Shape { masters: args.masters, containerizer: &args.containerizer, resources: &resources };
    let cluster = Cluster::start(&programs, &shape)?;
    let mut load = Load::start(&cluster, 1, "cpus:1;mem:16MiB")?;
    if args.images > 0 {
        let images = images::make(&cluster.dir().join("images"), args.images)?;
        load.order(&format!("images {}", images.join(" ")))?;
        load.order("network bridge")?;
    }
    // Node and supervisor keep for the next launches what the first have made, up to a bound.
    load.order(&format!("hold {} sleep 3600", args.containers))?;
    load.order("drop")?;
    process::until("durable layers", LIMIT, || Ok(cluster.has_durable_images().then_some(())))?;
    let (base, _) = settled(&cluster, None);
    let mut all_left = Vec::new();
    for round in 1..=args.rounds {
        go_on()?;
        let launched = load.order(&format!("hold {} sleep 3600", args.containers))?;
        let with = snapshot(&cluster);
        let destroyed = load.order("drop")?;
        let (after, left) = settled(&cluster, Some(&base));
        tell(&json!({
            "bench": "many", "what": "at once", "round": round, "containers": args.containers, "images": args.images,
            "containerizer": args.containerizer, "masters": args.masters,
            "launched_seconds": launched["seconds"], "destroyed_seconds": destroyed["seconds"],
            "before": base, "with": with, "after": after, "left": left, "pids": cluster.pids(),
        }));
        all_left.extend(left);
    }
    let mut rss = Vec::new();
    let part = args.launches.div_ceil(10);
    let base = snapshot(&cluster);
    for tenth in 1..=10 {
        if part == 0 {
            break;
        }
        go_on()?;
        let done = load.order(&format!("rate {part} true"))?;
        let (after, left) = settled(&cluster, Some(&base));
        rss.push((number(&after["agent"], "rss_kib")?, number(&after["supervisor"], "rss_kib")?));
        tell(&json!({
            "bench": "many", "what": "one after the other", "launches": tenth * part, "images": args.images,
            "per_second": done["per_second"], "containerizer": args.containerizer, "after": after, "left": left,
        }));
        all_left.extend(left);
    }
    let middle = rss.len() / 2;
    let grown = rss.last().zip(rss.get(middle)).map(|(last, middle)| (last.0 - middle.0, last.1 - middle.1));
    tell(&json!({
        "bench": "many", "what": "summary", "commit": commit(), "profile": programs.profile,
        "binaries": programs.json(), "launches": part * 10, "before": base, "after": snapshot(&cluster),
        "agent_rss_kib_grown_in_second_half": grown.map(|grown| grown.0),
        "supervisor_rss_kib_grown_in_second_half": grown.map(|grown| grown.1),
    }));
    load.stop()?;
    cluster.stop()?;
    for what in &all_left {
        eprintln!("left behind: {what}");
    }
    Ok(all_left.is_empty())
}

/// What the node holds now.
fn snapshot(cluster: &Cluster) -> Value {
    let first = |pids: Vec<u32>| pids.first().map(|&pid| look::process(pid));
    let supervisors = cluster.supervisors();
    let groups = supervisors.first().map(|&pid| look::groups_beside(pid)).unwrap_or_default();
    let (links, rules) = cluster.networks();
    let (image_files, image_bytes) = cluster.images();
    json!({
        "links": links, "rules": rules, "image_files": image_files, "image_bytes": image_bytes,
        "agent": cluster.agent().ok().map(look::process), "supervisor": first(supervisors),
        "pump": first(cluster.pumps()), "cgroups": groups, "mounts": look::mounts(),
        "namespaces": look::namespaces(), "directories": cluster.left_on_disk(),
    })
}

/// Waits until nothing is left, and no cgroup goes any more; what the node holds then, and what is left all the same.
fn settled(cluster: &Cluster, base: Option<&Value>) -> (Value, Vec<String>) {
    let (mut last, mut same) = (Value::Null, 0);
    let left = |now: &Value| base.map(|base| left(base, now)).unwrap_or_default();
    // What is not gone in time is told by the last look.
    let _ = process::until("the node to let go of what has ended", SETTLE, || {
        let now = snapshot(cluster);
        same = if last["cgroups"] == now["cgroups"] { same + 1 } else { 0 };
        last = now;
        Ok((same >= QUIET_LOOKS && left(&last).is_empty()).then_some(()))
    });
    let left = left(&last);
    (last, left)
}

/// What there is more of than at first: mounts and namespaces; of cgroups and descriptors, more than are kept for the next
/// launches. Of directories, those that no age will remove.
fn left(base: &Value, now: &Value) -> Vec<String> {
    let value = |of: &Value, at: &str| of.pointer(at).and_then(Value::as_u64).unwrap_or(0);
    let all = [
        ("/mounts", 0),
        ("/agent/mounts", AGENT_MOUNTS_KEPT),
        ("/supervisor/mounts", 0),
        ("/namespaces", 0),
        ("/links", 0),
        ("/rules", 0),
        ("/image_files", 0),
        ("/image_bytes", 0),
        ("/directories/networks", 0),
        ("/agent/descriptors", AGENT_DESCRIPTORS_KEPT),
        ("/supervisor/descriptors", DESCRIPTORS_KEPT),
        ("/pump/descriptors", 0),
    ];
    let more = all.iter().map(|&(at, kept)| (at, value(now, at), value(base, at) + kept));
    let directories = ["/directories/not_forgotten", "/directories/layers"].map(|at| (at, value(now, at), 0));
    let groups = now["cgroups"].as_object().into_iter().flatten();
    let groups = groups.map(|(root, count)| (root.as_str(), count.as_u64().unwrap_or(0), GROUPS_KEPT));
    more.chain(directories)
        .chain(groups)
        .filter(|(_, now, most)| now > most)
        .map(|(at, now, most)| format!("{at}: {now}, at most {most} expected"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_is_named() {
        let held = |descriptors: u64, namespaces: u64, groups: u64, directories: u64| {
            json!({
                "agent": { "descriptors": 40 }, "supervisor": { "descriptors": descriptors }, "pump": null,
                "cgroups": { "/sys/fs/cgroup": groups }, "mounts": 30, "namespaces": namespaces,
                "directories": { "logs": 9_000, "not_forgotten": directories },
            })
        };
        let base = held(20, 8, 0, 0);
        assert_eq!(left(&base, &held(19, 8, GROUPS_KEPT, 0)), [""; 0]);
        let all = left(&base, &held(21 + DESCRIPTORS_KEPT, 9, GROUPS_KEPT + 1, 2));
        assert_eq!(all.len(), 4, "{all:?}");
        assert_eq!(all[1], "/supervisor/descriptors: 277, at most 276 expected");
    }
}

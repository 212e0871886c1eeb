//! `proffer-agent --check`: the checks of `proffer doctor` that need the container runtime or the agent's settings.

use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::ops::Range;
use std::path::Path;

use proffer_containerizer::{
    ImageMounts, Users, chain, probe_cgroups, probe_images, probe_kernel, user_namespaces_unavailable,
};
use proffer_support::address;
use proffer_support::finding::{Check, Finding, Status};

use crate::cloud::translation;
use crate::config::{Config, Containerizer, Flags};
use crate::{advertise, start};

/// Prints the findings.
///
/// # Errors
/// If one of them is a failure.
pub fn print(flags: &Flags) -> anyhow::Result<()> {
    let findings = match Config::load(flags) {
        Ok(config) => {
            let mut findings = runtime(&config);
            let threads = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            findings.push(threads.block_on(advertised(&config)));
            threads.shutdown_background();
            findings
        }
        Err(problems) => Vec::from_iter(
            problems
                .0
                .into_iter()
                .map(|it| Check("settings").fatal(it, "correct it: see `proffer-agent --help`")),
        ),
    };
    writeln!(std::io::stdout(), "{}", serde_json::to_string(&findings)?)?;
    anyhow::ensure!(findings.iter().all(|it| it.status != Status::Failed), "a check has failed");
    Ok(())
}

fn runtime(config: &Config) -> Vec<Finding> {
    let has_namespaces = matches!(config.containerizer, Containerizer::Auto | Containerizer::Linux);
    let mut findings = vec![kernel(has_namespaces)];
    if config.containerizer != Containerizer::Process {
        findings.push(cgroups(config));
    }
    if has_namespaces && !findings[0].fatal {
        findings.extend([ids(config), images(config), backups()]);
    }
    if !has_namespaces && (config.edge || config.public) && is_root() {
        findings.push(Check("edge").failed(
            "with this containerizer, the edge proxy cannot listen on ports 80 and 443",
            "remove `containerizer` from agent.toml, or run the proxy on another agent",
        ));
    }
    if let Err(error) = start::executor(config) {
        findings.push(Check("programs").fatal(error.to_string(), "install all programs of one release"));
    }
    findings
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// The cause and the remedy in an error of the runtime, or else `remedy`.
fn split<'a>(error: &'a str, remedy: &'a str) -> (&'a str, &'a str) {
    error.split_once("; ").or_else(|| error.split_once(". ")).unwrap_or((error, remedy))
}

fn kernel(has_namespaces: bool) -> Finding {
    let check = Check("kernel");
    let Err(error) = probe_kernel(has_namespaces) else {
        return check.ok(format!("Linux {}", rustix::system::uname().release().to_string_lossy()));
    };
    let (cause, remedy) = split(&error, "upgrade the kernel");
    check.fatal(cause, remedy)
}

fn cgroups(config: &Config) -> Finding {
    let check = Check("cgroups");
    match probe_cgroups(config.cgroup_root.as_deref()).map_err(|error| chain(&error)) {
        Ok(version) if is_root() => check.ok(format!("cgroup v{version}, with cpu, memory and pids")),
        Ok(_) => check.needs_root("create a cgroup; the controllers are present"),
        Err(error) => {
            let (cause, remedy) =
                split(&error, "mount /sys/fs/cgroup writable; a container must be privileged");
            check.fatal(cause, remedy)
        }
    }
}

fn images(config: &Config) -> Finding {
    let check = Check("images");
    if !is_root() {
        return check.needs_root("mount an image");
    }
    let dir = config.work_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or_else(|| Path::new("."));
    match probe_images(dir, &config.users, config.image_mounts) {
        Ok(ImageMounts::Idmapped) => check.ok(format!("mounted one in {}", dir.display())),
        Ok(mounts) => check.ok(format!("mounted one in {}, by the slower method `{mounts}`", dir.display())),
        Err(error) => {
            let (cause, remedy) = split(&error, "choose a --work-dir on ext4 or XFS");
            check.failed(cause, remedy)
        }
    }
}

fn backups() -> Finding {
    let check = Check("backups");
    match proffer_restic::version() {
        Ok(version) => check.ok(format!("restic {version}")),
        Err(error) => {
            let error = error.to_string();
            let (cause, remedy) = split(&error, proffer_restic::INSTALL);
            check.warning(format!("`proffer backup` will fail: {cause}"), remedy)
        }
    }
}

fn ids(config: &Config) -> Finding {
    let (check, users) = (Check("ids"), &config.users);
    if users.ranges == 0 {
        return check.ok("user namespaces are disabled");
    }
    if let Some(error) = is_root().then(|| user_namespaces_unavailable(users)).flatten() {
        let remedy = "run `sysctl -w user.max_user_namespaces=65536`; in a container, set `id-base` and `id-ranges` to ids \
                      that it has";
        let finding =
            check.failed(format!("tasks cannot have their own user ids: {}", chain(&error)), remedy);
        return Finding { fatal: config.user_namespaces == Some(true), ..finding };
    }
    shared_ids(users).unwrap_or_else(|| {
        let own = range(users);
        check.ok(format!("nothing else claims the ids {} to {}", own.start, own.end - 1))
    })
}

fn range(users: &Users) -> Range<u64> {
    let base = u64::from(users.base);
    base..base + u64::from(users.ranges) * u64::from(Users::RANGE)
}

/// A warning if accounts or another container runtime, such as LXD, have ids of tasks.
pub(crate) fn shared_ids(users: &Users) -> Option<Finding> {
    let files = ["/etc/subuid", "/etc/subgid", "/etc/passwd", "/etc/group"];
    overlap(&range(users), &files.map(|path| (path, fs::read_to_string(path).unwrap_or_default())))
}

fn overlap(own: &Range<u64>, files: &[(&str, String)]) -> Option<Finding> {
    let number = |text: &str| text.trim().parse::<u32>().ok().map(u64::from);
    let lines = files.iter().flat_map(|(path, text)| text.lines().map(move |line| (path, line)));
    let claims = Vec::from_iter(lines.filter_map(|(path, line)| {
        let (name, first, count) = match line.split(':').collect::<Vec<_>>()[..] {
            // An entry for proffer keeps `useradd` out of the range.
            [name, ..] if name == "proffer" || name.starts_with('#') => return None,
            [name, first, count] => (name, number(first)?, number(count)?),
            [name, _, id, ..] => (name, number(id)?, 1),
            _ => return None,
        };
        Some((path, name, first..first + count))
    }));
    let length = own.end - own.start;
    let rival = |base: u64| claims.iter().find(|(.., ids)| ids.start.max(base) < ids.end.min(base + length));
    let (path, name, ids) = rival(own.start)?;
    let bases = claims.iter().map(|(.., ids)| ids.end.next_multiple_of(Users::RANGE.into()));
    let free = bases
        .filter(|base| *base > own.start && base + length < u64::from(u32::MAX) && rival(*base).is_none());
    let setting = free.min().map_or_else(
        || "`id-base` and `id-ranges` to unused ids".into(),
        |base| format!("`id-base = {base}`"),
    );
    Some(Check("ids").warning(
        format!(
            "{path} gives the ids {} to {} to {name}, so tasks can share host ids with its processes",
            ids.start,
            ids.end - 1
        ),
        format!("drain the agent, set {setting} in agent.toml, and restart it"),
    ))
}

async fn advertised(config: &Config) -> Finding {
    let (check, remedy) =
        (Check("address"), "pass --advertise IP to `join`, or set `advertise` in agent.toml");
    let address = match translation::detect(config).await {
        Err(error) => return Check("settings").fatal(error.to_string(), "correct agent.toml"),
        Ok(Some(it)) => {
            return check
                .ok(format!("the agent advertises {}, and expects NAT to {}", it.advertised, it.local));
        }
        Ok(None) if config.advertise.is_some() => config.advertise,
        Ok(None) => advertise::detect(&config.masters).await,
    };
    match address {
        None => check.failed(
            "the agent has no route to a master, or cannot resolve its name",
            "check DNS, and `masters` in agent.toml",
        ),
        Some(it) if it.is_loopback() => check
            .warning(format!("the agent advertises {it}, so other machines cannot reach its tasks"), remedy),
        Some(it) if address::all().iter().all(|own| own.address != it) => check.warning(
            format!("the agent advertises {it}, which is on no interface of this machine"),
            format!("behind NAT, set `local-address`; otherwise {remedy}"),
        ),
        Some(IpAddr::V6(it)) => check.warning(
            format!("the agent advertises {it}, but named networks and Compose projects need IPv4"),
            format!("give the machine a private IPv4 address, and {remedy}"),
        ),
        Some(it) => check.ok(format!("the agent advertises {it}")),
    }
}

#[test]
fn ids_of_others_are_reported_with_a_free_base() {
    let remedy = |text: &str| overlap(&range(&Users::default()), &[("file", text.into())])?.remedy;
    assert_eq!(remedy("ann:983040:65536\nproffer:1048576:268435456\nnobody:x:65534:\n#a:2000000:1\nx"), None);
    assert!(remedy("root:1000000:1000000000").unwrap().contains("id-base = 1001062400"));
    assert!(remedy("ann:x:1048576:1::/:\nbob:2031616:65536").unwrap().contains("id-base = 2097152"));
    assert!(remedy("root:1:4294967294").unwrap().contains("unused ids"));
}

//! Backups with the real restic, into a directory. `cargo xtask site --backups` sets the variables for the long runs.

mod cost;
mod databases;
mod histories;
mod refusals;

use serde_json::Value;

use crate::operator::Operator;
use crate::site::{Site, site};

pub(crate) const PAGE: &str = include_str!("../../../../../docs/backups.md");
const FIRST: &str = "host-1";

/// Machines that have these programs. `None` after saying why not.
pub(crate) fn site_with<const N: usize>(
    test: &str,
    names: [&'static str; N],
    programs: &[&str],
) -> Option<Site> {
    let (site, path) = (site(test, names)?, std::env::var_os("PATH").unwrap_or_default());
    for program in programs {
        let Some(found) = std::env::split_paths(&path).map(|dir| dir.join(program)).find(|it| it.is_file())
        else {
            println!("SKIPPED: {test}: needs {program} from conda-forge");
            return None;
        };
        std::os::unix::fs::symlink(found, site.machines[0].bin.join(program)).expect("a link");
    }
    site.use_given_programs();
    Some(site)
}

/// Whether `cargo xtask site --backups` runs this test.
fn is_ordered(test: &str) -> bool {
    let is_ordered = std::env::var_os("PROFFER_SITE_IMAGES").is_some();
    if !is_ordered {
        println!("SKIPPED: {test}: run by `cargo xtask site --backups`");
    }
    is_ordered
}

/// A cluster of agents, whose first machine is its master. `$TARGET` is a directory that all of them have.
fn cluster(site: &Site) -> Operator<'_> {
    let mut operator = Operator::new(site, PAGE);
    operator
        .keep_in_shell(FIRST, &format!("TARGET={}", site.machines[0].dir.with_file_name("target").display()));
    let printed = operator.on(FIRST, "mkdir $TARGET; proffer init --agent");
    for machine in &site.machines[1..] {
        operator.on(machine.name, printed.lines().nth(1).expect("the line for agents"));
    }
    operator.on(
        FIRST,
        "for team in eng ads; do proffer auth token create $team --grant operator:$team >$team.token; done",
    );
    operator.until(FIRST, "proffer backup status -o json", |it| it["mode"] == "off");
    operator
}

pub(crate) fn json(operator: &Operator, host: &str, command: &str) -> Value {
    serde_json::from_str(&operator.on(host, &format!("proffer -o json {command}"))).expect("JSON")
}

fn listed(operator: &Operator, id: &str) -> Vec<Value> {
    json(operator, FIRST, &format!("backup list {id}"))["backups"].as_array().expect("a list").clone()
}

/// Runs a script in the directory of a volume, as a task.
pub(crate) fn inside(operator: &Operator, host: &str, volume: &str, script: &str) -> String {
    let (role, _) = volume.rsplit_once('/').expect("ROLE/NAME");
    operator.on(
        host,
        &format!(
            "proffer run -q --role {role} --cpus 0.1 --volume /data=volume:{volume} -- sh -ec 'cd /data; {script}'"
        ),
    )
}

#[track_caller]
pub(crate) fn refused(operator: &Operator, host: &str, script: &str, cause: &str) {
    let output = operator.attempt(host, script).expect_err(script);
    assert!(output.contains(cause), "{script}\n{output}");
}

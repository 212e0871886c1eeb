//! What data connections ask of the driver.

use std::path::{Path, PathBuf};

use proffer_containerizer::{Containerizer, ExecSpec};
use proffer_types::LaunchId;
use proffer_types::event::LaunchKind;
use proffer_wire::messages::ExecCommand;

use super::usage::now_usec;
use super::{Measured, Wish, engine_size};
use crate::backups::User;
use crate::core::{Core, Phase};

/// The container that a launch runs in: an executor's tasks run in the executor's.
pub(crate) fn container_of(core: &Core, launch: LaunchId) -> LaunchId {
    match core.launch(launch).and_then(|held| held.order).map(|order| &order.kind) {
        Some(LaunchKind::TaskOf(executor)) => *executor,
        _ => launch,
    }
}

/// The container in which a launch is, or was, and which may outlive it: where its output and its files lie.
pub(crate) fn place_of(core: &Core, launch: LaunchId) -> LaunchId {
    match core.launch(launch) {
        Some(_) => container_of(core, launch),
        None => core.has_run(launch).unwrap_or(launch),
    }
}

/// On the node, these paths lead to the empty directories beneath the volumes.
pub(crate) fn mounts_in_sandbox(core: &Core, launch: LaunchId) -> Vec<PathBuf> {
    let Some(order) = core.launch(launch).and_then(|held| held.order) else { return Vec::new() };
    let (container, sandbox) = (&order.spec.container, Path::new(proffer_types::container::SANDBOX_DIR));
    let paths =
        container.volumes.iter().map(|it| &it.path).chain(container.persistent.iter().map(|it| &it.path));
    paths.filter_map(|path| sandbox.join(path).strip_prefix(sandbox).ok().map(Path::to_owned)).collect()
}

/// Does what is wished. `environment` is that of the container of an exec, if that is known.
pub(crate) fn grant(
    wish: Wish,
    core: &Core,
    containerizer: &mut dyn Containerizer,
    environment: Option<Vec<(String, String)>>,
) {
    match wish {
        Wish::Exec { launch, command, events, reply } => {
            let container = container_of(core, launch);
            // Without a record of it there is no such launch, and `reply` is dropped.
            let Some(env) = environment else { return };
            let sink = Box::new(move |event| drop(events.send(event)));
            let sandbox = containerizer.sandbox_path(container);
            let order = core.launch(container).and_then(|held| held.order);
            let has_image = order.is_some_and(|order| !order.spec.container.image.is_empty());
            let is_elevated = order.is_some_and(|order| order.spec.host_access.is_elevated());
            let mut spec = ExecSpec { has_image, is_elevated, ..exec_spec(command, env, &sandbox) };
            if !has_image && !spec.user.is_empty() && spec.working_directory.is_empty() {
                // Only the task's user can enter the sandbox.
                spec.working_directory = "/".into();
            }
            let exec = containerizer.exec(container, spec, sink);
            let _ = reply.send(exec);
        }
        Wish::Enter { launch, reply } => {
            let container = container_of(core, launch);
            let order = core.launch(container).and_then(|held| held.order);
            _ = reply
                .send(order.and_then(|it| containerizer.enter(container, it.spec.host_access.is_elevated())));
        }
        Wish::Users { volumes, reply } => {
            let started = core.held().filter(|held| !matches!(held.phase, Phase::Staged | Phase::Ended));
            let users = started.filter_map(|held| {
                let order = held.order?;
                let mounts = order.spec.container.persistent.iter().filter(|it| volumes.contains(&it.volume));
                let writes = mounts.map(|it| it.writable).max()?;
                let freezer = containerizer.freezer(container_of(core, held.launch));
                Some(User { launch: held.launch, task_id: order.task_id.to_string(), writes, freezer })
            });
            _ = reply.send(users.collect());
        }
        Wish::Signal { exec, signal } => containerizer.signal_exec(exec, signal),
        Wish::Terminal { launch, reply } => {
            let answer = Box::new(move |given| drop(reply.send(given)));
            containerizer.terminal(container_of(core, launch), answer);
        }
        Wish::Usage { after, max, reply } => {
            let _ = reply.send(measure(core, containerizer, after, max));
        }
    }
}

/// `sandbox` is where the container finds its own: relative paths begin there, as those of a task's spec do.
fn exec_spec(command: ExecCommand, env: Vec<(String, String)>, sandbox: &Path) -> ExecSpec {
    let ExecCommand { argv, env: added, working_directory, terminal, user } = command;
    let working_directory = match working_directory.as_str() {
        "" => working_directory,
        path => sandbox.join(path).to_string_lossy().into_owned(),
    };
    // Nothing to add: the container's own is what it gets.
    let env = if added.is_empty() {
        Vec::new()
    } else {
        let kept = env.into_iter().filter(|(name, _)| !added.contains_key(name)).collect::<Vec<_>>();
        kept.into_iter().chain(added.clone()).collect()
    };
    let (added_env, terminal) = (added.into_iter().collect(), terminal.map(engine_size));
    ExecSpec { argv, env, working_directory, terminal, added_env, user, ..ExecSpec::default() }
}

/// Measures at most `max` launches after `after`, those that run; and after which of them to go on, if there are more.
fn measure(
    core: &Core,
    containerizer: &dyn Containerizer,
    after: LaunchId,
    max: usize,
) -> (Vec<Measured>, Option<LaunchId>) {
    let mut measured = Vec::new();
    let (mut looked, mut last) = (0, after);
    for held in core.held().skip_while(|held| held.launch <= after) {
        if looked == max {
            return (measured, Some(last));
        }
        (looked, last) = (looked + 1, held.launch);
        let Some(order) = held.order else { continue };
        // An executor's tasks are measured as one, with it.
        if matches!(order.kind, LaunchKind::TaskOf(_)) {
            continue;
        }
        if let Some(usage) = containerizer.usage(held.launch) {
            measured.push(Measured {
                launch: held.launch,
                framework: order.framework,
                task_id: order.task_id.clone(),
                cpus_milli: order.resources.cpus_milli(),
                memory_limit_bytes: order.resources.memory_bytes(),
                usage,
                at_usec: now_usec(),
            });
        }
    }
    (measured, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_directory_is_one_of_the_sandbox() {
        let begins = |path: &str| {
            let command = ExecCommand { working_directory: path.to_owned(), ..ExecCommand::default() };
            exec_spec(command, Vec::new(), Path::new("/sandbox")).working_directory
        };
        assert_eq!([begins("data"), begins("/data"), begins("")], ["/sandbox/data", "/data", ""]);
    }
}

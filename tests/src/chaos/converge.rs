//! Liveness: what the cluster must reach once all faults have healed.

use std::collections::BTreeSet;

use proffer_client::rows::TaskFilter;
use proffer_types::TaskState;

use super::Result;
use super::inject::Round;
use super::testbed::{Testbed, retry};
use super::workload::Workload;
use crate::cluster::audit;

/// Waits until the masters and agents are healthy, and every part of the workload has made progress.
pub(super) async fn recover(round: &mut Round<'_>, workload: &Workload) -> Result<()> {
    let before = workload.progress();
    let mut index = None;
    retry("recover from the faults", async || {
        round.restart_exited();
        let testbed = &*round.testbed;
        let target = match index {
            Some(index) => index,
            None => *index.insert(testbed.admin.status().await?.0.index),
        };
        let now = workload.progress();
        if let Some((stuck, _)) = now.iter().find(|(part, count)| before.get(*part) == Some(count)) {
            return Err(format!("no progress of {stuck:?}").into());
        }
        masters_are_healthy(testbed, target).await?;
        agents_are_healthy(testbed).await
    })
    .await
}

/// Whether exactly the current masters vote, and each has the log up to `index`.
async fn masters_are_healthy(testbed: &Testbed, index: u64) -> Result<()> {
    let masters = testbed.admin.masters().await?;
    let ids = BTreeSet::from_iter(masters.iter().map(|master| &master.id));
    let healthy =
        masters.iter().all(|it| it.standing == "voter" && it.role != "unknown" && it.index >= index);
    match healthy && ids == BTreeSet::from_iter(&testbed.master_ids) {
        true => Ok(()),
        false => Err(format!("the masters are {masters:?}").into()),
    }
}

/// Whether every agent has its original id, and accepts tasks.
async fn agents_are_healthy(testbed: &Testbed) -> Result<()> {
    let agents = testbed.admin.agents().await?;
    if BTreeSet::from_iter(agents.iter().map(|agent| &agent.id)) != BTreeSet::from_iter(&testbed.agent_ids) {
        return Err(format!("the agents are {agents:?}").into());
    }
    let unhealthy = agents.iter().find(|agent| {
        let can_start = !agent.attributes.contains_key("cannot_start_tasks");
        !(agent.connected && agent.state == "REACHABLE" && agent.service == "ACTIVE" && can_start)
    });
    unhealthy.map_or(Ok(()), |agent| Err(format!("an agent is {agent:?}").into()))
}

/// Waits until only the services' tasks are left, all are running, and the agents have one container for each.
pub(super) async fn settle(testbed: &Testbed, workload: &Workload) -> Result<()> {
    use TaskState::{Killing, Running, Staging, Starting, Unreachable};
    let live = TaskFilter {
        states: [Staging, Starting, Running, Killing, Unreachable].into(),
        ..Default::default()
    };
    retry("settle", async || {
        let tasks = workload.wind_down(testbed).await?;
        let rows = testbed.admin.tasks(&live).await?;
        if rows.len() != tasks || rows.iter().any(|row| row.status.state != Running) {
            let states =
                Vec::from_iter(rows.iter().map(|row| format!("{} {}", row.task_id, row.status.state)));
            return Err(format!("expected {tasks} running tasks, found {states:?}").into());
        }
        for (agent, id) in testbed.cluster.agents.iter().zip(&testbed.agent_ids) {
            // Empty cgroups are kept for reuse, so containers are counted by their PID namespaces.
            let namespace = |pid| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
            let containers =
                BTreeSet::from_iter(audit::contained(&agent.dir).into_iter().filter_map(namespace));
            let expected = rows.iter().filter(|row| row.agent == *id).count();
            if containers.len() != expected {
                return Err(
                    format!("{} has {expected} tasks and the containers {containers:?}", agent.name).into()
                );
            }
        }
        Ok(())
    })
    .await
}

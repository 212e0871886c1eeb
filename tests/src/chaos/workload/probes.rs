//! Readers that each stay with one master.
//!
//! The SDK follows the newest leader, so it would hardly ever send a read to a deposed one.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use proffer_client::Identity;
use proffer_client::channel::{self, Channel, Habits};
use proffer_client::credentials::Credentials;
use proffer_simulate::Rng;
use proffer_types::command::CallId;
use proffer_wire::admin::v1::admin_service_client::AdminServiceClient;
use proffer_wire::admin::v1::{GetTaskRequest, ReadOptions};
use proffer_wire::scheduler::v1::GetStateRequest;
use proffer_wire::scheduler::v1::scheduler_service_client::SchedulerServiceClient;
use proffer_wire::{from_proto, to_proto};
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::{Part, Shared, store};
use crate::chaos::Result;
use crate::chaos::history::{Operation, Record};

const INTERVAL: Duration = Duration::from_millis(100);
/// Followers refuse all reads, which would otherwise take most of a small machine's CPU time.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);
/// Short, so that a paused master resumes with a read that started after its successor's writes.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds the history of a task.
const READS_PER_TASK_MAX: u32 = 50;
/// The connection must outlive the longest pause of its master.
const HABITS: Habits = Habits {
    ping_every: Duration::from_secs(10),
    ping_timeout: Duration::from_secs(10),
    stream_window: None,
};

/// Reads keys and tasks from the master with this index and address.
pub(super) async fn run(
    shared: Arc<Shared>,
    index: usize,
    address: String,
    credentials: Credentials,
    mut rng: Rng,
) {
    // Once it has connected, a channel reconnects by itself.
    let channel = loop {
        match channel::connect(&address, &HABITS, Some(&credentials)).await {
            Ok(channel) => break channel,
            Err(_) => sleep(INTERVAL).await,
        }
    };
    loop {
        sleep(INTERVAL).await;
        let identity = shared.handle().await.identity();
        let writes = shared.writes.load(Relaxed);
        let key = store::key(if rng.percent(10) { rng.below(writes) } else { writes });
        let task = rng.percent(50).then(|| recent_task(&shared, &mut rng)).flatten();
        let key = timeout(READ_TIMEOUT, read_key(&shared, channel.clone(), identity, key));
        let task = timeout(READ_TIMEOUT, read_task(&shared, channel.clone(), identity, task));
        match tokio::join!(key, task).0 {
            Ok(Ok(())) => {
                shared.leader.store(index, Relaxed);
                shared.advance(Part::Reads);
            }
            Ok(Err(_)) => sleep(REFUSED_PAUSE).await,
            Err(_) => {}
        }
    }
}

fn recent_task(shared: &Shared, rng: &mut Rng) -> Option<String> {
    let recent = &mut shared.lock().recent;
    let index = rng.below(recent.len() as u64) as usize;
    let (task, reads) = recent.get_mut(index)?;
    (*reads < READS_PER_TASK_MAX).then(|| task.clone())
}

async fn read_key(shared: &Shared, channel: Channel, identity: Identity, key: String) -> Result<()> {
    let call = CallId { framework: identity.framework, session: identity.session, ..CallId::default() };
    let call = Some(to_proto::call_header(&call));
    let request = GetStateRequest { call, prefix: key.clone(), after: String::new(), limit: 0 };
    let start_us = shared.now_us();
    let page = SchedulerServiceClient::new(channel).get_state(request).await?.into_inner();
    shared.read(
        &key,
        Operation::Read(store::value_of(from_proto::state_page(page).entries.first())),
        start_us,
    );
    Ok(())
}

async fn read_task(
    shared: &Shared,
    channel: Channel,
    identity: Identity,
    task: Option<String>,
) -> Result<()> {
    let Some(task) = task else { return Ok(()) };
    let read = Some(ReadOptions { min_index: 0, linearizable: true });
    let request = GetTaskRequest { read, framework_id: identity.framework.0, task_id: task.clone() };
    let start_us = shared.now_us();
    let record = match AdminServiceClient::new(channel).get_task(request).await {
        Ok(response) => {
            let row = from_proto::task_row(response.into_inner().task.unwrap_or_default())?;
            Some(Record { launch: row.launch.0, terminal: row.status.state.is_terminal() })
        }
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => return Err(status.into()),
    };
    shared.read(&task, Operation::GetTask(record), start_us);
    shared.lock().recent.iter_mut().filter(|(recent, _)| *recent == task).for_each(|(_, reads)| *reads += 1);
    Ok(())
}

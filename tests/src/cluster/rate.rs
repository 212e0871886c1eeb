//! The launch rate of a plain framework, which benchmarks compare other clients with.

use std::time::{Duration, Instant};

use proffer_client::{Event, Launch, Scheduler};
use proffer_types::TaskState;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::{Failure, info, named, shell};

/// The CPU of a task, in thousandths. Memory is never the scarcer resource.
pub const TASK_CPUS_MILLI: u64 = 100;

/// The median and the extremes of at least one value.
pub fn summary(mut values: Vec<f64>) -> Value {
    values.sort_by(f64::total_cmp);
    let at = |index: usize| (values[index] * 100.0).round() / 100.0;
    json!({"median": at(values.len() / 2), "min": at(0), "max": at(values.len() - 1)})
}

/// The time from subscribing until all tasks have finished, with `at_once` Accepts in flight. The SDK acknowledges in batches.
///
/// # Errors
/// If a call or a task fails.
pub async fn through_grpc(master: &str, tasks: usize, at_once: usize) -> Result<Duration, Failure> {
    let (begun, spec) = (Instant::now(), shell("true"));
    let (handle, mut events) =
        Scheduler::connect(&[master.to_owned()], info("grpc"), Default::default()).await?;
    let (mut launched, mut finished, mut calls) = (0, 0, JoinSet::new());
    while finished < tasks {
        match events.next().await? {
            Event::Offers(offers) => {
                for offer in offers {
                    let count = usize::try_from(offer.resources.cpus_milli() / TASK_CPUS_MILLI)?
                        .min(tasks - launched);
                    if count > 0 {
                        let tasks = (launched..launched + count).map(|n| named(&format!("t{n}"))).collect();
                        let (handle, launch) = (handle.clone(), Launch { spec: spec.clone(), tasks });
                        calls.spawn(async move { handle.launch(&offer, launch, Some(Duration::ZERO)).await });
                        if calls.len() >= at_once {
                            calls.join_next().await.transpose()?.transpose()?;
                        }
                        launched += count;
                    }
                }
            }
            Event::Update(view) if view.status.state == TaskState::Finished => finished += 1,
            Event::Update(view) if view.status.state.is_terminal() => {
                return Err(format!("{:?}", view.status).into());
            }
            _ => {}
        }
    }
    let took = begun.elapsed();
    handle.teardown().await?;
    Ok(took)
}

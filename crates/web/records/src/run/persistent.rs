//! Why a run with persistent volumes cannot start, or has to wait.

use crate::Volume;

/// Checks that waiting for an offer of these volumes can succeed.
///
/// # Errors
/// Why no task can mount them.
pub fn check(volumes: &[Volume]) -> Result<(), String> {
    for volume in volumes {
        if let Some(advice) = volume.advice() {
            return Err(format!("volume {} is {}: {advice}", volume.name, volume.state));
        }
    }
    match volumes.windows(2).find(|pair| pair[0].agent_id != pair[1].agent_id) {
        Some([a, b]) => Err(format!(
            "volume {} is on agent {} and {} is on {}, but a task runs on one agent",
            a.name,
            a.place(),
            b.name,
            b.place()
        )),
        _ => Ok(()),
    }
}

/// Why one of these volumes is not offered now; `None` if the volumes are not the cause.
pub fn waits_for(volumes: &[Volume]) -> Option<String> {
    volumes.iter().find_map(|volume| {
        let why = match volume.users.first() {
            _ if !volume.agent_connected => format!("its agent {} is not connected", volume.place()),
            _ if volume.shared || !volume.in_use => return None,
            Some(user) => format!("it is exclusive, and task {}/{} uses it", user.framework_id, user.task_id),
            None => "it is exclusive, and another task uses it".to_owned(),
        };
        Some(format!("waiting for volume {}: {why}", volume.name))
    })
}

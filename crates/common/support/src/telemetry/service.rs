//! What a daemon tells the service manager that started it (systemd, `Type=notify`). Without one, nothing happens.

use std::time::Duration;

use sd_notify::NotifyState;

/// The daemon does its work from now on. What depends on it may start.
pub fn ready() {
    notify(&[NotifyState::Ready]);
}

/// The settings are read again. [`ready`] must follow.
pub fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => tracing::warn!(%error, "read the clock for the service manager"),
    }
}

/// The daemon was asked to end, and does.
pub fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Stopping makes progress, and must not time out within the next minute.
pub fn still_stopping() {
    notify(&[NotifyState::ExtendTimeoutUsec(60_000_000)]);
}

/// How often [`alive`] is to be called so that the daemon is not killed; `None` if nobody watches.
pub fn watchdog() -> Option<Duration> {
    // One call may come late.
    sd_notify::watchdog_enabled().map(|limit| limit / 3)
}

/// The daemon works. Only what does the work may call this: whoever hangs is restarted because of its silence.
pub fn alive() {
    notify(&[NotifyState::Watchdog]);
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, ?state, "notify the service manager");
    }
}

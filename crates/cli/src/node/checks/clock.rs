//! Whether the clock is right. Certificates, tokens and schedules depend on it.

use std::process::Command;
use std::time::{Duration, SystemTime};

use proffer_support::finding::{Check, Finding};

const CLOCK: Check = Check("clock");
const REMEDY: &str =
    "synchronize it: install chrony or systemd-timesyncd, and run `timedatectl set-ntp true`";
const DIFFERENCE_MAX: Duration = Duration::from_secs(60);
/// The start of 2025. A machine without a battery-backed clock boots with an earlier time.
const EARLIEST: Duration = Duration::from_secs(1_735_689_600);

pub(crate) async fn local() -> Finding {
    if SystemTime::now() < SystemTime::UNIX_EPOCH + EARLIEST {
        return CLOCK.failed(format!("the clock is not set: it shows {:.0}", jiff::Timestamp::now()), REMEDY);
    }
    let mut command = Command::new("timedatectl");
    command.args(["show", "--property=NTPSynchronized", "--value"]);
    match super::run(command).await.as_ref().map(|output| output.stdout.trim_ascii()) {
        Ok(b"yes") => CLOCK.ok("the clock is synchronized"),
        Ok(b"no") => CLOCK.warning("the clock is not synchronized", REMEDY),
        _ => CLOCK.skipped(
            "`timedatectl` cannot tell whether the clock is synchronized",
            "make sure that an NTP client runs",
        ),
    }
}

/// Compares the clock with the time that `master` has just reported.
pub(crate) fn against(master: &str, there: SystemTime) -> Finding {
    let (apart, word) = match SystemTime::now().duration_since(there) {
        Ok(ahead) => (ahead, "ahead of"),
        Err(error) => (error.duration(), "behind"),
    };
    if apart <= DIFFERENCE_MAX {
        return CLOCK.ok(format!("the clock agrees with that of {master}"));
    }
    let seconds = apart.as_secs();
    CLOCK.failed(
        format!(
            "this machine's clock is {seconds} s {word} that of {master}, so TLS certificates may be rejected"
        ),
        REMEDY,
    )
}

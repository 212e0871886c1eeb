//! The result of each check of a task, its address in a named network, and its exclusive devices.
//!
//! [`Status`] cannot gain fields, and only tasks with an executor use its `data`, while only other tasks have checks. So
//! `data` carries the results in Rust, in the log and in snapshots. The protobuf API has a field for them.

use core::net::Ipv4Addr;

use crate::Status;

/// The longest [`CheckResult::last_failure`], in bytes. The results of all checks must fit into a status's data.
pub const CAUSE_BYTES_MAX: usize = 120;
/// Marks data as check results in this encoding.
const MAGIC: &[u8] = b"\0proffer.checks.1\0";
/// Precedes the four bytes of an address, which come first.
const ADDRESS_MAGIC: &[u8] = b"\0proffer.address.1\0";
/// Precedes the devices, which are separated by commas and end with a NUL. They come before the check results.
const DEVICES_MAGIC: &[u8] = b"\0proffer.devices.1\0";
/// Devices beyond this are not listed.
const DEVICES_BYTES_MAX: usize = 2 << 10;

named_enum!(
    /// What a check is for.
    #[derive(Default)]
    CheckKind {
        /// It decides [`Status::healthy`], and may kill the task.
        #[default]
        Health = 1 "health",
        /// It decides [`Status::ready`].
        Readiness = 2 "readiness",
        /// Its result is only reported.
        Report = 3 "report",
    }
);

/// The state of one check when a status was created. Times are wall times in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CheckResult {
    pub kind: CheckKind,
    /// Its position among the task's checks of this kind.
    pub index: u32,
    /// Whether the newest probe succeeded.
    pub passing: bool,
    /// Failures since the last success. Those within a health check's grace period do not count.
    pub consecutive_failures: u32,
    /// The HTTP status or exit code of the newest probe, if it had one.
    pub code: Option<u32>,
    /// The cause of the newest failure, which is kept after a recovery; empty if there was none.
    pub last_failure: String,
    pub first_success_ms: Option<u64>,
    pub last_success_ms: Option<u64>,
    pub last_failure_ms: Option<u64>,
}

impl Status {
    /// The result of each check that has had one. Empty if the agent lacks the feature
    /// [`CHECK_RESULTS`](crate::features::CHECK_RESULTS).
    pub fn checks(&self) -> Vec<CheckResult> {
        decode(split(&self.data).2).unwrap_or_default()
    }

    /// The task's address in its named network. Statuses that the masters create have none, nor do those of an executor's tasks.
    pub fn network_address(&self) -> Option<Ipv4Addr> {
        split(&self.data).0
    }

    /// Adds the address to the status's data, which must be empty or check results.
    #[doc(hidden)]
    pub fn set_network_address(&mut self, address: Ipv4Addr) {
        let (_, devices, rest) = split(&self.data);
        self.data = join(Some(address), devices, rest);
    }

    /// The exclusive devices that the agent has assigned, each as `RESOURCE=NAME`. Statuses that the masters create have none.
    pub fn devices(&self) -> Vec<String> {
        split(&self.data).1.split(',').filter(|device| !device.is_empty()).map(str::to_owned).collect()
    }

    /// Replaces the devices in the status's data, which must be empty or check results.
    #[doc(hidden)]
    pub fn set_devices(&mut self, devices: &[String]) {
        let (address, before, rest) = split(&self.data);
        if devices.is_empty() && before.is_empty() {
            return;
        }
        let mut bytes = 0;
        let names =
            devices.iter().map(String::as_str).filter(|name| !name.is_empty() && !name.contains('\0'));
        let fitting = names.take_while(|name| {
            bytes += name.len() + 1;
            bytes <= DEVICES_BYTES_MAX
        });
        self.data = join(address, &fitting.collect::<Vec<_>>().join(","), rest);
    }

    /// Replaces the status's data by these results.
    pub fn set_checks(&mut self, results: &[CheckResult]) {
        self.data = encode(results);
    }
}

/// The address and the devices at the start of `data`, and the rest.
fn split(data: &[u8]) -> (Option<Ipv4Addr>, &str, &[u8]) {
    let (address, rest) = match data.strip_prefix(ADDRESS_MAGIC).and_then(<[u8]>::split_first_chunk::<4>) {
        Some((address, rest)) => (Some(Ipv4Addr::from(*address)), rest),
        None => (None, data),
    };
    let (devices, rest) = split_devices(rest).unwrap_or(("", rest));
    let is_plain = address.is_none() && devices.is_empty();
    if is_plain || rest.is_empty() || decode(rest).is_some() {
        (address, devices, rest)
    } else {
        (None, "", data)
    }
}

fn split_devices(data: &[u8]) -> Option<(&str, &[u8])> {
    let rest = data.strip_prefix(DEVICES_MAGIC)?;
    let end = rest.iter().position(|byte| *byte == 0).filter(|end| *end < DEVICES_BYTES_MAX)?;
    let devices = std::str::from_utf8(&rest[..end]).ok()?;
    // An executor's data must pass through the API unchanged, so only what `set_devices` writes is recognised.
    (!devices.split(',').any(str::is_empty)).then_some((devices, &rest[end + 1..]))
}

fn join(address: Option<Ipv4Addr>, devices: &str, rest: &[u8]) -> Vec<u8> {
    let mut data = Vec::new();
    if let Some(address) = address {
        data.extend(ADDRESS_MAGIC);
        data.extend(address.octets());
    }
    if !devices.is_empty() {
        data.extend(DEVICES_MAGIC);
        data.extend(devices.as_bytes());
        data.push(0);
    }
    data.extend(rest);
    data
}

/// An optional number is stored as its successor, or 0.
fn encode(results: &[CheckResult]) -> Vec<u8> {
    let mut out = if results.is_empty() { Vec::new() } else { MAGIC.to_vec() };
    for result in results {
        let cause = &result.last_failure;
        let length = (0..=CAUSE_BYTES_MAX).rev().find(|at| cause.is_char_boundary(*at)).unwrap_or(0);
        out.extend([result.kind.number(), result.passing.into(), length as u8]);
        out.extend(result.index.to_le_bytes());
        out.extend(result.consecutive_failures.to_le_bytes());
        let code = result.code.map(u64::from);
        for number in [code, result.first_success_ms, result.last_success_ms, result.last_failure_ms] {
            out.extend(number.map_or(0, |number| number.saturating_add(1)).to_le_bytes());
        }
        out.extend(&cause.as_bytes()[..length]);
    }
    out
}

fn decode(data: &[u8]) -> Option<Vec<CheckResult>> {
    fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
        let (first, after) = rest.split_first_chunk()?;
        *rest = after;
        Some(*first)
    }
    let mut rest = data.strip_prefix(MAGIC)?;
    let mut results = Vec::new();
    while !rest.is_empty() {
        let [kind, passing, length] = take(&mut rest)?;
        let index = u32::from_le_bytes(take(&mut rest)?);
        let consecutive_failures = u32::from_le_bytes(take(&mut rest)?);
        let mut number = || take(&mut rest).map(|bytes| u64::from_le_bytes(bytes).checked_sub(1));
        let (code, first_success_ms, last_success_ms, last_failure_ms) =
            (number()?, number()?, number()?, number()?);
        let (cause, after) = rest.split_at_checked(length.into())?;
        rest = after;
        results.push(CheckResult {
            kind: CheckKind::from_number(kind.into())?,
            index,
            passing: passing != 0,
            consecutive_failures,
            code: code.and_then(|code| code.try_into().ok()),
            last_failure: std::str::from_utf8(cause).ok()?.to_owned(),
            first_success_ms,
            last_success_ms,
            last_failure_ms,
        });
    }
    // An executor's data must pass through the API unchanged, whatever it begins with.
    (encode(&results) == data).then_some(results)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CHECKS_MAX, REPORT_CHECKS_MAX, STATUS_DATA_BYTES_MAX};
    use crate::{Reason, Source, TaskState};

    #[test]
    fn devices_share_the_data_with_an_address_and_checks() {
        let mut status = Status::new(TaskState::Running, Reason::None, Source::Agent);
        let (devices, address) = (["gpus=a".to_owned(), "fpga=0:1".to_owned()], Ipv4Addr::new(10, 0, 0, 9));
        status.set_checks(&[CheckResult::default()]);
        status.set_devices(&devices);
        status.set_network_address(address);
        assert_eq!(status.devices(), devices);
        assert_eq!((status.network_address(), status.checks().len()), (Some(address), 1));
        status.set_devices(&[]);
        assert_eq!((status.devices().len(), status.network_address()), (0, Some(address)));
    }

    #[test]
    fn the_results_of_all_checks_fit_into_a_status() {
        let mut status = Status::new(TaskState::Running, Reason::CheckChanged, Source::Agent);
        let result = CheckResult {
            kind: CheckKind::Report,
            index: 3,
            consecutive_failures: 7,
            code: Some(0),
            last_failure: format!("x{}", "ä".repeat(100)),
            last_failure_ms: Some(5),
            ..CheckResult::default()
        };
        let count = CHECKS_MAX + 1 + REPORT_CHECKS_MAX;
        status.set_checks(&vec![result.clone(); count]);
        assert!(status.data.len() <= STATUS_DATA_BYTES_MAX);
        let cut = CheckResult { last_failure: format!("x{}", "ä".repeat(59)), ..result };
        assert_eq!(status.checks(), vec![cut; count]);
        status.data.pop();
        assert_eq!(status.checks(), []);
    }
}

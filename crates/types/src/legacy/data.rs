//! A status's payload as one string of bytes.

use core::net::Ipv4Addr;

use crate::checks::{CAUSE_BYTES_MAX, CheckKind, CheckResult};
use crate::record::{DEVICES_BYTES_MAX, Observed, Payload};

/// Marks data as check results in this encoding.
const CHECKS_MAGIC: &[u8] = b"\0proffer.checks.1\0";
/// Precedes the four bytes of an address, which come first.
const ADDRESS_MAGIC: &[u8] = b"\0proffer.address.1\0";
/// Precedes the devices, which are separated by commas and end with a NUL. They come before the check results.
const DEVICES_MAGIC: &[u8] = b"\0proffer.devices.1\0";
/// Precedes the details of a Mesos executor's status.
const MESOS_MAGIC: &[u8] = b"\0proffer.mesos.StatusDetails\0";
/// Precedes an executor's data that would otherwise be taken for an agent's observation.
const ESCAPE: &[u8] = b"\0proffer.data.1\0";

/// Reads the `data` of the protobuf APIs, which have other fields for an agent's observations.
pub fn from_executor(data: &[u8]) -> Payload {
    match data.strip_prefix(MESOS_MAGIC) {
        Some(details) => Payload::MesosDetails(details.into()),
        None if data.is_empty() => Payload::None,
        None => Payload::Data(data.into()),
    }
}

/// The inverse of [`from_executor`].
pub fn of_executor(payload: &Payload) -> Vec<u8> {
    match payload {
        Payload::None | Payload::Observed(_) => Vec::new(),
        Payload::Data(data) => data.to_vec(),
        Payload::MesosDetails(details) => [MESOS_MAGIC, details].concat(),
    }
}

/// Reads the `data` of the frozen status and of the log.
pub fn decode(data: &[u8]) -> Payload {
    match decode_observed(data) {
        Some(observed) => observed.into(),
        None => from_executor(data.strip_prefix(ESCAPE).filter(|rest| needs_escape(rest)).unwrap_or(data)),
    }
}

/// The inverse of [`decode`].
pub fn encode(payload: &Payload) -> Vec<u8> {
    match payload {
        Payload::Observed(observed) => {
            let mut data = Vec::new();
            if let Some(address) = observed.address {
                data.extend([ADDRESS_MAGIC, &address.octets()].concat());
            }
            if !observed.devices.is_empty() {
                data.extend([DEVICES_MAGIC, observed.devices.join(",").as_bytes(), &[0]].concat());
            }
            data.extend(encode_checks(&observed.checks));
            data
        }
        Payload::Data(data) if needs_escape(data) => [ESCAPE, data].concat(),
        other => of_executor(other),
    }
}

fn needs_escape(data: &[u8]) -> bool {
    data.starts_with(ESCAPE) || decode_observed(data).is_some()
}

fn decode_observed(data: &[u8]) -> Option<Observed> {
    let (address, rest) = match data.strip_prefix(ADDRESS_MAGIC).and_then(<[u8]>::split_first_chunk::<4>) {
        Some((address, rest)) => (Some(Ipv4Addr::from(*address)), rest),
        None => (None, data),
    };
    let (devices, rest) = split_devices(rest).unwrap_or(("", rest));
    let checks = if rest.is_empty() { Vec::new() } else { decode_checks(rest)? };
    let devices = devices.split_terminator(',').map(str::to_owned).collect();
    (!data.is_empty()).then_some(Observed { checks, address, devices })
}

fn split_devices(data: &[u8]) -> Option<(&str, &[u8])> {
    let rest = data.strip_prefix(DEVICES_MAGIC)?;
    let end = rest.iter().position(|byte| *byte == 0).filter(|end| *end < DEVICES_BYTES_MAX)?;
    let devices = std::str::from_utf8(&rest[..end]).ok()?;
    // An executor's data must pass through the API unchanged, so only what `encode` writes is recognised.
    (!devices.split(',').any(str::is_empty)).then_some((devices, &rest[end + 1..]))
}

/// An optional number is stored as its successor, or 0.
fn encode_checks(results: &[CheckResult]) -> Vec<u8> {
    let mut out = if results.is_empty() { Vec::new() } else { CHECKS_MAGIC.to_vec() };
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

fn decode_checks(data: &[u8]) -> Option<Vec<CheckResult>> {
    fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
        let (first, after) = rest.split_first_chunk()?;
        *rest = after;
        Some(*first)
    }
    let mut rest = data.strip_prefix(CHECKS_MAGIC)?;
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
    (encode_checks(&results) == data).then_some(results)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CHECKS_MAX, REPORT_CHECKS_MAX, STATUS_DATA_BYTES_MAX};
    use crate::{Reason, Source, Status, TaskState};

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

//! Fits an executor's status into the message and the data of a native one.

use proffer_mesos_wire::v1::executor::StatusDetails;
use proffer_mesos_wire::v1::{TaskState, TaskStatus};
use proffer_types::legacy;
use proffer_types::limits::{MESOS_STATUS_DATA_BYTES_MAX, MESSAGE_BYTES_MAX};
use proffer_types::record::Payload;
use prost::Message;

/// Of a message in the details. Masters keep the newest status of every task in memory.
const LONG_MESSAGE_BYTES_MAX: usize = 16 << 10;
const DROPPED: &str = " [proffer: labels and other fields were dropped: with the data they exceed 64 KiB]";

/// Without `takes_details`, an older master may lead, which would hand the details to the scheduler as data.
pub(super) fn message_and_data(given: TaskStatus, takes_details: bool) -> (String, Vec<u8>) {
    use TaskState::{TaskDropped, TaskGone, TaskGoneByOperator, TaskLost};
    let is_lost = matches!(given.state(), TaskLost | TaskDropped | TaskGone | TaskGoneByOperator);
    let message = given.message.unwrap_or_default();
    let short = shorten(&message, MESSAGE_BYTES_MAX);
    if !takes_details {
        return (short, given.data.unwrap_or_default());
    }
    let mut details = StatusDetails {
        data: given.data.filter(|data| !data.is_empty()),
        message: (message.len() > MESSAGE_BYTES_MAX).then(|| shorten(&message, LONG_MESSAGE_BYTES_MAX)),
        reason: given.reason,
        labels: given.labels,
        check_status: given.check_status,
        limitation: given.limitation,
        state: is_lost.then_some(given.state),
    };
    let mut data = to_data(&details);
    if data.len() > MESOS_STATUS_DATA_BYTES_MAX && details.message.take().is_some() {
        data = to_data(&details);
    }
    if data.len() > MESOS_STATUS_DATA_BYTES_MAX {
        let data = to_data(&StatusDetails { data: details.data, ..Default::default() });
        return (shorten(&message, MESSAGE_BYTES_MAX - DROPPED.len()) + DROPPED, data);
    }
    (short, data)
}

/// The executor's own data if there is nothing else to carry. A relay outlives the rollback of its agent, so it uses the
/// encoding that every agent reads.
fn to_data(details: &StatusDetails) -> Vec<u8> {
    let is_plain = *details == StatusDetails { data: details.data.clone(), ..Default::default() };
    legacy::data::of_executor(&match legacy::data::from_executor(details.data()) {
        plain @ (Payload::None | Payload::Data(_)) if is_plain => plain,
        _ => Payload::MesosDetails(details.encode_to_vec().into()),
    })
}

/// Cuts out the middle, because a stack trace has its cause at one of its ends.
fn shorten(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let mark = format!(" … [cut from {} bytes] … ", text.len());
    let half = (bytes_max - mark.len()) / 2;
    [&text[..text.floor_char_boundary(half)], &mark, &text[text.ceil_char_boundary(text.len() - half)..]]
        .concat()
}

#[cfg(test)]
mod tests {
    use proffer_mesos_wire::v1::{Label, Labels};

    use super::*;

    fn from_data(data: &[u8]) -> StatusDetails {
        let Payload::MesosDetails(details) = legacy::data::from_executor(data) else { panic!("plain data") };
        StatusDetails::decode(&*details).unwrap()
    }

    #[test]
    fn data_is_wrapped_only_when_needed_and_always_survives() {
        let plain = StatusDetails { data: Some(b"out".to_vec()), ..Default::default() };
        let more = StatusDetails { message: Some("why".into()), ..plain.clone() };
        let lookalike = StatusDetails { data: Some(to_data(&more)), ..Default::default() };
        assert_eq!((to_data(&plain), to_data(&StatusDetails::default())), (b"out".to_vec(), Vec::new()));
        for details in [more, lookalike] {
            assert_eq!(from_data(&to_data(&details)), details);
        }
    }

    fn status(message_bytes: usize, data_bytes: usize) -> TaskStatus {
        TaskStatus {
            message: Some("ä".repeat(message_bytes / 2) + "cause"),
            data: Some(vec![7; data_bytes]),
            labels: Some(Labels { labels: vec![Label { key: "k".into(), value: None }] }),
            ..Default::default()
        }
    }

    #[test]
    fn what_does_not_fit_is_marked() {
        let (short, data) = message_and_data(status(100_000, 1), true);
        let long = from_data(&data).message.unwrap();
        for (text, limit) in [(short, MESSAGE_BYTES_MAX), (long, LONG_MESSAGE_BYTES_MAX)] {
            assert!(text.len() <= limit && text.contains("cut from 100005") && text.ends_with("cause"));
        }
        let (_, data) = message_and_data(status(8_000, 60 << 10), true);
        let details = from_data(&data);
        assert!(details.labels.is_some() && details.message.is_none());
        let (message, data) = message_and_data(status(8_000, MESOS_STATUS_DATA_BYTES_MAX), true);
        assert!(message.ends_with(DROPPED) && message.len() <= MESSAGE_BYTES_MAX);
        assert_eq!(data.len(), MESOS_STATUS_DATA_BYTES_MAX);
    }

    #[test]
    fn older_masters_get_the_data_as_it_is() {
        assert_eq!(message_and_data(status(0, 2), false), ("cause".into(), vec![7, 7]));
    }
}

use prost::Message;

use crate::recordio::{Decoder, frame};
use crate::v1::scheduler::{Call, call};
use crate::{Media, v1};

fn json<M: prost::Name + Default>(text: &str) -> Result<M, String> {
    Media::Json.decode(text.as_bytes()).map_err(|malformed| malformed.0)
}

const TASK: &str = concat!(
    r#"{"name":"\u00fc\u000a\"\ud83d\ude00","task_id":{"value":"t"},"resources":["#,
    r#"{"name":"cpus","type":"SCALAR","scalar":{"value":0.1}},"#,
    r#"{"name":"ports","type":"RANGES","ranges":{"range":[{"begin":1,"end":18446744073709551615}]}}],"#,
    r#""data":"AAE=","command":{"shell":false,"arguments":["a","b"]},"max_completion_time":{"nanoseconds":-5},"#,
    r#""limits":{"cpus":{"value":"Infinity"},"mem":{"value":64.0}}}"#
);

#[test]
fn json_round_trips_as_one_line_of_ascii() {
    let task: v1::TaskInfo = json(TASK).unwrap();
    assert_eq!((task.name.as_str(), task.data()), ("ü\n\"😀", &[0, 1][..]));
    assert_eq!(String::from_utf8(Media::Json.encode(&task)).unwrap(), TASK);
    assert_eq!(Media::Protobuf.decode(&Media::Protobuf.encode(&task)), Ok(task));
}

#[test]
fn floats_survive_json_exactly() {
    for value in [1.844_674_407_370_915_2e19].into_iter().chain((1..1_000).map(|n| f64::from(n) * 0.1)) {
        let scalar = v1::Scalar { value };
        assert_eq!(Media::Json.decode(&Media::Json.encode(&scalar)), Ok(scalar));
    }
}

#[test]
fn a_zero_in_a_map_keeps_its_required_field() {
    let task = r#"{"name":"n","task_id":{"value":"t"},"limits":{"cpus":{"value":0.0},"mem":{"value":1.0}}}"#;
    let text = format!(r#"{{"task_infos":[{task},{task}]}}"#);
    let launch: v1::operation::Launch = json(&text).unwrap();
    assert_eq!(String::from_utf8(Media::Json.encode(&launch)).unwrap(), text);

    let protobuf = Media::Protobuf.encode(&launch);
    let entry = b"\x0a\x04cpus\x12\x09\x09\0\0\0\0\0\0\0\0";
    assert_eq!(protobuf.windows(entry.len()).filter(|bytes| bytes == entry).count(), 2);
    assert_eq!(Media::Protobuf.decode(&protobuf), Ok(launch));
}

#[test]
fn json_input_is_lenient() {
    let task: v1::TaskInfo = json(
        r#"{"name":"n","task_id":{"value":"t"},"slave_id":{"value":"a"},"executor":null,"new":[{"x":[1]}],
        "resources":{"name":"cpus","type":"SCALAR","scalar":{"value":"0.5"}},"data":"AA\nE=\n",
        "command":{"shell":"false","arguments":"a"},"check":{"type":"NEW"},"max_completion_time":{"nanoseconds":3e9},
        "limits":[{"key":"mem","value":{"value":1}}]}"#,
    )
    .unwrap();
    let expected = r#"{"name":"n","task_id":{"value":"t"},"agent_id":{"value":"a"},"data":"AAE=","check":{},
        "resources":[{"name":"cpus","type":"SCALAR","scalar":{"value":0.5}}],"limits":{"mem":{"value":1}},
        "command":{"shell":false,"arguments":["a"]},"max_completion_time":{"nanoseconds":3000000000}}"#;
    assert_eq!(task, json(expected).unwrap());
    assert_eq!((task.agent_id, task.resources.len(), task.limits.len()), (Some("a".into()), 1, 1));
}

#[test]
fn errors_name_the_field() {
    for (body, expected) in [
        ("{", "EOF"),
        ("[]", "expected an object"),
        ("{} x", "trailing"),
        (r#"{"subscribe":{"framework_info":{"name":"n"}}}"#, "subscribe.framework_info.user: required"),
        (r#"{"framework_id":"f"}"#, "`framework_id` must be an object"),
        (r#"{"framework_id":[{"value":"f"}]}"#, "`framework_id` must be an object"),
        (r#"{"acknowledge":{"uuid":"!"}}"#, "`uuid` must be base64"),
        (
            r#"{"accept":{"operations":{"reserve":{"resources":{"name":"n","type":"NEW"}}}}}"#,
            "resources.type:",
        ),
    ] {
        let error = json::<Call>(body).unwrap_err();
        assert!(error.starts_with("Failed to") && error.contains(expected), "{body}: {error}");
    }
}

#[test]
fn protobuf_without_a_required_field_is_rejected() {
    // SUBSCRIBE with a FrameworkInfo that has only a name.
    let error = Media::Protobuf.decode::<Call>(b"\x10\x01\x1a\x05\x0a\x03\x12\x01n").unwrap_err();
    assert!(error.0.contains("subscribe.framework_info.user"), "{error}");
    let call: Call = Media::Protobuf.decode(b"\x10\x01\x1a\x07\x0a\x05\x0a\x00\x12\x01n").unwrap();
    assert_eq!(call.r#type(), call::Type::Subscribe);
}

#[test]
fn depth_and_decoded_size_are_bounded() {
    let deep = format!(r#"{{"new":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert!(json::<Call>(&deep).unwrap_err().contains("recursion limit"));
    let nest = |parent| Some(Box::new(v1::ContainerId { value: String::new(), parent }));
    let deep = (0..40).fold(None, |parent, _| nest(parent)).unwrap().encode_to_vec();
    assert!(Media::Protobuf.decode::<v1::ContainerId>(&deep).unwrap_err().0.contains("too deeply"));
    let empty_operations = b"\x12\x00".repeat(1 << 20);
    let error = Media::Protobuf.decode::<v1::scheduler::Accept>(&empty_operations).unwrap_err();
    assert!(error.0.contains("too many elements"), "{error}");
}

#[test]
fn corrupted_bodies_do_not_panic() {
    let protobuf = json::<v1::TaskInfo>(TASK).unwrap().encode_to_vec();
    for (media, body) in [(Media::Json, TASK.as_bytes()), (Media::Protobuf, &protobuf)] {
        for at in 0..body.len() {
            for byte in [0, 0x0b, b'"', b'[', b'9', 0x80, 0xff] {
                let corrupted = [&body[..at], &[byte], &body[at + 1..]].concat();
                if let Ok(task) = media.decode::<v1::TaskInfo>(&corrupted) {
                    serde_json::from_slice::<serde_json::Value>(&Media::Json.encode(&task)).unwrap();
                }
            }
        }
    }
}

#[test]
fn content_negotiation() {
    assert_eq!(Media::of("Application/JSON; charset=utf-8"), Some(Media::Json));
    assert_eq!(Media::of("text/plain"), None);
    assert_eq!(Media::accepted(None), Some(Media::Json));
    for (accept, expected) in [
        ("*/*", Some(Media::Json)),
        ("application/x-protobuf, application/json", Some(Media::Json)),
        ("application/x-protobuf", Some(Media::Protobuf)),
        ("application/json;q=0, application/*", Some(Media::Protobuf)),
        ("text/html", None),
    ] {
        assert_eq!(Media::accepted(Some(accept)), expected, "{accept}");
    }
}

#[test]
fn records_are_found_wherever_chunks_end() {
    let stream = [frame(b"1\n2"), frame(b""), frame(b"0123456789")].concat();
    for size in 1..=stream.len() {
        let (mut decoder, mut records) = (Decoder::new(10), Vec::new());
        for chunk in stream.chunks(size) {
            decoder.push(chunk);
            records.extend(std::iter::from_fn(|| decoder.record().unwrap()));
        }
        assert_eq!(records, [&b"1\n2"[..], b"", b"0123456789"]);
        assert!(decoder.is_empty());
    }
}

#[test]
fn malformed_recordio_is_rejected_before_it_is_buffered() {
    for stream in ["\n", "x\n", "-1\n", "1 \n", "11\n", "99999999999999999999\n", "000000000000000000000"] {
        let mut decoder = Decoder::new(10);
        decoder.push(stream.as_bytes());
        assert!(decoder.record().is_err(), "{stream:?}");
    }
}

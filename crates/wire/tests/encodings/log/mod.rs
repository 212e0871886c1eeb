//! The log's and the snapshots' encoding: every kind there and back, every broken record refused, and what was written
//! once stays readable.

pub(crate) mod dice;

use std::path::Path;

use proffer_types::command::Entry;
use proffer_types::level::KNOWN;
use proffer_wire::{RecordError, from_proto, to_proto};

use dice::{
    COMMANDS, Dice, FIRST_COMMANDS, FIRST_SEGMENTS, FOURTH_COMMANDS, FOURTH_SEGMENTS, SECOND_COMMANDS,
    SEGMENTS, THIRD_COMMANDS, THIRD_SEGMENTS,
};

#[test]
fn every_command_comes_back_as_it_was() {
    let mut dice = Dice::new(1);
    for round in 0..200 {
        for kind in 0..COMMANDS {
            let entry = dice.entry(kind);
            let bytes = to_proto::entry(&entry, KNOWN);
            assert_eq!(from_proto::entry(&bytes).as_ref(), Ok(&entry), "round {round}");
            assert_eq!(to_proto::entry(&entry, KNOWN), bytes, "one value, one encoding");
        }
    }
}

#[test]
fn every_segment_comes_back_as_it_was() {
    let mut dice = Dice::new(2);
    for round in 0..100 {
        for kind in 0..SEGMENTS {
            let segment = dice.segment(kind);
            let bytes = to_proto::segment(&segment, KNOWN);
            assert_eq!(from_proto::segment(&bytes).as_ref(), Ok(&segment), "round {round}");
        }
    }
}

#[test]
fn broken_records_are_refused_and_nothing_panics() {
    let mut dice = Dice::new(3);
    for _ in 0..30 {
        for kind in 0..COMMANDS {
            let bytes = to_proto::entry(&dice.entry(kind), KNOWN);
            for end in 0..bytes.len() {
                assert!(from_proto::entry(&bytes[..end]).is_err(), "cut at {end} of {}", bytes.len());
            }
            for _ in 0..50 {
                let mut flipped = bytes.clone();
                let at = dice.below(bytes.len() as u64) as usize;
                flipped[at] ^= 1 << dice.below(8);
                // It may still be a record (the log's checksums find the flip): what is understood of it is a value
                // like any other.
                if let Ok(entry) = from_proto::entry(&flipped) {
                    assert_eq!(from_proto::entry(&to_proto::entry(&entry, KNOWN)), Ok(entry));
                }
            }
        }
        for kind in 0..SEGMENTS {
            let bytes = to_proto::segment(&dice.segment(kind), KNOWN);
            for _ in 0..50 {
                let mut flipped = bytes.clone();
                let at = dice.below(bytes.len() as u64) as usize;
                flipped[at] ^= 1 << dice.below(8);
                let _ = from_proto::segment(&flipped);
            }
        }
    }
    for _ in 0..10_000 {
        let garbage: Vec<u8> = dice.some(64, |dice| dice.next() as u8);
        assert!(from_proto::entry(&garbage).is_err());
        assert!(from_proto::segment(&garbage).is_err());
    }
}

#[test]
fn what_is_not_known_is_named() {
    use proffer_wire::log::v1 as pb;
    use prost::Message;
    let good = |f: &dyn Fn(&mut pb::Entry)| {
        let mut entry = pb::Entry::decode(&*to_proto::entry(&Dice::new(4).entry(1), KNOWN)).unwrap();
        f(&mut entry);
        from_proto::entry(&entry.encode_to_vec())
    };
    assert!(good(&|_| {}).is_ok());
    assert!(matches!(good(&|e| e.kind = 99), Err(RecordError::UnknownKind { kind: 99, version: 1, .. })));
    assert!(matches!(
        good(&|e| e.version = 2),
        Err(RecordError::UnknownVersion { kind: 17, version: 2, known: 1, .. })
    ));
    assert!(matches!(good(&|e| e.version = 0), Err(RecordError::UnknownVersion { .. })));
    assert!(matches!(good(&|e| e.kind = 16), Err(RecordError::WrongBody { kind: 16, body: Some(17), .. })));
    assert!(matches!(good(&|e| e.body = None), Err(RecordError::WrongBody { body: None, .. })));
    // A member of the oneof and a field that do not exist in this version: numbers 60 and 61.
    let mut bytes = to_proto::entry(&Dice::new(4).entry(1), KNOWN);
    bytes.extend_from_slice(&[0xe2, 0x03, 0x00]);
    assert!(matches!(from_proto::entry(&bytes), Err(RecordError::NotUnderstood { kind: 17, .. })));
}

#[test]
fn a_record_has_the_lowest_version_that_has_all_it_uses() {
    use proffer_wire::log::v1 as pb;
    use prost::Message;
    let version = |entry: &Entry| pb::Entry::decode(&*to_proto::entry(entry, KNOWN)).unwrap().version;
    let mut dice = Dice { state: 5, version: 1 };
    assert!((0..FIRST_COMMANDS).all(|kind| version(&dice.entry(kind)) == 1));
    let mut dice = Dice { state: 5, version: 2 };
    let later =
        (0..50).map(|_| dice.entry(9)).find(|entry| version(entry) == 2).expect("an accept with a group");
    // One that says less than it uses was not written by any version of this program.
    let mut entry = pb::Entry::decode(&*to_proto::entry(&later, KNOWN)).unwrap();
    entry.version = 1;
    assert!(matches!(from_proto::entry(&entry.encode_to_vec()), Err(RecordError::Invalid { kind: 25, .. })));
    let segments = || (0..20).map(|_| Dice::new(6).segment(7));
    assert!(
        segments().all(|segment| from_proto::segment(&to_proto::segment(&segment, KNOWN)) == Ok(segment))
    );
}

/// `tests/golden/log-v1.bin` to `log-v6.bin`: records that were written once, each behind its length (4 bytes,
/// little-endian), entries first. The first are those of the first release; the second use everything that came with
/// groups, executors, checks and containment, the third what came with changes of masters and service for nodes, the
/// fourth what came with keys, accounts and secrets. The
/// fifth has other cluster keys, and images, the sixth volumes, downloads, more checks and digests of images. None is ever written again; a later encoding gets a file of its own.
#[test]
fn what_was_written_once_stays_readable() {
    stays_readable("log-v1.bin", Dice { state: 20_261_122, version: 1 }, FIRST_COMMANDS, FIRST_SEGMENTS);
    stays_readable("log-v2.bin", Dice { state: 20_261_123, version: 2 }, SECOND_COMMANDS, FIRST_SEGMENTS);
    stays_readable("log-v3.bin", Dice { state: 20_261_222, version: 3 }, THIRD_COMMANDS, THIRD_SEGMENTS);
    stays_readable("log-v4.bin", Dice { state: 20_261_223, version: 4 }, FOURTH_COMMANDS, FOURTH_SEGMENTS);
    stays_readable("log-v5.bin", Dice { state: 20_261_224, version: 5 }, FOURTH_COMMANDS, FOURTH_SEGMENTS);
    stays_readable("log-v6.bin", Dice { state: 20_261_225, version: 6 }, FOURTH_COMMANDS, FOURTH_SEGMENTS);
}

fn stays_readable(file: &str, mut dice: Dice, commands: usize, kinds: usize) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(file);
    let mut entries = Vec::new();
    let mut segments = Vec::new();
    for _ in 0..8 {
        entries.extend((0..commands).map(|kind| dice.entry(kind)));
        segments.extend((0..FIRST_SEGMENTS).map(|kind| dice.segment(kind)));
    }
    for _ in 0..8 {
        segments.extend((FIRST_SEGMENTS..kinds).map(|kind| dice.segment(kind)));
    }
    if std::env::var_os("PROFFER_WRITE_GOLDEN").is_some() && !path.exists() {
        let records = entries
            .iter()
            .map(|it| to_proto::entry(it, proffer_types::level::V0_4))
            .chain(segments.iter().map(|it| to_proto::segment(it, proffer_types::level::V0_4)));
        let bytes: Vec<u8> =
            records.flat_map(|r| [(r.len() as u32).to_le_bytes().to_vec(), r].concat()).collect();
        std::fs::write(&path, bytes).unwrap();
    }
    let bytes = std::fs::read(&path).unwrap();
    let mut rest = bytes.as_slice();
    let mut next = || {
        let (length, tail) = rest.split_first_chunk::<4>()?;
        let (record, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
        rest = tail;
        Some(record)
    };
    for entry in &entries {
        assert_eq!(from_proto::entry(next().unwrap()).as_ref(), Ok(entry));
    }
    for segment in &segments {
        assert_eq!(from_proto::segment(next().unwrap()).as_ref(), Ok(segment));
    }
    assert_eq!(next(), None);
}

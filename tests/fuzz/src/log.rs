//! The write-ahead log and the snapshot manifest: a refused log is left unchanged, an opened one stays the same and can be
//! appended to, and damage never loses or changes an acknowledged record unnoticed.
//!
//! The input is a sequence of segment files. Their checksums are recomputed, so that mutations reach the code behind them.

#![no_main]

use std::path::Path;
use std::sync::Arc;

use proffer_fuzz::bounded;
use proffer_wal::{Disk, Error, Log, Manifest, NewRecord, Options, Record, SimDisk, SyncPolicy};

const DIR: &str = "/data/log";
const MAGIC: &[u8] = b"PROFWAL\0";
const HEADER: usize = 64;
const RECORD_HEADER: usize = 32;
/// A checksum with this value is not recomputed, which is how an input contains damage.
const KEEP: [u8; 4] = [0xff; 4];
/// Kinds 0 to 15, up to version 3.
static KINDS: [(u8, u8); 16] = {
    let (mut kinds, mut kind) = ([(0, 3); 16], 0);
    while kind < kinds.len() {
        kinds[kind].0 = kind as u8;
        kind += 1;
    }
    kinds
};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let Some(manifest) = Manifest::decode(input) {
        assert_eq!(manifest.encode(), input);
        assert!(manifest.segments.iter().all(|segment| segment.bytes <= manifest.bytes()));
    }
    let disk = disk_with(input);
    let before = disk.files();
    let (mut log, mut records) = match bounded((64 << 10) + 32 * input.len(), || open(&disk)) {
        Ok(opened) => opened,
        Err(Error::Corrupt { .. } | Error::Unknown { .. }) => return assert_eq!(disk.files(), before),
        Err(error) => panic!("{error}"),
    };
    assert!(records.windows(2).all(|pair| pair[0].seq + 1 == pair[1].seq));

    let seed = crc32fast::hash(input);
    let data = &input[..input.len().min(seed as usize % 300)];
    let seq = log.append(&[NewRecord { kind: 1, version: 0, parts: &[data] }]).expect("the disk works");
    records.push(Record { seq, kind: 1, version: 0, data: data.to_vec().into() });
    drop(log);
    disk.crash(seed.into());
    assert_eq!(open(&disk).expect("it was opened before").1, records);
    damage_is_noticed(&records, seed as usize);
});

fn open(disk: &SimDisk) -> Result<(Log, Vec<Record>), Error> {
    let options = Options { segment_bytes: 512, sync: SyncPolicy::Always, kinds: &KINDS };
    Log::open(Arc::new(disk.clone()), Path::new(DIR), options)
}

/// Writes the records to a new log, and flips one bit of it.
fn damage_is_noticed(records: &[Record], seed: usize) {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk).expect("the disk is empty");
    for Record { kind, version, data, .. } in records {
        log.append(&[NewRecord { kind: *kind, version: *version, parts: &[data] }]).expect("the disk works");
    }
    drop(log);
    let files = Vec::from_iter(disk.files());
    let (path, bytes) = &files[seed % files.len()];
    disk.flip_bit(path, (seed >> 8) % bytes.len(), (seed >> 29) as u8);
    if let Ok((_, read)) = open(&disk) {
        let content = |record: &Record| (record.kind, record.version, record.data.clone());
        assert!(read.iter().map(content).eq(records.iter().map(content)), "a bit of {path:?} was flipped");
    }
}

/// Splits the input before each magic number. The unused end of the first header is the content of the file `settled`.
fn disk_with(input: &[u8]) -> SimDisk {
    let (disk, dir) = (SimDisk::new(), Path::new(DIR));
    disk.create_dir_all(dir).expect("the disk works");
    let write = |name: &str, bytes: &[u8]| {
        proffer_wal::write_atomic(&disk, &dir.join(name), bytes).expect("the disk works");
    };
    if let Some(settled) = input.get(HEADER - 8..HEADER) {
        write("settled", &[settled, &crc32fast::hash(settled).to_le_bytes()].concat());
    }
    let (mut rest, mut previous) = (input, [0; 4]);
    while !rest.is_empty() {
        let end = (1..rest.len()).find(|at| rest[*at..].starts_with(MAGIC)).unwrap_or(rest.len());
        let mut segment = rest.split_off(..end).expect("it is within the rest").to_vec();
        let first = segment.get(16..24).map_or(1, |seq| u64::from_le_bytes(seq.try_into().expect("8 bytes")));
        repair(&mut segment, &mut previous);
        write(&format!("{first:016x}.log"), &segment);
    }
    disk
}

/// Recomputes a segment's checksums, each of which covers the `previous` one.
fn repair(segment: &mut [u8], previous: &mut [u8; 4]) {
    let set = |field: &mut [u8], value: [u8; 4]| {
        if *field != KEEP {
            field.copy_from_slice(&value);
        }
    };
    let Some((header, mut rest)) = segment.split_at_mut_checked(HEADER) else { return };
    set(&mut header[24..28], *previous);
    let crc = crc32fast::hash(&[&header[..12], &header[16..]].concat());
    set(&mut header[12..16], crc.to_le_bytes());
    while rest.get(..RECORD_HEADER).is_some_and(|header| header != [0; RECORD_HEADER]) {
        let end = RECORD_HEADER + u32::from_le_bytes(rest[4..8].try_into().expect("4 bytes")) as usize;
        let Some(record) = rest.get_mut(..end) else { return };
        set(&mut record[12..16], *previous);
        *previous = crc32fast::hash(&record[4..]).to_le_bytes();
        set(&mut record[..4], *previous);
        rest = rest.get_mut(end.next_multiple_of(8)..).unwrap_or_default();
    }
}

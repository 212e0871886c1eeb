//! Writes what comes through a pipe into a file, and computes the digest of the whole.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, Write};

use super::super::message::{Failure, Keep, Report};
use super::room::{Room, written};
use super::{Reporter, system};
use crate::digest::Hasher;
use crate::fault;

const PIECE_BYTES: usize = 1 << 20;

pub(super) fn keep(
    order: &Keep,
    pipe: &mut File,
    file: &mut File,
    reporter: &mut Reporter<'_>,
) -> Result<(), Failure> {
    let (mut hasher, mut bytes) = (Hasher::default(), 0);
    let mut piece = vec![0; PIECE_BYTES];
    fault::step("part opened");
    // An earlier process has read it to the end.
    file.rewind().map_err(|error| system("read a file", error))?;
    loop {
        let read = read(file, &mut piece).map_err(|error| system("read a file", error))?;
        if read == 0 {
            break;
        }
        hasher.update(&piece[..read]);
        bytes += read as u64;
        reporter.tell(&Report::Bytes(bytes));
    }
    reporter.tell(&Report::Has { bytes, digest: hasher.clone().digest() });

    let mut room = Room::on(file, order.reserve)?;
    loop {
        let read = read(pipe, &mut piece).map_err(|error| system("read a pipe", error))?;
        if read == 0 {
            break;
        }
        fault::step("piece");
        file.write_all(&piece[..read]).map_err(|error| written(&error))?;
        hasher.update(&piece[..read]);
        bytes += read as u64;
        room.count(file, read as u64)?;
        reporter.tell(&Report::Bytes(bytes));
    }
    reporter.tell(&Report::Has { bytes, digest: hasher.digest() });
    Ok(())
}

fn read(file: &mut File, piece: &mut [u8]) -> io::Result<usize> {
    loop {
        match file.read(piece) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

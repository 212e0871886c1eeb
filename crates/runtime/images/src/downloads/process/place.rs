//! Puts a downloaded file, or what an archive has in it, into a task's directory.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use super::super::message::{Failure, Place, Report};
use super::room::{Room, written};
use super::tree::{Tree, parts};
use super::{Reporter, system, tar, zip};
use crate::fault;
use crate::unpack::Limits;

/// Copied at once, between looks at the disk's free space.
const PIECE_BYTES: u64 = 16 << 20;
/// How much of a file shows what it is.
const HEAD_BYTES: usize = 4;

pub(super) fn place(
    order: &Place,
    file: File,
    directory: File,
    reporter: &mut Reporter<'_>,
) -> Result<(), Failure> {
    let room = Room::on(&directory, order.reserve)?;
    fault::step("placing");
    let path = parts(order.path.as_bytes()).map_err(|why| Failure::Path(format!("it {why}")))?;
    let limits = Limits { bytes: order.bytes_max, ..Limits::default() };
    let mut tree = Tree::new(directory, order.bytes_before, room, limits, reporter);
    fill(order, file, &path, &mut tree)?;
    let takes = Report::Takes(tree.bytes());
    tree.reporter.tell(&takes);
    Ok(())
}

fn fill(order: &Place, file: File, path: &[Vec<u8>], tree: &mut Tree<'_, '_>) -> Result<(), Failure> {
    if !order.unpack {
        let mode = if order.executable { 0o755 } else { 0o644 };
        // Not the file's fault.
        return copy(file, tree, path, mode).map_err(|failure| match failure {
            Failure::Archive(why) => Failure::Path(why),
            other => other,
        });
    }

    let bytes = file.metadata().map_err(|error| system("stat a file", error))?.len();
    let mut head = [0; HEAD_BYTES];
    let read = file.read_at(&mut head, 0).map_err(|error| system("read a file", error))?;
    match &head[..read] {
        [] => Err(Failure::Archive("it is empty".to_owned())),
        // A zip archive begins with a file, or if it is empty with its end.
        b"PK\x03\x04" | b"PK\x05\x06" => zip::unpack(file, bytes, path, tree),
        _ => tar::unpack(file, bytes, path, tree),
    }
}

/// The kernel copies, or lets both files share their blocks if the file system can.
fn copy(mut from: File, tree: &mut Tree<'_, '_>, path: &[Vec<u8>], mode: u32) -> Result<(), Failure> {
    let mut to = tree.file(path)?;
    let mut bytes = 0;
    loop {
        let copied = io::copy(&mut Read::by_ref(&mut from).take(PIECE_BYTES), &mut to);
        let copied = copied.map_err(|error| written(&error))?;
        if copied == 0 {
            return tree.finish(&to, mode, None);
        }
        bytes += copied;
        tree.count_bytes(copied)?;
        tree.reporter.tell(&Report::Bytes(bytes));
    }
}

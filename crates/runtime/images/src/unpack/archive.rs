//! Reads a tar archive: ustar, GNU's and POSIX's (pax) extensions of it, and sparse files.
//!
//! The headers' layout is that of the crate `tar`. Its iterator is not used: it keeps long names and extensions in memory,
//! however long they are, and splits extended attributes at line ends.

use std::io::{self, BufRead, Read};

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::source::Chunks;
use super::{Attributes, Failure, Refusal};
use crate::digest::Hasher;

const BLOCK: u64 = 512;
/// Of the long names and pax headers of one entry together. Go's libraries, which write most layers, allow as much for each.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;
/// Parts of a sparse file that have data.
pub(crate) const EXTENTS_MAX: usize = 1 << 20;

/// What an entry becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    File,
    HardLink,
    SymbolicLink,
    Directory,
    Fifo,
    Device,
}

/// Seconds and nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Time {
    pub(crate) seconds: i64,
    pub(crate) nanoseconds: u32,
}

/// A file or directory of the archive.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    pub(crate) link: Vec<u8>,
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(crate) mtime: Time,
    pub(super) attributes: Attributes,
    /// The file's length.
    pub(crate) bytes: u64,
    /// Where the data of a sparse file goes, as offsets and lengths, in order. `None`: all of it, from 0 on.
    pub(crate) extents: Option<Vec<(u64, u64)>>,
}

/// What stands before an entry and changes it.
#[derive(Default)]
struct Extensions {
    /// How much was read for them. Attributes accumulate, so a limit for each header would not bound the memory.
    read_bytes: u64,
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    bytes: Option<u64>,
    uid: Option<u32>,
    gid: Option<u32>,
    mtime: Option<Time>,
    attributes: Attributes,
    sparse_major: Option<Vec<u8>>,
    sparse_path: Option<Vec<u8>>,
    sparse_bytes: Option<u64>,
}

/// An archive that is read once, from its beginning.
pub(crate) struct Archive {
    input: Chunks,
    /// What is left of the current entry's data, and of the block that it ends in.
    left: u64,
    padding: u64,
    /// Whether the end-of-archive marker was read. Layers may lack it.
    pub(super) has_ended: bool,
}

fn damaged(what: &str) -> Failure {
    Refusal::Damaged(what.to_owned()).into()
}

impl Archive {
    pub(crate) fn new(input: Chunks) -> Self {
        Self { input, left: 0, padding: 0, has_ended: false }
    }

    /// Reads what follows the last entry, which belongs to the digest.
    pub(crate) fn finish(mut self) -> Result<Hasher, Failure> {
        while !self.input.fill_buf()?.is_empty() {
            let length = self.input.fill_buf()?.len();
            self.input.consume(length);
        }
        Ok(self.input.into_hasher())
    }

    /// The next piece of the current entry's data; empty at its end.
    pub(crate) fn data(&mut self) -> Result<&[u8], Failure> {
        if self.left == 0 {
            return Ok(&[]);
        }
        let data = self.input.fill_buf()?;
        if data.is_empty() {
            return Err(damaged("it ends in the middle of a file"));
        }
        let length = data.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        Ok(&data[..length])
    }

    /// Marks bytes of [`data`](Self::data) as used.
    pub(crate) fn used(&mut self, bytes: usize) {
        self.input.consume(bytes);
        self.left -= bytes as u64;
    }

    /// The next entry, or `None` at the archive's end.
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, Failure> {
        let mut extensions = Extensions::default();
        loop {
            let Some(header) = self.header()? else { return Ok(None) };
            let old = header.as_old();
            let length = number(&old.size).and_then(|length| u64::try_from(length).ok());
            let length = length.ok_or_else(|| damaged("an entry has an invalid size"))?;
            match old.linkflag[0] {
                b'L' => extensions.path = Some(self.name(length, &mut extensions.read_bytes)?),
                b'K' => extensions.link = Some(self.name(length, &mut extensions.read_bytes)?),
                b'x' => {
                    let records = self.extension(length, &mut extensions.read_bytes)?;
                    extensions.read(&records)?;
                }
                // For all entries that follow: `git archive` has a comment there. A volume's label is none either.
                b'g' | b'V' => self.begin(length),
                flag => return self.entry(&header, flag, length, extensions).map(Some),
            }
        }
    }

    fn entry(
        &mut self,
        header: &Header,
        flag: u8,
        length: u64,
        extensions: Extensions,
    ) -> Result<Entry, Failure> {
        let old = header.as_old();
        let path = extensions.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let kind = match flag {
            // Before POSIX, a slash at the end made a directory.
            0 | b'0' if path.ends_with(b"/") => Kind::Directory,
            0 | b'0' | b'7' | b'S' => Kind::File,
            b'1' => Kind::HardLink,
            b'2' => Kind::SymbolicLink,
            b'3' | b'4' => Kind::Device,
            // `D` is a directory of `tar --listed-incremental`, with a list of names as its data.
            b'5' | b'D' => Kind::Directory,
            b'6' => Kind::Fifo,
            _ => return Err(Refusal::entry(&path, "is not a file, directory or link").into()),
        };
        let length = extensions.bytes.unwrap_or(length);
        // The others have no data, whatever their header says.
        self.begin(if kind == Kind::File || flag == b'D' { length } else { 0 });
        // A bomb is seen here before a byte of it is written.
        self.input.expect(self.left)?;

        let refused = |why| Failure::from(Refusal::entry(&path, why));
        let id =
            |field: &[u8]| number(field).and_then(|id| u32::try_from(id).ok()).filter(|id| *id != u32::MAX);
        let owner = extensions.uid.or_else(|| id(&old.uid)).zip(extensions.gid.or_else(|| id(&old.gid)));
        let (uid, gid) = owner.ok_or_else(|| refused("has an invalid owner"))?;
        let mode = number(&old.mode).ok_or_else(|| refused("has an invalid mode"))?;
        let seconds = number(&old.mtime).unwrap_or_default();
        let mut entry = Entry {
            link: extensions
                .link
                .or_else(|| Some(header.link_name_bytes()?.into_owned()))
                .unwrap_or_default(),
            kind,
            mode: u32::try_from(mode & 0o7777).expect("12 bits"),
            uid,
            gid,
            mtime: extensions.mtime.unwrap_or(Time { seconds, nanoseconds: 0 }),
            attributes: extensions.attributes,
            bytes: length,
            extents: None,
            path,
        };
        if flag == b'S' {
            self.gnu_sparse(header, &mut entry)?;
        } else if let Some(major) = extensions.sparse_major {
            if major != b"1" {
                let why = "is a sparse file in a format that GNU tar wrote until 2006";
                return Err(Refusal::entry(&entry.path, why).into());
            }
            entry.path = extensions.sparse_path.unwrap_or(entry.path);
            entry.bytes = extensions.sparse_bytes.unwrap_or_default();
            entry.extents = Some(self.pax_extents()?);
        }
        if entry.extents.as_ref().is_some_and(|extents| !fits(extents, entry.bytes, self.left)) {
            return Err(Refusal::entry(&entry.path, "is a sparse file whose parts do not fit").into());
        }
        Ok(entry)
    }

    /// Skips the rest of the current entry, and reads the next block. `None` at the archive's end.
    fn header(&mut self) -> Result<Option<Header>, Failure> {
        let padding = std::mem::take(&mut self.padding);
        let mut skip = std::mem::take(&mut self.left) + padding;
        while skip > 0 {
            let there = self.input.fill_buf()?.len();
            // `umoci insert` writes nothing after the last file's data.
            if there == 0 && skip <= padding {
                return Ok(None);
            }
            if there == 0 {
                return Err(damaged("it ends in the middle of a file"));
            }
            let length = there.min(usize::try_from(skip).unwrap_or(usize::MAX));
            self.input.consume(length);
            skip -= length as u64;
        }
        if self.input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut header = Header::new_old();
        self.block(header.as_mut_bytes())?;
        let bytes = header.as_bytes();
        if bytes.iter().all(|byte| *byte == 0) {
            self.has_ended = true;
            return Ok(None);
        }
        // The sum is made with spaces in its own place.
        let sum: i64 = bytes
            .iter()
            .enumerate()
            .map(|(at, byte)| match at {
                148..156 => i64::from(b' '),
                _ => i64::from(*byte),
            })
            .sum();
        if number(&header.as_old().cksum) != Some(sum) {
            return Err(damaged("a header's checksum is wrong"));
        }
        Ok(Some(header))
    }

    fn block(&mut self, block: &mut [u8; BLOCK as usize]) -> Result<(), Failure> {
        match self.input.read_exact(block) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(damaged("it ends in a header")),
            done => Ok(done?),
        }
    }

    /// Data of this length follows.
    fn begin(&mut self, length: u64) {
        self.left = length;
        self.padding = length.wrapping_neg() % BLOCK;
    }

    fn extension(&mut self, length: u64, read_bytes: &mut u64) -> Result<Vec<u8>, Failure> {
        *read_bytes = read_bytes.saturating_add(length);
        if *read_bytes > EXTENSION_BYTES_MAX {
            return Err(damaged("an entry has a name or attributes of more than 1 MiB"));
        }
        self.begin(length);
        let mut whole = Vec::new();
        while self.left > 0 {
            let data = self.data()?;
            whole.extend_from_slice(data);
            let length = data.len();
            self.used(length);
        }
        Ok(whole)
    }

    /// GNU's long names end with a zero.
    fn name(&mut self, length: u64, read_bytes: &mut u64) -> Result<Vec<u8>, Failure> {
        let mut name = self.extension(length, read_bytes)?;
        let end = name.iter().position(|byte| *byte == 0).unwrap_or(name.len());
        name.truncate(end);
        Ok(name)
    }

    /// GNU's own format: the extents stand in the header, and in blocks between it and the data.
    fn gnu_sparse(&mut self, header: &Header, entry: &mut Entry) -> Result<(), Failure> {
        let refused =
            || Failure::from(Refusal::entry(&entry.path, "is a sparse file with an invalid header"));
        let gnu = header.as_gnu().ok_or_else(refused)?;
        let mut extents = Vec::new();
        let mut read = |extent: &GnuSparseHeader| {
            let value = |field| number(field).and_then(|value| u64::try_from(value).ok());
            if extent.numbytes[0] != 0 && extents.len() < EXTENTS_MAX {
                extents.push((value(&extent.offset)?, value(&extent.numbytes)?));
            }
            Some(())
        };
        gnu.sparse.iter().try_for_each(&mut read).ok_or_else(refused)?;
        let mut more = gnu.is_extended();
        while more {
            let mut extension = GnuExtSparseHeader::new();
            self.block(extension.as_mut_bytes())?;
            extension.sparse.iter().try_for_each(&mut read).ok_or_else(refused)?;
            more = extension.is_extended();
        }
        let bytes = number(&gnu.realsize).and_then(|bytes| u64::try_from(bytes).ok());
        entry.bytes = bytes.ok_or_else(refused)?;
        entry.extents = Some(extents);
        Ok(())
    }

    /// POSIX's format: the data begins with the extents, as lines with numbers.
    fn pax_extents(&mut self) -> Result<Vec<(u64, u64)>, Failure> {
        let wrong = || damaged("a sparse file has an invalid map");
        let mut block = [0; BLOCK as usize];
        let mut at = block.len();
        let mut next = || -> Result<u64, Failure> {
            let mut value = 0_u64;
            loop {
                if at == block.len() {
                    self.left = self.left.checked_sub(BLOCK).ok_or_else(wrong)?;
                    self.block(&mut block)?;
                    at = 0;
                }
                let byte = block[at];
                at += 1;
                match byte {
                    b'\n' => return Ok(value),
                    b'0'..=b'9' => {
                        let more = value.checked_mul(10).and_then(|v| v.checked_add(u64::from(byte - b'0')));
                        value = more.ok_or_else(wrong)?;
                    }
                    _ => return Err(wrong()),
                }
            }
        };
        let count = next()?;
        if count > EXTENTS_MAX as u64 {
            return Err(wrong());
        }
        (0..count).map(|_| Ok((next()?, next()?))).collect()
    }
}

/// Whether extents follow each other within a file, and have as much data as there is.
fn fits(extents: &[(u64, u64)], bytes: u64, data: u64) -> bool {
    let mut end = 0_u64;
    let mut sum = 0_u64;
    for (offset, length) in extents {
        let Some(next) = offset.checked_add(*length).filter(|next| *offset >= end && *next <= bytes) else {
            return false;
        };
        end = next;
        sum += length;
    }
    sum == data
}

impl Extensions {
    /// Reads records of the form `LENGTH KEY=VALUE\n`. Values can have any bytes.
    fn read(&mut self, mut records: &[u8]) -> Result<(), Failure> {
        let wrong = || damaged("an entry has an invalid pax header");
        while !records.is_empty() {
            let space = records.iter().position(|byte| *byte == b' ').ok_or_else(wrong)?;
            let length =
                std::str::from_utf8(&records[..space]).ok().and_then(|text| text.parse::<usize>().ok());
            let length =
                length.filter(|length| *length > space + 1 && *length <= records.len()).ok_or_else(wrong)?;
            let record = records[space + 1..length].strip_suffix(b"\n").ok_or_else(wrong)?;
            let equals = record.iter().position(|byte| *byte == b'=').ok_or_else(wrong)?;
            self.set(&record[..equals], &record[equals + 1..]).ok_or_else(wrong)?;
            records = &records[length..];
        }
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let text = std::str::from_utf8(value);
        match key {
            b"path" => self.path = Some(value.to_vec()),
            b"linkpath" => self.link = Some(value.to_vec()),
            b"size" => self.bytes = Some(text.ok()?.parse().ok()?),
            b"uid" => self.uid = Some(text.ok()?.parse().ok().filter(|id| *id != u32::MAX)?),
            b"gid" => self.gid = Some(text.ok()?.parse().ok().filter(|id| *id != u32::MAX)?),
            b"mtime" => self.mtime = Some(time(text.ok()?)?),
            b"GNU.sparse.major" => self.sparse_major = Some(value.to_vec()),
            b"GNU.sparse.map" | b"GNU.sparse.numblocks" => {
                self.sparse_major.get_or_insert_with(|| b"0".to_vec());
            }
            b"GNU.sparse.name" => self.sparse_path = Some(value.to_vec()),
            b"GNU.sparse.realsize" => self.sparse_bytes = Some(text.ok()?.parse().ok()?),
            _ => {
                if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                    self.attributes.push((name.to_vec(), value.to_vec()));
                }
            }
        }
        Some(())
    }
}

/// `1700000000.25`, perhaps with a minus before it.
fn time(text: &str) -> Option<Time> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let (seconds, nanoseconds) = (seconds.parse::<i64>().ok()?, digits.parse::<u32>().ok()?);
    if !text.starts_with('-') || nanoseconds == 0 {
        return Some(Time { seconds, nanoseconds });
    }
    Some(Time { seconds: seconds.checked_sub(1)?, nanoseconds: 1_000_000_000 - nanoseconds })
}

/// A number of a header: octal digits, or binary after a set first bit. An empty field is 0.
fn number(field: &[u8]) -> Option<i64> {
    if field[0] & 0x80 != 0 {
        // The second bit is the sign.
        let start = i64::from((field[0] << 1).cast_signed() >> 1);
        return field[1..]
            .iter()
            .try_fold(start, |value, byte| Some(value.checked_mul(256)? | i64::from(*byte)));
    }
    let digits = field.trim_ascii_start().split(|byte| matches!(byte, 0 | b' ')).next().unwrap_or_default();
    if digits.is_empty() {
        return Some(0);
    }
    i64::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok().filter(|value| *value >= 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_octal_or_binary() {
        assert_eq!(number(b"0000644\0"), Some(0o644));
        assert_eq!(number(b"   644 \0"), Some(0o644));
        assert_eq!(number(b"\0\0\0\0\0\0\0\0"), Some(0));
        assert_eq!(number(b"77777777777\0"), Some(0o77_777_777_777));
        assert_eq!(number(b"\x80\0\0\0\0\0\0\x02\0\0\0\0"), Some(0x2_0000_0000));
        assert_eq!(number(b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xfe"), Some(-2));
        assert_eq!(number(b"\x80\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"), None);
        assert_eq!(number(b"12x4567\0"), None);
        assert_eq!(number(b"-1\0\0\0\0\0\0"), None);
    }

    #[test]
    fn times_have_fractions() {
        let time = |text| time(text).map(|time| (time.seconds, time.nanoseconds));
        assert_eq!(time("1700000000.25"), Some((1_700_000_000, 250_000_000)));
        assert_eq!(time("-1.5"), Some((-2, 500_000_000)));
        assert_eq!(time("7"), Some((7, 0)));
        assert_eq!(time("7.0000000001"), Some((7, 0)));
        assert_eq!(time("x"), None);
    }
}

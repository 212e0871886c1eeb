//! Detects how an archive is compressed. Its first bytes decide, because names and media types are often wrong.

use std::io::{self, BufRead, BufReader, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use lzma_rust2::XzReader;

use super::Refusal;
use super::source::Stop;

/// The most history that a decoder may keep. The strongest presets of `xz` and `zstd` use 64 and 128 MiB.
const WINDOW_BYTES_MAX: u32 = 256 << 20;

type Input = BufReader<Box<dyn Read + Send>>;

/// Returns the decompressed bytes.
pub(super) fn decode(mut input: Input) -> io::Result<Box<dyn Read + Send>> {
    let unsupported = |name| Err(io::Error::other(Stop::Refused(Refusal::Compression(name))));
    Ok(match input.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(Members::new(input, GzDecoder::new, GzDecoder::into_inner)),
        // With the start of a block or of the end marker, because a plain archive may start with a file named `BZh`.
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31 | 0x17, 0x41 | 0x72, ..] => {
            Box::new(Members::new(input, BzDecoder::new, BzDecoder::into_inner))
        }
        [0xfd, b'7', b'z', b'X', b'Z', ..] => {
            Box::new(XzReader::new_mem_limit(input, true, WINDOW_BYTES_MAX >> 10))
        }
        // A frame, or a skippable frame, with which `pzstd` starts.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
            decoder.window_log_max(WINDOW_BYTES_MAX.ilog2())?;
            Box::new(decoder)
        }
        [0x04, 0x22, 0x4d, 0x18, ..] => return unsupported("lz4"),
        [b'L', b'Z', b'I', b'P', 1, ..] => return unsupported("lzip"),
        [b'7', b'z', 0xbc, 0xaf, ..] => return unsupported("7z"),
        [0x1f, 0x9d, ..] => return unsupported("compress"),
        _ => Box::new(input),
    })
}

/// Concatenated gzip or bzip2 streams, as `pbzip2` and eStargz write them. The libraries' own readers for those fail at the
/// zeroes with which `bsdtar` pads its output.
struct Members<D> {
    member: Option<D>,
    open: fn(Input) -> D,
    close: fn(D) -> Input,
}

impl<D> Members<D> {
    fn new(input: Input, open: fn(Input) -> D, close: fn(D) -> Input) -> Self {
        Self { member: Some(open(input)), open, close }
    }
}

impl<D: Read> Read for Members<D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let read = member.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            let mut input = (self.close)(self.member.take().expect("it was just read"));
            if !matches!(input.fill_buf()?, [] | [0, ..]) {
                self.member = Some((self.open)(input));
            }
        }
        Ok(0)
    }
}

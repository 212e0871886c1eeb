//! Turns a fuzzer's input into a tar archive with valid header checksums.

use tar::Header;

const BLOCK: usize = 512;
/// Few names, so that entries often refer to each other, and to what the jail has outside the target.
const NAMES: [&str; 14] = [
    "a",
    "b",
    "c",
    "",
    ".",
    "..",
    "outside",
    "file",
    "jobs",
    "other",
    ".wh.a",
    ".wh..",
    ".wh..wh..opq",
    "\0",
];
const FLAGS: &[u8] = b"0001122255346xxxLKgSD";
const KEYS: [&str; 14] = [
    "path",
    "linkpath",
    "size",
    "uid",
    "gid",
    "mtime",
    "GNU.sparse.major",
    "GNU.sparse.name",
    "GNU.sparse.realsize",
    "SCHILY.xattr.user.a",
    "SCHILY.xattr.user.",
    "SCHILY.xattr.user.overlay.opaque",
    "SCHILY.xattr.trusted.overlay.redirect",
    "SCHILY.xattr.security.capability",
];
const NUMBERS: [&str; 9] = [
    "0",
    "1",
    "512",
    "65536",
    "4294967295",
    "9223372036854775807",
    "9223372036854775808",
    "-1.5",
    "1.000000001",
];

/// An input that starts with a tar header is an archive. Any other is a compact list of entries, because mutations of whole
/// archives seldom keep their alignment or relate two entries.
pub(crate) fn archive(input: &[u8]) -> Option<Vec<u8>> {
    let mut archive = if is_header(input) { input.to_vec() } else { Entries(input).archive() };
    // Decompression is the work of libraries, and has its own memory limit.
    if archive.starts_with(b"BZh") || !archive[..4].iter().all(|byte| byte.is_ascii_graphic() || *byte == 0) {
        return None;
    }
    for block in archive.chunks_exact_mut(BLOCK).filter(|block| is_header(block)) {
        let mut header = Header::new_old();
        header.as_mut_bytes().copy_from_slice(block);
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
    Some(archive)
}

fn is_header(block: &[u8]) -> bool {
    block.get(257..262) == Some(b"ustar")
}

/// The unread part of a list of entries. Zeroes follow its end.
struct Entries<'a>(&'a [u8]);

impl Entries<'_> {
    fn archive(mut self) -> Vec<u8> {
        let mut archive = Vec::new();
        for _ in 0..32 {
            if !self.0.is_empty() {
                self.entry(&mut archive);
            }
        }
        archive.resize(archive.len() + 2 * BLOCK, 0);
        archive
    }

    fn entry(&mut self, archive: &mut Vec<u8>) {
        let (flag, mut header) = (self.choose(FLAGS), Header::new_gnu());
        let old = header.as_old_mut();
        old.linkflag = [flag];
        old.name.iter_mut().zip(self.path()).for_each(|(to, from)| *to = from);
        if matches!(flag, b'1' | b'2') {
            old.linkname.iter_mut().zip(self.path()).for_each(|(to, from)| *to = from);
        }
        let data = match flag {
            b'x' => self.record(),
            b'L' | b'K' => self.path(),
            b'0' | b'g' | b'S' | b'D' => self.data(),
            _ => Vec::new(),
        };
        header.set_size(data.len() as u64);
        header.set_mode(self.choose(&[0o644, 0, 0o7777]));
        header.set_uid(self.choose(&[0, 1000, 70_000]));
        archive.extend_from_slice(header.as_bytes());
        archive.extend_from_slice(&data);
        archive.resize(archive.len().next_multiple_of(BLOCK), 0);
    }

    fn path(&mut self) -> Vec<u8> {
        let names = (0..=self.byte() % 5).map(|_| match self.byte() {
            // Around the limits of a name, of the depth and of a path.
            255 => format!(".wh.{}", "n".repeat(2 * usize::from(self.byte()))),
            254 => "n".repeat(20 * usize::from(self.byte())),
            253 => "d/".repeat(self.byte().into()),
            index => NAMES[usize::from(index) % NAMES.len()].to_owned(),
        });
        Vec::from_iter(names).join("/").into_bytes()
    }

    /// One record of a pax header.
    fn record(&mut self) -> Vec<u8> {
        let key = self.choose(&KEYS);
        let value = match self.byte() % 3 {
            0 => self.choose(&NUMBERS).into(),
            1 => self.path(),
            _ => self.data(),
        };
        let length = "00000 =\n".len() + key.len() + value.len();
        [format!("{length:05} {key}=").as_bytes(), &value, b"\n"].concat()
    }

    /// Bytes of the input, or the content of a sparse file with one extent.
    fn data(&mut self) -> Vec<u8> {
        let length = usize::from(self.byte());
        if length < 200 {
            return (0..length % 32).map(|_| self.byte()).collect();
        }
        let mut data = format!("1\n{}\n1\n", self.choose(&NUMBERS)).into_bytes();
        data.resize(BLOCK + 1, b'x');
        data
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::from(self.byte()) % choices.len()]
    }

    fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or_default()
    }
}

//! Adds libraries to glibc's `ld.so.cache`, without running `ldconfig` on an image's files. No I/O.
//!
//! The file has a header, entries in descending order of their names, strings and optional extensions. Offsets count from the header.

use std::cmp::Reverse;
use std::ffi::CStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

pub(crate) const PATH: &str = "/etc/ld.so.cache";

const MAGIC: &[u8] = b"glibc-ld.so.cache1.1";
/// Before glibc 2.32 a table in an older format came first. No loader needs it.
const OLD_MAGIC: &[u8] = b"ld.so-1.7.0";
const HEADER_BYTES: usize = 48;
const ENTRY_BYTES: usize = 24;
/// Fields of the header.
const COUNT: usize = 20;
const STRING_BYTES: usize = 24;
const EXTENSIONS: usize = 32;
/// The extension that lists the names of `glibc-hwcaps` directories.
const HWCAPS_TAG: usize = 1;
const EXTENSIONS_MAX: usize = 8;
/// A 64-bit library of this architecture.
const FLAGS: usize = if cfg!(target_arch = "aarch64") { 0x0a03 } else { 0x0303 };

/// The cache with `libraries` ahead of others of the same name. `None` if it has an unknown format.
pub(super) fn with_libraries<'a>(cache: &[u8], libraries: impl Iterator<Item = &'a Path>) -> Option<Vec<u8>> {
    let start =
        if cache.starts_with(OLD_MAGIC) { (16 + 12 * word(cache, 12)?).next_multiple_of(8) } else { 0 };
    let cache = cache.get(start..).filter(|it| it.starts_with(MAGIC))?;
    let end = HEADER_BYTES + ENTRY_BYTES * word(cache, COUNT)?;
    let (own, _) = cache.get(HEADER_BYTES..end)?.as_chunks::<ENTRY_BYTES>();

    let mut added = Vec::from_iter(
        libraries.filter_map(|it| Some((it.file_name()?.as_bytes(), it.as_os_str().as_bytes()))),
    );
    added.sort_by_cached_key(|(name, _)| Reverse(sort_key(name)));
    let mut next_string = end + ENTRY_BYTES * added.len();
    let mut strings = Vec::from_iter(added.iter().flat_map(|(_, path)| path.iter().copied().chain([0])));
    strings.resize(strings.len().next_multiple_of(8), 0);
    let shift = next_string + strings.len() - end;

    let mut entries = own.to_vec();
    for entry in &mut entries {
        increase(entry, 4, shift)?;
        increase(entry, 8, shift)?;
    }
    let key_of = |entry: &[u8]| {
        let rest = cache.get(word(entry, 4)?..)?;
        Some(sort_key(CStr::from_bytes_until_nul(rest.get(..256).unwrap_or(rest)).ok()?.to_bytes()))
    };
    for (earlier, (name, path)) in added.iter().enumerate() {
        let mut entry = [0; ENTRY_BYTES];
        for (at, value) in [(0, FLAGS), (4, next_string + path.len() - name.len()), (8, next_string)] {
            increase(&mut entry, at, value)?;
        }
        let key = Some(sort_key(name));
        entries.insert(earlier + own.partition_point(|it| key_of(it) > key), entry);
        next_string += path.len() + 1;
    }

    let mut result = [&cache[..HEADER_BYTES], entries.as_flattened(), &strings, &cache[end..]].concat();
    increase(&mut result, COUNT, added.len())?;
    increase(&mut result, STRING_BYTES, strings.len())?;
    if word(cache, EXTENSIONS)? != 0 {
        // Behind an older table, extensions count from elsewhere.
        (start == 0).then(|| move_extensions(&mut result, shift))??;
    }
    Some(result)
}

/// Corrects the offsets of extensions that have moved: a count, then each one's tag, flags, offset and size.
fn move_extensions(cache: &mut [u8], shift: usize) -> Option<()> {
    let table = increase(cache, EXTENSIONS, shift)?;
    let count = word(cache, table + 4).filter(|it| *it <= EXTENSIONS_MAX)?;
    for section in (table + 8..).step_by(16).take(count) {
        let data = increase(cache, section + 8, shift)?;
        if word(cache, section)? == HWCAPS_TAG {
            for name in (data..data + word(cache, section + 12)?).step_by(4) {
                increase(cache, name, shift)?;
            }
        }
    }
    Some(())
}

/// The loader compares numbers by their value, and puts them after all other characters.
fn sort_key(name: &[u8]) -> Vec<(bool, u64)> {
    let part = |run: &[u8]| match str::from_utf8(run).ok().and_then(|it| it.parse().ok()) {
        Some(number) => (true, number),
        None => (false, run[0].into()),
    };
    name.chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit()).map(part).collect()
}

fn word(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

/// Returns the new value.
fn increase(bytes: &mut [u8], at: usize, by: usize) -> Option<usize> {
    let value = word(bytes, at)? + by;
    bytes[at..at + 4].copy_from_slice(&u32::try_from(value).ok()?.to_ne_bytes());
    Some(value)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    fn sh(dir: &Path, script: &str) -> String {
        let ran = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
        String::from_utf8(ran.stdout).unwrap()
    }

    #[test]
    fn ldconfig_lists_the_same_libraries_as_in_a_cache_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let expected = sh(
            dir.path(),
            r#"mkdir -p own/glibc-hwcaps/x86-64-v2 driver; touch conf
            for file in own/liba.so.9 own/glibc-hwcaps/x86-64-v2/liba.so.9 own/libb.so own/libb-x.so own/libb2.so \
                driver/liba.so.10 driver/libb.so driver/liba.so.2; do cc -shared -nostdlib -x c /dev/null -o $file; done
            /sbin/ldconfig -X -r . -f /conf -C /before /own; /sbin/ldconfig -X -r . -f /conf -C /expected /driver /own
            /sbin/ldconfig -p -C expected | tail -n +2"#,
        );
        assert_eq!(expected.matches("=> /driver/").count(), 3, "{expected}");
        let added =
            || ["/driver/liba.so.2", "/driver/libb.so", "/driver/liba.so.10"].into_iter().map(Path::new);
        let before = fs::read(dir.path().join("before")).unwrap();
        fs::write(dir.path().join("merged"), with_libraries(&before, added()).unwrap()).unwrap();
        assert_eq!(sh(dir.path(), "/sbin/ldconfig -p -C merged | tail -n +2"), expected);

        let mut plain = before.clone();
        plain[EXTENSIONS..EXTENSIONS + 4].fill(0);
        let old = [OLD_MAGIC, &[0], &1_u32.to_ne_bytes(), &[0; 16], &plain].concat();
        assert_eq!(with_libraries(&old, added()).unwrap(), with_libraries(&plain, added()).unwrap());

        // An image's author controls every byte.
        for at in 0..before.len() {
            let mut damaged = before.clone();
            damaged[at] = 0xff;
            for cache in [&damaged, &before[..at]] {
                assert!(with_libraries(cache, added()).is_none_or(|it| it.len() < 2 * before.len()));
            }
        }
    }
}

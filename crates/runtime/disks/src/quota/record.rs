//! Which number the limit of each key has, written down before the limit is made.
//!
//! A record is a symbolic link, named by its key in 16 hexadecimal digits, whose target is the number: it is there whole
//! or not at all, and takes one system call.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::quota::Error;

/// The directory with the records.
pub(crate) struct Records(PathBuf);

impl Records {
    pub(crate) fn open(directory: &Path) -> Result<Self, Error> {
        std::fs::create_dir_all(directory).map_err(Error::path("create directory", directory))?;
        Ok(Self(directory.to_owned()))
    }

    pub(crate) fn read(&self) -> Result<BTreeMap<u64, u32>, Error> {
        let mut found = BTreeMap::new();
        for entry in std::fs::read_dir(&self.0).map_err(Error::path("read directory", &self.0))? {
            let file = entry.map_err(Error::path("read directory", &self.0))?.path();
            let target = std::fs::read_link(&file).map_err(Error::path("read record", &file))?;
            let key = file.file_name().and_then(|name| u64::from_str_radix(name.to_str()?, 16).ok());
            let number = target.to_str().and_then(|text| text.parse().ok());
            let (Some(key), Some(number)) = (key, number) else {
                let source = io::Error::new(io::ErrorKind::InvalidData, format!("not a record: {target:?}"));
                return Err(Error::Path { operation: "read record", path: file, source });
            };
            found.insert(key, number);
        }
        Ok(found)
    }

    pub(crate) fn write(&self, key: u64, number: u32) -> Result<(), Error> {
        let file = self.file(key);
        symlink(number.to_string(), &file).map_err(Error::path("write record", file))
    }

    pub(crate) fn remove(&self, key: u64) -> Result<(), Error> {
        let file = self.file(key);
        match std::fs::remove_file(&file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Error::path("remove record", file)(error))
            }
            _ => Ok(()),
        }
    }

    fn file(&self, key: u64) -> PathBuf {
        self.0.join(format!("{key:016x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let directory = tempfile::tempdir().unwrap();
        let records = Records::open(&directory.path().join("new")).unwrap();
        records.write(0, 1).unwrap();
        records.write(u64::MAX, u32::MAX).unwrap();
        assert_eq!(records.read().unwrap(), BTreeMap::from([(0, 1), (u64::MAX, u32::MAX)]));
        records.remove(0).unwrap();
        records.remove(0).unwrap();
        assert_eq!(records.read().unwrap(), BTreeMap::from([(u64::MAX, u32::MAX)]));
    }

    #[test]
    fn what_is_no_record_is_named() {
        for (name, text) in [("x", "1"), ("1", "x"), ("1", "-1"), ("1", "4294967296")] {
            let directory = tempfile::tempdir().unwrap();
            let records = Records::open(directory.path()).unwrap();
            symlink(text, directory.path().join(name)).unwrap();
            let error = records.read().expect_err(text);
            assert!(error.to_string().ends_with(name), "{error}");
        }
    }
}

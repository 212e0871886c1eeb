//! Searches the times of one log file, in the format of the executor's `times` module.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use proffer_wire::admin::v1::LogTime;

const RECORD_BYTES: u64 = 16;

pub(crate) struct Times(pub(crate) File);

pub(crate) fn decode(record: [u8; 16]) -> LogTime {
    let record = u128::from_be_bytes(record);
    LogTime { written_ms: (record >> 64) as u64, offset: record as u64 }
}

impl Times {
    fn read(&self, records: Range<u64>) -> io::Result<Vec<LogTime>> {
        let mut bytes = vec![[0; 16]; records.end.saturating_sub(records.start) as usize];
        self.0.read_exact_at(bytes.as_flattened_mut(), records.start * RECORD_BYTES)?;
        Ok(bytes.into_iter().map(decode).collect())
    }

    /// The first record that matches, with its position. All later ones must match too.
    pub(crate) fn find(&self, matches: impl Fn(LogTime) -> bool) -> io::Result<(u64, Option<LogTime>)> {
        let (mut low, mut high, mut found) = (0, self.0.metadata()?.len() / RECORD_BYTES, None);
        while low < high {
            let middle = u64::midpoint(low, high);
            match self.read(middle..middle + 1)?.pop().filter(|it| matches(*it)) {
                None => low = middle + 1,
                record => (high, found) = (middle, record),
            }
        }
        Ok((low, found))
    }

    /// The records that cover some offsets.
    pub(crate) fn of(&self, offsets: &Range<u64>) -> io::Result<Vec<LogTime>> {
        let first = self.find(|it| it.offset > offsets.start)?.0.saturating_sub(1);
        self.read(first..self.find(|it| it.offset >= offsets.end)?.0)
    }
}

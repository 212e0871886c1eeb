//! Sets of array indexes, kept as ranges.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The last index of each range, by its first. Ranges neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Indexes(BTreeMap<u32, u32>);

impl Indexes {
    /// The end of the range that contains `index`.
    pub(crate) fn range_end(&self, index: u32) -> Option<u32> {
        self.0.range(..=index).next_back().map(|(_, last)| *last).filter(|last| *last >= index)
    }

    pub(crate) fn contains(&self, index: u32) -> bool {
        self.range_end(index).is_some()
    }

    pub(crate) fn insert(&mut self, index: u32) {
        if self.contains(index) {
            return;
        }
        let last = self.0.remove(&(index + 1)).unwrap_or(index);
        match self.0.range_mut(..index).next_back() {
            Some((_, end)) if *end + 1 == index => *end = last,
            _ => _ = self.0.insert(index, last),
        }
    }

    pub(crate) fn count(&self) -> u32 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }
}

/// As in `4,7-9`. The precision limits the number of ranges.
impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            if Some(at) == f.precision() {
                return f.write_str(",...");
            }
            write!(f, "{}{first}", if at == 0 { "" } else { "," })?;
            if last > first {
                write!(f, "-{last}")?;
            }
        }
        Ok(())
    }
}

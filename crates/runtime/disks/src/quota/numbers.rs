//! Which number a limit gets: the id of a project, or of a quota group.
//!
//! The numbers of a disk are shared with other programs, and with other agents that have directories there. Docker and
//! Kubernetes count up from small ones, so ours begin far above. Each agent has a part of the range, which follows from
//! its directory, because two that looked for a free number at the same moment would find the same one.

use std::collections::BTreeSet;

use crate::quota::Error;

const FIRST: u32 = 0x5000_0000;
const PARTS: u64 = 1 << 11;
/// More than an agent ever has directories.
const PART: u32 = 1 << 18;

pub(crate) struct Numbers {
    first: u32,
    next: u32,
    taken: BTreeSet<u32>,
    /// Those that were given back. They come first, the latest before all: xfs keeps a place on disk for every number that
    /// was ever used.
    free: Vec<u32>,
}

impl Numbers {
    /// `seed` chooses the part.
    pub(crate) fn new(seed: u64, taken: impl IntoIterator<Item = u32>) -> Self {
        let first = FIRST + (seed % PARTS) as u32 * PART;
        Self { first, next: 0, taken: taken.into_iter().collect(), free: Vec::new() }
    }

    /// Takes a number that is nobody else's, which `is_free` knows.
    pub(crate) fn take(&mut self, is_free: impl Fn(u32) -> Result<bool, Error>) -> Result<u32, Error> {
        while let Some(number) = self.free.pop() {
            if is_free(number)? {
                self.taken.insert(number);
                return Ok(number);
            }
        }
        for _ in 0..PART {
            let number = self.first + self.next;
            self.next = (self.next + 1) % PART;
            if !self.taken.contains(&number) && is_free(number)? {
                self.taken.insert(number);
                return Ok(number);
            }
        }
        Err(Error::Full(PART))
    }

    pub(crate) fn give_back(&mut self, number: u32) {
        if self.taken.remove(&number) {
            self.free.push(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_used_again_and_never_twice() {
        let mut numbers = Numbers::new(PARTS + 1, [FIRST + PART + 1]);
        let take = |numbers: &mut Numbers| numbers.take(|number| Ok(number != FIRST + PART + 2)).unwrap();
        assert_eq!([take(&mut numbers), take(&mut numbers)], [FIRST + PART, FIRST + PART + 3]);
        numbers.give_back(FIRST + PART);
        numbers.give_back(FIRST + PART);
        assert_eq!([take(&mut numbers), take(&mut numbers)], [FIRST + PART, FIRST + PART + 4]);
        // Taken by another program since.
        numbers.give_back(FIRST + PART);
        assert_eq!(numbers.take(|number| Ok(number != FIRST + PART)).unwrap(), FIRST + PART + 5);
    }

    #[test]
    fn a_full_range_is_an_error() {
        let mut numbers = Numbers::new(u64::MAX, []);
        assert!(matches!(numbers.take(|_| Ok(false)), Err(Error::Full(PART))));
        let last = numbers.take(|number| Ok(number == numbers_last())).unwrap();
        assert_eq!(last, numbers_last());
    }

    fn numbers_last() -> u32 {
        FIRST + (PARTS as u32 * PART - 1)
    }
}

//! A bounded set of what is kept for reuse.

use std::collections::HashMap;
use std::hash::Hash;

/// Values by key, of which the one that has not been used for longest goes first.
pub(super) struct Kept<K, V> {
    entries: HashMap<K, (u64, V)>,
    uses: u64,
    most: usize,
}

impl<K: Hash + Eq + Clone, V> Kept<K, V> {
    pub(super) fn new(most: usize) -> Self {
        Kept { entries: HashMap::new(), uses: 0, most }
    }

    pub(super) fn get(&mut self, key: &K) -> Option<&mut V> {
        self.uses += 1;
        let (used, value) = self.entries.get_mut(key)?;
        *used = self.uses;
        Some(value)
    }

    /// Makes room for one more: returns what has to go.
    pub(super) fn evict(&mut self) -> Option<V> {
        if self.entries.len() < self.most {
            return None;
        }
        let oldest = self.entries.iter().min_by_key(|(_, (used, _))| *used).map(|(key, _)| key.clone())?;
        self.entries.remove(&oldest).map(|(_, value)| value)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.uses += 1;
        self.entries.insert(key, (self.uses, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_used_for_longest_goes() {
        let mut kept = Kept::new(2);
        kept.insert('a', 1);
        kept.insert('b', 2);
        assert_eq!(kept.get(&'a'), Some(&mut 1));
        assert_eq!(kept.evict(), Some(2));
        assert_eq!(kept.evict(), None);
        kept.insert('c', 3);
        assert_eq!(kept.get(&'b'), None);
        assert_eq!(kept.evict(), Some(1));
    }
}

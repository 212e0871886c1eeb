//! The limits of a node's containers.

use std::collections::{BTreeMap, VecDeque};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::quota::limiter::Limiter;
use crate::quota::numbers::Numbers;
use crate::quota::record::Records;
use crate::quota::{Error, Kind, kind, open};

/// How many released keys are looked at for each new one: more than one, so that they do not pile up.
const LOOKED_AT: usize = 2;

/// Limits what containers write to one disk. May be shared by threads.
pub struct Quotas {
    kind: Kind,
    limiter: Option<Box<dyn Limiter>>,
    records: Records,
    state: Mutex<State>,
}

struct State {
    keys: BTreeMap<u64, Limited>,
    numbers: Numbers,
    /// The released keys, those first that were not looked at for longest.
    released: VecDeque<u64>,
}

#[derive(Clone, Copy)]
struct Limited {
    number: u32,
    released: bool,
}

impl Quotas {
    /// Finds out what the disk with `work` can do, and what an earlier life of the agent has left there. `record` is a
    /// directory of its own for the latter, which should be on the same disk, since limits survive a restart of the machine.
    ///
    /// # Errors
    /// If a directory cannot be used. A disk that limits nothing is no error.
    pub fn open(work: &Path, record: &Path) -> Result<Self, Error> {
        let records = Records::open(record)?;
        let found = records.read()?;
        let (kind, limiter) = kind::find(work)?;
        let stat = rustix::fs::fstat(open(work)?.as_fd()).map_err(Error::path("look at", work))?;
        let numbers = Numbers::new(stat.st_ino, found.values().copied());
        let keys =
            found.into_iter().map(|(key, number)| (key, Limited { number, released: false })).collect();
        let state = Mutex::new(State { keys, numbers, released: VecDeque::new() });
        Ok(Self { kind, limiter, records, state })
    }

    /// What limits here.
    pub fn kind(&self) -> &Kind {
        &self.kind
    }

    /// Lets `dirs` together hold `bytes`, and the same share of the files that the disk can have. Another call with the same
    /// key changes the limit, and may add directories.
    ///
    /// Directories must be empty unless they have the key already. Open them after this call, because btrfs replaces them by
    /// others with the same name, owner and mode.
    ///
    /// # Errors
    /// If the disk limits nothing, a directory has files, or the kernel refuses. Some directories may have the limit then, and
    /// on btrfs one may be missing: release the key and remove them.
    pub fn limit(&self, key: u64, dirs: &[&Path], bytes: u64) -> Result<(), Error> {
        let limiter = self.limiter()?;
        let state = &mut *self.lock();
        for _ in 0..LOOKED_AT.min(state.released.len()) {
            if let Some(released) = state.released.pop_front() {
                // What could not be removed is tried again later.
                let _ = self.collect(limiter, state, released);
            }
        }
        let known = state.keys.get(&key).copied();
        let number = match known {
            Some(limited) => limited.number,
            None => {
                let number = state.numbers.take(|number| limiter.is_free(number))?;
                if let Err(error) = self.records.write(key, number) {
                    state.numbers.give_back(number);
                    return Err(error);
                }
                number
            }
        };
        if known.is_some_and(|limited| limited.released) {
            state.released.retain(|released| *released != key);
        }
        state.keys.insert(key, Limited { number, released: false });
        let limited = limiter.add(number, dirs).and_then(|()| limiter.limit(number, bytes));
        if limited.is_err() && known.is_none() {
            state.keys.insert(key, Limited { number, released: true });
            // The first error is the one that helps.
            let _ = self.collect(limiter, state, key);
        }
        limited
    }

    /// The bytes that a key's directories use now. `None` if it has none, or the disk does not count.
    pub fn usage(&self, key: u64) -> Option<u64> {
        let number = self.lock().keys.get(&key)?.number;
        self.limiter.as_ref()?.usage(number).ok()
    }

    /// Says that nothing will be written for a key any more. Its directories may stay, and count until they are removed. The
    /// limit then ends by itself, at the latest when [`list`](Self::list) is called. Nothing happens if the key is not known.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn release(&self, key: u64) -> Result<(), Error> {
        let Some(limiter) = self.limiter.as_deref() else { return Ok(()) };
        let state = &mut *self.lock();
        match state.keys.get_mut(&key) {
            Some(limited) if !limited.released => {
                limited.released = true;
                self.collect(limiter, state, key)
            }
            _ => Ok(()),
        }
    }

    /// The keys that have something here, released or not.
    pub fn list(&self) -> Vec<u64> {
        let state = &mut *self.lock();
        if let Some(limiter) = self.limiter.as_deref() {
            for released in std::mem::take(&mut state.released) {
                // What could not be removed is still there, and its key in the list.
                let _ = self.collect(limiter, state, released);
            }
        }
        state.keys.keys().copied().collect()
    }

    /// Forgets a released key if its directories are gone, or else looks again later.
    fn collect(&self, limiter: &dyn Limiter, state: &mut State, key: u64) -> Result<(), Error> {
        let Some(&Limited { number, released: true }) = state.keys.get(&key) else { return Ok(()) };
        // An error may pass, too.
        state.released.push_back(key);
        if limiter.end(number)? {
            self.records.remove(key)?;
            state.released.pop_back();
            state.keys.remove(&key);
            state.numbers.give_back(number);
        }
        Ok(())
    }

    fn limiter(&self) -> Result<&dyn Limiter, Error> {
        let unsupported = || Error::Unsupported(self.kind.to_string());
        self.limiter.as_deref().ok_or_else(unsupported)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

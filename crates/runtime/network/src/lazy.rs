//! The [`Maker`] of an agent, which is opened when it is first needed.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use crate::{Error, Ipv4Net, LinkLocal, Maker, Options, Watch};

/// Shared by the containerizer and the agent's task that installs named networks. Cheap to clone.
#[derive(Clone, Default)]
pub struct LazyMaker(Arc<Mutex<Option<Opened>>>, LinkLocal);

type Opened = (Arc<Maker>, Watch);

impl LazyMaker {
    /// The maker. The first call opens it, and starts to repair what other programs change.
    ///
    /// # Errors
    /// See [`Maker::open`].
    pub fn open(&self, options: &Options) -> Result<Arc<Maker>, Error> {
        let mut opened = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((maker, _)) = &*opened {
            return Ok(maker.clone());
        }
        let maker = Arc::new(Maker::open(Options { link_local: self.1.clone(), ..options.clone() })?);
        *opened = Some((maker.clone(), maker.watch()?));
        Ok(maker)
    }

    /// Sets [`Options::link_local`], also for running containers.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn open_link_local(&self, open: &[Ipv4Net]) -> Result<(), Error> {
        let before = self.1.get();
        self.1.set(open);
        let maker = (self.1.get() != before).then(|| self.get()).flatten();
        maker.map_or(Ok(()), |maker| maker.rewrite_rules()).inspect_err(|_| self.1.set(&before))
    }

    /// The maker, if it is open.
    pub fn get(&self) -> Option<Arc<Maker>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(|(maker, _)| maker.clone())
    }
}

impl fmt::Debug for LazyMaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LazyMaker")
    }
}

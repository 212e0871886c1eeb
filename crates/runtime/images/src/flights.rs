//! Work that several callers wait for, done once.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::Error;

/// Work under way, by what it is for.
pub(crate) struct Flights<K, T, P, E = Error>(Mutex<Known<K, T, P, E>>);

type Known<K, T, P, E> = HashMap<K, Weak<Flight<T, P, E>>>;

/// One piece of work. It is given up when nobody waits for it any more.
pub(crate) struct Flight<T, P, E = Error> {
    /// What it is done with: who has another source can try that one after a failure.
    source: String,
    pub(crate) progress: Arc<P>,
    outcome: watch::Receiver<Option<Result<T, E>>>,
    task: AbortHandle,
}

impl<T, P, E> Drop for Flight<T, P, E> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<K, T, P, E> Default for Flights<K, T, P, E> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K, T, P, E> Flights<K, T, P, E>
where
    K: Clone + Eq + std::hash::Hash + Send + 'static,
    T: Clone + Send + Sync + 'static,
    P: Default + Send + Sync + 'static,
    E: Clone + Send + Sync + 'static,
{
    /// Joins the work for `key`, or begins it.
    ///
    /// Earlier work can end at any moment before this call. So that it is not done again, work stores its result before it
    /// ends. And the store is searched by the work itself, or under a lock that is held across this call.
    pub(crate) fn join<F>(
        self: &Arc<Self>,
        key: K,
        source: &str,
        work: impl FnOnce(Arc<P>) -> F,
    ) -> Arc<Flight<T, P, E>>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut flights = self.0.lock().expect("no panic inside");
        if let Some(flight) = flights.get(&key).and_then(Weak::upgrade) {
            return flight;
        }
        flights.retain(|_, flight| flight.strong_count() > 0);
        let progress = Arc::new(P::default());
        let (done, outcome) = watch::channel(None);
        let work = work(Arc::clone(&progress));
        let (all, own) = (Arc::clone(self), key.clone());
        let task = tokio::spawn(async move {
            let result = work.await;
            // Whoever comes now looks for the result in the store, or tries again.
            all.0.lock().expect("no panic inside").remove(&own);
            done.send_replace(Some(result));
        });
        let flight =
            Arc::new(Flight { source: source.to_owned(), progress, outcome, task: task.abort_handle() });
        flights.insert(key, Arc::downgrade(&flight));
        flight
    }
}

impl<T: Clone, P, E: Clone> Flight<T, P, E> {
    /// Waits for the end.
    pub(crate) async fn outcome(&self) -> Result<T, E> {
        let mut outcome = self.outcome.clone();
        let ended = outcome.wait_for(Option::is_some).await.expect("the task ends with an outcome");
        ended.clone().expect("waited for")
    }

    /// Whether somebody with this source can do no better than the work did.
    pub(crate) fn is_from(&self, source: &str) -> bool {
        self.source == source
    }
}

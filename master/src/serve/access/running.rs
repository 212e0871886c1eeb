//! Changes that take longer than a client waits for one answer. They go on when it hangs up, and it asks again.

use std::sync::{Arc, Mutex, PoisonError};

use proffer_types::{MasterId, RequestId};
use tokio::sync::watch;
use tonic::Status;

/// What has become of a change, with the masters that it has left out; `None` while it goes on.
type Outcome = Option<Result<Vec<MasterId>, Status>>;

/// A change, by the request that began it.
type Last = (RequestId, watch::Receiver<Outcome>);

/// The last such change. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Running {
    last: Arc<Mutex<Option<Last>>>,
}

impl Running {
    /// Makes a change and waits for its end. The same request again makes no other one, but waits as well.
    pub(super) async fn once(
        &self,
        request: RequestId,
        change: impl Future<Output = Result<Vec<MasterId>, Status>> + Send + 'static,
    ) -> Result<Vec<MasterId>, Status> {
        let mut outcome = {
            let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
            match &*last {
                Some((known, outcome)) if *known == request => outcome.clone(),
                _ => {
                    let (done, outcome) = watch::channel(None);
                    tokio::spawn(async move { done.send_replace(Some(change.await)) });
                    last.insert((request, outcome)).1.clone()
                }
            }
        };
        let ended = outcome.wait_for(Option::is_some).await.map(|outcome| outcome.clone());
        ended.ok().flatten().unwrap_or_else(|| {
            Err(Status::internal("the change was interrupted, and its outcome is unknown"))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn who_asks_again_waits_for_the_same_change() {
        let (running, begun, go_on) =
            (Running::default(), Arc::new(AtomicU32::new(0)), Arc::new(Notify::new()));
        let change = || {
            let (begun, go_on) = (begun.clone(), go_on.clone());
            async move {
                begun.fetch_add(1, Ordering::SeqCst);
                go_on.notified().await;
                Err(Status::aborted("no"))
            }
        };
        {
            let mut first = std::pin::pin!(running.once(RequestId(1), change()));
            tokio::select! {
                biased;
                _ = &mut first => panic!("it waits"),
                () = tokio::task::yield_now() => {}
            }
        }
        go_on.notify_one();
        let again = running.once(RequestId(1), change()).await;
        assert_eq!(again.expect_err("as it was said").message(), "no");
        assert_eq!(begun.load(Ordering::SeqCst), 1);
    }
}

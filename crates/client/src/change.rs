//! Sends a change, and reports it when a failure leaves its outcome unknown.

use std::future::Future;
use std::sync::atomic::{AtomicU32, Ordering};

use tonic::{Response, Status};

use crate::admin::{AdminClient, Error};
use crate::channel::Channel;
use crate::core::{Failure, RefusedKind};
use crate::failure::failure;

const UNKNOWN: &str = ". The outcome is unknown: the change may have taken effect";

impl AdminClient {
    /// Like [`ask_any`](Self::ask_any), for a request that changes something.
    pub(crate) async fn ask_change<T, F>(
        &self,
        what: &'static str,
        call: impl Fn(Channel) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        // Attempts without a definite response, including those that timed out.
        let open = &AtomicU32::new(0);
        let counted = |channel| {
            open.fetch_add(1, Ordering::Relaxed);
            let attempt = call(channel);
            async move {
                let result = attempt.await;
                let is_open =
                    |status| matches!(failure(status), Failure::OutcomeUnknown | Failure::Transport(_));
                if !result.as_ref().is_err_and(is_open) {
                    open.fetch_sub(1, Ordering::Relaxed);
                }
                result
            }
        };
        let mut result = self.ask_any(what, counted).await;
        match &mut result {
            _ if open.load(Ordering::Relaxed) == 0 => {}
            Err(Error::Unavailable { masters, .. }) => {
                if let Some((_, why)) = masters.last_mut() {
                    why.push_str(UNKNOWN);
                }
            }
            // A retry is answered from the stored result, unless the change has locked out its own caller.
            Err(Error::Refused { refused, .. }) if refused.kind == RefusedKind::Denied => {
                refused.message.push_str(UNKNOWN);
            }
            _ => {}
        }
        result
    }
}

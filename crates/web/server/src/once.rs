//! Performs a form once, although a double click submits it twice.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode};
use proffer_types::Caller;

use super::problem::Problem;
use super::routes::{self, Call};
use super::{Fault, forms};

/// How long a repeated form gets the response of the first.
const REMEMBERED: Duration = Duration::from_secs(60);

/// When a form succeeded, and the headers of its redirect. Locked while the form is performed.
type Outcome = Arc<tokio::sync::Mutex<Option<(Instant, HeaderMap)>>>;
/// The caller, and the id of their request.
type Key = (Caller, [u8; 16]);

/// Recent submissions. They need no replication, because no other master accepts their tokens.
#[derive(Clone, Default)]
pub(super) struct Submissions(Arc<Mutex<BTreeMap<Key, Outcome>>>);

impl Submissions {
    fn outcome(&self, key: Key) -> Outcome {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, outcome| {
            Arc::strong_count(outcome) > 1
                || outcome
                    .try_lock()
                    .is_ok_and(|it| it.as_ref().is_some_and(|(at, _)| at.elapsed() < REMEMBERED))
        });
        all.entry(key).or_default().clone()
    }
}

/// Serves a form. One that has failed can be submitted again.
pub(super) async fn serve(call: Call) -> Result<Response, Fault> {
    // The form's handler reports an invalid token.
    let Ok(id) = forms::request_id(&call) else { return routes::serve(call).await };
    let outcome = call.web.submissions.outcome((call.connection.sight().caller().clone(), id));
    let mut outcome = outcome.lock_owned().await;
    if let Some((_, headers)) = &*outcome {
        return Ok((StatusCode::SEE_OTHER, headers.clone()).into_response());
    }
    // A task of its own, because the browser cancels the first request when it sends the second.
    let performed = tokio::spawn(async move {
        let response = routes::serve(call).await?;
        *outcome = (response.status() == StatusCode::SEE_OTHER)
            .then(|| (Instant::now(), response.headers().clone()));
        Ok(response)
    });
    performed.await.map_err(|_| Problem::new(500, "", "cannot perform the form: see the master's log"))?
}

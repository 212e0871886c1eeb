//! `/metrics`: this master's numbers in the Prometheus text format. A follower tells what it knows, and asks nobody.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, header};
use proffer_telemetry::metrics::CONTENT_TYPE;
use proffer_types::{Action, Sight};
use tokio::sync::Mutex;

use super::Fault;
use super::metrics_state::{Snapshot, catalogue};
use super::problem::Problem;
use crate::driver::Handle;
use crate::meter::Meter;

/// How long a text serves all who ask. It has sums over all tasks, and a dozen lines for each agent.
const FRESH: Duration = Duration::from_secs(1);

/// The last text, and when it was made.
#[derive(Clone, Default)]
pub(super) struct Page(Arc<Mutex<Option<(Instant, Bytes)>>>);

impl Page {
    pub(super) async fn serve(&self, handle: &Handle, sight: Sight) -> Result<Response, Fault> {
        let stops = || Problem::new(503, "STOPPING", "this master is shutting down");
        // Whoever comes meanwhile waits for the same text.
        let mut last = self.0.lock().await;
        let fresh = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH && sight.sees_all());
        let text = match fresh {
            Some((_, text)) => text.clone(),
            None if !sight.sees_all() => render(handle, sight).await.ok_or_else(stops)?,
            None => {
                let text = render(handle, sight).await.ok_or_else(stops)?;
                *last = Some((Instant::now(), text.clone()));
                text
            }
        };
        let mut response = Response::new(Body::from(text));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
        Ok(response)
    }
}

async fn render(handle: &Handle, sight: Sight) -> Option<Bytes> {
    let mut figures = handle.figures().await?;
    let view = handle.view(sight.clone(), false, 0).await.ok();
    let registry = match &view {
        Some(view) => view.registry.clone(),
        None => handle.registry(sight.clone()).await?,
    };
    figures.waits.retain(|role, _| sight.sees(Action::ViewFrameworks, role, || false));
    let snapshot = Snapshot { figures, registry, view };
    let meter = handle.meter().clone();
    // What is counted while this master works is counted for all roles.
    let counted =
        move |meter: &Meter| if sight.sees_all() { meter.catalogue().text() } else { String::new() };
    let text = move || counted(&meter) + &catalogue(&snapshot, &meter).text();
    tokio::task::spawn_blocking(text).await.ok().map(Bytes::from)
}

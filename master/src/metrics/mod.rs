//! `/metrics`: this master's numbers in the Prometheus text format. A follower tells what it knows, and asks nobody.

mod roles;
mod state;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proffer_types::{Action, Sight};
use tokio::sync::Mutex;

use crate::driver::Handle;
use crate::meter::Meter;
use state::{Snapshot, catalogue};

/// How long a text serves all who ask. It has sums over all tasks, and a dozen lines for each agent.
const FRESH: Duration = Duration::from_secs(1);

/// The last text, and when it was made.
#[derive(Clone, Default)]
pub(crate) struct Page(Arc<Mutex<Option<(Instant, Bytes)>>>);

impl Page {
    /// `None` during shutdown.
    pub(crate) async fn text(&self, handle: &Handle, sight: Sight) -> Option<Bytes> {
        // Concurrent requests wait for the same text.
        let mut last = self.0.lock().await;
        if !sight.sees_all() {
            return render(handle, sight).await;
        }
        if last.as_ref().is_none_or(|(at, _)| at.elapsed() >= FRESH) {
            let text = render(handle, sight).await?;
            *last = Some((Instant::now(), text));
        }
        last.as_ref().map(|(_, text)| text.clone())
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

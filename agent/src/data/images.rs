//! The agent's images: what is there, getting one early, and making room.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proffer_containerizer::highest_limit;
use proffer_images::{Pinned, Prune, Store};
use proffer_types::ErrorReason;
use proffer_types::container::Rlimit;
use proffer_wire::admin::v1 as admin;
use proffer_wire::agent::v1::data_chunk::Answer;
use tokio::sync::watch;

use super::{Gone, Outbound, Refusal, blocking};
use crate::make::{Images, PULL_PREFIX, Unmade, words};

fn refusal(error: impl Into<Unmade>) -> Refusal {
    Refusal::new(ErrorReason::ImageFailed, error.into().to_string())
}

pub(super) async fn list(images: &Images, outbound: &Outbound) -> Result<(), Gone> {
    let listed = async {
        if !images.exist() {
            return Ok(admin::ListImagesResponse::default());
        }
        let store = images.store().await.map_err(refusal)?;
        let listing = blocking(move || store.list()).await.map_err(refusal)?;
        let image = |image: proffer_images::Listed| admin::Image {
            digest: image.digest.to_string(),
            names: image.names,
            bytes: image.bytes,
            own_bytes: image.own_bytes,
            used_wall_ms: unix_ms(image.used),
            tasks: u32::try_from(image.holds).unwrap_or(u32::MAX),
        };
        let images = listing.images.into_iter().map(image).collect();
        Ok(admin::ListImagesResponse { images, bytes: listing.bytes })
    };
    match listed.await {
        Ok(list) => outbound.answer(Answer::ListImages(list), true).await,
        Err(refusal) => outbound.refuse(refusal).await,
    }
}

pub(super) async fn inspect(
    images: &Images,
    preflight: &crate::make::Preflight,
    mut request: admin::InspectImageRequest,
    outbound: &Outbound,
) -> Result<(), Gone> {
    let inspection = async {
        let mut image = admin::InspectImageResponse::default();
        if let Some(task) = request.task.take() {
            let task = proffer_wire::from_proto::lone_spec(task)
                .map_err(|why| Refusal::new(ErrorReason::Refused, why.to_string()))?;
            image.problems = Box::pin(preflight.check(request, task)).await;
            return Ok(image);
        }
        let (store, name) = images.open_for(&request).await.map_err(refusal)?;
        if request.digest_only {
            let pinned = store.pin(&name).await.map_err(refusal)?;
            image.digest = pinned.name.digest().unwrap_or(pinned.image).to_string();
        } else {
            let config = store.inspect(&name).await.map_err(refusal)?;
            (image.volumes, image.health_check) = (config.volumes, config.health_check.unwrap_or_default());
            image.rlimits =
                Rlimit::ALL.iter().map(|kind| (kind.name().to_owned(), highest_limit(*kind))).collect();
        }
        Ok(image)
    };
    match Box::pin(inspection).await {
        Ok(image) => outbound.answer(Answer::InspectImage(image), true).await,
        Err(refusal) => outbound.refuse(refusal).await,
    }
}

pub(super) async fn pull(
    images: &Images,
    request: admin::PullImageRequest,
    outbound: &Outbound,
) -> Result<(), Gone> {
    let (say, mut said) = watch::channel(String::new());
    let pulled = async {
        let (store, pinned) = images.pin_for_operator(&request.image).await.map_err(refusal)?;
        get(&store, &pinned, &say).await.map_err(refusal)
    };
    tokio::pin!(pulled);
    loop {
        let message = tokio::select! {
            pulled = &mut pulled => return match pulled {
                Ok(digest) => {
                    let last = admin::PullImageResponse { message: String::new(), digest };
                    outbound.answer(Answer::PullImage(last), true).await
                }
                Err(refusal) => outbound.refuse(refusal).await,
            },
            changed = said.changed() => match changed {
                Ok(()) => said.borrow_and_update().clone(),
                Err(_) => unreachable!("it is sent from here"),
            },
        };
        let progress = admin::PullImageResponse { message, digest: String::new() };
        outbound.answer(Answer::PullImage(progress), false).await?;
    }
}

/// Gets an image. It is held meanwhile, each time under a name of its own.
async fn get(
    store: &Store,
    pinned: &Pinned,
    say: &watch::Sender<String>,
) -> Result<String, proffer_images::Error> {
    let _hold = Held::new(store, pinned.image)?;
    store
        .pull(&pinned.name, pinned.image, |progress| {
            say.send_replace(words(progress));
        })
        .await?;
    Ok(pinned.name.digest().unwrap_or(pinned.image).to_string())
}

/// Ends with the request, also if its operator has gone.
pub(crate) struct Held(Store, Arc<str>);

impl Held {
    pub(crate) fn new(store: &Store, image: proffer_images::Digest) -> Result<Self, proffer_images::Error> {
        static SERIAL: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
        let serial = SERIAL.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let key: Arc<str> = format!("{PULL_PREFIX}{serial}").into();
        store.hold(&key, image)?;
        Ok(Self(store.clone(), key))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Err(error) = self.0.release(&self.1) {
            tracing::warn!(error = &error as &dyn std::error::Error, "cannot release a pulled image");
        }
    }
}

pub(super) async fn prune(
    images: &Images,
    request: admin::PruneImagesRequest,
    outbound: &Outbound,
) -> Result<(), Gone> {
    let pruned = async {
        if !images.exist() {
            return Ok(admin::PruneImagesResponse::default());
        }
        let store = images.store().await.map_err(refusal)?;
        let unused = Prune::UnusedFor(Duration::from_millis(request.unused_for_ms));
        let pruned = store.prune(unused).await.map_err(refusal)?;
        let digests = pruned.images.iter().map(ToString::to_string).collect();
        Ok(admin::PruneImagesResponse { digests, bytes: pruned.bytes })
    };
    match pruned.await {
        Ok(pruned) => outbound.answer(Answer::PruneImages(pruned), true).await,
        Err(refusal) => outbound.refuse(refusal).await,
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

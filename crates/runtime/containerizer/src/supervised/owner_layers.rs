//! The cache of owner layers, for [`ImageMounts::Chown`](super::ImageMounts::Chown): one for each image and range of ids.
//!
//! A layer is reused only by the process that saw it completed, so neither a crash nor a power cut can leave one half made in
//! use. Those of an earlier process stay until the containers with their range have exited.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use proffer_launcher::{Error, IdRange, Owners, Roots};
use proffer_types::LaunchId;

/// Followed by the first id of the range, a dot and a unique suffix.
const PREFIX: &str = "owners.";
/// Each unused layer takes as many inodes as its image.
const IDLE_MAX: usize = 16;
const IDLE_TIME: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct OwnerLayers(Vec<Entry>);

struct Entry {
    dir: PathBuf,
    /// `None` for that of an earlier process.
    build: Option<Arc<Build>>,
    launches: BTreeSet<LaunchId>,
    used: Instant,
}

/// A build is cancelled once all of these are dropped.
pub(super) type Interest = Arc<()>;

pub(super) struct Build {
    dir: PathBuf,
    layers: Vec<PathBuf>,
    ids: IdRange,
    interest: Weak<()>,
    result: OnceLock<Result<Owners, Error>>,
}

impl Build {
    /// Blocks until this or another thread has made the layer.
    pub(super) fn run(&self, roots: &Roots) -> Result<(), Error> {
        let make = || {
            roots.make_owners(self.layers.clone(), self.ids, &self.dir, &|| self.interest.strong_count() == 0)
        };
        self.result.get_or_init(make).clone().map(drop)
    }
}

impl Entry {
    fn build_of(&self, layers: &[PathBuf], ids: IdRange) -> Option<&Arc<Build>> {
        self.build.as_ref().filter(|it| it.ids == ids && it.layers == layers)
    }

    fn owners(&self) -> Option<&Owners> {
        self.build.as_ref()?.result.get()?.as_ref().ok()
    }
}

impl OwnerLayers {
    /// Keeps the layer for a launch. Unless it is complete, the result must be run, and makes it in `parent`.
    pub(super) fn hold(
        &mut self,
        launch: LaunchId,
        layers: &[PathBuf],
        ids: IdRange,
        parent: &Path,
    ) -> Option<(Arc<Build>, Interest)> {
        for entry in &mut self.0 {
            let Some(build) = entry.build_of(layers, ids) else { continue };
            let pending = match (build.result.get(), build.interest.upgrade()) {
                (Some(Ok(_)), _) => None,
                (None, Some(interest)) => Some((build.clone(), interest)),
                _ => continue,
            };
            entry.launches.insert(launch);
            return pending;
        }
        let suffix = getrandom::u64().expect("the kernel has random numbers");
        let (dir, interest) =
            (parent.join(format!("{PREFIX}{}.{suffix:016x}", ids.first)), Interest::default());
        let build = Arc::new(Build {
            dir: dir.clone(),
            layers: layers.to_vec(),
            ids,
            interest: Arc::downgrade(&interest),
            result: OnceLock::new(),
        });
        self.0.push(Entry {
            dir,
            build: Some(build.clone()),
            launches: [launch].into(),
            used: Instant::now(),
        });
        Some((build, interest))
    }

    /// The complete layer that a launch holds for an image, or else idmapped layers.
    pub(super) fn of(&self, launch: LaunchId, layers: &[PathBuf]) -> Owners {
        let is_held = |entry: &&Entry| {
            entry.launches.contains(&launch) && entry.build.as_ref().is_some_and(|it| it.layers == layers)
        };
        self.0.iter().filter(is_held).find_map(Entry::owners).cloned().unwrap_or_default()
    }

    pub(super) fn release(&mut self, launch: LaunchId) {
        for entry in &mut self.0 {
            if entry.launches.remove(&launch) {
                entry.used = Instant::now();
            }
        }
    }

    /// Takes over `dir` if it is an owner layer. `ranges` has the first id of each container.
    pub(super) fn adopt(&mut self, dir: PathBuf, ranges: &[(LaunchId, u32)]) {
        let first =
            || dir.file_name()?.to_str()?.strip_prefix(PREFIX)?.split_once('.')?.0.parse::<u32>().ok();
        let Some(first) = first() else { return };
        let launches = ranges.iter().filter(|(_, it)| *it == first).map(|(launch, _)| *launch).collect();
        self.0.push(Entry { dir, build: None, launches, used: Instant::now() });
    }

    /// Forgets the unused layers that are not worth keeping, or `all` unused ones, and returns their directories.
    pub(super) fn evict(&mut self, now: Instant, all: bool) -> Vec<PathBuf> {
        self.0.sort_by_key(|entry| std::cmp::Reverse(entry.used));
        let mut idle = 0;
        let goes = |entry: &mut Entry| {
            // A thread that still works on it has the other reference.
            if !entry.launches.is_empty() || entry.build.as_ref().is_some_and(|it| Arc::strong_count(it) > 1)
            {
                return false;
            }
            idle += 1;
            all || entry.owners().is_none() || idle > IDLE_MAX || now >= entry.used + IDLE_TIME
        };
        self.0.extract_if(.., goes).map(|entry| entry.dir).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(cache: &mut OwnerLayers, launch: u64, image: &str, first: u32) -> Option<(Arc<Build>, Interest)> {
        cache.hold(LaunchId(launch), &[image.into()], IdRange { first, count: 1 }, Path::new("/l"))
    }

    #[test]
    fn a_layer_serves_one_image_and_range_until_it_has_been_idle() {
        let mut cache = OwnerLayers::default();
        let (build, _interest) = hold(&mut cache, 1, "a", 7).unwrap();
        let dir = build.dir.clone();
        assert_eq!(hold(&mut cache, 2, "a", 7).unwrap().0.dir, dir);
        build.result.set(Ok(Owners::Layer(dir.clone()))).unwrap();
        drop(build);
        assert!(hold(&mut cache, 3, "a", 7).is_none());
        assert_eq!(cache.of(LaunchId(3), &["a".into()]), Owners::Layer(dir.clone()));
        assert!(hold(&mut cache, 4, "b", 7).is_some() && hold(&mut cache, 5, "a", 8).is_some());
        let now = Instant::now();
        for launch in 1..=3 {
            assert!(cache.evict(now, true).is_empty());
            cache.release(LaunchId(launch));
        }
        assert!(cache.evict(now, false).is_empty());
        assert_eq!(cache.evict(Instant::now() + IDLE_TIME, false), [dir]);
    }

    #[test]
    fn a_cancelled_build_is_not_joined_and_goes_after_its_thread() {
        let mut cache = OwnerLayers::default();
        let build = hold(&mut cache, 1, "a", 7).unwrap().0;
        assert_ne!(hold(&mut cache, 2, "a", 7).unwrap().0.dir, build.dir);
        cache.release(LaunchId(1));
        assert!(cache.evict(Instant::now(), true).is_empty());
        drop(build);
        assert_eq!(cache.evict(Instant::now(), false).len(), 1);
    }

    #[test]
    fn layers_of_an_earlier_process_stay_only_for_its_containers() {
        let mut cache = OwnerLayers::default();
        for name in ["owners.7.a", "owners.8.b", "owners.txt", "other"] {
            cache.adopt(name.into(), &[(LaunchId(1), 7)]);
        }
        assert!(hold(&mut cache, 2, "a", 7).is_some());
        assert_eq!(cache.evict(Instant::now(), false), [Path::new("owners.8.b")]);
        cache.release(LaunchId(1));
        assert_eq!(cache.evict(Instant::now(), false), [Path::new("owners.7.a")]);
    }
}

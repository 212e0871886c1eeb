//! Uploads a project's local files to its volumes.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::rc::Rc;
use std::time::UNIX_EPOCH;

use proffer_client::backups::{UploadOptions, UploadResult, UploadedFile};
use proffer_client::volumes::Volume as Row;
use proffer_compose::{INITIAL_VOLUME_BYTES, Project, Volume};
use proffer_marathon::labels;
use proffer_marathon::project::{DeployPlan, DeployRequest, WantedVolume};
use proffer_types::canonical::digest;
use proffer_types::text::hex;

use super::files::Files;
use super::trees::{Entry, Tree};
use crate::args::service::AddArgs;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

const CHUNK_BYTES: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 4_096;

/// One volume, and what is to happen to it.
struct Target<'a> {
    name: String,
    volume: &'a Volume,
    /// Each with its path in the volume. None contains another.
    trees: Vec<(&'a str, Rc<Tree>)>,
    exists: bool,
    /// The positions of the entries that differ from the volume's.
    changed: Vec<u32>,
    /// Some local paths that no longer exist, and that leave the volume.
    set_aside: Vec<String>,
}

pub(super) struct Uploads<'a> {
    cluster: &'a Cluster,
    options: UploadOptions,
    /// By name without the role.
    targets: BTreeMap<&'a str, Target<'a>>,
}

/// Differs for a new clone, even at the same path. It is empty if the file system cannot tell.
fn checkout(directory: &Path) -> String {
    let identity = |found: Metadata| {
        let created = found.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(hex(&digest(&(found.ino(), created.as_nanos()))[..8]))
    };
    directory.metadata().ok().and_then(identity).unwrap_or_default()
}

impl<'a> Target<'a> {
    fn new(name: String, volume: &'a Volume, files: &Files) -> Result<Self, Failure> {
        let mut trees = Vec::new();
        for (path, subpath) in &volume.uploads {
            if !path.ancestors().skip(1).any(|outer| volume.uploads.contains_key(outer)) {
                trees.push((
                    subpath.as_str(),
                    files.host.trees.get(path).map_err(|why| Failure::new(Code::Usage, clean(&why)))?,
                ));
            }
        }
        let mut target =
            Self { name, volume, trees, exists: false, changed: Vec::new(), set_aside: Vec::new() };
        target.changed = (0..target.entries().count() as u32).collect();
        Ok(target)
    }

    fn entries(&self) -> impl Iterator<Item = (&str, &Entry)> {
        self.trees.iter().flat_map(|(subpath, tree)| tree.0.iter().map(move |entry| (*subpath, entry)))
    }

    /// The least size. A file's old and new version exist together for a moment.
    fn bytes(&self) -> u64 {
        let uploaded: u64 =
            self.entries().map(|(_, it)| it.metadata.len().next_multiple_of(BLOCK_BYTES)).sum();
        let initial =
            if self.volume.is_copy || self.entries().next().is_some_and(|(_, it)| it.metadata.is_file()) {
                INITIAL_VOLUME_BYTES / 8
            } else {
                INITIAL_VOLUME_BYTES
            };
        self.volume.bytes.unwrap_or_else(|| (initial + 2 * uploaded).next_multiple_of(1 << 20))
    }

    async fn upload(
        &self,
        cluster: &Cluster,
        row: &Row,
        options: &UploadOptions,
        dry_run: bool,
    ) -> Result<UploadResult, Failure> {
        let options = UploadOptions {
            dry_run,
            overwrite: options.overwrite || self.volume.is_copy,
            delete: self.volume.is_copy,
            ..options.clone()
        };
        let writer = cluster.admin.write_volume(row, Some(options)).await?;
        for (position, (subpath, Entry { path, suffix, metadata, content })) in (0..).zip(self.entries()) {
            let (mode, uid, gid) = (metadata.mode(), metadata.uid(), metadata.gid());
            if !writer
                .send_entry(UploadedFile {
                    path: format!("{subpath}{suffix}"),
                    mode,
                    uid,
                    gid,
                    content: content.clone(),
                })
                .await
            {
                break;
            }
            if !dry_run && metadata.is_file() && self.changed.binary_search(&position).is_ok() {
                let failed = |error| {
                    Failure::new(Code::Failed, clean(&format!("cannot read {}: {error}", path.display())))
                };
                let (file, mut chunk) = (File::open(path).map_err(failed)?, Vec::new());
                while (&file).take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(failed)? > 0
                    && writer.send(std::mem::take(&mut chunk).into()).await
                {}
            }
        }
        let result = writer.finish_upload().await.map_err(|error| {
            let why = error.refused().map_or_else(|| error.to_string(), |it| it.message.clone());
            Failure {
                what: clean(&format!("cannot upload files to volume {}: {why}", self.name)),
                ..error.into()
            }
        })?;
        if result.conflicts.is_empty() {
            return Ok(result);
        }
        let what = format!(
            "these files have changed both here and in volume {}: {}",
            self.name,
            self.local_names(&result.conflicts).join(", ")
        );
        Err(Failure::new(Code::Conflict, what).next(
            "to keep the volume's, delete or restore the local ones; to replace them, add --overwrite-files",
        ))
    }

    /// The local paths of those in the volume, as far as they are mounted.
    fn local_names(&self, paths: &[String]) -> Vec<String> {
        let local = |path: &String| {
            self.volume.uploads.iter().find_map(|(top, subpath)| {
                let rest =
                    path.strip_prefix(subpath.as_str()).filter(|it| it.is_empty() || it.starts_with('/'))?;
                Some(clean(&format!("{}{rest}", top.display())))
            })
        };
        paths.iter().filter_map(local).collect()
    }
}

impl<'a> Uploads<'a> {
    /// Compares the local files with those in the volumes, and changes nothing.
    pub(super) async fn check(
        cluster: &'a Cluster,
        files: &Files,
        project: &'a Project,
        args: &AddArgs,
    ) -> Result<Self, Failure> {
        let (overwrite, prune, checkout) =
            (args.overwrite_files, args.prune_files, checkout(&files.input.directory));
        let options = UploadOptions { overwrite, prune, checkout, ..UploadOptions::default() };
        let (survey, mut targets) = (&files.input.survey, BTreeMap::new());
        let is_content_deployed = project.apps().all(|app| {
            let old = app["id"].as_str().and_then(|id| survey.deployed.get(id));
            app["labels"].get(labels::CONTENT) == old.and_then(|it| it["labels"].get(labels::CONTENT))
        });
        for (name, volume) in &project.volumes {
            let mut target = Target::new(format!("{}/{name}", project.role()), volume, files)?;
            target.exists = survey.volumes.contains(name);
            if target.exists && !target.trees.is_empty() {
                let row = cluster.admin.volume(&target.name).await?;
                // A machine that is away must not block updates of the other services.
                if !row.agent_connected && is_content_deployed {
                    continue;
                }
                let result = target.upload(cluster, &row, &options, true).await?;
                let remedy = if prune {
                    "delete it with `proffer service exec`"
                } else {
                    "--prune-files sets it aside"
                };
                for path in target.local_names(&result.absent).iter().filter(|_| !volume.is_copy) {
                    tell!(
                        "proffer: warning: {path} was deleted here, and stays in its writable volume; {remedy}"
                    );
                }
                target.set_aside = target.local_names(&result.set_aside);
                target.changed = result.changed;
            }
            if !target.trees.is_empty() {
                targets.insert(name.as_str(), target);
            }
        }
        Ok(Self { cluster, options, targets })
    }

    /// Asks for room for the files.
    pub(super) fn add_to(&self, manifest: &mut DeployRequest) {
        manifest.has_uploads = !self.targets.is_empty();
        for (name, target) in &self.targets {
            let needs_size = target.volume.bytes.is_some() || !target.changed.is_empty();
            manifest.volumes.insert((*name).into(), WantedVolume { bytes: target.bytes(), needs_size });
        }
    }

    /// Leaves out the volumes that nothing mounts, and that are therefore not created.
    pub(super) fn follow(&mut self, plan: &DeployPlan) {
        self.targets.retain(|_, it| it.exists || plan.created_volumes.contains_key(&it.name));
    }

    /// One line for each volume that gets files, and for each file that leaves one.
    pub(super) fn changes(&self) -> impl Iterator<Item = String> {
        let changed = self.targets.values().filter(|it| !it.changed.is_empty());
        let deleted = self.targets.values().flat_map(|it| {
            it.set_aside
                .iter()
                .map(|path| format!("{path} was deleted here, and is set aside in volume {}", it.name))
        });
        changed.map(|it| format!("volume {} gets local files ({})", it.name, it.changed.len())).chain(deleted)
    }

    pub(super) async fn upload(&self) -> Result<(), Failure> {
        for target in self.targets.values() {
            let row = self.cluster.admin.volume(&target.name).await?;
            target.upload(self.cluster, &row, &self.options, false).await?;
        }
        Ok(())
    }
}

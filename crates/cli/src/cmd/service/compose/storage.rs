//! Creates a project's volumes, and uploads its local files to them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::rc::Rc;

use proffer_client::backups::{UploadOptions, UploadResult, UploadedFile};
use proffer_client::orders::{CreateVolumeRequest, DestroyVolumeRequest, GrowVolumeRequest};
use proffer_client::volumes::Volume as Row;
use proffer_compose::{INITIAL_VOLUME_BYTES, Project, Volume};
use proffer_marathon::labels;
use proffer_marathon::project::{StoragePlan, StorageRequest};
use serde_json::json;

use super::files::Files;
use super::trees::{Entry, Tree};
use crate::args::service::AddArgs;
use crate::cmd::Cluster;
use crate::cmd::service::api::{self, request};
use crate::cmd::volume::refusal;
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
    /// Its record, if it exists.
    row: Option<Row>,
    /// The positions of the entries that differ from the volume's.
    changed: Vec<u32>,
}

pub(super) struct Storage<'a> {
    cluster: &'a Cluster,
    args: &'a AddArgs,
    route: String,
    request: StorageRequest,
    pub(super) plan: StoragePlan,
    /// By name without the role.
    targets: BTreeMap<&'a str, Target<'a>>,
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
        let mut target = Self { name, volume, trees, row: None, changed: Vec::new() };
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
        overwrite: bool,
        dry_run: bool,
    ) -> Result<UploadResult, Failure> {
        let options = UploadOptions {
            dry_run,
            overwrite: overwrite || self.volume.is_copy,
            delete: self.volume.is_copy,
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

impl<'a> Storage<'a> {
    /// Finds everything that would fail, and changes nothing.
    pub(super) async fn check(
        cluster: &'a Cluster,
        files: &Files,
        project: &'a Project,
        args: &'a AddArgs,
    ) -> Result<Self, Failure> {
        let mut targets = BTreeMap::new();
        for (name, volume) in &project.volumes {
            targets.insert(name.as_str(), Target::new(format!("{}/{name}", project.role()), volume, files)?);
        }
        let wanted = StorageRequest {
            apps: project.apps().cloned().collect(),
            jobs: project.jobs().cloned().collect(),
            inactive: project.inactive.clone(),
            sizes: targets.iter().map(|(name, target)| ((*name).to_owned(), target.bytes())).collect(),
            adopt: project.adopt.clone(),
        };
        let (route, body) = (format!("projects{}::storage", project.group), json!(wanted).to_string());
        let has_mounts = body.contains(labels::VOLUME);
        let plan = match api::call(
            cluster,
            request("POST", &format!("{route}?force={}{}", args.change.force, project.planned()))
                .with_json(body),
        )
        .await
        {
            Err(failure) if failure.code == Code::NotFound && has_mounts => {
                return Err(Failure::new(
                    Code::Conflict,
                    "this proffer-services cannot give volumes to projects",
                )
                .next("upgrade it, or use the `proffer` of its release"));
            }
            Err(failure) if failure.code == Code::NotFound => StoragePlan::default(),
            other => other?,
        };
        let is_content_deployed = project.apps().all(|app| {
            let old = app["id"].as_str().and_then(|id| files.input.survey.deployed.get(id));
            app["labels"].get(labels::CONTENT) == old.and_then(|it| it["labels"].get(labels::CONTENT))
        });
        for (_, target) in targets.iter_mut().filter(|(name, _)| !plan.create.contains_key(**name)) {
            let row = match cluster.admin.volume(&target.name).await.map_err(Failure::from) {
                // Nothing mounts it, or the plan would create it.
                Err(failure) if failure.code == Code::NotFound => continue,
                other => other?,
            };
            // A machine that is away must not block updates of the other services.
            if !row.agent_connected && is_content_deployed {
                (target.trees, target.changed) = Default::default();
            }
            if !target.trees.is_empty() {
                let result = target.upload(cluster, &row, args.overwrite_files, true).await?;
                for path in target.local_names(&result.absent).iter().filter(|_| !target.volume.is_copy) {
                    tell!(
                        "proffer: warning: {path} was deleted here, and stays in its writable volume; delete it with `proffer service exec`"
                    );
                }
                target.changed = result.changed;
            }
            target.row = Some(row);
        }
        targets.retain(|name, target| target.row.is_some() || plan.create.contains_key(*name));
        Ok(Self { cluster, args, route, request: wanted, plan, targets })
    }

    /// What happens to the volumes and their writers, one line each.
    pub(super) fn changes(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for Target { name, row, changed, .. } in self.targets.values() {
            lines.extend(row.is_none().then(|| format!("volume {name} is created")));
            lines.extend(
                (!changed.is_empty()).then(|| format!("volume {name} gets local files ({})", changed.len())),
            );
        }
        lines.extend(
            self.plan
                .suspend
                .iter()
                .map(|id| format!("{id} is stopped first, because another service takes its volume")),
        );
        lines
    }

    pub(super) async fn apply(&self) -> Result<(), Failure> {
        let cluster = self.cluster;
        self.create().await?;
        if !self.request.adopt.is_empty() {
            api::call::<StoragePlan>(
                cluster,
                request("POST", &format!("{}?adopt=true", self.route))
                    .with_json(json!(self.request).to_string()),
            )
            .await?;
        }
        for line in self.changes().iter().filter(|_| !cluster.quiet) {
            tell!("{}", clean(line));
        }
        for target in self.targets.values().filter(|it| !it.trees.is_empty()) {
            target
                .upload(cluster, &cluster.admin.volume(&target.name).await?, self.args.overwrite_files, false)
                .await?;
        }
        Ok(())
    }

    /// With the caller's own permissions and limits. After a refusal, the volumes that this call has created are removed,
    /// unless a concurrent command may be using them.
    async fn create(&self) -> Result<(), Failure> {
        let (admin, mut created, mut is_shared) = (&self.cluster.admin, Vec::new(), false);
        for (key, target) in &self.targets {
            let (name, size_bytes) = (target.name.clone(), target.bytes());
            let needs_size = target.volume.bytes.is_some() || !target.changed.is_empty();
            let result = match (&target.row, self.plan.create.get(*key)) {
                (None, Some(&agent_id)) => admin
                    .order(CreateVolumeRequest {
                        name,
                        size_bytes,
                        agent_id,
                        shared: true,
                        ..Default::default()
                    })
                    .await
                    .map(|_| created.push(&target.name)),
                (Some(row), _) if needs_size && row.size_bytes < size_bytes => {
                    admin.order(GrowVolumeRequest { call: None, name, size_bytes }).await.map(drop)
                }
                _ => Ok(()),
            };
            let Err(error) = result else { continue };
            // A concurrent command has created it.
            if target.row.is_none() && admin.volume(&target.name).await.is_ok() {
                is_shared = true;
                continue;
            }
            if error.refused().is_some() && !is_shared {
                for name in created {
                    _ = admin.order(DestroyVolumeRequest { name: name.clone(), ..Default::default() }).await;
                }
            }
            return Err(refusal(error));
        }
        Ok(())
    }
}

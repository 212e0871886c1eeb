//! Mounts of the client's files and directories.

use std::path::{Path, PathBuf};

use proffer_marathon::{PathId, VolumeMount};
use serde_json::json;

use super::sources::{can_share, encode};
use super::{Mount, Storage};
use crate::Entry;
use crate::field::{Field, quote};
use crate::project::Context;

fn joined(base: &str, rest: &Path) -> String {
    PathBuf::from_iter(Path::new(base).join(rest).components()).to_string_lossy().into_owned()
}

impl Storage {
    pub(super) fn add_local(
        &mut self,
        context: &mut Context<'_>,
        service: &Field<'_>,
        id: &PathId,
        mount: &Mount<'_>,
        path: &Path,
    ) {
        let Mount { field, target, .. } = mount;
        let roots = &context.sources.roots;
        let inner = roots
            .range(path.to_owned()..)
            .take_while(|(root, _)| root.starts_with(path))
            .filter(|(root, _)| *root != path);
        let inner = Vec::from_iter(inner.map(|(root, name)| (root.clone(), name.clone())));
        let outer = path.ancestors().find_map(|root| Some((root, roots.get(root)?.clone())));
        if !can_share(service) {
            if self.copy(context, field, path, target)
                && (!mount.is_read_only || outer.is_some() || !inner.is_empty())
            {
                field.warn(
                    "is a read-only copy of the local files, because this service cannot stay on one agent",
                );
            }
            return;
        }
        if let Some((root, volume)) = outer {
            self.upload(context, mount, target.clone(), path, (root, volume));
        } else if matches!(context.host.open(path), Ok(Entry::Missing))
            || context.host.open(path) == Ok(Entry::Directory(Vec::new()))
        {
            if inner.is_empty() {
                field.warn(format!(
                    "is an empty directory, because there are no files at {}",
                    quote(&context.shown(path))
                ));
            }
            self.add_volume(mount, "hostPath", json!(format!("empty-{}", self.volumes.len())));
        } else if let Err((cause, _)) = self.try_copy(context, field, path, target) {
            field.warn(format!(
                "is uploaded to a volume, which ties the service to one agent, because {cause}"
            ));
            let volume = format!(
                "{}__copy.{}{}",
                context.project.group.safe(),
                id.name(),
                encode(context.directory, path)
            );
            context.project.volumes.entry(volume.clone()).or_default().is_copy = true;
            self.upload(context, mount, target.clone(), path, (path, volume));
        }
        for (root, volume) in inner {
            let below = joined(target, root.strip_prefix(path).unwrap_or(&root));
            self.files.retain(|file, _| !Path::new(file).starts_with(&below));
            self.permissions.retain(|file, _| !Path::new(file).starts_with(&below));
            self.upload(context, mount, below, &root, (&root, volume));
        }
    }

    /// Mounts the part `source` of the volume that holds the local path `root`.
    fn upload(
        &mut self,
        context: &mut Context<'_>,
        mount: &Mount<'_>,
        path: String,
        source: &Path,
        (root, volume): (&Path, String),
    ) {
        let subpath = joined("data", source.strip_prefix(root).unwrap_or(source));
        let found = context.host.fingerprint(source).unwrap_or_else(|why| {
            mount.field.refuse(
                format!("{} cannot be uploaded: {why}", quote(&context.shown(source))),
                "move that away, or use a named volume and fill it with `proffer volume restore`",
            );
            None
        });
        let uploads = &mut context.project.volumes.entry(volume.clone()).or_default().uploads;
        uploads.extend(found.is_some().then(|| (source.to_owned(), subpath.clone())));
        self.content.extend(found);
        self.mounts.insert(
            path.clone(),
            VolumeMount { path, volume, subpath, read_only: mount.is_read_only, copies: false, grows: true },
        );
    }
}

//! Generated values outside the state store: encrypted in task specs, and in a label of each volume.
//!
//! Labels stay with a volume through backups, restores and adoption. This one is `SEED:SCOPE`, sealed for the installation's
//! role if the cluster is secured.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_client::admin::Error;
use proffer_client::sealed::{Sealed, from_text, role_of, to_text};
use proffer_client::volumes::{Volume, VolumeFilter};
use proffer_client::{CallError, Conversion, Handle, Labels, Plan, Step};
use proffer_packages::plan::{Installation, Origin, Provenance};
use proffer_types::Role;
use proffer_types::command::Operation;
use proffer_types::limits::{SPEC_BYTES_MAX, TASK_FILES_BYTES_MAX};
use proffer_types::record::TaskSpec;
use proffer_types::text::{hex, unhex};
use proffer_types::volume::{VolumeState, check_labels};
use tracing::warn;

use super::Packages;

/// The masters hide labels with this prefix from viewers.
const LABEL: &str = "proffer.secret.seed";

/// Encrypts the tasks and labels the new volumes of a plan in an installation's role.
pub(super) async fn protect(
    handle: &Handle,
    installations: &BTreeMap<String, Arc<Installation>>,
    role: &Role,
    plan: &mut Plan,
) -> Result<(), CallError> {
    let failed = |error| match error {
        Error::Refused { refused, .. } => CallError::Refused(refused),
        _ => CallError::Lost,
    };
    for step in &mut plan.steps {
        match step {
            Step::Convert(Conversion::Create { volume, .. }) => {
                let Some(owner) = installations.values().find(|it| it.role == role.as_str()) else {
                    continue;
                };
                let origin = owner.origin(&volume.name.to_string());
                volume.labels.extend(label(handle, role, origin).await.map_err(failed)?);
            }
            Step::Start(definitions) => {
                let Operation::Launch(launch) = definitions.record_mut() else { continue };
                seal(handle, role, &mut launch.spec).await.map_err(failed)?
            }
            _ => {}
        }
    }
    Ok(())
}

async fn seal(handle: &Handle, role: &Role, spec: &mut Arc<TaskSpec>) -> Result<(), Error> {
    let Some(mut sealed) = handle.seal_record(role, TaskSpec::clone(spec)).await? else { return Ok(()) };
    // These are not secret, and help when a task is inspected.
    let public = spec
        .env
        .iter()
        .filter(|(name, _)| ["HOST", "POD_NAME", "POD_INDEX", "POD_DATA"].contains(&name.as_str()));
    sealed.env.extend(public.map(|(name, value)| (name.clone(), value.clone())));
    if sealed.limited_bytes() > SPEC_BYTES_MAX as u64
        || sealed.container.file_bytes() > TASK_FILES_BYTES_MAX as u64
    {
        warn!(%role, "a task's variables and files are stored unencrypted, because they are too close to the size limit");
    } else {
        *spec = Arc::new(sealed);
    }
    Ok(())
}

async fn label(handle: &Handle, role: &Role, Origin { seed, scope }: Origin) -> Result<Labels, Error> {
    let plain = format!("{}:{scope}", hex(&seed));
    let value = match handle.seal(role, vec![plain.clone().into_bytes()]).await? {
        Sealed::Values(values) => to_text(&values.concat()),
        Sealed::Insecure => plain,
        // A label cannot be encrypted later.
        _ => return Ok(Labels::new()),
    };
    let labels = Labels::from([(LABEL.to_owned(), value)]);
    Ok(if check_labels(&labels).is_ok() { labels } else { Labels::new() })
}

impl Packages {
    /// The origins of the volumes in a role. Anyone can copy a label, so `may_read` must allow the role that it is sealed for.
    pub(crate) async fn origins(
        &self,
        role: &str,
        may_read: impl Fn(&str) -> bool,
    ) -> Result<BTreeMap<String, Provenance>, Error> {
        let Ok(role) = Role::new(role) else { return Ok(BTreeMap::new()) };
        let filter = VolumeFilter { role: Some(role.clone()), ..VolumeFilter::default() };
        let mut rows = self.term.admin.volumes(&filter).await?;
        rows.retain(|row| {
            row.role == role.as_str()
                && !matches!(
                    VolumeState::from_name(&row.state),
                    Some(VolumeState::Destroying | VolumeState::Lost | VolumeState::Missing)
                )
        });
        // A name can also belong to an old copy. The masters' record goes last, and so wins.
        rows.sort_by_key(|row| row.state != VolumeState::Unclaimed);
        let mut origins = BTreeMap::new();
        for row in rows {
            origins.insert(row.name.clone(), provenance(&self.term.handle, &row, &may_read).await?);
        }
        Ok(origins)
    }
}

/// The origins of the volumes that pods can mount, so that an adoption or a restore takes effect without a user's change.
#[derive(Debug, Default)]
pub(super) struct Origins {
    by_uid: BTreeMap<u64, Provenance>,
    by_role: BTreeMap<String, BTreeMap<String, Provenance>>,
}

impl Origins {
    /// Takes a complete list of the volumes. With no caller to authorize, only labels of the volume's own role count.
    pub(super) async fn observe(
        &mut self,
        handle: &Handle,
        installations: &BTreeMap<String, Arc<Installation>>,
        rows: &[Volume],
    ) -> Result<(), Error> {
        let mut next = Self::default();
        next.by_role.extend(installations.values().map(|it| (it.role.clone(), BTreeMap::new())));
        for row in rows.iter().filter(|row| {
            matches!(VolumeState::from_name(&row.state), Some(VolumeState::Creating | VolumeState::Ready))
        }) {
            let Some(own) = next.by_role.get_mut(&row.role) else { continue };
            let origin = match self.by_uid.get(&row.uid) {
                Some(known) => known.clone(),
                None => provenance(handle, row, |role| role == row.role).await?,
            };
            own.insert(row.name.clone(), origin.clone());
            next.by_uid.insert(row.uid, origin);
        }
        *self = next;
        Ok(())
    }

    /// Gives an installation the generated values of its volumes. Their warnings go to the authors of changes.
    pub(super) fn apply(&self, mut settled: Installation, before: &Installation) -> Installation {
        if let Some(volumes) = self.by_role.get(&settled.role) {
            settled.inherit(volumes, Some(before));
        }
        settled
    }
}

async fn provenance(
    handle: &Handle,
    row: &Volume,
    may_read: impl Fn(&str) -> bool,
) -> Result<Provenance, Error> {
    let unknown = |why: &str| Provenance::Unknown(why.to_owned());
    let Some(label) = row.labels.get(LABEL) else {
        let is_own = row.framework_id == handle.identity().framework.0;
        return Ok(if is_own { Provenance::Unlabeled } else { unknown("no record of them exists") });
    };
    let plain = match from_text(label) {
        None => label.clone().into_bytes(),
        Some(sealed) if role_of(&sealed).is_some_and(|role| !may_read(role)) => {
            return Ok(unknown("they belong to a role in which you may not launch tasks"));
        }
        Some(sealed) => match handle.unseal(&sealed).await {
            Err(Error::Refused { .. }) => {
                return Ok(unknown("this cluster does not have the key that encrypts them"));
            }
            other => other?,
        },
    };
    let origin = String::from_utf8(plain).ok().and_then(|plain| {
        let (seed, scope) = plain.split_once(':')?;
        Some(Origin { seed: unhex(seed)?, scope: scope.to_owned() })
    });
    Ok(origin.map_or_else(|| unknown("the label that records them is damaged"), Provenance::Known))
}

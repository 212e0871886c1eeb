//! Turns the policies' choices into operations on an offer's resources. No I/O.

use proffer_client::{Conversion, Labels, NewVolume};
use proffer_cluster::{Pools, pool, quantities};
use proffer_deployments::{Binding, Chore, Owner};
use proffer_types::{Resources, Role};

/// What is left of an offer while its Accept is put together.
#[derive(Clone, Debug)]
pub(crate) struct Stock {
    pub(crate) role: Role,
    pub(crate) free: Resources,
}

impl Stock {
    /// Removes what the planner has chosen for a task.
    pub(crate) fn take(&mut self, chosen: &Pools) -> Result<Resources, String> {
        let mut taken = Resources::new();
        for (role, amounts) in chosen {
            let part =
                self.free.filter(|attribution| pool(attribution) == *role).draw(&amounts.clone().into());
            taken.add(&part.ok_or("the offer lacks the resources")?).map_err(|error| error.to_string())?;
        }
        self.free.sub(&taken).map_err(|error| error.to_string())?;
        Ok(taken)
    }

    /// The resources of each task of an instance, and the conversions that must precede its launch.
    pub(crate) fn launch<'a>(
        &mut self,
        binding: Option<&Binding>,
        tasks: impl Iterator<Item = &'a Pools>,
    ) -> Result<(Vec<Resources>, Vec<Conversion>), String> {
        let Some(Binding { owner, create }) = binding else {
            return Ok((tasks.map(|task| self.take(task)).collect::<Result<_, _>>()?, Vec::new()));
        };
        let labels = owner.holder().labels();
        let held = self.release(owner).unwrap_or_default();
        let mut conversions =
            create.iter().map(|volume| self.create(volume)).collect::<Result<Vec<_>, _>>()?;
        let (mut drawn, mut reserved) = (Resources::new(), Vec::new());
        for task in tasks {
            let own = self.take(task)?;
            drawn.add(&own).map_err(|error| error.to_string())?;
            reserved.push(own.reserve(&self.role, &labels).ok_or("the resources cannot be reserved")?);
        }
        if held.unreserve().as_ref() != Some(&drawn) {
            conversions.splice(..0, (!held.is_empty()).then_some(Conversion::Unreserve { resources: held }));
            conversions.push(Conversion::Reserve { resources: drawn, labels });
        }
        Ok((reserved, conversions))
    }

    /// Makes the reservation of an instance free, and returns what it was.
    fn release(&mut self, owner: &Owner) -> Option<Resources> {
        let held = self.free.labelled(&owner.holder().labels()).filter(|it| it.disk_name().is_empty());
        self.free = self.free.checked_sub(&held).ok()?.checked_add(&held.unreserve()?).ok()?;
        Some(held).filter(|held| !held.is_empty())
    }

    pub(crate) fn create(&mut self, volume: &proffer_cluster::NewVolume) -> Result<Conversion, String> {
        let (bytes, disk) = (volume.bytes, volume.disk.as_deref().unwrap_or_default());
        let from = self.free.filter(|attribution| pool(attribution) == volume.pool).disk_for(
            &self.role,
            Some(disk),
            bytes,
        );
        let from =
            from.ok_or_else(|| format!("no single reservation has room for the volume {}", volume.name))?;
        let space = Resources::of(from.clone(), quantities([0, 0, bytes, 0]));
        self.free.sub(&space).map_err(|error| error.to_string())?;
        let name = volume.name.parse().map_err(|error| format!("invalid volume name: {error}"))?;
        Ok(Conversion::Create {
            volume: NewVolume { name, bytes, shared: volume.shared, labels: Labels::new() },
            from,
        })
    }

    /// The conversion that does a chore, if the offer has its subject.
    pub(crate) fn tidy(&mut self, chore: &Chore) -> Option<Conversion> {
        match &chore.destroy {
            _ if chore.owner.role != self.role => None,
            None => self.release(&chore.owner).map(|resources| Conversion::Unreserve { resources }),
            Some(name) => {
                let name = name.parse().ok()?;
                self.free.volume(&name).is_some().then_some(Conversion::Destroy { name })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_cluster::{Storage, pools};

    use super::*;

    #[test]
    fn a_reservation_is_made_once_and_is_hidden_from_other_services() {
        let role = Role::new("db").unwrap();
        let owner = Owner { service: "/db/pg".parse().unwrap(), role: role.clone(), number: 2 };
        let plain = Resources::parse("cpus:1;cpus(db):1;mem:1GiB;ports:[31000-31009]").unwrap();
        let offer = plain.checked_add(&Resources::extra_disk("ssd", 8 << 20)).unwrap();
        let wanted = pools(&Resources::parse("cpus:0.5;cpus(db):1;mem:64MiB;ports:[31003-31003]").unwrap());
        let (name, disk) = ("db/db_pg.2.data".into(), Some("ssd".into()));
        let volume =
            proffer_cluster::NewVolume { name, bytes: 1 << 20, shared: false, disk, pool: Role::star() };
        let launch = |free: &Resources, create, wanted: &Pools| {
            let binding = Binding { owner: owner.clone(), create };
            Stock { role: role.clone(), free: free.clone() }
                .launch(Some(&binding), [wanted].into_iter())
                .unwrap()
        };

        let (tasks, first) = launch(&offer, vec![volume], &wanted);
        let [Conversion::Create { from, .. }, Conversion::Reserve { resources, .. }] = &first[..] else {
            panic!("{first:?}")
        };
        assert_eq!(from.disk_name(), "ssd");
        let later = offer.checked_sub(resources).unwrap().checked_add(&tasks[0]).unwrap();
        assert_eq!(Storage::from(&later).reserved, [(owner.holder(), wanted.clone())].into());
        assert_eq!(pools(&later), pools(&plain.checked_sub(resources).unwrap()));
        assert_eq!(launch(&later, Vec::new(), &wanted), (tasks, Vec::new()));
        let (_, resized) = launch(&later, Vec::new(), &pools(&plain));
        assert!(
            matches!(resized[..], [Conversion::Unreserve { .. }, Conversion::Reserve { .. }]),
            "{resized:?}"
        );
    }
}
